//! Which texts of rooms alert a user: by the user's setting for the room (XEP-0492), or else all in a members-only room and mentions
//! in a public one.
//!
//! A members-only room of this server notifies its members itself (`rooms/followers.rs`). For other rooms, the session of a sleeping
//! or silent occupant asks for the notification.

use std::sync::Arc;

use futures_util::future::join_all;
use percent_encoding::percent_decode_str;
use tokio::time::Instant;

use althing_base::rules::alerts::{is_alert, is_encrypted};
use althing_base::rules::message_text::{MessageText, REPLY};
use althing_base::rules::own_xml;
use althing_cluster::routes::Route;
use althing_engine::core::context::NodeContext;
use althing_engine::core::module::RoomText;
use althing_engine::core::pipeline::Effects;
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_storage::{ItemChoice, ListPrivate, OweRoomPush, PushServiceId, ReadItems, StorageError};

use super::news::{News, RoomFacts, news_of};
use super::notify::{Services, notify_at, submit};
use super::registrations::{Registered, Registrations};
use super::sender::{Target, enqueue};
use super::{PUSH, Pushes};
use crate::pubsub::bookmarks::NODE as BOOKMARKS;
use crate::pubsub::notify_setting::{ClientType, Setting};

impl Setting {
    /// The setting in the user's bookmark of the room (XEP-0402), if there is one.
    pub(crate) async fn read(
        node: &NodeContext,
        account: &BareJid,
        room: &BareJid,
    ) -> Result<Option<Setting>, StorageError> {
        Ok(Self::read_each(node, &[(account, ClientType::Phone)], room).await?.pop().flatten())
    }

    /// As [`read`](Self::read), with one request for all `accounts`.
    pub(crate) async fn read_each(
        node: &NodeContext,
        accounts: &[(&BareJid, ClientType)],
        room: &BareJid,
    ) -> Result<Vec<Option<Setting>>, StorageError> {
        let mut queries = Vec::with_capacity(accounts.len());
        for &(account, _) in accounts {
            let choice = ItemChoice::Ids(vec![room.as_str().to_owned()]);
            queries.push(ReadItems { owner: account.clone(), node: BOOKMARKS.to_owned(), choice });
        }
        let settings =
            node.storage.ask(queries).await?.into_iter().zip(accounts).map(|(items, (_, client))| {
                let item = items.first().filter(|item| !item.payload.is_empty())?;
                Setting::of_bookmark(&own_xml::read_element(&item.payload).ok()?, *client)
            });
        Ok(settings.collect())
    }

    /// PURE: whether a text alerts the user who has this nickname. Only the client can find a mention in an encrypted one.
    pub(crate) fn admits(self, text: &Stanza, account: &BareJid, nick: &str) -> bool {
        match self {
            Setting::Always => true,
            Setting::OnMention => is_encrypted(text.element()) || is_mention(text, account, nick),
            Setting::Never => false,
        }
    }
}

/// PURE: XEP-0492 §3: whether a text has the nickname as a word, refers to the user (XEP-0372), or replies to it (XEP-0461).
pub(crate) fn is_mention(text: &Stanza, account: &BareJid, nick: &str) -> bool {
    has_word(&MessageText::of(text.element()).body.to_lowercase(), &nick.to_lowercase())
        || is_reference(text, account, nick)
}

/// PURE: whether a text refers to the user (XEP-0372), or replies to it (XEP-0461).
pub(crate) fn is_reference(text: &Stanza, account: &BareJid, nick: &str) -> bool {
    let is_user = |address: &str| {
        Jid::new(address).is_ok_and(|jid| {
            let is_occupant = jid.resource().is_some_and(|own| own.as_str() == nick)
                && text.from().is_some_and(|from| from.to_bare() == jid.to_bare());
            is_occupant || jid.to_bare() == *account
        })
    };
    text.element().children().any(|child| match child.name() {
        "reference" if child.has_ns("urn:xmpp:reference:0") && child.attr("type") == Some("mention") => {
            let address = child.attr("uri").and_then(|uri| uri.strip_prefix("xmpp:")?.split('?').next());
            address.is_some_and(|address| is_user(&percent_decode_str(address).decode_utf8_lossy()))
        }
        "reply" if child.has_ns(REPLY) => child.attr("to").is_some_and(is_user),
        _ => false,
    })
}

/// PURE: whether `word` occurs in `text` without a letter or a digit next to it.
pub(crate) fn has_word(text: &str, word: &str) -> bool {
    let is_alone = |(at, _): (usize, &str)| {
        !text[..at].ends_with(char::is_alphanumeric)
            && !text[at + word.len()..].starts_with(char::is_alphanumeric)
    };
    !word.is_empty() && text.match_indices(word).any(is_alone)
}

