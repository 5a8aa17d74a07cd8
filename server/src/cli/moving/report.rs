//! The report of an import: what was imported, what was skipped and why, and what the operator has to know.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;

use althing_moving::model::Origin;
use althing_proto::jid::BareJid;
use althing_storage::{ImportData, RoomData};

use crate::cli::backup::note;

/// Maximum number of different reasons. A source can cause any number of them, for example by the names of its hosts.
const MAX_REASONS: usize = 200;
/// Number of places that are kept for each reason.
const EXAMPLES: usize = 3;
/// Number of broken places that the output with `--json` has. Standard error has all.
const MAX_PROBLEMS: usize = 1_000;
/// Maximum length of a text from the source, in characters.
const MAX_TEXT_CHARS: usize = 400;

/// The kinds of data that are counted, in the order of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Accounts,
    Passwords,
    Contacts,
    SubscriptionRequests,
    Vcards,
    BlockedAddresses,
    PrivacyLists,
    PrivateXml,
    PepNodes,
    PepItems,
    WaitingMessages,
    ArchivedMessages,
    Rooms,
    RoomMessages,
    GroupMembers,
}

impl Kind {
    /// The kind of data for the store; `None` for settings that belong to other data.
    pub(super) fn of(data: &ImportData) -> Option<Kind> {
        Some(match data {
            ImportData::Account { .. } => Kind::Accounts,
            ImportData::Keys(_) => Kind::Passwords,
            ImportData::Contact(item) if item.listed => Kind::Contacts,
            ImportData::Contact(_) => Kind::SubscriptionRequests,
            ImportData::Document { .. } => Kind::Vcards,
            ImportData::Blocked(_) => Kind::BlockedAddresses,
            ImportData::PrivacyList { .. } => Kind::PrivacyLists,
            ImportData::Private { .. } => Kind::PrivateXml,
            ImportData::Node { .. } => Kind::PepNodes,
            ImportData::Item { .. } => Kind::PepItems,
            ImportData::Waiting { .. } => Kind::WaitingMessages,
            ImportData::Archived { .. } => Kind::ArchivedMessages,
            ImportData::Room(RoomData::Room { .. }) => Kind::Rooms,
            ImportData::Room(RoomData::Message { .. }) => Kind::RoomMessages,
            ImportData::GroupMember(_) => Kind::GroupMembers,
            ImportData::Standing { .. }
            | ImportData::DefaultList(_)
            | ImportData::Subscription { .. }
            | ImportData::ArchivePreferences(_)
            | ImportData::Room(RoomData::Rows { .. }) => return None,
        })
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Kind::Accounts => "accounts",
            Kind::Passwords => "passwords",
            Kind::Contacts => "contacts",
            Kind::SubscriptionRequests => "subscription requests",
            Kind::Vcards => "vCards",
            Kind::BlockedAddresses => "blocked addresses",
            Kind::PrivacyLists => "privacy lists",
            Kind::PrivateXml => "private XML",
            Kind::PepNodes => "PEP nodes",
            Kind::PepItems => "PEP items",
            Kind::WaitingMessages => "waiting messages",
            Kind::ArchivedMessages => "archived messages",
            Kind::Rooms => "rooms",
            Kind::RoomMessages => "messages in rooms",
            Kind::GroupMembers => "members of groups",
        }
    }
}

#[derive(Debug, Default, Serialize)]
struct Count {
    new: u64,
    known: u64,
}

/// How often something has happened, and where it did first.
#[derive(Debug, Default, Serialize)]
struct Occurrences {
    count: u64,
    places: Vec<String>,
}

/// The report. It is also the output with `--json`.
#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    dry_run: bool,
    imported: BTreeMap<Kind, Count>,
    skipped: BTreeMap<String, Occurrences>,
    warnings: BTreeMap<String, Occurrences>,
    broken: Occurrences,
    #[serde(skip)]
    is_verbose: bool,
    /// The account or room that is being read.
    #[serde(skip)]
    pub(super) owner: Option<BareJid>,
}

/// Text of the source for a terminal: short, and without control characters.
fn printable(text: &str) -> String {
    text.chars()
        .take(MAX_TEXT_CHARS)
        .map(|found| if found.is_control() { '\u{fffd}' } else { found })
        .collect()
}

