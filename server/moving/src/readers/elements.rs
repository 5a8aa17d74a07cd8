//! Builds the parts of records that several sources need.

use althing_proto::ns;
use althing_proto::sasl::{Hash, ScramKeys};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER_PERMISSIVE;
use minidom::Node;

use super::output::Outcome;
use crate::model::{Record, Setting};

pub(super) fn setting(var: String, values: impl IntoIterator<Item = impl Into<String>>) -> Setting {
    Setting { var, values: values.into_iter().map(Into::into).collect() }
}

/// The value of a field of the type boolean.
pub(super) fn flag(is_set: bool) -> &'static str {
    if is_set { "1" } else { "0" }
}

/// The configuration of a room, from the names after `muc#roomconfig_`.
#[derive(Default)]
pub(super) struct RoomConfig(pub(super) Vec<Setting>);

impl RoomConfig {
    /// Sets a field, unless there are no values.
    pub(super) fn set(&mut self, name: &str, values: impl IntoIterator<Item = impl Into<String>>) {
        let setting = setting(format!("muc#roomconfig_{name}"), values);
        self.0.extend(Some(setting).filter(|setting| !setting.values.is_empty()));
    }

    pub(super) fn set_flag(&mut self, name: &str, is_set: bool) {
        self.set(name, [flag(is_set)]);
    }

    pub(super) fn set_password(&mut self, password: Option<&str>) {
        let password = password.filter(|password| !password.is_empty());
        self.set_flag("passwordprotectedroom", password.is_some());
        self.set("roomsecret", password);
    }
}

pub(super) fn from_seconds(seconds: f64) -> Timestamp {
    Timestamp::from_millis((seconds * 1_000.0) as u64)
}

pub(super) fn from_hex(text: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()
}

pub(super) fn attribute(element: &Element, name: &str) -> Outcome<String> {
    let value = element.attr(name).filter(|value| !value.is_empty());
    Ok(value.ok_or_else(|| format!("<{}> has no `{name}`", element.name()))?.to_owned())
}

pub(super) fn time(element: &Element, name: &str) -> Outcome<Option<Timestamp>> {
    let invalid =
        || format!("`{name}` of <{}> is not a timestamp like 2026-01-31T12:00:00Z", element.name()).into();
    element.attr(name).map(|text| Timestamp::from_xep0082(text.trim()).ok_or_else(invalid)).transpose()
}

pub(super) fn text_element(name: &str, namespace: &str, text: &str) -> Element {
    Element::builder(name, namespace).append(text).build()
}

/// Replaces the namespaces that a stanza has from the file around it, or from a stream between servers, with `jabber:client`.
pub(super) fn into_client(mut element: Element, inherited: &[&str]) -> Element {
    let is_foreign =
        element.is_ns("") || element.is_ns(ns::SERVER) || inherited.iter().any(|ns| element.is_ns(ns));
    if !is_foreign && !element.is_ns(ns::CLIENT) {
        return element;
    }
    // In a stanza that has the right namespace, only a missing one is a mistake of the export.
    let inherited = if is_foreign { inherited } else { &[] };
    let mut renamed = Element::bare(element.name(), ns::CLIENT);
    *renamed.attrs_mut() = std::mem::take(element.attrs_mut());
    for node in element.take_nodes() {
        renamed.append_node(match node {
            Node::Element(child) if is_foreign || is_core_child(&child) => {
                Node::Element(into_client(child, inherited))
            }
            other => other,
        });
    }
    renamed
}

/// RFC 6120 §8.4: the children that belong to the stanza itself.
fn is_core_child(child: &Element) -> bool {
    ["body", "subject", "thread", "status"].contains(&child.name())
}

pub(super) struct Contact<'a> {
    pub(super) jid: &'a str,
    pub(super) name: Option<&'a str>,
    pub(super) subscription: Option<&'a str>,
    pub(super) is_asked: bool,
    pub(super) is_approved: bool,
    pub(super) groups: Vec<&'a str>,
}

