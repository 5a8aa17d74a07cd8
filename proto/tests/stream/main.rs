//! Tests of the stream machine for clients, from the bytes that it gets to the bytes that it sends.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic, reason = "all of this is test code")]

mod common;
mod conversations;
mod management;
mod offers;
mod pair;
mod sasl2;
mod websocket;
