//! Tests of links between nodes, with real TLS on the loopback interface.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole crate is a test")]

mod admission;
mod discovery;
mod faults;
mod members;
mod moved;
mod order;
mod support;
mod tasks;
