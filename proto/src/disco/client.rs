//! PURE: the capabilities that a client announces in its presence, as a hash of its answer to disco#info (XEP-0115, XEP-0390).

use minidom::Element;
use ring::digest;

use super::{Info, encode};
use crate::ns;
use crate::xml::build::{ElementExt, LANG};

/// The hash functions of XEP-0390 that are supported, with their names (XEP-0300 §4). If a client sends several hashes, the first
/// of this list is used, so that all clients with the same software are known by the same hash.
const FUNCTIONS: &[(&str, &digest::Algorithm)] =
    &[("sha-256", &digest::SHA256), ("sha-512", &digest::SHA512)];

/// The capabilities that a client announces in its presence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCapabilities {
    /// The node to ask the client for (XEP-0115 §6.2, XEP-0390 §4.3).
    pub node: String,
    /// The hash of the answer. `None` if it cannot be verified. Then the answer says nothing about other clients.
    pub hash: Option<CapabilityHash>,
}

/// A hash that is the same for all clients with the same capabilities.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CapabilityHash {
    /// The verification string of XEP-0115: SHA-1 in base64.
    Verification(String),
    /// XEP-0390: the name of the hash function, a full stop, and the hash in base64.
    Named(String),
}

impl ClientCapabilities {
    /// The capabilities in a presence. If the client sends both kinds, XEP-0115 is used, unless its hash cannot be verified.
    pub fn find(presence: &Element) -> Option<Self> {
        let old = presence.get_child("c", ns::CAPS).and_then(Self::from_verification);
        match old {
            Some(old) if old.hash.is_some() => Some(old),
            old => presence.get_child("c", ns::ECAPS2).and_then(Self::from_hashes).or(old),
        }
    }

    /// XEP-0115 §4. In the old format, without `hash`, the version is no hash.
    fn from_verification(element: &Element) -> Option<Self> {
        let node = element.attr("node")?;
        let version = element.attr("ver")?;
        let is_hash = element.attr("hash") == Some("sha-1");
        let hash = is_hash.then(|| CapabilityHash::Verification(version.to_owned()));
        Some(ClientCapabilities { node: format!("{node}#{version}"), hash })
    }

    /// XEP-0390 §4.2.
    fn from_hashes(element: &Element) -> Option<Self> {
        let hashes = || {
            let hashes = element.children().filter(|child| child.is("hash", ns::HASHES));
            hashes.filter_map(|hash| Some((hash.attr("algo")?, hash.text().trim().to_owned())))
        };
        let supported =
            FUNCTIONS.iter().find_map(|(function, _)| hashes().find(|(name, _)| name == function));
        let is_supported = supported.is_some();
        let (function, value) = supported.or_else(|| hashes().next())?;
        let name = format!("{function}.{value}");
        let node = format!("{}#{name}", ns::ECAPS2);
        Some(ClientCapabilities { node, hash: is_supported.then_some(CapabilityHash::Named(name)) })
    }
}

impl CapabilityHash {
    /// A text that identifies the hash. Hashes of both kinds never have the same text, because base64 has no full stop.
    pub fn text(&self) -> &str {
        match self {
            CapabilityHash::Verification(text) | CapabilityHash::Named(text) => text,
        }
    }

    /// Whether this is the hash of a client's answer (XEP-0115 §5.4, XEP-0390 §4.4). `lang` is the language of the
    /// stanza with the answer.
    pub fn is_of(&self, answer: &Element, lang: Option<&str>) -> bool {
        let Some(mut info) = Info::parse(answer) else { return false };
        match self {
            CapabilityHash::Verification(verification) => info.is_proven_by(verification),
            CapabilityHash::Named(name) => {
                // §4.3: the name of a hash function may contain a full stop.
                let Some((function, value)) = name.rsplit_once('.') else { return false };
                let function = FUNCTIONS.iter().find(|(name, _)| *name == function);
                let Some((_, function)) = function else { return false };
                if !is_hashable(answer, &info) {
                    return false;
                }

                // §4.1: names without a language inherit it. Not all clients know this rule.
                if encode(function, &info.hashed_bytes()) == value {
                    return true;
                }
                let lang = answer.lang().or(lang).unwrap_or(LANG);
                for identity in &mut info.identities {
                    identity.lang.get_or_insert_with(|| lang.to_owned());
                }
                encode(function, &info.hashed_bytes()) == value
            }
        }
    }
}

