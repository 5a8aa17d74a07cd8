//! Types and paths that earlier releases have made public, and that the server no longer uses. Nothing new belongs here.

#![allow(deprecated, reason = "this module defines the deprecated items")]

pub(crate) mod actor_paths;
mod renamed;
pub(crate) mod session_actor;
pub(crate) mod session_paths;
