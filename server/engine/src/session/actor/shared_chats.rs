//! Gives connected sessions a copy of the chats that are pending only for disconnected sessions of their account.
//!
//! The route table does not know who is connected, so the router still chooses a sleeping phone, which queues the message and sends
//! its push notification. It then prompts the other sessions to read the inbox. They do not claim such a message: it is handled as
//! if the router had chosen them too, and the first acknowledgement removes it from the inbox.

use std::time::Duration;

use actix::{AsyncContext, Context};

use althing_base::rules::own_xml;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::BareJid;
use althing_proto::stanza::Stanza;
use althing_storage::{Drained, InboxRead, ListInbox, MAX_PAGE, MAX_PAGE_BYTES, ReadInbox, StorageError};

use super::Session;
use crate::core::context::NodeContext;
use crate::core::message_entry::{self, CopyDirection, Entry};
use crate::routing::messages::waiting_messages;
use crate::session::overview;

/// A disconnected session waits this long before it prompts the others. Its client may resume immediately, and one read of the
/// inbox covers a whole burst.
const SHARE_DELAY: Duration = Duration::from_millis(500);

impl Session {
    /// Shares a new message if it waits for this session while that is disconnected.
    pub(super) fn share_if_away(&mut self, entry: &Entry, ctx: &mut Context<Self>) {
        if self.resumption.is_detached()
            && entry.is_pending
            && entry.is_recipient(self.state.index())
            && entry.message.as_ref().is_some_and(|message| is_shared(&entry.account, message))
        {
            self.share_pending(&entry.owed, ctx);
        }
    }

    /// Prompts the account's sessions to read the inbox, if one is available besides the `recipients`.
    pub(super) fn share_pending(&mut self, recipients: &[BindIndex], ctx: &mut Context<Self>) {
        let routes = self.node.routes.locate_account(self.state.account());
        let has_others = routes.iter().any(|it| it.priority >= Some(0) && !recipients.contains(&it.index));
        if has_others && !std::mem::replace(&mut self.sleep.is_share_due, true) {
            ctx.run_later(SHARE_DELAY, |session, _| {
                session.sleep.is_share_due = false;
                if session.over().is_none() && session.resumption.is_detached() && !session.resumption.handing
                {
                    waiting_messages::notify_available_now(&session.node, session.state.account());
                }
            });
        }
    }
}

/// Whether another device may get a message. One for a single resource follows the rules for carbon copies (XEP-0280 §6.1), which
/// exclude private messages and transfers. The account's own messages could return to the device that sent them.
fn is_shared(account: &BareJid, message: &Stanza) -> bool {
    let is_for_account = message.to().is_none_or(|to| to.resource().is_none());
    (is_for_account || message_entry::is_eligible(message, CopyDirection::Received))
        && message.from().is_none_or(|from| from.to_bare() != *account)
}

/// Reads a page of the messages that `read` cannot claim only because of disconnected sessions. They go to the connected sessions
/// with the highest priority (RFC 6121 §8.5.2.1.1).
pub(super) async fn read_page(
    node: &NodeContext,
    account: &BareJid,
    read: &InboxRead,
) -> Result<Drained, StorageError> {
    let (own, device) = (read.recipient.bind, read.recipient.device);
    let mut others = node.routes.locate_account(account);
    let priority = others.iter().find(|route| route.index == own).and_then(|route| route.priority);
    others.retain(|route| route.index != own);
    if others.is_empty() {
        return Ok(Drained::default());
    }
    let list = ListInbox { user: account.clone(), device, after: read.after, limit: u32::MAX };
    let mut entries = node.storage.ask(list).await?;
    let mut next = entries.get(MAX_PAGE - 1).map(|last| last.seq);
    entries.retain(|entry| entry.is_pending(device, &read.live) && !entry.is_pending(device, &[own]));
    if entries.is_empty() {
        return Ok(Drained { messages: Vec::new(), next });
    }
    let detached = overview::find_detached(node, others.clone()).await;
    others.retain(|route| !detached.contains(&route.index));
    if detached.is_empty() || others.iter().any(|route| route.priority > priority) {
        return Ok(Drained::default());
    }
    let connected: Vec<_> = others.iter().map(|route| route.index).collect();
    entries.retain(|entry| !entry.is_pending(device, &connected));
    let (mut seqs, mut bytes) = (Vec::new(), 0);
    for entry in entries {
        if seqs.len() >= read.limit as usize || bytes >= MAX_PAGE_BYTES {
            next = seqs.last().copied();
            break;
        }
        bytes += entry.size as usize;
        seqs.push(entry.seq);
    }
    let mut messages = node.storage.ask(ReadInbox { user: account.clone(), seqs }).await?;
    messages.retain(|message| {
        !message.retracted && own_xml::read_stanza(&message.xml).is_some_and(|it| is_shared(account, &it))
    });
    Ok(Drained { messages, next })
}

/// Merges two pages that begin at the same position, up to where both are complete. The next page has the rest again.
pub(super) fn merge(claimed: Drained, shared: Drained) -> Drained {
    let next = claimed.next.into_iter().chain(shared.next).min();
    let mut messages = claimed.messages;
    messages.extend(shared.messages);
    messages.retain(|message| next.is_none_or(|last| message.seq <= last));
    messages.sort_by_key(|message| message.seq);
    Drained { messages, next }
}
