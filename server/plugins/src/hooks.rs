//! `plugin.before`: runs the hooks for a stanza where it enters the server, and the vetoes of actions.
//!
//! Joining a room and uploading are recognized in their stanzas. So their hooks run before the queue of the room or the service, and
//! delay only the sender.

use std::hash::BuildHasher;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde_json::{Value, json};

use althing_base::config::Config;
use althing_base::runtime::rate_limit::network;
use althing_base::runtime::shares::Holder;
use althing_engine::core::context::NodeContext;
use althing_engine::core::screening::FilterVerdict;
use althing_engine::core::why::{Event, Reason, describe_error};
use althing_engine::routing::filters::Entrance;
use althing_engine::routing::filters::plugins::{Action, Decision, Hooks, recipients};
use althing_engine::routing::rooms::is_room;
use althing_modules::rooms::subscriptions::MUCSUB;
use althing_modules::rooms::trim_nick;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::Element;
use althing_proto::xml::build::ElementExt;
use althing_storage::GetRoomHead;
use althing_upload::{current_request, file_name};

use crate::handler::{Handler, Veto, type_of};
use crate::manifest::Outage;
use crate::plugin::{Invocation, Plugin};
use crate::registry::{self, PluginSet};
use crate::runtime::Failure;
use crate::stanzas::{self, Returned, Verdict, is_local_user};

/// The error while a hook is failing.
fn outage() -> StanzaError {
    StanzaError::new(StanzaCondition::ResourceConstraint, "the server cannot check this now: try again later")
}

/// Records that a stanza is refused because the plug-ins or their inputs could not be read from the store.
fn refuse_unchecked(node: &NodeContext, stanza: &Stanza) -> StanzaError {
    let error = outage();
    node.record(Event::stanza(Reason::StoreFailed, stanza).detail(&describe_error(&error)).answered());
    error
}

impl Plugin {
    /// Records that a hook has stopped a stanza. The hook's own reason is left out, because it may quote the message.
    fn record_stopped(&self, node: &NodeContext, stanza: &Stanza, reason: Reason) {
        let is_answered = reason != Reason::PluginDropped && !is_copy_of_room(node, stanza);
        node.record(Event::stanza(reason, stanza).detail(&self.head.name).answered_if(is_answered));
    }

    /// The error for something whose hook has failed, if it must not pass. An unusable result is never an outage: the hook
    /// did not mean to let the original pass, and its sender may have provoked that.
    fn error_after(&self, failure: &Failure) -> Option<StanzaError> {
        (self.description.outage() == Outage::Refuse || matches!(failure, Failure::Invalid(_))).then(outage)
    }
}

/// The action that a stanza requests from a room or an upload service, if it is addressed to one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Join,
    Archive,
    /// XEP-0045 §7.10, which leads to notifications.
    Register,
    /// MucSub, which gives all that joining does, and can create the room.
    Subscribe,
    Upload,
}

impl Purpose {
    fn of(config: &Config, stanza: &Element) -> Option<Purpose> {
        let has = |namespace| stanza.children().any(|child| child.is_ns(namespace));
        match (stanza.name(), type_of(stanza)) {
            ("presence", "available") if has(ns::MUC) => Some(Purpose::Join),
            // Only the room knows whether the sender is an occupant already.
            ("presence", "available") if config.compatibility.plain_joins => Some(Purpose::Join),
            ("iq", "get" | "set") if has(ns::MAM) || has(ns::LEGACY_MAM) => Some(Purpose::Archive),
            ("iq", "set") if stanza.has_child("subscribe", MUCSUB) => Some(Purpose::Subscribe),
            ("iq", "get") if has(ns::UPLOAD) || has(ns::LEGACY_UPLOAD) => Some(Purpose::Upload),
            ("iq", "set")
                if stanza
                    .get_child("query", ns::REGISTER)
                    .is_some_and(|it| !it.has_child("remove", ns::REGISTER)) =>
            {
                Some(Purpose::Register)
            }
            _ => None,
        }
    }

    fn may_need(self, veto: Veto) -> bool {
        match veto {
            Veto::RoomCreate => matches!(self, Purpose::Join | Purpose::Subscribe),
            Veto::RoomJoin => self != Purpose::Upload,
            Veto::Upload => self == Purpose::Upload,
            Veto::Register | Veto::Login => false,
        }
    }
}

