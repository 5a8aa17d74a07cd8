//! The SOCKS5 handshake (RFC 1928) of a bytestream proxy (XEP-0065).
//!
//! The parsers get the bytes that have arrived so far, and return how many more to read. So the caller never reads data that
//! follows the handshake. The destination of a request is only the name of a bytestream: the proxy connects to no host.

use data_encoding::HEXLOWER_PERMISSIVE;
use ring::digest;

use crate::jid::Jid;

/// RFC 1928 §3.
const VERSION: u8 = 5;
/// RFC 1928 §3: the method without authentication.
const NO_AUTHENTICATION: u8 = 0;
/// RFC 1928 §4: the command.
const CONNECT: u8 = 1;
/// RFC 1928 §4: the address type.
const DOMAIN_NAME: u8 = 3;
/// The length of a SHA-1 hash in hexadecimal digits.
const HASH_DIGITS: u8 = 40;

/// The answer to an accepted greeting.
pub const GREETING_REPLY: [u8; 2] = [VERSION, NO_AUTHENTICATION];

/// The name of a bytestream: the SHA-1 hash of its id and of the addresses of both parties (XEP-0065 §6.3.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct StreamHash(pub [u8; 20]);

impl StreamHash {
    /// The name of the bytestream `sid` from `requester` to `target`.
    pub fn new(sid: &str, requester: &Jid, target: &Jid) -> Self {
        let text = [sid, requester.as_str(), target.as_str()].concat();
        let mut hash = [0; 20];
        hash.copy_from_slice(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, text.as_bytes()).as_ref());
        StreamHash(hash)
    }

    fn from_digits(digits: &[u8]) -> Option<Self> {
        HEXLOWER_PERMISSIVE.decode(digits).ok()?.try_into().ok().map(StreamHash)
    }
}

/// Why the proxy refuses a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The first byte is not 5.
    #[error("the protocol is not SOCKS5")]
    Version,
    /// The greeting lacks the method without authentication.
    #[error("the client requires authentication")]
    Method,
    /// The command is BIND, UDP ASSOCIATE or unknown.
    #[error("the command is not CONNECT")]
    Command,
    /// The destination is an IP address, or of an unknown type.
    #[error("the address type is not a domain name")]
    AddressType,
    /// The destination is another name than 40 hexadecimal digits.
    #[error("the destination is not the hash of a bytestream")]
    Destination,
    /// XEP-0065 §10.1: a bytestream has only one target.
    #[error("both parties of the bytestream are already connected")]
    ThirdParty,
}

impl Refusal {
    /// The bytes to send before the connection is closed (RFC 1928 §3, §6).
    pub fn reply(self) -> Vec<u8> {
        let code = match self {
            Refusal::Version | Refusal::Method => return vec![VERSION, 0xff],
            Refusal::Destination | Refusal::ThirdParty => 2,
            Refusal::Command => 7,
            Refusal::AddressType => 8,
        };
        vec![VERSION, code, 0, 1, 0, 0, 0, 0, 0, 0]
    }
}

/// The state of a message that is valid so far.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Parsed<T> {
    /// At least this many bytes are missing: 1 to 255.
    Missing(usize),
    /// The message is complete.
    Complete(T),
}

/// A CONNECT request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Request {
    /// The bytestream.
    pub hash: StreamHash,
    /// The answer if the request is accepted. It repeats the address and the port (XEP-0065 §6.3.2).
    pub reply: Vec<u8>,
}

/// Parses the first message of a client, which lists its methods of authentication (RFC 1928 §3).
///
/// # Errors
/// [`Refusal::Version`] or [`Refusal::Method`].
pub fn parse_greeting(bytes: &[u8]) -> Result<Parsed<()>, Refusal> {
    match bytes {
        [version, ..] if *version != VERSION => Err(Refusal::Version),
        [_, count, rest @ ..] => match rest.get(..usize::from(*count)) {
            None => Ok(Parsed::Missing(usize::from(*count) - rest.len())),
            Some(methods) if methods.contains(&NO_AUTHENTICATION) => Ok(Parsed::Complete(())),
            Some(_) => Err(Refusal::Method),
        },
        _ => Ok(Parsed::Missing(2 - bytes.len())),
    }
}

