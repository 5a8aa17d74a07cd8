//! The push services of XMPP apps: the request that notifies one (XEP-0357 §8), and the meaning of its response.

use std::sync::Arc;

use althing_base::config;
use althing_base::rules::own_xml;
use althing_base::rules::push::Failure;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::own_requests::NoAnswer;
use althing_engine::routing::drive;
use althing_engine::routing::servers::failures::is_certificate_refusal;
use althing_proto::form::{Field, Form};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Stanza, StanzaCondition};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::direct::{Delivery, RESPONSE_TIMEOUT};
use super::news::{News, PLACEHOLDER, shown};
use super::registrations::Registered;
use super::{PUSH, Pushes};

const SUMMARY: &str = "urn:xmpp:push:summary";

/// Sends one notification, and waits for the response.
pub(super) async fn deliver(
    node: &Arc<NodeContext>,
    account: &BareJid,
    registered: &Registered,
    summary: &Form,
) -> Delivery {
    let passing = |detail: &str| Delivery::Failed { detail: detail.to_owned(), failure: Failure::Passing };
    let addresses = (BareJid::from_parts(None, account.domain()).into(), registered.service.jid.clone());
    let payload = notification(registered, summary);
    let Ok((request, answer)) = node.requests.begin(addresses, IqType::Set, payload, RESPONSE_TIMEOUT) else {
        return passing("too many requests are awaiting a response");
    };
    let mut node_losses = node.state::<Pushes>().node_losses.subscribe();
    drive(node, vec![Effect::Route(request)]).await;
    let answer = tokio::select! {
        answer = answer.wait() => answer,
        _ = node_losses.changed() => return passing("a node has failed"),
    };

    // An unreachable server causes an error. Silence can mean that the stream with the response was refused, on any node.
    let may_be_refused = matches!(answer, Err(NoAnswer::TimedOut)) && node.is_remote(&registered.service.jid);
    match interpret_answer(answer) {
        Delivery::Failed { detail, .. } if may_be_refused => {
            Delivery::Failed { detail, failure: Failure::Untrusted }
        }
        delivery => delivery,
    }
}

/// PURE: the meaning of a response.
pub(super) fn interpret_answer(answer: Result<Stanza, NoAnswer>) -> Delivery {
    use StanzaCondition::{
        Forbidden, NotAllowed, NotAuthorized, RemoteServerNotFound, RemoteServerTimeout, ServiceUnavailable,
    };
    let error = match answer {
        Ok(_) => return Delivery::Accepted("result".to_owned()),
        Err(NoAnswer::TimedOut) => return Delivery::timed_out(RESPONSE_TIMEOUT),
        Err(NoAnswer::Error(error)) => error,
    };
    let detail = error.error_condition().map_or("error", |condition| condition.name()).to_owned();
    match error.error_condition() {
        _ if is_unknown_node(&error) => Delivery::Gone(detail),
        _ if is_certificate_refusal(&error) => {
            Delivery::Failed { detail: "invalid certificate".to_owned(), failure: Failure::Untrusted }
        }
        // The service is out of reach, or refuses this server.
        Some(
            Forbidden | NotAllowed | NotAuthorized | RemoteServerNotFound | RemoteServerTimeout
            | ServiceUnavailable,
        ) => Delivery::failed(detail),
        _ => Delivery::Failed { detail, failure: Failure::Passing },
    }
}

/// PURE: whether the service says that it does not know the node, as p2 does for a device that is gone.
///
/// No other error is final, whatever its type. fpush answers `bad-request` of the type `cancel` while Apple fails, and
/// `policy-violation` both for a token that is gone and for one that it blocks for a while after an unexpected error.
fn is_unknown_node(answer: &Stanza) -> bool {
    answer.element().get_child("error", ns::CLIENT).is_some_and(|error| {
        error.has_child(StanzaCondition::ItemNotFound.name(), ns::STANZA_ERRORS)
            && error.attr("type") != Some("wait")
    })
}

/// PURE: §8: the summary. By default, it contains the number of pending messages and their urgency, but no senders and no text (§10).
pub(super) fn summary(config: &config::Push, pending: u32, news: &News, has_text: bool) -> Form {
    let mut form =
        Form::submit().typed(SUMMARY).with(Field::text("message-count").value(pending.to_string()));
    if config.sender
        && let Some(message) = shown(news)
    {
        form = form.with(Field::jid("last-message-sender").value(message.from.to_string()));
    }
    if news.is_alert() {
        let text = shown(news).map(|message| message.body.as_str());
        let text = text.filter(|text| config.body && has_text && !text.trim().is_empty());
        form = form.with(Field::text("last-message-body").value(text.unwrap_or(PLACEHOLDER)));
    }
    form
}

fn notification(Registered { service, registration, .. }: &Registered, summary: &Form) -> Element {
    let notification = Element::builder("notification", PUSH).append(summary.to_element());
    let item = Element::builder("item", ns::PUBSUB).append(notification.build());
    let mut publish = Element::builder("publish", ns::PUBSUB);
    if let Some(node) = &service.node {
        publish = publish.set(name!("node"), node.as_str());
    }
    let mut pubsub = Element::builder("pubsub", ns::PUBSUB).append(publish.append(item.build()).build());
    if !registration.options.is_empty()
        && let Ok(options) = own_xml::read_element(&registration.options)
    {
        pubsub = pubsub.append(Element::builder("publish-options", ns::PUBSUB).append(options).build());
    }
    pubsub.build()
}
