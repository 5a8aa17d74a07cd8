//! Deletes a file together with the message for which it was uploaded.
//!
//! Nothing records that connection. A file counts as uploaded for a message if its owner has sent the link within an hour, and
//! has no other message with that link in this hour. So retracting a forwarded link leaves the file.

use std::time::Duration;

use tracing::warn;

use althing_base::rules::own_xml;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;
use althing_storage::{
    ArchivePage, ArchiveQuery, ArchivedMessage, ListRoomsOfUser, MAX_PAGE, ReadArchive, ReadRoomArchive,
    StorageError, UploadId,
};

use super::applications::FileError;
use super::{deletion, http, listing, slot};

/// XEP-0066.
const OUT_OF_BAND: &str = "jabber:x:oob";

/// The time after an upload in which its message is sent.
const SENDING_PERIOD: Duration = Duration::from_hours(1);
/// The clocks of the nodes that receive the file and the message can differ by this much.
const CLOCK_SKEW: Duration = Duration::from_mins(1);
/// Maximum number of files that are deleted with one message.
const MAX_LINKS: usize = 16;
/// A file stays if one of its owner's archives has more pages than this for the period.
const MAX_PAGES: usize = 10;

/// A message that was replaced by a tombstone.
pub struct RemovedMessage {
    /// Its author, whose files can be deleted with it.
    pub author: BareJid,
    /// The room in which it was posted.
    pub room: Option<BareJid>,
    /// The message as it was.
    pub original: ArchivedMessage,
}

/// PURE: the paths of this server's files that a message shares: as out-of-band data (XEP-0066), or as its whole body.
fn linked_paths(message: &ArchivedMessage) -> Vec<String> {
    let Some(stanza) = own_xml::read_stanza(&message.xml) else { return Vec::new() };
    let message = stanza.element();
    let attached = message.children().filter_map(|child| child.get_child("url", OUT_OF_BAND));
    let links = attached.chain(message.get_child("body", ns::CLIENT)).map(Element::text);

    let mut paths: Vec<String> = links.map(|link| listing::path_of(link.trim()).to_owned()).collect();
    paths.retain(|path| !path.contains(char::is_whitespace) && slot::read_path(path).is_some());
    paths.dedup();
    paths.truncate(MAX_LINKS);
    paths
}

/// PURE: the ids of the files that a message shares. They need not exist.
pub fn linked_files(message: &ArchivedMessage) -> Vec<UploadId> {
    linked_paths(message).iter().filter_map(|path| slot::read_path(path)).map(|(id, _)| id).collect()
}

impl RemovedMessage {
    /// Deletes the files that were uploaded for the message. Its tombstone must be committed.
    pub async fn delete_files(&self, node: &NodeContext) {
        for path in linked_paths(&self.original) {
            if let Err(error) = Box::pin(self.delete_file(node, &path)).await {
                warn!(jid = %self.author, %error, "cannot delete the file of a removed message: it remains until it expires");
            }
        }
    }

    async fn delete_file(&self, node: &NodeContext, path: &str) -> Result<(), FileError> {
        let Some((id, file)) = http::find_by_path(node, path).await? else { return Ok(()) };
        if file.is_lasting || self.original.stamp.since(file.stored) > SENDING_PERIOD {
            return Ok(());
        }

        let start =
            Timestamp::from_millis(file.stored.as_millis().saturating_sub(CLOCK_SKEW.as_millis() as u64));
        let period = ArchiveQuery {
            start: Some(start),
            end: Some(file.stored.after(SENDING_PERIOD)),
            limit: MAX_PAGE as u32,
            ..ArchiveQuery::default()
        };
        let mut rooms = node.storage.list(ListRoomsOfUser { user: self.author.clone(), after: None }).await?;
        rooms.extend(self.room.clone());
        for room in [None].into_iter().chain(rooms.iter().map(Some)) {
            if self.may_have_link(node, room, period.clone(), path).await? {
                return Ok(());
            }
        }
        deletion::delete_own(node, &self.author, id, file).await.map(|_was_own| ())
    }

    /// Whether the author's messages in `room`, or else the author's own archive, may still have the link.
    async fn may_have_link(
        &self,
        node: &NodeContext,
        room: Option<&BareJid>,
        mut query: ArchiveQuery,
        path: &str,
    ) -> Result<bool, StorageError> {
        for _ in 0..MAX_PAGES {
            let page = match room {
                Some(room) => {
                    let query = ArchiveQuery { with: Some(self.author.clone().into()), ..query.clone() };
                    node.storage
                        .ask(ReadRoomArchive { room: room.clone(), query })
                        .await?
                        .map(ArchivePage::from)
                }
                None => {
                    node.storage.ask(ReadArchive { user: self.author.clone(), query: query.clone() }).await?
                }
            };
            let Ok(page) = page else { break };

            // A correction of the removed message may get its tombstone in a later step, which then comes here again.
            if page.messages.iter().any(|message| linked_paths(message).iter().any(|other| other == path)) {
                return Ok(true);
            }
            if page.complete {
                return Ok(false);
            }
            query.after = Vec::from_iter(page.looked.or(page.messages.last().map(|message| message.id)));
        }
        Ok(true)
    }
}
