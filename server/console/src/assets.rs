//! The style sheet, the script and the icon. They are part of the program.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, ETAG, IF_NONE_MATCH};
use hyper::{HeaderMap, Response, StatusCode};

use althing_admin::operations::console::hash_of;

use crate::router::with;

pub(crate) const STYLE_PATH: &str = "/console/style.css";
pub(crate) const SCRIPT_PATH: &str = "/console/script.js";
pub(crate) const ICON_PATH: &str = "/console/icon.svg";

const STYLE: &str = concat!(
    include_str!("../assets/vendor/pico.classless.min.css"),
    include_str!("../assets/vendor/uPlot.min.css"),
    include_str!("../assets/console.css"),
);
const SCRIPT: &str =
    concat!(include_str!("../assets/vendor/uPlot.iife.min.js"), include_str!("../assets/console.js"));
const ICON: &str = include_str!("../assets/icon.svg");

static TAG: LazyLock<String> =
    LazyLock::new(|| format!("\"{}\"", URL_SAFE_NO_PAD.encode(hash_of(&[STYLE, SCRIPT, ICON].concat()))));

/// `None` if the path is not that of an asset.
pub(crate) fn answer(path: &str, headers: &HeaderMap) -> Option<Response<Bytes>> {
    let (content, kind) = match path {
        STYLE_PATH => (STYLE, "text/css; charset=utf-8"),
        SCRIPT_PATH => (SCRIPT, "text/javascript; charset=utf-8"),
        ICON_PATH => (ICON, "image/svg+xml"),
        _ => return None,
    };
    let mut response = Response::new(Bytes::from_static(content.as_bytes()));
    if headers.get(IF_NONE_MATCH).is_some_and(|tag| tag == TAG.as_str()) {
        response = Response::default();
        *response.status_mut() = StatusCode::NOT_MODIFIED;
    }
    Some(with(with(with(response, CONTENT_TYPE, kind), ETAG, &TAG), CACHE_CONTROL, "no-cache"))
}
