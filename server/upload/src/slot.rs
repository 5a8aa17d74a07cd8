//! PURE: upload slots. The server signs what a client may upload, so each node can accept the file without a table of slots.
//!
//! The permission is both in the PUT URL and in the `Authorization` header, because some apps ignore the header. A reverse proxy may
//! log the URL's query, so it does not reveal the user, expires after five minutes, and cannot overwrite a stored file.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use data_encoding::HEXLOWER;
use minidom::Element;
use percent_encoding::percent_decode_str;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};

use althing_base::config::Upload as Settings;
use althing_base::runtime::percent;
use althing_cluster::wire;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::name;
use althing_storage::{MAX_UPLOAD_TEXT, Upload, UploadId};

use super::media_type;

/// The beginning of the path of all files.
pub const PATH: &str = "/upload/";

/// The time in which the upload has to begin. §8 recommends 300 s.
const SLOT_VALIDITY: Duration = Duration::from_mins(5);

/// The purpose of the key. The number changes with the fields of [`Slot`].
const KEY_PURPOSE: &[u8] = b"upload slots 1";
/// The same for the key that encrypts the slot in a URL.
const URL_KEY_PURPOSE: &[u8] = b"upload slots in URLs 1";

/// The beginning of the query parameter with a slot.
const SLOT_PARAMETER: &str = "slot=";

/// Maximum length of a file's ending that stays if the name is cut off.
const MAX_ENDING: usize = 16;

/// The request for a slot (§4).
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SlotRequest {
    name: String,
    pub(super) size: u64,
    media_type: Option<String>,
    expires: Option<Timestamp>,
    pub(super) is_lasting: bool,
}

/// The permission to upload a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Slot {
    /// The id of the file.
    pub(super) id: UploadId,
    /// The owner: a user, or the domain of a component.
    pub(super) user: BareJid,
    /// The name of the file.
    pub(super) name: String,
    /// The exact size in bytes.
    pub(super) size: u64,
    /// The media type, if the client has named one.
    pub(super) media_type: Option<String>,
    /// When the permission ends.
    pub(super) valid_until: Timestamp,
    /// When the file expires.
    pub(super) expires: Option<Timestamp>,
    /// See [`Upload::is_lasting`](althing_storage::Upload::is_lasting).
    pub(super) is_lasting: bool,
}

impl SlotRequest {
    /// Reads a request.
    ///
    /// # Errors
    /// The error for the client (§6).
    pub(super) fn read(request: &Element, settings: &Settings, now: Timestamp) -> Result<Self, StanzaError> {
        let bad = |text: &str| StanzaError::new(StanzaCondition::BadRequest, text);
        if !request.is("request", ns::UPLOAD) {
            return Err(bad("this service only supports slot requests"));
        }
        let name = request.attr("filename").filter(|name| !name.is_empty());
        let name = file_name(name.ok_or_else(|| bad("the attribute filename is missing"))?);
        let size = request.attr("size").and_then(|size| size.parse().ok()).filter(|size| *size > 0);
        let size = size.ok_or_else(|| bad("the attribute size has to be a number of bytes above 0"))?;
        let media_type = request.attr("content-type").filter(|kind| !kind.is_empty()).map(str::to_owned);
        if media_type.as_deref().is_some_and(|kind| !media_type::is_valid(kind)) {
            return Err(bad("the attribute content-type is not a media type"));
        }
        if size > settings.max_file_bytes {
            return Err(too_large(settings.max_file_bytes));
        }
        let (expires, is_lasting) = purpose(request, settings, now)?;
        Ok(SlotRequest { name, size, media_type, expires, is_lasting })
    }

    /// The slot for this request.
    pub(super) fn grant(self, id: UploadId, user: BareJid, now: Timestamp) -> Slot {
        let SlotRequest { name, size, media_type, expires, is_lasting } = self;
        Slot { id, user, name, size, media_type, valid_until: now.after(SLOT_VALIDITY), expires, is_lasting }
    }
}

