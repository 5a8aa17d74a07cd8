//! The trait for modules. A module implements one XEP, or a part of one. `CONTRIBUTING.md`, "Add a XEP", explains how to write
//! one.
//!
//! # Caching a setting in sessions
//!
//! Cache an account setting only if every stanza needs it. Otherwise read it from the store in `process`, which needs nothing
//! outside the module.
//!
//! The archive preferences (XEP-0441) are a good example. Each session loads a copy when it starts. `set` in
//! `server/modules/src/archive/preferences.rs` commits a change, waits for `routes.barrier()`, and returns `Effect::Notify`. The
//! account's sessions on all nodes then reread the row.
//!
//! The event carries no value, so duplicates and reordering are harmless. After the barrier, the route table contains every
//! session that may have loaded the old value.
//!
//! 1. In the module, write the setting as a private row with `PutPrivateWithQuota`; this needs no storage changes. Do it in
//!    `Outcome::later`, and follow `set`: commit, barrier, `Effect::Notify`, answer. Read the copy from `view.session`.
//! 2. Notify with `UserEvent::Archive`, which makes sessions reread their settings. This event already has a task that all
//!    releases know.
//! 3. `server/engine/src/session/state.rs`: add the field, with methods to set and read it. The engine cannot use a module, so
//!    the type of the setting and the name of its row belong there or in `proto`.
//! 4. `server/engine/src/session/actor/start.rs`: ask `GetPrivate` in `load_account`, beside `Login`. Add no field to
//!    `LoginData`: nodes of different releases exchange it. Add the same query to `read_archive` in `account.rs`.
//! 5. In the wire script, change the setting with one resource, and check it with a second one, after a resumption, and after a
//!    new login.
//!
//! Moving a session needs no code for a stored setting. State that only the session has, such as enabled carbon copies, must move
//! with it: see `TransferredSession` in `server/engine/src/session/transfer/handover.rs`. Its encoded fields never change, so new
//! state is appended for a new protocol version.

use std::borrow::Cow;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use minidom::Element;

use althing_base::config::Config;
use althing_proto::disco::{Identity, Info, Item};
use althing_proto::form::Form;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::ElementExt;
use althing_storage::{LifeCycle, StorageError};

use super::background::Capacity;
use super::command::Command;
use super::context::{NodeContext, State};
use super::pipeline::{At, Interest, Outcome, Packet, Verdict, View};

/// A function that applies a changed configuration.
pub type Apply = Box<dyn FnOnce(&NodeContext)>;

/// A change in the life cycle of an account.
#[derive(Debug, Clone, Copy)]
pub struct AccountChange<'a> {
    /// The account.
    pub user: &'a BareJid,
    /// The change.
    pub change: LifeCycle,
    /// The session that has changed the password, and continues.
    pub by: Option<&'a FullJid>,
}

/// Work that a module defers until the change of an account is complete, such as after the last row of a deletion.
pub type FollowUp = BoxFuture<'static, ()>;

/// A module's reaction to an [`AccountChange`]. An error fails the operation.
pub type Reaction<'a> = BoxFuture<'a, Result<Option<FollowUp>, StorageError>>;

/// Runs on the node that makes the change, and again if the operation is retried. A crash can skip it, so access must be revoked
/// by the rows, not by a hook.
pub type LifeCycleHook = for<'a> fn(&'a Arc<NodeContext>, AccountChange<'a>) -> Reaction<'a>;

/// A pending message for a client without a connection.
#[derive(Debug, Clone, Copy)]
pub struct WaitingMessage<'a> {
    /// The account of the receiver.
    pub account: &'a BareJid,
    /// The resource for which the message is pending. `None`: for the next client of the account.
    pub resource: Option<&'a str>,
    /// The message. `None` if it is not known whether the client has received it.
    pub message: Option<&'a Stanza>,
}

impl WaitingMessage<'_> {
    /// Notifies all modules of the message.
    pub fn announce(&self, node: &Arc<NodeContext>) {
        node.modules.modules().for_each(|module| module.on_waiting(node, self));
    }
}

/// A message of a room to all occupants, for a client without a connection. The room can be on any server.
#[derive(Debug, Clone, Copy)]
pub struct RoomText<'a> {
    /// The account of the receiver.
    pub account: &'a BareJid,
    /// The resource of its session.
    pub resource: &'a str,
    /// Its nickname in the room, if the session knows it.
    pub nick: Option<&'a str>,
    /// The message.
    pub message: &'a Stanza,
}

