//! PURE: answers of service discovery (XEP-0030, XEP-0128) and their hashes (XEP-0115, XEP-0390).

mod client;

pub use client::{CapabilityHash, ClientCapabilities};

use std::collections::BTreeSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use minidom::Element;
use ring::digest;

use crate::form::{FORM_TYPE, Form};
use crate::jid::Jid;
use crate::ns;
use crate::xml::build::{BuilderExt, ElementExt};
use crate::xml::name;

/// An identity: the kind of an entity (XEP-0030 §3.1).
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Identity {
    /// The category, for example `server`, `component` or `automation`.
    pub category: String,
    /// The type within the category.
    pub kind: String,
    /// The language of the name.
    pub lang: Option<String>,
    /// A name for people.
    pub name: Option<String>,
}

impl Identity {
    /// An identity without a name.
    pub fn new(category: &str, kind: &str) -> Self {
        Identity { category: category.to_owned(), kind: kind.to_owned(), lang: None, name: None }
    }

    /// Adds a name.
    pub fn named(mut self, name: impl Into<String>) -> Self {
        self.name = Some(name.into());
        self
    }
}

/// The answer to a disco#info request.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Info {
    /// The identities of the entity.
    pub identities: Vec<Identity>,
    /// The supported features.
    pub features: BTreeSet<String>,
    /// Further information in forms, each with a `FORM_TYPE` (XEP-0128).
    pub forms: Vec<Form>,
}

impl Info {
    /// Reads an answer. `None` if it is none, or if something occurs twice: then its hash proves nothing (XEP-0115 §5.4).
    pub fn parse(query: &Element) -> Option<Self> {
        if !query.is("query", ns::DISCO_INFO) {
            return None;
        }

        let mut info = Info::default();
        for child in query.children() {
            let attr = |name| child.attr(name).map(str::to_owned);
            match child.name() {
                "identity" => {
                    let identity = Identity {
                        category: attr("category")?,
                        kind: attr("type")?,
                        lang: child.lang().map(str::to_owned),
                        name: attr("name").filter(|name| !name.is_empty()),
                    };
                    if info.identities.contains(&identity) {
                        return None;
                    }
                    info.identities.push(identity);
                }
                "feature" if !info.features.insert(attr("var")?) => return None,
                "x" => info.forms.push(Form::parse(child).ok()?),
                _ => {}
            }
        }
        Some(info)
    }

    /// The `<query/>` element for `node`, or for the entity itself.
    pub fn to_element(&self, node: Option<&str>) -> Element {
        let identities = self.identities.iter().map(|identity| {
            let mut builder = Element::builder("identity", ns::DISCO_INFO)
                .set(name!("category"), &identity.category)
                .set(name!("type"), &identity.kind);
            if let Some(text) = &identity.name {
                builder = builder.set(name!("name"), text);
            }
            let mut element = builder.build();
            if let Some(lang) = &identity.lang {
                element.set_lang(lang);
            }
            element
        });
        let features = self
            .features
            .iter()
            .map(|var| Element::builder("feature", ns::DISCO_INFO).set(name!("var"), var).build());

        let mut query = Element::builder("query", ns::DISCO_INFO);
        if let Some(node) = node {
            query = query.set(name!("node"), node);
        }
        query
            .append_all(identities)
            .append_all(features)
            .append_all(self.forms.iter().map(Form::to_element))
            .build()
    }

    /// Whether `verification` is the verification string of this information, and of no other that asks for other notifications.
    /// Two different lists can have the same string (XEP-0115 §7.1): if a text contains a `<`, or if a feature is moved into an
    /// identity or a form.
    pub(crate) fn is_proven_by(&self, verification: &str) -> bool {
        let text = self.verified_text();
        let fields = self.forms.iter().flat_map(|form| fields(form).filter(|(var, _)| *var != FORM_TYPE));
        // Each text ends with a `<`, and those of features are not the only ones that can look like features.
        let is_interest = |feature: &&String| feature.ends_with("+notify");
        if text.matches("+notify<").count() != self.features.iter().filter(is_interest).count() {
            return false;
        }
        let separators = self.identities.len()
            + self.features.len()
            + self.forms.len()
            + fields.map(|(_, values)| 1 + values.len()).sum::<usize>();
        text.matches('<').count() == separators && self.verification() == verification
    }

