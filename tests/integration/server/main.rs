//! Tests of whole servers and of small clusters, for `make test` and the gate.
//!
//! They are one program, because Cargo runs the tests of a program side by side, but programs one after another.

mod anonymous;
mod answers;
mod backup;
mod carbon_copies;
mod catch_up;
mod certificates;
mod cluster_init;
mod cluster_kept;
mod cluster_log;
mod cluster_metrics;
mod cluster_overload;
mod cluster_rebind;
mod cluster_resume;
mod cluster_stop;
mod cluster_version;
mod component;
mod crowd;
mod disk_error;
mod durability;
mod hostile;
mod kept_xml;
mod lagging_device;
mod late_resumption;
mod login;
mod mailbox;
mod mistakes;
mod observe;
mod one_order;
mod operator;
mod ops;
mod order;
mod reader;
mod reload;
mod running;
mod rust_modules;
mod rust_snippets;
mod silence;
mod sled_store;
mod socket;
mod upload;
mod web;
mod websocket;
