//! PURE: encodes values for other nodes, for logs and for the store, and decodes them. Only this module calls
//! bincode. Its generic functions are compiled for hundreds of types, so they avoid closures and `?` on generic results.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Maximum size of an encoded value in bytes. No frame of any lane is larger.
pub const MAX_VALUE: usize = 16 << 20;

/// Why a value cannot be encoded or decoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The bytes do not encode the value, or the value cannot be encoded.
    #[error("malformed: {0}")]
    Malformed(String),
    /// The value ends before the bytes do.
    #[error("{0} bytes are left over")]
    Trailing(usize),
    /// The encoded value is larger than [`MAX_VALUE`].
    #[error("{0} bytes exceed the size limit")]
    TooLarge(usize),
    /// This release does not know the kind with this number.
    #[error("kind {0} is unknown")]
    UnknownKind(u16),
}

/// Encodes `value`.
///
/// # Errors
/// [`WireError::TooLarge`] above [`MAX_VALUE`]; [`WireError::Malformed`] for a sequence whose length is not known in
/// advance.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, WireError> {
    encode_after(&[], value)
}

/// A value without its type.
trait Encode {
    fn append_to(&self, bytes: &mut Vec<u8>) -> Result<usize, bincode::error::EncodeError>;
}

impl<T: Serialize> Encode for T {
    fn append_to(&self, bytes: &mut Vec<u8>) -> Result<usize, bincode::error::EncodeError> {
        bincode::serde::encode_into_std_write(self, bytes, bincode::config::standard())
    }
}

fn encode_after(prefix: &[u8], value: &dyn Encode) -> Result<Vec<u8>, WireError> {
    // Most values fit, so the buffer need not grow step by step.
    let mut bytes = Vec::with_capacity(128);
    bytes.extend_from_slice(prefix);
    let length = value.append_to(&mut bytes).map_err(malformed)?;
    if length > MAX_VALUE { Err(WireError::TooLarge(length)) } else { Ok(bytes) }
}

#[cold]
fn malformed(error: impl ToString) -> WireError {
    WireError::Malformed(error.to_string())
}

/// Decodes a value that takes all of `bytes`.
///
/// # Errors
/// [`WireError`] if the bytes are truncated, damaged or too many, or claim to contain more than [`MAX_VALUE`].
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    match decode_first(bytes) {
        Ok((value, [])) => Ok(value),
        Ok((_, rest)) => Err(WireError::Trailing(rest.len())),
        Err(error) => Err(error),
    }
}

/// Decodes the value at the beginning of `bytes`. Also returns the bytes after it, which a later release may have
/// added.
///
/// # Errors
/// As [`decode`].
pub fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, &[u8]), WireError> {
    if bytes.len() > MAX_VALUE {
        return Err(WireError::TooLarge(bytes.len()));
    }
    match bincode::serde::decode_from_slice(bytes, bincode::config::standard().with_limit::<MAX_VALUE>()) {
        Ok((value, used)) => Ok((value, bytes.get(used..).unwrap_or_default())),
        Err(error) => Err(malformed(error)),
    }
}

/// Encodes `value` after the number of its kind, a big-endian u16.
///
/// # Errors
/// As [`encode`].
pub fn encode_tagged<T: Serialize>(tag: u16, value: &T) -> Result<Bytes, WireError> {
    // Without spare capacity: queues count only the length.
    encode_after(&tag.to_be_bytes(), value).map(Vec::into_boxed_slice).map(Bytes::from)
}

/// Splits the output of [`encode_tagged`] into the number of the kind and the encoded value.
///
/// # Errors
/// [`WireError::Malformed`] if there are fewer than two bytes.
pub fn split_tag(bytes: &[u8]) -> Result<(u16, &[u8]), WireError> {
    let (tag, rest) =
        bytes.split_first_chunk::<2>().ok_or_else(|| malformed("the number of the kind is missing"))?;
    Ok((u16::from_be_bytes(*tag), rest))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    type Value = (String, u64, Vec<String>, Bytes, Option<i8>);

    #[test]
    fn values_come_back_and_damage_is_seen() {
        let value: Value = ("a".into(), 700, vec!["b".into()], Bytes::from_static(b"<x/>"), Some(-1));
        let bytes = encode(&value).unwrap();
        assert_eq!(decode::<Value>(&bytes).unwrap(), value);
        for cut in 0..bytes.len() {
            assert!(decode::<Value>(&bytes[..cut]).is_err(), "cut at {cut}");
        }
        let longer = [bytes.as_slice(), b"!"].concat();
        assert_eq!(decode::<Value>(&longer), Err(WireError::Trailing(1)));
    }

    #[test]
    fn a_length_that_lies_is_refused() {
        for length in [1_u64 << 26, 1 << 40, u64::MAX] {
            let mut bytes = encode(&length).unwrap();
            bytes.extend_from_slice(b"abc");
            assert!(decode::<Vec<String>>(&bytes).is_err());
            assert!(decode::<Bytes>(&bytes).is_err());
        }
    }

    #[test]
    fn a_value_above_the_limit_is_not_written() {
        let value = Bytes::from(vec![0; MAX_VALUE]);
        assert!(matches!(encode(&value), Err(WireError::TooLarge(_))));
    }

    proptest! {
        #[test]
        fn any_bytes_are_a_value_or_an_error(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(value) = decode::<Value>(&bytes) {
                prop_assert_eq!(decode::<Value>(&encode(&value).unwrap()).unwrap(), value);
            }
        }
    }
}
