//! §6: a component sends a request (IQ) in the name of a user, and gets the answer.

use std::time::Duration;

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::own_requests::NoAnswer;
use althing_engine::routing::components::privileges::PRIVILEGE;
use althing_engine::routing::drive;
use althing_engine::routing::messages::submission::SendError;
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::privacy::Kinds;
use althing_proto::stanza::{Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};
use althing_storage::{CheckPeer, GetAccountStatus};

use super::{Delegate, bad_request, forbidden};
use crate::operations::Error;

/// How long the receiver may take. The component's later requests for the same user wait meanwhile.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

/// §6.3: sends the request that `outer` wraps. Returns the answer to `outer`.
pub(super) async fn forward(
    delegate: &Delegate,
    user: &BareJid,
    outer: &Stanza,
) -> Result<Stanza, StanzaError> {
    let node = &delegate.node;
    let from = Jid::from(user.clone());
    let wrapper = outer.payload().filter(|wrapper| wrapper.name() == "privileged_iq");
    let inner = wrapper.and_then(|wrapper| wrapper.get_child("iq", ns::CLIENT));
    let inner =
        inner.ok_or_else(|| forbidden("there is no <privileged_iq/> with an <iq/> of jabber:client"))?;
    let malformed = || bad_request("the inner request is malformed");
    let inner = Stanza::parse(inner.clone()).map_err(|_| malformed())?;
    if inner.kind() != outer.kind() || inner.from().is_some_and(|sender| *sender != from) {
        return Err(forbidden(
            "the inner request must have the type of the outer one, and be from its recipient",
        ));
    }
    let (Kind::Iq(kind), Some(payload)) = (inner.kind(), inner.payload()) else { return Err(malformed()) };
    if !delegate.privileges.iq.iter().any(|namespace| payload.is_ns(namespace)) {
        return Err(forbidden("the namespace of the request is not in privileges.iq of the component"));
    }
    let to = inner.to().unwrap_or(&from).clone();
    if node.is_any_admin(&from) && !is_without_authority(&from, &to, payload) {
        return Err(forbidden(
            "for an administrator, a component can only use the account's own nodes, and uploads",
        ));
    }
    // A room responds only to sessions, so it would act on the request and leave the component waiting.
    if is_room(node, &to) {
        return Err(forbidden("a request to a local room needs a session of the user"));
    }
    check_sender(node, user, &to, inner.kind()).await?;

    let begun = node.requests.begin((from, to), kind, payload.clone(), ANSWER_TIMEOUT);
    let (request, answer) =
        begun.map_err(|error| StanzaError::new(StanzaCondition::ResourceConstraint, error.to_string()))?;
    drive(node, vec![Effect::Route(request)]).await;
    match answer.wait().await {
        Ok(result) => Ok(outer.result(Some(wrap(&result, &inner)))),
        Err(NoAnswer::Error(error)) => {
            // Slidge reads the inner error, and expects that the outer stanza is an error too.
            let condition = error.error_condition().unwrap_or(StanzaCondition::UndefinedCondition);
            Ok(outer.error(condition).ok_or(condition)?.with_child(wrap(&error, &inner)))
        }
        Err(NoAnswer::TimedOut) => Err(StanzaCondition::RemoteServerTimeout.into()),
    }
}

/// PURE: whether the request does the same for an administrator as for any user, and cannot take the account over.
fn is_without_authority(from: &Jid, to: &Jid, payload: &Element) -> bool {
    let is_pubsub = payload.is_ns(ns::PUBSUB) || payload.is_ns(ns::PUBSUB_OWNER);
    is_pubsub && to == from || payload.is_ns(ns::UPLOAD) && to.node().is_none()
}

/// §9: checks that the user could send the request too.
async fn check_sender(node: &NodeContext, user: &BareJid, to: &Jid, kind: Kind) -> Result<(), Error> {
    let peer = (to.to_bare() != *user).then(|| CheckPeer { owner: user.clone(), peer: to.clone() });
    let queries = (GetAccountStatus { user: user.clone() }, Vec::from_iter(peer));
    let (status, policy) = node.storage.ask(queries).await?;
    if status.ok_or_else(|| SendError::NoAccount(user.clone()))?.disabled.is_some() {
        return Err(SendError::Disabled(user.clone()).into());
    }
    if policy.iter().any(|policy| policy.denied.meets(Kinds::outbound(kind))) {
        return Err(SendError::Blocked.into());
    }
    Ok(())
}

/// The answer in its wrapper, with the id that the component gave its request.
fn wrap(answer: &Stanza, request: &Stanza) -> Element {
    let mut answer = answer.to_element();
    answer.set(name!("id"), request.id().unwrap_or_default());
    let forwarded = Element::builder("forwarded", ns::FORWARD).append(answer);
    Element::builder("privilege", PRIVILEGE).append(forwarded).build()
}
