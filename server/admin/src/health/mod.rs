//! The one list of health conditions behind `althing health`, the API, the console, the metric and the notifications.
//!
//! Listing conditions needs neither the store nor a lease.
//!
//! | file       | content                                             |
//! |------------|-----------------------------------------------------|
//! | `local`    | the conditions of one node                          |
//! | `incidents` | those for failures of background work              |
//! | `redundancy` | those for missing members and copies              |
//! | `older_keys` | those for keys that are older than a scope        |
//! | `api_rooms` | the one for rooms that ignore the site's defaults  |
//! | `federation` | those for remote servers' certificates            |
//! | `slowness` | those for slow chats and a slow disk                |
//! | `capacity` | those for the connection limit and a saturated store |
//! | `objectives` | those for missed objectives                       |
//! | `zones`    | the one for a zone that holds a quorum              |
//! | `chart`    | adds the Helm chart's values to their advice        |
//! | `report`   | combines those of all nodes                         |
//! | `exchange` | the task between nodes, and the notifier's election |
//! | `journal`  | when each condition was present                     |
//! | `history`  | saves the journal, and combines those of all nodes  |
//! | `debounce` | decides when a change is worth a notification       |
//! | `ledger`   | announced conditions and their pending recipients   |
//! | `notifier` | the background task                                 |
//! | `delivery` | chat messages, the URL and the heartbeat            |
//! | `format`   | the request that each chat service expects          |
//! | `endpoint` | one request to a URL, and its errors                |
//!
//! Notifications must work without quorum or a writable store, so they use neither Raft nor a job. The longest-running node polls
//! the others, and nodes with a lease take precedence. Polls also carry the record of sent notifications, which each node saves
//! in its data directory.

mod api_rooms;
mod capacity;
mod chart;
mod debounce;
mod delivery;
mod endpoint;
mod exchange;
mod federation;
mod format;
mod history;
mod incidents;
mod journal;
mod ledger;
mod local;
mod log;
mod machines;
mod notifier;
mod objectives;
mod older_keys;
mod redundancy;
mod report;
mod slowness;
mod uploads;
mod zones;

pub(crate) use api_rooms::{OpenApiRooms, record_api_room};
pub use delivery::HealthTestResult;
pub(crate) use delivery::send_test;
pub(crate) use exchange::{SharedState, read};
pub use exchange::{respond, serving_peers};
pub(crate) use history::read_history;
pub use history::{HealthEpisode, HealthGap, HealthHistory, encode_journal};
pub use notifier::run;
pub use older_keys::report_older_keys;
pub use report::{HealthReport, HealthStatus};
