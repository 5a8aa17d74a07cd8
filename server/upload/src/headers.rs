//! PURE: the headers with which files are sent. Strangers decide what is in a file, so a browser must never run it.

use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::{
    ACCEPT_RANGES, CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG,
    HeaderName, HeaderValue, X_CONTENT_TYPE_OPTIONS,
};

use althing_base::runtime::percent;
use althing_proto::time::Timestamp;
use althing_storage::{Upload, UploadId};

use super::media_type::{self, is_shown};
use super::slot::id_text;

/// Nothing in a file may run or load anything else ("Security Considerations"). Browsers can still show a picture or a film.
const POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; img-src 'self'; media-src 'self'; frame-ancestors 'none'; sandbox",
);

/// Web clients of other sites can show the files.
const RESOURCE_POLICY: HeaderName = HeaderName::from_static("cross-origin-resource-policy");

/// How long others may keep a copy. After that, they ask whether the file still exists.
const MAX_AGE: Duration = Duration::from_hours(24);

/// The entity tag. The content of a file never changes, so it consists of the id.
pub(super) fn etag(id: &UploadId) -> String {
    format!("\"{}\"", id_text(id))
}

/// The header `Content-Disposition`: whether a browser shows the file, and its name (RFC 6266 §4).
pub(super) fn disposition(file: &Upload) -> String {
    let disposition = if is_shown(&file.media_type) { "inline" } else { "attachment" };
    format!("{disposition}; filename*=UTF-8''{}", percent::encode(&file.name))
}

/// The headers of a file.
pub(super) fn of_file(id: &UploadId, file: &Upload, now: Timestamp) -> HeaderMap {
    let mut headers = HeaderMap::new();
    let text =
        |text: &str| HeaderValue::from_str(text).unwrap_or(HeaderValue::from_static(media_type::UNKNOWN));
    // A record can have the type as the client has named it.
    headers.insert(CONTENT_TYPE, text(&media_type::served(&file.media_type)));
    headers.insert(CONTENT_DISPOSITION, text(&disposition(file)));
    headers.insert(CONTENT_SECURITY_POLICY, POLICY);
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert(RESOURCE_POLICY, HeaderValue::from_static("cross-origin"));
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(ETAG, text(&etag(id)));
    let age = file.expires.map_or(MAX_AGE, |expires| expires.since(now).min(MAX_AGE));
    headers.insert(CACHE_CONTROL, text(&format!("private, max-age={}", age.as_secs())));
    headers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(media_type: &str, expires: Option<u64>) -> HeaderMap {
        let file = Upload {
            size: 1,
            name: "très \"cool\".html".to_owned(),
            media_type: media_type.to_owned(),
            node: 1,
            stored: Timestamp::from_millis(0),
            expires: expires.map(Timestamp::from_millis),
            is_lasting: false,
        };
        of_file(&[0xab; 16], &file, Timestamp::from_millis(0))
    }

    #[test]
    fn browsers_show_pictures_and_run_nothing() {
        for (media_type, disposition) in [
            ("image/jpeg", "inline"),
            ("IMAGE/PNG", "inline"),
            ("video/mp4; codecs=\"avc1\"", "inline"),
            ("audio/ogg", "inline"),
            ("image/svg+xml", "attachment"),
            ("video/x+xml", "attachment"),
            ("audio/X+XML", "attachment"),
            ("text/html", "attachment"),
            ("application/pdf", "attachment"),
            ("text/html; x=image/png", "attachment"),
        ] {
            let headers = headers(media_type, None);
            let expected = format!("{disposition}; filename*=UTF-8''tr%C3%A8s%20%22cool%22.html");
            assert_eq!(headers[CONTENT_DISPOSITION], expected, "{media_type}");
            assert_eq!(headers[X_CONTENT_TYPE_OPTIONS], "nosniff");
            assert!(headers[CONTENT_SECURITY_POLICY].to_str().unwrap().starts_with("default-src 'none';"));
        }
    }

    #[test]
    fn a_stored_list_of_types_is_not_sent() {
        assert_eq!(headers("image/gif;a=b,text/html", None)[CONTENT_TYPE], "image/gif");
    }

    #[test]
    fn copies_do_not_outlive_the_file() {
        assert_eq!(headers("a/b", None)[CACHE_CONTROL], "private, max-age=86400");
        assert_eq!(headers("a/b", Some(5_000))[CACHE_CONTROL], "private, max-age=5");
    }
}
