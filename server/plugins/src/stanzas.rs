//! A stanza as JavaScript sees it, and the XML that comes back.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use althing_base::config::Config;
use althing_engine::assembly::stream_limits;
use althing_engine::routing::filters::plugins::{all_text, recipients};
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, Stanza, StanzaCondition, StanzaError, is_reserved_for_server};
use althing_proto::xml::Element;
use althing_proto::xml::reader::{StreamReader, XmlEvent};
use althing_storage::max_rewritten_bytes;

use crate::api::unknown;
use crate::handler::type_of;

/// XEP-0071.
const XHTML_IM: &str = "http://jabber.org/protocol/xhtml-im";
/// XEP-0372.
const REFERENCE: &str = "urn:xmpp:reference:0";
const MAX_REASON_CHARS: usize = 1_024;

/// The result of a hook or an IQ handler.
#[derive(Debug, Deserialize)]
pub(crate) struct Returned {
    pub(crate) verdict: Verdict,
    reason: Option<String>,
    condition: Option<String>,
    /// The changed stanza, or the payload of a response.
    pub(crate) xml: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Verdict {
    Pass,
    Refuse,
    Drop,
    Disable,
}

impl Returned {
    /// The error for a refusal.
    pub(crate) fn refusal(&self, default: StanzaCondition) -> Result<StanzaError, String> {
        let named = |name: &str| {
            let known = StanzaCondition::ALL.iter().map(|condition| condition.name());
            StanzaCondition::from_name(name).ok_or_else(|| unknown("error condition", name, known))
        };
        let condition = self.condition.as_deref().map_or(Ok(default), named)?;
        let text = self.reason.as_ref().map(|reason| reason.chars().take(MAX_REASON_CHARS).collect());
        Ok(StanzaError { text, ..condition.into() })
    }
}

/// Whether `address` is a user of this server.
pub(crate) fn is_local_user(config: &Config, address: &Jid) -> bool {
    address.node().is_some() && config.serves(address.domain().as_str())
}

fn body_of(stanza: &Element) -> Option<String> {
    stanza.get_child("body", ns::CLIENT).map(Element::text)
}

/// The fields of a stanza of `from`, apart from its tree.
pub(crate) fn describe(config: &Config, stanza: &Stanza, from: &Jid) -> Value {
    let element = stanza.element();
    // RFC 6120 §10.3: without `to`, the stanza is for the sender's account.
    let recipient = stanza.to().unwrap_or(from).to_bare();
    let mut all = Vec::from_iter(recipients(config, stanza).into_iter().map(Jid::into_bare));
    if all.is_empty() {
        all.push(recipient.clone());
    }
    json!({
        "name": element.name(),
        "type": type_of(element),
        "id": stanza.id(),
        "from": from.as_str(),
        "to": stanza.to().map(|to| to.as_str()),
        "sender": from.to_bare().as_str(),
        "recipient": recipient.as_str(),
        "recipients": Vec::from_iter(all.iter().map(|recipient| recipient.as_str())),
        "local": is_local_user(config, from),
        "body": body_of(element),
        "text": all_text(stanza),
    })
}

/// `[name, attributes, ...children]`. The parser limits the depth of this recursion.
pub(crate) fn tree_of(element: &Element) -> Value {
    let mut attributes = Map::from_iter([("xmlns".to_owned(), element.ns().into())]);
    for ((namespace, name), value) in element.attrs() {
        let key = match namespace.as_str() {
            "" => name.to_string(),
            ns::XML => format!("xml:{name}"),
            other => format!("{{{other}}}{name}"),
        };
        attributes.insert(key, value.as_str().into());
    }
    let children =
        element.nodes().map(|node| node.as_element().map_or_else(|| node.as_text().into(), tree_of));
    [element.name().into(), attributes.into()].into_iter().chain(children).collect()
}

/// Parses one element from JavaScript, under the limits for clients.
pub(crate) fn parse(config: &Config, xml: &str) -> Result<Element, String> {
    let document = format!("<result xmlns='{}'>{xml}</result>", ns::CLIENT);
    match StreamReader::document(stream_limits(config)).next(&mut document.as_bytes()) {
        Ok(Some(XmlEvent::Element(wrapper))) => wrapper.children().next().cloned().ok_or_else(String::new),
        Ok(_) => Err("it is incomplete".to_owned()),
        Err(error) => Err(error.to_string()),
    }
    .map_err(|error| format!("its XML is invalid: {error}"))
}

/// Whether a child of a message is another version of its body, or has positions in it (XEP-0372, XEP-0394, XEP-0428).
fn repeats_body(child: &Element) -> bool {
    child.is("body", ns::CLIENT)
        || child.is("html", XHTML_IM)
        || child.is("reference", REFERENCE) && child.attr("begin").is_some()
        || child.children().any(|part| part.attr("start").is_some())
}

/// PURE: the stanza with the children of `edited`, if a plug-in may make that change.
pub(crate) fn revise(config: &Config, original: &Stanza, edited: &Element) -> Result<Stanza, String> {
    let before = original.element();
    let is_new = |child: &&Element| before.children().all(|old| old != *child);
    if let Some(child) = edited.children().filter(is_new).find(|child| is_reserved_for_server(child)) {
        return Err(format!("only the server can add <{} xmlns='{}'/>", child.name(), child.ns()));
    }
    let payloads =
        |iq: &Element| Vec::from_iter(iq.children().map(|child| (child.name().to_owned(), child.ns())));
    if matches!(original.kind(), Kind::Iq(_)) && payloads(before) != payloads(edited) {
        return Err("the payload of an IQ can be edited, but not replaced".to_owned());
    }

    let has_new_body = body_of(edited) != body_of(before);
    let first = edited.get_child("body", ns::CLIENT);
    let mut element = before.clone();
    drop(element.take_nodes());
    for child in edited.children() {
        // The plug-in's own changes stay.
        if !has_new_body || Some(child) == first || is_new(&child) || !repeats_body(child) {
            element.append_child(child.clone());
        }
    }
    let revised =
        Stanza::from_parts(original.kind(), original.from().cloned(), original.to().cloned(), element);

    let known = recipients(config, original);
    if let Some(other) =
        recipients(config, &revised).iter().find(|to| !known.contains(to) && Some(*to) != original.to())
    {
        return Err(format!("a hook cannot add the recipient {other}"));
    }
    let limit = max_rewritten_bytes(original.to_standalone().len());
    if revised.to_standalone().len() > limit {
        return Err(format!("the changed stanza exceeds {limit} bytes"));
    }

    // A component may name itself.
    let component =
        original.from().map(|from| from.domain().as_str()).filter(|domain| !config.serves(domain));
    Ok(revised.without_forgeries(|domain| config.is_own_domain(domain) && Some(domain) != component))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revised(before: &str, after: &str) -> Result<String, String> {
        let config = Config::default();
        let message =
            |content| format!("<message from='a@localhost/x' to='localhost' type='chat'>{content}</message>");
        let original = Stanza::parse(parse(&config, &message(before))?).unwrap();
        let revised = revise(&config, &original, &parse(&config, &message(after))?)?;
        Ok(Vec::from_iter(revised.element().children().map(Element::name)).join(" "))
    }

    #[test]
    fn a_rewrite_leaves_no_stale_text_and_forges_nothing() {
        let html =
            format!("<html xmlns='{XHTML_IM}'><body xmlns='http://www.w3.org/1999/xhtml'>old</body></html>");
        let before = format!("<body>old</body>{html}");
        let tag = "<tag xmlns='urn:x'>new</tag>";
        assert_eq!(revised(&before, &format!("{before}{tag}")).unwrap(), "body html tag");
        assert_eq!(revised(&before, &format!("<body>new</body>{html}{tag}")).unwrap(), "body tag");
        assert_eq!(revised(&before, &format!("{html}{tag}")).unwrap(), "tag");
        let file = "<x xmlns='jabber:x:oob'><url>https://example.org/a</url></x>";
        assert_eq!(
            revised(&format!("{before}{file}"), &format!("<body>new</body>{html}{file}")).unwrap(),
            "body x"
        );
        let forged = "<body>old</body><stanza-id xmlns='urn:xmpp:sid:0' id='1' by='b@localhost'/>";
        assert_eq!(revised(&before, forged).unwrap(), "body");
        for (child, error) in [
            ("<received xmlns='urn:xmpp:carbons:2'/>", "only the server"),
            (
                "<addresses xmlns='http://jabber.org/protocol/address'><address type='bcc' jid='c@localhost'/></addresses>",
                "c@localhost",
            ),
            ("<body>\u{1}</body>", "invalid"),
        ] {
            assert!(revised(&before, &format!("{before}{child}")).unwrap_err().contains(error), "{child}");
        }
    }
}
