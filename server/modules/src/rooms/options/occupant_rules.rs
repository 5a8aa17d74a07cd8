//! PURE: ejabberd's restrictions on what occupants and visitors can do.

use serde::{Deserialize, Serialize};

use althing_proto::form::Field;

use super::PREFIX;

const QUERIES: &str = "allow_query_users";
const VISITOR_STATUS: &str = "allow_visitor_status";
const VISITOR_NICK_CHANGE: &str = "allow_visitor_nickchange";
const VOICE_REQUESTS: &str = "allow_voice_requests";

/// The restrictions of a room. Its options name the permissions instead, which are all on by default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::rooms) struct OccupantRules {
    /// Whether the room refuses requests from one occupant to another. Moderators are not exempt.
    pub(in crate::rooms) forbids_queries: bool,
    /// Whether the room removes the status text from a visitor's presence.
    pub(in crate::rooms) forbids_visitor_status: bool,
    /// Whether visitors keep the nickname with which they entered.
    pub(in crate::rooms) forbids_visitor_nick_change: bool,
    /// Whether the room refuses requests for voice.
    pub(in crate::rooms) forbids_voice_requests: bool,
}

impl OccupantRules {
    pub(in crate::rooms) fn is_default(&self) -> bool {
        *self == OccupantRules::default()
    }

    /// The restrictions of both.
    pub(super) fn restricted_by(self, other: Self) -> Self {
        OccupantRules {
            forbids_queries: self.forbids_queries || other.forbids_queries,
            forbids_visitor_status: self.forbids_visitor_status || other.forbids_visitor_status,
            forbids_visitor_nick_change: self.forbids_visitor_nick_change
                || other.forbids_visitor_nick_change,
            forbids_voice_requests: self.forbids_voice_requests || other.forbids_voice_requests,
        }
    }

    /// The fields of all options, with the current values.
    pub(super) fn fields(self) -> impl Iterator<Item = Field> {
        let field = |name: &str, label: &str, is_forbidden: bool| {
            Field::flag(format!("{PREFIX}{name}"), !is_forbidden).labelled(label)
        };
        [
            field(QUERIES, "Occupants can query each other", self.forbids_queries),
            field(VISITOR_STATUS, "Visitors can show a status text", self.forbids_visitor_status),
            field(
                VISITOR_NICK_CHANGE,
                "Visitors can change their nickname",
                self.forbids_visitor_nick_change,
            ),
            field(VOICE_REQUESTS, "Visitors can request voice", self.forbids_voice_requests),
        ]
        .into_iter()
    }

    /// The fields of the restrictions that are in effect. Few rooms have any, so forms and exports omit the others.
    pub(in crate::rooms) fn fields_in_effect(self) -> impl Iterator<Item = Field> {
        let pairs = self.fields().zip(OccupantRules::default().fields());
        pairs.filter(|(own, usual)| own.values != usual.values).map(|(own, _)| own)
    }

    /// Sets the option `name`, if it is one of these rules. The names are ejabberd's, and have no prefix.
    pub(super) fn set(&mut self, name: &str, is_allowed: bool) {
        match name {
            QUERIES => self.forbids_queries = !is_allowed,
            VISITOR_STATUS => self.forbids_visitor_status = !is_allowed,
            VISITOR_NICK_CHANGE => self.forbids_visitor_nick_change = !is_allowed,
            VOICE_REQUESTS => self.forbids_voice_requests = !is_allowed,
            _ => {}
        }
    }
}
