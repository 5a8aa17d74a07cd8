//! One macro makes a section's struct, its defaults, its keys' properties and its documentation from the same lines.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// What is known of one key: the source of the reference page and of error messages.
#[derive(Debug, Clone, Copy)]
pub struct Key {
    /// The key's name inside its section.
    pub name: &'static str,
    /// What kind of value it takes.
    pub kind: Kind,
    /// The least and the greatest value, for numbers that have bounds; at most one entry.
    pub range: &'static [(u64, u64)],
    /// A value to show for a key that has no default, or better another value; TOML, at most one entry.
    pub example: &'static [&'static str],
    /// As `example`, for a key that most do without: the example file shows it as a comment.
    pub like: &'static [&'static str],
    /// The doc comment, a line an entry.
    pub text: &'static [&'static str],
}

impl Key {
    /// What an operator may write, in words: `whole number from 1 to 100`.
    pub fn allowed(&self) -> String {
        let kind = match self.kind {
            Kind::Flag => "true or false".to_owned(),
            Kind::Number => "whole number".to_owned(),
            Kind::Text => "string".to_owned(),
            Kind::Path => "path".to_owned(),
            Kind::Address => "address:port".to_owned(),
            Kind::OneOf(words) => one_of(words),
            Kind::Texts => "list of strings".to_owned(),
            Kind::Addresses => "list of address:port".to_owned(),
            Kind::Tables(keys) => format!("list of tables with {keys}"),
        };
        match self.range.first() {
            Some((low, high)) => format!("{kind} from {low} to {high}"),
            None => kind,
        }
    }
}

fn one_of(words: &[&str]) -> String {
    words.iter().map(|word| format!("\"{word}\"")).collect::<Vec<_>>().join(" or ")
}

/// The kinds of values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A boolean.
    Flag,
    /// A whole number that is not negative.
    Number,
    /// A string.
    Text,
    /// A path in the file system.
    Path,
    /// An IP address and a port.
    Address,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// A list of strings.
    Texts,
    /// A list of IP addresses with ports.
    Addresses,
    /// A list of tables with these keys, in words.
    Tables(&'static str),
}

impl Kind {
    /// Whether the value is written as one string in TOML.
    pub fn is_text(self) -> bool {
        matches!(self, Kind::Text | Kind::Path | Kind::Address | Kind::OneOf(_))
    }

    /// Whether the value is a list of strings in TOML.
    pub fn is_list(self) -> bool {
        matches!(self, Kind::Texts | Kind::Addresses)
    }
}

/// A Rust type that can stand behind a key.
pub trait Described {
    /// The kind an operator sees.
    const KIND: Kind;

    /// Makes the relative paths in the value count from `base`. A table that names files must implement it.
    fn resolve_paths(&mut self, _base: &Path) {}
}

macro_rules! described {
    ($($type:ty => $kind:expr),+ $(,)?) => { $(impl Described for $type { const KIND: Kind = $kind; })+ };
}

described! {
    bool => Kind::Flag,
    u16 => Kind::Number,
    u32 => Kind::Number,
    u64 => Kind::Number,
    usize => Kind::Number,
    String => Kind::Text,
    SocketAddr => Kind::Address,
    Vec<String> => Kind::Texts,
    Vec<SocketAddr> => Kind::Addresses,
}

impl Described for PathBuf {
    const KIND: Kind = Kind::Path;

    fn resolve_paths(&mut self, base: &Path) {
        *self = base.join(&*self);
    }
}

impl<T: Described> Described for Option<T> {
    const KIND: Kind = T::KIND;

    fn resolve_paths(&mut self, base: &Path) {
        if let Some(value) = self {
            value.resolve_paths(base);
        }
    }
}

/// A section of the configuration.
pub trait Section {
    /// The section's name between brackets.
    const NAME: &'static str;
    /// The section's doc comment, a line an entry.
    const ABOUT: &'static [&'static str];
    /// Its keys, in the order of the reference.
    const KEYS: &'static [Key];
}