/// An action before its hooks.
struct Question {
    veto: Veto,
    /// Only plug-ins for the domain of this address are asked.
    subject: Jid,
    input: Value,
    holder: Holder,
    account: Option<BareJid>,
    /// The stanza that requests the action, if any.
    stanza: Option<Stanza>,
}

impl Question {
    fn of(node: &NodeContext, action: Action) -> Self {
        let hasher = &node.seen_keys;
        // A stranger can make up any number of names, and of addresses in a large network.
        let stranger = |address: IpAddr| Holder {
            sender: hasher.hash_one(network(address)),
            group: Some(hasher.hash_one("register")),
        };

        let (veto, user, holder, input) = match action {
            Action::Register { user, address, is_invited } => {
                let input = json!({ "user": user.as_str(), "address": address.to_canonical(), "invited": is_invited });
                (Veto::Register, user, Some(stranger(address)), input)
            }
            Action::Login { jid, address } => {
                let user = jid.to_bare();
                let address = address.map(|address| address.to_canonical());
                let input =
                    json!({ "user": user.as_str(), "resource": jid.resource().as_str(), "address": address });
                (Veto::Login, user, None, input)
            }
            Action::Upload { user, name, size, content_type } => {
                let input = describe_upload(&user, &name, size, content_type.as_deref());
                (Veto::Upload, user, None, input)
            }
        };

        let subject = Jid::from(user);
        let holder = holder.unwrap_or_else(|| Entrance::Client.holder(&subject, hasher));
        Question { veto, subject, input, holder, account: None, stanza: None }
    }
}

impl PluginSet {
    fn has_veto(&self, veto: Veto) -> bool {
        self.enabled().any(|plugin| plugin.description.handlers.contains(&Handler::Veto(veto)))
    }

    /// Asks the hooks in order, until one refuses.
    async fn ask(&self, node: &Arc<NodeContext>, question: Question) -> Decision {
        let Question { veto, subject, input, holder, account, stanza } = question;
        let condition = match veto {
            Veto::Register | Veto::Upload => StanzaCondition::NotAcceptable,
            Veto::Login | Veto::RoomCreate => StanzaCondition::NotAllowed,
            Veto::RoomJoin => StanzaCondition::Forbidden,
        };
        let interpret = |returned: Returned| match returned.verdict {
            Verdict::Pass => Ok((Decision::Allow, "ok")),
            Verdict::Refuse => Ok((Decision::Refuse(returned.refusal(condition)?), "refuse")),
            Verdict::Disable if veto == Veto::Register => Ok((Decision::AllowDisabled, "ok")),
            Verdict::Disable => Err("only a register hook can return plugin.startDisabled()".to_owned()),
            Verdict::Drop => Err("only a stanza can be dropped: return plugin.refuse()".to_owned()),
        };

        let mut decision = Decision::Allow;
        for plugin in &self.0 {
            if !plugin.head.is_enabled || !plugin.covers(&node.config(), &subject) {
                continue;
            }
            for (position, handler) in plugin.handlers() {
                if *handler != Handler::Veto(veto) {
                    continue;
                }

                let invocation = Invocation {
                    input: input.to_string(),
                    holder: Some(holder),
                    account: account.clone(),
                    ..Invocation::default()
                };
                let result = plugin.call(node, position, invocation, interpret).await;

                let reason = if result.is_ok() { Reason::PluginRefused } else { Reason::PluginFailed };
                match result.unwrap_or_else(|failure| {
                    plugin.error_after(&failure).map_or(Decision::Allow, Decision::Refuse)
                }) {
                    Decision::Allow => {}
                    Decision::AllowDisabled => decision = Decision::AllowDisabled,
                    refusal @ Decision::Refuse(_) => {
                        if let Some(stanza) = &stanza {
                            plugin.record_stopped(node, stanza, reason);
                        }
                        return refusal;
                    }
                }
            }
        }
        decision
    }

