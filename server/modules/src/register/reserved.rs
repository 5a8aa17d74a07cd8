//! Reserved addresses: the accounts and rooms to which the operator's settings grant something.
//!
//! A setting names an address, not its owner. Whoever creates the account or room would get its permissions, its messages or its users'
//! trust. So registration, invitations and room creation refuse these addresses, whether or not they have existed before.

use std::collections::HashSet;
use std::sync::Arc;

use arc_swap::ArcSwap;

use althing_base::config::{Config, FilterAction};
use althing_engine::auth::policy::{Ability, allows, privilege_of};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;

/// The addresses in the settings of the installed plug-ins.
#[derive(Default)]
pub(crate) struct PluginAddresses(ArcSwap<HashSet<BareJid>>);

/// Replaces the addresses that plug-ins reserve.
pub fn reserve_for_plugins(node: &NodeContext, addresses: HashSet<BareJid>) {
    node.state::<PluginAddresses>().0.store(Arc::new(addresses));
}

/// Whether only an operator or administrator may create the account or room at `address`.
pub fn is_reserved_address(node: &NodeContext, address: &BareJid) -> bool {
    privilege_of(node, address, &[]).is_some()
        || node.config().reserves_name(address)
        || configured_addresses(&node.config()).any(|configured| configured == *address)
        || node.state::<PluginAddresses>().0.load().contains(address)
        || allows(node, address, Ability::RunByPlugin)
}

/// The addresses in the configuration, apart from administrators. A new key that grants something to an address belongs here.
fn configured_addresses(config: &Config) -> impl Iterator<Item = BareJid> {
    // A list can be a PEP node.
    let list_owners = config.moderation.lists().map(|list| list.service);
    let passing_rules = config.filters.rules.iter().filter(|rule| rule.action == FilterAction::Pass);
    let unfiltered = passing_rules.flat_map(|rule| rule.from.iter().chain(&rule.to).flatten());
    let directory_rooms = config.sources.synchronized().flat_map(|(_, sync)| sync.rooms.keys());
    let provider_rooms = config.sources.oidc.iter().flat_map(|source| source.rooms.keys());
    let listed =
        unfiltered.chain(directory_rooms).chain(provider_rooms).filter_map(|text| BareJid::new(text).ok());
    config.contact.addresses().chain(list_owners).chain(listed)
}

/// The addresses of accounts and rooms in a plug-in's setting, which can be a list, JSON or a sentence.
pub fn addresses_in(text: &str) -> impl Iterator<Item = BareJid> {
    let is_separator = |letter: char| letter.is_whitespace() || ",;:/?=|<>()[]\"'".contains(letter);
    // A local part can contain some of these separators, so the entries of a plain list are tried whole as well.
    let entries = text.split(|letter: char| letter.is_whitespace() || letter == ',');
    let words = entries.chain(text.split(is_separator)).filter(|word| word.contains('@'));
    words.filter_map(|word| BareJid::new(word.trim_end_matches(['.', '!'])).ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_found_in_lists_and_sentences() {
        for (text, address) in [
            ("ben@a.test,Ann@a.test", "ann@a.test"),
            (r#"{"to":["ann@a.test"]}"#, "ann@a.test"),
            ("Questions? Ask ann@a.test!", "ann@a.test"),
            ("Ask us (xmpp:ann@a.test?message).", "ann@a.test"),
            ("ann@a.test/desk", "ann@a.test"),
            ("ben@a.test ann(hr)@a.test", "ann(hr)@a.test"),
        ] {
            assert!(addresses_in(text).any(|found| found.as_str() == address), "{text}");
        }
        assert_eq!(addresses_in("a.test, lobby, @, 24").count(), 0);
    }
}
