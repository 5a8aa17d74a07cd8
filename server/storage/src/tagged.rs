//! The permanent encoding of values that are stored in logs or sent between nodes: the number of the kind, then its
//! fields.

/// Defines an enum whose kinds have permanent numbers, and its encoding.
///
/// A number is never reused for another kind, and the fields of a kind never change, because nodes must be able to read
/// logs of an older release and messages of nodes with another release. A changed kind is a new kind. `since` is the
/// first version of the store protocol that knows it.
///
/// With `or Added`, the enum also carries the kinds of a second one, which keep their own numbers, names and versions. It then needs
/// `From<Added>` and `const fn added(&self) -> Option<&Added>`. A row that ends with `if test` exists only in the unit tests.
macro_rules! tagged {
    (
        $(#[$meta:meta])*
        $vis:vis enum $enum:ident $(or $added:ident)? {
            $($(#[$doc:meta])* $tag:literal $name:ident($body:ty), since $since:expr $(, if $cfg:meta)?;)*
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        $vis enum $enum {
            $($(#[cfg($cfg)])? $(#[$doc])* $name($body),)*
        }

        impl $enum {
            /// Whether a kind has this number.
            #[allow(dead_code, reason = "only for enums that share their numbers")]
            pub(crate) const fn has_tag(_tag: u16) -> bool {
                $($(#[cfg($cfg)])? if _tag == $tag { return true; })*
                false
            }

            /// The first version of the store protocol that knows the kind.
            $vis const fn since(&self) -> u16 {
                $(if let Some(added) = self.added() { return $added::since(added); })?
                match *self { $($(#[cfg($cfg)])? $enum::$name(_) => $since,)* }
            }

            /// The name of the kind, for logs and metrics.
            $vis const fn name(&self) -> &'static str {
                $(if let Some(added) = self.added() { return $added::name(added); })?
                match *self { $($(#[cfg($cfg)])? $enum::$name(_) => stringify!($name),)* }
            }

            /// Encodes the value: the number as a big-endian `u16`, then the fields.
            ///
            /// # Errors
            /// As [`encode`](althing_cluster::wire::encode).
            $vis fn encode(&self) -> Result<bytes::Bytes, althing_cluster::wire::WireError> {
                $(if let Some(added) = self.added() { return $added::encode(added); })?
                match *self {
                    $($(#[cfg($cfg)])? $enum::$name(ref body) => althing_cluster::wire::encode_tagged($tag, body),)*
                }
            }

            /// Decodes a value. All of `bytes` must belong to it.
            ///
            /// # Errors
            /// [`WireError::UnknownKind`](althing_cluster::wire::WireError::UnknownKind) for a kind of a later release,
            /// another `WireError` if `bytes` is damaged.
            $vis fn decode(bytes: &[u8]) -> Result<Self, althing_cluster::wire::WireError> {
                let (tag, _body) = althing_cluster::wire::split_tag(bytes)?;
                #[allow(clippy::match_single_binding, reason = "a table can be empty")]
                match tag {
                    $($(#[cfg($cfg)])? $tag => althing_cluster::wire::decode(_body).map($enum::$name),)*
                    $(other if $added::has_tag(other) => $added::decode(bytes).map(Self::from),)?
                    other => Err(althing_cluster::wire::WireError::UnknownKind(other)),
                }
            }
        }
    };
}

pub(crate) use tagged;

#[cfg(test)]
pub(crate) use crate::golden::assert_golden;
