//! Notifies the absent followers of a members-only room of its texts (XEP-0357). `room/followers.rs` says who they are.
//!
//! A task beside the room works in rounds. Each covers all texts since the previous one, so a busy room causes no more work than
//! the store can do. A round stores in each account with an absent device that an alert is owed. A second task does the same a few
//! seconds later for the connected devices that have not acknowledged the texts, and then stores in the room how far it has come. The
//! next node of the room continues there. A large room visits only the followers with a device, once a third task has indexed them.

use std::collections::{HashMap, HashSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use althing_base::metrics::Pushed;
use althing_base::rules::own_xml;
use althing_cluster::boxed;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::host_of;
use althing_proto::jid::BareJid;
use althing_storage::{
    ArchiveQuery, BuildPushIndex, GetUnnotified, ListRoomFollowers, PushServiceId, ReadPushIndex,
    RecordRoomNotified, RoomFollower, StorageError,
};

use super::mentions::{Addressed, are_accepted};
use super::room::Room;
use super::stored;
use crate::push::batches::Batches;
use crate::push::confirmation::{self, Awaited, Awaiting, Checked};
use crate::push::{self, AbsentDevices, ConnectedDevice, Setting, Text};

/// A round examines this many texts, the latest ones.
const MAX_TEXTS: usize = 64;
/// After a takeover, they are searched for in this many pages of the archive.
const MAX_ARCHIVE_PAGES: usize = 40;
/// How many followers of a room share their store requests, tasks and commit.
const PAGE_FOLLOWERS: usize = 32;
/// How many followers of all rooms of the node are examined concurrently.
const CONCURRENT_PER_NODE: usize = 128;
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
    needs_index: bool,
}

/// The work that remains of some rounds.
#[derive(Default)]
struct Check {
    texts: Vec<Text>,
    through: Option<u64>,
    devices: Devices,
}

/// The followers' devices, as rounds have found them.
#[derive(Default)]
struct Devices {
    connected: Awaiting<RoomFollower>,
    alerted: HashSet<PushServiceId>,
}

/// The next round and the next check of each room on this node.
pub(super) struct Rounds {
    next: Batches<Round>,
    checks: Batches<Check>,
    indexing: Batches<()>,
    /// After an upgrade, all large rooms build their indexes. One step at a time leaves the store free for messages.
    index_step: Mutex<()>,
    permits: Semaphore,
}

impl Default for Rounds {
    fn default() -> Self {
        Rounds {
            next: Batches::default(),
            checks: Batches::default(),
            indexing: Batches::default(),
            index_step: Mutex::new(()),
            permits: Semaphore::new(CONCURRENT_PER_NODE),
        }
    }
}

fn keep_latest(texts: &mut Vec<Text>) {
    texts.drain(..texts.len().saturating_sub(MAX_TEXTS));
}

/// Notifies the followers of committed texts, in the background.
pub(super) fn notify(node: &Arc<NodeContext>, room: &BareJid, texts: Vec<Text>, needs_index: bool) {
    if !texts.is_empty() {
        schedule(node, room, |round| {
            round.needs_index = needs_index;
            round.through = texts.iter().filter_map(|text| text.number).max().max(round.through);
            round.texts.extend(texts);
            keep_latest(&mut round.texts);
        });
    }
}

/// Continues where the previous node of the room has stopped, in the background.
pub(super) fn take_over(node: &Arc<NodeContext>, room: &BareJid, needs_index: bool) {
    schedule(node, room, |round| (round.is_taken_over, round.needs_index) = (true, needs_index));
}

/// Whether the room should have a push index. It would save no request for a single page of followers.
pub(super) fn needs_index(room: &Room) -> bool {
    room.notifies_followers() && room.affiliation_count() > PAGE_FOLLOWERS
}

/// Completes the room's push index, in the background.
pub(super) fn ensure_index(node: &Arc<NodeContext>, room: &BareJid) {
    if node.state::<Rounds>().indexing.add(room, |()| {}) {
        let room = room.clone();
        boxed::spawn(node.restarting("room_push", move |node| run_indexing(node, room.clone())));
    }
}

async fn run_indexing(node: Arc<NodeContext>, room: BareJid) {
    let rounds = node.state::<Rounds>();
    while rounds.indexing.take(&room).is_some() {
        let _turn = rounds.index_step.lock().await;
        match node.storage.run(BuildPushIndex { room: room.clone() }).await {
            Ok(true) => {}
            Ok(false) => _ = rounds.indexing.add(&room, |()| {}),
            Err(error) => debug!(jid = %room, %error, "cannot build a push index: the next round retries"),
        }
    }
}