/// A message that a filter rule reports to the operators.
#[derive(Debug, Clone)]
pub struct RuleReport {
    /// The name of the rule.
    pub rule: String,
    /// The sender of the message.
    pub from: Jid,
    /// Its receiver.
    pub to: Jid,
    /// Its texts, each on a new line.
    pub text: String,
}

/// The specification that a module implements, for `docs/developers/specifications.md`, logs and metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spec {
    /// The name of the module, which is also the name of its file.
    pub name: &'static str,
    /// The specification, for example `XEP-0199` or `RFC 6121 §2`.
    pub document: &'static str,
    /// The implemented version of a XEP. Empty for an RFC.
    pub version: &'static str,
    /// The specification's title.
    pub title: &'static str,
}

/// A feature for service discovery (XEP-0030 §3.1), and the entities that have it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Feature {
    /// The value of `var`.
    pub var: &'static str,
    /// [`At::SERVER`], [`At::OWN_ACCOUNT`] or both.
    pub at: At,
}

/// A stage of the pipeline that calls only the modules that declare it, so it costs nothing for the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// [`Module::preprocess`].
    Preprocess,
    /// [`Module::postprocess`].
    Postprocess,
    /// [`Module::filter`].
    Filter,
}

/// A part of XMPP. A module returns effects to send stanzas and to change sessions, and uses the store itself.
/// All methods except the first have a default.
pub trait Module: Send + Sync {
    /// The specification that the module implements.
    fn spec(&self) -> Spec;

    /// The stanzas for which [`Module::process`] is called.
    fn interests(&self) -> &'static [Interest] {
        &[]
    }

    /// The stages, besides [`Module::process`], in which the module takes part.
    fn stages(&self) -> &'static [Stage] {
        &[]
    }

    /// The features for service discovery.
    fn features(&self, _view: &View<'_>) -> Vec<Feature> {
        Vec::new()
    }

    /// Additional identities of the server or of accounts (XEP-0030 §3.1).
    fn identities(&self, _view: &View<'_>) -> Vec<(At, Identity)> {
        Vec::new()
    }

    /// Additional information about the server or accounts, as forms with a `FORM_TYPE` (XEP-0128). It must be the same for all
    /// users and at all times, because its hash is computed only once.
    fn extensions(&self, _view: &View<'_>) -> Vec<(At, Form)> {
        Vec::new()
    }

    /// Items for the answer to the request `packet` (XEP-0030 §4.1).
    fn items(&self, _packet: &Packet, _view: &View<'_>) -> Vec<Item> {
        Vec::new()
    }

    /// Items that are read from the store, in addition to those of [`Module::items`]. The module checks which of them the sender
    /// may see: other users than the owner of an account get only these if they may not see the account's presence.
    fn stored_items(&self, _packet: &Packet, _view: &View<'_>) -> Option<BoxFuture<'static, Vec<Item>>> {
        None
    }

    /// The answer to a request for `node` (XEP-0030 §3.2, §4.2), or `None` if the node does not belong to this module. The module
    /// checks whether the sender may know the node.
    /// [`is_info`] tells whether the request is for information or items.
    fn discover(&self, _packet: &Packet, _node: &str, _view: &View<'_>) -> Option<Discovered> {
        None
    }

    /// The ad-hoc commands of the module (XEP-0050), in the order of the list.
    fn commands(&self) -> &'static [&'static dyn Command] {
        &[]
    }

    /// Stream features that the server offers after login (RFC 6120 §4.3.2).
    fn stream_features(&self) -> Vec<Element> {
        Vec::new()
    }

    /// Adds the runtime state of the module before the node starts. [`NodeContext::state`] returns it later.
    ///
    /// # Errors
    /// The configuration is invalid, for example because a file cannot be read.
    fn start(&self, _config: &Config, _state: &mut State) -> anyhow::Result<()> {
        Ok(())
    }

    /// Prepares a change of the configuration while the node runs. The returned function applies the change and cannot fail.
    ///
    /// # Errors
    /// As [`start`](Self::start). Then the old configuration stays.
    fn reload(&self, _config: &Config) -> anyhow::Result<Apply> {
        Ok(Box::new(|_| ()))
    }

    /// Called if a message is pending in the store, or for a client that has lost its connection or shows no sign of life.
    fn on_waiting(&self, _node: &Arc<NodeContext>, _waiting: &WaitingMessage<'_>) {}

    /// Called in place of [`on_waiting`](Self::on_waiting) for a message of a room to such a client.
    /// Must be cheap.
    fn on_room_text(&self, _node: &Arc<NodeContext>, _text: &RoomText<'_>) {}

    /// Whether the module can [`wake`](Self::wake) the device of this session. `None` if it never can. Such a session sleeps when
    /// it loses its connection.
    fn can_wake(
        &self,
        _node: &Arc<NodeContext>,
        _session: &FullJid,
    ) -> Option<BoxFuture<'static, Result<bool, StorageError>>> {
        None
    }

    /// Asks the device of this session to connect, without an alert for its user. The session ends soon, or has ended.
    fn wake(&self, _node: &Arc<NodeContext>, _session: &FullJid) {}

    /// Called if a session of `account` has a stored message. Must be cheap.
    fn on_delivered(&self, _node: &Arc<NodeContext>, _account: &BareJid, _message: &Stanza) {}

    /// Called for presence from another server to an account or one of its resources, whether or not a session gets it. Privacy
    /// lists are not applied yet.
    fn on_remote_presence(&self, _node: &Arc<NodeContext>, _presence: &Stanza) {}

    /// Called for a message from another server or a component that has passed the filters. A returned future runs after the sender's
    /// earlier messages are stored, and before this one is routed.
    fn before_peer_message(
        &self,
        _node: &Arc<NodeContext>,
        _message: &Stanza,
    ) -> Option<BoxFuture<'static, ()>> {
        None
    }

    /// Called for a message that a filter rule reports. Must be cheap.
    fn on_rule_report(&self, _node: &Arc<NodeContext>, _report: &RuleReport) {}

    /// Called when a session of `user` has ended.
    fn on_session_end(&self, _node: &Arc<NodeContext>, _user: &BareJid) {}

    /// Hooks for the life cycle of accounts. A module of `althing_modules` does not override this: it declares its hook in the
    /// registry, where it cannot be omitted.
    fn life_cycle_hooks(&self) -> &'static [Option<LifeCycleHook>] {
        &[]
    }

    /// The limits of the queue for the module's background jobs ([`Outcome::Background`]).
    fn capacity(&self) -> Capacity {
        Capacity::default()
    }

    /// Additional statistics of the module. Every module has the general ones already. Must be cheap.
    fn statistics(&self, _node: &NodeContext) -> Vec<Statistic> {
        Vec::new()
    }

    /// Stage 1: called for every packet, and may block it. Must be cheap.
    fn preprocess(&self, _packet: &Packet, _view: &View<'_>) -> Verdict {
        Verdict::Pass
    }

    /// Stage 2: called for packets that match [`Module::interests`].
    fn process(&self, _packet: &Packet, _view: &View<'_>) -> Outcome {
        Outcome::Pass
    }

    /// Stage 3: called for packets that no module has processed in stage 2.
    fn postprocess(&self, _packet: &Packet, _view: &View<'_>) -> Outcome {
        Outcome::Pass
    }

    /// Stage 4: called for every resulting stanza. `false` discards it.
    fn filter(&self, _stanza: &Stanza, _view: &View<'_>) -> bool {
        true
    }
}

