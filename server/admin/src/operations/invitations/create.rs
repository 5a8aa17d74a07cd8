//! Creates an invitation.

use std::sync::Arc;
use std::time::Duration;

use althing_engine::auth::policy::{Ability, allows};
use althing_modules::invitations::{Created, Draft, InvitationError, create, id_of};
use althing_modules::new_address;
use althing_modules::rooms::operator;
use althing_proto::jid::BareJid;
use althing_storage::{
    GetAccountStatus, InvitationPurpose, InvitationRefusal, InvitationTeam, MAX_GROUPS_OF_USER,
};

use super::Invitation;
use crate::operations::Role;
use crate::operations::groups::find_for_invitee;
use crate::operations::prelude::*;
use crate::operations::rooms::PutRoomMember;

/// The longest time for which an invitation can be valid, in seconds.
const MAX_VALID_S: u64 = 365 * 24 * 60 * 60;

/// Maximum number of people that one link serves.
const MAX_USES: u32 = 1_000;

/// Maximum number of rooms of an invitation. A registration waits for each of them.
const MAX_ROOMS: usize = 20;

/// Create an invitation
///
/// The link lets one person, or up to `max_uses` people, create an account and choose a password. It is returned only in this
/// response. Requires `invitations.enabled`. Revoking the API key voids the link. Removing or banning somebody from one of its
/// groups or rooms voids that part of it.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CreateInvitation {
    /// The address of the new account, or only its name. The invitation reserves it. Without one, the invitee chooses it.
    pub user: Option<String>,
    /// The domain of the new account, if `user` has none. The default is the domain of `contact`, or the key's first domain.
    pub domain: Option<String>,
    /// The account to add as the invitee's contact.
    pub contact: Option<String>,
    /// Whether the first administrator with an account on the domain becomes the contact, if `contact` is omitted. This needs the
    /// scope `all`. The default is false, except for `althing invite` without groups and rooms.
    pub admin_contact: Option<bool>,
    /// The shared groups that the new account joins. A group of its domain takes precedence over a server-wide one.
    #[serde(default)]
    pub groups: Vec<String>,
    /// Up to 20 persistent rooms of this server, without passwords. The new account becomes a member, and gets their bookmarks.
    /// This also needs the scope `rooms:write`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rooms: Vec<String>,
    /// The number of people that the link serves, up to 1,000. The default is 1.
    pub max_uses: Option<u32>,
    /// Lifetime in seconds, up to 365 days. The default is `invitations.valid_days`.
    pub valid_s: Option<u64>,
}

/// A new invitation with its links. They are secret.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewInvitation {
    /// The URL of its web page. Null if browsers cannot reach the server.
    pub url: Option<String>,
    /// Its `xmpp:` URI, which clients open.
    pub uri: String,
    /// The other properties.
    #[serde(flatten)]
    pub invitation: Invitation,
}

impl Operation for CreateInvitation {
    type Output = NewInvitation;

    const SPEC: Spec = Spec::post("create_invitation", "/v1/invitations", Scope::UsersWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"user": "ann@example.org", "contact": "ben@example.org", "valid_s": 86400}"#);

    /// Every role that may add members to rooms may also invite.
    fn permission(&self) -> &'static str {
        if self.rooms.is_empty() { Self::SPEC.name } else { PutRoomMember::SPEC.name }
    }

    async fn run(self, call: &Call<'_>) -> Result<NewInvitation, Error> {
        let node = call.node;
        let team = self.parse_team(call)?;
        let is_alone = self.groups.is_empty() && self.rooms.is_empty();
        let wants_admin = self.admin_contact.unwrap_or(is_alone && call.caller.role == Role::Operator);
        let mut draft = self.into_draft(call)?;

        if !node.config().settings_of(draft.domain.as_str()).invitations {
            return Err(Error::conflict(format!(
                "invitations are off: run `althing domain settings {} invitations=true`, or for domains without a value \
                 of their own, set enabled = true in the section [invitations], and run `althing reload`",
                draft.domain
            )));
        }

        if let Some(contact) = &draft.contact {
            let status = node.storage.ask(GetAccountStatus { user: contact.clone() }).await?;
            let status = status.ok_or_else(|| Error::not_found(format!("{contact} has no account")))?;
            if status.disabled.is_some() {
                return Err(Error::conflict(format!("the account {contact} is disabled")));
            }
        }
        for group in &mut draft.groups {
            *group = find_for_invitee(call, group, draft.domain.domain().as_str()).await?;
            call.name_change(format_args!("group={group}"));
        }
        for room in team.iter().flat_map(|team| &team.rooms) {
            check_room(call, room, &draft.domain).await?;
        }
        if wants_admin && draft.contact.is_none() {
            draft.contact = find_administrator(call, &draft.domain).await?;
        }

        if let Some(contact) = &draft.contact {
            call.name_change(format_args!("contact={contact}"));
        }

        let user = draft.user.clone();
        let Created { invitation, links } =
            create(node, draft, team.clone()).await.map_err(|error| match (error, user) {
                (InvitationError::Refused(InvitationRefusal::NameTaken), Some(user)) => Error::conflict(
                    format!("{user} has an account or an open invitation; see `althing invite list`"),
                ),
                (InvitationError::Storage(error), _) => error.into(),
                (error @ InvitationError::Unavailable, _) => Error::unavailable(error),
                (error, _) => Error::conflict(error),
            })?;
        let jid = invitation.user.as_ref().map(|user| user.as_str());
        let role = &call.caller.role;
        tracing::info!(jid, invitation = id_of(&invitation.hash), "invitation created by {role}");
        call.name_change(format_args!("invitation={}", id_of(&invitation.hash)));
        if let Some(team) = &team {
            call.name_change(format_args!("max_uses={}", team.max_uses));
        }
        let invitation = Invitation::new(invitation, team, node.now());
        Ok(NewInvitation { url: links.page, uri: links.uri, invitation })
    }
}

