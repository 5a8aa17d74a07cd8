//! Why something happened to a user (promise 31): what this node has refused, dropped or ended, and what went right.
//!
//! The code that decides reports an [`Event`] with one call:
//!
//! ```text
//! node.record(Event::stanza(Reason::FilterDropped, &stanza).detail(rule));
//! ```
//!
//! | file               | content                                       |
//! |--------------------|-----------------------------------------------|
//! | `reasons`          | each reason, with its explanation and fix     |
//! | `record`           | an event, and what is remembered of it        |
//! | `log`              | rate-limited lines in the default log         |
//! | `ring`, `shares`   | the bounded memory for records                |
//! | `stanzas`          | which stanzas and error texts are recorded    |
//! | `calls`            | the steps of calls                            |
//! | `acknowledgements` | which device has acknowledged whose messages  |
//! | `departures`       | the nodes that have left with their records   |
//!
//! Records stay in the node's memory. They contain no message text, password or unknown user name.

pub(crate) mod acknowledgements;
mod calls;
mod departures;
mod log;
pub(crate) mod reasons;
mod record;
mod ring;
mod shares;
mod stanzas;

use std::sync::Arc;
use std::time::Duration;

use althing_base::runtime::rate_limit::network;

pub use departures::Departure;
pub(crate) use departures::Departures;
pub(crate) use log::FailureLog;
pub use reasons::{Reason, Topic};
pub use record::{Event, Party, Record};
pub use ring::{Gap, Recalled, Ring};
pub use stanzas::{describe_answer, describe_error, describe_invalid};

use super::context::NodeContext;
use acknowledgements::Acknowledgements;
use ring::Cause;

const EXPIRY_INTERVAL: Duration = Duration::from_mins(1);

/// Removes expired records, also if nobody asks for them.
pub async fn expire(node: Arc<NodeContext>) {
    loop {
        althing_cluster::tick::wait(EXPIRY_INTERVAL).await;
        node.expire_records();
    }
}

/// Writes the debug line. That of a stanza belongs to routing, so that one filter shows its whole way.
fn write_debug_line(event: &Event<'_>) {
    let reason = event.reason().name();
    if event.reason().topic() != Topic::Stanza {
        tracing::debug!(reason, detail = event.detail_text(), "recorded");
        return;
    }

    tracing::debug!(
        target: "althing_engine::routing",
        id = event.id(),
        from = event.sender().map(tracing::field::display),
        to = event.recipient().map(tracing::field::display),
        reason,
        detail = event.detail_text(),
        "stanza not delivered"
    );
}

impl NodeContext {
    /// Counts the event if its reason has a metric, and remembers it unless it is routine.
    pub fn record(&self, event: Event<'_>) {
        if let Some(dropped) = event.counted_as() {
            self.metrics.dropped(dropped);
        }
        write_debug_line(&event);

        if event.is_routine() || self.config().why.retention().is_zero() {
            return;
        }
        self.why().add(self.cause_of(&event), &event, self.now());
    }

    /// As [`record`](Self::record), with a rate-limited line in the default log. Never use it for a stanza: that log does not
    /// say who wrote to whom.
    pub fn record_and_log(&self, event: Event<'_>) {
        self.record(event);
        self.state::<FailureLog>().write(&event);
    }

    /// The records of this node that have not expired, and that `is_wanted` selects.
    pub fn recall(&self, is_wanted: impl FnMut(&Record) -> bool) -> Recalled {
        self.expire_records();
        self.why().recall(is_wanted)
    }

    /// Removes the records that are older than `why.retention_s`.
    fn expire_records(&self) {
        let retention = self.config().why.retention();
        let now = self.now();
        let is_expired = |time| now.since(time) >= retention;
        self.why().forget(|record| is_expired(record.last));
        self.state::<Acknowledgements>().expire(is_expired);
        self.state::<Departures>().expire(is_expired);
    }

    /// The memory for this node's records.
    pub fn why(&self) -> &Ring {
        self.state()
    }

    /// Whose share of the ring the event uses.
    fn cause_of<'a>(&self, event: &Event<'a>) -> Cause<'a> {
        let reason = event.reason();
        match event.sender() {
            Some(sender) if !reason.topic().is_unauthenticated() => {
                if self.is_remote(sender) {
                    // A remote server can invent any number of users.
                    Cause::RemoteServer(sender.domain().as_str())
                } else if reason.is_everyday() {
                    Cause::Everyday(record::bare(sender))
                } else {
                    Cause::Local(record::bare(sender))
                }
            }
            _ => Cause::Unauthenticated(event.peer_address().map(network)),
        }
    }
}
