//! `chat.history`: the conversation up to a question, as its participants see it.

use std::sync::Arc;

use serde::Serialize;

use althing_base::rules::{alerts, own_xml};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_engine::core::screening::FilterVerdict;
use althing_engine::routing::filters::Entrance;
use althing_engine::routing::filters::plugins::Hooks;
use althing_modules::rooms::bot_access::is_archive_readable;
use althing_modules::rooms::operator::RoomError;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Stanza};
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::Element;
use althing_storage::{
    ArchiveQuery, ArchivedMessage, GetAccountStatus, ReadArchive, ReadRoomArchive, StorageError,
};

use super::chat::CORRECTION;
use super::question::{Conversation, Question, question_of, readable_body};
use crate::registry;

const PAGE_MESSAGES: u32 = 200;
/// Receipts, markers and corrections fill pages too.
const MAX_PAGES: usize = 5;
/// The handlers of all conversations share one heap.
const MAX_TEXT_BYTES: usize = 256 << 10;
/// Paging ends after this much text, which includes the versions that corrections replace.
const MAX_READ_BYTES: usize = 2 * MAX_TEXT_BYTES;

/// A message with its corrections applied.
#[derive(Serialize)]
pub(super) struct Line {
    sender: BareJid,
    /// The sender's nickname in a room.
    #[serde(skip_serializing_if = "Option::is_none")]
    nick: Option<String>,
    body: String,
    /// The ids by which its sender can correct or retract it.
    #[serde(skip)]
    names: Vec<Name>,
    /// Its own id, or that of the question that it answers.
    #[serde(skip)]
    turn: StanzaId,
}

/// The digest of an id, whose length the sender chooses.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Name(StanzaId);

impl Name {
    fn of(id: &str) -> Self {
        Name(StanzaId::derived(b"history", &[id.as_bytes()]))
    }
}

/// The needed parts of an archived message. A parsed stanza can be many times larger than its XML.
struct Entry {
    id: StanzaId,
    sender: BareJid,
    nick: Option<String>,
    names: Vec<Name>,
    body: Option<String>,
    retracts: Option<Name>,
    replaces: Option<Name>,
    /// The question that the bot answers with it.
    answers: Option<StanzaId>,
    is_alert: bool,
}

impl Entry {
    /// PURE: `author` is the real sender of a message in a room.
    fn parse(archived: &ArchivedMessage, author: Option<&BareJid>, bot: &BareJid) -> Option<Self> {
        let id = archived.id;
        let stanza = own_xml::read_stanza(&archived.xml)?;
        let sender = author.cloned().or_else(|| Some(stanza.from()?.to_bare()))?;
        let message = stanza.element();
        let is_alert = alerts::is_alert(stanza.element());
        let name_in = |name, namespace| message.get_child(name, namespace)?.attr("id").map(Name::of);
        let replaces = name_in("replace", CORRECTION);
        let names =
            [stanza.id().map(Name::of), name_in("origin-id", ns::STANZA_ID), Some(Name::of(&id.to_string()))];
        let nick = author.and(stanza.from()).and_then(|from| from.resource());

        Some(Entry {
            id,
            nick: nick.map(|nick| nick.as_str().to_owned()),
            names: names.into_iter().flatten().collect(),
            body: if is_alert || replaces.is_some() { readable_body(message) } else { None },
            retracts: name_in("retract", ns::RETRACTION),
            replaces,
            answers: if sender == *bot { stanza.id().and_then(question_of) } else { None },
            is_alert,
            sender,
        })
    }
}

