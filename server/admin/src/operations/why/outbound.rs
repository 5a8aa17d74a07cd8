//! The messages that are queued for remote servers.

use althing_base::rules::alerts::is_alert;
use althing_base::rules::own_xml;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::servers::senders::list_outboxes;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{OutboundRow, OutboxHead, ReadOutbox};

use super::findings::{WhyFinding, describe_pending, finding};
use crate::operations::prelude::*;

/// Maximum number of pages that are searched, in all outboxes together.
const MAX_PAGES: usize = 50;

/// The messages of `user` that remote servers have not confirmed yet. With `peer`, only those to that address or domain.
pub(super) async fn of_account(
    node: &NodeContext,
    user: &BareJid,
    peer: Option<&BareJid>,
) -> Result<Vec<WhyFinding>, Error> {
    let is_relevant = |head: &&OutboxHead| {
        head.usage.rows > 0
            && head.pair.local() == user.domain()
            && peer.is_none_or(|peer| head.pair.remote() == peer.domain())
    };

    let mut found = Vec::new();
    let mut pages = 0;
    for head in list_outboxes(node).await?.iter().filter(is_relevant) {
        let mut times = Vec::new();
        let mut next = Some(0);
        while let Some(after) = next
            && pages < MAX_PAGES
        {
            let page =
                node.storage.ask(ReadOutbox { pair: head.pair.clone(), after, through: head.last }).await?;
            pages += 1;
            next = if page.more { page.rows.last().map(|(number, _)| *number) } else { None };
            let rows = page.rows.iter().map(|(_, row)| row);
            times.extend(rows.filter(|row| is_message(row, user, peer)).map(|row| row.stamp));
        }

        found.extend(describe(node, head.pair.remote().as_str(), &times));
        if next.is_some() {
            let text =
                "Too many stanzas are queued for remote servers to search them all. Run althing servers.";
            found.push(finding("queued_truncated", text));
            break;
        }
    }
    Ok(found)
}

/// The stanzas of all senders that the server of `remote` has not confirmed yet.
pub(super) async fn of_domain(node: &NodeContext, remote: &BareJid) -> Result<Option<WhyFinding>, Error> {
    let heads = list_outboxes(node).await?;
    let queued = heads.iter().filter(|head| head.pair.remote() == remote.domain());
    let count: u64 = queued.map(|head| u64::from(head.usage.rows)).sum();
    if count == 0 {
        return Ok(None);
    }

    let domain = remote.domain();
    let text =
        format!("Stanzas queued for {domain}: {count}. For the last error, run althing servers {domain}.");
    Ok(Some(finding("queued", text)))
}

/// Whether the row is a message from `user` to `peer`, and no receipt or presence.
fn is_message(row: &OutboundRow, user: &BareJid, peer: Option<&BareJid>) -> bool {
    if row.from.to_bare() != *user {
        return false;
    }
    let Some(stanza) = own_xml::read_stanza(&row.xml) else { return false };

    let is_for = |peer: &BareJid| {
        peer.node().is_none() || row.to.iter().chain(stanza.to()).any(|to| to.to_bare() == *peer)
    };
    is_alert(stanza.element()) && peer.is_none_or(is_for)
}

fn describe(node: &NodeContext, domain: &str, times: &[Timestamp]) -> Option<WhyFinding> {
    let queued = describe_pending(times.len(), *times.first()?);
    let timeout = node.config().federation.message_timeout_s;
    let text = format!(
        "Queued for {domain}, which has not confirmed receipt: {queued}. The sender gets an error after \
         {timeout} s (federation.message_timeout_s). For the cause, run althing servers {domain}."
    );
    Some(finding("queued", text))
}