    /// The verification string of XEP-0115 §5.1: SHA-1 in base64.
    pub fn verification(&self) -> String {
        encode(&digest::SHA1_FOR_LEGACY_USE_ONLY, self.verified_text().as_bytes())
    }

    /// The capability hash of XEP-0390 §4: SHA-256 in base64.
    pub fn capability_hash(&self) -> String {
        encode(&digest::SHA256, &self.hashed_bytes())
    }

    /// The hashed text of XEP-0115 §5.1. All parts are sorted by their bytes.
    fn verified_text(&self) -> String {
        let text = |part: &Option<String>| part.clone().unwrap_or_default();
        let identities = self
            .identities
            .iter()
            .map(|identity| (&identity.category, &identity.kind, text(&identity.lang), text(&identity.name)));
        let mut out = String::new();
        for (category, kind, lang, name) in sorted(identities) {
            out.push_str(&format!("{category}/{kind}/{lang}/{name}<"));
        }

        for feature in &self.features {
            out.push_str(feature);
            out.push('<');
        }

        for form in sorted_by_type(&self.forms) {
            let scope = form.form_type().unwrap_or_default();
            out.push_str(scope);
            out.push('<');
            for (var, values) in fields(form).filter(|(var, _)| *var != FORM_TYPE) {
                for part in std::iter::once(var).chain(values) {
                    out.push_str(part);
                    out.push('<');
                }
            }
        }
        out
    }

    /// The hashed bytes of XEP-0390 §4.1.
    fn hashed_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        out.extend(ended(self.features.iter().map(String::as_str)));
        out.push(0x1c);

        let identities = self.identities.iter().map(|identity| {
            let lang = identity.lang.as_deref();
            let name = identity.name.as_deref();
            let parts = [&identity.category, &identity.kind, lang.unwrap_or(""), name.unwrap_or("")];
            joined(parts, Some(0x1e))
        });
        out.extend(sorted(identities).concat());
        out.push(0x1c);

        let forms = self.forms.iter().map(|form| {
            let fields = fields(form).map(|(var, values)| {
                let mut bytes = joined([var], None);
                bytes.extend(ended(values));
                bytes.push(0x1e);
                bytes
            });
            let mut bytes = sorted(fields).concat();
            bytes.push(0x1d);
            bytes
        });
        out.extend(sorted(forms).concat());
        out.push(0x1c);
        out
    }
}

/// An item of a disco#items answer (XEP-0030 §4.1).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Item {
    /// The address of the item.
    pub jid: Jid,
    /// The node of that address.
    pub node: Option<String>,
    /// A name for people.
    pub name: Option<String>,
}

impl Item {
    /// An item for an entity.
    pub fn entity(jid: impl Into<Jid>, name: Option<&str>) -> Self {
        Item { jid: jid.into(), node: None, name: name.map(str::to_owned) }
    }

    /// An item for a node of an entity.
    pub fn node(jid: impl Into<Jid>, node: &str, name: Option<&str>) -> Self {
        Item { node: Some(node.to_owned()), ..Item::entity(jid, name) }
    }

    /// The `<query/>` element of a disco#items answer, for `node` or for the entity itself.
    pub fn list(node: Option<&str>, items: &[Item]) -> Element {
        let items = items.iter().map(|item| {
            let mut builder = Element::builder("item", ns::DISCO_ITEMS).set(name!("jid"), item.jid.as_str());
            if let Some(node) = &item.node {
                builder = builder.set(name!("node"), node);
            }
            if let Some(text) = &item.name {
                builder = builder.set(name!("name"), text);
            }
            builder.build()
        });
        let mut query = Element::builder("query", ns::DISCO_ITEMS);
        if let Some(node) = node {
            query = query.set(name!("node"), node);
        }
        query.append_all(items).build()
    }
}

