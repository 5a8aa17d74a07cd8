//! Effects: the actions that modules and the core of a session request, as values.
//!
//! `session/actor/effects.rs` performs the effects that concern a session, and `routing/` all others.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, FutureExt};
use tracing::{Span, debug_span};

use althing_base::rules::contacts::Groups;
use althing_base::rules::privacy_rules::{Decision, Rules};
use althing_base::rules::published_presence::Avatar;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::privacy::{Kinds, Lists, PrivacyChanged};
use althing_proto::roster::Subscription;
use althing_proto::stanza::{IqType, Kind, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::error::StreamError;

use super::background::Job;
use super::message_entry;
use super::pipeline::packet::Packet;
use crate::session::state::LoadedPrivacy;

/// A requested action. The effects of one packet are performed in order.
#[derive(Debug)]
pub enum Effect {
    /// Pass the stanza to the router, which finds its receivers.
    Route(Stanza),
    /// Write the stanza to this session's client. It has already passed the modules for the receiver.
    Deliver(Stanza),
    /// Write these stanzas to this session's client, which has asked for them. They are copies of messages that stay in the
    /// store, and possibly the final answer. If the session has moved to another node in the meantime, none is written.
    Copies(Vec<Stanza>),
    /// Send a presence, or a notification of a pubsub node, to the available sessions of many accounts. It is serialized once.
    FanOut {
        /// The stanza. Each copy gets the bare JID of its receiver as `to`.
        stanza: Stanza,
        /// The accounts, local or remote.
        to: Vec<BareJid>,
        /// The receivers from whom the sender hides, if its privacy list contains single resources.
        hidden: Option<Box<Hidden>>,
    },
    /// Ask for the presence of the available sessions of many accounts (RFC 6121 §4.3.1).
    Probe {
        /// The session that asks.
        from: FullJid,
        /// The bind that started this session.
        asker: BindIndex,
        /// The accounts, local or remote.
        targets: Vec<BareJid>,
        /// Sessions of this node that are still to be asked. They are asked in several steps if their presence is large.
        here: Vec<BindIndex>,
    },
    /// Notify all sessions of an account, on all nodes.
    Notify {
        /// The account.
        account: BareJid,
        /// The event.
        event: UserEvent,
    },
    /// Change the session that processed the packet.
    Session(SessionChange),
    /// Wait for the future, then perform the effects that it returns. The following effects and the client's later stanzas wait
    /// too.
    Later(Later),
    /// Submit the job to the queue of its module, and perform its effects when it is complete. The following effects do not wait.
    Background(Job),
    /// Continue with a packet in the pipeline, after a preprocessor had to wait and has let it pass.
    Resume(Box<Resumed>),
}

impl Effect {
    /// PURE: whether nothing has to be stored for the effect and for the effects that follow from it. This is the case for carbon
    /// copies.
    pub fn stores_nothing(&self) -> bool {
        match self {
            Effect::Route(stanza) => message_entry::copied(stanza).is_some(),
            Effect::Session(SessionChange::Copied(_)) => true,
            _ => false,
        }
    }
}

impl Effect {
    /// PURE: whether the effect only answers a request of the session's own client.
    pub fn is_answer(&self) -> bool {
        match self {
            Effect::Deliver(_) | Effect::Copies(_) => true,
            Effect::Route(stanza) => matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error)),
            _ => false,
        }
    }
}

/// A future that returns effects.
pub struct Later(pub BoxFuture<'static, Vec<Effect>>);

impl fmt::Debug for Later {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Later")
    }
}

/// A packet that waited in the stage `preprocess`.
#[derive(Debug, Clone)]
pub struct Resumed {
    /// The packet.
    pub packet: Packet,
    /// The number of modules that have already checked it.
    pub asked: usize,
}

/// The receivers of a broadcast from whom the sender hides.
#[derive(Debug, Clone)]
pub struct Hidden {
    /// The sender's privacy rules.
    pub rules: Arc<Rules>,
    /// The sender's subscription with each receiver, in the order of the receivers. The sender does not hide from accounts after
    /// the last entry.
    pub subscriptions: Vec<Subscription>,
}

