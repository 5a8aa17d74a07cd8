//! Notifies the absent followers of a members-only room of its texts (XEP-0357). `room/followers.rs` says who they are.
//!
//! A task beside the room works in rounds. Each covers all texts since the previous one, so a busy room causes no more work than
//! the store can do. A round stores in each account that an alert is owed, and then in the room how far it has come. The next node of
//! the room continues there.

use std::collections::hash_map::Entry;
use std::collections::{HashMap, HashSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use althing_base::metrics::Pushed;
use althing_base::rules::own_xml;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::host_of;
use althing_proto::jid::BareJid;
use althing_storage::{
    ArchiveQuery, GetUnnotified, ListRoomFollowers, RecordRoomNotified, RoomFollower, StorageError,
};

use super::mentions::is_accepted;
use super::room::Text;
use super::stored;
use crate::push::{self, AbsentDevices, Setting};

/// A round examines this many texts, the latest ones.
const MAX_TEXTS: usize = 64;
/// After a takeover, they are searched for in this many pages of the archive.
const MAX_ARCHIVE_PAGES: usize = 40;
/// How many followers are examined at the same time: of one room, and of all rooms of the node.
const CONCURRENT_PER_ROOM: usize = 16;
const CONCURRENT_PER_NODE: usize = 64;
/// The pause after a round is as long as the round, within these limits.
const MIN_PAUSE: Duration = Duration::from_millis(100);
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// The pause after a failure of the store.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// The work of the next round of a room.
#[derive(Default)]
struct Round {
    texts: Vec<Text>,
    /// The number of the last stored text.
    through: Option<u64>,
    /// Whether the store may have texts that an earlier run of the room has left.
    is_taken_over: bool,
}

/// The rooms of this node whose task runs, each with its next round.
pub(super) struct Rounds {
    next: Mutex<HashMap<BareJid, Option<Round>>>,
    permits: Semaphore,
}

impl Default for Rounds {
    fn default() -> Self {
        Rounds { next: Mutex::default(), permits: Semaphore::new(CONCURRENT_PER_NODE) }
    }
}

/// Notifies the followers of committed texts, in the background.
pub(super) fn notify(node: &Arc<NodeContext>, room: &BareJid, texts: Vec<Text>) {
    if !texts.is_empty() {
        schedule(node, room, |round| {
            round.through = texts.iter().filter_map(|text| text.number).max().max(round.through);
            round.texts.extend(texts);
            round.texts.drain(..round.texts.len().saturating_sub(MAX_TEXTS));
        });
    }
}

/// Continues where the previous node of the room has stopped, in the background.
pub(super) fn take_over(node: &Arc<NodeContext>, room: &BareJid) {
    schedule(node, room, |round| round.is_taken_over = true);
}

fn schedule(node: &Arc<NodeContext>, room: &BareJid, add: impl FnOnce(&mut Round)) {
    let mut next = node.state::<Rounds>().next.lock();
    let round = next.entry(room.clone());
    if matches!(round, Entry::Vacant(_)) {
        let room = room.clone();
        tokio::spawn(node.restarting("room_push", move |node| run(node, room.clone())));
    }
    add(round.or_default().get_or_insert_default());
}

/// Takes the next round. If there is none, the task of the room has to end.
fn take_round(node: &NodeContext, room: &BareJid) -> Option<Round> {
    let mut next = node.state::<Rounds>().next.lock();
    let round = next.get_mut(room)?.take();
    if round.is_none() {
        next.remove(room);
    }
    round
}

async fn run(node: Arc<NodeContext>, room: BareJid) {
    while let Some(round) = take_round(&node, &room) {
        let began = Instant::now();
        if let Err(error) = Box::pin(play(&node, &room, round)).await {
            debug!(jid = %room, %error, "the next node of a room has to notify its members");
        }
        sleep(began.elapsed().clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

/// Repeats `attempt` while the store is unavailable and the room belongs to this node.
async fn retry<T, F: Future<Output = Result<T, StorageError>>>(
    node: &NodeContext,
    room: &BareJid,
    attempt: impl Fn() -> F,
) -> Result<T, StorageError> {
    loop {
        match attempt().await {
            Err(error) if error.is_transient() && host_of(node, room) == node.node_id => {
                sleep(RETRY_DELAY).await
            }
            result => return result,
        }
    }
}

async fn play(node: &Arc<NodeContext>, room: &BareJid, round: Round) -> Result<(), StorageError> {
    let Round { mut texts, mut through, is_taken_over } = round;
    if is_taken_over
        && let Some(numbers) =
            retry(node, room, || node.storage.ask(GetUnnotified { room: room.clone() })).await?
    {
        through = through.max(numbers.clone().next_back());
        let first_known = texts.iter().find_map(|text| text.number).unwrap_or(numbers.end);
        let earlier = retry(node, room, || read_texts(node, room, numbers.start..first_known)).await?;
        texts.splice(..0, earlier);
    }
    let (mut after, mut has_more) = (None, !texts.is_empty());
    while has_more {
        let question = ListRoomFollowers { room: room.clone(), after };
        let page = retry(node, room, || node.storage.ask(question.clone())).await?;
        (after, has_more) = (page.rows.last().map(|follower| follower.user.clone()), page.more);
        let texts = texts.as_slice();
        let alert_one = |follower: RoomFollower| async move {
            let _permit = node.state::<Rounds>().permits.acquire().await;
            retry(node, room, || alert(node, room, &follower, texts)).await
        };
        let mut results = stream::iter(page.rows).map(alert_one).buffer_unordered(CONCURRENT_PER_ROOM);
        while let Some(result) = results.next().await {
            match result {
                Ok(()) | Err(StorageError::UnknownUser { .. }) => {}
                Err(error) if error.is_transient() || error == StorageError::Closed => return Err(error),
                Err(error) => {
                    warn!(jid = %room, %error, "a member is not notified of a text");
                    node.metrics.pushed(Pushed::Dropped);
                }
            }
        }
    }
    let Some(through) = through else { return Ok(()) };
    retry(node, room, || node.storage.run(RecordRoomNotified { room: room.clone(), through })).await
}

/// The latest texts with these numbers, oldest first.
async fn read_texts(
    node: &NodeContext,
    room: &BareJid,
    numbers: Range<u64>,
) -> Result<Vec<Text>, StorageError> {
    let mut texts = Vec::new();
    let latest = ArchiveQuery { limit: MAX_TEXTS as u32, backwards: true, ..ArchiveQuery::default() };
    stored::read_pages(node, room, latest, MAX_ARCHIVE_PAGES, |stored| {
        let number = stored.number();
        if numbers.contains(&number)
            && let Some((author, message)) = stored.author.zip(own_xml::read_stanza(&stored.archived.xml))
            && push::is_alert(message.element())
        {
            texts.push(Text { number: Some(number), author, message, is_shown: false });
        }
        if number <= numbers.start || texts.len() == MAX_TEXTS {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })
    .await?;
    texts.reverse();
    Ok(texts)
}

/// Alerts the absent devices of a follower of the latest text that is not its own, not muted and not blocked.
async fn alert(
    node: &Arc<NodeContext>,
    room: &BareJid,
    RoomFollower { user, nick }: &RoomFollower,
    texts: &[Text],
) -> Result<(), StorageError> {
    if texts.iter().all(|text| text.author == *user) {
        return Ok(());
    }
    let Some(devices) = AbsentDevices::find(node, user).await? else { return Ok(()) };
    let setting = Setting::read(node, user, room).await?.unwrap_or(Setting::Always);
    let mut authors = HashSet::from([user]);
    for text in texts.iter().rev() {
        if setting.admits(&text.message, user, nick)
            && authors.insert(&text.author)
            && is_accepted(node, user, &text.author.clone().into(), &text.message).await?
        {
            return devices.alert(node, text.is_shown.then_some(&text.message)).await;
        }
    }
    Ok(())
}