fn schedule(node: &Arc<NodeContext>, room: &BareJid, add: impl FnOnce(&mut Round)) {
    if node.state::<Rounds>().next.add(room, add) {
        let room = room.clone();
        boxed::spawn(
            node.begin_write().during(node.restarting("room_push", move |node| run(node, room.clone()))),
        );
    }
}

async fn run(node: Arc<NodeContext>, room: BareJid) {
    while let Some(round) = node.state::<Rounds>().next.take(&room) {
        let began = Instant::now();
        match Box::pin(play(&node, &room, round)).await {
            Ok(check) => schedule_check(&node, &room, check),
            Err(error) => log_unrecorded(&room, &error),
        }
        sleep(began.elapsed().clamp(MIN_PAUSE, MAX_PAUSE)).await;
    }
}

fn schedule_check(node: &Arc<NodeContext>, room: &BareJid, Check { texts, through, devices }: Check) {
    let add = |next: &mut Check| {
        next.texts.extend(texts);
        keep_latest(&mut next.texts);
        next.through = next.through.max(through);
        next.devices.connected.retain(|service, _| !devices.alerted.contains(service));
        next.devices.connected.extend(devices.connected);
        next.devices.alerted.extend(devices.alerted);
    };
    if node.state::<Rounds>().checks.add(room, add) {
        let room = room.clone();
        boxed::spawn(node.restarting("room_push", move |node| run_checks(node, room.clone())));
    }
}

async fn run_checks(node: Arc<NodeContext>, room: BareJid) {
    while let Some(work) = node.state::<Rounds>().checks.take(&room) {
        if let Err(error) = Box::pin(check(&node, &room, work)).await {
            log_unrecorded(&room, &error);
        }
    }
}

fn log_unrecorded(room: &BareJid, error: &StorageError) {
    debug!(jid = %room, %error, "cannot record push progress: the room's next node will notify its members");
}

