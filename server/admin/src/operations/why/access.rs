//! PURE: which records a caller may see, and how much of them.
//!
//! A caller who is limited to domains sees what those domains have decided, and what their senders were told. Anything more
//! would let a domain's administrator find out whom the users of other domains block.

use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use althing_base::config::Config;
use althing_engine::core::why::{Party, Reason, Record, Topic};
use althing_proto::stanza::Kind;

use crate::operations::{Caller, Scope};

/// The rights of a caller. They travel with the query, so that a node applies them before it limits its answer.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Viewer {
    /// The caller's domains; empty for all.
    domains: Vec<String>,
    sees_addresses: bool,
}

/// The party whose domain may see a record that involves two domains of this server.
enum Owner {
    From,
    To,
    Both,
    Neither,
}

/// The reason for a stanza stays hidden from both domains unless it is listed here.
fn owner_of(reason: Reason) -> Owner {
    match reason {
        // The sender was told the same.
        Reason::Refused | Reason::StoreFailed => Owner::From,
        Reason::RoomRefused => Owner::Both,
        // The occupant was told the same.
        Reason::OccupantKicked
        | Reason::OccupantBanned
        | Reason::OccupantNotMember
        | Reason::OccupantOfDestroyedRoom => Owner::Both,
        // The caller was told the same.
        Reason::CallAnswered | Reason::CallDeclined => Owner::Both,

        Reason::RecipientBlocked | Reason::OwnPrivacyListDenied => Owner::From,
        Reason::SenderBlocked
        | Reason::PrivacyListDenied
        | Reason::BlockListed
        | Reason::NoAccount
        | Reason::DirectoryUnavailable
        | Reason::RecipientOffline
        | Reason::RecipientBusy
        | Reason::TooLargeToStore
        | Reason::InboxFull => Owner::To,
        // A message that is not among these would reveal a block.
        Reason::Acknowledged | Reason::Written => Owner::To,

        _ if reason.topic() == Topic::Stanza => Owner::Neither,
        // This is the session, the account or the room that the record is about.
        _ => Owner::From,
    }
}

pub(super) fn domain_of(party: &Party) -> &str {
    party.bare.split_once('@').map_or(party.bare.as_str(), |(_, domain)| domain)
}

fn is_room(config: &Config, party: &Party) -> bool {
    party.bare.contains('@') && config.rooms_host(domain_of(party)).is_some()
}

impl Viewer {
    pub(super) fn of(caller: &Caller) -> Self {
        Viewer { domains: caller.domains.clone(), sees_addresses: caller.need(Scope::All).is_ok() }
    }

    /// The record as the caller may see it, or `None` if it is hidden.
    pub(super) fn view(&self, config: &Config, mut record: Record) -> Option<Record> {
        if !self.sees_addresses {
            record.address = None;
            record.detail = without_addresses(&record.detail);
        }
        if self.domains.is_empty() {
            return Some(record);
        }

        if !self.may_see(config, &record) {
            return None;
        }
        self.hide_occupant(config, &mut record);

        // Another domain's room may be anonymous, and so may another domain's moderator.
        let owns = |party: Option<&Party>| party.is_some_and(|party| self.owns(config, party));
        if !owns(record.actor.as_ref()) || !owns(record.from.as_ref()) {
            record.actor = None;
        }
        Some(record)
    }

    fn owns(&self, config: &Config, party: &Party) -> bool {
        config.domain_of(domain_of(party)).is_some_and(|host| self.domains.iter().any(|own| own == host))
    }

    fn may_see(&self, config: &Config, record: &Record) -> bool {
        // A name can be so long that its domain was cut off, so an unknown domain does not prove that a party is remote.
        let is_foreign = |party: &Party| {
            !self.owns(config, party) && (config.is_own_domain(domain_of(party)) || party.may_be_cut())
        };
        if !record.from.iter().chain(&record.to).any(is_foreign) {
            return true;
        }

        let owns = |party: Option<&Party>| party.is_some_and(|party| self.owns(config, party));
        match owner_of(record.reason) {
            Owner::From => owns(record.from.as_ref()),
            Owner::To => owns(record.to.as_ref()),
            Owner::Both => owns(record.from.as_ref()) || owns(record.to.as_ref()),
            Owner::Neither => false,
        }
    }

    /// In a record of the caller's room, replaces a user of another domain by the nickname, or removes the user if the record
    /// has none.
    fn hide_occupant(&self, config: &Config, record: &mut Record) {
        let (Some(from), Some(to)) = (&record.from, &record.to) else { return };
        let is_own_room = |party: &Party| is_room(config, party) && self.owns(config, party);

        if is_own_room(to) && !self.owns(config, from) {
            // In a message, the nickname is that of the recipient.
            let has_nickname =
                !to.resource.is_empty() && matches!(record.kind, None | Some(Kind::Presence(_)));
            record.from = has_nickname.then(|| to.clone());
            record.id.clear();
        } else if is_own_room(from) && !self.owns(config, to) {
            record.to = None;
        }
    }
}

/// Replaces the IP addresses and networks in a detail, such as that of a ban.
fn without_addresses(detail: &str) -> String {
    let is_address = |word: &str| {
        let word = word.trim_matches(['(', ')', ',', ';', '.', '"']);
        let word = word.split_once('/').map_or(word, |(network, _)| network);
        [word, word.trim_end_matches(':')]
            .iter()
            .any(|word| word.parse::<IpAddr>().is_ok() || word.parse::<SocketAddr>().is_ok())
    };
    let words: Vec<_> =
        detail.split(' ').map(|word| if is_address(word) { "(address)" } else { word }).collect();
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_detail_loses_its_ip_addresses() {
        let detail = "203.0.113.0/24 or [2001:db8::1]:5269: refused by example.org";
        assert_eq!(without_addresses(detail), "(address) or (address) refused by example.org");
    }
}
