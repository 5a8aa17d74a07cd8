//! `chat.history`: the conversation up to a question, as its participants see it.

use serde::Serialize;

use althing_base::rules::{alerts, own_xml};
use althing_engine::auth::anonymous::is_anonymous;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_storage::{ArchiveQuery, ArchivedMessage, ReadArchive, ReadRoomArchive, StorageError};

use super::chat::CORRECTION;
use super::question::{Conversation, Question, question_of, readable_body};

const PAGE_MESSAGES: u32 = 200;
/// Receipts, markers and corrections fill pages too.
const MAX_PAGES: usize = 5;
/// The handlers of all conversations share one heap.
const MAX_TEXT_BYTES: usize = 256 << 10;

/// A message with its corrections applied.
#[derive(Serialize)]
pub(super) struct Line {
    sender: BareJid,
    body: String,
    /// The ids by which its sender can correct or retract it.
    #[serde(skip)]
    names: Vec<String>,
    /// Its own id, or that of the question that it answers.
    #[serde(skip)]
    turn: StanzaId,
}

/// An archived message.
struct Entry {
    id: StanzaId,
    sender: BareJid,
    stanza: Stanza,
}

/// The last `count` messages, oldest first. The last one is the question.
pub(super) async fn read(
    node: &NodeContext,
    bot: &BareJid,
    question: &Question,
    count: usize,
) -> Result<Vec<Line>, StorageError> {
    let page = |query| read_page(node, bot, &question.conversation, query);
    let query = ArchiveQuery { limit: PAGE_MESSAGES, ..ArchiveQuery::default() };
    // While the question was queued, the bot may have answered earlier ones.
    let (later, _) = page(ArchiveQuery { after: vec![question.id], ..query.clone() }).await?;
    let (mut earlier, mut lines, mut before) = (Vec::new(), Vec::new(), question.id);
    for _ in 0..MAX_PAGES {
        let (entries, next) =
            page(ArchiveQuery { before: vec![before], backwards: true, ..query.clone() }).await?;
        earlier.splice(..0, entries);
        lines = assemble(&earlier, &later, bot);
        match next {
            Some(next) if lines.len() < count => before = next,
            _ => break,
        }
    }
    let (sender, body) = (question.conversation.sender.clone(), question.body.clone().unwrap_or_default());
    let mut bytes = body.len();
    let fitting = lines.iter().rev().take(count.saturating_sub(1)).take_while(|line| {
        bytes += line.body.len();
        bytes <= MAX_TEXT_BYTES
    });
    let mut lines = lines.split_off(lines.len() - fitting.count());
    lines.push(Line { sender, body, names: Vec::new(), turn: question.id });
    Ok(lines)
}

/// A page of the conversation, and the id before which older messages follow. It is empty if the question is not archived.
async fn read_page(
    node: &NodeContext,
    bot: &BareJid,
    Conversation { sender, room }: &Conversation,
    query: ArchiveQuery,
) -> Result<(Vec<Entry>, Option<StanzaId>), StorageError> {
    let entry = |message: &ArchivedMessage, author: Option<&BareJid>| {
        let stanza = own_xml::read_stanza(&message.xml)?;
        let sender = author.cloned().or_else(|| Some(stanza.from()?.to_bare()))?;
        Some(Entry { id: message.id, sender, stanza })
    };
    let (entries, is_complete, looked) = match room {
        Some(room) => {
            let page = node.storage.ask(ReadRoomArchive { room: room.clone(), query }).await?;
            let page = page.unwrap_or_default();
            let entries = page.messages.iter().filter_map(|it| entry(&it.archived, it.author.as_ref()));
            (Vec::from_iter(entries), page.complete, page.looked)
        }
        None => {
            // The bot's archive would give the next owner of a name the conversation of the previous one (promise 15).
            let has_account = node.serves(sender.domain().as_str()) && !is_anonymous(sender);
            let (user, peer) = if has_account { (sender, bot) } else { (bot, sender) };
            let query = ArchiveQuery { with: Some(peer.clone().into()), ..query };
            let page = node.storage.ask(ReadArchive { user: user.clone(), query }).await?.unwrap_or_default();
            let entries = page.messages.iter().filter_map(|message| entry(message, None));
            (Vec::from_iter(entries), page.complete, page.looked)
        }
    };
    let next = looked.or(entries.first().map(|entry| entry.id)).filter(|_| !is_complete);
    Ok((entries, next))
}

/// PURE: the messages before a question. Those after it count only if they correct, retract or answer one of these.
fn assemble(earlier: &[Entry], later: &[Entry], bot: &BareJid) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
    for (index, Entry { id, sender, stanza }) in earlier.iter().chain(later).enumerate() {
        let (message, body) = (stanza.element(), readable_body(stanza.element()));
        let target = |name, namespace| {
            let named = message.get_child(name, namespace)?.attr("id")?;
            lines.iter().rposition(|line| line.sender == *sender && line.names.iter().any(|it| it == named))
        };
        let origin = message.get_child("origin-id", ns::STANZA_ID).and_then(|it| it.attr("id"));
        let names = stanza.id().into_iter().chain(origin).map(str::to_owned).chain([id.to_string()]);
        match (target("retract", ns::RETRACTION), target("replace", CORRECTION), body) {
            (Some(retracted), _, _) => drop(lines.remove(retracted)),
            (None, Some(corrected), Some(body)) => {
                lines[corrected].body = body;
                // Some clients name the previous correction instead of the original.
                lines[corrected].names.extend(names);
            }
            // A correction without its original is no alert. The original may have been retracted.
            (None, None, Some(body)) if alerts::is_alert(message) => {
                let asked = stanza.id().filter(|_| sender == bot).and_then(question_of);
                let place = lines.iter().rposition(|line| Some(line.turn) == asked).map(|last| last + 1);
                if let Some(place) = place.or((index < earlier.len()).then_some(lines.len())) {
                    let (sender, names, turn) = (sender.clone(), names.collect(), asked.unwrap_or(*id));
                    lines.insert(place, Line { sender, body, names, turn });
                }
            }
            _ => {}
        }
    }
    lines
}
