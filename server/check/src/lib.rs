//! Tests a running server as its clients and remote servers would, and returns findings with their fixes. It prints nothing.
//!
//! `checklist` runs the parts. The caller supplies what only the node knows, and creates and deletes the temporary accounts.
//! Some steps block, for example to derive a key, so a node must not run them on a worker thread.

mod bosh;
mod calls;
mod certificates;
mod chat;
mod checklist;
mod client;
mod database;
mod finding;
mod login;
mod port;
mod prediction;
mod records;
pub mod setup;
mod upload;
mod websocket;

pub use self::{
    chat::{Chat, uncovered_text},
    checklist::{Checklist, Part, Section},
    client::{Client, Target, escaped},
    database::database_findings,
    finding::{Finding, Verdict, has_failure, summarize},
    login::Account,
    prediction::{chain_warnings, predict},
    upload::UploadReport,
};
