//! Server dialback (XEP-0220), with the keys of XEP-0185.

use data_encoding::HEXLOWER;
use ring::digest::{SHA256, digest};
use ring::hmac;
use subtle::ConstantTimeEq;

use super::Pair;

/// The namespace of dialback elements (XEP-0220 §2.1).
pub(crate) const NS_DIALBACK: &str = "jabber:server:dialback";
/// The namespace of the stream feature (XEP-0220 §2.4).
pub(crate) const NS_DIALBACK_FEATURE: &str = "urn:xmpp:features:dialback";

/// The key with which `pair.local()` proves itself to `pair.remote()` on the stream `stream_id` (XEP-0185 §2).
pub fn key(secret: &[u8], pair: &Pair, stream_id: &str) -> String {
    let hashed = HEXLOWER.encode(digest(&SHA256, secret).as_ref());
    let message = [pair.remote().as_str(), pair.local().as_str(), stream_id].join(" ");
    HEXLOWER.encode(
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, hashed.as_bytes()), message.as_bytes()).as_ref(),
    )
}

/// Whether this server has made `claimed` for that stream. The comparison takes constant time.
pub(crate) fn is_own_key(secret: &[u8], pair: &Pair, stream_id: &str, claimed: &str) -> bool {
    key(secret, pair, stream_id).as_bytes().ct_eq(claimed.trim().as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jid::Jid;

    /// The example of XEP-0185 §3.
    #[test]
    fn a_key_is_valid_for_one_secret_pair_and_stream() {
        const SECRET: &[u8] = b"s3cr3tf0rd14lb4ck";
        const KEY: &str = "37c69b1cf07a3f67c04a5ef5902fa5114f2c76fe4a2686482ba5b89323075643";
        let local = Jid::new("example.org").unwrap();
        let remote = Jid::new("xmpp.example.com").unwrap();
        let pair = Pair::of(&local, &remote);
        assert_eq!(key(SECRET, &pair, "D60000229F"), KEY);
        assert!(is_own_key(SECRET, &pair, "D60000229F", &format!("\n  {KEY}\n")));
        assert!(!is_own_key(b"another", &pair, "D60000229F", KEY));
        assert!(!is_own_key(SECRET, &Pair::of(&remote, &local), "D60000229F", KEY));
        assert!(!is_own_key(SECRET, &pair, "D60000229E", KEY));
        assert!(!is_own_key(SECRET, &pair, "D60000229F", ""));
    }
}
