//! PURE: encodes values for other nodes, for logs and for the store, and decodes them. Only this module calls
//! bincode. Its generic functions are compiled for hundreds of types, so they avoid closures and `?` on generic results.

use std::cell::Cell;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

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
    encode_after(&[], value).map(Encoded::into_vec)
}

/// As [`encode`], without an allocation. For bytes that the caller copies elsewhere.
///
/// # Errors
/// As [`encode`].
pub fn encode_borrowed<T: Serialize>(value: &T) -> Result<Encoded, WireError> {
    encode_after(&[], value)
}

/// The largest buffer that a thread keeps for its next value, in bytes.
const MAX_KEPT_BYTES: usize = 16 << 10;

thread_local! {
    /// A value's size is unknown in advance, and a new buffer would have to grow in several steps.
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
}

/// An encoded value in the thread's buffer. Dropping it returns the buffer.
pub struct Encoded(Vec<u8>);

impl Encoded {
    /// The bytes without spare capacity, because queues count only the length.
    fn into_vec(mut self) -> Vec<u8> {
        if self.0.capacity() <= MAX_KEPT_BYTES {
            return self.0.clone();
        }
        self.0.shrink_to_fit();
        std::mem::take(&mut self.0)
    }
}

impl AsRef<[u8]> for Encoded {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Encoded {
    fn drop(&mut self) {
        if self.0.capacity() <= MAX_KEPT_BYTES {
            self.0.clear();
            let _thread_is_ending = BUFFER.try_with(|buffer| buffer.set(std::mem::take(&mut self.0)));
        }
    }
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

fn encode_after(prefix: &[u8], value: &dyn Encode) -> Result<Encoded, WireError> {
    let mut encoded = Encoded(BUFFER.try_with(Cell::take).unwrap_or_default());
    // A value within another one finds the thread's buffer in use. Most values fit into this size.
    encoded.0.reserve(128);

    encoded.0.extend_from_slice(prefix);
    let length = value.append_to(&mut encoded.0).map_err(malformed)?;
    if length > MAX_VALUE { Err(WireError::TooLarge(length)) } else { Ok(encoded) }
}

#[cold]
fn malformed(error: impl ToString) -> WireError {
    WireError::Malformed(error.to_string())
}

/// Decodes a value that takes all of `bytes`.
///
/// # Errors
/// [`WireError`] if the bytes are truncated, damaged or too many, or claim to contain more than [`MAX_VALUE`].
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, WireError> {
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
pub fn decode_first<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), WireError> {
    if bytes.len() > MAX_VALUE {
        return Err(WireError::TooLarge(bytes.len()));
    }
    match bincode::serde::borrow_decode_from_slice(
        bytes,
        bincode::config::standard().with_limit::<MAX_VALUE>(),
    ) {
        Ok((value, used)) => Ok((value, bytes.get(used..).unwrap_or_default())),
        Err(error) => Err(malformed(error)),
    }
}

/// Encodes `value` after the number of its kind, a big-endian u16.
///
/// # Errors
/// As [`encode`].
pub fn encode_tagged<T: Serialize>(tag: u16, value: &T) -> Result<Bytes, WireError> {
    encode_after(&tag.to_be_bytes(), value).map(Encoded::into_vec).map(Bytes::from)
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

    #[test]
    fn a_value_contains_nothing_of_the_values_encoded_before_or_around_it() {
        for length in [5, MAX_KEPT_BYTES - 8, 2 * MAX_KEPT_BYTES, MAX_VALUE] {
            let _earlier = encode(&Bytes::from(vec![7; length]));
            let outer = encode_borrowed(&"outer").unwrap();
            assert_eq!(encode(&"inner").unwrap(), b"\x05inner");
            assert_eq!(decode::<&str>(outer.as_ref()), Ok("outer"));
        }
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
