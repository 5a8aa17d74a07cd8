//! PURE: complete addresses, bare and full.

use std::borrow::{Borrow, Cow};
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::ops::Deref;
use std::str::FromStr;

use compact_str::CompactString;
use ref_cast::{RefCastCustom, ref_cast_custom};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::text::Text;
use super::{AddressError, DomainPart, DomainRef, NodePart, NodeRef, ResourcePart, ResourceRef, stored};

/// An address, with or without a resource.
#[derive(Clone)]
pub struct Jid {
    text: Text,
    /// Position of the `@`. A `u16` is enough, because parts have at most 1,023 bytes.
    at: Option<u16>,
    /// Position of the first `/`.
    slash: Option<u16>,
}

/// An address without a resource.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, RefCastCustom)]
#[repr(transparent)]
pub struct BareJid(Jid);

/// An address with a resource.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord, RefCastCustom)]
#[repr(transparent)]
pub struct FullJid(Jid);

/// The parts of an address as they were written.
pub(super) struct TextParts<'a> {
    pub(super) node: Option<&'a str>,
    pub(super) domain: &'a str,
    pub(super) resource: Option<&'a str>,
}

/// Splits a text into its three parts (RFC 7622 §3.1).
pub(super) fn split(text: &str) -> TextParts<'_> {
    let (bare, resource) = match text.split_once('/') {
        Some((bare, resource)) => (bare, Some(resource)),
        None => (text, None),
    };
    match bare.split_once('@') {
        Some((node, domain)) => TextParts { node: Some(node), domain, resource },
        None => TextParts { node: None, domain: bare, resource },
    }
}

impl Jid {
    /// Parses and normalises an address.
    ///
    /// # Errors
    /// [`AddressError`].
    pub fn new(text: &str) -> Result<Self, AddressError> {
        Self::already_prepared(text).map_or_else(|| Self::prepare(text), Ok)
    }

    /// Recognises the usual addresses, which consist of characters that no rule changes or refuses.
    fn already_prepared(text: &str) -> Option<Self> {
        let mut at = None;
        let mut slash = None;
        let mut previous = b'@';
        // No part and no label of such a short address is too long.
        let bytes = (text.len() < 64).then_some(text.bytes())?;
        for (position, byte) in (0..).zip(bytes) {
            let follows_letter = previous.is_ascii_alphanumeric();
            match byte {
                b'a'..=b'z' | b'0'..=b'9' => {}
                b'A'..=b'Z' | b'.' | b'-' | b'_' if slash.is_some() => {}
                b'.' | b'-' if follows_letter => {}
                b'@' if follows_letter && at.is_none() && slash.is_none() => at = Some(position),
                b'/' if follows_letter && slash.is_none() => slash = Some(position),
                _ => return None,
            }
            previous = byte;
        }
        previous.is_ascii_alphanumeric().then(|| Jid { text: text.into(), at, slash })
    }

    fn prepare(text: &str) -> Result<Self, AddressError> {
        let TextParts { node, domain, resource } = split(text);
        let node = node.map(NodePart::new).transpose()?;
        let domain = DomainPart::new(domain)?;
        let resource = resource.map(ResourcePart::new).transpose()?;
        Ok(Self::from_parts(node.as_deref(), &domain, resource.as_deref()))
    }

    /// Joins the parts of an address.
    pub fn from_parts(node: Option<&NodeRef>, domain: &DomainRef, resource: Option<&ResourceRef>) -> Self {
        let node = node.map(NodeRef::as_str);
        let domain = domain.as_str();
        let resource = resource.map(ResourceRef::as_str);
        let length = node.map_or(0, |node| node.len() + 1) + domain.len();
        let mut text =
            CompactString::with_capacity(length + resource.map_or(0, |resource| resource.len() + 1));
        if let Some(node) = node {
            text.push_str(node);
            text.push('@');
        }
        text.push_str(domain);
        if let Some(resource) = resource {
            text.push('/');
            text.push_str(resource);
        }
        let offset = |offset: usize| u16::try_from(offset).unwrap_or(u16::MAX);
        Jid {
            at: node.map(|node| offset(node.len())),
            slash: resource.map(|_| offset(length)),
            text: text.as_str().into(),
        }
    }

