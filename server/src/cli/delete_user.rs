//! `althing user delete`: deletes an account, and names or transfers the rooms and pubsub nodes that it owns.

use anyhow::{Context, ensure};
use clap::Args;
use serde::Serialize;

use althing_admin::operations::files::ListFiles;
use althing_admin::operations::rooms::ListUserRooms;
use althing_admin::operations::users::{GetOwnership, OwnedItem, TransferOwnership};
use althing_admin::operations::values::Limit;

use super::account_access::AccountQuery;
use super::connection::Connection;
use super::destruction::{Losses, Outcome, Pass, Safeguards};

/// Arguments of `user delete`.
#[derive(Debug, Args)]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    account: AccountQuery,
    /// First transfer rooms and pubsub nodes that have no other owner to this account
    #[arg(long, value_name = "JID")]
    transfer_to: Option<String>,
    #[command(flatten)]
    safeguards: Safeguards,
}

/// The fields of `user delete --json`.
#[derive(Serialize)]
struct Deletion {
    jid: String,
    transferred: Vec<OwnedItem>,
}

pub(super) fn delete(args: &DeleteArgs) -> anyhow::Result<()> {
    let AccountQuery { config, jid, format } = &args.account;
    let perform = |pass| config.with(|access| transfer_and_delete(access, args, pass));
    args.safeguards.run(config.config_file(), *format, &format!("Delete {jid}"), &perform)
}

fn transfer_and_delete(
    access: &mut Connection,
    args: &DeleteArgs,
    pass: Pass,
) -> anyhow::Result<Outcome<Deletion>> {
    let AccountQuery { jid, format, .. } = &args.account;
    let mut losses = Losses::default();
    let mut transferred = Vec::new();
    if pass == Pass::Preview {
        ensure!(!access.details(std::slice::from_ref(jid))?.is_empty(), "{jid}: no such account");
    }

    match (&args.transfer_to, pass) {
        (Some(to), Pass::Real) => {
            let moved = access.run(&TransferOwnership { user: jid.clone(), to: to.clone() });
            transferred = moved.with_context(|| format!("{jid} was not deleted"))?.items;
            for item in &transferred {
                format.comment(format_args!("{}: transferred to {to}", label(item)))?;
            }
        }
        (Some(to), Pass::Preview) => {
            ensure!(
                access.access.check(to)? != access.access.check(jid)?,
                "the successor must be another user"
            );
            if access.details(std::slice::from_ref(to))?.is_empty() {
                losses.notes.push(format!(
                    "{to} has no account, so the command fails unless a directory provides it"
                ));
            }
            transferred = access.run(&GetOwnership { user: jid.clone() })?.items;
            let describe = |item| {
                format!("{}: would be transferred to {to}, unless domain isolation prevents it", label(item))
            };
            losses.notes.extend(transferred.iter().map(describe));
        }
        (None, _) => {}
    }

    list_account(access, jid, &transferred, pass, &mut losses);
    ensure!(pass == Pass::Preview || access.delete(jid)?, "{jid}: no such account");
    Ok(Outcome {
        fields: Deletion { jid: jid.clone(), transferred },
        summary: format!("{jid}: deleted"),
        losses,
    })
}

/// Adds what goes with the account, if it exists. It reads only, and leaves out the rooms and nodes that are `transferred`.
pub(super) fn list_account(
    access: &mut Connection,
    jid: &str,
    transferred: &[OwnedItem],
    pass: Pass,
    losses: &mut Losses,
) {
    // This comes first, because the other requests would create the account of a directory user.
    let details = losses.tolerate("the user's data", access.details(&[jid.to_owned()]));
    let Some(account) = details.and_then(|mut accounts| accounts.pop()) else { return };

    losses.add_name("accounts", account.jid);
    losses.add_count("sessions", account.sessions as u64);
    losses.add_count("contacts", u64::from(account.contacts));
    for group in account.groups {
        losses.add_name("group memberships", group);
    }

    let user = jid.to_owned();
    let limit = Limit(Limit::MAX);
    let rooms = access.list(&ListUserRooms { user: user.clone(), after: None, limit });
    for room in losses.tolerate("the user's room memberships", rooms).unwrap_or_default() {
        losses.add_name("room memberships", room.room);
    }
    let owned = access.run(&GetOwnership { user: user.clone() });
    for item in losses.tolerate("the user's rooms and pubsub nodes", owned).unwrap_or_default().items {
        if !transferred.contains(&item) {
            add_owned(&item, pass, losses);
        }
    }

    let files = access.list(&ListFiles { owner: Some(user), url: None, min_size: None, after: None, limit });
    let files = losses.tolerate("the user's uploaded files", files).unwrap_or_default();
    losses.add_count("uploaded files", files.len() as u64);
    for usage in losses.tolerate("the user's stored rows", access.usage(jid)).unwrap_or_default() {
        losses.add_count(&format!("stored rows of {}", usage.data), usage.rows);
    }
}

fn add_owned(item: &OwnedItem, pass: Pass, losses: &mut Losses) {
    if !item.kept {
        losses.add_name(if item.node.is_some() { "pubsub nodes" } else { "rooms" }, label(item));
    }
    let result = match (item.kept, &item.node) {
        (false, _) => "deleted, because no other user had access",
        (true, None) => "kept without an owner; appoint one with `althing room affiliate ROOM USER owner`",
        (true, Some(_)) => "kept without an owner; an administrator can appoint one with an XMPP client",
    };
    let tense = if pass == Pass::Preview { "would be " } else { "" };
    losses.notes.push(format!("{}: {tense}{result}", label(item)));
}

/// Users choose the names of nodes, so control characters are escaped.
fn label(OwnedItem { address, node, .. }: &OwnedItem) -> String {
    node.as_ref().map_or_else(|| address.clone(), |node| format!("node {node:?} of {address}"))
}
