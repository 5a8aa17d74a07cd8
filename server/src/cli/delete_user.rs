//! `althing user delete`: deletes an account, and names or transfers the rooms and pubsub nodes that it owns.

use anyhow::{Context, ensure};
use clap::Args;

use althing_admin::operations::users::{GetOwnership, OwnedItem, Ownership, TransferOwnership};

use super::account_access::AccountOptions;
use super::backup::note;
use super::connection::Connection;
use super::console::print_line;

/// Arguments of `user delete`.
#[derive(Debug, Args)]
pub(super) struct DeleteArgs {
    #[command(flatten)]
    config: AccountOptions,
    /// Address of the account: user@domain
    jid: String,
    /// First transfer rooms and pubsub nodes that have no other owner to this account
    #[arg(long, value_name = "JID")]
    transfer_to: Option<String>,
}

pub(super) fn delete(args: &DeleteArgs) -> anyhow::Result<()> {
    args.config.with(|access| transfer_and_delete(access, args))
}

fn transfer_and_delete(access: &mut Connection, args: &DeleteArgs) -> anyhow::Result<()> {
    let jid = &args.jid;
    if let Some(to) = &args.transfer_to {
        let transferred = access.run(&TransferOwnership { user: jid.clone(), to: to.clone() });
        for item in transferred.with_context(|| format!("{jid} was not deleted"))?.items {
            print_line(format_args!("{}: transferred to {to}", label(&item)))?;
        }
    }
    // A node of an older release cannot list them, which must not prevent the deletion.
    let owned = access.run(&GetOwnership { user: jid.clone() });
    ensure!(access.delete(jid)?, "{jid}: no such account");
    print_line(format_args!("{jid}: deleted"))?;
    match owned {
        Ok(Ownership { items }) => items.iter().for_each(report),
        Err(error) => note(format_args!("the user's rooms and pubsub nodes could not be listed: {error:#}")),
    }
    Ok(())
}

fn report(item: &OwnedItem) {
    let result = match (item.kept, &item.node) {
        (false, _) => "deleted, because no other user had access",
        (true, None) => "kept without an owner; appoint one with `althing room affiliate ROOM USER owner`",
        (true, Some(_)) => "kept without an owner; an administrator can appoint one with an XMPP client",
    };
    note(format_args!("{}: {result}", label(item)));
}

/// Users choose the names of nodes, so control characters are escaped.
fn label(OwnedItem { address, node, .. }: &OwnedItem) -> String {
    node.as_ref().map_or_else(|| address.clone(), |node| format!("node {node:?} of {address}"))
}