/// Alerts the devices that were connected and have not received the texts. Records the progress unless some are undecided.
async fn check(node: &Arc<NodeContext>, room: &BareJid, work: Check) -> Result<(), StorageError> {
    let (Check { texts, through, devices }, checks) = (work, &node.state::<Rounds>().checks);
    let Checked { mut missing, pending, .. } = confirmation::check(node, devices.connected).await;
    if !missing.is_empty() {
        // A later round has alerted these of a newer text.
        checks.add(room, |next| missing.retain(|service, _| !next.devices.alerted.contains(service)));
        let followers: HashMap<_, _> = missing.values().map(|it| (it.user.clone(), it.clone())).collect();
        let followers = Vec::from_iter(followers.into_values());
        alert_in_pages(node, room, &followers, &texts, Some(&missing), &mut Devices::default()).await?;
    }
    if !pending.is_empty() {
        checks.add(room, |next| {
            confirmation::carry_over(pending, &mut next.devices.connected);
            next.texts.splice(..0, texts);
            keep_latest(&mut next.texts);
            next.through = next.through.max(through);
        });
    } else if let Some(through) = through {
        retry(node, room, || node.storage.run_unhurried(RecordRoomNotified { room: room.clone(), through }))
            .await?;
    }
    Ok(())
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

/// Stores the alerts of absent devices as owed, and sends them.
async fn play(node: &Arc<NodeContext>, room: &BareJid, round: Round) -> Result<Check, StorageError> {
    let Round { mut texts, mut through, is_taken_over, needs_index } = round;
    if is_taken_over
        && let Some(numbers) =
            retry(node, room, || node.storage.ask(GetUnnotified { room: room.clone() })).await?
    {
        through = through.max(numbers.clone().next_back());
        let first_known = texts.iter().find_map(|text| text.number).unwrap_or(numbers.end);
        let earlier = retry(node, room, || read_texts(node, room, numbers.start..first_known)).await?;
        texts.splice(..0, earlier);
    }

    let mut after = None;
    let mut has_more = !texts.is_empty();
    let mut devices = Devices::default();
    while has_more {
        let question = ListRoomFollowers { room: room.clone(), after };
        let mut indexed = None;
        if needs_index {
            indexed = retry(node, room, || node.storage.ask(ReadPushIndex(question.clone()))).await?;
            if indexed.is_none() {
                ensure_index(node, room);
            }
        }
        let page = match indexed {
            Some(page) => page,
            None => retry(node, room, || node.storage.ask(question.clone())).await?,
        };
        after = page.rows.last().map(|follower| follower.user.clone());
        has_more = page.more;

        let mut followers = page.rows;
        followers.retain(|follower| texts.iter().any(|text| text.author != follower.user));
        alert_in_pages(node, room, &followers, &texts, None, &mut devices).await?;
    }
    Ok(Check { texts, through, devices })
}

/// The followers whose devices have missed the texts, by device. `None` in a round, which examines all devices.
type Selection<'a> = Option<&'a HashMap<PushServiceId, RoomFollower>>;

/// Adds the devices that it finds to `devices`.
async fn alert_in_pages(
    node: &Arc<NodeContext>,
    room: &BareJid,
    followers: &[RoomFollower],
    texts: &[Text],
    selection: Selection<'_>,
    devices: &mut Devices,
) -> Result<(), StorageError> {
    let mut pages: Vec<_> = followers.chunks(PAGE_FOLLOWERS).rev().collect();
    while let Some(page) = pages.pop() {
        let _permits = node.state::<Rounds>().permits.acquire_many(page.len() as u32).await;
        match retry(node, room, || alert(node, room, page, texts, selection)).await {
            Ok(found) => {
                devices.connected.extend(found.connected);
                devices.alerted.extend(found.alerted);
            }
            Err(error) if error.is_transient() || error == StorageError::Closed => return Err(error),
            // A damaged row of one member must not silence the others.
            Err(_) if page.len() > 1 => pages.extend(page.chunks(1)),
            Err(error) => {
                warn!(
                    jid = %room,
                    %error,
                    "cannot notify a room member of a message: the push notification is dropped"
                );
                node.metrics.pushed(Pushed::Dropped);
            }
        }
    }
    Ok(())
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

/// Alerts the absent devices of each follower of the latest text that is not its own, not muted and not blocked.
async fn alert(
    node: &Arc<NodeContext>,
    room: &BareJid,
    followers: &[RoomFollower],
    texts: &[Text],
    selection: Selection<'_>,
) -> Result<Devices, StorageError> {
    let users: Vec<_> = followers.iter().map(|follower| &follower.user).collect();
    let is_selected = |service| selection.is_none_or(|selected| selected.contains_key(&service));
    let (absent, connected) = AbsentDevices::find(node, &users, is_selected).await?;
    let follower_of = |user: &BareJid| followers.iter().find(|it| it.user == *user);
    let awaited = connected.into_iter().filter_map(|ConnectedDevice { account, service, route }| {
        Some((service, Awaited { route, since: Instant::now(), value: follower_of(&account)?.clone() }))
    });
    let mut found = Devices { connected: awaited.collect(), alerted: HashSet::new() };
    if absent.is_empty() {
        return Ok(found);
    }

    let users: Vec<_> = absent.iter().map(|it| (it.account(), it.client_type())).collect();
    let settings = Setting::read_each(node, &users, room).await?;
    let mut undecided = Vec::new();
    let mut alerts = Vec::new();
    for (devices, setting) in absent.into_iter().zip(settings) {
        let Some(follower) = follower_of(devices.account()) else { continue };
        let mut earlier = unmuted(follower, setting.unwrap_or(Setting::Always), texts).into_iter();
        if let Some(text) = earlier.next() {
            undecided.push(Candidate { devices, text, earlier });
        }
    }

    // Only members who block an author need a further request.
    while !undecided.is_empty() {
        let messages: Vec<_> = undecided.iter().map(Candidate::addressed).collect();
        let accepted = are_accepted(node, &messages).await?;
        drop(messages);
        for (Candidate { devices, text, mut earlier }, is_accepted) in
            std::mem::take(&mut undecided).into_iter().zip(accepted)
        {
            if is_accepted {
                found.alerted.extend(devices.services());
                alerts.push((devices, text));
            } else if let Some(text) = earlier.next() {
                undecided.push(Candidate { devices, text, earlier });
            }
        }
    }

    AbsentDevices::alert(node, alerts, selection.is_some()).await?;
    Ok(found)
}

/// PURE: the latest text of each other author that the setting admits, newest first.
fn unmuted<'a>(
    RoomFollower { user, nick }: &RoomFollower,
    setting: Setting,
    texts: &'a [Text],
) -> Vec<&'a Text> {
    let mut authors = HashSet::from([user]);
    let mut found = Vec::new();
    for text in texts.iter().rev() {
        if !authors.contains(&text.author) && setting.admits(&text.message, user, nick) {
            authors.insert(&text.author);
            found.push(text);
        }
    }
    found
}

/// Devices that are alerted of `text` unless their user blocks its author.
struct Candidate<'a> {
    devices: AbsentDevices,
    text: &'a Text,
    earlier: std::vec::IntoIter<&'a Text>,
}

impl Candidate<'_> {
    fn addressed(&self) -> Addressed<'_> {
        Addressed {
            member: self.devices.account(),
            author: self.text.author.clone().into(),
            message: &self.text.message,
        }
    }
}
