//! The report of an import: what stays behind and why, what was imported, and what the operator has to know.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde::Serialize;

use althing_moving::model::Origin;
use althing_proto::jid::BareJid;
use althing_storage::{ImportData, ImportPlace, RoomData};

use crate::observer::Observer;

/// Maximum number of different reasons. A source can cause any number of them, for example by the names of its hosts.
const MAX_REASONS: usize = 200;
/// Number of places that are kept for each reason.
const EXAMPLES: usize = 3;
/// Number of broken places that the output with `--json` has. The observer gets all.
const MAX_PROBLEMS: usize = 1_000;
/// Maximum length of a text from the source, in characters.
const MAX_TEXT_CHARS: usize = 400;

/// The kinds of data that are counted, in the order of the report.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Kind {
    Domains,
    Accounts,
    Passwords,
    Contacts,
    RepairedSubscriptions,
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
    RoomMemberships,
    PubsubNodes,
    PubsubItems,
    GroupMembers,
    Files,
    PluginValues,
}

impl Kind {
    /// The kind of data for the store; `None` for settings that belong to other data.
    pub(super) fn of(data: &ImportData) -> Option<Kind> {
        match data {
            ImportData::Account { .. } => Some(Kind::Accounts),
            ImportData::Contact(item) if !item.listed => Some(Kind::SubscriptionRequests),
            ImportData::Archived { .. } => Some(Kind::ArchivedMessages),
            ImportData::Room(RoomData::Room { .. }) => Some(Kind::Rooms),
            ImportData::Room(RoomData::Message { .. }) => Some(Kind::RoomMessages),
            other => Kind::at(&other.place()?),
        }
    }

    /// The same for the data at a place.
    pub(super) fn at(place: &ImportPlace) -> Option<Kind> {
        Some(match place {
            ImportPlace::Keys => Kind::Passwords,
            ImportPlace::Contact(_) => Kind::Contacts,
            ImportPlace::Document(_) => Kind::Vcards,
            ImportPlace::Blocked(_) => Kind::BlockedAddresses,
            ImportPlace::PrivacyList(_) => Kind::PrivacyLists,
            ImportPlace::Private { .. } => Kind::PrivateXml,
            ImportPlace::Node(_) => Kind::PepNodes,
            ImportPlace::Item { .. } => Kind::PepItems,
            ImportPlace::Waiting(_) => Kind::WaitingMessages,
            ImportPlace::GroupMember(_) => Kind::GroupMembers,
            ImportPlace::Standing
            | ImportPlace::DefaultList
            | ImportPlace::Subscription { .. }
            | ImportPlace::ArchivePreferences
            | ImportPlace::Archive { .. }
            | ImportPlace::RoomSettings
            | ImportPlace::RoomMembers => return None,
        })
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Kind::Domains => "domains",
            Kind::Accounts => "accounts",
            Kind::Passwords => "passwords",
            Kind::Contacts => "contacts",
            Kind::RepairedSubscriptions => "repaired subscriptions",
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
            Kind::RoomMemberships => "room memberships",
            Kind::PubsubNodes => "pubsub nodes",
            Kind::PubsubItems => "pubsub items",
            Kind::GroupMembers => "members of groups",
            Kind::Files => "uploaded files",
            Kind::PluginValues => "values of plug-ins",
        }
    }
}

/// The effect of an import on a piece of data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    New,
    /// It is here already.
    Known,
    /// The source has changed it since an earlier import.
    Changed,
    /// The source no longer has it.
    Removed,
}

#[derive(Debug, Default, Serialize)]
struct Count {
    new: u64,
    known: u64,
    changed: u64,
    removed: u64,
}

/// How often something has happened, and where it did first.
#[derive(Debug, Default, Serialize)]
struct Occurrences {
    count: u64,
    places: Vec<String>,
    /// Whether there are further places.
    #[serde(skip)]
    has_more: bool,
    /// Whether it is data that users may miss.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_left_behind: bool,
}

/// The report. It is also the output with `--json`.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    dry_run: bool,
    /// The number of skipped pieces that users may miss.
    left_behind: u64,
    imported: BTreeMap<Kind, Count>,
    skipped: BTreeMap<String, Occurrences>,
    warnings: BTreeMap<String, Occurrences>,
    broken: Occurrences,
    #[serde(skip)]
    is_verbose: bool,
    #[serde(skip)]
    observer: Observer,
    /// The account or room that is being read.
    #[serde(skip)]
    pub(super) owner: Option<BareJid>,
}

/// The end of an import or a restore. What was stored before an error stays, so there is a report in any case.
pub struct Finished {
    /// The summary of imported and skipped data.
    pub report: Report,
    /// Why it is incomplete, if it is.
    pub outcome: anyhow::Result<()>,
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

fn add(
    list: &mut BTreeMap<String, Occurrences>,
    reason: &str,
    count: u64,
    place: Option<String>,
    is_left_behind: bool,
) {
    let mut reason = printable(reason);
    if list.len() >= MAX_REASONS && !list.contains_key(&reason) {
        let other = if is_left_behind {
            "other data, which --verbose lists"
        } else {
            "other reasons, which --verbose lists"
        };
        other.clone_into(&mut reason);
    }

    let found = list.entry(reason).or_default();
    found.count += count;
    found.is_left_behind |= is_left_behind;
    if let Some(place) = place.filter(|place| !found.places.contains(place)) {
        if found.places.len() < EXAMPLES {
            found.places.push(place);
        } else {
            found.has_more = true;
        }
    }
}

/// Writes a list of reasons, unless it is empty.
fn write_list<'a>(text: &mut String, title: &str, list: impl Iterator<Item = (&'a String, &'a Occurrences)>) {
    // Writing to a `String` cannot fail.
    for (index, (reason, Occurrences { count, places, has_more, .. })) in list.enumerate() {
        if index == 0 {
            let _ = writeln!(text, "{title}:");
        }
        let shown = if places.is_empty() { String::new() } else { count.to_string() };
        let _ = writeln!(text, "{shown:>9} {reason}");
        for place in places {
            let _ = writeln!(text, "{:11} {place}", "");
        }
        if *has_more {
            let _ = writeln!(text, "{:11} and more, which --verbose lists", "");
        }
    }
}

