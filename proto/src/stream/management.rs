//! Stream management (XEP-0198): counters for stanzas, and the elements of the protocol.

use std::fmt;

use compact_str::ToCompactString as _;
use minidom::Element;
use serde::{Deserialize, Serialize};

use crate::ns;
use crate::stanza::StanzaCondition;
use crate::xml::build::{BuilderExt as _, ElementExt as _};
use crate::xml::name;
use crate::xml::writer::{write_attribute, write_element};

/// Maximum length of an SM-ID. §5 does not allow longer ones.
pub(crate) const MAX_PREVID: usize = 4_000;

/// A number of stanzas. After 2^32-1 it continues with zero (§4).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash, Serialize, Deserialize)]
pub struct Count(pub u32);

impl Count {
    /// The number after one more stanza.
    pub const fn next(self) -> Count {
        self.plus(1)
    }

    /// The number after `stanzas` more stanzas.
    pub const fn plus(self, stanzas: u32) -> Count {
        Count(self.0.wrapping_add(stanzas))
    }

    /// The number of stanzas from `earlier` to this count. `None` if the distance is 2^31 or more, which means that
    /// this count is before `earlier`.
    pub const fn since(self, earlier: Count) -> Option<u32> {
        let stanzas = self.0.wrapping_sub(earlier.0);
        if stanzas < 1 << 31 { Some(stanzas) } else { None }
    }
}

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// An element of stream management from a client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// §3: `<enable/>`.
    Enable {
        /// Whether the client wants to be able to resume the stream.
        resume: bool,
        /// The maximum time for this in seconds.
        max: Option<u64>,
    },
    /// §5: `<resume/>`.
    Resume {
        /// The SM-ID of the earlier stream.
        previd: String,
        /// The number of the server's stanzas that the client has handled.
        handled: Count,
    },
    /// §4: `<r/>`.
    Ask,
    /// §4: `<a/>`.
    Answer {
        /// The number of the server's stanzas that the client has handled.
        handled: Count,
    },
}

/// An element of stream management that violates the schema (§13) or must not be sent by clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Malformed;

impl Request {
    /// Parses an element; `None` if it has another namespace.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(element: &Element) -> Option<Result<Request, Malformed>> {
        element.is_ns(ns::STREAM_MANAGEMENT).then(|| Request::read_own(element).ok_or(Malformed))
    }

    fn read_own(element: &Element) -> Option<Request> {
        let handled = || element.attr("h")?.trim().parse().ok().map(Count);
        Some(match element.name() {
            "enable" => Request::Enable {
                resume: match element.attr("resume").map(str::trim) {
                    None | Some("false" | "0") => false,
                    Some("true" | "1") => true,
                    Some(_) => return None,
                },
                max: element.attr("max").map(|max| positive(max.trim()).ok_or(())).transpose().ok()?,
            },
            "resume" => {
                let previd = element.attr("previd").filter(|previd| previd.len() <= MAX_PREVID)?;
                Request::Resume { previd: previd.to_owned(), handled: handled()? }
            }
            "r" => Request::Ask,
            "a" => Request::Answer { handled: handled()? },
            _ => return None,
        })
    }
}

/// Parses an `xs:positiveInteger`, which has no maximum. Values that do not fit into the type become the maximum.
fn positive(text: &str) -> Option<u64> {
    let digits = text.trim_prefix('+');
    let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
    is_number.then(|| digits.parse().unwrap_or(u64::MAX)).filter(|number| *number > 0)
}

/// The beginning of a start tag in the namespace of stream management.
fn begin(name: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(MAX_ANSWER.len());
    out.push(b'<');
    out.extend_from_slice(name.as_bytes());
    write_attribute("xmlns", ns::STREAM_MANAGEMENT, &mut out);
    out
}

fn end(mut out: Vec<u8>) -> Vec<u8> {
    out.extend_from_slice(b"/>");
    out
}

/// `<enabled/>` (§3). If the stream can be resumed, `resumable` has its SM-ID and the time for this in seconds.
pub fn enabled(resumable: Option<(&str, u64)>) -> Vec<u8> {
    let mut out = begin("enabled");
    if let Some((id, max)) = resumable {
        write_attribute("id", id, &mut out);
        write_attribute("resume", "true", &mut out);
        write_attribute("max", &max.to_string(), &mut out);
    }
    end(out)
}

/// [`enabled`] as an element, for the answer to a bind (§9.1).
pub fn enabled_element(resumable: Option<(&str, u64)>) -> Element {
    let mut enabled = Element::builder("enabled", ns::STREAM_MANAGEMENT);
    if let Some((id, max)) = resumable {
        enabled =
            enabled.set(name!("id"), id).set(name!("resume"), "true").set(name!("max"), max.to_string());
    }
    enabled.build()
}

/// `<r/>` (§4).
pub fn ask() -> Vec<u8> {
    end(begin("r"))
}

