//! PURE: the parts of an address in their normal form.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::ops::Deref;
use std::str::FromStr;

use ref_cast::{RefCastCustom, ref_cast_custom};

use super::{AddressError, prepare, stored};

macro_rules! parts {
    ($($(#[$doc:meta])* $owned:ident, $borrowed:ident, $prepare:path, $stored:path;)*) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
        pub struct $owned(String);

        #[doc = concat!("A borrowed [`", stringify!($owned), "`].")]
        #[derive(Debug, PartialEq, Eq, Hash, PartialOrd, Ord, RefCastCustom)]
        #[repr(transparent)]
        pub struct $borrowed(str);

        impl $owned {
            /// Prepares `text`. The result borrows it if it is already in normal form.
            ///
            /// # Errors
            /// [`AddressError`].
            #[allow(clippy::new_ret_no_self)] // Returns a `Cow`, because most texts are in normal form and need no allocation.
            pub fn new(text: &str) -> Result<Cow<'_, $borrowed>, AddressError> {
                Ok(match $prepare(text)? {
                    Cow::Borrowed(text) => Cow::Borrowed($borrowed::prepared(text)),
                    Cow::Owned(text) => Cow::Owned($owned(text)),
                })
            }

            /// The text.
            pub fn into_inner(self) -> String {
                self.0
            }
        }

        impl $borrowed {
            /// Wraps a text that is in normal form.
            #[ref_cast_custom]
            pub(super) fn prepared(text: &str) -> &Self;

            /// The text.
            pub fn as_str(&self) -> &str {
                &self.0
            }

            /// The form of the part in the store and between nodes.
            pub fn stored(&self) -> Cow<'_, str> {
                $stored(&self.0)
            }
        }

        impl Deref for $owned {
            type Target = $borrowed;

            fn deref(&self) -> &$borrowed {
                $borrowed::prepared(&self.0)
            }
        }

        impl Borrow<$borrowed> for $owned {
            fn borrow(&self) -> &$borrowed {
                self
            }
        }

        impl ToOwned for $borrowed {
            type Owned = $owned;

            fn to_owned(&self) -> $owned {
                $owned(self.0.to_owned())
            }
        }

        impl FromStr for $owned {
            type Err = AddressError;

            fn from_str(text: &str) -> Result<Self, AddressError> {
                Self::new(text).map(Cow::into_owned)
            }
        }

        impl fmt::Display for $owned {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl fmt::Display for $borrowed {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }
    )*};
}

parts! {
    /// The part before the `@`: the name of an account.
    NodePart, NodeRef, prepare::local, stored::write_local;
    /// The domain, in its Unicode form and without a final dot.
    DomainPart, DomainRef, prepare::domain, stored::write_domain;
    /// The part after the first `/`.
    ResourcePart, ResourceRef, prepare::resource, stored::write_resource;
}
