//! XEP-0356: Privileged Entity. The components that the operator names read and change rosters, and send messages and requests in
//! the name of users. Changes of rosters and messages are [operations](crate::operations), as in the HTTP API.
//!
//! Privileges belong to the bare domain of a component. Its other addresses have none, because gateways and room services pass on
//! what their users send. The privilege "presence" (§7) is not offered.

mod messages;
mod requests;
mod roster;

use std::sync::Arc;

use althing_base::config::Privileges;
use althing_engine::core::background::Capacity;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::module::{Module, Spec};
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, View};
use althing_engine::routing::components::privileges::{PRIVILEGE, wrapper};
use althing_modules::roster::privileged_component;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, Stanza, StanzaCondition, StanzaError};

use crate::operations::{Caller, ErrorKind, Operation, Operations, Role, Scope};

/// The module.
pub(crate) struct PrivilegesModule;

impl Module for PrivilegesModule {
    fn spec(&self) -> Spec {
        Spec { name: "privileges", document: "XEP-0356", version: "0.4.1", title: "Privileged Entity" }
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            let anywhere = At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT).or(At::SERVER);
            &[
                Interest::iq_get(ns::ROSTER, At::OTHER_ACCOUNT),
                Interest::iq_set(ns::ROSTER, At::OTHER_ACCOUNT),
                Interest::iq_get(PRIVILEGE, anywhere),
                Interest::iq_set(PRIVILEGE, anywhere),
                Interest::message(At::SERVER),
            ]
        }
    }

    /// A request may wait long for its answer. One connection occupies at most a quarter of these workers.
    fn capacity(&self) -> Capacity {
        Capacity { workers: 256, ..Capacity::default() }
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let stanza = packet.stanza.clone();
        let is_message = matches!(stanza.kind(), Kind::Message(_));
        let is_roster = !is_message && stanza.payload().is_some_and(|query| query.has_ns(ns::ROSTER));
        // The module `roster` refuses other requests for a roster.
        if is_message && (wrapper(&stanza).is_none() || !stanza.kind().may_be_answered())
            || is_roster && privileged_component(packet, &view.node.config()).is_none()
        {
            return Outcome::Pass;
        }

        let Some(delegate) = Delegate::of(view.node, &stanza) else {
            return Outcome::refuse(packet, forbidden("the sender has no privileges for this domain"));
        };
        if is_message {
            // Later stanzas of the conversation wait until the message is stored.
            return Outcome::later(async move {
                answer(&stanza, messages::send(&delegate, &stanza).await.map(|()| None))
            });
        }

        let Some(user) = packet.account().cloned() else {
            return Outcome::refuse(
                packet,
                forbidden("a privileged request must be addressed to an account"),
            );
        };
        Outcome::background(async move {
            let result = match is_roster {
                true => roster::answer(&delegate, &user, &stanza).await,
                false => requests::forward(&delegate, &user, &stanza).await,
            };
            answer(&stanza, result.map(Some))
        })
    }
}

fn answer(stanza: &Stanza, result: Result<Option<Stanza>, StanzaError>) -> Effects {
    result.unwrap_or_else(|error| stanza.error(error)).map(Effect::Route).into_iter().collect()
}

/// A component that acts for the users of the domain to which it has sent a stanza.
struct Delegate {
    node: Arc<NodeContext>,
    /// The domain of the component.
    domain: String,
    privileges: Privileges,
}

impl Delegate {
    fn of(node: &Arc<NodeContext>, stanza: &Stanza) -> Option<Self> {
        let config = node.config();
        let domain = stanza.from()?.as_str();
        let host = stanza.to()?.domain().as_str();
        let privileges = config.privileges_of(domain).filter(|privileges| privileges.has_domain(host))?;
        Some(Delegate { node: Arc::clone(node), domain: domain.to_owned(), privileges: privileges.clone() })
    }

    /// Whether this is an address of the component.
    fn owns(&self, address: &Jid) -> bool {
        address.domain().as_str() == self.domain
    }

    /// Performs an operation. The caller has checked the privilege for it, and that it uses no right of an administrator.
    async fn run<O: Operation>(&self, operation: O) -> Result<O::Output, StanzaError> {
        let caller = Caller {
            role: Role::Component { domain: self.domain.clone() },
            console_key: None,
            name: self.domain.clone(),
            scopes: vec![Scope::UsersWrite, Scope::MessagesSend],
            domains: self.privileges.domains.clone(),
        };
        Operations::of(&self.node)?.run(&caller, operation).await.map_err(|error| match error.kind {
            // The text of this error is about API keys.
            ErrorKind::Forbidden => forbidden("the component has no privileges for the recipient's domain"),
            _ => error.into(),
        })
    }
}

fn forbidden(text: &str) -> StanzaError {
    StanzaError::new(StanzaCondition::Forbidden, text)
}

fn bad_request(text: &str) -> StanzaError {
    StanzaError::new(StanzaCondition::BadRequest, text)
}
