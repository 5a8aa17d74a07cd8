//! Lists the invitations.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use futures_util::future::try_join_all;

use althing_modules::invitations::{Offer, standing, team};
use althing_storage::{InvitationHash, InvitationTeam};

use super::{Invitation, is_visible};
use crate::operations::prelude::*;

/// List the invitations
///
/// Results are sorted by id, and include invitations created by users. An invitation stays for 30 days after it expires. An open
/// one is listed with the groups and rooms to which it still admits.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListInvitations {
    /// Only the invitations for this domain.
    pub domain: Option<String>,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListInvitations {
    type Output = Page<Invitation>;

    const SPEC: Spec = Spec::get("list_invitations", "/v1/invitations", Scope::UsersRead)
        .example(r#"{"domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<Invitation>, Error> {
        let only = self.domain.map(|domain| call.domain(&domain)).transpose()?;
        let after = self.after.as_deref().map(parse_cursor).transpose()?;
        let list =
            althing_storage::ListInvitations { prefix: Vec::new(), after, limit: self.limit.0 as u64 + 1 };
        let mut page = call.node.storage.ask(list).await?;
        let has_more = page.more || page.rows.len() > self.limit.0;
        let following = page.rows.pop_if(|_| has_more);
        let next =
            page.rows.last().zip(following).map(|(last, next)| cursor_of(&boundary(last.hash, &next.hash)));
        let teams = team::find_all(call.node, page.rows.iter().map(|row| row.hash).collect()).await?;
        let only = only.as_ref().map(|only| only.as_str());
        let visible =
            page.rows.into_iter().zip(teams).filter(|(row, team)| is_visible(call, row, team.as_ref(), only));
        let described: Vec<_> = visible.map(|(row, team)| Box::pin(describe(call, row, team))).collect();
        let items = try_join_all(described).await?.into_iter().flatten().collect();
        Ok(Page { items, next })
    }
}

/// `None` for an open invitation whose API key is revoked: it is not listed, like one that was revoked itself.
async fn describe(
    call: &Call<'_>,
    stored: althing_storage::Invitation,
    team: Option<InvitationTeam>,
) -> Result<Option<Invitation>, Error> {
    let now = call.node.now();
    let mut listed = Invitation::new(stored.clone(), team, now);
    if stored.check_open(now).is_err() {
        return Ok(Some(listed));
    }
    if standing::read(call.node, &stored).await?.is_revoked {
        return Ok(None);
    }

    if !listed.groups.is_empty() || !listed.rooms.is_empty() {
        let offer = Offer::read(call.node, &stored).await?;
        listed.groups = offer.group_names().into_iter().map(str::to_owned).collect();
        listed.rooms = offer.room_addresses().into_iter().map(str::to_owned).collect();
    }
    Ok(Some(listed))
}

/// A position from `last` on and before `following`. Unlike `last`, it does not contain the id of an invitation that may be of
/// another domain.
fn boundary(mut last: InvitationHash, following: &InvitationHash) -> InvitationHash {
    let common = last.iter().zip(following).take_while(|(one, other)| one == other).count();
    for byte in last.iter_mut().skip(common + 1) {
        *byte = u8::MAX;
    }
    last
}

fn cursor_of(position: &InvitationHash) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(position)
}

fn parse_cursor(cursor: &str) -> Result<InvitationHash, Error> {
    let position = BASE64_URL_SAFE_NO_PAD.decode(cursor).ok().and_then(|bytes| bytes.try_into().ok());
    position.ok_or_else(|| Error::invalid("`after` is not a `next` cursor from this list"))
}