fn encode(algorithm: &'static digest::Algorithm, bytes: &[u8]) -> String {
    STANDARD.encode(digest::digest(algorithm, bytes))
}

fn sorted<T: Ord>(things: impl Iterator<Item = T>) -> Vec<T> {
    let mut things: Vec<T> = things.collect();
    things.sort();
    things
}

fn sorted_by_type(forms: &[Form]) -> Vec<&Form> {
    let mut forms: Vec<&Form> = forms.iter().collect();
    forms.sort_by_key(|form| form.form_type().unwrap_or_default());
    forms
}

/// The fields of a form, sorted by name, with sorted values.
fn fields(form: &Form) -> impl Iterator<Item = (&str, Vec<&str>)> {
    let named = form.fields.iter().filter_map(|field| {
        let values = sorted(field.values.iter().map(String::as_str));
        Some((field.var.as_deref()?, values))
    });
    sorted(named).into_iter()
}

/// Joins the parts in their order, each followed by a separator, and appends `end`.
fn joined<'a>(parts: impl IntoIterator<Item = &'a str>, end: Option<u8>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for part in parts {
        bytes.extend(part.as_bytes());
        bytes.push(0x1f);
    }
    bytes.extend(end);
    bytes
}

/// Joins the parts, each followed by a separator, after sorting them by their bytes.
fn ended<'a>(parts: impl IntoIterator<Item = &'a str>) -> Vec<u8> {
    sorted(parts.into_iter().map(|part| joined([part], None))).concat()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::form::Field;

    fn features(vars: &[&str]) -> BTreeSet<String> {
        vars.iter().map(|var| (*var).to_owned()).collect()
    }

    /// The simple example of XEP-0115 §5.2.
    #[test]
    fn the_simple_example_of_xep_0115() {
        let info = Info {
            identities: vec![Identity::new("client", "pc").named("Exodus 0.9.1")],
            features: features(&[
                "http://jabber.org/protocol/muc",
                "http://jabber.org/protocol/disco#info",
                "http://jabber.org/protocol/disco#items",
                "http://jabber.org/protocol/caps",
            ]),
            forms: Vec::new(),
        };
        assert_eq!(info.verification(), "QgayPKawpkPSDYmwT/WM94uAlu0=");
    }

    /// The complex example of XEP-0115 §5.3, with two languages and a form.
    #[test]
    fn the_complex_example_of_xep_0115() {
        let name = |lang: &str, name: &str| Identity {
            lang: Some(lang.to_owned()),
            ..Identity::new("client", "pc").named(name)
        };
        let form = Form::result()
            .typed("urn:xmpp:dataforms:softwareinfo")
            .with(Field::text("ip_version").value("ipv6").value("ipv4"))
            .with(Field::text("os_version").value("10.5.1"))
            .with(Field::text("os").value("Mac"))
            .with(Field::text("software").value("Psi"))
            .with(Field::text("software_version").value("0.11"));
        let info = Info {
            identities: vec![name("en", "Psi 0.11"), name("el", "Ψ 0.11")],
            features: features(&[
                "http://jabber.org/protocol/caps",
                "http://jabber.org/protocol/disco#info",
                "http://jabber.org/protocol/disco#items",
                "http://jabber.org/protocol/muc",
            ]),
            forms: vec![form],
        };
        assert_eq!(info.verification(), "q07IKJEyjvHSyhy//CH0CxmKi8w=");
    }

    /// The simple example of XEP-0390 §4.5.1.
    #[test]
    fn the_simple_example_of_xep_0390() {
        let info = Info {
            identities: vec![Identity::new("client", "mobile").named("BombusMod")],
            features: features(&[
                "http://jabber.org/protocol/si",
                "http://jabber.org/protocol/bytestreams",
                "http://jabber.org/protocol/chatstates",
                "http://jabber.org/protocol/disco#info",
                "http://jabber.org/protocol/disco#items",
                "urn:xmpp:ping",
                "jabber:iq:time",
                "jabber:iq:privacy",
                "jabber:iq:version",
                "http://jabber.org/protocol/rosterx",
                "urn:xmpp:time",
                "jabber:x:oob",
                "http://jabber.org/protocol/ibb",
                "http://jabber.org/protocol/si/profile/file-transfer",
                "urn:xmpp:receipts",
                "jabber:iq:roster",
                "jabber:iq:last",
            ]),
            forms: Vec::new(),
        };
        assert_eq!(info.capability_hash(), "kzBZbkqJ3ADrj7v08reD1qcWUwNGHaidNUgD7nHpiw8=");
    }

    /// The complex example of XEP-0390 §4.5.2, with two languages and a form.
    #[test]
    fn the_complex_example_of_xep_0390() {
        const VARS: &str = "games:board http://jabber.org/protocol/activity http://jabber.org/protocol/activity+notify \
             http://jabber.org/protocol/bytestreams http://jabber.org/protocol/chatstates \
             http://jabber.org/protocol/commands http://jabber.org/protocol/disco#info \
             http://jabber.org/protocol/disco#items http://jabber.org/protocol/evil \
             http://jabber.org/protocol/feature-neg http://jabber.org/protocol/geoloc \
             http://jabber.org/protocol/geoloc+notify http://jabber.org/protocol/ibb \
             http://jabber.org/protocol/iqibb http://jabber.org/protocol/mood \
             http://jabber.org/protocol/mood+notify http://jabber.org/protocol/rosterx \
             http://jabber.org/protocol/si http://jabber.org/protocol/si/profile/file-transfer \
             http://jabber.org/protocol/tune http://www.facebook.com/xmpp/messages \
             http://www.xmpp.org/extensions/xep-0084.html#ns-metadata+notify jabber:iq:avatar \
             jabber:iq:browse jabber:iq:dtcp jabber:iq:filexfer jabber:iq:ibb jabber:iq:inband \
             jabber:iq:jidlink jabber:iq:last jabber:iq:oob jabber:iq:privacy jabber:iq:roster \
             jabber:iq:time jabber:iq:version jabber:x:data jabber:x:event jabber:x:oob \
             urn:xmpp:avatar:metadata+notify urn:xmpp:ping urn:xmpp:receipts urn:xmpp:time";
        let name = |lang: &str, name: &str| Identity {
            lang: Some(lang.to_owned()),
            ..Identity::new("client", "pc").named(name)
        };
        let form = Form::result()
            .typed("urn:xmpp:dataforms:softwareinfo")
            .with(Field::text("software").value("Tkabber"))
            .with(Field::text("software_version").value("0.11.1-svn-20111216-mod (Tcl/Tk 8.6b2)"))
            .with(Field::text("os").value("Windows"))
            .with(Field::text("os_version").value("XP"));
        let info = Info {
            identities: vec![name("ru", "Ткаббер"), name("en", "Tkabber")],
            features: VARS.split(' ').map(str::to_owned).collect(),
            forms: vec![form],
        };
        assert_eq!(info.capability_hash(), "u79ZroNJbdSWhdSp311mddz44oHHPsEBntQ5b1jqBSY=");
    }

    /// XEP-0115 §7.1: another list must not have the hash of this one.
    #[test]
    fn a_list_with_separators_in_its_text_proves_nothing() {
        let info = |features: &[&str]| Info {
            identities: vec![Identity::new("client", "pc")],
            features: features.iter().map(|feature| (*feature).to_owned()).collect(),
            forms: vec![
                Form::result().typed("urn:x").with(crate::form::Field::text("os").value("a").value("b")),
            ],
        };
        let honest = info(&["a", "b+notify"]);
        let joined = info(&["a<b+notify"]);
        let hash = honest.verification();
        assert_eq!(joined.verification(), hash);
        assert!(honest.is_proven_by(&hash) && !joined.is_proven_by(&hash) && !honest.is_proven_by("x"));
        // A feature that became the type of a form.
        let mut moved = info(&["a"]);
        moved.forms.insert(0, Form::result().typed("b+notify"));
        assert!(moved.verification() == hash && !moved.is_proven_by(&hash));
        assert_eq!(Info::parse(&honest.to_element(None)), Some(honest));
    }
}
