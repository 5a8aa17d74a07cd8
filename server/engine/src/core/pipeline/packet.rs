//! PURE: a stanza in the pipeline: on whose behalf it passes, and at which place.

use althing_base::rules::delivery_rules::is_of_account;
use althing_proto::jid::BareJid;
use althing_proto::stanza::Stanza;

/// On whose behalf a packet passes the pipeline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Pass {
    /// For its sender, in the sender's session: may the stanza be sent?
    Outbound,
    /// For the server itself: the stanza is addressed to a domain of this server.
    Server,
    /// For an account, with or without sessions: the server acts on its behalf.
    Account(BareJid),
    /// For a service of this server that has a domain of its own, such as `pubsub.example.com`.
    Service(BareJid),
    /// For the service of the chat rooms, such as `conference.example.com`.
    RoomService,
    /// For one session of the receiver: may the stanza be delivered?
    Inbound,
}

impl Pass {
    /// The name for the log.
    pub fn word(&self) -> &'static str {
        match self {
            Pass::Outbound => "outbound",
            Pass::Server => "server",
            Pass::Account(_) => "account",
            Pass::Service(_) | Pass::RoomService => "service",
            Pass::Inbound => "inbound",
        }
    }
}

/// A stanza with the information that the stages need. It does not change.
#[derive(Debug, Clone)]
pub struct Packet {
    /// The stanza. The server has set its `from`.
    pub stanza: Stanza,
    /// On whose behalf it passes the pipeline this time.
    pub pass: Pass,
}

impl Packet {
    /// A packet for the pipeline.
    pub fn new(stanza: Stanza, pass: Pass) -> Self {
        Packet { stanza, pass }
    }

    /// The place in the pipeline, which is compared with the interests of the modules.
    pub fn at(&self) -> At {
        match &self.pass {
            Pass::Outbound => At::OUTBOUND,
            Pass::Server => At::SERVER,
            Pass::Service(_) => At::SERVICE,
            Pass::RoomService => At::ROOM_SERVICE,
            Pass::Inbound => At::INBOUND,
            Pass::Account(account) if self.is_from_account(account) => At::OWN_ACCOUNT,
            Pass::Account(_) => At::OTHER_ACCOUNT,
        }
    }

    /// Whether the sender is a resource of `account`, or the account itself.
    pub fn is_from_account(&self, account: &BareJid) -> bool {
        self.stanza.from().is_some_and(|from| is_of_account(from, account))
    }

    /// The account on whose behalf the packet passes, if any.
    pub fn account(&self) -> Option<&BareJid> {
        match &self.pass {
            Pass::Account(account) => Some(account),
            Pass::Outbound | Pass::Server | Pass::Service(_) | Pass::RoomService | Pass::Inbound => None,
        }
    }
}

/// A set of places in the pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct At(u8);

impl At {
    /// The sender's pass.
    pub const OUTBOUND: At = At(1);
    /// The receiver is a domain of this server.
    pub const SERVER: At = At(2);
    /// The receiver is the sender's own account: no `to`, or its own bare JID (RFC 6120 §10.3.3).
    pub const OWN_ACCOUNT: At = At(4);
    /// The receiver is another account.
    pub const OTHER_ACCOUNT: At = At(8);
    /// The receiver's pass, in its session.
    pub const INBOUND: At = At(16);
    /// The receiver is a service of this server that has a domain of its own.
    pub const SERVICE: At = At(32);
    /// The receiver is the service of the chat rooms.
    pub const ROOM_SERVICE: At = At(64);

    /// The union of both sets.
    pub const fn or(self, other: At) -> At {
        At(self.0 | other.0)
    }

    /// Whether the sets have a place in common.
    pub const fn meets(self, other: At) -> bool {
        self.0 & other.0 != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_is_told_from_one_with_a_longer_name() {
        let account = BareJid::new("a@b.c").unwrap();
        for (jid, own) in
            [("a@b.c", true), ("a@b.c/d", true), ("a@b.com", false), ("b.c", false), ("a@b", false)]
        {
            assert_eq!(is_of_account(&althing_proto::jid::Jid::new(jid).unwrap(), &account), own, "{jid}");
        }
    }
}
