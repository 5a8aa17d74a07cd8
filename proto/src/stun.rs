//! Messages of STUN (RFC 8489) and TURN (RFC 8656), as far as a client needs them to test a server.

use core::net::{IpAddr, SocketAddr};

use ring::hmac;

/// RFC 8489 §5: the size of the header.
pub const HEADER_BYTES: usize = 20;

/// RFC 8489 §5: the magic cookie.
const COOKIE: [u8; 4] = [0x21, 0x12, 0xA4, 0x42];

/// RFC 8489 §5: the bits of the type that are the class, and their values in responses.
const CLASS: u16 = 0x0110;
const SUCCESS: u16 = 0x0100;
const ERROR: u16 = 0x0110;

// The types of attributes: RFC 8489 §18.3, RFC 8656 §18.
const USERNAME: u16 = 0x0006;
const MESSAGE_INTEGRITY: u16 = 0x0008;
const ERROR_CODE: u16 = 0x0009;
const LIFETIME: u16 = 0x000D;
const REALM: u16 = 0x0014;
const NONCE: u16 = 0x0015;
const XOR_RELAYED_ADDRESS: u16 = 0x0016;
const REQUESTED_TRANSPORT: u16 = 0x0019;
const XOR_MAPPED_ADDRESS: u16 = 0x0020;

/// RFC 8489 §14.5: the size of MESSAGE-INTEGRITY with its type and length.
const INTEGRITY_BYTES: usize = 24;

/// The number of the protocol UDP.
const UDP: u8 = 17;

/// The random id that a response repeats.
pub type TransactionId = [u8; 12];

/// The request of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Request {
    /// The own address, as the server sees it (RFC 8489 §3).
    Binding,
    /// An address at which the server relays UDP (RFC 8656 §7.1).
    Allocate,
    /// The end of the allocation: a refresh with the lifetime 0 (RFC 8656 §8.1).
    Release,
}

/// Long-term credentials (RFC 8489 §9.2).
pub struct Credentials<'a> {
    /// The name of the user.
    pub username: &'a str,
    /// The realm, as the server has sent it.
    pub realm: &'a [u8],
    /// The nonce, as the server has sent it.
    pub nonce: &'a [u8],
    /// The MD5 hash of `username:realm:password`.
    pub key: [u8; 16],
}

/// Why a message cannot be written or read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum StunError {
    /// The bytes do not have the header of a response.
    #[error("the reply is not a STUN response")]
    NoResponse,
    /// A length or an attribute is invalid.
    #[error("the STUN response is damaged")]
    Damaged,
    /// The request would exceed 65,535 bytes.
    #[error("the credentials are too long for STUN")]
    TooLong,
}

impl Request {
    /// Returns the bytes of the request.
    ///
    /// # Errors
    /// [`StunError::TooLong`].
    pub fn write(
        self,
        id: &TransactionId,
        credentials: Option<&Credentials<'_>>,
    ) -> Result<Vec<u8>, StunError> {
        let (method, attribute): (u16, _) = match self {
            Request::Binding => (0x001, None),
            Request::Allocate => (0x003, Some((REQUESTED_TRANSPORT, [UDP, 0, 0, 0]))),
            Request::Release => (0x004, Some((LIFETIME, [0; 4]))),
        };

        let mut message = method.to_be_bytes().to_vec();
        message.extend([0, 0]);
        message.extend(COOKIE);
        message.extend(id);
        if let Some((kind, value)) = attribute {
            append(&mut message, kind, &value)?;
        }

        if let Some(credentials) = credentials {
            append(&mut message, USERNAME, credentials.username.as_bytes())?;
            append(&mut message, REALM, credentials.realm)?;
            append(&mut message, NONCE, credentials.nonce)?;
            // §14.5: the length in the signed header includes the signature.
            set_length(&mut message, INTEGRITY_BYTES)?;
            let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, &credentials.key);
            let signature = hmac::sign(&key, &message);
            append(&mut message, MESSAGE_INTEGRITY, signature.as_ref())?;
        }
        Ok(message)
    }
}

