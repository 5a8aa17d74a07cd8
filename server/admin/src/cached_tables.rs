//! The registry of all cached tables, which a node loads when it starts and after a restore.

use althing_engine::core::cached_tables::Registry;
use althing_modules::block_lists;
use althing_net::bans;
use althing_services::{directory, domains, missing_keys, webhooks};

/// The domains come first, because the missing keys are looked up for each of them. Tables that can be slow to load come last.
pub static TABLES: Registry<'static> = Registry(&[
    &domains::TABLE,
    &missing_keys::TABLE,
    &bans::TABLE,
    &directory::ADMINS_TABLE,
    &webhooks::TABLE,
    &althing_plugins::TABLE,
    &block_lists::TABLE,
]);