/// The last `count` messages, oldest first. The last one is the question.
pub(super) async fn read(
    node: &Arc<NodeContext>,
    bot: &BareJid,
    question: &Question,
    count: usize,
) -> Result<Vec<Line>, StorageError> {
    let Conversation { sender, room } = &question.conversation;
    let last = Line {
        sender: sender.clone(),
        nick: question.nick.clone(),
        body: question.text.as_ref().map(|text| text.whole.clone()).unwrap_or_default(),
        names: Vec::new(),
        turn: question.id,
    };
    if let Some(room) = room
        && !Box::pin(is_readable(node, room, &[bot, sender])).await?
    {
        return Ok(vec![last]);
    }

    let page = |query| read_page(node, bot, &question.conversation, query);
    let query = ArchiveQuery { limit: PAGE_MESSAGES, ..ArchiveQuery::default() };
    // While the question was queued, the bot may have answered earlier ones.
    let (mut later, _) = page(ArchiveQuery { after: vec![question.id], ..query.clone() }).await?;
    later.retain(|entry| entry.retracts.is_some() || entry.replaces.is_some() || entry.answers.is_some());

    let mut earlier = Vec::new();
    let mut before = question.id;
    for _ in 0..MAX_PAGES {
        let (entries, next) =
            page(ArchiveQuery { before: vec![before], backwards: true, ..query.clone() }).await?;
        earlier.splice(..0, entries);
        let bytes: usize = earlier.iter().flat_map(|entry| &entry.body).map(String::len).sum();
        match next {
            Some(next) if bytes < MAX_READ_BYTES && assemble(&earlier, &later).len() < count => before = next,
            _ => break,
        }
    }
    let mut lines = assemble(&earlier, &later);
    let mut bytes = last.body.len();

    let fitting = lines.iter().rev().take(count.saturating_sub(1)).take_while(|line| {
        bytes += line.body.len();
        bytes <= MAX_TEXT_BYTES
    });
    let mut lines = lines.split_off(lines.len() - fitting.count());
    lines.push(last);
    Ok(lines)
}