    /// Runs the stanza hooks. Each sees the changes of those before it.
    async fn run_hooks(
        &self,
        node: &Arc<NodeContext>,
        stanza: &Stanza,
        from: &Jid,
        holder: Holder,
    ) -> FilterVerdict {
        let config = Arc::clone(&node.config());
        let mut rewritten = None;
        for plugin in &self.0 {
            // An isolated domain hides its stanzas from the plug-ins of others, as from their users.
            let is_reached = |to: &Jid| plugin.covers(&config, to) && !node.separates(from, to);
            let is_visible = || {
                plugin.covers(&config, from)
                    || stanza.to().is_some_and(is_reached)
                    || recipients(&config, stanza).iter().any(is_reached)
            };
            if !plugin.head.is_enabled || !is_visible() {
                continue;
            }

            for (position, handler) in plugin.handlers() {
                let current: &Stanza = rewritten.as_ref().unwrap_or(stanza);
                if !matches!(handler, Handler::Stanza(interest) if interest.matches(current.element())) {
                    continue;
                }

                let interpret = |returned: Returned| match (returned.verdict, &returned.xml) {
                    (Verdict::Pass, None) => Ok((FilterVerdict::Pass, "ok")),
                    (Verdict::Pass, Some(xml)) => {
                        let revised = stanzas::revise(&config, current, &stanzas::parse(&config, xml)?)?;
                        Ok((FilterVerdict::Rewrite(revised), "rewrite"))
                    }
                    (Verdict::Refuse, _) => Ok((
                        FilterVerdict::Refuse(returned.refusal(StanzaCondition::PolicyViolation)?),
                        "refuse",
                    )),
                    (Verdict::Drop, _) => Ok((FilterVerdict::Drop, "drop")),
                    (Verdict::Disable, _) => {
                        Err("only a register hook can return plugin.startDisabled()".to_owned())
                    }
                };

                let invocation =
                    Invocation { holder: Some(holder), ..Invocation::of_stanza(&config, current, from) };
                let result = plugin.call(node, position, invocation, interpret).await;
                let reason = match &result {
                    Ok(FilterVerdict::Drop) => Reason::PluginDropped,
                    Ok(_) => Reason::PluginRefused,
                    Err(_) => Reason::PluginFailed,
                };

                match result.unwrap_or_else(|failure| {
                    plugin.error_after(&failure).map_or(FilterVerdict::Pass, FilterVerdict::Refuse)
                }) {
                    FilterVerdict::Pass => {}
                    FilterVerdict::Rewrite(stanza) => rewritten = Some(stanza),
                    verdict => {
                        plugin.record_stopped(node, stanza, reason);
                        return verdict;
                    }
                }
            }
        }

        rewritten.map_or(FilterVerdict::Pass, FilterVerdict::Rewrite)
    }

    /// Runs the vetoes of the actions that a stanza asks for. Returns the first refusal.
    async fn run_vetoes(
        &self,
        node: &Arc<NodeContext>,
        stanza: &Stanza,
        from: &Jid,
        holder: Holder,
    ) -> Option<StanzaError> {
        let config = Arc::clone(&node.config());
        let purpose = Purpose::of(&config, stanza.element())?;
        let user = from.to_bare();
        let is_local = is_local_user(&config, from);

        let question = |veto, subject: &Jid, input| Question {
            veto,
            subject: subject.clone(),
            input,
            holder,
            account: is_local.then(|| user.clone()),
            stanza: Some(stanza.clone()),
        };

        let mut questions = Vec::new();
        if purpose == Purpose::Upload {
            let service = stanza.to().filter(|to| config.upload_host(to.domain().as_str()).is_some())?;
            // The service refuses a request without these.
            let request = current_request(stanza.payload()?);
            let name = request.attr("filename")?;
            let size = request.attr("size")?.trim().parse().ok()?;
            let input = describe_upload(&user, name, size, request.attr("content-type"));
            // Users may upload to the service of another domain.
            questions.push(question(Veto::Upload, if is_local { from } else { service }, input));
        }

        let subscription = if purpose == Purpose::Subscribe {
            stanza.element().get_child("subscribe", MUCSUB)
        } else {
            None
        };
        // A multicast can join several rooms (XEP-0033).
        let targets = match purpose {
            Purpose::Join => recipients(&config, stanza),
            Purpose::Archive | Purpose::Register | Purpose::Subscribe => {
                stanza.to().cloned().into_iter().collect()
            }
            Purpose::Upload => Vec::new(),
        };

        for to in targets.iter().filter(|to| is_room(node, to)) {
            let room = to.to_bare();
            let (label, nick) = match purpose {
                Purpose::Join => ("join", to.resource().map(|nick| trim_nick(nick.as_str()))),
                Purpose::Register => ("register", None),
                // As a join, so that hooks that are older than subscriptions apply to them.
                Purpose::Subscribe => ("join", subscription.and_then(|it| it.attr("nick")).map(trim_nick)),
                Purpose::Archive | Purpose::Upload => ("archive", None),
            };
            if purpose.may_need(Veto::RoomCreate) && self.has_veto(Veto::RoomCreate) {
                let Ok(head) = node.storage.ask(GetRoomHead { room: room.clone() }).await else {
                    return Some(refuse_unchecked(node, stanza));
                };
                let input = json!({ "user": user.as_str(), "room": room.as_str(), "local": is_local });
                questions.extend(head.is_none().then(|| question(Veto::RoomCreate, to, input)));
            }
            // A moderator can subscribe another user.
            let other = subscription.and_then(|it| Jid::new(it.attr("jid")?).ok());
            let is_local = other.as_ref().map_or(is_local, |other| is_local_user(&config, other));
            let user = other.map_or_else(|| user.clone(), Jid::into_bare);
            let input = json!({ "user": user.as_str(), "room": room.as_str(), "local": is_local, "nick": nick, "purpose": label });
            questions.push(question(Veto::RoomJoin, to, input));
        }

        for question in questions {
            if let Decision::Refuse(error) = self.ask(node, question).await {
                return Some(error);
            }
        }
        None
    }
}