impl Hidden {
    /// Whether the sender hides from `jid`: the receiver with the index `at`, or one of its sessions.
    pub fn is_from(&self, at: usize, jid: &Jid) -> bool {
        let subscription = self.subscriptions.get(at);
        subscription.is_some_and(|subscription| {
            self.rules.decide(jid, || *subscription, Kinds::PRESENCE_OUT) != Decision::Allow
        })
    }
}

/// Selects the effects that are still necessary after the session `jid` has ended. What caused them may already be stored, so
/// other sessions and accounts have to be notified. Presence is not necessary, because the end of the session has sent it, and
/// neither are answers to the client.
pub fn effects_after_close(effects: impl IntoIterator<Item = Effect>, jid: &FullJid) -> Vec<Effect> {
    let matters = |effect: Effect| match effect {
        Effect::Notify { .. } | Effect::Resume(_) => Some(effect),
        Effect::Route(ref stanza) => {
            let availability = matches!(stanza.kind(), Kind::Presence(kind) if !kind.is_subscription());
            let matters = !availability && stanza.to().is_none_or(|to| to.as_str() != jid.as_str());
            matters.then_some(effect)
        }
        // A notification of a pubsub node, not presence.
        Effect::FanOut { ref stanza, .. } if matches!(stanza.kind(), Kind::Message(_)) => Some(effect),
        Effect::Deliver(_)
        | Effect::Copies(_)
        | Effect::FanOut { .. }
        | Effect::Probe { .. }
        | Effect::Session(_) => None,
        Effect::Later(Later(future)) => {
            let jid = jid.clone();
            let left = future.map(move |effects| effects_after_close(effects, &jid));
            Some(Effect::Later(Later(left.boxed())))
        }
        Effect::Background(job) => Some(Effect::Background(job.effects_after_close(jid))),
    };
    effects.into_iter().filter_map(matters).collect()
}

impl Effect {
    /// The tracing span of the stanza in the effect, for logs at debug level. `session` is the session that performs the effect.
    /// The call is cheap if this level is disabled.
    pub(crate) fn span(&self, session: Option<&FullJid>) -> Span {
        match self {
            Effect::Route(stanza) | Effect::Deliver(stanza) | Effect::FanOut { stanza, .. } => {
                stanza_span(stanza, session)
            }
            Effect::Resume(resumed) => stanza_span(&resumed.packet.stanza, session),
            Effect::Notify { .. }
            | Effect::Copies(_)
            | Effect::Probe { .. }
            | Effect::Session(_)
            | Effect::Later(_)
            | Effect::Background(_) => Span::none(),
        }
    }
}

/// The tracing span of a stanza, with the fields by which logs are searched. `session` is the session that processes it, if any.
/// It belongs to routing, so that the lines of that module have the stanza's id without any other debug output.
pub(crate) fn stanza_span(stanza: &Stanza, session: Option<&FullJid>) -> Span {
    debug_span!(
        target: "althing_engine::routing",
        "stanza",
        kind = stanza.kind().element_name(),
        id = stanza.id(),
        jid = session.map(tracing::field::display)
    )
}

