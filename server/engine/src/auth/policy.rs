//! The account policy: what each kind of account may do, what may be done to it, and which accounts are privileged.
//!
//! All code asks [`allows`] and [`privilege_of`]; `make lint-tidy` rejects the underlying predicates elsewhere. Both depend only on
//! the address and the node's memory, so they never read the store, and the account need not exist. The state of an existing
//! account, such as its holds or its binding, is not a part of the policy.

use std::collections::BTreeSet;

use althing_base::config::Config;
use althing_proto::jid::{self, BareJid, Jid};
use althing_proto::sasl::anonymous;

use crate::core::context::NodeContext;
use crate::core::directory_admins::DirectoryAdmins;
use crate::routing::bots;

/// Maximum number of readers of abuse reports from the configuration, and from directories.
const MAX_REPORT_READERS: usize = 10;

/// Something that an account may do, or that may be done to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ability {
    /// A client or a browser may log in to it, and operators may give it credentials.
    LogIn,
    /// Its password is this server's alone, so its user may change it, and a link may reset it.
    OwnPassword,
    /// A directory, a web service or a token issuer checks its logins, in place of stored keys.
    SourceLogin,
    /// The synchronization of a directory creates, links and holds it.
    DirectorySync,
    /// It may be bound to a person at the provider.
    SingleSignOn,
    /// Tickets, device passwords and suspensions apply to it.
    ProviderCredentials,
    /// An operator, a registration, a source or a plug-in may create it.
    CreateByName,
    /// It outlasts its sessions, so it has a history and counts towards `max_accounts`.
    Persist,
    /// Its user may see and change its registration and its devices.
    ManageAccount,
    /// It may have a role in the console.
    UseConsole,
    /// It may reach remote servers.
    Federate,
    /// It may create invitations.
    Invite,
    /// It may create rooms.
    CreateRooms,
    /// It may upload files, and use the file transfer proxy.
    TransferFiles,
    /// It appears in the user search, may use it, and may read the whole profiles of its domain.
    Search,
    /// Bots respond to its messages.
    AskBots,
    /// A plug-in runs its session, and reads its inbox.
    RunByPlugin,
}

/// The type of an account's user.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Holder {
    Person,
    /// The user of an anonymous login (XEP-0175).
    Guest,
    Bot,
}

/// Which systems decide about an account. An account in `sources.local_accounts` is local in any domain, and so are
/// those of a domain in `sources.tokens_beside_passwords`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Origin {
    Local,
    /// LDAP, with or without a token issuer.
    Directory,
    /// A web service, a token issuer, or both.
    Service,
    /// An OpenID provider.
    Provider,
    DirectoryAndProvider,
    ServiceAndProvider,
}

/// The kinds of accounts that have an ability: each of these holders with each of these origins.
struct Rule {
    holders: &'static [Holder],
    /// `None` if the origin does not matter.
    origins: Option<&'static [Origin]>,
}

impl Ability {
    /// The policy table.
    fn rule(self) -> Rule {
        use Holder::{Bot, Guest, Person};
        use Origin::{Directory, DirectoryAndProvider, Local, Provider, Service, ServiceAndProvider};
        const WITH_DIRECTORY: &[Origin] = &[Directory, DirectoryAndProvider];
        const WITH_SOURCE: &[Origin] = &[Directory, Service, DirectoryAndProvider, ServiceAndProvider];
        const WITH_PROVIDER: &[Origin] = &[Provider, DirectoryAndProvider, ServiceAndProvider];

        match self {
            Ability::OwnPassword => Rule { holders: &[Person], origins: Some(&[Local]) },
            // The source refuses a guest's name, which would otherwise be checked against stored keys.
            Ability::SourceLogin => Rule { holders: &[Person, Guest], origins: Some(WITH_SOURCE) },
            Ability::DirectorySync => Rule { holders: &[Person], origins: Some(WITH_DIRECTORY) },
            Ability::SingleSignOn => Rule { holders: &[Person], origins: Some(WITH_PROVIDER) },
            Ability::ProviderCredentials => {
                Rule { holders: &[Person, Guest, Bot], origins: Some(WITH_PROVIDER) }
            }
            Ability::LogIn | Ability::UseConsole | Ability::AskBots => {
                Rule { holders: &[Person, Guest], origins: None }
            }
            Ability::CreateByName
            | Ability::Persist
            | Ability::ManageAccount
            | Ability::Federate
            | Ability::Invite
            | Ability::CreateRooms
            | Ability::TransferFiles
            | Ability::Search => Rule { holders: &[Person, Bot], origins: None },
            Ability::RunByPlugin => Rule { holders: &[Bot], origins: None },
        }
    }
}