    /// The address as text.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The address as text.
    pub fn into_inner(self) -> String {
        self.text.into()
    }

    /// The part before the `@`.
    pub fn node(&self) -> Option<&NodeRef> {
        self.at.map(|at| NodeRef::prepared(&self.text[..usize::from(at)]))
    }

    /// The domain.
    pub fn domain(&self) -> &DomainRef {
        let start = self.at.map_or(0, |at| usize::from(at) + 1);
        let end = self.slash.map_or(self.text.len(), usize::from);
        DomainRef::prepared(&self.text[start..end])
    }

    /// The part after the first `/`.
    pub fn resource(&self) -> Option<&ResourceRef> {
        self.slash.map(|slash| ResourceRef::prepared(&self.text[usize::from(slash) + 1..]))
    }

    /// Whether there is a resource.
    pub fn is_full(&self) -> bool {
        self.slash.is_some()
    }

    /// Whether there is no resource.
    pub fn is_bare(&self) -> bool {
        self.slash.is_none()
    }

    /// The address without its resource.
    pub fn to_bare(&self) -> BareJid {
        match self.slash {
            Some(slash) => {
                BareJid(Jid { text: self.text[..usize::from(slash)].into(), at: self.at, slash: None })
            }
            None => BareJid(self.clone()),
        }
    }

    /// The address without its resource.
    pub fn into_bare(mut self) -> BareJid {
        if let Some(slash) = self.slash.take() {
            self.text = Text::from(&self.text[..usize::from(slash)]);
        }
        BareJid(self)
    }

    /// The address as a full address, if it has a resource.
    ///
    /// # Errors
    /// The bare address, if there is no resource.
    pub fn try_as_full(&self) -> Result<&FullJid, &BareJid> {
        if self.is_full() { Ok(FullJid::of(self)) } else { Err(BareJid::of(self)) }
    }

    /// The address as a full address, if it has a resource. Consumes the address, unlike [`Jid::try_as_full`].
    ///
    /// # Errors
    /// The bare address, if there is no resource.
    pub(crate) fn try_into_full(self) -> Result<FullJid, BareJid> {
        if self.is_full() { Ok(FullJid(self)) } else { Err(BareJid(self)) }
    }

    /// The form of the address in the store and between nodes.
    pub fn stored(&self) -> Cow<'_, str> {
        if self.text.is_ascii() {
            return Cow::Borrowed(&self.text);
        }
        let mut text = self.node().map_or(String::new(), |node| node.stored().into_owned() + "@");
        text.push_str(&self.domain().stored());
        if let Some(resource) = self.resource() {
            text.push('/');
            text.push_str(&resource.stored());
        }
        Cow::Owned(text)
    }

    /// Parses the form that [`Jid::stored`] returns.
    ///
    /// # Errors
    /// [`AddressError`].
    pub fn from_stored(text: &str) -> Result<Self, AddressError> {
        Self::already_prepared(text).map_or_else(|| Self::prepare(&stored::read(text)), Ok)
    }
}

impl BareJid {
    #[ref_cast_custom]
    fn of(jid: &Jid) -> &Self;

    /// Parses and normalises an address that has no resource.
    ///
    /// # Errors
    /// [`AddressError`].
    pub fn new(text: &str) -> Result<Self, AddressError> {
        Jid::new(text)?.try_into()
    }

    /// Joins the parts of an address.
    pub fn from_parts(node: Option<&NodeRef>, domain: &DomainRef) -> Self {
        BareJid(Jid::from_parts(node, domain, None))
    }

    /// The address with this resource added.
    pub fn with_resource(&self, resource: &ResourceRef) -> FullJid {
        FullJid(Jid::from_parts(self.node(), self.domain(), Some(resource)))
    }

    /// Prepares `resource` and adds it to the address.
    ///
    /// # Errors
    /// [`AddressError`].
    pub fn with_resource_str(&self, resource: &str) -> Result<FullJid, AddressError> {
        Ok(self.with_resource(&ResourcePart::new(resource)?))
    }

    /// The address as text.
    pub fn into_inner(self) -> String {
        self.0.text.into()
    }
}

