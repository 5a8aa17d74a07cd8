//! Parses the bytes of one stream into its header, its elements and its end (RFC 6120 §4).

use std::borrow::Cow;

use minidom::Element;
use rxml::error::EndOrError;
use rxml::{AttrMap, Namespace, NcName, Options, Parse, RawEvent, RawParser, WithOptions};

use super::boundary::Boundary;
use super::error::{LimitExceeded, XmlError, not_well_formed};
use super::limits::{Limits, SKIPPED_FACTOR, SKIPPING_ROOT_BYTES, TOKEN_BYTES};
use super::namespaces::bare_element;
use super::scope::Scope;
use super::written;
use crate::ns;

/// A part of a stream. Whitespace between elements (RFC 6120 §4.6.1) causes no event.
#[derive(Debug)]
pub enum XmlEvent {
    /// The start tag of the root element.
    StreamStart(StreamHeader),
    /// A complete first-level element with resolved namespaces.
    Element(Element),
    /// The end tag of the root element.
    StreamEnd,
}

/// The root element of a stream, as the peer has sent it. The reader only checks that it is namespace-well-formed (RFC
/// 6120 §4.7, §4.8).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamHeader {
    /// Local name; `stream` in a valid header.
    pub name: String,
    /// Namespace of the element; [`ns::STREAM`](crate::ns::STREAM) in a valid header.
    pub namespace: String,
    /// The content namespace: the default namespace that the element declares (§4.8.2).
    pub content_namespace: Option<String>,
    /// `to` (§4.7.2).
    pub to: Option<String>,
    /// `from` (§4.7.1).
    pub from: Option<String>,
    /// `id` (§4.7.3).
    pub id: Option<String>,
    /// `version` (§4.7.5).
    pub version: Option<String>,
    /// `xml:lang` (§4.7.4).
    pub lang: Option<String>,
}

/// The position of the reader in the document.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    /// Before the end of the root's start tag.
    Prolog,
    /// Inside the root.
    Stream,
    /// After the root's end tag.
    Ended,
}

/// An attribute whose prefix is not resolved yet.
#[derive(Debug)]
struct PrefixedAttribute {
    prefix: NcName,
    name: NcName,
    value: String,
}

/// A start tag that is not complete yet.
#[derive(Debug)]
struct Head {
    prefix: Option<NcName>,
    name: NcName,
    attributes: AttrMap,
    /// Attributes with a prefix. They are resolved at the end of the tag, because the prefix can be declared after
    /// them.
    prefixed: Vec<PrefixedAttribute>,
    /// Number of attributes and namespace declarations so far.
    count: usize,
    mark: usize,
}

/// An element whose end tag has not arrived yet.
#[derive(Debug)]
struct Open {
    element: Element,
    mark: usize,
}

/// The rest of a first-level element that has exceeded a limit is being skipped.
#[derive(Debug)]
struct Skipping {
    limit: LimitExceeded,
    /// The element without its content.
    element: Element,
    boundary: Boundary,
}

/// Reads one stream. After a stream restart (RFC 6120 §4.3.3), a new reader is needed.
///
/// The caller passes in bytes and gets events. The events do not depend on how the bytes are split. Between stanzas,
/// the reader needs a few hundred bytes of heap.
#[derive(Debug)]
pub struct StreamReader {
    parser: RawParser,
    limits: Limits,
    /// The content namespace that is replaced with `jabber:client`.
    content: Option<&'static str>,
    phase: Phase,
    /// Number of bytes of the current element; zero only between elements.
    used: usize,
    /// Number of elements below the current stanza.
    children: usize,
    /// Number of attributes with a prefix other than `xml` in the current stanza.
    prefixed: usize,
    /// Whether the document began with whitespace. Then no XML declaration is allowed (XML 1.0 §2.8).
    padded: bool,
    /// Whether the tokenizer can still have an event: the header may have been an empty `<stream/>`.
    drain: bool,
    /// Whether the root element is returned as an element, because the input is a single document and not a stream.
    document: bool,
    /// See [`wrapper`](Self::wrapper).
    wrapper: bool,
    scope: Scope,
    head: Option<Head>,
    open: Vec<Open>,
    failed: Option<XmlError>,
    /// See [`set_skipping`](Self::set_skipping).
    may_skip: bool,
    /// Follows the current first-level element, if it may be skipped. The tokenizer cannot continue after a token that is too long.
    boundary: Option<Boundary>,
    skipping: Option<Box<Skipping>>,
    /// The qualified name of the root element, for the tokenizer that continues after a skipped element.
    root: Box<str>,
    /// Whether the small tokenizer has read the header, and the general one has not been told of the root yet.
    is_parser_behind: bool,
    /// The limit that the last first-level element has exceeded.
    exceeded: Option<LimitExceeded>,
}

