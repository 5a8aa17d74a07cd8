//! Invitations: links with which people create accounts (XEP-0401).

mod create;
mod list;
mod revoke;

use althing_modules::invitations::id_of;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{InvitationPurpose, InvitationRefusal, InvitationTeam};

use super::groups::names_of;
use crate::operations::prelude::*;

pub use create::{CreateInvitation, NewInvitation};
pub use list::ListInvitations;
pub use revoke::RevokeInvitation;

pub(super) const TABLE: &[Entry] =
    &[Entry::of::<CreateInvitation>(), Entry::of::<ListInvitations>(), Entry::of::<RevokeInvitation>()];

/// An invitation without its links.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Invitation {
    /// Its id in lists and logs. It does not reveal the links.
    pub id: String,
    /// Whether it can still be used.
    #[schemars(extend("enum" = ["open", "used", "expired"]))]
    pub state: String,
    /// Whether it is meant to create an account, and not only a contact.
    pub creates_account: bool,
    /// The domain of the new account.
    pub domain: String,
    /// The address of the new account. Null if the invitee chooses it.
    pub user: Option<String>,
    /// The user who created it. Null for an operator or an application.
    pub creator: Option<String>,
    /// The user to add as the invitee's contact, if any.
    pub contact: Option<String>,
    /// The shared groups of the new account.
    pub groups: Vec<String>,
    /// When it was created.
    #[schemars(with = "Time")]
    pub created: String,
    /// When it expires.
    #[schemars(with = "Time")]
    pub expires: String,
    /// The user who used it up, if any.
    pub used_by: Option<String>,
    /// The number of people that it serves.
    #[serde(default = "single_use")]
    pub max_uses: u32,
    /// The number of people who have used it.
    #[serde(default)]
    pub uses: u32,
    /// The rooms that each new account joins.
    #[serde(default)]
    pub rooms: Vec<String>,
}

/// The default of `max_uses`, which the API describes as optional.
const fn single_use() -> u32 {
    1
}

impl Invitation {
    fn new(stored: althing_storage::Invitation, team: Option<InvitationTeam>, now: Timestamp) -> Self {
        let state = match stored.check_open(now) {
            Ok(()) => "open",
            Err(InvitationRefusal::Used) => "used",
            Err(_) => "expired",
        };
        let team = team.unwrap_or_else(|| InvitationTeam {
            max_uses: 1,
            uses: u32::from(stored.used_by.is_some()),
            rooms: Vec::new(),
        });

        Invitation {
            id: id_of(&stored.hash),
            state: state.to_owned(),
            creates_account: stored.purpose != InvitationPurpose::Contact,
            domain: stored.domain.into_inner(),
            user: stored.user.map(BareJid::into_inner),
            creator: stored.creator.map(BareJid::into_inner),
            contact: stored.contact.map(BareJid::into_inner),
            groups: names_of(&stored.groups),
            created: stored.created.to_xep0082(),
            expires: stored.expires.to_xep0082(),
            used_by: stored.used_by.map(BareJid::into_inner),
            max_uses: team.max_uses,
            uses: team.uses,
            rooms: team.rooms.into_iter().map(BareJid::into_inner).collect(),
        }
    }
}

/// Whether an invitation is for the domain `only`, and names only domains of the caller.
fn is_visible(
    call: &Call<'_>,
    invitation: &althing_storage::Invitation,
    team: Option<&InvitationTeam>,
    only: Option<&str>,
) -> bool {
    let config = call.node.config();
    let rooms = team.iter().flat_map(|team| &team.rooms);
    let mut room_hosts = rooms.map(|room| config.rooms_host(room.domain().as_str()).unwrap_or_default());
    let althing_storage::Invitation { domain, creator, contact, .. } = invitation;
    only.is_none_or(|only| only == domain.as_str())
        && room_hosts.all(|host| call.caller.has_domain(host))
        && creator
            .iter()
            .chain(contact)
            .chain([domain])
            .all(|jid| call.caller.has_domain(jid.domain().as_str()))
}