impl FullJid {
    #[ref_cast_custom]
    fn of(jid: &Jid) -> &Self;

    /// Parses and normalises an address that has a resource.
    ///
    /// # Errors
    /// [`AddressError`].
    pub fn new(text: &str) -> Result<Self, AddressError> {
        Jid::new(text)?.try_into()
    }

    /// The part after the first `/`.
    pub fn resource(&self) -> &ResourceRef {
        let start = self.0.slash.map_or(self.0.text.len(), |slash| usize::from(slash) + 1);
        ResourceRef::prepared(&self.0.text[start..])
    }

    /// The address without its resource.
    pub fn into_bare(self) -> BareJid {
        self.0.into_bare()
    }

    /// The address as text.
    pub fn into_inner(self) -> String {
        self.0.text.into()
    }
}

impl TryFrom<Jid> for FullJid {
    type Error = AddressError;

    fn try_from(jid: Jid) -> Result<Self, AddressError> {
        jid.try_into_full().map_err(|_| AddressError::NoResource)
    }
}

impl TryFrom<Jid> for BareJid {
    type Error = AddressError;

    fn try_from(jid: Jid) -> Result<Self, AddressError> {
        jid.try_into_full().map_or_else(Ok, |_| Err(AddressError::Resource))
    }
}

impl From<DomainPart> for BareJid {
    fn from(domain: DomainPart) -> Self {
        BareJid(Jid { text: domain.as_str().into(), at: None, slash: None })
    }
}

impl From<DomainPart> for Jid {
    fn from(domain: DomainPart) -> Self {
        BareJid::from(domain).0
    }
}

impl PartialEq for Jid {
    fn eq(&self, other: &Jid) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Jid {}

impl Hash for Jid {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}

impl PartialOrd for Jid {
    fn partial_cmp(&self, other: &Jid) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Jid {
    fn cmp(&self, other: &Jid) -> Ordering {
        self.as_str().cmp(other.as_str())
    }
}

impl fmt::Display for Jid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl fmt::Debug for Jid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Jid").field(&self.text).finish()
    }
}

impl FromStr for Jid {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        Self::new(text)
    }
}

impl Serialize for Jid {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.stored())
    }
}

impl<'de> Deserialize<'de> for Jid {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(StoredJid)
    }
}

/// Parses an address where the decoder has it, without a copy.
struct StoredJid;

impl serde::de::Visitor<'_> for StoredJid {
    type Value = Jid;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string")
    }

    fn visit_str<E: serde::de::Error>(self, text: &str) -> Result<Jid, E> {
        Jid::from_stored(text).map_err(E::custom)
    }
}

macro_rules! kinds {
    ($($name:ident),*) => {$(
        impl Deref for $name {
            type Target = Jid;

            fn deref(&self) -> &Jid {
                &self.0
            }
        }

        impl Borrow<Jid> for $name {
            fn borrow(&self) -> &Jid {
                &self.0
            }
        }

        impl From<$name> for Jid {
            fn from(jid: $name) -> Jid {
                jid.0
            }
        }

        impl PartialEq<Jid> for $name {
            fn eq(&self, other: &Jid) -> bool {
                self.0 == *other
            }
        }

        impl PartialEq<$name> for Jid {
            fn eq(&self, other: &$name) -> bool {
                *self == other.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0.text)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_tuple(stringify!($name)).field(&self.0.text).finish()
            }
        }

        impl FromStr for $name {
            type Err = AddressError;

            fn from_str(text: &str) -> Result<Self, AddressError> {
                Self::new(text)
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                self.0.serialize(serializer)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Jid::deserialize(deserializer)?.try_into().map_err(serde::de::Error::custom)
            }
        }
    )*};
}

kinds!(BareJid, FullJid);

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(5_000))]
        #[test]
        fn usual_addresses_are_parsed_like_all_others(text in "(xn|ab|a{30}|0|9|Z|_|-|\\.|@|/){0,7}") {
            let parts = |jid: Jid| (jid.text, jid.at, jid.slash);
            assert_eq!(Jid::new(&text).map(parts), Jid::prepare(&text).map(parts));
        }
    }
}
