//! Copies the messages that a report names from the archives, so that a later retraction or correction hides nothing.
//!
//! Only what the reporter may read is copied: the reporter's own archive, and the archives of this server's rooms that are open to
//! the reporter. Nothing of it goes back to the reporter, or into a notification or an event.

use tokio::time::Instant;
use tracing::warn;

use althing_base::rules::subscription_events::item_in;
use althing_base::rules::{alerts, own_xml};
use althing_cluster::feature::Feature as ProtocolFeature;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::is_room;
use althing_proto::jid::{self, BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::xml::Element;
use althing_storage::{
    AbuseReport, ArchiveQuery, ArchivedMessage, Evidence, EvidenceKind, MAX_PAGE, MAX_REPORT_BYTES,
    MAX_REPORTED_FILES, OpenReport, Page, ReadArchive, ReadOpenReports, ReadReports, Reporter, StorageError,
};
use althing_upload::linked_files;

use crate::archive::corrections::{Version, versions_of};
use crate::rooms::bot_access::is_archive_readable;
use crate::rooms::operator::RoomError;
use crate::rooms::reported::{find_by_occupant_id, post_versions};

/// Number of a message's latest versions that are kept, besides the first and the reported one.
const LATEST_VERSIONS: usize = 4;

/// Ends a text that was shortened.
const ELLIPSIS: &str = "…";

/// The next open reports after the number `after`, with their evidence. There may be more than `limit`.
///
/// # Errors
/// The store is unavailable.
pub async fn read_open(node: &NodeContext, after: u64, limit: u64) -> Result<Page<OpenReport>, StorageError> {
    if node.storage.engine.supports(ProtocolFeature::ReportEvidence) {
        return node.storage.ask(ReadOpenReports { after, limit }).await;
    }
    let Page { rows, more } = node.storage.ask(ReadReports { after }).await?;
    let rows = rows.into_iter().map(|(number, report)| OpenReport { number, report, evidence: Vec::new() });
    Ok(Page { rows: rows.collect(), more })
}

/// The versions of a reported message that its archive still shows, including corrections that came after the report.
///
/// # Errors
/// The store is unavailable.
pub async fn remaining_versions(
    node: &NodeContext,
    report: &AbuseReport,
    message: &Evidence,
) -> Result<Vec<StanzaId>, StorageError> {
    let versions = match (&message.kind, &report.reporter) {
        (EvidenceKind::Post, _) => {
            let posts = post_versions(node, &message.from.to_bare(), message.id).await?;
            posts.into_iter().map(|post| post.archived).collect()
        }
        (_, Reporter::User(reporter)) => match find_received(node, reporter, message.id).await? {
            Some(received) => received.versions(node, reporter).await?,
            None => Vec::new(),
        },
        (_, Reporter::Rule { .. }) => Vec::new(),
    };
    Ok(versions.iter().filter(|version| !version.retracted).map(|version| version.id).collect())
}

/// The evidence for the report of `reporter`. After `deadline`, only its first message is searched for.
pub(super) async fn collect(
    node: &NodeContext,
    reporter: &BareJid,
    report: &AbuseReport,
    deadline: Instant,
) -> Vec<Evidence> {
    if !node.storage.engine.supports(ProtocolFeature::ReportEvidence) {
        return Vec::new();
    }

    let mut evidence: Vec<Evidence> = Vec::new();
    for (index, (by, id)) in report.stanzas.iter().enumerate() {
        if index > 0 && Instant::now() >= deadline {
            warn!(from = %reporter, "an abuse report lacks some of its messages: searching for them took too long");
            break;
        }

        // Clients leave `by` out, or put the offender there.
        let archives = jid::parse(by).ok().into_iter().chain([report.about.clone()]);
        let mut rooms: Vec<_> = archives.filter(|it| is_room(node, it)).map(Jid::into_bare).collect();
        rooms.dedup();

        match find(node, reporter, &rooms, StanzaId::named(id)).await {
            Ok(Some(message)) => {
                let is_own = message.author.as_ref() == Some(reporter);
                if !is_own && evidence.iter().all(|other| other.id != message.id) {
                    evidence.push(message);
                }
            }
            Ok(None) => {}
            Err(error) => {
                warn!(from = %reporter, %error, "cannot read a reported message: the report lacks it")
            }
        }
    }

    fit(&mut evidence, MAX_REPORT_BYTES.saturating_sub(report.size()));
    evidence
}

/// Searches `rooms`, and then the reporter's archive.
async fn find(
    node: &NodeContext,
    reporter: &BareJid,
    rooms: &[BareJid],
    id: StanzaId,
) -> Result<Option<Evidence>, RoomError> {
    for room in rooms {
        if let Some(post) = find_post(node, reporter, room, id).await? {
            return Ok(Some(post));
        }
    }

    let received = match find_received(node, reporter, id).await? {
        Some(received) => Some(received),
        // A client can get a message before it is committed.
        None => {
            node.storage.wait_for_messages_of(reporter).await?;
            find_received(node, reporter, id).await?
        }
    };
    let Some(received) = received else { return Ok(None) };

    let sender = received.from.to_bare();
    let (kind, author) = if !is_room(node, &received.from) {
        (EvidenceKind::Chat, Some(sender))
    } else if let Some(occupant_id) = occupant_id(&received.stanza) {
        let author = find_by_occupant_id(node, &sender, occupant_id).await?;
        (EvidenceKind::Private { occupant_id: occupant_id.to_owned() }, author)
    } else if let Some(post) = post_in_event(&received.stanza, &sender) {
        return find_post(node, reporter, &sender, post).await;
    } else {
        // A room's notification can quote a user, whose erasure would miss the copy.
        return Ok(None);
    };
    let versions = received.versions(node, reporter).await?;
    Ok(copy(kind, author, received.message.id, &versions))
}

async fn find_post(
    node: &NodeContext,
    reporter: &BareJid,
    room: &BareJid,
    id: StanzaId,
) -> Result<Option<Evidence>, RoomError> {
    if node.separates(room, reporter) || !is_archive_readable(node, room, &[reporter]).await? {
        return Ok(None);
    }
    let posts = post_versions(node, room, id).await?;
    let author = posts.first().and_then(|post| post.author.clone());
    let versions: Vec<_> = posts.into_iter().map(|post| post.archived).collect();
    Ok(copy(EvidenceKind::Post, author, id, &versions))
}

/// A message in a user's archive.
struct Received {
    message: ArchivedMessage,
    stanza: Stanza,
    from: Jid,
}

async fn find_received(
    node: &NodeContext,
    user: &BareJid,
    id: StanzaId,
) -> Result<Option<Received>, StorageError> {
    let query = ArchiveQuery { ids: vec![id], limit: 1, ..ArchiveQuery::default() };
    let Some(message) = read_page(node, user, query).await?.pop() else { return Ok(None) };
    let Some(stanza) = own_xml::read_stanza(&message.xml) else { return Ok(None) };
    Ok(stanza.from().cloned().map(|from| Received { message, stanza, from }))
}

impl Received {
    /// Its versions within one page of the conversation before it and after it, oldest first.
    async fn versions(
        &self,
        node: &NodeContext,
        user: &BareJid,
    ) -> Result<Vec<ArchivedMessage>, StorageError> {
        let id = self.message.id;
        let named = Version::new(id, Some(&self.stanza), self.message.clone());
        let sender = self.from.to_bare();
        let conversation = ArchiveQuery {
            with: Some(sender.clone().into()),
            limit: MAX_PAGE as u32,
            ..ArchiveQuery::default()
        };

        // The occupants of a room share its bare address.
        let is_of_author = |other: &Stanza| {
            other.from().is_some_and(|from| from.to_bare() == sender)
                && (!is_room(node, &self.from) || occupant_id(other) == occupant_id(&self.stanza))
        };
        let of_author = |message: ArchivedMessage| Version::in_chat(message, is_of_author);

        let mut messages = Vec::new();
        if named.replaces.is_some() {
            let earlier = ArchiveQuery { before: vec![id], backwards: true, ..conversation.clone() };
            messages.extend(read_page(node, user, earlier).await?.into_iter().filter_map(of_author));
        }
        messages.push(named);
        let later = ArchiveQuery { after: vec![id], ..conversation };
        messages.extend(read_page(node, user, later).await?.into_iter().filter_map(of_author));

        Ok(versions_of(id, messages).into_iter().map(|version| version.message).collect())
    }
}

/// There are no messages if the archive lacks an id of the query.
async fn read_page(
    node: &NodeContext,
    user: &BareJid,
    query: ArchiveQuery,
) -> Result<Vec<ArchivedMessage>, StorageError> {
    Ok(node.storage.ask(ReadArchive { user: user.clone(), query }).await?.unwrap_or_default().messages)
}

/// XEP-0421.
fn occupant_id(message: &Stanza) -> Option<&str> {
    message.element().get_child("occupant-id", ns::OCCUPANT_ID)?.attr("id")
}

/// PURE: the id in `room` of the post that a subscriber's event (MucSub) contains.
fn post_in_event(event: &Stanza, room: &BareJid) -> Option<StanzaId> {
    let post = item_in(event.element())?.get_child("message", ns::CLIENT)?;
    let is_of_room =
        |id: &&Element| id.is("stanza-id", ns::STANZA_ID) && id.attr("by") == Some(room.as_str());
    post.children().find(is_of_room)?.attr("id").map(StanzaId::named)
}

/// PURE: the evidence for a message with these versions, of which the report names `reported`.
fn copy(
    kind: EvidenceKind,
    author: Option<BareJid>,
    reported: StanzaId,
    versions: &[ArchivedMessage],
) -> Option<Evidence> {
    let original = versions.first()?;
    let mut evidence = Evidence {
        id: original.id,
        kind,
        from: own_xml::read_stanza(&original.xml)?.from()?.clone(),
        author,
        time: original.stamp,
        texts: Vec::new(),
        is_encrypted: false,
        files: Vec::new(),
    };

    for (index, version) in versions.iter().enumerate() {
        let is_kept = index == 0 || version.id == reported || versions.len() - index <= LATEST_VERSIONS;
        if is_kept
            && !version.retracted
            && let Some(stanza) = own_xml::read_stanza(&version.xml)
        {
            evidence.texts.push(text_of(stanza.element()));
            evidence.is_encrypted |= alerts::is_encrypted(stanza.element());
            evidence.files.extend(linked_files(version));
        }
    }
    evidence.files.sort_unstable();
    evidence.files.dedup();
    Some(evidence)
}

/// PURE: the subjects and bodies of a message, in all languages. This includes the body of an encrypted message, because a sender
/// can claim encryption for any text.
fn text_of(message: &Element) -> String {
    let is_text = |child: &&Element| child.is("body", ns::CLIENT) || child.is("subject", ns::CLIENT);
    message.children().filter(is_text).map(Element::text).collect::<Vec<_>>().join("\n")
}

/// PURE: reduces the evidence to the limits of a report, which leaves `bytes` for it. The longest texts are shortened first.
fn fit(evidence: &mut Vec<Evidence>, bytes: usize) {
    let mut files_left = MAX_REPORTED_FILES;
    for message in evidence.iter_mut() {
        message.files.truncate(files_left);
        files_left -= message.files.len();
    }

    let overhead = |evidence: &[Evidence]| evidence.iter().map(Evidence::address_bytes).sum::<usize>();
    while overhead(evidence) > bytes / 2 {
        evidence.pop();
    }

    let mut bytes_left = bytes - overhead(evidence);
    let mut texts: Vec<&mut String> = evidence.iter_mut().flat_map(|message| &mut message.texts).collect();
    texts.sort_by_key(|text| text.len());
    let count = texts.len();
    for (index, text) in texts.into_iter().enumerate() {
        let share = bytes_left / (count - index);
        if text.len() > share {
            text.truncate(text.floor_char_boundary(share.saturating_sub(ELLIPSIS.len())));
            if share >= ELLIPSIS.len() {
                text.push_str(ELLIPSIS);
            }
        }
        bytes_left -= text.len();
    }
}