/// Parses the second message of a client (RFC 1928 §4). Its port is ignored (XEP-0065 §10.1).
///
/// # Errors
/// The request is not for a bytestream.
pub fn parse_request(bytes: &[u8]) -> Result<Parsed<Request>, Refusal> {
    let digits = usize::from(HASH_DIGITS);
    match bytes {
        [version, ..] if *version != VERSION => Err(Refusal::Version),
        [_, command, ..] if *command != CONNECT => Err(Refusal::Command),
        [_, _, _, kind, ..] if *kind != DOMAIN_NAME => Err(Refusal::AddressType),
        [_, _, _, _, length, ..] if *length != HASH_DIGITS => Err(Refusal::Destination),
        [_, _, _, _, _, rest @ ..] => {
            let Some(destination) = rest.get(..digits + 2) else {
                return Ok(Parsed::Missing(digits + 2 - rest.len()));
            };
            let hash = destination.get(..digits).and_then(StreamHash::from_digits);
            let reply = [&[VERSION, 0, 0, DOMAIN_NAME, HASH_DIGITS][..], destination].concat();
            Ok(Parsed::Complete(Request { hash: hash.ok_or(Refusal::Destination)?, reply }))
        }
        _ => Ok(Parsed::Missing(5 - bytes.len())),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn request(digits: &str) -> Vec<u8> {
        [&[5_u8, 1, 0, 3, 40][..], digits.as_bytes(), &[0, 0][..]].concat()
    }

    #[test]
    fn the_hash_is_that_of_the_example_in_section_7() {
        let jid = |text: &str| Jid::new(text).unwrap();
        let requester = jid("requester@example.com/foo");
        let target = jid("room@conference.example.net/Tget");
        let bytes = request("416781edf1ae50bad01cb8509ba35b43952bc345");
        let Ok(Parsed::Complete(parsed)) = parse_request(&bytes) else { panic!("refused") };
        assert_eq!(parsed.hash, StreamHash::new("yia72g3v49j7", &requester, &target));
    }

    #[test]
    fn other_uses_of_socks_are_refused() {
        assert_eq!(parse_greeting(b"G"), Err(Refusal::Version));
        assert_eq!(parse_greeting(&[5, 0]), Err(Refusal::Method));
        assert_eq!(parse_greeting(&[5, 1, 2, 0]), Err(Refusal::Method));
        assert_eq!(parse_request(&[5, 3]), Err(Refusal::Command));
        assert_eq!(parse_request(&[5, 1, 0, 1]), Err(Refusal::AddressType));
        assert_eq!(parse_request(&[5, 1, 0, 3, 0]), Err(Refusal::Destination));
        assert_eq!(parse_request(&request(&"g".repeat(40))), Err(Refusal::Destination));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(1928),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn a_part_of_a_message_never_asks_for_bytes_after_its_end(
            hash in any::<[u8; 20]>(), is_upper in any::<bool>(),
            methods in prop::collection::vec(any::<u8>(), 0..255),
        ) {
            let greeting = [&[5_u8, methods.len() as u8 + 1][..], &methods[..], &[0][..]].concat();
            prop_assert_eq!(parse_greeting(&greeting), Ok(Parsed::Complete(())));
            for length in 0..greeting.len() {
                let parsed = parse_greeting(&greeting[..length]);
                let rest = 1..=greeting.len() - length;
                prop_assert!(matches!(parsed, Ok(Parsed::Missing(more)) if rest.contains(&more)));
            }
            let digits = hash.map(|byte| format!("{byte:02x}")).concat();
            let bytes = request(&if is_upper { digits.to_uppercase() } else { digits });
            let reply = [&[5_u8, 0][..], &bytes[2..]].concat();
            let expected = Request { hash: StreamHash(hash), reply };
            prop_assert_eq!(parse_request(&bytes), Ok(Parsed::Complete(expected)));
            for length in 0..bytes.len() {
                let parsed = parse_request(&bytes[..length]);
                let rest = 1..=bytes.len() - length;
                prop_assert!(matches!(parsed, Ok(Parsed::Missing(more)) if rest.contains(&more)));
            }
        }

        #[test]
        fn a_damaged_request_is_refused_or_repeated(at in 0..47_usize, noise in any::<u8>()) {
            let mut bytes = request(&"a".repeat(40));
            bytes[at] = noise;
            match parse_request(&bytes) {
                Ok(Parsed::Complete(parsed)) => prop_assert_eq!(&parsed.reply[3..], &bytes[3..]),
                other => prop_assert!(other.is_err()),
            }
        }
    }
}
