//! Isolated domains: which addresses are cut off from each other.

use super::Config;

impl Config {
    /// This configuration with the domains that the store marks as isolated. [`Config::with_added`] keeps them.
    pub fn with_stored_isolation(mut self, mut domains: Vec<String>) -> Config {
        domains.sort();
        self.added.isolated = domains;
        self
    }

    /// The domains of [`Config::with_stored_isolation`], sorted.
    pub fn stored_isolation(&self) -> &[String] {
        &self.added.isolated
    }

    /// Whether any domain may be isolated. Without one, this is the whole cost of a check.
    pub fn has_isolation(&self) -> bool {
        !self.added.isolated.is_empty() || self.xmpp.hosts.iter().any(|host| host.isolated == Some(true))
    }

    /// Whether `domain` is isolated. A value in `xmpp.hosts` overrides the stored one.
    pub fn is_isolated(&self, domain: &str) -> bool {
        let is_stored = || self.added.isolated.binary_search_by(|name| name.as_str().cmp(domain)).is_ok();
        self.host(domain).and_then(|host| host.isolated).unwrap_or_else(is_stored)
    }

    /// The isolated domain that `address` belongs to: as the domain itself, one of its services, or a component below it.
    pub fn isolated_domain_of<'a>(&'a self, address: &'a str) -> Option<&'a str> {
        let above_component = || {
            let mut name = Some(address).filter(|address| self.is_component(address))?;
            while !self.serves(name) {
                name = name.split_once('.')?.1;
            }
            Some(name)
        };
        self.domain_of(address).or_else(above_component).filter(|domain| self.is_isolated(domain))
    }

    /// Whether isolation separates the addresses with these two domain parts.
    pub fn separates(&self, one: &str, other: &str) -> bool {
        // The operator has explicitly given such a component access to the domain.
        let is_privileged = |component: &str, address: &str| {
            let granted = self.privileges_of(component).zip(self.domain_of(address));
            granted.is_some_and(|(privileges, domain)| privileges.has_domain(domain))
        };
        self.has_isolation()
            && one != other
            && self.isolated_domain_of(one) != self.isolated_domain_of(other)
            && !is_privileged(one, other)
            && !is_privileged(other, one)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::External;

    #[test]
    fn an_isolated_domain_reaches_only_its_own_parts() {
        let text = "domains = ['a.test', 'b.test', 'sub.b.test', 'c.test']\nadmins = []\nhosts = [\
                    { domain = 'a.test', isolated = false }, { domain = 'b.test', rooms = 'groups.test', isolated = true }]";
        let mut config = Config { xmpp: toml::from_str(text).unwrap(), ..Config::default() };
        config.components.external = ["bridge.test", "irc.test", "irc.b.test", "irc.sub.b.test"]
            .map(|domain| External { domain: domain.to_owned(), ..External::default() })
            .into();
        config.components.external[0].privileges.domains = vec!["b.test".to_owned()];
        let config = config.with_stored_isolation(vec!["c.test".to_owned(), "a.test".to_owned()]);
        for inside in ["b.test", "groups.test", "upload.b.test", "irc.b.test", "bridge.test"] {
            assert!(!config.separates("b.test", inside) && !config.separates(inside, "b.test"), "{inside}");
        }
        for outside in ["a.test", "c.test", "sub.b.test", "irc.sub.b.test", "irc.test", "remote.b.test"] {
            assert!(
                config.separates("b.test", outside) && config.separates(outside, "groups.test"),
                "{outside}"
            );
        }
        assert!(!config.separates("a.test", "far.test") && config.separates("c.test", "bridge.test"));
    }
}
