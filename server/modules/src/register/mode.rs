//! The mode of each domain: whether its users may encrypt with OMEMO.
//!
//! The mode is not stored. A domain is in team mode while the bundled plug-in `team-mode` is enabled for it, which the crate
//! `althing-plugins` reports here.

use arc_swap::ArcSwap;

use althing_engine::core::context::NodeContext;

/// The operator's choice between end-to-end encryption and a history that all clients can read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Apps can encrypt, and the web chat and bots cannot read those messages.
    Private,
    /// OMEMO is refused.
    Team,
}

/// The domains that are in team mode.
#[derive(Debug, Default)]
pub enum TeamDomains {
    /// No domain.
    #[default]
    None,
    /// All domains, including those that are added later.
    All,
    /// Only these domains.
    Only(Vec<String>),
}

/// The modes that are in force on a node.
#[derive(Default)]
pub struct Modes(ArcSwap<TeamDomains>);

impl Modes {
    /// The modes of `node`.
    pub fn of(node: &NodeContext) -> &Self {
        node.state::<Modes>()
    }

    /// Puts these domains into team mode, and all others into private mode.
    pub fn replace(&self, domains: TeamDomains) {
        self.0.store(domains.into());
    }

    /// The mode of a domain of this server.
    pub fn get(&self, domain: &str) -> Mode {
        match &**self.0.load() {
            TeamDomains::All => Mode::Team,
            TeamDomains::Only(domains) if domains.iter().any(|own| own == domain) => Mode::Team,
            TeamDomains::Only(_) | TeamDomains::None => Mode::Private,
        }
    }
}