/// PURE: the facts about a message that a session has announced, which does not know the type of its client.
pub(super) fn unchecked(message: &Stanza, account: &BareJid, nick: &str) -> RoomFacts {
    let is_text = message.kind() == Kind::Message(MessageType::Groupchat);
    let is_mention = is_text.then(|| Setting::OnMention.admits(message, account, nick));
    RoomFacts { is_mention, ..RoomFacts::default() }
}

/// Whether the user's setting for the type of a direct service's device rules out an alert for such a message.
pub(super) async fn is_muted(node: &NodeContext, target: &Target, news: &News) -> bool {
    if let Some(room) = news.conversation.as_ref()
        && news.message.as_ref().is_some_and(|message| message.room.is_event)
    {
        let client = target.registered.device.as_ref().map_or(ClientType::Phone, |it| it.client_type());
        let settings = Setting::read_each(node, &[(&target.account, client)], room).await;
        return settings == Ok(vec![Some(Setting::Never)]);
    }
    let is_mention = news.message.as_ref().and_then(|message| message.room.is_mention);
    let (Some(device), Some(is_mention), Some(room)) =
        (&target.registered.device, is_mention, &news.conversation)
    else {
        return false;
    };
    // A missing alert is worse than a needless one.
    let settings = Setting::read_each(node, &[(&target.account, device.client_type())], room).await;
    match settings.unwrap_or_default().pop().flatten() {
        Some(Setting::Never) => true,
        Some(Setting::OnMention) => !is_mention,
        Some(Setting::Always) | None => false,
    }
}

/// A resource in a room.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct SleepingOccupant {
    account: BareJid,
    resource: String,
    room: BareJid,
}

/// Notifies the services of a sleeping occupant, if the text is to alert the user.
pub(super) fn notify_sleeper(node: &Arc<NodeContext>, text: &RoomText<'_>) {
    let RoomText { account, resource, nick, message } = *text;
    let Some(from) = message.from() else { return };
    // All devices of a user normally share the nickname.
    let is_own = from.resource().is_some_and(|author| Some(author.as_str()) == nick);
    if is_own || !node.config().push.enabled || !is_alert(message.element()) {
        return;
    }

    let nick = nick.unwrap_or_default().to_owned();
    let occupant =
        SleepingOccupant { account: account.clone(), resource: resource.to_owned(), room: from.to_bare() };
    if !node.state::<Pushes>().quiet.insert(&occupant, Instant::now())
        && !Setting::OnMention.admits(message, account, &nick)
    {
        return;
    }

    let own = Arc::clone(node);
    let key = occupant.clone();
    let text = message.clone();
    let job = async move {
        if setting_of(&own, &key).await.admits(&text, &key.account, &nick) {
            own.state::<Pushes>().quiet.forget(&key);
            let news = news_of(&key.account, &text, unchecked(&text, &key.account, &nick));
            notify_at(&own, (key.account, Services::Of(key.resource)), news);
        }
        Effects::new()
    };
    if !submit(node, account, Box::pin(job)) {
        node.state::<Pushes>().quiet.forget(&occupant);
    }
}

/// The texts that the session of a sleeping occupant notifies of. A room whose kind is not known counts as members-only.
async fn setting_of(
    node: &NodeContext,
    SleepingOccupant { account, room, .. }: &SleepingOccupant,
) -> Setting {
    let is_members_only = match is_room(node, &room.clone().into()) {
        true => crate::rooms::is_members_only(node, room).await,
        false => None,
    };
    let default = match is_members_only {
        Some(true) => return Setting::Never,
        Some(false) => Setting::OnMention,
        None => Setting::Always,
    };
    // A missing alert is worse than a needless one.
    Setting::read(node, account, room).await.ok().flatten().unwrap_or(default)
}

/// A message to all occupants that alerts a room's followers.
pub(crate) struct Text {
    /// Its number, if it is stored.
    pub(crate) number: Option<u64>,
    pub(crate) author: BareJid,
    pub(crate) message: Stanza,
    /// Whether notifications may contain it. A follower may not know the present password of the room.
    pub(crate) is_shown: bool,
}

/// The devices of an account that have a push service and no connection or no sign of life, and are of one type.
pub(crate) struct AbsentDevices(Registrations, ClientType);

/// A device that gets a room's messages over its connection.
pub(crate) struct ConnectedDevice {
    pub(crate) account: BareJid,
    pub(crate) service: PushServiceId,
    pub(crate) route: Route,
}