/// Appends an attribute with its padding (RFC 8489 §14).
fn append(message: &mut Vec<u8>, kind: u16, value: &[u8]) -> Result<(), StunError> {
    let length = u16::try_from(value.len()).map_err(|_| StunError::TooLong)?;
    message.extend(kind.to_be_bytes());
    message.extend(length.to_be_bytes());
    message.extend(value);
    message.resize(message.len().next_multiple_of(4), 0);
    set_length(message, 0)
}

/// Writes the length into the header, with `more` bytes that will follow.
fn set_length(message: &mut [u8], more: usize) -> Result<(), StunError> {
    let length = u16::try_from(message.len() - HEADER_BYTES + more).map_err(|_| StunError::TooLong)?;
    message[2..4].copy_from_slice(&length.to_be_bytes());
    Ok(())
}

/// The error in a response (RFC 8489 §14.8).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Refusal {
    /// A number such as 401.
    pub code: u16,
    /// The text of the server.
    pub reason: String,
}

/// A response. Other attributes are skipped, and its signature is not verified.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Response {
    /// The id of the request.
    pub id: TransactionId,
    /// `None` if the request was successful.
    pub refusal: Option<Refusal>,
    /// The address of the client, as the server sees it.
    pub mapped: Option<SocketAddr>,
    /// The address of the allocation.
    pub relayed: Option<SocketAddr>,
    /// The realm for the credentials.
    pub realm: Option<Vec<u8>>,
    /// The nonce for the credentials.
    pub nonce: Option<Vec<u8>>,
}

/// The number of bytes that follow the header of a response.
///
/// # Errors
/// [`StunError::NoResponse`].
pub fn body_length(header: &[u8; HEADER_BYTES]) -> Result<usize, StunError> {
    let kind = u16::from_be_bytes([header[0], header[1]]);
    let is_response = kind >> 14 == 0 && kind & SUCCESS != 0 && header[4..8] == COOKIE;
    is_response
        .then_some(usize::from(u16::from_be_bytes([header[2], header[3]])))
        .ok_or(StunError::NoResponse)
}

impl Response {
    /// Parses one whole message.
    ///
    /// # Errors
    /// The bytes are something else, or are damaged.
    pub fn parse(bytes: &[u8]) -> Result<Response, StunError> {
        let (header, mut rest) = bytes.split_first_chunk::<HEADER_BYTES>().ok_or(StunError::NoResponse)?;
        if body_length(header)? != rest.len() {
            return Err(StunError::Damaged);
        }
        let mut response = Response::default();
        response.id.copy_from_slice(&header[8..]);
        while !rest.is_empty() {
            let (head, after) = rest.split_first_chunk::<4>().ok_or(StunError::Damaged)?;
            let length = usize::from(u16::from_be_bytes([head[2], head[3]]));
            rest = after.get(length.next_multiple_of(4)..).ok_or(StunError::Damaged)?;
            let value = &after[..length];
            match u16::from_be_bytes([head[0], head[1]]) {
                XOR_MAPPED_ADDRESS => response.mapped = Some(address(value, &header[4..])?),
                XOR_RELAYED_ADDRESS => response.relayed = Some(address(value, &header[4..])?),
                REALM => response.realm = Some(value.to_vec()),
                NONCE => response.nonce = Some(value.to_vec()),
                ERROR_CODE => response.refusal = Some(refusal(value)?),
                _ => {}
            }
        }
        let is_error = u16::from_be_bytes([header[0], header[1]]) & CLASS == ERROR;
        if is_error == response.refusal.is_some() { Ok(response) } else { Err(StunError::Damaged) }
    }
}

/// RFC 8489 §14.2. `mask` is the cookie, followed by the id.
fn address(value: &[u8], mask: &[u8]) -> Result<SocketAddr, StunError> {
    let ([_, family, high, low], masked) = value.split_first_chunk::<4>().ok_or(StunError::Damaged)?;
    let octets: [u8; 16] = std::array::from_fn(|at| masked.get(at).map_or(0, |byte| byte ^ mask[at]));
    let ip = match (*family, masked.len()) {
        (1, 4) => IpAddr::from([octets[0], octets[1], octets[2], octets[3]]),
        (2, 16) => IpAddr::from(octets),
        _ => return Err(StunError::Damaged),
    };
    Ok(SocketAddr::new(ip, u16::from_be_bytes([high ^ COOKIE[0], low ^ COOKIE[1]])))
}

