//! The permanent encoding of values that are stored in logs or sent between nodes: the number of the kind, then its
//! fields.

/// Defines an enum whose kinds have permanent numbers, and its encoding.
///
/// A number is never reused for another kind, and the fields of a kind never change, because nodes must be able to read
/// logs of an older release and messages of nodes with another release. A changed kind is a new kind.
macro_rules! tagged {
    (
        $(#[$meta:meta])*
        pub enum $enum:ident { $($(#[$doc:meta])* $tag:literal $name:ident($body:ty),)* }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum $enum {
            $($(#[$doc])* $name($body),)*
        }

        impl $enum {
            /// The name of the kind, for logs and metrics.
            pub const fn name(&self) -> &'static str {
                match self { $($enum::$name(_) => stringify!($name),)* }
            }

            /// Encodes the value: the number as a big-endian `u16`, then the fields.
            ///
            /// # Errors
            /// As [`encode`](althing_cluster::wire::encode).
            pub fn encode(&self) -> Result<bytes::Bytes, althing_cluster::wire::WireError> {
                match self { $($enum::$name(body) => althing_cluster::wire::encode_tagged($tag, body),)* }
            }

            /// Decodes a value. All of `bytes` must belong to it.
            ///
            /// # Errors
            /// [`WireError::UnknownKind`](althing_cluster::wire::WireError::UnknownKind) for a kind of a later release,
            /// another `WireError` if `bytes` is damaged.
            pub fn decode(bytes: &[u8]) -> Result<Self, althing_cluster::wire::WireError> {
                let (tag, body) = althing_cluster::wire::split_tag(bytes)?;
                #[deny(unreachable_patterns, reason = "two kinds have the same number")]
                match tag {
                    $($tag => althing_cluster::wire::decode(body).map($enum::$name),)*
                    other => Err(althing_cluster::wire::WireError::UnknownKind(other)),
                }
            }
        }
    };
}

pub(crate) use tagged;

#[cfg(test)]
pub(crate) use crate::golden::assert_golden;