/// Checks that the invitees of `domain` will be able to enter `room` from a bookmark.
async fn check_room(call: &Call<'_>, room: &BareJid, domain: &BareJid) -> Result<(), Error> {
    let options = operator::overview(call.node, room).await?.options;
    let problem = if call.node.separates(room, domain) {
        format!("domain isolation separates {domain} from {room}")
    } else if !options.is_persistent {
        format!("{room} ends when its last occupant leaves: make it persistent first")
    } else if options.password.is_some() {
        format!("{room} has a password, which invitees would not know: make it members-only instead")
    } else {
        return Ok(());
    };
    Err(Error::conflict(problem))
}

/// The first administrator who has an enabled account on `domain`.
async fn find_administrator(call: &Call<'_>, domain: &BareJid) -> Result<Option<BareJid>, Error> {
    let config = Arc::clone(&call.node.config());
    let of_domain = config.host(domain.as_str()).map(|host| host.admins.clone()).unwrap_or_default();
    for admin in of_domain.iter().chain(&config.xmpp.admins) {
        let Some(admin) = BareJid::new(admin).ok().filter(|admin| admin.domain() == domain.domain()) else {
            continue;
        };
        let status = call.node.storage.ask(GetAccountStatus { user: admin.clone() }).await?;
        if status.is_some_and(|status| status.disabled.is_none()) {
            return call.account(admin.as_str()).map(Some);
        }
    }
    Ok(None)
}

impl CreateInvitation {
    /// Checks the number of uses, and that the caller could add members to the rooms directly. `None` for an invitation that
    /// serves one person and has no rooms.
    fn parse_team(&self, call: &Call<'_>) -> Result<Option<InvitationTeam>, Error> {
        let max_uses = self.max_uses.unwrap_or(1);
        if !(1..=MAX_USES).contains(&max_uses) {
            return Err(Error::invalid(format!("an invitation can serve 1 to {MAX_USES} people")));
        }
        if max_uses > 1 && self.user.is_some() {
            return Err(Error::invalid("a link for several people cannot reserve a name: omit the user"));
        }
        if self.rooms.len() > MAX_ROOMS {
            return Err(Error::invalid(format!("an invitation can have at most {MAX_ROOMS} rooms")));
        }
        let mut rooms = Vec::new();
        for room in &self.rooms {
            call.caller.need(PutRoomMember::SPEC.scope)?;
            let room = call.room(room)?;
            if !rooms.contains(&room) {
                rooms.push(room);
            }
        }
        Ok((max_uses > 1 || !rooms.is_empty()).then_some(InvitationTeam { max_uses, uses: 0, rooms }))
    }

    /// Checks the addresses and the limits.
    fn into_draft(self, call: &Call<'_>) -> Result<Draft, Error> {
        let CreateInvitation { user, domain, contact, groups, valid_s, .. } = self;
        let contact = contact.map(|contact| call.account(&contact)).transpose()?;
        let (name, of_user) = match user.as_deref().and_then(|user| user.split_once('@')) {
            Some((name, domain)) => (Some(name), Some(domain)),
            None => (user.as_deref(), None),
        };
        if of_user.is_some() && domain.is_some() {
            return Err(Error::invalid("the user's address already includes a domain: specify it only once"));
        }

        let of_contact = contact.as_ref().map(|contact| contact.domain().as_str());
        let domains = call.domains(None)?;
        let domain = of_user.or(domain.as_deref()).or(of_contact).or(domains.first().map(String::as_str));
        let domain = call.domain(domain.unwrap_or_default())?;
        let address =
            |name| new_address(name, &domain).map_err(|text| Error::invalid(format!("\"{name}\": {text}")));
        let user = name.map(address).transpose()?;

        // Without a name, an invitation never registers a reserved address.
        user.iter()
            .try_for_each(|user| call.need_account(user).and_then(|()| call.protect_role(user, &[])))?;
        if user.as_ref().is_some_and(|user| !allows(call.node, user, Ability::CreateByName)) {
            return Err(Error::invalid("this name is reserved for anonymous logins"));
        }
        if valid_s.is_some_and(|seconds| !(1..=MAX_VALID_S).contains(&seconds)) {
            return Err(Error::invalid("an invitation can be valid for 1s to 365d"));
        }
        if groups.len() > MAX_GROUPS_OF_USER {
            return Err(Error::invalid(format!("a user can be in at most {MAX_GROUPS_OF_USER} groups")));
        }

        Ok(Draft {
            purpose: InvitationPurpose::Account,
            domain: BareJid::from_parts(None, &domain),
            creator: None,
            contact,
            user,
            groups,
            valid_for: valid_s.map(Duration::from_secs),
            key: call.caller.key(),
        })
    }
}