/// When a file with the purpose of the request expires, and whether its user keeps it for long ("Upload purpose").
fn purpose(
    request: &Element,
    settings: &Settings,
    now: Timestamp,
) -> Result<(Option<Timestamp>, bool), StanzaError> {
    let usual = settings.expires(now);
    let Some(purpose) = request.children().find(|child| child.is_ns(ns::UPLOAD_PURPOSE)) else {
        return Ok((usual, false));
    };
    match purpose.name() {
        "message" => Ok((usual, false)),
        "ephemeral" => {
            let before = purpose.attr("expire-before").and_then(Timestamp::from_xep0082);
            let before = before.filter(|before| *before > now).ok_or_else(|| {
                StanzaError::new(StanzaCondition::BadRequest, "expire-before has to be a time in the future")
            })?;
            Ok((Some(usual.map_or(before, |usual| usual.min(before))), false))
        }
        "profile" | "permanent" if settings.lasting_bytes_per_user > 0 => Ok((None, true)),
        _ => {
            let text = "this service does not support the purpose";
            Err(StanzaError::new(StanzaCondition::FeatureNotImplemented, text))
        }
    }
}

/// The purposes that clients can name, for service discovery.
pub(super) fn purposes(settings: &Settings) -> impl Iterator<Item = String> {
    let lasting: &[&str] = if settings.lasting_bytes_per_user > 0 { &["profile", "permanent"] } else { &[] };
    let all = ["message", "ephemeral"].iter().chain(lasting);
    all.map(|purpose| format!("{}#{purpose}", ns::UPLOAD_PURPOSE))
}

/// §6: the file is larger than allowed.
fn too_large(limit: u64) -> StanzaError {
    let text = format!("File too large. The maximum file size is {limit} bytes");
    let limit = Element::builder("max-file-size", ns::UPLOAD).append(limit.to_string());
    let element = Element::builder("file-too-large", ns::UPLOAD).append(limit).build();
    StanzaError {
        application: Some(Box::new(element)),
        ..StanzaError::new(StanzaCondition::NotAcceptable, text)
    }
}

/// §6: the user has used up the quota. `at` is the time from which the file may fit.
pub(super) fn quota_reached(limit: u64, at: Option<Timestamp>) -> StanzaError {
    let text = format!("Quota reached. Your files may use {limit} bytes in total");
    let retry = |at: Timestamp| {
        Box::new(Element::builder("retry", ns::UPLOAD).set(name!("stamp"), at.to_xep0082()).build())
    };
    StanzaError { application: at.map(retry), ..StanzaError::new(StanzaCondition::ResourceConstraint, text) }
}

/// The name under which a file is stored. It keeps its ending, but has no characters with a meaning in paths.
pub fn file_name(text: &str) -> String {
    let replaced = |c: char| if c.is_control() || "/\\".contains(c) { '_' } else { c };
    let name: String = text.trim().chars().map(replaced).collect();
    // A path may not have such a segment (RFC 3986 §5.2.4).
    if name.chars().all(|c| c == '.') {
        return "file".to_owned();
    }
    if name.len() <= MAX_UPLOAD_TEXT {
        return name;
    }
    let ending = name.rfind('.').map_or("", |dot| &name[dot..]);
    let ending = if ending.len() <= MAX_ENDING { ending } else { "" };
    let stem = &name[..name.floor_char_boundary(MAX_UPLOAD_TEXT - ending.len())];
    format!("{stem}{ending}")
}

/// The path of a file.
pub(super) fn path(id: &UploadId, name: &str) -> String {
    format!("{PATH}{}/{}", id_text(id), percent::encode(name))
}

/// The text form of an id.
pub(super) fn id_text(id: &UploadId) -> String {
    HEXLOWER.encode(id)
}

/// The id and the name in the path of a file. `None` if it is the path of something else.
pub(super) fn read_path(path: &str) -> Option<(UploadId, String)> {
    let (id, name) = path.strip_prefix(PATH)?.split_once('/')?;
    let name = percent_decode_str(name).decode_utf8().ok()?;
    Some((read_id(id)?, name.into_owned()))
}

/// An id from its text form.
pub(super) fn read_id(text: &str) -> Option<UploadId> {
    HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
}

impl Slot {
    /// The record of the file, which is at `node`.
    pub(super) fn file(&self, node: u64, now: Timestamp) -> Upload {
        let Slot { size, expires, is_lasting, .. } = *self;
        let media_type = media_type::served(self.media_type.as_deref().unwrap_or(media_type::UNKNOWN));
        Upload { size, name: self.name.clone(), media_type, node, stored: now, expires, is_lasting }
    }
}

/// The keys that protect slots. All nodes of a cluster derive the same ones from their common secret.
pub(super) struct SlotKey {
    for_headers: hmac::Key,
    for_urls: hmac::Tag,
}