impl Report {
    pub(super) fn new(dry_run: bool, is_verbose: bool, observer: Observer) -> Self {
        Report { dry_run, is_verbose, observer, ..Report::default() }
    }

    pub(super) fn count(&mut self, kind: Kind, effect: Effect) {
        let count = self.imported.entry(kind).or_default();
        *match effect {
            Effect::New => &mut count.new,
            Effect::Known => &mut count.known,
            Effect::Changed => &mut count.changed,
            Effect::Removed => &mut count.removed,
        } += 1;
    }

    /// Records valid data of the current owner that stays behind, and that users may miss.
    pub(super) fn skip(&mut self, origin: &Origin, reason: &str) {
        self.skip_of(self.owner.clone().as_ref(), origin, 1, reason);
    }

    /// The same for `count` pieces of another owner.
    pub(super) fn skip_of(&mut self, owner: Option<&BareJid>, origin: &Origin, count: u64, reason: &str) {
        self.left_behind += count;
        self.add_skipped(place(origin, owner), count, reason, true);
    }

    /// Records data of the current owner that is not needed, or that the operator does not want.
    pub(super) fn omit(&mut self, origin: &Origin, reason: &str) {
        self.omit_of(self.owner.clone().as_ref(), origin, 1, reason);
    }

    /// The same for `count` pieces of another owner.
    pub(super) fn omit_of(&mut self, owner: Option<&BareJid>, origin: &Origin, count: u64, reason: &str) {
        self.add_skipped(place(origin, owner), count, reason, false);
    }

    fn add_skipped(&mut self, place: String, count: u64, reason: &str, is_left_behind: bool) {
        if self.is_verbose {
            let title = if is_left_behind { "left behind" } else { "skipped" };
            (self.observer.on_note)(format!("{title}: {place}: {}", printable(reason)));
        }
        add(&mut self.skipped, reason, count, Some(place), is_left_behind);
    }

    /// Records something that the operator has to know of the current owner, whose data is imported.
    pub(super) fn warn(&mut self, warning: &str) {
        self.warn_of(self.owner.clone().as_ref(), warning);
    }

    /// The same for another owner.
    pub(super) fn warn_of(&mut self, owner: Option<&BareJid>, warning: &str) {
        let owner = owner.map(BareJid::to_string);
        if self.is_verbose
            && let Some(owner) = &owner
        {
            (self.observer.on_note)(format!("warning: {owner}: {warning}"));
        }
        add(&mut self.warnings, warning, 1, owner, false);
    }

    /// Reports data that cannot be read or used, at once.
    pub(super) fn broken(&mut self, origin: &Origin, problem: &str) {
        let line = format!("{}: {}", place(origin, self.owner.as_ref()), printable(problem));
        (self.observer.on_note)(format!("broken: {line}"));
        self.broken.count += 1;
        if self.broken.places.len() < MAX_PROBLEMS {
            self.broken.places.push(line);
        }
    }

    /// Whether some data could not be read or used.
    pub fn is_broken(&self) -> bool {
        self.broken.count > 0
    }

    /// Whether users may miss data that is not imported.
    pub fn leaves_data_behind(&self) -> bool {
        self.left_behind > 0
    }

    /// The number of pieces of a kind that the source has.
    pub(super) fn total(&self, kind: Kind) -> u64 {
        self.imported.get(&kind).map_or(0, |count| count.new + count.known + count.changed)
    }

    /// Whether the source has anything for this server.
    pub(super) fn has_owners(&self) -> bool {
        !self.imported.is_empty()
    }

    /// The text begins with all that is missing.
    pub fn text(&self) -> String {
        let mut text = String::new();
        // Writing to a `String` cannot fail.
        if self.is_broken() {
            let _ =
                writeln!(text, "Broken: {}, listed above. Repair them and import again.", self.broken.count);
        }

        let skipped = |is_left_behind| {
            self.skipped.iter().filter(move |(_, found)| found.is_left_behind == is_left_behind)
        };
        write_list(&mut text, &format!("Left behind ({})", self.left_behind), skipped(true));

        text.push_str(match (self.has_owners(), self.dry_run) {
            (false, _) => "Nothing was imported.\n",
            (true, true) => "Nothing was changed. To be imported:\n",
            (true, false) => "Imported:\n",
        });
        for (kind, Count { new, known, changed, removed }) in &self.imported {
            let others = [("changed", changed), ("removed", removed), ("already here", known)];
            let others = others
                .iter()
                .filter(|(_, count)| **count > 0)
                .map(|(name, count)| format!("{name}: {count}"));
            let others = others.collect::<Vec<_>>().join(", ");
            let others = if others.is_empty() { others } else { format!(" ({others})") };
            let _ = writeln!(text, "  {:<22}{new:>9}{others}", kind.name());
        }

        write_list(&mut text, "Skipped", skipped(false));
        write_list(&mut text, "Warnings", self.warnings.iter());
        text
    }
}
