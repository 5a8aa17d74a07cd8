//! The two ends of push notifications (XEP-0357): a phone that registers and falls asleep, and the answers of its service.

use althing_proto::ns;
use anyhow::{Context, Result, ensure};
use minidom::Element;

use crate::client::Client;

/// A request to a push service.
#[derive(Debug)]
pub struct Notification {
    /// The node that the phone has registered.
    pub node: String,
    /// The text of an alert; `None` for a silent notification.
    pub text: Option<String>,
    /// The attributes of an answer.
    addresses: String,
}

impl Notification {
    /// Waits for the next notification that a component gets.
    ///
    /// # Errors
    /// None arrives in time, or another stanza does.
    pub async fn receive(service: &mut Client) -> Result<Notification> {
        let iq = service.element().await?;
        Notification::of(&iq).with_context(|| format!("this is no notification: {iq:?}"))
    }

    /// `None` if the stanza is no notification.
    pub fn of(iq: &Element) -> Option<Notification> {
        let publish = iq.get_child("pubsub", ns::PUBSUB)?.get_child("publish", ns::PUBSUB)?;
        let form = publish.children().next()?.children().next()?.get_child("x", ns::DATA_FORMS)?;
        let body = form.children().find(|field| field.attr("var") == Some("last-message-body"));
        Some(Notification {
            node: publish.attr("node")?.to_owned(),
            text: body.and_then(|field| field.children().next()).map(Element::text),
            addresses: format!("id='{}' from='{}' to='{}'", iq.attr("id")?, iq.attr("to")?, iq.attr("from")?),
        })
    }

    /// The answer that accepts it.
    pub fn result(&self) -> String {
        format!("<iq type='result' {}/>", self.addresses)
    }

    /// The answer of Monal's service while Apple fails.
    pub fn passing_error(&self) -> String {
        let error = format!("<error type='cancel'><bad-request xmlns='{}'/></error>", ns::STANZA_ERRORS);
        format!("<iq type='error' {}>{error}</iq>", self.addresses)
    }
}

/// Registers a node of a service.
///
/// # Errors
/// The server refuses, or does not answer in time.
pub async fn register(phone: &mut Client, service: &str, node: &str) -> Result<()> {
    let enable = format!("<enable xmlns='urn:xmpp:push:0' jid='{service}' node='{node}'/>");
    let answer = phone.iq("set", None, &enable).await?;
    ensure!(answer.attr("type") == Some("result"), "the registration is refused: {answer:?}");
    Ok(())
}

/// Makes the stream resumable, and ends the connection with nothing left to acknowledge.
///
/// # Errors
/// The server does not answer in time.
pub async fn fall_asleep(mut phone: Client) -> Result<()> {
    phone.send("<enable xmlns='urn:xmpp:sm:3' resume='true'/>").await?;
    while phone.element().await?.name() != "enabled" {}
    Ok(())
}
