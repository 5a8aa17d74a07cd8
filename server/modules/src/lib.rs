//! The modules. Each one is a file or folder, implements one specification and has one line in the registry below.
//! `CONTRIBUTING.md`, "Add a XEP", explains how to add a module.

pub use althing_engine::core::module::{Discovered, Feature, Module, Spec, Stage, is_info};
pub use archive::metadata_at_bind as archive_metadata;
pub use archive::preferences::read as read_archive_preferences;
pub use archive::preferences::written as write_archive_preferences;
pub use archive::results::archived_id;
pub use archive::search::{ArchiveOf, MessagePage, SearchTooLong, Words};
pub use privacy::rules::item as write_privacy_rule;
pub use privacy::rules::list as read_privacy_list;
pub use register::account_limit::{AccountLimitError, AccountPermit, permit_account};
pub use register::reserved;
pub use register::{anonymous, before_login, mode, new_address, remove_account};
pub use roster::groups;
pub use search::people;
pub use search::service as search_service;
pub use statistics::{
    MAX_OVER_NODES as FIGURES_NOT_ADDED, by_node as figures_by_node, of_node as figures_of_node,
};
pub use vcard::document as vcard_document;

/// The language tag and the JSON of each translation of the invitation pages.
const CATALOGUES: &[(&str, &str)] = include!(concat!(env!("OUT_DIR"), "/catalogues.rs"));

/// Declares each module with `mod`, and adds it to [`REGISTRY`]. Each names its hook for the life cycle of accounts, or `None` if
/// it keeps nothing about an account beyond the account's own rows and sessions.
macro_rules! modules {
    ($($visibility:vis $name:ident: $hook:expr,)*) => {
        $($visibility mod $name;)*

        #[allow(non_camel_case_types, dead_code, reason = "only the numbers are used")]
        enum Position { $($name,)* }

        /// The modules of this crate, in the order in which each stage of the pipeline calls them.
        pub const REGISTRY: &[&dyn Module] = &[$(&$name::MODULE,)*];

        /// `register`, the module for accounts, passes these to the engine.
        const LIFE_CYCLE_HOOKS: &[Option<althing_engine::core::module::LifeCycleHook>] = &[$($hook,)*];
    };
}

modules! {
    // XEP-0490 §5.2: no other module may see what it removes from a message.
    pub displayed: None,
    // XEP-0016 §2.2 rule 4: privacy lists are applied before all other delivery rules.
    pub blocking: None,
    pub reporting: None,
    privacy: None,
    pub block_lists: None,
    invisible: None,
    pub presence: None,
    pub roster: Some(roster::on_life_cycle),
    session: None,
    stanza_id: None,
    carbons: None,
    pub archive: None,
    pub inbox: None,
    offline: None,
    offline_retrieval: None,
    offline_batch: None,
    receipts: None,
    pub push: Some(push::on_life_cycle),
    register: None,
    pub invitations: None,
    private: None,
    pub pubsub: Some(pubsub::on_life_cycle),
    pub rooms: Some(rooms::on_life_cycle),
    room_search: None,
    upload: None,
    pub proxy65: None,
    pub vcard: None,
    vcard4: None,
    vcard_avatar: None,
    last: None,
    search: None,
    disco: None,
    caps: None,
    ecaps2: None,
    contact: None,
    services: None,
    multicast: None,
    pub commands: None,
    pub devices: None,
    statistics: None,
    stream_management: None,
    client_state: None,
    ping: None,
    version: None,
    time: None,
    ip_check: None,
}

/// Where the node inserts its module for XEP-0133 into [`REGISTRY`]. Ad-hoc commands are listed in the order of their modules.
pub const ADMIN_POSITION: usize = Position::commands as usize + 1;

/// Returns the beginning of a text: at most `most` bytes, and only whole characters.
fn truncate_to_bytes(text: &str, most: usize) -> &str {
    &text[..text.floor_char_boundary(most)]
}

#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;
