//! PURE: the proxy for an outgoing request, according to `HTTPS_PROXY`, `HTTP_PROXY` and `NO_PROXY`.

use hyper::Uri;
use hyper::http::uri::Authority;
use hyper_util::client::proxy::matcher::{Intercept, Matcher};

/// Requests to these hosts are unencrypted because they stay on the machine, and can carry passwords.
const LOCAL_HOSTS: &str = "localhost,127.0.0.1,::1,169.254.0.0/16";

/// The proxy setting for one URL scheme.
pub(super) struct ProxySetting {
    /// `None` if the variable is invalid. Requests then fail instead of bypassing the proxy.
    proxy: Option<Intercept>,
    /// Matches the URLs that need the proxy.
    scope: Matcher,
}

impl ProxySetting {
    /// Reads the variables for `scheme`. As in curl, lower case takes precedence. `None` if no proxy is set.
    pub(super) fn read(scheme: &str, environment: impl Fn(&str) -> Option<String>) -> Option<Self> {
        let value = |name: &str| environment(name).filter(|value| !value.trim().is_empty());
        let variable = |name: &str| value(name).or_else(|| value(&name.to_ascii_uppercase()));
        let url = variable(&format!("{scheme}_proxy"))?;
        let proxy =
            Matcher::builder().all(url.trim()).build_lossy().intercept(&Uri::from_static("http://any"));
        // After an unescaped `@`, `/` or `#`, a part of the credentials would be taken for the host.
        let is_host =
            |host: &Authority| url.rsplit_once('@').is_none_or(|(_, end)| end.starts_with(host.as_str()));
        let proxy = proxy.filter(|proxy| {
            matches!(proxy.uri().scheme_str(), Some("http" | "https"))
                && proxy.uri().authority().is_some_and(is_host)
        });
        let listed = variable("no_proxy").unwrap_or_default();
        let exceptions =
            listed.split([',', ' ', '\n']).map(exception).chain((scheme == "http").then_some(LOCAL_HOSTS));
        let scope = Matcher::builder().all("any").no(Vec::from_iter(exceptions).join(",")).build_lossy();
        Some(ProxySetting { proxy, scope })
    }

    /// The proxy for `url`, or `None` for a direct connection.
    pub(super) fn select(&self, url: &Uri) -> Result<Option<&Intercept>, InvalidProxy> {
        self.scope.intercept(url).map(|_| self.proxy.as_ref().ok_or(InvalidProxy)).transpose()
    }
}

/// The text does not quote the value, which may contain a password.
#[derive(Debug, thiserror::Error)]
#[error(
    "HTTPS_PROXY and HTTP_PROXY must have the form http://[USER:PASSWORD@]HOST:PORT, with percent-encoded credentials"
)]
pub(super) struct InvalidProxy;

/// Rewrites common forms of a `NO_PROXY` entry that the matcher would ignore.
fn exception(entry: &str) -> &str {
    let host = match entry.rsplit_once(':') {
        _ if entry == "*" => return "*,0.0.0.0/0,::/0",
        Some((host, _port)) if host.ends_with(']') || !host.contains(':') => host,
        _ => entry,
    };
    host.trim_matches(['*', '[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(url: &'static str, variables: &[(&str, &str)]) -> String {
        let url = Uri::from_static(url);
        let environment =
            |name: &str| variables.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
        let setting = ProxySetting::read(url.scheme_str().unwrap(), environment);
        match setting.as_ref().map_or(Ok(None), |setting| setting.select(&url)) {
            Ok(proxy) => proxy.map_or("direct".to_owned(), |proxy| proxy.uri().to_string()),
            Err(InvalidProxy) => "invalid".to_owned(),
        }
    }

    #[test]
    fn no_proxy_takes_the_forms_of_other_tools() {
        let is_direct =
            |url, list| route(url, &[("HTTPS_PROXY", "proxy.test:1"), ("NO_PROXY", list)]) == "direct";
        for list in
            ["*", "b.test", ".b.test", "*.b.test", "A.B.test", "x, b.test,", "x b.test", "a.b.test:443"]
        {
            assert!(is_direct("https://a.b.test", list), "{list}");
        }
        for list in ["*", "2001:db8::1", "[2001:db8::1]", "[2001:db8::1]:443", "2001:db8::/32"] {
            assert!(is_direct("https://[2001:db8::1]", list), "{list}");
        }
        for list in ["", ",", "b.test", "*.b.test", "ab", "192.0.2.0/24"] {
            assert!(!is_direct("https://ab.test", list), "{list}");
        }
    }

    #[test]
    fn each_scheme_has_its_own_variable_and_local_plaintext_stays_local() {
        let variables = [("HTTP_PROXY", "upper.test:1"), ("http_proxy", "lower.test:1")];
        assert_eq!(route("http://a.test", &variables), "http://lower.test:1/");
        for url in ["https://a.test", "http://localhost:81", "http://127.0.0.1", "http://[::1]"] {
            assert_eq!(route(url, &variables), "direct", "{url}");
        }
    }

    #[test]
    fn an_invalid_proxy_is_not_bypassed() {
        for value in
            ["socks5://p.test", "ftp://p.test", "http://u:a#b@p.test", "http://u:a@b@p.test", "\"p.test\""]
        {
            assert_eq!(route("https://a.test", &[("HTTPS_PROXY", value)]), "invalid", "{value}");
        }
    }
}
