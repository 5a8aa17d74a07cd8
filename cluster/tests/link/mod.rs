//! Tests of links between nodes, with real TLS on the loopback interface.

mod admission;
mod discovery;
mod faults;
mod members;
mod moved;
mod order;
mod support;
mod tasks;