/// A change of a session's state.
#[derive(Debug, Clone)]
pub enum SessionChange {
    /// The session is available with this presence.
    Presence(Stanza),
    /// The session is no longer available. The stanza is the unavailable presence for everybody who has seen the session as
    /// available. [`SessionChange::Shutdown`] sends it, or the end of the session if that comes first.
    Left(Stanza),
    /// The session has become available. [`SessionChange::Broadcast`] and [`SessionChange::Probe`] follow when the throttle for
    /// logins permits it.
    Arrive,
    /// Send the current presence to all who may see it now. These may be other accounts than when the client sent it.
    Broadcast,
    /// Ask for the presence of all accounts that the session may see now (RFC 6121 §4.3.1).
    Probe,
    /// Send the unavailable presence to all who have not received it yet.
    Shutdown,
    /// The client has broadcast this presence. What other users receive follows as `Presence`.
    ClientPresence(Stanza),
    /// The client has asked for the roster, which is being sent, and therefore wants roster pushes (RFC 6121 §2.2). Or missing
    /// pushes have been sent.
    Interested {
        /// The version that the client then has. Later changes are pushed, including those that happened in the meantime.
        version: u64,
    },
    /// The roster that was just sent has the members of these shared groups.
    GroupsSent(Groups),
    /// A roster push is missing before the last one (RFC 6121 §2.6.3). The changes after this version are read from the store.
    MissingPush {
        /// The version that the client has.
        since: u64,
    },
    /// Read the pending messages of the account, because the session now accepts them (XEP-0160 §2 step 5).
    Drain,
    /// The client fetches pending messages itself, so it gets none without asking (XEP-0013 §2.2).
    Fetches,
    /// From now on, the client sends a receipt for each message (`server/modules/src/receipts.rs`).
    GivesReceipts,
    /// The client has sent a receipt.
    Receipt(Receipt),
    /// The client has sent directed presence (RFC 6121 §4.6). The receiver is notified when the session ends.
    Directed(Jid),
    /// The client has sent directed unavailable presence.
    Undirected(Jid),
    /// The session has the address of an earlier one that could not send unavailable presence, for example because its node
    /// failed. Contacts may still see the earlier session as available. Unless the new session becomes available, its end also
    /// notifies them of the end of the earlier one.
    TookOver,
    /// The session becomes invisible, or visible again with `None` (XEP-0186). The value says whether an invisible session asks
    /// for the presence of others.
    Invisible(Option<bool>),
    /// The client enables or disables carbon copies (XEP-0280).
    Carbons(bool),
    /// The message with this hash was copied to the other resources.
    Copied(u64),
    /// The client has asked for the block list and therefore wants pushes (XEP-0191 §3.3).
    AskedForBlocks,
    /// The user's privacy lists have changed.
    Privacy(Arc<PrivacyChanged>),
    /// This privacy list applies to the session instead of the default list. `None`: the default list applies again (XEP-0016
    /// §2.4).
    ActiveList(Option<u32>),
    /// Read the privacy lists again.
    ReloadPrivacy,
    /// The privacy lists have been read again.
    PrivacyLoaded(Box<LoadedPrivacy>),
    /// Read the block list, because it belongs to a list that does not apply to the session.
    ReloadBlocks,
    /// The block list has been read.
    BlocksLoaded(Box<Lists>),
    /// End the session and close its stream with this error.
    Close(StreamError),
}

/// The receipt of a client for one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Receipt {
    /// With the server's id of the message.
    Id(StanzaId),
    /// With the server's id, or with the id that the sender gave the message.
    Name(String),
}

/// An event for all sessions of an account.
#[derive(Debug, Clone)]
pub enum UserEvent {
    /// An item of the account's roster changed.
    Roster(RosterChanged),
    /// A user asks for the presence of the account's sessions (RFC 6121 §4.3).
    Probe {
        /// The user who asks.
        from: Jid,
    },
    /// The vCard was stored. The sessions publish its avatar in their presence (XEP-0153).
    Avatar(Avatar),
    /// The account was deleted. Its sessions end (XEP-0077 §3.2).
    Removed,
    /// A stanza for some of the account's sessions.
    Stanza {
        /// The stanza; its `to` is the account's bare JID.
        stanza: Stanza,
        /// The sessions that get the stanza.
        audience: Audience,
    },
    /// The account's privacy lists changed.
    Privacy(Arc<PrivacyChanged>),
    /// Messages are pending. A session that accepts them reads them from the store.
    Drain,
    /// The archive settings of the account have changed. The sessions read them again (XEP-0441).
    Archive,
    /// A shared roster group of the account has changed. The sessions read their groups again.
    Groups,
}

/// Selects sessions of an account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audience {
    /// The available sessions.
    Available,
    /// The sessions that have asked for the roster (RFC 6121 §2.2: "interested resources").
    Interested,
}

/// A change of a roster item, with everything that a session needs to know.
#[derive(Debug, Clone)]
pub struct RosterChanged {
    /// The version of the roster after the change. A session with a later version ignores the change.
    pub version: u64,
    /// The contact.
    pub contact: BareJid,
    /// The subscription after the change. `None` also if the item was removed.
    pub subscription: Subscription,
    /// A subscription request of the contact that is not answered yet, as XML.
    pub pending: Option<Bytes>,
    /// The push for interested sessions (RFC 6121 §2.1.6), without `to`. `None` if the client would see no difference.
    pub push: Option<Stanza>,
}