/// Whether both the room and the hooks of plug-ins would let each of `readers` query the archive.
async fn is_readable(
    node: &Arc<NodeContext>,
    room: &BareJid,
    readers: &[&BareJid],
) -> Result<bool, StorageError> {
    match is_archive_readable(node, room, readers).await {
        Ok(true) => {}
        Err(RoomError::Storage(error)) => return Err(error),
        Ok(false) | Err(_) => return Ok(false),
    }

    let plugins = registry::installed(node);
    for &reader in readers {
        let payload = Element::bare("query", ns::MAM);
        let query = Stanza::iq(
            IqType::Set,
            "history",
            Some(reader.clone().into()),
            Some(room.clone().into()),
            payload,
        );
        let entrance = if node.serves(reader.domain().as_str()) { Entrance::Client } else { Entrance::Peer };
        let verdict = Arc::clone(&plugins).screen(Arc::clone(node), query, entrance).await;
        if matches!(verdict, FilterVerdict::Refuse(_) | FilterVerdict::Drop) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A page of the conversation, and the id before which older messages follow. It is empty if the question is not archived.
async fn read_page(
    node: &NodeContext,
    bot: &BareJid,
    Conversation { sender, room }: &Conversation,
    query: ArchiveQuery,
) -> Result<(Vec<Entry>, Option<StanzaId>), StorageError> {
    let (entries, is_complete, looked) = match room {
        Some(room) => {
            let page = node.storage.ask(ReadRoomArchive { room: room.clone(), query }).await?;
            let page = page.unwrap_or_default();
            let entries =
                page.messages.iter().filter_map(|it| Entry::parse(&it.archived, it.author.as_ref(), bot));
            (Vec::from_iter(entries), page.complete, page.looked)
        }
        None => {
            // The bot's archive would give the next owner of a name the conversation of the previous one (promise 15).
            let has_account = node.serves(sender.domain().as_str()) && allows(node, sender, Ability::Persist);
            let (user, peer, start) = if has_account {
                // Likewise, the sender's archive has the conversation with a previous owner of the bot's name.
                let Some(status) = node.storage.ask(GetAccountStatus { user: bot.clone() }).await? else {
                    return Ok((Vec::new(), None));
                };
                (sender, bot, Some(status.account.created))
            } else {
                (bot, sender, None)
            };
            let query = ArchiveQuery { with: Some(peer.clone().into()), start, ..query };
            let page = node.storage.ask(ReadArchive { user: user.clone(), query }).await?.unwrap_or_default();
            let entries = page.messages.iter().filter_map(|message| Entry::parse(message, None, bot));
            (Vec::from_iter(entries), page.complete, page.looked)
        }
    };

    let next = if is_complete { None } else { looked.or(entries.first().map(|entry| entry.id)) };
    Ok((entries, next))
}

/// PURE: the messages before a question. Those after it count only if they correct, retract or answer one of these.
fn assemble(earlier: &[Entry], later: &[Entry]) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for (index, entry) in earlier.iter().chain(later).enumerate() {
        let Entry { id, sender, names, answers, .. } = entry;
        let target =
            |named| lines.iter().rposition(|line| line.sender == *sender && line.names.contains(&named));
        match (entry.retracts.and_then(target), entry.replaces.and_then(target), entry.body.clone()) {
            (Some(retracted), _, _) => drop(lines.remove(retracted)),
            (None, Some(corrected), Some(body)) => {
                lines[corrected].body = body;
                // Some clients name the previous correction instead of the original.
                lines[corrected].names.extend(names);
            }
            // A correction without its original is no alert. The original may have been retracted.
            (None, None, Some(body)) if entry.is_alert => {
                let place = lines.iter().rposition(|line| Some(line.turn) == *answers).map(|last| last + 1);
                if let Some(place) = place.or((index < earlier.len()).then_some(lines.len())) {
                    let sender = sender.clone();
                    let names = names.clone();
                    let turn = answers.unwrap_or(*id);
                    lines.insert(place, Line { sender, nick: entry.nick.clone(), body, names, turn });
                }
            }
            _ => {}
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use althing_proto::time::Timestamp;

    use super::*;

    /// A room message. Its stanza id derives from `id`.
    fn entry(nick: &str, id: &str, content: &str) -> Entry {
        let xml = format!(
            "<message xmlns='jabber:client' type='groupchat' from='r@c/{nick}' id='{id}'>{content}</message>"
        );
        let stamp = Timestamp::from_millis(0);
        let archived = ArchivedMessage {
            id: StanzaId::named(id),
            stamp,
            xml: xml.into_bytes().into(),
            retracted: false,
        };
        let author = BareJid::new(&format!("{nick}@d")).unwrap();
        Entry::parse(&archived, Some(&author), &BareJid::new("bot@d").unwrap()).unwrap()
    }

    fn shown(earlier: &[Entry], later: &[Entry]) -> Vec<String> {
        let lines = assemble(earlier, later).into_iter();
        lines.map(|line| format!("{}: {}", line.nick.unwrap(), line.body)).collect()
    }

    #[test]
    fn only_its_sender_corrects_or_retracts_a_message() {
        let correction = format!("<body>fixed</body><replace xmlns='{CORRECTION}' id='a'/>");
        let retraction = format!("<retract xmlns='{}' id='a'/>", ns::RETRACTION);
        let earlier = [entry("ann", "a", "<body>typo</body>")];
        assert_eq!(shown(&earlier, &[entry("ann", "b", &correction)]), ["ann: fixed"]);
        assert_eq!(shown(&earlier, &[entry("eve", "b", &correction)]), ["ann: typo"]);
        assert!(shown(&earlier, &[entry("ann", "b", &retraction)]).is_empty());
        assert_eq!(shown(&earlier, &[entry("eve", "b", &retraction)]), ["ann: typo"]);
    }

    #[test]
    fn an_answer_follows_its_question_and_other_later_messages_are_left_out() {
        let reply_id = format!("{}.0.0", StanzaId::named("a"));
        let earlier = [entry("ann", "a", "<body>why?</body>"), entry("ben", "b", "<body>lunch</body>")];
        let later = [entry("bot", &reply_id, "<body>because</body>"), entry("ben", "c", "<body>now</body>")];
        assert_eq!(shown(&earlier, &later), ["ann: why?", "bot: because", "ben: lunch"]);
    }

    #[test]
    fn a_quotation_stays_and_an_encrypted_message_is_left_out() {
        let reply = "<body>&gt; a\nb</body><fallback xmlns='urn:xmpp:fallback:0' for='urn:xmpp:reply:0'>\
                     <body start='0' end='4'/></fallback>";
        let encrypted = "<body>OMEMO</body><encryption xmlns='urn:xmpp:eme:0'/>";
        assert_eq!(shown(&[entry("ann", "a", reply), entry("ann", "b", encrypted)], &[]), ["ann: > a\nb"]);
    }
}
