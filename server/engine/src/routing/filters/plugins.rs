//! The hooks of plug-ins, as the engine sees them. The crate `althing-plugins` implements them.

use std::net::IpAddr;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use futures_util::future::BoxFuture;
use minidom::Element;

use althing_base::config::Config;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::stanza::{Kind, Stanza, StanzaError};

use super::Entrance;
use super::message::{self, Message};
use crate::core::context::NodeContext;
use crate::core::screening::FilterVerdict;

/// Something that a plug-in can veto, and that is not a routed stanza.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "the fields are described in docs/developers/plugins.md")]
pub enum Action {
    /// A user registers, in band or by an invitation.
    Register { user: BareJid, address: IpAddr, is_invited: bool },
    /// A client binds a resource.
    Login { jid: FullJid, address: Option<IpAddr> },
    /// An application requests an upload slot.
    Upload { user: BareJid, name: String, size: u64, content_type: Option<String> },
}

/// The decision of all plug-ins on an [`Action`].
#[derive(Debug, Clone)]
pub enum Decision {
    /// It continues.
    Allow,
    /// The registration continues, and the account starts out disabled.
    AllowDisabled,
    /// It fails with this error. The condition is `resource-constraint` if a plug-in has failed.
    Refuse(StanzaError),
}

/// The hooks of all plug-ins that run on a node.
pub trait Hooks: Send + Sync {
    /// Whether a hook may apply to this element of a stream. It must be cheap.
    fn wants(&self, config: &Config, element: &Element) -> bool;

    /// Runs the hooks for a stanza.
    fn screen(
        self: Arc<Self>,
        node: Arc<NodeContext>,
        stanza: Stanza,
        entrance: Entrance,
    ) -> BoxFuture<'static, FilterVerdict>;

    /// Runs the hooks for an action.
    fn decide(self: Arc<Self>, node: Arc<NodeContext>, action: Action) -> BoxFuture<'static, Decision>;
}

/// The hooks that are in force on a node, if any.
#[derive(Default)]
pub(crate) struct ActiveHooks(ArcSwapOption<Arc<dyn Hooks>>);

tokio::task_local! {
    static IS_EXEMPT: bool;
}

/// Puts other hooks in force. A stanza that waits for a verdict keeps the old ones.
pub fn replace(node: &NodeContext, hooks: Option<Arc<dyn Hooks>>) {
    node.state::<ActiveHooks>().0.store(hooks.map(Arc::new));
}

/// Runs `work`, which passes no hooks if `is_exempt`.
pub fn exempting<F: Future>(is_exempt: bool, work: F) -> impl Future<Output = F::Output> {
    IS_EXEMPT.scope(is_exempt, work)
}

/// Whether any plug-in has hooks.
pub(crate) fn are_active(node: &NodeContext) -> bool {
    node.state::<ActiveHooks>().0.load().is_some()
}

fn current(node: &NodeContext, is_wanted: impl FnOnce(&dyn Hooks) -> bool) -> Option<Arc<dyn Hooks>> {
    let active = node.state::<ActiveHooks>().0.load();
    let hooks: &Arc<dyn Hooks> = active.as_deref()?;
    let applies = is_wanted(&**hooks) && !IS_EXEMPT.try_with(|is_exempt| *is_exempt).unwrap_or(false);
    applies.then(|| Arc::clone(hooks))
}

/// The hooks, if one of them may apply to `element`.
pub(crate) fn interested_in(node: &NodeContext, element: &Element) -> Option<Arc<dyn Hooks>> {
    current(node, |hooks| hooks.wants(&node.config(), element))
}

/// Asks the plug-ins about an action.
pub async fn decide(node: &Arc<NodeContext>, action: Action) -> Decision {
    match current(node, |_| true) {
        Some(hooks) => hooks.decide(Arc::clone(node), action).await,
        None => Decision::Allow,
    }
}

/// The addresses that get a presence or a message with content, including those of multicasts and invitations.
pub fn recipients(config: &Config, stanza: &Stanza) -> Vec<Jid> {
    let is_for_server =
        stanza.to().is_some_and(|to| to.node().is_none() && config.serves(to.domain().as_str()));
    match stanza.kind() {
        Kind::Presence(_) if is_for_server => message::multicast_addresses(stanza.element()),
        Kind::Presence(_) => stanza.to().cloned().into_iter().collect(),
        _ => message::receivers(config, stanza).into_iter().map(|receiver| receiver.address).collect(),
    }
}

/// Every text of a stanza that a recipient may be shown, as the rules search it.
pub fn all_text(stanza: &Stanza) -> String {
    Message::read(stanza.clone()).map(|message| message.texts.join("\n")).unwrap_or_default()
}