impl StreamReader {
    /// A reader at the start of a stream.
    pub fn new(limits: Limits) -> Self {
        StreamReader::with_token_bytes(limits, TOKEN_BYTES)
    }

    /// A reader for a document that this server has written, see [`own`](super::own).
    pub(super) fn own(token_bytes: usize) -> Result<Self, XmlError> {
        let reader = StreamReader::with_token_bytes(Limits::OWN, token_bytes.max(64));
        Ok(StreamReader { document: true, scope: Scope::of_own_xml()?, ..reader })
    }

    fn with_token_bytes(limits: Limits, max_token_length: usize) -> Self {
        let options = Options { max_token_length, ..Options::default() };
        StreamReader {
            parser: RawParser::with_options(options),
            limits,
            content: None,
            phase: Phase::Prolog,
            used: 0,
            children: 0,
            prefixed: 0,
            padded: false,
            drain: false,
            document: false,
            wrapper: false,
            scope: Scope::default(),
            head: None,
            open: Vec::new(),
            failed: None,
            may_skip: false,
            boundary: None,
            skipping: None,
            root: Box::default(),
            is_parser_behind: false,
            exceeded: None,
        }
    }

    /// A reader for a document with a single element.
    pub fn document(limits: Limits) -> Self {
        StreamReader { document: true, ..StreamReader::new(limits) }
    }

    /// A reader for a client's WebSocket message. RFC 7395 §3.3.3 asks each message to declare its namespace, but many apps omit it,
    /// as they can on the other transports.
    pub(crate) fn client_message(limits: Limits) -> Self {
        StreamReader { scope: Scope::of_client(), ..StreamReader::document(limits) }
    }

    /// A reader for a document whose root only wraps elements, such as the `<body/>` of BOSH. In place of a header, it returns
    /// the root as an element without content.
    pub(crate) fn wrapper(limits: Limits) -> Self {
        StreamReader { wrapper: true, ..StreamReader::new(limits) }
    }

    /// A reader for the elements of a client stream that has no header.
    pub(crate) fn after_header(limits: Limits) -> Self {
        let mut reader = StreamReader::new(Limits::BEFORE_LOGIN);
        // A constant that is well-formed. After an error, all later calls would return it.
        let _ = reader.next(&mut &b"<stream xmlns='jabber:client'>"[..]);
        StreamReader { limits, ..reader }
    }

    /// The current limits.
    pub fn limits(&self) -> Limits {
        self.limits
    }

    /// Replaces the namespace `content` with [`ns::CLIENT`](crate::ns::CLIENT) in all elements, at every depth. The
    /// content namespaces of streams only differ in their names (RFC 6120 §4.8.3). The header is returned unchanged.
    #[must_use]
    pub fn with_content(self, content: &'static str) -> Self {
        StreamReader { content: Some(content), ..self }
    }

    /// Changes the limits from the next byte on, also for the current element.
    pub fn set_limits(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Whether the stream survives a first-level element that exceeds a limit, from the next element on. Such an element is returned
    /// without its content, possibly without some attributes, and [`take_exceeded`](Self::take_exceeded) names the limit. Its rest is
    /// not checked. An element with more than 16 times [`Limits::stanza_bytes`] still ends the stream.
    pub fn set_skipping(&mut self, may_skip: bool) {
        self.may_skip = may_skip;
    }

    /// How many bytes of the current first-level element were read.
    pub(crate) fn offset(&self) -> usize {
        self.used
    }

    /// The size of the largest first-level element that does not end the stream.
    pub(crate) fn hard_limit(&self) -> usize {
        self.limits.stanza_bytes.saturating_mul(if self.may_skip { SKIPPED_FACTOR } else { 1 })
    }

    /// The limit that the element which was just returned has exceeded, if it is incomplete for this reason.
    pub(crate) fn take_exceeded(&mut self) -> Option<LimitExceeded> {
        self.exceeded.take()
    }

    /// Returns the next event, or `None` if all of `input` is consumed and more is needed.
    ///
    /// Removes the consumed bytes from the front of `input`, and never consumes bytes after the end of the returned
    /// event. An error ends the stream: all later calls return it again.
    ///
    /// # Errors
    /// [`XmlError`], whose [`condition`](XmlError::condition) is the stream error to send.
    pub fn next(&mut self, input: &mut &[u8]) -> Result<Option<XmlEvent>, XmlError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        let result = self.advance(input);
        if self.used == 0 && input.is_empty() {
            // The tokenizer allocates memory for the longest token when it gets the first byte. Thousands of
            // connections can wait for a login or a disconnect at the same time, so the memory is freed here.
            self.release();
        }
        if let Err(error) = &result {
            self.failed = Some(error.clone());
            self.head = None;
            self.open = Vec::new();
            self.release();
        }
        result
    }

