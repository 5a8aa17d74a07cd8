//! The cryptography of the server's TLS connections, and the choice of their key exchange groups.
//!
//! A listener reads the client's hello before it chooses its configuration. rustls would otherwise demand P-384 from nearly every
//! client, with a second hello.

use std::sync::Arc;

use rustls::NamedGroup;
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};

use crate::hybrid::X25519MlKem768;

/// The provider for outgoing connections. Their hello has key shares for X25519MLKEM768 and X25519, and also lists P-256 and
/// P-384.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Groups::WithP384.provider()
}

/// The key exchange groups of a TLS configuration.
///
/// As a server, rustls prefers P-384 to X25519 and P-256, whatever the order of the client or of the provider. Nearly all
/// clients list P-384 but send no key share for it, so each would need a second hello and a much slower key exchange. A
/// listener therefore reads the hello first, and offers P-384 only to the clients that prefer it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Groups {
    /// X25519MLKEM768, X25519 and P-256.
    Usual,
    /// The same, and P-384.
    WithP384,
}

impl Groups {
    /// The groups for a client whose hello has this `supported_groups` extension.
    ///
    /// rustls does not show the key shares. RFC 8446 §4.2.7: the list is in order of preference, and so clients send a share
    /// for its first curve.
    pub fn for_client(listed: Option<&[NamedGroup]>) -> Groups {
        const CURVES: [NamedGroup; 3] = [NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1];

        match listed.unwrap_or_default().iter().find(|group| CURVES.contains(group)) {
            Some(NamedGroup::X25519 | NamedGroup::secp256r1) => Groups::Usual,
            _ => Groups::WithP384,
        }
    }

    /// ring's provider, with these groups.
    pub fn provider(self) -> Arc<CryptoProvider> {
        let mut kx_groups = vec![&X25519MlKem768, X25519, SECP256R1];
        if self == Groups::WithP384 {
            kx_groups.push(SECP384R1);
        }

        #[allow(deprecated, reason = "it lacks only a post-quantum key exchange, which is added here")]
        let ring = rustls::crypto::ring::default_provider();
        Arc::new(CryptoProvider { kx_groups, ..ring })
    }
}