impl SlotKey {
    /// Derives the keys.
    pub(super) fn new(secret: &[u8; 32]) -> Self {
        let derive = |purpose| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), purpose);
        SlotKey {
            for_headers: hmac::Key::new(hmac::HMAC_SHA256, derive(KEY_PURPOSE).as_ref()),
            for_urls: derive(URL_KEY_PURPOSE),
        }
    }

    /// The signed slot, for the header `Authorization`.
    pub(super) fn sign(&self, slot: &Slot) -> String {
        // Encoding cannot fail for this type.
        let fields = wire::encode(slot).unwrap_or_default();
        let tag = hmac::sign(&self.for_headers, &fields);
        format!("Bearer {}.{}", URL_SAFE_NO_PAD.encode(&fields), URL_SAFE_NO_PAD.encode(tag))
    }

    /// Reads a signed slot. `None` if this server has not signed it.
    pub(super) fn verify(&self, authorization: &str) -> Option<Slot> {
        let (scheme, token) = authorization.split_once(' ')?;
        if !scheme.eq_ignore_ascii_case("bearer") {
            return None;
        }
        let (fields, tag) = token.trim().split_once('.')?;
        let fields = URL_SAFE_NO_PAD.decode(fields).ok()?;
        let tag = URL_SAFE_NO_PAD.decode(tag).ok()?;
        hmac::verify(&self.for_headers, &fields, &tag).ok()?;
        wire::decode(&fields).ok()
    }

    /// The slot as the query of its PUT URL. It is encrypted, so that the log of a reverse proxy does not show who owns a file.
    pub(super) fn seal(&self, slot: &Slot) -> Option<String> {
        let mut fields = wire::encode(slot).ok()?.to_vec();
        self.cipher()?.seal_in_place_append_tag(nonce(&slot.id)?, Aad::from(slot.id), &mut fields).ok()?;
        Some(format!("{SLOT_PARAMETER}{}", URL_SAFE_NO_PAD.encode(fields)))
    }

    /// Reads the slot in the query of a PUT URL. `None` if this server has not sealed it for the file `id`.
    pub(super) fn open(&self, id: &UploadId, query: &str) -> Option<Slot> {
        let sealed = query.split('&').find_map(|parameter| parameter.strip_prefix(SLOT_PARAMETER))?;
        let mut sealed = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        wire::decode(self.cipher()?.open_in_place(nonce(id)?, Aad::from(id), &mut sealed).ok()?).ok()
    }

    fn cipher(&self) -> Option<LessSafeKey> {
        UnboundKey::new(&CHACHA20_POLY1305, self.for_urls.as_ref()).ok().map(LessSafeKey::new)
    }
}

