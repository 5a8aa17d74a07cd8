//! The roles of the console: which operations each permits, and in which domains.

use althing_base::config::ConsoleRole::{self, Administrator, Auditor, HelpDesk, Moderator};
use althing_base::config::HeldRole;
use althing_engine::auth::policy::{Ability, allows, privilege_of};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;

use super::{Caller, Scope};

/// Roles with their [permissions](super::Operation::permission), separated by spaces. Whatever is not listed, such as a new
/// operation, needs an administrator of the whole server.
type Permissions = &'static [(&'static [ConsoleRole], &'static str)];

/// The operations that a role may call in its domains.
pub(super) const IN_DOMAINS: Permissions = &[
    (
        &[Administrator, HelpDesk, Moderator, Auditor],
        "list_users get_user get_delivery list_sessions list_devices list_contacts list_blocks list_user_rooms \
         list_rooms get_room list_occupants list_room_members list_room_mutes list_groups get_group",
    ),
    (&[Administrator, HelpDesk, Auditor], "list_invitations"),
    (&[Administrator, Moderator, Auditor], "list_reports get_report"),
    (&[Administrator, HelpDesk, Moderator], "disable_user end_sessions"),
    (
        &[Administrator, HelpDesk],
        "put_user create_reset_link revoke_devices remove_push test_push create_invitation revoke_invitation \
         add_group_member remove_group_member",
    ),
    (
        &[Administrator, Moderator],
        "close_report remove_room_message remove_user_message kick_occupant mute_room_user unmute_room_user ban_from_room remove_room_member purge_room_messages",
    ),
    (
        &[Administrator],
        "explain clear_holds delete_user get_ownership transfer_ownership put_room put_room_member destroy_room create_group delete_group",
    ),
];

/// The additional operations of a role for the whole server.
pub(super) const ON_SERVER: Permissions = &[
    (&[Moderator, Auditor], "list_bans list_spam_sources list_blocked_servers get_statistics"),
    (&[Moderator], "add_ban remove_ban block_server unblock_server"),
    (
        &[Auditor],
        "get_cluster get_health list_domains get_domain_settings list_events list_event_kinds get_backups \
         list_deleted_backups get_continuous_backups list_servers list_copies list_shares get_health_history",
    ),
];

/// The scopes with which a permitted operation runs. Without the others, administrators and message bodies stay out of reach.
const SCOPES: &[Scope] = &[
    Scope::UsersRead,
    Scope::UsersWrite,
    Scope::RoomsRead,
    Scope::RoomsWrite,
    Scope::ReportsRead,
    Scope::ReportsWrite,
    Scope::EventsRead,
    Scope::ServerRead,
    Scope::ServerWrite,
];

/// The operation that `why = true` in `console.roles` grants to any role.
const EXPLAIN: &str = "explain";

const UNLIMITED: HeldRole = HeldRole { role: Administrator, domain: None };

pub(super) fn permits(held: &HeldRole, permission: &str) -> bool {
    let on_server = if held.domain.is_none() { ON_SERVER } else { &[] };
    let mut rows = IN_DOMAINS.iter().chain(on_server);
    *held == UNLIMITED
        || rows
            .any(|(roles, names)| roles.contains(&held.role) && names.split(' ').any(|it| it == permission))
}

/// The roles of a console session.
#[derive(Debug, Clone)]
pub struct Roles {
    held: Vec<HeldRole>,
    /// Those of them that were granted [`EXPLAIN`].
    explaining: Vec<HeldRole>,
    /// The domain that has the holder among its `admins`.
    administered: Option<String>,
}

impl Roles {
    /// The role of a session that a link has opened.
    pub fn of_link(is_read_only: bool) -> Self {
        let role = if is_read_only { Auditor } else { Administrator };
        Roles { held: vec![HeldRole { role, domain: None }], explaining: Vec::new(), administered: None }
    }

    /// The roles of `user`, who is in `groups` at the provider. Returns `None` if there are none. A bot has none.
    pub fn of_account(node: &NodeContext, user: &BareJid, groups: &[String]) -> Option<Self> {
        let config = node.config();
        let own = user.domain().as_str();
        let privilege = privilege_of(node, user, groups)?;
        let mut held = config.console_roles(user, groups);
        let administered = privilege.administers_domain.then(|| own.to_owned());
        held.extend(administered.clone().map(|own| HeldRole { role: Administrator, domain: Some(own) }));
        held.extend(privilege.administers_server.then_some(UNLIMITED));
        held.sort();
        held.dedup();
        let explaining = config.console_roles_with_why(user, groups);
        (config.serves(own) && !held.is_empty() && allows(node, user, Ability::UseConsole)).then_some(Roles {
            held,
            explaining,
            administered,
        })
    }

    /// Each role with its domain.
    pub fn held(&self) -> &[HeldRole] {
        &self.held
    }

    /// Whether a role has `permission` in `domain`, or for `None`, anywhere.
    pub fn permit(&self, permission: &str, domain: Option<&str>) -> bool {
        let covers = |held: &HeldRole| held.domain.as_deref().zip(domain).is_none_or(|(own, it)| own == it);
        self.held.iter().any(|held| covers(held) && self.allows(held, permission))
    }

    fn allows(&self, held: &HeldRole, permission: &str) -> bool {
        permits(held, permission) || (permission == EXPLAIN && self.explaining.contains(held))
    }

    /// Gives `caller` its rights for one operation. Only the roles with `permission` contribute their domains.
    pub fn restrict(&self, caller: Caller, permission: &str) -> Caller {
        let permitting = self.held.iter().filter(|held| self.allows(held, permission));
        let domains: Option<Vec<String>> = permitting.map(|held| held.domain.clone()).collect();
        let scopes = match &domains {
            _ if self.held.contains(&UNLIMITED) => vec![Scope::All],
            Some(domains) if domains.is_empty() => Vec::new(),
            // As in ad-hoc commands, the administrators of a domain manage each other.
            Some(domains) if domains.iter().all(|it| Some(it) == self.administered.as_ref()) => {
                vec![Scope::All]
            }
            _ => SCOPES.to_vec(),
        };
        Caller { scopes, domains: domains.unwrap_or_default(), ..caller }
    }
}