    fn advance(&mut self, input: &mut &[u8]) -> Result<Option<XmlEvent>, XmlError> {
        // The boundary catches up only when it is needed, so an element that arrives in one piece is scanned once.
        let mut unscanned = *input;
        loop {
            if let Some(skipping) = self.skipping.take() {
                return self.skip(skipping, input);
            }

            if self.used == 0 && !self.drain {
                self.skip_whitespace(input);
                if let Some(element) = self.read_whole_element(input) {
                    return Ok(Some(XmlEvent::Element(element)));
                }
                if let Some(header) = self.read_whole_header(input) {
                    return Ok(Some(header));
                }
                match input.first() {
                    None => return Ok(None),
                    Some(b'<') if self.phase != Phase::Ended => {}
                    Some(&byte) => return Err(self.stray(byte)),
                }

                if self.is_parser_behind {
                    self.restart_parser();
                }
                let is_skippable =
                    self.document || self.phase == Phase::Stream && self.root.len() <= SKIPPING_ROOT_BYTES;
                self.boundary = (self.may_skip && is_skippable).then(Boundary::default);
                unscanned = *input;
            }

            // The tokenizer gets no bytes beyond the limit, so a longer stanza cannot complete.
            let limit = self.limits.stanza_bytes;
            let bytes_left = if self.drain { 0 } else { limit.saturating_sub(self.used) };
            // For each piece of a long text, the tokenizer searches all that it is offered.
            let mut window = &input[..bytes_left.min(input.len()).min(TOKEN_BYTES)];
            let offered = window.len();
            let result = self.parser.parse(&mut window, false);
            let consumed = offered - window.len();
            let used_before = self.used;
            self.used += consumed;

            let needs_bytes = matches!(result, Err(EndOrError::NeedMoreData)) && !self.drain;
            let outcome = match result {
                Ok(Some(event)) => self.build(event),
                Err(EndOrError::NeedMoreData) if needs_bytes && self.used >= limit => {
                    Err(LimitExceeded::StanzaBytes(limit).into())
                }
                Err(EndOrError::NeedMoreData) => {
                    self.drain = false;
                    Ok(None)
                }
                Err(EndOrError::Error(error)) => Err(error.into()),
                // The tokenizer only returns this at the end of a file, which is never signalled here.
                Ok(None) => Err(not_well_formed("unexpected end")),
            };

            if let (Err(XmlError::Limit(exceeded)), Some(mut boundary)) = (&outcome, self.boundary) {
                boundary.find_end(&unscanned[..unscanned.len() - input.len()]);
                // The bytes of this step stay in `input`, since the element may end in them.
                self.used = used_before;
                self.begin_skipping(*exceeded, boundary)?;
                continue;
            }

            *input = &input[consumed..];
            match outcome? {
                None if !needs_bytes || !input.is_empty() => {}
                None => {
                    if let Some(boundary) = &mut self.boundary {
                        boundary.find_end(unscanned);
                    }
                    return Ok(None);
                }
                event => return Ok(event),
            }
        }
    }

    /// Reads a first-level element with the [small tokenizer](written), if it has arrived in one piece, has the usual syntax and is
    /// within the limits. Otherwise nothing changes, and the general tokenizer reads it from its first byte.
    fn read_whole_element(&mut self, input: &mut &[u8]) -> Option<Element> {
        if self.phase != Phase::Stream {
            return None;
        }

        self.try_small_tokenizer(input, written::read_first)
    }

