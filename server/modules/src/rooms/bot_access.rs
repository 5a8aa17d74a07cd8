//! The limits of a bot in a room: it does not enter a group that encrypts, and reads no archive that a client could not read.
//!
//! Clients encrypt for every member of a group, and send nothing while one of them has no keys (XEP-0384 §5.8). Bots have none.

use std::ops::ControlFlow;
use std::time::Duration;

use althing_base::rules::{alerts, own_xml};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::time::Timestamp;
use althing_storage::{ArchiveQuery, GetRoomHead, StorageError};

use super::erasure::is_occupant;
use super::operator::RoomError;
use super::room::{Membership, Settings};
use super::stored;
use crate::mode::{Mode, Modes};

/// The namespace of `<indirect/>`, which marks a bot's copy of a message that contains its name without addressing it.
pub const BOT_COPY: &str = "urn:althing:bot:0";

/// A group encrypts if one of this many last messages is encrypted, and is not older than [`RECENT_TIME`].
const RECENT_MESSAGES: usize = 20;
const RECENT_TIME: Duration = Duration::from_hours(30 * 24);
/// Chat markers and reactions fill pages too.
const PAGE_MESSAGES: u32 = 100;
const MAX_PAGES: usize = 3;

/// The explanation for a user who has invited a bot that is [excluded](excluded_bots).
pub fn exclusion_text(bot: &BareJid) -> String {
    format!(
        "{bot} cannot join, because this group has recent encrypted messages. A bot has no encryption keys, so apps would stop \
         sending to the group. Chat with the bot directly, or invite it to a group without encryption."
    )
}

/// The bots among `users` that must not become members of `room`. Those that are members already are not affected.
///
/// # Errors
/// The store does not answer.
pub async fn excluded_bots(
    node: &NodeContext,
    room: &BareJid,
    mut users: Vec<BareJid>,
) -> Result<Vec<BareJid>, StorageError> {
    users.retain(|user| allows(node, user, Ability::RunByPlugin));
    if users.is_empty() || refuses_omemo(node, room) {
        return Ok(Vec::new());
    }
    match Box::pin(members_if_encrypted(node, room)).await {
        Ok(Some(members)) => {
            users.retain(|bot| {
                !members.iter().any(|it| it.user == *bot && it.affiliation >= Affiliation::Member)
            });
            Ok(users)
        }
        Err(RoomError::Storage(error)) => Err(error),
        // A room with corrupt rows refuses the request itself.
        Ok(None) | Err(_) => Ok(Vec::new()),
    }
}

/// After a switch to team mode, a group's last messages can be encrypted, but its next ones cannot.
fn refuses_omemo(node: &NodeContext, room: &BareJid) -> bool {
    let config = node.config();
    config.rooms_host(room.domain().as_str()).is_some_and(|host| Modes::of(node).get(host) == Mode::Team)
}

async fn members_if_encrypted(
    node: &NodeContext,
    room: &BareJid,
) -> Result<Option<Vec<Membership>>, RoomError> {
    let settings = stored::settings(node, room).await?.filter(Settings::is_in_use);
    // Clients do not encrypt in an open, anonymous room. There, a stranger's message must not keep bots out.
    let can_encrypt = settings.is_some_and(|it| it.options.is_members_only || it.options.is_non_anonymous);
    if !can_encrypt || !has_recent_encryption(node, room).await? {
        return Ok(None);
    }
    Ok(Some(stored::members(node, room).await?))
}

async fn has_recent_encryption(node: &NodeContext, room: &BareJid) -> Result<bool, StorageError> {
    let start = Timestamp::from_millis(node.now().as_millis().saturating_sub(RECENT_TIME.as_millis() as u64));
    let query =
        ArchiveQuery { start: Some(start), backwards: true, limit: PAGE_MESSAGES, ..ArchiveQuery::default() };
    let mut is_encrypted = false;
    let mut count = 0;
    stored::read_pages(node, room, query, MAX_PAGES, |message| {
        if let Some(stanza) = own_xml::read_stanza(&message.archived.xml)
            && alerts::is_alert(stanza.element())
        {
            is_encrypted = alerts::is_encrypted(stanza.element());
            count += 1;
        }
        if is_encrypted || count == RECENT_MESSAGES {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    })
    .await?;
    Ok(is_encrypted)
}

/// Whether `room` has an archive that all of `users` may read (XEP-0313 §6.1.2). The caller must also ask the plug-ins.
///
/// # Errors
/// The store does not answer, or a row is corrupt.
pub async fn is_archive_readable(
    node: &NodeContext,
    room: &BareJid,
    users: &[&BareJid],
) -> Result<bool, RoomError> {
    let head = node.storage.ask(GetRoomHead { room: room.clone() }).await?;
    let settings = stored::settings(node, room).await?.filter(Settings::is_in_use);
    let Some((head, settings)) = head.zip(settings) else { return Ok(false) };
    let options = &settings.options;
    if !options.is_archived || !node.config().settings_of(room.domain().as_str()).archive {
        return Ok(false);
    }

    for user in users {
        if is_occupant(node, room, &head, user).await? {
            continue;
        }
        let members = stored::members(node, room).await?;
        let own = members.iter().find(|it| it.user == **user);
        let own = own.filter(|it| !(options.is_members_only && it.is_unapproved()));
        let domain = || members.iter().find(|it| it.user.as_str() == user.domain().as_str());
        let affiliation = own.or_else(domain).map_or(Affiliation::None, |it| it.affiliation);
        let is_subscriber = own.is_some_and(|it| it.subscription.is_some());
        if !is_subscriber && affiliation < options.least_reader() {
            return Ok(false);
        }
    }
    Ok(true)
}
