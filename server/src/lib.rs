//! The program `althing`, and one path to the crates of a node (`docs/contributors/architecture.md`).

pub mod cli;
mod paths;
mod web_files;

pub use althing_base::{config, metrics, rules, runtime};
pub use althing_engine::{auth, routing, session};
pub use althing_node as node;
pub use althing_storage as storage;
pub use paths::{core, modules, net};