impl Contact<'_> {
    pub(super) fn into_record(self) -> Record {
        let groups = self.groups.into_iter().filter(|group| !group.is_empty());
        let mut item = Element::builder("item", ns::ROSTER)
            .set(name!("jid"), self.jid)
            .set(name!("subscription"), self.subscription.unwrap_or("none"))
            .append_all(groups.map(|group| text_element("group", ns::ROSTER, group)))
            .build();
        if let Some(text) = self.name.filter(|text| !text.is_empty()) {
            item.set(name!("name"), text);
        }
        if self.is_asked {
            item.set(name!("ask"), "subscribe");
        }
        if self.is_approved {
            item.set(name!("approved"), "true");
        }
        Record::Contact(item)
    }
}

pub(super) fn subscription_request(from: &str, mut presence: Element) -> Record {
    presence.set(name!("from"), from);
    presence.set(name!("type"), "subscribe");
    Record::SubscriptionRequest(presence)
}

/// XEP-0441 §2.
pub(super) fn archive_preferences(default: &str, always: &[String], never: &[String]) -> Record {
    let list = |name, jids: &[String]| {
        Element::builder(name, ns::MAM)
            .append_all(jids.iter().map(|jid| text_element("jid", ns::MAM, jid)))
            .build()
    };
    let prefs = Element::builder("prefs", ns::MAM).set(name!("default"), default);
    Record::ArchivePreferences(prefs.append(list("always", always)).append(list("never", never)).build())
}

/// A privacy list whose items have different orders, as XEP-0016 §2.1 demands. ejabberd gives all blocked addresses the same.
pub(super) fn privacy_list(name: &str, mut items: Vec<Element>) -> Record {
    let order = |item: &Element| item.attr("order").and_then(|order| order.parse::<u64>().ok());
    items.sort_by_key(order);
    if items.array_windows().any(|[first, second]| order(first).is_some() && order(first) == order(second)) {
        items
            .iter_mut()
            .zip(1..)
            .for_each(|(item, order): (_, u64)| item.set(name!("order"), order.to_string()));
    }
    Record::PrivacyList(
        Element::builder("list", ns::PRIVACY).set(name!("name"), name).append_all(items).build(),
    )
}

/// The values of SCRAM in base64.
pub(super) struct EncodedKeys<'a> {
    pub(super) hash: Hash,
    pub(super) iterations: Option<u32>,
    pub(super) salt: &'a str,
    pub(super) stored_key: &'a str,
    pub(super) server_key: &'a str,
}

fn decode(text: &[u8]) -> Outcome<Vec<u8>> {
    let text: Vec<u8> = text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()).collect();
    STANDARD.decode(text).map_err(|_| "a SCRAM value is not base64".into())
}

impl EncodedKeys<'_> {
    /// Whether the values are encoded twice, as ejabberd exports them. A key then decodes to more bytes than the hash has.
    pub(super) fn is_encoded_twice(&self) -> bool {
        decode(self.stored_key.as_bytes()).is_ok_and(|key| key.len() > self.hash.output_len())
    }

    pub(super) fn to_record(&self) -> Outcome<Record> {
        let octets = |text: &str| {
            let once = decode(text.as_bytes())?;
            if self.is_encoded_twice() { decode(&once) } else { Ok(once) }
        };
        let iterations = self.iterations.ok_or("the SCRAM iteration count is not a number")?;
        let stored_key = octets(self.stored_key)?;
        let server_key = octets(self.server_key)?;
        Ok(Record::Keys(
            self.hash,
            ScramKeys { iterations, salt: octets(self.salt)?, stored_key, server_key },
        ))
    }
}

/// The hash function by its name in ejabberd.
pub(super) fn erlang_hash(name: &str) -> Outcome<Hash> {
    match name {
        "sha" => Ok(Hash::Sha1),
        "sha256" => Ok(Hash::Sha256),
        "sha512" => Ok(Hash::Sha512),
        _ => Err("the SCRAM hash function is unknown".into()),
    }
}
