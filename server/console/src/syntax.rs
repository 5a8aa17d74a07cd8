//! PURE: the syntax of a request: query, form, cookie and origin. A fuzz target includes this file, so it uses nothing of the crate.

use hyper::HeaderMap;
use hyper::header::COOKIE;

pub(crate) const COOKIE_NAME: &str = "althing-console";
/// Browsers accept this cookie only by HTTPS.
pub(crate) const SECURE_COOKIE_NAME: &str = "__Secure-althing-console";

/// The fields of a query or a form.
#[derive(Clone)]
pub(crate) struct Fields(pub(crate) Vec<(String, String)>);

impl Fields {
    pub(crate) fn parse(text: &[u8]) -> Self {
        Fields(form_urlencoded::parse(text).into_owned().collect())
    }

    /// The first value; empty if there is none.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(own, _)| own == name).map_or("", |(_, value)| value)
    }

    /// All values with this name.
    pub(crate) fn all(&self, name: &str) -> Vec<&str> {
        self.0.iter().filter(|(own, _)| own == name).map(|(_, value)| value.as_str()).collect()
    }
}

/// Appends fields to the query of `path`.
pub(crate) fn url(path: &str, fields: &[(&str, &str)]) -> String {
    let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    match (query.is_empty(), path.contains('?')) {
        (true, _) => path.to_owned(),
        (false, true) => format!("{path}&{query}"),
        (false, false) => format!("{path}?{query}"),
    }
}

/// The names and values of a request's cookies.
pub(crate) fn cookies(headers: &HeaderMap) -> impl Iterator<Item = (&str, &str)> {
    let cookies = headers.get_all(COOKIE).iter().flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
    // Each is decoded by itself: the cookies of other applications on the host need not be in UTF-8.
    cookies.filter_map(|cookie| std::str::from_utf8(cookie).ok()?.trim().split_once('='))
}

/// The secret of a request. A second cookie with the same name comes from another port or domain, so neither counts.
pub(crate) fn secret(headers: &HeaderMap) -> Option<&str> {
    let named = |name: &str| -> Vec<&str> {
        cookies(headers).filter(|(own, _)| *own == name).map(|(_, value)| value).collect()
    };
    match (named(SECURE_COOKIE_NAME).as_slice(), named(COOKIE_NAME).as_slice()) {
        ([secret], _) | ([], [secret]) => Some(*secret),
        _ => None,
    }
}

/// The first value of a header field; empty if it is not in ASCII.
pub(crate) fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or_default())
}

/// Whether a form comes from a page of the console. This also protects the login, which has no token yet. A request without
/// either field is not a browser's.
pub(crate) fn is_same_origin(headers: &HeaderMap, authority: Option<&str>) -> bool {
    match (text(headers, "sec-fetch-site"), text(headers, "origin")) {
        (Some(site), _) => site == "same-origin",
        (None, Some(origin)) => origin
            .split_once("://")
            .is_some_and(|(_, host)| Some(host) == authority.or(text(headers, "host"))),
        (None, None) => true,
    }
}
