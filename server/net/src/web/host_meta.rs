//! PURE. `/.well-known/host-meta` (XEP-0156, RFC 6415): tells browsers how to connect to this server.

use serde_json::json;

use althing_base::config::Config;
use althing_base::tls::a_label;
use althing_proto::xml::writer::write_attribute;

use super::request::{BOSH_PATH, WEBSOCKET_PATH, requested_domain};

/// XEP-0156 §2.1.
const WEBSOCKET: &str = "urn:xmpp:alt-connections:websocket";
const BOSH: &str = "urn:xmpp:alt-connections:xbosh";

/// The ways to connect, each with its link relation. `host` is the host of the request. It is used only if it is a domain of this
/// server.
pub(crate) fn links(config: &Config, host: &str) -> Vec<(&'static str, String)> {
    let ways = [(WEBSOCKET, websocket_url(config, host)), (BOSH, bosh_url(config, host))];
    ways.into_iter().filter_map(|(relation, url)| Some((relation, url?))).collect()
}

/// The URL of the WebSocket for the clients of `host`. `None` if it is not known.
pub fn websocket_url(config: &Config, host: &str) -> Option<String> {
    if let Some(url) = &config.web.websocket_url {
        return Some(url.clone());
    }
    Some(format!("wss://{}{WEBSOCKET_PATH}", authority(config, host)?))
}

/// The URL for BOSH for the clients of `host`. `None` if it is not known: a proxy for the WebSocket need not pass its path.
pub fn bosh_url(config: &Config, host: &str) -> Option<String> {
    if config.web.bosh_url.is_some() || config.web.websocket_url.is_some() {
        return config.web.bosh_url.clone();
    }
    Some(format!("https://{}{BOSH_PATH}", authority(config, host)?))
}

/// The host and the port of `listen.web_tls`.
fn authority(config: &Config, host: &str) -> Option<String> {
    let port = config.listen.web_tls.first()?.port();
    let domain = requested_domain(config, host)?;
    // In the form that browsers use.
    Some(format!("{}:{port}", a_label(domain)))
}

/// RFC 6415 §3: the XML form, which is mandatory.
pub(crate) fn xrd(links: &[(&str, String)]) -> String {
    let mut out = b"<?xml version='1.0' encoding='utf-8'?>\n<XRD".to_vec();
    write_attribute("xmlns", "http://docs.oasis-open.org/ns/xri/xrd-1.0", &mut out);
    out.extend_from_slice(b">\n");
    for (rel, href) in links {
        out.extend_from_slice(b"  <Link");
        write_attribute("rel", rel, &mut out);
        write_attribute("href", href, &mut out);
        out.extend_from_slice(b"/>\n");
    }
    out.extend_from_slice(b"</XRD>\n");
    String::from_utf8(out).unwrap_or_default()
}

/// RFC 6415 appendix A: the JSON form.
pub(crate) fn jrd(links: &[(&str, String)]) -> String {
    let links: Vec<_> = links.iter().map(|(rel, href)| json!({ "rel": rel, "href": href })).collect();
    json!({ "links": links }).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> Config {
        let mut config = Config::default();
        config.xmpp.domains = vec!["a.example".into(), "b.example".into()];
        config.listen.web_tls = vec!["0.0.0.0:5281".parse().unwrap()];
        config
    }

    fn url(config: &Config, host: &str) -> Option<String> {
        links(config, host).into_iter().next().map(|(_, url)| url)
    }

    #[test]
    fn the_url_is_the_configured_one_or_the_domain_with_the_port() {
        let mut config = config();
        assert_eq!(url(&config, "B.example").unwrap(), "wss://b.example:5281/xmpp-websocket");
        // The host of a request does not count if it is not a domain of this server.
        assert_eq!(url(&config, "evil.example").unwrap(), "wss://a.example:5281/xmpp-websocket");
        config.xmpp.domains.push("bücher.example".into());
        let international = "wss://xn--bcher-kva.example:5281/xmpp-websocket";
        assert_eq!(url(&config, "xn--bcher-kva.example").unwrap(), international);
        config.web.websocket_url = Some("wss://chat.example/ws".into());
        assert_eq!(url(&config, "b.example").unwrap(), "wss://chat.example/ws");
        config.web.websocket_url = None;
        config.listen.web_tls.clear();
        assert_eq!(url(&config, "a.example"), None);
    }

    #[test]
    fn bosh_behind_a_proxy_is_announced_only_with_its_own_url() {
        let mut config = config();
        assert_eq!(links(&config, "b.example")[1], (BOSH, "https://b.example:5281/http-bind".to_owned()));
        config.web.websocket_url = Some("wss://chat.example/ws".into());
        assert_eq!(bosh_url(&config, "b.example"), None);
        config.web.bosh_url = Some("https://chat.example/bosh".into());
        assert_eq!(bosh_url(&config, "b.example").unwrap(), "https://chat.example/bosh");
    }

    #[test]
    fn both_forms_say_the_same() {
        let links = links(&config(), "a.example");
        let xml: minidom::Element = xrd(&links).parse().unwrap();
        let link = xml.get_child("Link", "http://docs.oasis-open.org/ns/xri/xrd-1.0").unwrap();
        assert_eq!(link.attr("rel"), Some("urn:xmpp:alt-connections:websocket"));
        assert_eq!(link.attr("href"), Some("wss://a.example:5281/xmpp-websocket"));
        let json: serde_json::Value = serde_json::from_str(&jrd(&links)).unwrap();
        assert_eq!(json["links"][0]["rel"], "urn:xmpp:alt-connections:websocket");
        assert_eq!(json["links"][0]["href"], "wss://a.example:5281/xmpp-websocket");
    }
}