/// The longest [`answer`].
pub const MAX_ANSWER: &[u8] = b"<a xmlns='urn:xmpp:sm:3' h='4294967295'/>";

/// `<a/>` (§4).
pub fn answer(handled: Count) -> Vec<u8> {
    let mut out = begin("a");
    write_attribute("h", &handled.0.to_compact_string(), &mut out);
    end(out)
}

/// `<resumed/>` (§5).
pub fn resumed(previd: &str, handled: Count) -> Element {
    Element::builder("resumed", ns::STREAM_MANAGEMENT)
        .set(name!("previd"), previd)
        .set(name!("h"), handled.to_string())
        .build()
}

/// `<failed/>` (§6), with the number of handled stanzas of the earlier stream if it is known (§5).
pub fn failed(condition: StanzaCondition, handled: Option<Count>) -> Element {
    let mut failed = Element::builder("failed", ns::STREAM_MANAGEMENT);
    if let Some(handled) = handled {
        failed = failed.set(name!("h"), handled.to_string());
    }
    failed.append(Element::bare(condition.name(), ns::STANZA_ERRORS)).build()
}

/// The serialized form of [`failed`].
pub fn failed_bytes(condition: StanzaCondition) -> Vec<u8> {
    let mut out = Vec::new();
    write_element(&failed(condition, None), ns::CLIENT, &mut out);
    out
}

/// The error of a peer that acknowledges more stanzas than it was sent (§6). It ends the stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TooHigh {
    /// The number of stanzas that the peer acknowledges.
    pub handled: Count,
    /// The number of stanzas that it was sent.
    pub sent: Count,
}

impl TooHigh {
    /// The additional condition in the stream error, next to `undefined-condition`.
    pub fn to_element(self) -> Element {
        Element::builder("handled-count-too-high", ns::STREAM_MANAGEMENT)
            .set(name!("h"), self.handled.to_string())
            .set(name!("send-count"), self.sent.to_string())
            .build()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(xml: &str) -> Option<Result<Request, Malformed>> {
        Request::read(&xml.replace("/>", " xmlns='urn:xmpp:sm:3'/>").parse().unwrap())
    }

    #[test]
    fn counts_go_round() {
        let last = Count(u32::MAX);
        assert_eq!(last.next(), Count(0));
        assert_eq!(Count(3).since(last), Some(4));
        assert_eq!(last.since(Count(3)), None);
        assert_eq!(last.since(last), Some(0));
    }

    #[test]
    fn what_a_client_says_is_read() {
        let enable = |resume, max| Some(Ok(Request::Enable { resume, max }));
        assert_eq!(read("<enable/>"), enable(false, None));
        assert_eq!(read("<enable resume='1' max='300'/>"), enable(true, Some(300)));
        assert_eq!(read("<enable resume='0' max='99999999999999999999'/>"), enable(false, Some(u64::MAX)));
        assert_eq!(read("<r/>"), Some(Ok(Request::Ask)));
        assert_eq!(read("<a h='4294967295'/>"), Some(Ok(Request::Answer { handled: Count(u32::MAX) })));
        let resume = Request::Resume { previd: "x".to_owned(), handled: Count(0) };
        assert_eq!(read("<resume previd='x' h='0'/>"), Some(Ok(resume)));
        assert_eq!(Request::read(&"<r xmlns='urn:xmpp:sm:2'/>".parse().unwrap()), None);
    }

    #[test]
    fn what_breaks_the_schema_is_malformed() {
        let long = format!("<resume h='1' previd='{}'/>", "x".repeat(MAX_PREVID + 1));
        for xml in [
            "<a/>",
            "<a h='-1'/>",
            "<a h='4294967296'/>",
            "<a h=''/>",
            "<enable resume='yes'/>",
            "<enable max='0'/>",
            "<enable max='-3'/>",
            "<resume h='1'/>",
            "<resume previd='x'/>",
            "<enabled/>",
            &long,
        ] {
            assert_eq!(read(xml), Some(Err(Malformed)), "{xml}");
        }
    }

    #[test]
    fn ours_are_as_the_schema_says() {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        assert_eq!(text(enabled(None)), "<enabled xmlns='urn:xmpp:sm:3'/>");
        assert_eq!(
            text(enabled(Some(("i'd", 600)))),
            "<enabled xmlns='urn:xmpp:sm:3' id='i&apos;d' resume='true' max='600'/>"
        );
        assert_eq!(text(ask()), "<r xmlns='urn:xmpp:sm:3'/>");
        assert_eq!(text(answer(Count(7))), "<a xmlns='urn:xmpp:sm:3' h='7'/>");
        let bytes = text(failed_bytes(StanzaCondition::UnexpectedRequest));
        assert_eq!(
            bytes,
            "<failed xmlns='urn:xmpp:sm:3'><unexpected-request \
             xmlns='urn:ietf:params:xml:ns:xmpp-stanzas'/></failed>"
        );
    }
}
