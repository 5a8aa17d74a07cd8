//! Streams between servers (RFC 6120 §4 to §6), without I/O.

pub mod confirmations;
pub mod dialback;
pub mod incoming;
pub mod outgoing;

use serde::{Deserialize, Serialize};

use crate::jid::{BareJid, DomainPart, DomainRef, Jid};

/// The namespace of stanzas between servers (RFC 6120 §4.8.2).
pub(crate) const NS_SERVER: &str = "jabber:server";

/// A domain of this server and a domain of another one. Each pair is authenticated by itself.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Pair {
    local: BareJid,
    remote: BareJid,
}

impl Pair {
    /// The pair of these domains.
    pub fn new(local: DomainPart, remote: DomainPart) -> Self {
        Pair { local: local.into(), remote: remote.into() }
    }

    /// The pair of the domains of these addresses.
    pub fn of(local: &Jid, remote: &Jid) -> Self {
        Pair::new(local.domain().to_owned(), remote.domain().to_owned())
    }

    /// The domain of this server.
    pub fn local(&self) -> &DomainRef {
        self.local.domain()
    }

    /// The domain of the other server.
    pub fn remote(&self) -> &DomainRef {
        self.remote.domain()
    }
}

/// How a server has proven its domain.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Authentication {
    /// By its certificate, with SASL EXTERNAL (XEP-0178).
    Certificate,
    /// By dialback (XEP-0220).
    Dialback,
}
