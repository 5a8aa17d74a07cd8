//! The check of permanent encodings, which `tests/encoding/` shares with the unit tests.

/// Checks the encoding of every sample against its golden bytes, and that damaged bytes are refused.
macro_rules! assert_golden {
    ($enum:ident, $samples:expr) => {
        for (golden, value) in $samples {
            let bytes = value.encode().unwrap();
            let hex = data_encoding::HEXLOWER.encode(&bytes);
            assert_eq!(hex, golden, "{}", value.name());
            assert_eq!($enum::decode(&bytes), Ok(value));
            assert!($enum::decode(&bytes[..bytes.len() - 1]).is_err());
            assert!($enum::decode(&[&bytes[..], &[0]].concat()).is_err());
        }
        assert!($enum::decode(b"").is_err());
        assert_eq!(
            $enum::decode(&[0xff, 0xff, 0]),
            Err(althing_cluster::wire::WireError::UnknownKind(0xffff))
        );
    };
}

pub(crate) use assert_golden;
