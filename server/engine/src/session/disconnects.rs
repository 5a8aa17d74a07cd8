//! Records why a device was disconnected, or why its session has ended (promise 31).
//!
//! A stream error is recorded by whoever sends it: the session, or the connection's state machine. Other causes are noted in the
//! [`Outbox`](super::outbox::Outbox), and recorded when the connection ends.

use std::net::IpAddr;

use althing_proto::jid::FullJid;
use althing_proto::stream::error::{StreamCondition, StreamError};

use crate::core::context::NodeContext;
use crate::core::why::{Event, Reason};

/// The device that a record is about.
#[derive(Debug, Clone, Copy)]
pub struct Device<'a> {
    /// Its session.
    pub jid: &'a FullJid,
    /// The address of its last connection, if this node knows it.
    pub address: Option<IpAddr>,
}

impl Device<'_> {
    /// Records a login or a disconnection. Those that are part of normal operation stay out of the log.
    pub fn record(self, node: &NodeContext, reason: Reason, detail: Option<&str>) {
        let mut event = Event::of(reason, self.jid);
        if let Some(address) = self.address {
            event = event.address(address);
        }
        if let Some(detail) = detail {
            event = event.detail(detail);
        }

        match reason {
            Reason::LoggedIn
            | Reason::Resumed
            | Reason::ConnectionLost
            | Reason::ResumedElsewhere
            | Reason::SessionReplaced
            | Reason::ResumptionExpired
            | Reason::ResumptionFailed
            | Reason::Rebalanced
            | Reason::NodeStopped
            | Reason::NodeCutOff => node.record(event),
            _ => node.record_and_log(event),
        }
    }

    /// Records the stream error that the device gets.
    pub fn record_error(self, node: &NodeContext, error: &StreamError) {
        use StreamCondition as Condition;

        let description = describe(error);
        let text = error.text.as_deref();
        let (reason, detail) = match error.condition {
            Condition::Conflict => (Reason::Conflict, self.jid.resource().as_str()),
            Condition::InvalidFrom => return self.record(node, Reason::WrongFrom, None),
            Condition::SystemShutdown => return self.record(node, Reason::NodeStopped, None),
            Condition::NotWellFormed
            | Condition::RestrictedXml
            | Condition::UnsupportedEncoding
            | Condition::BadFormat => (Reason::MalformedXml, description.as_str()),
            Condition::InvalidXml | Condition::UnsupportedStanzaType | Condition::UndefinedCondition => {
                (Reason::ProtocolViolation, description.as_str())
            }
            Condition::PolicyViolation => (Reason::SessionEnded, text.unwrap_or(&description)),
            Condition::ConnectionTimeout => (Reason::StreamTimeout, text.unwrap_or(&description)),
            Condition::NotAuthorized => (
                Reason::AccessEnded,
                text.unwrap_or("the account was disabled or deleted, or the login was revoked"),
            ),
            _ => (Reason::StreamFailed, description.as_str()),
        };
        self.record(node, reason, Some(detail));
    }
}

/// PURE: the condition of an error, and its text unless that can quote what the client has sent.
pub fn describe(error: &StreamError) -> String {
    match error.condition {
        StreamCondition::NotWellFormed
        | StreamCondition::UnsupportedEncoding
        | StreamCondition::InvalidXml
        | StreamCondition::UnsupportedStanzaType => error.condition.name().to_owned(),
        _ => error.to_string(),
    }
}