    /// As [`read_whole_element`](Self::read_whole_element), for the header of a stream.
    fn read_whole_header(&mut self, input: &mut &[u8]) -> Option<XmlEvent> {
        if self.phase != Phase::Prolog || self.document || self.padded {
            return None;
        }

        let header = self.try_small_tokenizer(input, written::read_header)?;
        // The root is not empty, so no event is left.
        self.drain = false;
        self.is_parser_behind = true;
        Some(header)
    }

    /// Offers `read` as much of `input` as the limits permit. If it gives up, the elements that it has begun are discarded.
    fn try_small_tokenizer<'a, T>(
        &mut self,
        input: &mut &'a [u8],
        read: impl FnOnce(&'a [u8], &mut Self) -> Option<(T, &'a [u8])>,
    ) -> Option<T> {
        let bytes = *input;
        let window = &bytes[..bytes.len().min(self.limits.stanza_bytes).min(TOKEN_BYTES)];
        let mark = self.scope.mark();
        let Some((result, rest)) = read(window, self) else {
            self.head = None;
            self.open.clear();
            self.scope.rewind(mark);
            return None;
        };
        *input = &bytes[window.len() - rest.len()..];
        Some(result)
    }

    /// Skips whitespace between elements. The tokenizer would buffer it for a text event.
    fn skip_whitespace(&mut self, input: &mut &[u8]) {
        let blank = input.iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.padded |= blank > 0;
        *input = &input[blank..];
    }

    /// The error for a byte between elements that is neither whitespace nor a `<`.
    fn stray(&self, byte: u8) -> XmlError {
        match byte {
            // These bytes cannot begin a character in UTF-8. UTF-16 begins with 0xFE or 0xFF.
            0x80..=0xC1 | 0xF5.. => XmlError::Encoding(format!("byte 0x{byte:02x}")),
            0x00..=0x1F => not_well_formed(format!("character U+{byte:04X} is not allowed")),
            _ => match self.phase {
                Phase::Prolog => not_well_formed("text before the stream header"),
                Phase::Stream => XmlError::Format("text between stanzas"),
                Phase::Ended => not_well_formed("content after the end of the document"),
            },
        }
    }

    /// Keeps what has arrived of the start tag of the first-level element, and prepares a new tokenizer for the next element.
    fn begin_skipping(&mut self, limit: LimitExceeded, boundary: Boundary) -> Result<(), XmlError> {
        if self.open.is_empty()
            && let Some(head) = &mut self.head
        {
            head.prefixed.clear();
            self.head_complete()?;
        }
        self.head = None;
        let Some(Open { mut element, mark }) = self.open.drain(..).next() else { return Err(limit.into()) };
        element.take_nodes();
        self.scope.rewind(mark);
        self.skipping = Some(Box::new(Skipping { limit, element, boundary }));
        self.restart_parser();
        Ok(())
    }

    /// Replaces the general tokenizer with one that has just read the start tag of the root.
    fn restart_parser(&mut self) {
        self.is_parser_behind = false;
        self.parser =
            RawParser::with_options(Options { max_token_length: TOKEN_BYTES, ..Options::default() });
        let root = format!("<{}>", self.root);
        let mut root = root.as_bytes();
        while let Ok(Some(_)) = self.parser.parse(&mut root, false) {}
    }

    /// Discards bytes up to the end of the element.
    fn skip(&mut self, mut skipping: Box<Skipping>, input: &mut &[u8]) -> Result<Option<XmlEvent>, XmlError> {
        let bytes_left = self.limits.stanza_bytes.saturating_mul(SKIPPED_FACTOR).saturating_sub(self.used);
        let window = &input[..bytes_left.min(input.len())];
        let end = skipping.boundary.find_end(window);
        *input = &input[end.unwrap_or(window.len())..];
        if end.is_some() {
            self.used = 0;
            self.exceeded = Some(skipping.limit);
            if self.document {
                self.phase = Phase::Ended;
            }
            return Ok(Some(XmlEvent::Element(skipping.element)));
        }
        if window.len() == bytes_left {
            return Err(LimitExceeded::StanzaBytes(self.limits.stanza_bytes).into());
        }
        self.used += window.len();
        self.skipping = Some(skipping);
        Ok(None)
    }

    fn build(&mut self, event: RawEvent) -> Result<Option<XmlEvent>, XmlError> {
        match event {
            RawEvent::XmlDeclaration(..) if self.padded => {
                Err(not_well_formed("XML declaration after whitespace"))
            }
            RawEvent::XmlDeclaration(..) => Ok(None),
            RawEvent::ElementHeadOpen(_, (prefix, name)) => self.begin(prefix, name).map(|()| None),
            RawEvent::Attribute(_, (prefix, name), value) => {
                self.attribute(prefix, name, value.into()).map(|()| None)
            }
            RawEvent::ElementHeadClose(_) => self.head_complete(),
            RawEvent::Text(_, text) => self.append_text(text).map(|()| None),
            RawEvent::ElementFoot(_) => Ok(self.end()),
        }
    }

    /// Long text arrives in several pieces.
    pub(super) fn append_text(&mut self, text: String) -> Result<(), XmlError> {
        let open = self.open.last_mut().ok_or(XmlError::Format("text between stanzas"))?;
        // An empty CDATA section is no text.
        if !text.is_empty() {
            open.element.append_text(text);
        }
        Ok(())
    }

    pub(super) fn begin(&mut self, prefix: Option<NcName>, name: NcName) -> Result<(), XmlError> {
        if self.document {
            self.phase = Phase::Stream;
        }

        if self.phase == Phase::Stream {
            if self.open.len() >= self.limits.depth {
                return Err(LimitExceeded::Depth(self.limits.depth).into());
            }
            if self.open.is_empty() {
                self.children = 0;
                self.prefixed = 0;
            } else if self.children >= self.limits.children {
                return Err(LimitExceeded::Children(self.limits.children).into());
            } else {
                self.children += 1;
            }
        }

        self.head = Some(Head {
            prefix,
            name,
            attributes: AttrMap::new(),
            prefixed: Vec::new(),
            count: 0,
            mark: self.scope.mark(),
        });
        Ok(())
    }

    pub(super) fn attribute(
        &mut self,
        prefix: Option<NcName>,
        name: NcName,
        value: Cow<'_, str>,
    ) -> Result<(), XmlError> {
        let Some(head) = &mut self.head else { return Err(not_well_formed("attribute outside a tag")) };
        if head.count >= self.limits.attributes {
            return Err(LimitExceeded::Attributes(self.limits.attributes).into());
        }
        head.count += 1;

        match prefix {
            None if name == "xmlns" => self.scope.declare(head.mark, None, value),
            Some(prefix) if prefix == "xmlns" => self.scope.declare(head.mark, Some(name), value),
            Some(prefix) => {
                if prefix != "xml" {
                    if self.prefixed >= self.limits.attributes {
                        return Err(LimitExceeded::Prefixed(self.limits.attributes).into());
                    }
                    self.prefixed += 1;
                }
                head.prefixed.push(PrefixedAttribute { prefix, name, value: value.into_owned() });
                Ok(())
            }
            None => insert(&mut head.attributes, Namespace::NONE, name, value.into_owned()),
        }
    }

    pub(super) fn head_complete(&mut self) -> Result<Option<XmlEvent>, XmlError> {
        let Some(mut head) = self.head.take() else { return Err(not_well_formed("no tag to end")) };
        for PrefixedAttribute { prefix, name, value } in head.prefixed {
            let namespace = self.scope.prefixed(&prefix)?.clone();
            insert(&mut head.attributes, namespace, name, value)?;
        }

        let namespace = match &head.prefix {
            Some(prefix) => self.scope.prefixed(prefix)?,
            None => self.scope.default_namespace(),
        };

        if self.phase == Phase::Prolog {
            let prefix = head.prefix.as_ref().map(|prefix| format!("{prefix}:")).unwrap_or_default();
            self.root = format!("{prefix}{}", head.name).into();
            let event = if self.wrapper {
                let mut root = Element::bare(head.name, namespace.as_str());
                *root.attrs_mut() = head.attributes;
                XmlEvent::Element(root)
            } else {
                XmlEvent::StreamStart(self.header(head.name, namespace.to_string(), head.attributes))
            };
            self.phase = Phase::Stream;
            self.used = 0;
            self.drain = true;
            return Ok(Some(event));
        }

        let namespace = namespace.as_str();
        let namespace = if self.content == Some(namespace) { ns::CLIENT } else { namespace };
        let mut element = bare_element(head.name.as_str(), namespace);
        *element.attrs_mut() = head.attributes;
        self.open.push(Open { element, mark: head.mark });
        Ok(None)
    }

    fn header(&self, name: NcName, namespace: String, mut attributes: AttrMap) -> StreamHeader {
        let content = self.scope.default_namespace();
        let lang = attributes.remove(Namespace::xml(), "lang");
        let mut plain = |name: &str| attributes.remove(Namespace::none(), name);
        StreamHeader {
            name: name.into(),
            namespace,
            content_namespace: content.is_some().then(|| content.to_string()),
            to: plain("to"),
            from: plain("from"),
            id: plain("id"),
            version: plain("version"),
            lang,
        }
    }

    pub(super) fn end(&mut self) -> Option<XmlEvent> {
        let Some(Open { element, mark }) = self.open.pop() else {
            self.phase = Phase::Ended;
            self.used = 0;
            self.drain = false;
            return Some(XmlEvent::StreamEnd);
        };
        self.scope.rewind(mark);
        match self.open.last_mut() {
            Some(parent) => {
                parent.element.append_child(element);
                None
            }
            None => {
                self.used = 0;
                if self.document {
                    self.phase = Phase::Ended;
                }
                Some(XmlEvent::Element(element))
            }
        }
    }

    /// Frees the memory that is only needed inside an element. Most connections are idle most of the time.
    fn release(&mut self) {
        self.parser.release_temporaries();
        self.open.shrink_to_fit();
        self.scope.shrink();
    }
}

