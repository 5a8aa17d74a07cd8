//! PURE. URLs in the configuration and in `Origin` headers.
//!
//! A parsed URL is only inspected. Links, redirects and requests use the text as the operator wrote it.

use hyper::Uri;
use url::{Position, Url};

use althing_proto::host::is_loopback_host;

/// The allowed values of a setting that [`is_web_url`] checks.
pub(super) const WEB_URL: &str = "http:// or https://, a host and a path, without a user name or password";

/// Parses a URL with one of `schemes`, a host and a valid port.
pub(super) fn parse(text: &str, schemes: &[&str]) -> Option<Url> {
    let url = Url::parse(text).ok()?;
    // The parser also accepts `HTTPS:host` and `https:///host`.
    let has_exact_start =
        text.strip_prefix(&url[..Position::BeforeUsername]).is_some_and(|rest| !rest.starts_with('/'));
    (has_exact_start && schemes.contains(&url.scheme()) && url.has_host() && url.port() != Some(0))
        .then_some(url)
}

/// As [`parse`], for a URL that the server connects to. The HTTP client must accept it too, and it has no password that a log could show.
pub(super) fn parse_endpoint(text: &str, schemes: &[&str]) -> Option<Url> {
    let uri: Uri = text.parse().ok()?;
    if uri.authority()?.as_str().contains('@') { None } else { parse(text, schemes) }
}

/// Whether the server can send HTTP requests to this URL.
pub fn is_web_url(text: &str) -> bool {
    parse_endpoint(text, &["http", "https"]).is_some()
}

/// Whether the server can append a path to this HTTP URL, and use the result in links without escaping it.
pub(super) fn is_prefix(text: &str) -> bool {
    is_web_url(text) && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._:/[]".contains(c))
}

/// Whether this is a prefix of links without a path. Without TLS, it must lead to the local machine.
pub(super) fn is_base(text: &str) -> bool {
    let has_no_path = Url::parse(text.trim_end_matches('/')).is_ok_and(|url| url.path() == "/");
    is_prefix(text) && has_no_path && !is_exposed(text)
}

/// Whether a URL leads to another machine without TLS.
pub(super) fn is_exposed(text: &str) -> bool {
    Url::parse(text).is_ok_and(|url| {
        matches!(url.scheme(), "http" | "ldap") && !url.host_str().is_some_and(is_loopback_host)
    })
}

/// The host of a URL. For HTTP and WebSocket, it is in lower case and in A-labels. An IPv6 address keeps its brackets.
pub fn url_host(text: &str) -> Option<String> {
    Url::parse(text).ok()?.host_str().map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_is_allowed_only_on_loopback() {
        for url in ["http://localhost", "http://127.0.0.2:5282/", "http://[::1]", "http://[::1]:5282"] {
            assert!(is_base(url) && !is_exposed(url), "{url}");
        }
        for url in [
            "http://127.example.org",
            "http://127.0.0.1.example.org:5282",
            "http://localhost.example.org",
            "http://localhost:80@example.org",
            "http://[2001:db8::1]",
        ] {
            assert!(!is_base(url) && is_exposed(url), "{url}");
        }
        assert!(!is_exposed("http://localhost?next=/a"));
    }

    #[test]
    fn ldap_needs_tls_beyond_loopback() {
        for url in ["ldap://localhost", "ldap://127.0.0.1:389", "ldap://[::1]/", "ldaps://example.org"] {
            assert!(parse_endpoint(url, &["ldap", "ldaps"]).is_some() && !is_exposed(url), "{url}");
        }
        assert!(is_exposed("ldap://127.example.org"));
    }

    #[test]
    fn a_url_that_only_a_browser_would_repair_is_refused() {
        for url in [
            "https:example.org",
            "https:///example.org",
            "HTTPS://example.org",
            " https://example.org",
            "https://example.org/a b",
            "http://localhost\\@example.org",
        ] {
            assert!(!is_web_url(url), "{url}");
        }
    }

    #[test]
    fn an_endpoint_has_a_valid_port_and_no_password() {
        assert!(is_web_url("https://Example.org:8443/a@b?c"));
        for url in ["https://example.org:0", "https://example.org:84433", "https://ann:secret@example.org"] {
            assert!(!is_web_url(url), "{url}");
        }
    }

    #[test]
    fn a_host_has_the_form_that_browsers_send() {
        assert!(parse("wss://Bücher.example/ws", &["wss"]).is_some());
        assert_eq!(url_host("wss://Bücher.example:8443?a").unwrap(), "xn--bcher-kva.example");
        assert_eq!(url_host("https://[0::1]:8443").unwrap(), "[::1]");
        assert_eq!(url_host("capacitor://localhost").unwrap(), "localhost");
        assert_eq!(url_host("null"), None);
    }
}
