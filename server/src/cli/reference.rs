//! `althing reference`: prints pages that are generated from the code, so that they are always up to date.

use std::fmt::Write as _;

use clap::ValueEnum;

use althing_admin::api::openapi;
use althing_admin::operations::ad_hoc::REGISTRY;
use althing_admin::telemetry;
use althing_base::config::reference;
use althing_base::metrics;

use super::{api_reference, plugin, queues, why};

/// A reference page.
#[derive(Debug, Clone, Copy, ValueEnum)]
pub(super) enum Reference {
    /// Configuration keys, as Markdown
    Config,
    /// A configuration file with every key, as TOML
    Single,
    /// A configuration file for a cluster node, as TOML
    Cluster,
    /// Metrics, as Markdown
    Metrics,
    /// Log fields, as Markdown
    LogFields,
    /// RFCs and XEPs, as the table of docs/developers/specifications.md
    Xeps,
    /// Queues with bounds and policies, as Markdown
    Queues,
    /// The reasons that `althing why` reports, as Markdown
    Reasons,
    /// The operations of the HTTP API, as Markdown
    Api,
    /// The HTTP API, as OpenAPI 3.1
    Openapi,
    /// The interface of plug-ins and their tests, as TypeScript declarations
    PluginTypes,
}

impl Reference {
    /// The text of the page.
    pub(super) fn text(self) -> String {
        match self {
            Reference::Config => reference::markdown(),
            Reference::Single => reference::example(),
            Reference::Cluster => reference::cluster_example(),
            Reference::Metrics => metrics::markdown(REGISTRY.iter().map(|module| module.spec().name)),
            Reference::LogFields => telemetry::markdown(),
            Reference::Xeps => specifications(),
            Reference::Queues => queues::markdown(),
            Reference::Reasons => why::reasons_markdown(),
            Reference::Api => api_reference::markdown(),
            Reference::Openapi => openapi::text().to_owned(),
            Reference::PluginTypes => plugin::types::declarations(),
        }
    }
}

/// Specifications that no module implements, because they apply before a stanza reaches the modules: name, title, source file.
const CORE: &[(&str, &str, &str)] = &[
    ("RFC 4616", "SASL PLAIN, over TLS only", "proto/src/sasl/plain.rs"),
    ("RFC 4511", "LDAP, as a client that checks passwords", "server/sources/src/ldap.rs"),
    ("RFC 7519", "JSON Web Tokens in place of passwords", "server/sources/src/jwt.rs"),
    ("RFC 7628", "SASL OAUTHBEARER, with JSON Web Tokens", "proto/src/sasl/oauth.rs"),
    ("RFC 4505", "SASL ANONYMOUS, as in XEP-0175; off by default", "server/engine/src/auth/anonymous.rs"),
    (
        "XEP-0060",
        "Publish-Subscribe: the service of each domain, and the nodes of accounts",
        "server/modules/src/pubsub",
    ),
    ("XEP-0379", "Pre-Authenticated Roster Subscription", "server/modules/src/invitations/subscription.rs"),
    ("XEP-0445", "Pre-Authenticated In-Band Registration", "server/modules/src/invitations/registration.rs"),
    ("XEP-0227", "Portable Import/Export Format", "server/transfer"),
    ("RFC 8555", "ACME, with the HTTP-01 challenge", "server/services/src/acme"),
    ("RFC 5802", "SCRAM-SHA-1, with and without -PLUS", "proto/src/sasl/server.rs"),
    ("RFC 5929 §4", "Channel binding tls-server-end-point", "server/base/src/tls/mod.rs"),
    ("RFC 6120", "XMPP: Core", "proto/src/stream/machine.rs"),
    ("RFC 6121 §8", "Delivery of stanzas", "server/base/src/rules/delivery_rules.rs"),
    ("RFC 6125", "Names in the certificates of other servers", "server/net/src/servers/trust.rs"),
    ("RFC 7395", "Streams over WebSocket", "proto/src/stream/websocket.rs"),
    ("RFC 7622", "Addresses; what stringprep (RFC 6122) accepts keeps its form", "proto/src/jid.rs"),
    (
        "RFC 7677",
        "SCRAM-SHA-256; SCRAM-SHA-512 in the same way, both with and without -PLUS",
        "proto/src/sasl/mechanism.rs",
    ),
    ("RFC 9266", "Channel binding tls-exporter, under TLS 1.3", "server/base/src/tls/mod.rs"),
    ("XEP-0178", "SASL EXTERNAL between servers", "proto/src/stream/server/incoming.rs"),
    ("XEP-0185", "Dialback Key Generation and Validation", "proto/src/stream/server/dialback.rs"),
    ("XEP-0220", "Server Dialback", "proto/src/stream/server/outgoing.rs"),
    ("XEP-0452", "MUC Mention Notifications", "server/modules/src/rooms/mentions.rs"),
    (
        "XEP-0492",
        "Chat notification settings, for push notifications of rooms",
        "server/modules/src/push/room_texts.rs",
    ),
    ("XEP-0004", "Data Forms, with XEP-0068 for their FORM_TYPE", "proto/src/form/mod.rs"),
    ("XEP-0082", "XMPP Date and Time Profiles", "proto/src/time.rs"),
    ("XEP-0124", "BOSH, without key sequences and multiple streams", "proto/src/bosh/session.rs"),
    ("XEP-0206", "XMPP over BOSH", "server/net/src/bosh/mod.rs"),
    (
        "XEP-0156",
        "host-meta, which tells browsers the URLs for WebSocket and BOSH",
        "server/net/src/web/host_meta.rs",
    ),
    (
        "XEP-0114",
        "Jabber Component Protocol: external components that connect to the server",
        "server/net/src/component.rs",
    ),
    (
        "XEP-0106",
        "JID Escaping: in registration and search; otherwise up to clients",
        "proto/src/jid/escaping.rs",
    ),
    ("XEP-0126", "Invisibility, by privacy lists", "server/engine/src/session/state/privacy.rs"),
    ("XEP-0128", "Service Discovery Extensions, of the server", "proto/src/disco.rs"),
    ("XEP-0172", "User Nickname: passed through unchanged", "tests/wire/nickname.wire"),
    (
        "XEP-0203",
        "Delayed Delivery, by the server alone for its own domain",
        "server/engine/src/session/inbox_reads.rs",
    ),
    ("XEP-0334", "Message Processing Hints", "server/base/src/rules/delivery_rules.rs"),
    (
        "XEP-0368",
        "Direct TLS for clients and servers; the operator publishes the SRV records",
        "server/base/src/tls/mod.rs",
    ),
    ("XEP-0386", "Bind 2; offline messages are still delivered", "proto/src/stream/bind2.rs"),
    ("XEP-0388", "Extensible SASL Profile (SASL2), without tasks", "proto/src/stream/sasl2.rs"),
    (
        "XEP-0402",
        "PEP Native Bookmarks, the same for clients of XEP-0048 (also XEP-0411)",
        "server/modules/src/pubsub/bookmarks.rs",
    ),
    ("XEP-0440", "SASL Channel-Binding Type Capability", "proto/src/stream/features.rs"),
    ("XEP-0474", "SASL SCRAM Downgrade Protection, version 0.5", "proto/src/sasl/downgrade.rs"),
    ("XEP-0478", "Stream Limits Advertisement, for clients and servers", "proto/src/stream/features.rs"),
    (
        "XEP-0484",
        "Fast Authentication Streamlining Tokens, without TLS early data",
        "proto/src/stream/fast.rs",
    ),
];

