//! Sends events of an account, and announcements of the server, to all sessions.
//!
//! Sessions of this node are notified directly, the others by one task per node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::error;

use althing_base::metrics::Dropped;
use althing_base::rules::own_xml;
use althing_base::rules::published_presence::Avatar;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::{
    BroadcastLocal, ClusterTask, DeliverStanza, DeliverToAccount, DescribeSession, DrainInbox, EndAccount,
    ProbeAccount, PushPrivacyChange, PushRosterItem, ReadGroups, ReadPreferences, Reply, SessionFound,
    ShowAvatar, TaskAudience,
};
use althing_cluster::wire;
use althing_cluster::wire::WireError;
use althing_proto::jid::{BareJid, DomainRef, FullJid, Jid};
use althing_proto::ns;
use althing_proto::roster::Subscription;
use althing_proto::stanza::{MessageType, Stanza};
use althing_proto::xml::Element;

use crate::core::context::NodeContext;
use crate::core::effect::{Audience, RosterChanged, UserEvent};
use crate::core::timers::scaled;
use crate::routing::components::privileges;
use crate::routing::receivers::{self, SessionsByNode};

/// How long [`notify_and_wait`] waits for the sessions of one node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Notifies all sessions of `account` of an event. `routing/nodes/overflow.rs` handles full links.
pub fn notify(node: &Arc<NodeContext>, account: &BareJid, event: &UserEvent) {
    notify_components(node, account, event);
    let SessionsByNode { here, elsewhere } = SessionsByNode::of(node, account, |_| true);
    for index in here {
        receivers::notify(node, index, event);
    }
    if elsewhere.is_empty() {
        return;
    }
    let task = match to_task(account, event) {
        Ok(task) => task,
        Err(problem) => return cannot_send(node, account, &problem),
    };
    for target in elsewhere.into_keys() {
        node.routing().overflow.send(node, target, task.clone());
    }
}

/// As [`notify`], and waits until the sessions have sent everything that follows from the event, so that later stanzas arrive
/// after it. Sessions that do not answer in time are skipped.
pub async fn notify_and_wait(node: &Arc<NodeContext>, account: &BareJid, event: &UserEvent) {
    notify_components(node, account, event);
    let mut here = Vec::new();
    let mut elsewhere = BTreeMap::<NodeId, Vec<FullJid>>::new();
    node.routes.visit_account(account, &mut |jid, route| {
        if route.node == node.node_id {
            here.extend(node.sessions.get(route.index));
        } else {
            elsewhere.entry(route.node).or_default().push(jid.clone());
        }
    });

    for session in &here {
        receivers::notify(node, session.index, event);
    }

    let here = join_all(here.iter().map(|session| session.caught_up()));
    let elsewhere = elsewhere.into_iter().map(async |(target, sessions)| match to_task(account, event) {
        Ok(task) => send_and_wait(node, target, task, sessions).await,
        Err(problem) => cannot_send(node, account, &problem),
    });
    let _in_time = join(timeout(scaled(ANSWER_TIMEOUT), here), join_all(elsewhere)).await;
}

fn notify_components(node: &Arc<NodeContext>, account: &BareJid, event: &UserEvent) {
    if let UserEvent::Roster(RosterChanged { push: Some(push), .. }) = event {
        privileges::push_roster(node, account, push);
    }
}

async fn send_and_wait(node: &Arc<NodeContext>, target: NodeId, task: ClusterTask, sessions: Vec<FullJid>) {
    if node.links.request(target, task.clone(), scaled(ANSWER_TIMEOUT)).await.is_err() {
        // The node may have handled the first task. Handling an event twice does no harm.
        node.routing().overflow.send(node, target, task);
        return;
    }
    // A session answers this question after it has handled the event.
    let described = sessions.into_iter().map(|jid| {
        let task = DescribeSession { jid };
        node.links.request(target, task, scaled(ANSWER_TIMEOUT))
    });
    join_all(described).await;
}

fn cannot_send(node: &NodeContext, account: &BareJid, problem: &WireError) {
    error!(jid = %account, error = %problem, "cannot encode an event: sessions on other nodes will miss it");
    node.metrics.dropped(Dropped::Undeliverable);
}

/// Notifies one session, on any node, of an event. On another node, the other sessions of its account are notified too.
pub(crate) async fn notify_session(node: &Arc<NodeContext>, jid: &FullJid, event: &UserEvent) {
    let Some(route) = node.routes.locate(jid) else { return };
    if route.node == node.node_id {
        if let Some(session) = receivers::wait_for_session(node, jid, route.index).await {
            receivers::notify(node, session.index, event);
        }
        return;
    }
    match to_task(&jid.to_bare(), event) {
        Ok(task) => node.routing().overflow.send(node, route.node, task),
        Err(problem) => cannot_send(node, &jid.to_bare(), &problem),
    }
}

/// The task that notifies the sessions of another node.
fn to_task(account: &BareJid, event: &UserEvent) -> Result<ClusterTask, WireError> {
    let account = account.clone();
    Ok(match event {
        UserEvent::Roster(change) => PushRosterItem { account, item: encode(change)? }.into(),
        UserEvent::Probe { from } => ProbeAccount { account, from: from.clone() }.into(),
        UserEvent::Avatar(Avatar { revision, hash }) => {
            ShowAvatar { account, revision: *revision, hash: hash.clone() }.into()
        }
        UserEvent::Removed => EndAccount { account }.into(),
        UserEvent::Drain => DrainInbox { account }.into(),
        UserEvent::Archive => ReadPreferences { account }.into(),
        UserEvent::Groups => ReadGroups { account }.into(),
        UserEvent::Stanza { stanza, audience } => {
            let audience = match audience {
                Audience::Available => TaskAudience::Available,
                Audience::Interested => TaskAudience::Interested,
            };
            DeliverToAccount { account, audience, xml: Bytes::from(stanza.to_standalone()) }.into()
        }
        UserEvent::Privacy(change) => {
            let change = Bytes::from(wire::encode(&**change)?);
            PushPrivacyChange { account, change }.into()
        }
    })
}

