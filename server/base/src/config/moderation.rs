//! Section `[moderation]`: real-time block lists.

use percent_encoding::percent_decode_str;

use althing_proto::jid::{self, BareJid};
use althing_storage::MAX_BLOCK_LIST_NAME_BYTES;

use super::Config;
use super::section::section;
use super::validate::{Finding, finding};

/// Maximum number of block lists.
const MAX_LISTS: usize = 8;

section! {
    /// Real-time block lists. Keep the section the same on all nodes of a cluster.
    Moderation = "moderation" {
        /// Up to 8 publish-subscribe nodes that list the addresses of spammers. Listed addresses cannot join rooms in which
        /// they have no affiliation, or message users who do not have them in their roster.
        block_lists: Vec<String> = Vec::new(), like "[\"xmpp:lists.example.net?;node=spammers\"]" => Kept, Reload;
        /// Interval in seconds between full reloads of each list, in case a notification was lost.
        refresh_s: u64 = 3600, in 1..=604800 => Kept, Reload;
    }
}

/// An entry of `moderation.block_lists`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockListAddress {
    /// The entry as it is written, which is the name of the list in the store and the log.
    pub uri: String,
    /// The publish-subscribe service.
    pub service: BareJid,
    /// The node there.
    pub node: String,
}

impl BlockListAddress {
    /// Parses `xmpp:SERVICE?;node=NODE` (XEP-0060, "PubSub URIs").
    pub fn parse(uri: &str) -> Option<Self> {
        let (service, query) = uri.strip_prefix("xmpp:")?.split_once('?')?;
        let node = query.split(';').find_map(|pair| pair.strip_prefix("node="))?;
        let [service, node] = [service, node].map(|part| percent_decode_str(part).decode_utf8().ok());
        let is_printable =
            |text: &str| text.chars().all(|c| !c.is_control() && !('\u{fffe}'..='\u{ffff}').contains(&c));
        let node = node.filter(|node| !node.is_empty() && is_printable(node))?.into_owned();
        let service = jid::parse(&service?).ok().filter(|service| service.resource().is_none())?.into_bare();
        let fits = uri.len() <= MAX_BLOCK_LIST_NAME_BYTES && is_printable(uri);
        fits.then(|| BlockListAddress { uri: uri.to_owned(), service, node })
    }
}

impl Moderation {
    /// The entries of `block_lists`.
    pub fn lists(&self) -> impl Iterator<Item = BlockListAddress> {
        self.block_lists.iter().filter_map(|uri| BlockListAddress::parse(uri))
    }
}

impl Config {
    pub(super) fn check_moderation(&self, found: &mut Vec<Finding>) {
        const KEY: &str = "moderation.block_lists";
        let lists = &self.moderation.block_lists;
        if lists.len() > MAX_LISTS {
            found.push(finding(
                KEY,
                format!("has too many lists ({})", lists.len()),
                format!("up to {MAX_LISTS}"),
            ));
        }
        for uri in lists {
            let (what, allowed) = match BlockListAddress::parse(uri) {
                None => ("is not the address of a node", "xmpp:SERVICE?;node=NODE"),
                Some(list)
                    if !self.federation.enabled && !self.is_own_domain(list.service.domain().as_str()) =>
                {
                    ("is on another server", "a list of this server, or federation.enabled = true")
                }
                Some(_) => continue,
            };
            found.push(finding(KEY, format!("\"{uri}\" {what}"), allowed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_names_a_service_and_a_node() {
        for uri in ["xmpp:a.example?;node=b%20c", "xmpp:A.example?pubsub;action=subscribe;node=b%20c"] {
            let list = BlockListAddress::parse(uri).unwrap();
            assert_eq!((list.service.as_str(), list.node.as_str()), ("a.example", "b c"));
        }
        for uri in ["a.example", "xmpp:a.example", "xmpp:a?;node=", "xmpp:a/r?;node=b", "xmpp:a?;node=%00"] {
            assert_eq!(BlockListAddress::parse(uri), None, "{uri}");
        }
    }
}