impl Rule {
    /// The origin is looked up only if it matters, which it does for no ability on a message's path.
    fn covers(&self, holder: Holder, origin: impl FnOnce() -> Origin) -> bool {
        self.holders.contains(&holder) && self.origins.is_none_or(|origins| origins.contains(&origin()))
    }
}

/// Whether the account of `user`, which may be a session's address, has `ability`. Settings can restrict it further, and the
/// caller checks that the address is one of this server.
pub fn allows(node: &NodeContext, user: &Jid, ability: Ability) -> bool {
    if matches!(ability, Ability::LogIn | Ability::UseConsole)
        && node.config().blocks_account(&user.to_bare())
    {
        return false;
    }
    ability.rule().covers(holder_of(node, user), || match user.try_as_full() {
        Ok(session) => origin_of(&node.config(), &session.to_bare()),
        Err(account) => origin_of(&node.config(), account),
    })
}

/// Whether `user` has the name of an anonymous login.
pub(super) fn has_guest_name(user: &Jid) -> bool {
    user.node().is_some_and(|name| anonymous::is_name(name.as_str()))
}

/// Whether an issuer's tokens log in to `user`, although the account has its own password.
pub(super) fn takes_tokens_beside_password(node: &NodeContext, user: &BareJid) -> bool {
    node.config().sources.manages(user) && allows(node, user, Ability::OwnPassword)
}

fn holder_of(node: &NodeContext, user: &Jid) -> Holder {
    if bots::is_bot(node, user) {
        Holder::Bot
    } else if has_guest_name(user) {
        Holder::Guest
    } else {
        Holder::Person
    }
}

fn origin_of(config: &Config, user: &BareJid) -> Origin {
    let has_provider = config.oidc_of(user).is_some();
    if !config.sources.manages(user) || config.has_tokens_beside_passwords(user.domain().as_str()) {
        return if has_provider { Origin::Provider } else { Origin::Local };
    }
    let has_directory = config.sources.ldap.iter().any(|source| source.domain == user.domain().as_str());
    match (has_directory, has_provider) {
        (true, false) => Origin::Directory,
        (false, false) => Origin::Service,
        (true, true) => Origin::DirectoryAndProvider,
        (false, true) => Origin::ServiceAndProvider,
    }
}

/// The powers that come with control of an account. An account can have several of these.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Privilege {
    /// It is in `xmpp.admins`, or in a directory's `admin_group`.
    pub administers_server: bool,
    /// It is among the `admins` of its own domain.
    pub administers_domain: bool,
    /// It receives the abuse reports of all domains.
    pub reads_reports: bool,
    /// `console.roles` names it, or one of its groups.
    pub has_role: bool,
}

impl Privilege {
    /// Whether the account administers the server or its own domain.
    pub fn is_administrator(self) -> bool {
        self.administers_server || self.administers_domain
    }

    /// Whether it includes more than the administrators of the account's domain may give away.
    pub fn exceeds_domain(self) -> bool {
        self.administers_server || self.reads_reports || self.has_role
    }
}

/// The privilege of `user`, who is in `groups` at the provider. Returns `None` for an ordinary account.
///
/// This describes the account, whatever its sessions have logged in with. [`NodeContext::is_admin`] checks the sender of a request.
pub fn privilege_of(node: &NodeContext, user: &BareJid, groups: &[String]) -> Option<Privilege> {
    let config = node.config();
    let privilege = Privilege {
        administers_server: node.is_admin(user),
        administers_domain: config.is_domain_admin(user.as_str()),
        reads_reports: report_readers(node).contains(user),
        has_role: !config.console_roles(user, groups).is_empty(),
    };
    (privilege != Privilege::default()).then_some(privilege)
}

/// The accounts that receive abuse reports: those of this server in `contact.abuse`, or else the administrators.
pub fn report_readers(node: &NodeContext) -> BTreeSet<BareJid> {
    let config = node.config();
    let named: BTreeSet<BareJid> =
        config.contact.abuse_addresses().filter(|address| node.serves(address.domain().as_str())).collect();
    if !named.is_empty() {
        return named.into_iter().take(MAX_REPORT_READERS).collect();
    }
    let admins = config.xmpp.admins.iter().filter_map(|admin| jid::parse(admin).ok());
    let of_directories = node.state::<DirectoryAdmins>().all();
    admins
        .map(Jid::into_bare)
        .take(MAX_REPORT_READERS)
        .chain(of_directories.iter().take(MAX_REPORT_READERS).cloned())
        .collect()
}

#[cfg(test)]
mod tests;
