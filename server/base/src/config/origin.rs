//! PURE: the origins of HTTP URLs (RFC 6454), for lists of the hosts that the server may call.

use hyper::Uri;

/// The origin of an HTTP URL without credentials, in a form that can be compared (§6.2).
pub fn origin_of(url: &Uri) -> Option<String> {
    let scheme = url.scheme_str()?;
    let authority = url.authority()?;
    let default_port = match scheme {
        "http" => 80,
        "https" => 443,
        _ => return None,
    };
    // Only a port may accompany the host. `Uri` ignores credentials, an invalid port, and text after an IPv6 address.
    let rest = authority.as_str().strip_prefix(authority.host())?;
    let port: u16 = if rest.is_empty() { default_port } else { rest.strip_prefix(':')?.parse().ok()? };
    let host =
        Some(authority.host().to_ascii_lowercase()).filter(|host| !host.is_empty() && !host.contains('*'))?;
    Some(if port == default_port {
        format!("{scheme}://{host}")
    } else {
        format!("{scheme}://{host}:{port}")
    })
}

/// Whether `pattern` is a result of [`origin_of`], except that its host may begin with `*.`.
pub fn is_pattern(pattern: &str) -> bool {
    let example = pattern.replacen("://*.", "://any.", 1);
    example.parse().ok().as_ref().and_then(origin_of) == Some(example)
}

/// Whether a result of [`origin_of`] matches a pattern. A wildcard stands for one or more labels.
pub fn matches(pattern: &str, origin: &str) -> bool {
    let Some((scheme, suffix)) = pattern.split_once('*') else { return pattern == origin };
    let labels = origin.strip_circumfix(scheme, suffix);
    let is_label =
        |label: &str| !label.is_empty() && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    labels.is_some_and(|labels| labels.split('.').all(is_label))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const PATTERN: &str = "https://*.push.example";

    fn is_allowed(url: &str) -> bool {
        url.parse().ok().as_ref().and_then(origin_of).is_some_and(|origin| matches(PATTERN, &origin))
    }

    #[test]
    fn a_wildcard_matches_only_subdomains_with_the_same_scheme_and_port() {
        for url in ["https://a.push.example/x", "https://A-1.b.Push.example:443"] {
            assert!(is_allowed(url), "{url}");
        }
        for url in [
            "https://push.example",
            "https://.push.example",
            "https://evilpush.example",
            "https://a.push.example.evil.example",
            "https://a.push.example@evil.example",
            "https://evil.example/a.push.example",
            "https://evil.example#.push.example",
            "https://a.push.example:8443",
            "http://a.push.example",
        ] {
            assert!(!is_allowed(url), "{url}");
        }
    }

    #[test]
    fn a_pattern_is_an_origin_in_its_usual_form() {
        assert!([PATTERN, "http://127.0.0.1:8080"].into_iter().all(is_pattern));
        for pattern in
            ["push.example", "https://push.example/", "https://*", "https://a*.example", "https://A.example"]
        {
            assert!(!is_pattern(pattern), "{pattern}");
        }
    }

    #[test]
    fn a_url_without_a_host_has_no_origin() {
        assert_eq!(origin_of(&"https://:443/".parse().unwrap()), None);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(71), ..ProptestConfig::default() })]
        #[test]
        fn an_allowed_url_has_an_allowed_host(before in "[a0.:@/?#%\\\\\\[\\]]{0,6}", after in "[a0.:@/?#%\\\\]{0,4}") {
            let url = format!("https://{before}.push.example{after}");
            if is_allowed(&url) {
                let url: Uri = url.parse().unwrap();
                prop_assert!(url.host().unwrap().ends_with(".push.example"));
                prop_assert_eq!(url.port_u16().unwrap_or(443), 443);
            }
        }
    }
}