fn refusal(value: &[u8]) -> Result<Refusal, StunError> {
    let ([_, _, class, number], reason) = value.split_first_chunk::<4>().ok_or(StunError::Damaged)?;
    let code = u16::from(class & 7) * 100 + u16::from(*number);
    // Some servers count the padding as text.
    Ok(Refusal { code, reason: String::from_utf8_lossy(reason).trim_end_matches('\0').to_owned() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// The id in RFC 5769 §2.2.
    const ID: TransactionId = [0xb7, 0xe7, 0xa7, 0x01, 0xbc, 0x34, 0xd6, 0x86, 0xfa, 0x87, 0xdf, 0xae];

    fn response(class: u16, attributes: &[(u16, Vec<u8>)]) -> Vec<u8> {
        let mut message = Request::Binding.write(&ID, None).unwrap();
        message[..2].copy_from_slice(&(class | 1).to_be_bytes());
        for (kind, value) in attributes {
            append(&mut message, *kind, value).unwrap();
        }
        message
    }

    #[test]
    fn the_address_of_rfc_5769_is_read() {
        let value = vec![0, 1, 0xa1, 0x47, 0xe1, 0x12, 0xa6, 0x43];
        let parsed = Response::parse(&response(SUCCESS, &[(XOR_MAPPED_ADDRESS, value)])).unwrap();
        assert_eq!((parsed.id, parsed.mapped), (ID, Some("192.0.2.1:32853".parse().unwrap())));
    }

    #[test]
    fn an_error_needs_its_code_and_a_request_is_no_response() {
        let parsed =
            Response::parse(&response(ERROR, &[(ERROR_CODE, b"\0\0\x04\x01No\0".to_vec())])).unwrap();
        assert_eq!(parsed.refusal, Some(Refusal { code: 401, reason: "No".to_owned() }));
        assert_eq!(Response::parse(&response(ERROR, &[])), Err(StunError::Damaged));
        assert_eq!(Response::parse(&response(0, &[])), Err(StunError::NoResponse));
    }

    #[test]
    fn credentials_that_do_not_fit_are_refused() {
        let long = vec![0; 40_000];
        let credentials = Credentials { username: "a", realm: &long, nonce: &long, key: [0; 16] };
        assert_eq!(Request::Allocate.write(&ID, Some(&credentials)), Err(StunError::TooLong));
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: RngSeed::Fixed(8489),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn an_address_is_read_again_and_a_part_of_the_message_is_refused(
            v4 in any::<[u8; 4]>(), v6 in any::<[u8; 16]>(), is_v4 in any::<bool>(), port in any::<u16>(),
            nonce in prop::collection::vec(any::<u8>(), 0..9),
        ) {
            let (family, octets, ip) =
                if is_v4 { (1, v4.to_vec(), IpAddr::from(v4)) } else { (2, v6.to_vec(), IpAddr::from(v6)) };
            let mut value = vec![0_u8, family];
            value.extend((port ^ 0x2112).to_be_bytes());
            value.extend(octets.iter().zip(COOKIE.iter().chain(&ID)).map(|(byte, mask)| byte ^ mask));
            let message = response(SUCCESS, &[(NONCE, nonce.clone()), (XOR_RELAYED_ADDRESS, value)]);
            let parsed = Response::parse(&message).unwrap();
            prop_assert_eq!(parsed.relayed, Some(SocketAddr::new(ip, port)));
            prop_assert_eq!(parsed.nonce, Some(nonce));
            for length in 0..message.len() {
                prop_assert!(Response::parse(&message[..length]).is_err());
            }
        }

        #[test]
        fn no_attribute_causes_a_panic(
            attributes in prop::collection::vec((0..0x21_u16, prop::collection::vec(0..3_u8, 0..24)), 0..6),
            at in any::<prop::sample::Index>(), noise in any::<u8>(),
        ) {
            let mut message = response(ERROR, &attributes);
            let at = at.index(message.len());
            message[at] = noise;
            if let Ok(parsed) = Response::parse(&message) {
                prop_assert_eq!(&parsed.id[..], &message[8..HEADER_BYTES]);
            }
        }
    }
}