/// XEP-0390 §4.1, steps 1 to 3: whether the answer only has parts that are hashed.
fn is_hashable(answer: &Element, info: &Info) -> bool {
    let is_known = |child: &Element| match child.name() {
        "identity" | "feature" => child.is_ns(ns::DISCO_INFO),
        name => name == "x" && child.is_ns(ns::DATA_FORMS),
    };
    let mut forms = info.forms.iter();
    answer.children().all(is_known)
        && forms.all(|form| form.form_type().is_some() && form.reported.is_empty() && form.items.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHA1: &str = "<c xmlns='http://jabber.org/protocol/caps' hash='sha-1' node='urn:n' ver='v'/>";
    const OLD: &str = "<c xmlns='http://jabber.org/protocol/caps' node='urn:n' ver='1.0'/>";

    fn found(inside: &str) -> Option<(String, Option<String>)> {
        let presence: Element =
            format!("<presence xmlns='jabber:client'>{inside}</presence>").parse().unwrap();
        let found = ClientCapabilities::find(&presence)?;
        Some((found.node, found.hash.map(|hash| hash.text().to_owned())))
    }

    fn hashes(functions: &[&str]) -> String {
        let hash = |name: &&str| format!("<hash xmlns='urn:xmpp:hashes:2' algo='{name}'>{name}=</hash>");
        format!("<c xmlns='urn:xmpp:caps'>{}</c>", functions.iter().map(hash).collect::<String>())
    }

    #[test]
    fn the_hash_is_one_that_can_be_verified() {
        let some = |node: &str, hash: Option<&str>| Some((node.to_owned(), hash.map(str::to_owned)));
        let new = some("urn:xmpp:caps#sha-256.sha-256=", Some("sha-256.sha-256="));
        let all = hashes(&["sha3-256", "sha-512", "sha-256"]);
        assert_eq!(found(&all), new);
        assert_eq!(found(&format!("{OLD}{all}")), new);
        assert_eq!(found(&format!("{all}{SHA1}")), some("urn:n#v", Some("v")));
        assert_eq!(found(&hashes(&["sha3-256"])), some("urn:xmpp:caps#sha3-256.sha3-256=", None));
        assert_eq!(found(OLD), some("urn:n#1.0", None));
        assert_eq!(found(&hashes(&[])), None);
        assert_eq!(found(""), None);
    }

    fn answer(inside: &str) -> Element {
        let identity = "<identity category='client' type='pc' name='Test'/>";
        format!("<query xmlns='http://jabber.org/protocol/disco#info'>{identity}{inside}</query>")
            .parse()
            .unwrap()
    }

    fn hash_of(answer: &Element, function: &str) -> CapabilityHash {
        let (name, algorithm) = FUNCTIONS.iter().find(|(name, _)| *name == function).unwrap();
        let value = encode(algorithm, &Info::parse(answer).unwrap().hashed_bytes());
        CapabilityHash::Named(format!("{name}.{value}"))
    }

    #[test]
    fn an_answer_is_compared_with_its_hash() {
        let honest = answer("<feature var='a+notify'/>");
        let other = answer("<feature var='b+notify'/>");
        for function in ["sha-256", "sha-512"] {
            let hash = hash_of(&honest, function);
            assert!(hash.is_of(&honest, None) && !hash.is_of(&other, None), "{function}");
        }
        let verification = CapabilityHash::Verification(Info::parse(&honest).unwrap().verification());
        assert!(verification.is_of(&honest, None) && !verification.is_of(&other, None));
        assert!(!CapabilityHash::Named("sha3-256.x".to_owned()).is_of(&honest, None));
    }

    /// XEP-0390 §4.1: the client may hash the language of its stream.
    #[test]
    fn an_identity_inherits_its_language() {
        let explicit = "<identity category='client' type='pc' name='Test' xml:lang='is'/>";
        let explicit = format!("<query xmlns='http://jabber.org/protocol/disco#info'>{explicit}</query>");
        let hash = hash_of(&explicit.parse().unwrap(), "sha-256");
        assert!(hash.is_of(&answer(""), Some("is")) && !hash.is_of(&answer(""), None));
    }

    /// XEP-0390 §4.1, steps 1 to 3.
    #[test]
    fn parts_that_are_not_hashed_are_refused() {
        let form = |content: &str| answer(&format!("<x xmlns='jabber:x:data' type='result'>{content}</x>"));
        let form_type = "<field var='FORM_TYPE' type='hidden'><value>urn:x</value></field>";
        let table = "<reported><field var='a'/></reported>";
        let fine = form(form_type);
        assert!(hash_of(&fine, "sha-256").is_of(&fine, None));
        for bad in [form(""), form(&format!("{form_type}{table}")), answer("<y xmlns='urn:y'/>")] {
            assert!(!hash_of(&bad, "sha-256").is_of(&bad, None));
        }
        // The separators of the hashed text cannot be part of a feature.
        assert!("<feature var='a&#x1f;b'/>".parse::<Element>().is_err());
    }
}