/// The table between the marks in docs/developers/specifications.md, from the specifications of the modules and [`CORE`].
fn specifications() -> String {
    let modules = REGISTRY.iter().map(|module| {
        let spec = module.spec();
        let place = match spec.name {
            "admin" => "server/admin/src/operations/ad_hoc".to_owned(),
            "privileges" => "server/admin/src/privileges".to_owned(),
            "plugins" => "server/plugins/src/requests.rs".to_owned(),
            name => format!("server/modules/src/{name}"),
        };
        (spec.document, spec.version, spec.title, place)
    });
    let core = CORE.iter().map(|(document, title, place)| (*document, "", *title, (*place).to_owned()));
    let mut rows: Vec<_> = modules.chain(core).collect();
    rows.sort();
    let mut out = "| specification | version | what | code |\n|---|---|---|---|\n".to_owned();
    for (document, version, title, place) in rows {
        let _ = writeln!(out, "| {document} | {version} | {title} | `{place}` |");
    }
    out
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const BEGIN: &str = "<!-- Made by `althing reference xeps`; run `make fix` to regenerate it. -->\n";
    const END: &str = "<!-- End of what `althing reference xeps` made. -->";

    fn root() -> &'static Path {
        Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
    }

    #[test]
    fn the_table_of_specifications_is_up_to_date() {
        let page = std::fs::read_to_string(root().join("docs/developers/specifications.md")).unwrap();
        let (_, rest) = page.split_once(BEGIN).expect("the mark before the table");
        let (table, _) = rest.split_once(END).expect("the mark after the table");
        assert_eq!(table, specifications(), "run `make fix`");
    }

    #[test]
    fn the_page_of_metrics_is_up_to_date() {
        let page = std::fs::read_to_string(root().join("docs/reference/metrics.md")).unwrap();
        assert_eq!(page, Reference::Metrics.text(), "run `make fix`");
    }

    #[test]
    fn every_place_in_the_table_exists() {
        let table = specifications();
        let places: Vec<&str> = table.split('`').skip(1).step_by(2).collect();
        assert_eq!(places.len(), REGISTRY.len() + CORE.len());
        for place in places {
            let found =
                [place.to_owned(), format!("{place}.rs")].iter().any(|path| root().join(path).exists());
            assert!(found, "{place}");
        }
    }
}