/// The hook sees the name under which the file would be stored.
fn describe_upload(user: &BareJid, name: &str, size: u64, content_type: Option<&str>) -> Value {
    json!({ "user": user.as_str(), "name": file_name(name), "size": size, "content_type": content_type })
}

impl Hooks for PluginSet {
    fn wants(&self, config: &Config, element: &Element) -> bool {
        self.enabled().flat_map(|plugin| &plugin.description.handlers).any(|handler| match handler {
            Handler::Stanza(interest) => interest.matches(element),
            Handler::Veto(veto) => {
                Purpose::of(config, element).is_some_and(|purpose| purpose.may_need(*veto))
            }
            _ => false,
        })
    }

    fn screen(
        self: Arc<Self>,
        node: Arc<NodeContext>,
        stanza: Stanza,
        entrance: Entrance,
    ) -> BoxFuture<'static, FilterVerdict> {
        Box::pin(async move {
            let Some(from) = stanza.from() else { return FilterVerdict::Pass };
            let holder = entrance.holder(from, &node.seen_keys);
            let verdict = self.run_hooks(&node, &stanza, from, holder).await;
            let current = match &verdict {
                FilterVerdict::Pass => &stanza,
                FilterVerdict::Rewrite(rewritten) => rewritten,
                // A remote room would remove the occupant after an error (XEP-0045 §18.1.2).
                FilterVerdict::Refuse(_) if entrance == Entrance::Peer && is_copy_of_room(&node, &stanza) => {
                    return FilterVerdict::Drop;
                }
                FilterVerdict::Refuse(_) | FilterVerdict::Drop => return verdict,
            };
            Box::pin(self.run_vetoes(&node, current, from, holder))
                .await
                .map_or(verdict, FilterVerdict::Refuse)
        })
    }

    fn decide(self: Arc<Self>, node: Arc<NodeContext>, action: Action) -> BoxFuture<'static, Decision> {
        Box::pin(async move { self.ask(&node, Question::of(&node, action)).await })
    }
}

fn is_copy_of_room(node: &NodeContext, stanza: &Stanza) -> bool {
    stanza.kind() == Kind::Message(MessageType::Groupchat)
        && stanza.to().is_some_and(|to| is_local_user(&node.config(), to))
}

/// The hooks of a node that has not read its plug-ins yet. Everything waits for that, so nothing slips past a hook.
pub(crate) struct Unknown;

impl Hooks for Unknown {
    fn wants(&self, _: &Config, element: &Element) -> bool {
        matches!(element.name(), "message" | "presence" | "iq")
    }

    fn screen(
        self: Arc<Self>,
        node: Arc<NodeContext>,
        stanza: Stanza,
        entrance: Entrance,
    ) -> BoxFuture<'static, FilterVerdict> {
        Box::pin(async move {
            match registry::known_soon(&node).await {
                Some(plugins) => plugins.screen(node, stanza, entrance).await,
                None => FilterVerdict::Refuse(refuse_unchecked(&node, &stanza)),
            }
        })
    }

    fn decide(self: Arc<Self>, node: Arc<NodeContext>, action: Action) -> BoxFuture<'static, Decision> {
        Box::pin(async move {
            let Some(plugins) = registry::known_soon(&node).await else { return Decision::Refuse(outage()) };
            // The name was checked before the addresses of the plug-ins were known. A second attempt gets the right response.
            if let Action::Register { user, .. } = &action
                && plugins.0.iter().any(|plugin| plugin.addresses.contains(user))
            {
                return Decision::Refuse(outage());
            }
            plugins.decide(node, action).await
        })
    }
}
