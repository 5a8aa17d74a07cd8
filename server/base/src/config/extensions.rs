//! The keys and sections that are newer than the public fields of [`Config`], and the form of the whole configuration in a file.
//!
//! Other programs build `Config` and its sections as literals, so these cannot gain fields. [`Extensions`] holds the newer values, in
//! the only field of `Config` that has private content. Files, variables and the reference show nothing of this.

use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::properties::{Keys, Properties};
use super::{AddedDomains, Config};

/// A section whose struct may lack some of its keys. `section!` implements it.
pub trait Extensible: Sized {
    /// The keys that the struct lacks.
    type Added;
    /// All keys, for serde.
    type Whole;

    /// Combines both groups of keys.
    fn join(&self, added: &Self::Added) -> Self::Whole;

    /// The reverse of [`join`](Self::join).
    fn split(whole: Self::Whole) -> (Self, Self::Added);
}

macro_rules! sections {
    (frozen { $($frozen:ident: $frozen_type:ident,)+ } added { $($added:ident: $added_type:ident,)+ }) => {
        /// The added keys of each frozen section, and the added sections.
        #[derive(Debug, Clone, Default, PartialEq)]
        #[non_exhaustive]
        pub struct Extensions {
            $(
                #[doc = concat!("The added keys of `[", stringify!($frozen), "]`.")]
                pub $frozen: <super::$frozen_type as Extensible>::Added,
            )+
            $(
                #[doc = concat!("Section `[", stringify!($added), "]`.")]
                pub $added: super::$added_type,
            )+
        }

        /// The configuration as it is in a file.
        #[derive(Serialize, Deserialize)]
        #[serde(rename = "Config", deny_unknown_fields)]
        struct Whole {
            $($frozen: <super::$frozen_type as Extensible>::Whole,)+
            $(#[serde(default)] $added: super::$added_type,)+
        }

        impl Whole {
            fn join(config: &Config) -> Whole {
                let extensions = config.extensions();
                Whole {
                    $($frozen: config.$frozen.join(&extensions.$frozen),)+
                    $($added: extensions.$added.clone(),)+
                }
            }

            fn split(self) -> Config {
                $(let $frozen = super::$frozen_type::split(self.$frozen);)+
                let extensions = Extensions { $($frozen: $frozen.1,)+ $($added: self.$added,)+ };
                Config {
                    $($frozen: $frozen.0,)+
                    added: AddedDomains::empty(extensions),
                    explicit_keys: BTreeSet::new(),
                }
            }
        }

        /// The properties of a section's keys, in two groups: those of its struct, and the added ones.
        pub(super) fn properties_of(section: &str) -> Option<[&'static [Properties]; 2]> {
            match section {
                $(stringify!($frozen) => Some([
                    super::$frozen_type::PROPERTIES,
                    <super::$frozen_type as Extensible>::Added::PROPERTIES,
                ]),)+
                $(stringify!($added) => Some([super::$added_type::PROPERTIES, &[]]),)+
                _ => None,
            }
        }

        impl Config {
            /// [`Keys::unequal_keys`] of all sections, each with its section's name.
            pub(super) fn unequal_keys(&self, other: &Config) -> Vec<(&'static str, &'static str)> {
                let groups = [
                    $(
                        (stringify!($frozen), self.$frozen.unequal_keys(&other.$frozen)),
                        (stringify!($frozen), self.extensions().$frozen.unequal_keys(&other.extensions().$frozen)),
                    )+
                    $((stringify!($added), self.extensions().$added.unequal_keys(&other.extensions().$added)),)+
                ];
                let mut keys = Vec::new();
                for (section, names) in groups {
                    keys.extend(names.into_iter().map(|name| (section, name)));
                }
                keys
            }

            /// [`Keys::keep_fixed`] for all sections.
            pub(super) fn keep_fixed(&self, wanted: &mut Config) {
                $(self.$frozen.keep_fixed(&mut wanted.$frozen);)+
                $(self.extensions().$frozen.keep_fixed(&mut wanted.extensions_mut().$frozen);)+
                $(self.extensions().$added.keep_fixed(&mut wanted.extensions_mut().$added);)+
            }

            /// [`Keys::resolve_paths`] for all sections.
            pub(super) fn resolve_all_paths(&mut self, base: &Path) {
                $(self.$frozen.resolve_paths(base);)+
                $(self.extensions_mut().$frozen.resolve_paths(base);)+
                $(self.extensions_mut().$added.resolve_paths(base);)+
            }
        }
    };
}

sections! {
    frozen {
        node: Node,
        xmpp: Xmpp,
        contact: Contact,
        listen: Listen,
        tls: Tls,
        acme: Acme,
        web: Web,
        api: Api,
        events: Events,
        upload: Upload,
        proxy65: Proxy65,
        cluster: Cluster,
        components: Components,
        services: Services,
        auth: Auth,
        sources: Sources,
        registration: Registration,
        invitations: Invitations,
        search: Search,
        pubsub: Pubsub,
        rooms: Rooms,
        moderation: Moderation,
        federation: Federation,
        messages: Messages,
        archive: Archive,
        offline: Offline,
        receipts: Receipts,
        push: Push,
        filters: Filters,
        limits: Limits,
        storage: Storage,
        backup: Backup,
        health: Health,
        log: Log,
        http: Http,
        runtime: Runtime,
    }
    added {
        restore: Restore,
        console: Console,
        commands: Commands,
        compatibility: Compatibility,
        why: Why,
    }
}

impl Serialize for Config {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Whole::join(self).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Config {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Whole::deserialize(deserializer).map(Whole::split)
    }
}

impl Config {
    /// The keys that have no public field, by section: `config.extensions().restore.wait`.
    pub fn extensions(&self) -> &Extensions {
        &self.added.extensions
    }

    /// As [`extensions`](Self::extensions), for changing them.
    pub fn extensions_mut(&mut self) -> &mut Extensions {
        &mut self.added.extensions
    }
}
