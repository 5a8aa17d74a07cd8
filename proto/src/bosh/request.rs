//! Reads the `<body/>` of a request (XEP-0124 §6, XEP-0206 §2).

use minidom::Element;

use super::answer::{Condition, Refusal};
use crate::ns;
use crate::stanza::skipped;
use crate::xml::build::ElementExt as _;
use crate::xml::error::LimitExceeded;
use crate::xml::limits::Limits;
use crate::xml::reader::{StreamReader, XmlEvent};
use crate::xml::writer::write_element;

/// §14.1.
const MAX_RID: u64 = (1 << 53) - 1;

/// How many times the maximum size of a request may be written for it, including stanzas that are then skipped. This is enough
/// for one stanza in which every character is escaped.
const MAX_WRITTEN_FACTOR: usize = 4;

/// The maximum size of a request in bytes, for a stream with these limits. Clients put all stanzas that wait into one request.
pub fn max_request_bytes(limits: Limits) -> usize {
    limits.stanza_bytes.saturating_mul(2).max(64 * 1024)
}

/// The attributes of a request.
#[derive(Clone, PartialEq, Eq)]
pub struct Head {
    /// The session; `None` in the request that creates it.
    pub sid: Option<String>,
    pub(super) rid: u64,
    pub(super) ack: Option<u64>,
    /// `type='terminate'` (§13).
    pub(super) terminates: bool,
    /// `pause` (§10).
    pub(super) pauses: bool,
    /// `xmpp:restart` (XEP-0206 §5).
    pub(super) restarts: bool,
    pub(super) wait: Option<u64>,
    pub(super) hold: Option<u64>,
    /// The major and the minor number of `ver`.
    pub(super) version: Option<(u64, u64)>,
    pub(super) to: Option<String>,
    pub(super) from: Option<String>,
    pub(super) lang: Option<String>,
}

impl Head {
    /// Reads the start tag of a request, and nothing after it.
    ///
    /// # Errors
    /// The tag is malformed or too large.
    pub fn read(mut request: &[u8]) -> Result<Head, Refusal> {
        let body = root(&mut reader(Limits::BEFORE_LOGIN), &mut request)?;
        let text = |name: &str| body.attr(name).map(str::to_owned);
        let rid = number(&body, "rid")?.filter(|rid| *rid <= MAX_RID);
        Ok(Head {
            sid: text("sid"),
            rid: rid.ok_or_else(|| bad_request("rid is missing or above 9007199254740991"))?,
            ack: number(&body, "ack")?,
            terminates: body.attr("type") == Some("terminate"),
            pauses: number(&body, "pause")?.is_some(),
            restarts: matches!(body.attr_ns(ns::XMPP_OVER_BOSH, "restart"), Some("true" | "1")),
            wait: number(&body, "wait")?,
            hold: number(&body, "hold")?,
            version: body.attr("ver").map(version).transpose()?,
            to: text("to"),
            from: text("from"),
            lang: body.lang().map(str::to_owned),
        })
    }
}

// Does not show the sid, because whoever has it can use the session.
impl std::fmt::Debug for Head {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Head").field("rid", &self.rid).finish_non_exhaustive()
    }
}

/// The elements of a request, serialized for a client stream. With `may_skip`, a stub replaces a stanza that exceeds a limit.
///
/// # Errors
/// The request is malformed or exceeds a limit. Then none of its elements count.
pub(super) fn payload(mut request: &[u8], limits: Limits, may_skip: bool) -> Result<Vec<u8>, Refusal> {
    let max_bytes = max_request_bytes(limits);
    let too_large =
        || Refusal::new(Condition::PolicyViolation, format!("a request may have at most {max_bytes} bytes"));
    if request.len() > max_bytes {
        return Err(too_large());
    }

    let mut reader = reader(limits);
    let mut payload = Vec::new();
    root(&mut reader, &mut request)?;
    reader.set_skipping(may_skip);
    let mut discarded = 0;

    loop {
        let unread = request.len();
        match reader.next(&mut request)? {
            Some(XmlEvent::Element(element)) => {
                let start = payload.len();
                write_element(&element, ns::CLIENT, &mut payload);
                // The stream applies its limit to the written form.
                let has_outgrown = may_skip && payload.len() - start > limits.stanza_bytes;
                let outgrown = has_outgrown.then_some(LimitExceeded::StanzaBytes(limits.stanza_bytes));
                if let Some(limit) = reader.take_exceeded().or(outgrown) {
                    discarded += payload.len() - start;
                    payload.truncate(start);
                    write_element(&skipped::stub(element, limit)?, ns::CLIENT, &mut payload);
                    // As whitespace, the skipped bytes still count for the account's rate limit.
                    payload.resize(payload.len().max(start + unread - request.len()), b' ');
                }
            }
            Some(XmlEvent::StreamEnd) => break,
            Some(XmlEvent::StreamStart(_)) | None => return Err(bad_request("<body/> has no end")),
        }
        // An element grows when it is written, if its parts use a prefix that was declared once.
        if payload.len() > max_bytes
            || payload.len() + discarded > max_bytes.saturating_mul(MAX_WRITTEN_FACTOR)
        {
            return Err(too_large());
        }
    }

    // Anything but whitespace after the end is an error.
    reader.next(&mut request)?;
    Ok(payload)
}

/// XEP-0206 §2: many clients leave their stanzas in the namespace of `<body/>`.
fn reader(limits: Limits) -> StreamReader {
    StreamReader::wrapper(limits).with_content(ns::BOSH)
}

fn root(reader: &mut StreamReader, request: &mut &[u8]) -> Result<Element, Refusal> {
    match reader.next(request)? {
        Some(XmlEvent::Element(body)) if body.is("body", ns::BOSH) => Ok(body),
        _ => Err(bad_request(format!("a request must be one element <body xmlns='{}'/>", ns::BOSH))),
    }
}

fn number(body: &Element, name: &str) -> Result<Option<u64>, Refusal> {
    let parse = |text: &str| text.parse::<u64>().map_err(|_| bad_request(format!("{name} is not a number")));
    body.attr(name).map(parse).transpose()
}

fn version(text: &str) -> Result<(u64, u64), Refusal> {
    let numbers =
        text.split_once('.').and_then(|(major, minor)| Some((major.parse().ok()?, minor.parse().ok()?)));
    numbers.ok_or_else(|| bad_request("ver is not of the form 1.11"))
}

fn bad_request(text: impl Into<String>) -> Refusal {
    Refusal::new(Condition::BadRequest, text)
}
