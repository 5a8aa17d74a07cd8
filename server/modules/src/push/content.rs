//! What a notification shows, for the services that the server calls itself: names instead of addresses, and a short text.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::OnceCell;

use althing_base::rules::alerts::CallEnd;
use althing_base::rules::push::Urgency;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_storage::{GetRosterItem, StorageError};

use super::Pushes;
use super::news::{News, PLACEHOLDER, shown};
use crate::{rooms, truncate_to_bytes, vcard};

pub(super) const MAX_NAME_BYTES: usize = 100;
/// How long names are remembered, so that the members of a room share one lookup.
const NAME_LIFETIME: Duration = Duration::from_secs(10);

/// The content of a notification. Plug-ins get it as JSON.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Content {
    /// Whether the user is to be alerted. Otherwise the notification only wakes the app.
    pub alert: bool,
    /// The address of the contact or room, if the message is known.
    pub conversation: Option<String>,
    /// The name of the contact or room.
    pub title: String,
    /// The beginning of the text, in a room after its author's name.
    pub body: String,
    /// Whether the message is a call.
    pub call: bool,
    /// Why the device has to stop ringing, if a call has ended.
    pub ended: Option<CallEnd>,
    /// The number of the user's pending messages.
    pub pending: u32,
}

impl Content {
    /// The content of `althing push test`.
    pub(super) fn of_test() -> Self {
        let title = "Test notification".to_owned();
        let body = "Notifications work on this device.".to_owned();
        Content { alert: true, title, body, ..Content::default() }
    }

    /// Describes the latest message for `account`.
    pub(super) async fn of(
        node: &NodeContext,
        account: &BareJid,
        news: &News,
        has_text: bool,
        pending: u32,
    ) -> Result<Self, StorageError> {
        let title = if news.is_alert() { PLACEHOLDER } else { "" }.to_owned();
        let unknown = Content { alert: news.is_alert(), title, pending, ..Content::default() };
        if news.urgency == Urgency::CallEnd {
            let conversation = news.conversation.as_ref().map(BareJid::to_string);
            return Ok(Content { conversation, ended: shown(news).and_then(|it| it.call_end), ..unknown });
        }
        if !news.is_alert() {
            return Ok(unknown);
        }
        let Some(message) = shown(news) else { return Ok(unknown) };

        let from = &message.from;
        let peer = message.from.to_bare();
        let text = if has_text { message.preview.as_str() } else { PLACEHOLDER }.to_owned();
        let is_group = message.is_groupchat || is_room(node, from);
        let (title, body) = if is_group {
            let room = public_name(node, &peer).await?;
            // The name of an account would reveal who is behind a nickname.
            let author = match &message.room.author {
                Some(author) if room.reveals_authors => person_name(node, account, author).await?,
                _ => None,
            };
            let author = author.or_else(|| from.resource().map(|nick| nick.as_str().to_owned()));
            let prefix = author.map(|author| format!("{}: ", truncate_to_bytes(&author, MAX_NAME_BYTES)));
            (room.name, prefix.unwrap_or_default() + &text)
        } else {
            (person_name(node, account, &peer).await?, text)
        };

        let title = title.as_deref().unwrap_or(peer.node().map_or(peer.as_str(), |name| name.as_str()));
        let title = truncate_to_bytes(title, MAX_NAME_BYTES).to_owned();
        Ok(Content {
            conversation: Some(peer.to_string()),
            title,
            body,
            call: news.urgency == Urgency::Call && has_text,
            ..unknown
        })
    }
}

/// The name that `account` knows a person by: from its roster, or else from the person's profile.
async fn person_name(
    node: &NodeContext,
    account: &BareJid,
    person: &BareJid,
) -> Result<Option<String>, StorageError> {
    let contact = node.storage.ask(GetRosterItem { owner: account.clone(), contact: person.clone() }).await?;
    match contact.and_then(|contact| contact.name).filter(|name| !name.is_empty()) {
        Some(name) => Ok(Some(name)),
        None => Ok(public_name(node, person).await?.name),
    }
}

/// The name of a local room, or the name in a local user's profile.
#[derive(Clone, Default)]
struct PublicName {
    name: Option<String>,
    /// Whether it is a room whose occupants see each other's addresses.
    reveals_authors: bool,
}

/// The names that were read since a time.
pub(super) struct RecentNames(Mutex<(Instant, HashMap<BareJid, SharedName>)>);

type SharedName = Arc<OnceCell<PublicName>>;

impl Default for RecentNames {
    fn default() -> Self {
        RecentNames(Mutex::new((Instant::now(), HashMap::new())))
    }
}

impl RecentNames {
    fn entry(&self, address: &BareJid) -> SharedName {
        let mut names = self.0.lock();
        if names.0.elapsed() > NAME_LIFETIME {
            *names = (Instant::now(), HashMap::new());
        }
        Arc::clone(names.1.entry(address.clone()).or_default())
    }
}

async fn public_name(node: &NodeContext, address: &BareJid) -> Result<PublicName, StorageError> {
    let read = async || {
        let shorten = |name: String| {
            Some(truncate_to_bytes(name.trim(), MAX_NAME_BYTES).to_owned()).filter(|it| !it.is_empty())
        };
        if is_room(node, &address.clone().into()) {
            let options = rooms::read_options(node, address).await?.unwrap_or_default();
            return Ok(PublicName { name: shorten(options.name), reveals_authors: options.is_non_anonymous });
        }
        if address.node().is_none() || !node.serves(address.domain().as_str()) {
            return Ok(PublicName::default());
        }
        let profile = match vcard::load(&node.storage, address).await {
            // The damage is reported, and must not silence this sender.
            Err(StorageError::UnreadableXml) => None,
            profile => profile?,
        };
        let field = |name| shorten(profile.as_ref()?.get_child(name, ns::VCARD)?.text());
        Ok(PublicName { name: field("FN").or_else(|| field("NICKNAME")), reveals_authors: false })
    };
    node.state::<Pushes>().names.entry(address).get_or_try_init(read).await.cloned()
}
