//! The cryptography of the server's TLS connections.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The provider for each configuration of rustls.
#[must_use]
#[allow(
    deprecated,
    reason = "ring has no post-quantum key exchange; see the decisions in docs/contributors/architecture.md"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
