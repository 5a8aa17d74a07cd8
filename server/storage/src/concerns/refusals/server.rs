//! PURE: the refusals that belong to no account or room: API keys, invitations, domains, and banned networks and servers.

use data_encoding::HEXLOWER;

use super::{Points, RefusalKind, Refusals};
use crate::concern::prelude::*;
use crate::concerns::api_keys::{GetApiKey, ListApiKeys, RemoveApiKey, RetireApiKey};
use crate::concerns::bans::{ListBans, PutBan};
use crate::concerns::domains::{ChangeDomain, ListIsolatedDomains, ListStoredDomains, SwapDomain};
use crate::concerns::invitations::{DeleteInvitation, Invitation, ListInvitations};
use crate::concerns::server_blocks::{ListServerBlocks, SetServerBlock};

pub(super) fn carry_forward(
    points: &Points,
    rows: &mut Tx<'_, '_>,
    found: &mut Refusals,
) -> Result<(), Refusal> {
    revoke_keys(points, rows, found)?;
    revoke_invitations(points, rows, found)?;
    restrict_domains(points, rows, found)?;
    keep_bans(points, rows, found)
}

fn revoke_keys(points: &Points, rows: &mut Tx<'_, '_>, found: &mut Refusals) -> Result<(), Refusal> {
    for key in ListApiKeys.read(&points.earlier)? {
        let name = key.name.clone();
        match (GetApiKey { id: key.id }).read(&points.later)? {
            None => RemoveApiKey { name }.apply(rows)?,
            Some(later) if later.is_retired() && !key.is_retired() => {
                RetireApiKey { name, at: later.expires.unwrap_or(points.time) }.apply(rows)?
            }
            Some(_) => continue,
        };
        found.add(RefusalKind::ApiKeys, key.name);
    }
    Ok(())
}

/// A used invitation is deleted too: its record would name a user whom the restored point may not have.
fn revoke_invitations(points: &Points, rows: &mut Tx<'_, '_>, found: &mut Refusals) -> Result<(), Refusal> {
    let mut query = ListInvitations { prefix: Vec::new(), after: None, limit: u64::MAX };
    loop {
        let page = query.read(&points.earlier)?;
        for invitation in &page.rows {
            if invitation.check_open(points.time).is_ok() && has_ended(points, invitation)? {
                DeleteInvitation { hash: invitation.hash }.apply(rows)?;
                found.add(RefusalKind::Invitations, id_of(invitation));
            }
        }
        if !page.more {
            return Ok(());
        }
        query = query.after(page.rows.last(), u64::MAX);
    }
}

/// The id that `althing invite list` shows.
fn id_of(invitation: &Invitation) -> String {
    HEXLOWER.encode(&invitation.hash[..5])
}

fn has_ended(points: &Points, invitation: &Invitation) -> Result<bool, Fault> {
    let query = ListInvitations { prefix: invitation.hash.to_vec(), after: None, limit: 1 };
    Ok(query.read(&points.later)?.rows.first().is_none_or(|later| later.used_by.is_some()))
}

fn restrict_domains(points: &Points, rows: &mut Tx<'_, '_>, found: &mut Refusals) -> Result<(), Refusal> {
    let later_domains = ListStoredDomains.read(&points.later)?;
    let was_isolated = ListIsolatedDomains.read(&points.earlier)?;
    let is_isolated = ListIsolatedDomains.read(&points.later)?;

    for old in ListStoredDomains.read(&points.earlier)? {
        let name = old.name.clone();
        let mut new = old.clone();
        if let Some(later) = later_domains.iter().find(|later| later.name == name) {
            new.admins.retain(|admin| later.admins.contains(admin));
        }
        let isolates = is_isolated.contains(&name) && !was_isolated.contains(&name);
        if new == old && !isolates {
            continue;
        }

        found.add(RefusalKind::Domains, &name);
        let swap = SwapDomain { name, old: Some(old), new: Some(new) };
        ChangeDomain { swap, is_isolated: isolates.then_some(true) }.apply(rows)?;
    }
    Ok(())
}

fn keep_bans(points: &Points, rows: &mut Tx<'_, '_>, found: &mut Refusals) -> Result<(), Refusal> {
    let earlier = ListBans.read(&points.earlier)?;
    for ban in ListBans.read(&points.later)? {
        let network = ban.network.clone();
        if ban.is_active(points.time) && !earlier.contains(&ban) && (PutBan { ban }).apply(rows)? {
            found.add(RefusalKind::NetworkBans, network);
        }
    }

    let earlier = ListServerBlocks.read(&points.earlier)?;
    for domain in ListServerBlocks.read(&points.later)? {
        if !earlier.contains(&domain) {
            found.add(RefusalKind::ServerBlocks, &domain);
            SetServerBlock { domain, is_blocked: true }.apply(rows)?;
        }
    }
    Ok(())
}