/// Makes a section: `field: Type = default, in low..=high, example "toml", like "toml" => Class, Effect;` after a doc comment.
///
/// `Class` is a [`KeyClass`](super::KeyClass), and `Effect` a [`TakesEffect`](super::properties::TakesEffect). Neither has a default, so
/// that no value reaches a backup because a word was forgotten.
///
/// The struct of a released section is frozen. Its newer keys follow in a block `added { .. }`, and their values are kept in
/// [`Extensions`](super::extensions::Extensions). There, a key with `, if test` before the arrow exists only in the unit tests.
macro_rules! section {
    (@keys $name:ident { $($field:ident $(, if $cfg:meta)? => $class:ident, $effect:ident;)+ }) => {
        #[allow(unused, reason = "a struct is empty if its keys exist only in the unit tests")]
        const _: () = {
            use $crate::config::properties::{KeyClass, Keys, Properties, TakesEffect};
            use $crate::config::section::Described;

            impl Keys for $name {
                const PROPERTIES: &'static [Properties] = &[$(
                    $(#[cfg($cfg)])?
                    Properties { name: stringify!($field), class: KeyClass::$class, effect: TakesEffect::$effect },
                )+];

                fn unequal_keys(&self, other: &Self) -> Vec<&'static str> {
                    let mut names = Vec::new();
                    $(
                        $(#[cfg($cfg)])?
                        if self.$field != other.$field {
                            names.push(stringify!($field));
                        }
                    )+
                    names
                }

                fn keep_fixed(&self, wanted: &mut Self) {
                    $(
                        $(#[cfg($cfg)])?
                        if TakesEffect::$effect.needs_restart() {
                            wanted.$field.clone_from(&self.$field);
                        }
                    )+
                }

                fn resolve_paths(&mut self, base: &std::path::Path) {
                    $( $(#[cfg($cfg)])? Described::resolve_paths(&mut self.$field, base); )+
                }
            }
        };
    };
    (@extensible $name:ident { $($frozen:tt)* }) => {
        impl $crate::config::extensions::Extensible for $name {
            type Added = ();
            type Whole = $name;

            fn join(&self, (): &()) -> $name {
                self.clone()
            }

            fn split(whole: $name) -> ($name, ()) {
                (whole, ())
            }
        }
    };
    (
        @extensible $name:ident { $($field:ident: $type:ty,)+ }
        {$(
            $(#[doc = $text:literal])+
            $added:ident: $added_type:ty = $default:expr $(, if $cfg:meta)? => $class:ident, $effect:ident;
        )+}
    ) => {
        const _: () = {
            use $crate::config::extensions::Extensible;

            /// The keys of the block `added`.
            #[derive(Debug, Clone, PartialEq)]
            #[non_exhaustive]
            pub struct Added {
                $( $(#[cfg($cfg)])? $(#[doc = $text])+ pub $added: $added_type, )+
            }

            #[allow(clippy::derivable_impls, reason = "it depends on the defaults")]
            impl Default for Added {
                fn default() -> Self {
                    Added { $( $(#[cfg($cfg)])? $added: $default, )+ }
                }
            }

            $crate::config::section::section! { @keys Added { $($added $(, if $cfg)? => $class, $effect;)+ } }

            /// The section as it is in a file. Missing keys have defaults, because earlier releases do not write the added ones.
            #[derive(serde::Serialize, serde::Deserialize)]
            #[serde(deny_unknown_fields, default)]
            pub struct Whole {
                $( $field: $type, )+
                $( $(#[cfg($cfg)])? $added: $added_type, )+
            }

            impl Default for Whole {
                fn default() -> Self {
                    $name::default().join(&Added::default())
                }
            }

            impl Extensible for $name {
                type Added = Added;
                type Whole = Whole;

                fn join(&self, added: &Added) -> Whole {
                    let $name { $($field,)+ } = self.clone();
                    let Added { $( $(#[cfg($cfg)])? $added, )+ } = added.clone();
                    Whole { $($field,)+ $( $(#[cfg($cfg)])? $added, )+ }
                }

                fn split(whole: Whole) -> ($name, Added) {
                    ($name { $($field: whole.$field,)+ }, Added { $( $(#[cfg($cfg)])? $added: whole.$added, )+ })
                }
            }
        };
    };
    (
        $(#[doc = $about:literal])+
        $name:ident = $section:literal {
            $(
                $(#[doc = $text:literal])+
                $field:ident : $type:ty = $default:expr
                $(, in $low:literal ..= $high:literal)? $(, example $example:literal)? $(, like $like:literal)?
                => $class:ident, $effect:ident;
            )+
        }
        $(added {
            $(
                $(#[doc = $added_text:literal])+
                $added:ident : $added_type:ty = $added_default:expr
                $(, in $added_low:literal ..= $added_high:literal)? $(, example $added_example:literal)?
                $(, like $added_like:literal)? $(, if $cfg:meta)?
                => $added_class:ident, $added_effect:ident;
            )+
        })?
    ) => {
        $crate::config::section::section! {
            @extensible $name { $($field: $type,)+ }
            $({$(
                $(#[doc = $added_text])+
                $added: $added_type = $added_default $(, if $cfg)? => $added_class, $added_effect;
            )+})?
        }

        $crate::config::section::section! { @keys $name { $($field => $class, $effect;)+ } }

        $(#[doc = $about])+
        #[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $( $(#[doc = $text])+ pub $field: $type, )+
        }

        impl Default for $name {
            fn default() -> Self {
                $name { $( $field: $default, )+ }
            }
        }

        impl $crate::config::section::Section for $name {
            const NAME: &'static str = $section;
            const ABOUT: &'static [&'static str] = &[$($about),+];
            const KEYS: &'static [$crate::config::section::Key] = &[
                $( $crate::config::section::Key {
                    name: stringify!($field),
                    kind: <$type as $crate::config::section::Described>::KIND,
                    range: &[$(($low, $high))?],
                    example: &[$($example)?],
                    like: &[$($like)?],
                    text: &[$($text),+],
                }, )+
                $($( $(#[cfg($cfg)])? $crate::config::section::Key {
                    name: stringify!($added),
                    kind: <$added_type as $crate::config::section::Described>::KIND,
                    range: &[$(($added_low, $added_high))?],
                    example: &[$($added_example)?],
                    like: &[$($added_like)?],
                    text: &[$($added_text),+],
                }, )+)?
            ];
        }
    };
}

/// Makes an enum whose values are written as words.
macro_rules! words {
    (
        $(#[doc = $about:literal])+
        $name:ident { $( $(#[doc = $text:literal])+ $variant:ident = $word:literal, )+ }
    ) => {
        $(#[doc = $about])+
        #[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
        pub enum $name {
            $( $(#[doc = $text])+ #[serde(rename = $word)] $variant, )+
        }

        impl $crate::config::section::Described for $name {
            const KIND: $crate::config::section::Kind =
                $crate::config::section::Kind::OneOf(&[$($word),+]);
        }
    };
}

pub(super) use {section, words};
