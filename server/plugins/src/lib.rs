//! Plug-ins: JavaScript modules that an operator installs on the whole cluster. `docs/developers/plugins.md` describes their interface,
//! which is stable. The Rust items here are only for the other crates of the server.
//!
//! | file | content |
//! |---|---|
//! | `manifest.rs`, `handler.rs` | PURE: what a plug-in declares and registers |
//! | `runtime/` | the thread and the JavaScript engine of a plug-in, and their limits |
//! | `host/` | what JavaScript asks of the node: API operations, stored values and HTTP requests |
//! | `plugin.rs` | one installed plug-in, and a call of its handlers |
//! | `registry.rs` | loads the plug-ins from the store |
//! | `hooks.rs`, `stanzas.rs` | `before`: stanza hooks and vetoes |
//! | `requests.rs` | `handle`: IQ requests |
//! | `routes.rs` | `route`: HTTP requests |
//! | `push.rs` | `pushService`: notifications for devices |
//! | `duties.rs` | `on` and `every`, which run on one node |
//! | `bots/` | `bot`: accounts that hold conversations |
//! | `commands.rs` | `command`: slash commands in rooms |
//! | `inspection.rs` | the checks before an installation |
//! | `testing.rs`, `fixture.rs` | `althing plugin test`: the test file, and the plug-in's time and stubs |
//! | `diagnostics.rs` | logs, failures and health conditions |

pub mod api;
mod bots;
pub mod bundled;
mod commands;
mod diagnostics;
mod duties;
pub mod fixture;
mod handler;
mod hooks;
mod host;
mod inspection;
mod manifest;
mod plugin;
mod push;
mod registry;
mod requests;
pub mod routes;
mod runtime;
mod stanzas;
pub mod testing;

pub use {
    bots::{BotChange, BotError, run_bots},
    diagnostics::{LogLine, missing_secrets_fix},
    duties::{move_cursor, purge_values, read_cursor, run_duties},
    inspection::{Candidate, inspect},
    manifest::{Description, Outage},
    registry::{
        NodeReport, TABLE, add_offline_state, encode_reports, reload_everywhere, reports_of_all_nodes,
    },
    requests::MODULE,
};