impl AbsentDevices {
    /// Sorts the `selected` devices of these accounts into absent and connected ones. Accounts without any are left out.
    pub(crate) async fn find(
        node: &NodeContext,
        accounts: &[&BareJid],
        is_selected: impl Fn(PushServiceId) -> bool,
    ) -> Result<(Vec<Self>, Vec<ConnectedDevice>), StorageError> {
        // On many servers, most members have no registration. This finds them with a third of the lookups.
        let queries = Vec::from_iter(accounts.iter().map(|account| ListPrivate::of(account, PUSH, 1)));
        let pages = node.storage.ask(queries).await?;
        let registered = accounts.iter().zip(pages).filter(|(_, page)| !page.rows.is_empty());
        let accounts = Vec::from_iter(registered.map(|(account, _)| *account));
        if accounts.is_empty() {
            return Ok(Default::default());
        }

        let mut found = Registrations::read_each(node, &accounts).await?;
        found.iter_mut().for_each(|found| found.services.retain(|it| is_selected(it.id)));
        Registrations::look_at_each(node, &mut found).await;

        let mut absent = Vec::new();
        let mut connected = Vec::new();
        for mut phones in found {
            for it in phones.services.extract_if(.., |it| it.is_connected()) {
                let device =
                    |route| ConnectedDevice { account: phones.account.clone(), service: it.id, route };
                connected.extend(it.route.map(device));
            }
            let browsers = phones.split_off(Registered::is_browser);
            absent.extend([
                AbsentDevices(phones, ClientType::Phone),
                AbsentDevices(browsers, ClientType::Browser),
            ]);
        }
        absent.retain(|it| !it.0.services.is_empty());
        Ok((absent, connected))
    }

    pub(crate) fn services(&self) -> impl Iterator<Item = PushServiceId> {
        self.0.services.iter().map(|it| it.id)
    }

    pub(crate) fn client_type(&self) -> ClientType {
        self.1
    }

    pub(crate) fn account(&self) -> &BareJid {
        &self.0.account
    }

    /// Stores in one commit that these devices are owed an alert, and sends the alerts. After an error nothing is sent, so the
    /// call can be retried.
    pub(crate) async fn alert(
        node: &Arc<NodeContext>,
        alerts: Vec<(Self, &Text)>,
        is_overdue: bool,
    ) -> Result<(), StorageError> {
        let Some(last) = alerts.len().checked_sub(1) else { return Ok(()) };
        let owing: Vec<_> =
            alerts.iter().enumerate().map(|(index, (it, _))| it.owe(node, index == last)).collect();
        let numbers: Vec<_> = join_all(owing).await.into_iter().collect::<Result<_, _>>()?;
        for ((mut devices, text), number) in alerts.into_iter().zip(numbers) {
            let Some(number) = number else { continue };
            devices.0.position.room_text = number;
            let facts = RoomFacts {
                author: Some(text.author.clone()),
                is_hidden: !text.is_shown,
                ..RoomFacts::default()
            };
            let news = News { is_overdue, ..news_of(devices.account(), &text.message, facts) };
            devices.0.into_targets().for_each(|target| enqueue(node, target, vec![news.clone()]));
        }
        Ok(())
    }

    /// The changes of a page wait for its last one. They stay separate, because one change for many accounts would rarely get all
    /// its locks in PostgreSQL. Returns `None` if the account has been deleted.
    async fn owe(&self, node: &NodeContext, is_last: bool) -> Result<Option<u64>, StorageError> {
        let services = self.services().collect();
        let change = OweRoomPush { user: self.account().clone(), services, now: node.now() };
        let owed =
            if is_last { node.storage.run(change).await } else { node.storage.run_unhurried(change).await };
        if matches!(owed, Err(StorageError::UnknownUser { .. })) { Ok(None) } else { owed }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mention_is_a_word_a_reference_or_a_reply() {
        for (content, expected) in [
            ("<body>ÄNN: hello</body>", true),
            ("<body>hello @änn</body>", true),
            ("<body>männ änne</body>", false),
            (
                "<body>&gt; Änn\nyes</body><fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:reply:0'>\
                 <body start='0' end='6'/></fallback>",
                false,
            ),
            ("<reference xmlns='urn:xmpp:reference:0' type='mention' uri='xmpp:ann@d'/>", true),
            ("<reference xmlns='urn:xmpp:reference:0' type='mention' uri='xmpp:r@c/%C3%84nn'/>", true),
            ("<reference xmlns='urn:xmpp:reference:0' type='data' uri='xmpp:ann@d'/>", false),
            ("<reply xmlns='urn:xmpp:reply:0' to='r@c/Änn' id='1'/>", true),
            ("<reply xmlns='urn:xmpp:reply:0' to='other@c/Änn' id='1'/>", false),
        ] {
            let xml =
                format!("<message xmlns='jabber:client' type='groupchat' from='r@c/bob'>{content}</message>");
            let text = Stanza::parse(xml.parse().unwrap()).unwrap();
            assert_eq!(is_mention(&text, &BareJid::new("ann@d").unwrap(), "Änn"), expected, "{content}");
        }
    }
}