fn place(origin: &Origin, owner: Option<&BareJid>) -> String {
    let origin = printable(&origin.to_string());
    owner.map_or_else(|| origin.clone(), |owner| format!("{origin} ({owner})"))
}

fn add(list: &mut BTreeMap<String, Occurrences>, reason: &str, place: Option<String>) {
    let mut reason = printable(reason);
    if list.len() >= MAX_REASONS && !list.contains_key(&reason) {
        "other reasons, which --verbose names".clone_into(&mut reason);
    }
    let places = list.entry(reason).or_default();
    places.count += 1;
    if places.places.len() < EXAMPLES {
        places.places.extend(place);
    }
}

impl Report {
    pub(super) fn new(dry_run: bool, is_verbose: bool) -> Self {
        Report { dry_run, is_verbose, ..Report::default() }
    }

    /// Counts data that is stored now, or was before.
    pub(super) fn count(&mut self, kind: Kind, is_new: bool) {
        let count = self.imported.entry(kind).or_default();
        *(if is_new { &mut count.new } else { &mut count.known }) += 1;
    }

    /// Records valid data of the current owner that is not imported.
    pub(super) fn skip(&mut self, origin: &Origin, reason: &str) {
        self.skip_of(self.owner.clone().as_ref(), origin, reason);
    }

    /// The same for another owner.
    pub(super) fn skip_of(&mut self, owner: Option<&BareJid>, origin: &Origin, reason: &str) {
        let place = place(origin, owner);
        if self.is_verbose {
            note(format!("skipped: {place}: {}", printable(reason)));
        }
        add(&mut self.skipped, reason, Some(place));
    }

    /// Records something that the operator has to know of the current owner, whose data is imported.
    pub(super) fn warn(&mut self, warning: &str) {
        self.warn_of(self.owner.clone().as_ref(), warning);
    }

    /// The same for another owner.
    pub(super) fn warn_of(&mut self, owner: Option<&BareJid>, warning: &str) {
        let owner = owner.map(BareJid::to_string);
        if let Some(owner) = owner.as_ref().filter(|_| self.is_verbose) {
            note(format!("warning: {owner}: {warning}"));
        }
        add(&mut self.warnings, warning, owner);
    }

    /// Reports data that cannot be read or used, at once.
    pub(super) fn broken(&mut self, origin: &Origin, problem: &str) {
        let line = format!("{}: {}", place(origin, self.owner.as_ref()), printable(problem));
        note(format!("broken: {line}"));
        self.broken.count += 1;
        if self.broken.places.len() < MAX_PROBLEMS {
            self.broken.places.push(line);
        }
    }

    pub(super) fn is_broken(&self) -> bool {
        self.broken.count > 0
    }

    /// The number of new and known pieces of a kind.
    pub(super) fn total(&self, kind: Kind) -> u64 {
        self.imported.get(&kind).map_or(0, |count| count.new + count.known)
    }

    /// Whether the source has anything for this server.
    pub(super) fn has_owners(&self) -> bool {
        !self.imported.is_empty()
    }

    pub(super) fn text(&self) -> String {
        let mut text = String::from(match (self.has_owners(), self.dry_run) {
            (false, _) => "Nothing was imported.\n",
            (true, true) => "Nothing was changed. To be imported:\n",
            (true, false) => "Imported:\n",
        });
        // Writing to a `String` cannot fail.
        for (kind, Count { new, known }) in &self.imported {
            let known = if *known == 0 { String::new() } else { format!(" (already here: {known})") };
            let _ = writeln!(text, "  {:<22}{new:>9}{known}", kind.name());
        }
        for (title, list) in [("Skipped", &self.skipped), ("Warnings", &self.warnings)] {
            if !list.is_empty() {
                let _ = writeln!(text, "{title}:");
            }
            for (reason, Occurrences { count, places }) in list {
                let shown = if places.is_empty() { String::new() } else { count.to_string() };
                let _ = writeln!(text, "{shown:>9} {reason}");
                for place in places {
                    let _ = writeln!(text, "{:11} {place}", "");
                }
                if !places.is_empty() && *count > places.len() as u64 {
                    let _ = writeln!(
                        text,
                        "{:11} and {} more, which --verbose names",
                        "",
                        count - places.len() as u64
                    );
                }
            }
        }
        if self.is_broken() {
            let _ =
                writeln!(text, "Broken: {}, named above. Repair them and import again.", self.broken.count);
        }
        text
    }
}
