//! Server dialback (XEP-0220), with the keys of XEP-0185.

use super::Pair;

/// The namespace of dialback elements (XEP-0220 §2.1).
pub const NS_DIALBACK: &str = "jabber:server:dialback";
/// The namespace of the stream feature (XEP-0220 §2.4).
pub const NS_DIALBACK_FEATURE: &str = "urn:xmpp:features:dialback";

/// The key with which `pair.local()` proves itself to `pair.remote()` on the stream `stream_id` (XEP-0185 §2).
#[must_use]
pub fn key(secret: &[u8], pair: &Pair, stream_id: &str) -> String {
    // SKELETON(outgoing)
    let _ = (secret, pair, stream_id);
    String::new()
}

/// Whether this server has made `claimed` for that stream. The comparison takes constant time.
#[must_use]
pub fn is_own_key(secret: &[u8], pair: &Pair, stream_id: &str, claimed: &str) -> bool {
    // SKELETON(outgoing)
    let _ = (secret, pair, stream_id, claimed);
    false
}
