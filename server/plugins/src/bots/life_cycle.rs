//! Withdraws the questions of a deleted account, so that the next owner of its name gets no replies to them (promise 15).

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::module::{AccountChange, Reaction};
use althing_engine::routing::bots;
use althing_proto::jid::BareJid;
use althing_storage::{AcknowledgeMessages, InboxAck, LifeCycle, ListInbox, MAX_PAGE, StorageError};

pub(crate) fn on_life_cycle<'a>(node: &'a Arc<NodeContext>, change: AccountChange<'a>) -> Reaction<'a> {
    Box::pin(async move {
        if matches!(change.change, LifeCycle::Deleted | LifeCycle::Erased) {
            for client in bots::all(node).clients() {
                withdraw(node, &client.to_bare(), change.user).await?;
            }
        }
        Ok(None)
    })
}

async fn withdraw(node: &NodeContext, bot: &BareJid, sender: &BareJid) -> Result<(), StorageError> {
    let mut list = ListInbox { user: bot.clone(), device: None, after: None, limit: MAX_PAGE as u32 };
    loop {
        let page = node.storage.ask(list.clone()).await?;
        let Some(last) = page.last() else { return Ok(()) };
        list.after = Some(last.seq);
        let questions = page.iter().filter(|entry| entry.from.to_bare() == *sender);
        let messages: Vec<_> =
            questions.map(|entry| InboxAck { user: bot.clone(), id: entry.id, device: None }).collect();
        if !messages.is_empty() {
            node.storage.run(AcknowledgeMessages { messages }).await?;
        }
    }
}
