//! The key exchange of all TLS connections, and the certificates of servers that a node connects to: PostgreSQL, directories,
//! web services and other XMPP servers.
//!
//! rustls verifies certificates as browsers do. Private installations have others, which OpenSSL makes and accepts: of version 1,
//! self-signed, or with the host only in the common name.
//!
//! | file        | content                                                       |
//! |-------------|---------------------------------------------------------------|
//! | `provider`  | the cryptography of the server's TLS connections              |
//! | `hybrid`    | their post-quantum key exchange                               |
//! | `key`       | the node's own private keys                                   |
//! | `signature` | the proof that a peer has the key of its certificate          |
//! | `verifier`  | whether a certificate is from a trusted authority, for a host |
//! | `private`   | the same for the certificates that rustls refuses by form     |
//! | `chain`     | the limits that certificates set, which both of these enforce |
//! | `explain`   | the cause of a failed handshake, for an operator              |

mod chain;
mod explain;
mod hybrid;
mod key;
mod private;
mod provider;
mod signature;
mod verifier;

pub use chain::Purpose;
pub use explain::{NO_ALTERNATIVE_NAME, SUPPORTED_KEYS, explain, explain_refusal, is_untrusted};
pub use key::{PrivateKey, UnusableKey};
pub use private::verify_private_host;
pub use provider::{Groups, crypto_provider};
pub use signature::{algorithms, public_key, verify_tls12_signature, verify_tls13_signature};
pub use verifier::{Authorities, PathError, TrustedPath, Verifier};