/// [`RosterChanged`] as it is sent between nodes. The fields never change: a new format needs another type and another task.
#[derive(Serialize, Deserialize)]
struct Wire {
    version: u64,
    contact: BareJid,
    subscription: Subscription,
    pending: Option<Bytes>,
    push: Option<Bytes>,
}

/// A roster change as bytes, for [`PushRosterItem`].
///
/// # Errors
/// As [`wire::encode`].
pub fn encode(change: &RosterChanged) -> Result<Bytes, WireError> {
    let change = change.clone();
    let wire = Wire {
        version: change.version,
        contact: change.contact,
        subscription: change.subscription,
        pending: change.pending,
        push: change.push.map(|push| Bytes::from(push.to_standalone())),
    };
    wire::encode(&wire).map(Bytes::from)
}

/// Reads what [`encode`] wrote.
///
/// # Errors
/// [`WireError`] if the bytes are damaged.
pub fn decode(bytes: &[u8]) -> Result<RosterChanged, WireError> {
    let Wire { version, contact, subscription, pending, push } = wire::decode(bytes)?;
    let parse =
        |xml: Bytes| own_xml::read_stanza(&xml).ok_or_else(|| WireError::Malformed("the push".to_owned()));
    Ok(RosterChanged { version, contact, subscription, pending, push: push.map(parse).transpose()? })
}

/// How long another node may take to answer an announcement.
const ANNOUNCEMENT_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of an announcement.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Announced {
    /// The number of sessions that it was sent to.
    pub sessions: u64,
    /// The number of nodes that have not answered. Their sessions may not have received it.
    pub silent: usize,
}

impl Announced {
    fn count(&mut self, member: &str, reply: Result<Reply, impl std::fmt::Display>) {
        match reply {
            Ok(Reply::BroadcastLocal(sessions)) => self.sessions += sessions,
            Ok(Reply::DeliverStanza(SessionFound::Done | SessionFound::Slowly)) => self.sessions += 1,
            // The session has ended in the meantime, or its mailbox is full.
            Ok(Reply::DeliverStanza(_)) => {}
            Ok(_) => self.silent += 1,
            Err(error) => {
                tracing::warn!(member, %error, "an announcement may not have reached a node's users");
                self.silent += 1;
            }
        }
    }
}

/// Sends a headline to every session of `domain`, each once.
pub async fn to_domain(node: &NodeContext, domain: &DomainRef, text: &str) -> Announced {
    // Each node delivers the task to its own sessions and never forwards it, so there can be no loop.
    let task =
        ClusterTask::from(BroadcastLocal { xml: Bytes::from(headline(domain, None, text).to_standalone()) });
    let mut announced = Announced::default();
    for (member, reply) in node.links.request_each(node.nodes_up(), &task, ANNOUNCEMENT_TIMEOUT).await {
        announced.count(&node.links.name(member), reply);
    }
    announced
}

/// Sends a headline to every session of one account.
pub async fn to_account(node: &NodeContext, account: &BareJid, text: &str) -> Announced {
    let mut sessions = Vec::new();
    node.routes.visit_account(account, &mut |jid, route| sessions.push((jid.clone(), *route)));
    let sent = sessions.into_iter().map(async |(to, route)| {
        let stanza = headline(account.domain(), Some(to.clone().into()), text);
        let task = DeliverStanza { to, owner: route.index, xml: Bytes::from(stanza.to_standalone()) };
        (route.node, node.links.request(route.node, ClusterTask::from(task), ANNOUNCEMENT_TIMEOUT).await)
    });
    let mut announced = Announced::default();
    for (member, reply) in join_all(sent).await {
        announced.count(&node.links.name(member), reply);
    }
    announced
}

fn headline(from: &DomainRef, to: Option<Jid>, text: &str) -> Stanza {
    let subject = Element::builder("subject", ns::CLIENT).append("Announcement").build();
    let body = Element::builder("body", ns::CLIENT).append(text).build();
    Stanza::message(MessageType::Headline, Jid::from_parts(None, from, None), to, [subject, body])
}

#[cfg(test)]
mod account_tests {
    use super::*;

    /// Nodes of different releases must be able to read each other's changes.
    #[test]
    fn golden_bytes_of_a_roster_change() {
        let push = "<iq xmlns='jabber:client' type='set' id='p'><q xmlns='x:y'/></iq>";
        let push = Stanza::parse(push.parse().unwrap()).unwrap();
        let change = RosterChanged {
            version: 300,
            contact: BareJid::new("a@b").unwrap(),
            subscription: Subscription::Both,
            pending: Some(Bytes::from_static(b"<x/>")),
            push: Some(push),
        };
        let bytes = encode(&change).unwrap();
        let hex = data_encoding::HEXLOWER.encode(&bytes);
        let push: String =
            change.push.iter().flat_map(Stanza::to_standalone).map(|byte| format!("{byte:02x}")).collect();
        let golden = format!("fb2c01036140620301043c782f3e01{:02x}{push}", push.len() / 2);
        assert_eq!(hex, golden);
        let back = decode(&bytes).unwrap();
        assert_eq!(
            (back.version, back.contact, back.subscription),
            (300, change.contact, Subscription::Both)
        );
        assert_eq!(back.push.unwrap().to_bytes(), change.push.unwrap().to_bytes());
        assert!(decode(&bytes[..bytes.len() - 1]).is_err());
    }
}
