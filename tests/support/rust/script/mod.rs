//! Wire scripts: conversations as text, which are run against real nodes. The format is described in `tests/wire/README.md`.

pub mod captures;
mod definitions;
pub mod fence;
pub mod matcher;
mod observer;
pub mod parser;
pub mod play;
mod routes;
pub mod runner;
