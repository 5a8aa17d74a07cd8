//! Runs full-text searches outside the task of their room. `archive/scheduler.rs` limits their number.

use std::collections::HashMap;
use std::sync::Arc;

use tokio::task::{Id, JoinError, JoinSet};

use althing_base::rules::room_events::Event;
use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::routing::spawn_effects;
use althing_proto::jid::BareJid;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};

use super::room::Read;
use super::stored;

/// A search whose response the room has to publish.
pub(super) struct Finished {
    pub(super) request: Stanza,
    /// `None` if the task has failed.
    pub(super) response: Option<Event>,
}

/// The unanswered searches of one room.
#[derive(Default)]
pub(super) struct TextSearches {
    tasks: JoinSet<Option<Event>>,
    requests: HashMap<Id, Stanza>,
    /// The result that has ended [`wait`](Self::wait).
    joined: Option<Result<(Id, Option<Event>), JoinError>>,
}

impl TextSearches {
    pub(super) fn start(&mut self, node: &Arc<NodeContext>, room: &BareJid, read: Read) {
        let node = Arc::clone(node);
        let room = room.clone();
        let request = read.request.clone();
        let task = self.tasks.spawn(boxed::future(async move { stored::answer(&node, &room, read).await }));
        self.requests.insert(task.id(), request);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    /// Waits until a search has finished. Cancel safe.
    pub(super) async fn wait(&mut self) {
        if self.joined.is_none() {
            self.joined = self.tasks.join_next_with_id().await;
        }
    }

    pub(super) fn take_finished(&mut self) -> Option<Finished> {
        let joined = self.joined.take().or_else(|| self.tasks.try_join_next_with_id())?;
        let (id, response) = joined.unwrap_or_else(|error| (error.id(), None));
        Some(Finished { request: self.requests.remove(&id)?, response })
    }

    /// Ends all searches with an error, because the room stops running on this node.
    pub(super) fn abort(self, node: &Arc<NodeContext>) {
        for request in self.requests.values() {
            ask_to_retry(node, request);
        }
    }
}

/// Responds to a search with a temporary error.
pub(super) fn ask_to_retry(node: &Arc<NodeContext>, request: &Stanza) {
    let error =
        StanzaError::new(StanzaCondition::ResourceConstraint, "the search was interrupted: try again");
    spawn_effects(node, request.error(error).into_iter().map(Effect::Route).collect());
}
