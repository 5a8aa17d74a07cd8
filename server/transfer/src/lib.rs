//! Imports and exports accounts, rooms and domains, and restores one user or room. `docs/operators/moving.md` is the manual.
//! The crate `althing-moving` reads the formats of other servers.
//!
//! | file | content |
//! |---|---|
//! | `loader.rs` | decides which accounts and rooms are imported, and sends their data in batches |
//! | `loader/` | the same for domains, account identities, rooms, subscriptions, shared groups, uploaded files, values of plug-ins and backups |
//! | `earlier.rs` | PURE: finds what the source has changed since an earlier import |
//! | `account.rs` | PURE: checks the records of an account, and converts them for the store |
//! | `room.rs` | PURE: the same for a room |
//! | `messages.rs` | PURE: the same for messages |
//! | `report.rs` | counts what was imported and skipped |
//! | `server.rs`, `store.rs` | the interface to the server, and typed queries on top of it |
//! | `export.rs` | writes XEP-0227 |
//! | `pipeline.rs` | reads a backup while the store writes |
//! | `restore.rs` | restores one user or room, by an export from a backup and an import |

mod account;
mod backup;
mod earlier;
mod export;
mod import;
mod loader;
mod messages;
mod observer;
mod pipeline;
mod report;
mod restore;
mod room;
mod server;
mod settings;
mod store;

#[cfg(test)]
mod tests;

pub use backup::Backup;
pub use export::pages::{InvalidCursor, PersonalPage, personal_page};
pub use export::{Destination, Selection, export};
pub use import::import;
pub use loader::ImportOptions;
pub use observer::{Observer, Progress, TimeLeft, share};
pub use pipeline::read_ahead;
pub use report::{Finished, Report};
pub use restore::{RestoreOptions, RestoreTarget, restore};
pub use server::{Action, Server};
pub use settings::{HostSettings, ImportSettings};
pub use store::Store;
