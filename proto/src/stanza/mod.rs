//! Stanzas (RFC 6120 §8): an immutable element with parsed addresses and type.

mod build;
pub mod error;
mod forged;
pub mod kind;
mod parse;
mod reply;
pub(crate) mod skipped;
mod wire;

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use minidom::Element;

use crate::jid::Jid;

pub use error::{ErrorType, StanzaCondition, StanzaError};
pub use forged::is_reserved_for_server;
pub use kind::{IqType, Kind, MessageType, PresenceType};
pub use parse::ParseError;
pub use reply::error_for;
pub use wire::{Broadcast, Damaged};

/// A stanza. It is immutable, and cheap to clone and to share between threads. Changes create a new value.
///
/// The kind and the addresses are parsed once. **Only these addresses are valid**: if the server sets the
/// `from` or addresses copies of a broadcast, it does not change the element, which all copies share. So use
/// [`Stanza::from`] and [`Stanza::to`], never the attributes of the element.
#[derive(Debug, Clone)]
pub struct Stanza {
    inner: Arc<Inner>,
}

#[derive(Debug, Clone)]
struct Inner {
    kind: Kind,
    from: Option<Jid>,
    to: Option<Jid>,
    element: Arc<Element>,
    /// The serialized stanza for client streams. It is created at most once for all receivers.
    wire: OnceLock<Bytes>,
    /// See [`Stanza::original`].
    original: Option<Stanza>,
}

impl Stanza {
    /// The kind and the type.
    pub fn kind(&self) -> Kind {
        self.inner.kind
    }

    /// The sender.
    pub fn from(&self) -> Option<&Jid> {
        self.inner.from.as_ref()
    }

    /// The recipient.
    pub fn to(&self) -> Option<&Jid> {
        self.inner.to.as_ref()
    }

    /// The `id` attribute.
    pub fn id(&self) -> Option<&str> {
        self.inner.element.attr("id")
    }

    /// The element. Its addresses can be outdated, see [`Stanza::from`] and [`Stanza::to`].
    pub fn element(&self) -> &Element {
        &self.inner.element
    }

    /// The first child element: the payload of an IQ (RFC 6120 §8.2.3).
    pub fn payload(&self) -> Option<&Element> {
        self.inner.element.children().next()
    }

    /// The same stanza with another sender.
    pub fn with_from(&self, from: impl Into<Jid>) -> Stanza {
        self.with_addresses(Some(from.into()), self.inner.to.clone())
    }

    /// The same stanza with another recipient.
    pub fn with_to(&self, to: impl Into<Jid>) -> Stanza {
        self.with_addresses(self.inner.from.clone(), Some(to.into()))
    }

    /// The same stanza with `child` added at the end.
    pub fn with_child(&self, child: Element) -> Stanza {
        self.clone().into_with_child(child)
    }

    /// As [`with_child`](Self::with_child). The element is copied only if another stanza shares it.
    pub fn into_with_child(mut self, child: Element) -> Stanza {
        let wire = self.bytes_with_child(&child).map_or_else(OnceLock::new, OnceLock::from);
        let inner = Arc::make_mut(&mut self.inner);
        inner.wire = wire;
        inner.original = None;
        Arc::make_mut(&mut inner.element).append_child(child);
        self
    }

    /// The same stanza, marked as the result of rewriting `original`.
    pub fn with_original(&self, original: Stanza) -> Stanza {
        Stanza { inner: Arc::new(Inner { original: Some(original), ..Inner::clone(&self.inner) }) }
    }

    /// The stanza as its sender wrote it, if a filter has rewritten it. It identifies a message that is sent again, which may
    /// be rewritten differently. It is never serialized, and other changes of the stanza do not keep it.
    pub fn original(&self) -> Option<&Stanza> {
        self.inner.original.as_ref()
    }

    fn with_addresses(&self, from: Option<Jid>, to: Option<Jid>) -> Stanza {
        Stanza {
            inner: Arc::new(Inner {
                kind: self.inner.kind,
                from,
                to,
                element: Arc::clone(&self.inner.element),
                wire: OnceLock::new(),
                original: None,
            }),
        }
    }

    /// The priority of an available presence, 0 if it has none (RFC 6121 §4.7.2.3). `None` if the value is not an
    /// integer between −128 and 127.
    pub fn priority(&self) -> Option<i8> {
        let text = self.inner.element.get_child("priority", crate::ns::CLIENT).map(Element::text);
        match text.as_deref().map(str::trim) {
            None | Some("") => Some(0),
            Some(text) => text.parse().ok(),
        }
    }
}
