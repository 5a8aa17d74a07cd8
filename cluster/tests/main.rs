//! Tests of the public interface of the crate. They are one program, since each program costs a link.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole crate is a test")]

mod link;
mod raft_group;
mod route_table;
mod store_conformance;
