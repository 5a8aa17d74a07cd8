//! Logs mistakes in the configuration for web clients: in a reverse proxy, or in the allowed origins. A browser shows its user no reason.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use hyper::StatusCode;
use hyper::header::{HeaderMap, HeaderValue, SEC_WEBSOCKET_KEY};
use parking_lot::Mutex;
use tracing::warn;

/// The time between two warnings about the same mistake. Clients reconnect in a loop.
const WARNING_INTERVAL: Duration = Duration::from_mins(1);

/// Maximum length of an origin in the log, in bytes. Strangers choose it.
const MAX_ORIGIN_BYTES: usize = 300;

/// A mistake in the settings of a proxy in front of `listen.web`, or in those for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProxyMisconfiguration {
    /// The peer is not in `web.trusted_proxies`, so the stream counts as one without TLS.
    Untrusted,
    /// A trusted proxy does not report TLS.
    NoScheme,
    /// The request for a WebSocket has lost its hop-by-hop fields (RFC 9110 §7.6.1), or is not HTTP/1.1.
    NoUpgrade,
    /// A request for BOSH does not count as one with TLS.
    BoshWithoutTls,
    /// A trusted proxy reports TLS, but not the client's address.
    NoAddress,
}

impl ProxyMisconfiguration {
    /// PURE: the mistake that shows in a request to `listen.web` with these fields, which is answered with `status`.
    pub(super) fn of(
        fields: &HeaderMap,
        status: StatusCode,
        is_trusted: bool,
        may_log_in: bool,
    ) -> Option<ProxyMisconfiguration> {
        match status {
            StatusCode::SWITCHING_PROTOCOLS if may_log_in => None,
            StatusCode::SWITCHING_PROTOCOLS if is_trusted => Some(ProxyMisconfiguration::NoScheme),
            StatusCode::SWITCHING_PROTOCOLS => Some(ProxyMisconfiguration::Untrusted),
            // 404 is the answer to HTTP/1.0, which is the default of nginx.
            StatusCode::UPGRADE_REQUIRED | StatusCode::NOT_FOUND => {
                let is_stripped = !fields.contains_key(hyper::header::UPGRADE);
                (is_stripped && fields.contains_key(SEC_WEBSOCKET_KEY))
                    .then_some(ProxyMisconfiguration::NoUpgrade)
            }
            _ => None,
        }
    }
}

/// When each mistake was logged last.
#[derive(Default)]
pub(crate) struct ProxyHints {
    proxy: Mutex<[Option<Instant>; 5]>,
    origin: Mutex<Option<Instant>>,
}

/// Returns whether a warning is due, and then records the time.
fn take_turn(last: &mut Option<Instant>) -> bool {
    let is_due = last.is_none_or(|last| last.elapsed() >= WARNING_INTERVAL);
    if is_due {
        *last = Some(Instant::now());
    }
    is_due
}

impl ProxyHints {
    /// Logs a refused origin, unless any origin was logged a short time ago.
    pub(super) fn report_origin(&self, origin: Option<&HeaderValue>, peer: IpAddr) {
        if !take_turn(&mut self.origin.lock()) {
            return;
        }
        let bytes = origin.map(HeaderValue::as_bytes).unwrap_or_default();
        let origin = String::from_utf8_lossy(bytes.get(..MAX_ORIGIN_BYTES).unwrap_or(bytes));
        warn!(
            %peer,
            %origin,
            "web client refused: to allow its page, add the origin to web.allowed_origins, or * for all pages"
        );
    }

    /// Logs the mistake with its cure, unless that was done a short time ago.
    pub(super) fn report(&self, mistake: ProxyMisconfiguration, peer: IpAddr) {
        if !take_turn(&mut self.proxy.lock()[mistake as usize]) {
            return;
        }
        match mistake {
            ProxyMisconfiguration::Untrusted => {
                warn!(
                    %peer,
                    "clients cannot log in over websocket without TLS: if the peer is a proxy that \
                     terminates TLS, add it to web.trusted_proxies"
                );
            }
            ProxyMisconfiguration::NoScheme => {
                warn!(
                    %peer,
                    "clients cannot log in over websocket without TLS: the proxy must terminate TLS and \
                     send the header x-forwarded-proto: https"
                );
            }
            ProxyMisconfiguration::BoshWithoutTls => {
                warn!(
                    %peer,
                    "clients cannot log in over bosh without TLS: a proxy that terminates TLS must be in \
                     web.trusted_proxies and send the header x-forwarded-proto: https"
                );
            }
            ProxyMisconfiguration::NoAddress => {
                warn!(
                    %peer,
                    "bans and rate limits cannot tell web clients apart: the proxy must send the header \
                     x-forwarded-for"
                );
            }
            ProxyMisconfiguration::NoUpgrade => {
                warn!(
                    %peer,
                    "websocket refused: the proxy must use http/1.1 and forward the upgrade and connection \
                     headers"
                );
            }
        }
    }
}
