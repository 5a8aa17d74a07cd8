//! Stream features (RFC 6120 §4.3).

use std::time::Duration;

use super::config::{RegistrationOffer, StreamConfig};
use super::framing::Framing;
use super::sasl2;
use crate::jid::DomainPart;
use crate::ns;
use crate::sasl::token::TokenMechanism;
use crate::sasl::{ChannelBinding, Hash, Mechanism, TlsInfo};
use crate::xml::build::ElementExt as _;
use crate::xml::tags::Tags;

/// The features of a usual configuration fit into this many bytes.
const USUAL_BYTES: usize = 1_536;

/// Whether clients can log in and register on this connection.
pub(super) fn may_log_in(config: &StreamConfig, tls: Option<&TlsInfo>) -> bool {
    tls.is_some() || config.allow_plaintext
}

/// Whether the client can start TLS on this stream. This is not possible inside a WebSocket (RFC 7395 §3.9).
pub(super) fn may_start_tls(config: &StreamConfig, tls: Option<&TlsInfo>, framing: Framing) -> bool {
    tls.is_none() && config.starttls && framing == Framing::Tcp
}

/// The mechanisms that this connection supports, the strongest first. Those with a `withheld` hash function are left out,
/// unless no other remains.
pub(super) fn mechanisms(
    config: &StreamConfig,
    tls: Option<&TlsInfo>,
    domain: Option<&DomainPart>,
    withheld: &[Hash],
) -> Vec<Mechanism> {
    if !may_log_in(config, tls) {
        return Vec::new();
    }

    // On TLS 1.2, clients use the channel binding `tls-unique` (RFC 5802 §6.1), which is not supported here.
    // `tls-exporter` data shows that the connection has TLS 1.3.
    let can_bind = tls.is_some_and(|tls| tls.exporter.is_some());
    let fits =
        |mechanism: &Mechanism| config.mechanisms.contains(mechanism) && (can_bind || !mechanism.is_plus());
    let anonymous = domain.is_some_and(|domain| config.anonymous.contains(domain));
    let mut offered: Vec<Mechanism> = Mechanism::ALL.into_iter().filter(fits).collect();

    let has_keys = |mechanism: &Mechanism| mechanism.hash().is_none_or(|hash| !withheld.contains(&hash));
    if offered.iter().any(has_keys) {
        offered.retain(has_keys);
    }

    if let Some(source) = config.source_of(domain) {
        offered = source.bearer.iter().map(|_| Mechanism::OAuthBearer).chain([Mechanism::Plain]).collect();
    }
    offered.extend(anonymous.then_some(Mechanism::Anonymous));
    offered
}

/// The types of channel binding that are announced with the mechanisms `offered` (XEP-0440).
pub(super) fn bindings(tls: Option<&TlsInfo>, offered: &[Mechanism]) -> Vec<ChannelBinding> {
    if !offered.iter().any(|mechanism| mechanism.is_plus()) {
        return Vec::new();
    }
    tls.map(|tls| tls.available().collect()).unwrap_or_default()
}

/// Writes the `<limits/>` element of XEP-0478: the maximum size of an element, and the time after which an idle client is pinged.
fn write_limits(tags: &mut Tags<'_>, max_bytes: usize, idle: Option<Duration>) {
    tags.parent("limits", ns::STREAM_LIMITS, |tags| {
        tags.text("max-bytes", ns::STREAM_LIMITS, &max_bytes.to_string());
        if let Some(idle) = idle {
            tags.text("idle-seconds", ns::STREAM_LIMITS, &idle.as_secs().to_string());
        }
    });
}

/// The serialized `<stream:features/>`. Every connection gets it at least twice, so no tree is built.
fn serialize(write_features: impl FnOnce(&mut Tags<'_>)) -> Vec<u8> {
    let mut out = Vec::with_capacity(USUAL_BYTES);
    Tags::new(&mut out, ns::CLIENT).parent("stream:features", ns::CLIENT, write_features);
    out
}

/// The features for a client that has not logged in.
pub(super) fn before_login(
    config: &StreamConfig,
    tls: Option<&TlsInfo>,
    domain: Option<&DomainPart>,
    registration: RegistrationOffer,
    offered: &[Mechanism],
    tokens: &[TokenMechanism],
    framing: Framing,
) -> Vec<u8> {
    serialize(|tags| {
        if may_start_tls(config, tls, framing) {
            match config.allow_plaintext {
                true => tags.empty("starttls", ns::TLS, &[]),
                false => tags.parent("starttls", ns::TLS, |tags| tags.empty("required", ns::TLS, &[])),
            }
        }

        if !offered.is_empty() {
            tags.parent("mechanisms", ns::SASL, |tags| {
                for mechanism in offered {
                    tags.text("mechanism", ns::SASL, mechanism.name());
                }
            });
            if config.sasl2 {
                sasl2::write_feature(tags, offered, tokens);
            }
        }

        let bindings = bindings(tls, offered);
        if !bindings.is_empty() {
            tags.parent("sasl-channel-binding", ns::SASL_CHANNEL_BINDING, |tags| {
                for binding in bindings {
                    tags.empty("channel-binding", ns::SASL_CHANNEL_BINDING, &[("type", binding.name())]);
                }
            });
        }

        let may_register = may_log_in(config, tls) && config.source_of(domain).is_none();
        if (registration.is_open || registration.has_invitations) && may_register {
            tags.empty("register", ns::REGISTER_FEATURE, &[]);
        }
        if registration.has_invitations && may_register {
            tags.empty("register", ns::REGISTER_TOKEN_FEATURE, &[]);
            tags.empty("register", ns::INVITE_FEATURE, &[]);
        }

        // The time limit for the login is not an idle time, so it is not announced.
        write_limits(tags, config.limits_before.stanza_bytes, None);
    })
}

/// The features for a client that has logged in.
pub(super) fn after_login(config: &StreamConfig) -> Vec<u8> {
    serialize(|tags| {
        tags.empty("bind", ns::BIND, &[]);
        // Clients that implement RFC 3921 need this feature. Because of `optional`, other clients skip the request.
        tags.parent("session", ns::SESSION, |tags| tags.empty("optional", ns::SESSION, &[]));
        for feature in &config.features_after_login {
            tags.element(feature);
        }
        write_limits(tags, config.limits_after.stanza_bytes, config.idle);
    })
}

/// The features for a client that has bound a resource with its login (XEP-0386). Stream management is left out if it is enabled
/// already: some clients would enable it again, and give it up after the error.
pub(super) fn after_bind(config: &StreamConfig, is_managed: bool) -> Vec<u8> {
    serialize(|tags| {
        for feature in &config.features_after_login {
            if !(is_managed && feature.is_ns(ns::STREAM_MANAGEMENT)) {
                tags.element(feature);
            }
        }
        write_limits(tags, config.limits_after.stanza_bytes, config.idle);
    })
}
