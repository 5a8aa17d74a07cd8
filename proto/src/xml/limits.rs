//! Limits for the XML that a peer can send (RFC 6120 §13.12).

/// Limits for one first-level element of a stream, and for the stream header.
///
/// Each limit is inclusive: a stanza at the limit is read, a larger one gets a stanza or stream error `policy-violation` (RFC
/// 6120 §13.12). The limits apply while a stanza arrives, so an incomplete stanza never needs more memory than a
/// complete one. Memory is limited in two ways: `stanza_bytes` limits names, values and text; `children` limits the
/// tree, whose nodes need far more memory than their text form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Number of bytes from the `<` that opens the element to the `>` that closes it. For the header: from the XML
    /// declaration, if there is one, to the end of the start tag.
    pub stanza_bytes: usize,
    /// Number of nested elements, including the stanza itself.
    pub depth: usize,
    /// Number of attributes of one element, including namespace declarations. The same number limits the attributes
    /// with a prefix other than `xml` in the whole stanza, because each of them can need a declaration when the stanza
    /// is written.
    pub attributes: usize,
    /// Number of elements below the stanza, on all levels. Text nodes are not counted: with n elements, there are at
    /// most 2n + 2.
    pub children: usize,
}

impl Limits {
    /// For a client that has not logged in. RFC 6120 §13.12 requires at least 10,000 bytes.
    pub const BEFORE_LOGIN: Limits =
        Limits { stanza_bytes: 10 * 1024, depth: 64, attributes: 64, children: 4096 };

    /// For a client that has logged in.
    pub const AFTER_LOGIN: Limits =
        Limits { stanza_bytes: 256 * 1024, depth: 64, attributes: 64, children: 4096 };

    /// The highest [`depth`](Self::depth) that a stream may permit.
    pub const MAX_DEPTH: usize = 1_024;

    /// For XML that this server has written, see [`own`](super::own). Only the depth is limited, to that of the
    /// deepest stanza in its wrappers, because trees are written and dropped by recursion.
    pub const OWN: Limits = Limits {
        stanza_bytes: usize::MAX,
        depth: Self::MAX_DEPTH + 64,
        attributes: usize::MAX,
        children: usize::MAX,
    };
}

/// An element that is skipped may have this many times [`Limits::stanza_bytes`]. It takes no memory, but nothing else is read meanwhile.
pub(super) const SKIPPED_FACTOR: usize = 16;

/// Nothing is skipped in a stream whose root has a longer qualified name, because the name is parsed again for each skipped element.
pub(super) const SKIPPING_ROOT_BYTES: usize = 256;

/// Maximum number of namespace declarations in scope, on all levels. Each prefixed name is searched among them, so this
/// number limits the time that a hostile stanza costs.
pub(super) const BINDINGS: usize = 256;

/// Maximum length of a namespace name in bytes. Every element has its own copy. Without this limit, a long name that is
/// declared once and used by thousands of elements would fill the memory.
pub(super) const NAMESPACE_BYTES: usize = 256;

/// Maximum length of a name or an attribute value in bytes. The tokenizer reserves this much memory inside an element,
/// and again at each reference such as `&lt;`. The limit is therefore smaller than that of a stanza.
pub(super) const TOKEN_BYTES: usize = 64 * 1024;
