//! The evidence of a report, as a caller may see it.

use althing_storage::{Evidence, EvidenceKind};
use althing_upload::OwnedFile;

use crate::operations::prelude::*;

/// A copy of a reported message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportedMessage {
    /// The archive id of its first version.
    pub id: String,
    /// The local room in which it was sent. Null for a chat.
    pub room: Option<String>,
    /// Whether only the reporter received it.
    pub private: bool,
    /// The sender, as the reporter saw it.
    pub from: String,
    /// The real address. Null if it is unknown, or the key lacks the room's domain.
    pub author: Option<String>,
    /// When it was sent.
    pub time: Time,
    /// Its latest text; a shortened one ends with `…`. Null if it was already retracted.
    pub text: Option<String>,
    /// Its texts before corrections, oldest first.
    pub earlier_texts: Vec<String>,
    /// Whether it is encrypted. The text is then only the unencrypted part.
    pub encrypted: bool,
    /// Null in a list.
    pub state: Option<ReportedMessageState>,
}

/// The current state of a reported message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportedMessageState {
    /// The ids of its versions that have not been removed.
    pub remaining_ids: Vec<String>,
    /// Whether the author's account was deleted, so that someone else may have the address.
    pub author_deleted: bool,
    /// The author's uploaded files.
    pub files: Vec<ReportedFile>,
}

/// A file that a report keeps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ReportedFile {
    /// The file name.
    pub name: String,
    /// The size in bytes.
    pub size: u64,
    /// The download URL. Do not share it.
    pub url: String,
}

impl From<OwnedFile> for ReportedFile {
    fn from(file: OwnedFile) -> Self {
        ReportedFile { name: file.upload.name, size: file.upload.size, url: file.url }
    }
}

impl ReportedMessage {
    pub(super) fn new(call: &Call<'_>, evidence: Evidence) -> Self {
        let room = evidence.room();
        // The report belongs to the reporter's domain, whose moderators may have no rights in the room.
        let shows_author = room.as_ref().is_none_or(|room| {
            let config = call.node.config();
            let service = room.domain().as_str();
            call.caller.has_domain(config.rooms_host(service).unwrap_or(service))
        });
        let author = if shows_author { evidence.author } else { None };

        let mut earlier_texts = evidence.texts;
        let text = earlier_texts.pop();
        ReportedMessage {
            id: evidence.id.to_string(),
            room: room.map(|room| room.to_string()),
            private: evidence.kind != EvidenceKind::Post,
            from: evidence.from.to_string(),
            author: author.map(|author| author.to_string()),
            time: Time(evidence.time),
            text,
            earlier_texts,
            encrypted: evidence.is_encrypted,
            state: None,
        }
    }
}