/// Each slot has a new random id, and is sealed once.
fn nonce(id: &UploadId) -> Option<Nonce> {
    Some(Nonce::assume_unique_for_key(*id.first_chunk::<NONCE_LEN>()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::from_millis(1_700_000_000_000);

    fn read(xml: &str) -> Result<SlotRequest, StanzaError> {
        let xml = format!("<request xmlns='urn:xmpp:http:upload:0' {xml}</request>");
        SlotRequest::read(&xml.parse().unwrap(), &settings(), NOW)
    }

    fn settings() -> Settings {
        Settings { expiry_days: Some(30), ..Settings::default() }
    }

    #[test]
    fn a_request_has_a_name_and_a_size() {
        let request = read("filename='très cool.jpg' size='23456' content-type='image/jpeg'>").unwrap();
        assert_eq!((request.name.as_str(), request.size), ("très cool.jpg", 23_456));
        assert_eq!(request.expires, settings().expires(NOW));
        for bad in ["size='1'>", "filename='' size='1'>", "filename='a'>", "filename='a' size='0'>"] {
            assert_eq!(read(bad).unwrap_err().condition, StanzaCondition::BadRequest, "{bad}");
        }
        for kind in ["image", "image/", "a/b\u{e9}", "a b/c"] {
            assert!(read(&format!("filename='a' size='1' content-type='{kind}'>")).is_err(), "{kind}");
        }
        assert!(read("filename='a' size='1' content-type='text/plain; charset=utf-8'>").is_ok());
        let large = read("filename='a' size='999999999999'>").unwrap_err();
        assert_eq!(large.condition, StanzaCondition::NotAcceptable);
        let told = large.application.unwrap();
        assert_eq!(told.get_child("max-file-size", ns::UPLOAD).unwrap().text(), "104857600");
    }

    #[test]
    fn the_purpose_decides_when_a_file_expires() {
        let purpose = |purpose: &str| {
            read(&format!("filename='a' size='1'><{purpose} xmlns='urn:xmpp:http:upload:purpose:0'/>"))
        };
        let usual = settings().expires(NOW);
        assert_eq!(purpose("message").unwrap().expires, usual);
        let permanent = purpose("permanent").unwrap();
        assert_eq!((permanent.expires, permanent.is_lasting), (None, true));
        let soon = NOW.after(Duration::from_secs(60));
        let ephemeral = |at: Timestamp| purpose(&format!("ephemeral expire-before='{}'", at.to_xep0082()));
        assert_eq!(ephemeral(soon).unwrap().expires, Some(soon));
        let late = NOW.after(Duration::from_secs(1_000_000_000));
        assert_eq!(ephemeral(late).unwrap().expires, usual);
        assert_eq!(ephemeral(NOW).unwrap_err().condition, StanzaCondition::BadRequest);
        assert_eq!(purpose("else").unwrap_err().condition, StanzaCondition::FeatureNotImplemented);
        let settings = Settings { lasting_bytes_per_user: 0, ..Settings::default() };
        assert_eq!(purposes(&settings).count(), 2);
        assert_eq!(purposes(&Settings::default()).count(), 4);
    }

    #[test]
    fn names_stand_in_paths() {
        for (given, name, written) in [
            ("très cool.jpg", "très cool.jpg", "tr%C3%A8s%20cool.jpg"),
            ("../../etc/passwd", ".._.._etc_passwd", ".._.._etc_passwd"),
            ("..", "file", "file"),
            (" ", "file", "file"),
            ("a?b#c%2F\n.txt", "a?b#c%2F_.txt", "a%3Fb%23c%252F_.txt"),
        ] {
            assert_eq!(file_name(given), name);
            let path = path(&[0xab; 16], name);
            assert_eq!(path, format!("/upload/{}/{written}", "ab".repeat(16)));
            assert_eq!(read_path(&path), Some(([0xab; 16], name.to_owned())));
        }
        let long = file_name(&format!("{}.tar.gz", "ü".repeat(400)));
        assert!(long.len() <= MAX_UPLOAD_TEXT && long.ends_with("ü.gz"), "{long}");
        let id = "ab".repeat(16);
        for bad in
            [format!("/upload/{id}"), format!("/upload/{}/a", id.to_uppercase()), "/upload/ab/a".into()]
        {
            assert_eq!(read_path(&bad), None, "{bad}");
        }
        assert_eq!(read_path(&format!("/upload/{id}/%ff")), None);
    }

    #[test]
    fn only_the_server_can_sign() {
        let key = SlotKey::new(&[1; 32]);
        let user = BareJid::new("juliet@capulet.lit").unwrap();
        let slot = read("filename='a' size='1'>").unwrap().grant([3; 16], user, NOW);
        let token = key.sign(&slot);
        assert_eq!(key.verify(&token).as_ref(), Some(&slot));
        assert_eq!(SlotKey::new(&[2; 32]).verify(&token), None);
        let larger = SlotKey::new(&[2; 32]).sign(&Slot { size: 2, ..slot });
        let (_, tag) = token.split_once('.').unwrap();
        let (fields, _) = larger.split_once('.').unwrap();
        for forged in
            [format!("{fields}.{tag}"), token.replace("Bearer", "Basic"), "Bearer".into(), String::new()]
        {
            assert_eq!(key.verify(&forged), None, "{forged}");
        }
        assert!(token.is_ascii() && !token.contains('\n'));
    }

    #[test]
    fn the_query_is_valid_for_one_file_and_hides_its_owner() {
        let key = SlotKey::new(&[1; 32]);
        let user = BareJid::new("juliet@capulet.lit").unwrap();
        let slot = read("filename='a' size='1'>").unwrap().grant([3; 16], user, NOW);
        let query = key.seal(&slot).unwrap();
        assert_eq!(key.open(&slot.id, &format!("retry=1&{query}")).as_ref(), Some(&slot));
        assert_eq!(key.open(&[4; 16], &query), None);
        assert_eq!(SlotKey::new(&[2; 32]).open(&slot.id, &query), None);
        for length in 0..query.len() {
            assert_eq!(key.open(&slot.id, &query[..length]), None);
        }
        let bytes = URL_SAFE_NO_PAD.decode(query.strip_prefix(SLOT_PARAMETER).unwrap()).unwrap();
        assert!(!String::from_utf8_lossy(&bytes).contains("juliet"));
    }
}
