//! Section `[pubsub]`: the publish-subscribe service.

use super::section::{section, words};
use super::{Config, DomainService};

words! {
    /// The users who may create nodes at the publish-subscribe service, or rooms.
    Creators {
        /// All users of this server who have an account.
        Users = "users",
        /// The administrators.
        Admins = "admins",
    }
}

section! {
    /// The publish-subscribe service of each domain, at `pubsub.DOMAIN` or the address in `xmpp.hosts` (XEP-0060). Keep the
    /// section the same on all nodes of a cluster.
    Pubsub = "pubsub" {
        /// Whether the domains in `xmpp.domains` have the service. A component with the address `pubsub.DOMAIN` replaces it.
        service: bool = true => Kept, Reload;
        /// The accounts that may create nodes on the pubsub service: all local `users`, or only `admins`. The per-account
        /// limits also apply to each user's nodes on that service.
        creators: Creators = Creators::Users => Kept, Reload;
        /// Maximum number of subscriptions per node, including PEP nodes. Excess subscriptions are rejected with
        /// `policy-violation`.
        subscriptions: usize = 10_000, in 10..=100000 => Kept, Reload;
        /// Whether accounts announce that the server publishes read markers for their clients (XEP-0490, server assist). The server
        /// publishes them either way. Gajim 2.1 cannot send markers if this is announced.
        announce_server_assist: bool = false => Kept, Reload;
    }
}

impl Config {
    /// The domain whose publish-subscribe service has the address `domain`, if it is one.
    pub fn pubsub_host<'a>(&'a self, domain: &'a str) -> Option<&'a str> {
        if self.pubsub.service { self.service_host(DomainService::Pubsub, domain) } else { None }
    }

    /// The address of the publish-subscribe service of `host`, if there is one.
    pub fn pubsub_service(&self, host: &str) -> Option<String> {
        let domain = self.service_address(DomainService::Pubsub, host);
        (self.pubsub_host(&domain) == Some(host)).then_some(domain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::External;

    #[test]
    fn a_service_has_the_address_that_nothing_else_has() {
        let mut config = Config::default();
        config.xmpp.domains = vec!["a.example".to_owned(), "b.example".to_owned()];
        assert_eq!(config.pubsub_host("pubsub.a.example"), Some("a.example"));
        assert_eq!(config.pubsub_service("b.example").as_deref(), Some("pubsub.b.example"));
        for other in ["a.example", "pubsub.c.example", "pubsubxa.example", "x.pubsub.a.example"] {
            assert_eq!(config.pubsub_host(other), None, "{other}");
        }
        let domain = "pubsub.a.example".to_owned();
        config.components.external = vec![External { domain, ..External::default() }];
        config.xmpp.domains.push("pubsub.b.example".to_owned());
        assert_eq!((config.pubsub_service("a.example"), config.pubsub_service("b.example")), (None, None));
        config.components.external.clear();
        config.pubsub.service = false;
        assert_eq!(config.pubsub_service("a.example"), None);
    }
}