/// Adds an attribute. Two attributes with the same expanded name are an error (Namespaces in XML 1.0 §6.3).
fn insert(
    attributes: &mut AttrMap,
    namespace: Namespace<'static>,
    name: NcName,
    value: String,
) -> Result<(), XmlError> {
    match attributes.insert(namespace, name, value) {
        None => Ok(()),
        Some(_) => Err(not_well_formed("duplicate attribute")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_is_told_as_header_stanzas_and_end() {
        let document = "\n<stream:stream to='a.example' from='b@a.example' id='1' version='1.0' xml:lang='is' \
             xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams'> \
             <message><body>a<![CDATA[<b>]]>c</body></message>\n</stream:stream> \n";
        let mut bytes = document.as_bytes();
        let mut reader = StreamReader::new(Limits::BEFORE_LOGIN);
        let Ok(Some(XmlEvent::StreamStart(header))) = reader.next(&mut bytes) else { panic!("no header") };
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(
            header,
            StreamHeader {
                name: "stream".into(),
                namespace: ns::STREAM.into(),
                content_namespace: some(ns::CLIENT),
                to: some("a.example"),
                from: some("b@a.example"),
                id: some("1"),
                version: some("1.0"),
                lang: some("is"),
            }
        );
        assert!(bytes.starts_with(b" <message>"), "not a byte past the header is consumed");
        let Ok(Some(XmlEvent::Element(message))) = reader.next(&mut bytes) else { panic!("no element") };
        let body = message.get_child("body", ns::CLIENT).unwrap();
        assert_eq!(body.nodes().count(), 1, "text is one node");
        assert_eq!(body.text(), "a<b>c");
        assert!(matches!(reader.next(&mut bytes), Ok(Some(XmlEvent::StreamEnd))));
        assert!(matches!(reader.next(&mut bytes), Ok(None)));
        assert!(bytes.is_empty());
        let more = reader.next(&mut &b"<a/>"[..]).unwrap_err();
        assert_eq!(more, not_well_formed("content after the end of the document"));
    }

    #[test]
    fn an_empty_stream_begins_and_ends() {
        let mut reader = StreamReader::new(Limits::BEFORE_LOGIN);
        let mut bytes = &b"<stream/>"[..];
        assert!(matches!(reader.next(&mut bytes), Ok(Some(XmlEvent::StreamStart(_)))));
        assert!(matches!(reader.next(&mut bytes), Ok(Some(XmlEvent::StreamEnd))));
    }

    #[test]
    fn acknowledgement_requests_are_the_same_however_the_bytes_are_split() {
        let request = "<r xmlns='urn:xmpp:sm:3'/>";
        let stream =
            format!("<s xmlns='x'>{request}<m>{request}</m> {}<m/></s>", request.replace('\'', "\""));
        let events = |size| {
            let mut reader = StreamReader::new(Limits::BEFORE_LOGIN);
            let mut events = Vec::new();
            for mut bytes in stream.as_bytes().chunks(size) {
                while let Some(event) = reader.next(&mut bytes).unwrap() {
                    events.push(format!("{event:?}"));
                }
            }
            events
        };
        assert_eq!(events(1).len(), 6);
        (2..=stream.len()).for_each(|size| assert_eq!(events(size), events(1), "{size}"));
    }
}