/// The answer of a module to a request for a node (XEP-0030 §3.2, §4.2).
pub enum Discovered {
    /// The answer to `disco#info`.
    Info(Info),
    /// The answer to `disco#items`.
    Items(Vec<Item>),
    /// A complete answer to either request.
    Told(Element),
    /// An error: the node does not exist, or this user may not know about it.
    Refused(StanzaError),
    /// The answer follows when the future is complete.
    Later(BoxFuture<'static, Discovered>),
}

impl Discovered {
    /// The node does not exist.
    pub fn nothing() -> Self {
        Discovered::Refused(StanzaCondition::ItemNotFound.into())
    }

    /// For a node without items: returns `info` or an empty list of items, depending on the request.
    pub fn leaf(packet: &Packet, info: Info) -> Self {
        if is_info(packet) { Discovered::Info(info) } else { Discovered::Items(Vec::new()) }
    }
}

/// Whether a request of service discovery is for information. Otherwise it is for items.
pub fn is_info(packet: &Packet) -> bool {
    packet.stanza.payload().is_some_and(|query| query.is_ns(ns::DISCO_INFO))
}

/// A statistic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statistic {
    /// The name.
    pub name: Cow<'static, str>,
    /// The unit: `seconds`, `sessions`, `packets`.
    pub units: &'static str,
    /// The current value.
    pub value: u64,
}

impl Statistic {
    /// Creates a statistic.
    pub fn new(name: impl Into<Cow<'static, str>>, units: &'static str, value: u64) -> Self {
        Statistic { name: name.into(), units, value }
    }
}
