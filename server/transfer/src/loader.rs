//! Decides which accounts and rooms of a source are imported, and sends what is new or changed to the store.
//!
//! One small batch is in progress at a time, so the changes of users wait for at most one of them.

mod contacts;
mod deletion;
mod domains;
mod files;
mod groups;
mod identity;
mod plugin_values;
mod pubsub_options;
mod restoration;
mod rooms;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Duration;

use anyhow::{anyhow, bail};

use althing_base::runtime::clock;
use althing_base::runtime::random::random_bytes;
use althing_cluster::wire;
use althing_moving::model::{Coverage, Origin, Record, RoomSubscription, Setting, Sink, Stopped};
use althing_proto::jid::{BareJid, DomainPart, NodePart};
use althing_proto::sasl::{Credentials, Hash, Secret};
use althing_proto::time::Timestamp;
use althing_services::missing_keys;
use althing_storage::{
    Bindings, EntryLink, ExtendedAction, GetAccount, GetImportState, GroupName, ImportAction, ImportData,
    ImportPlace, ImportState, ImportUpdate, Imported, ImportedIdentity, ListAccounts, ListImportMarks,
    MAX_IMPORT_ENTRIES, Provisioned, ReadRoomRows, RoomPart, UpdateImport, import_digest,
};

use crate::account::{Account, Context, DAY};
use crate::earlier::Earlier;
use crate::messages::{Unusable, address};
use crate::observer::Progress;
use crate::report::{Effect, Kind, Report};
use crate::room::Room;
use crate::store::Store;
pub(super) use restoration::{Restoration, erasure_since, is_completion};

/// A batch has at most this many bytes, unless it has only one entry. This is the usual size of an entry of the log.
const BATCH_BYTES: usize = 48 << 10;
/// Number of accounts that are listed at a time.
const ACCOUNTS_PER_PAGE: usize = 500;
/// An archive is read again from this long before its last imported message, since the old server may store a message after later ones.
const ARCHIVE_OVERLAP: Duration = Duration::from_hours(1);
/// The start of the archive of an owner that is not imported: the last millisecond of the year 9999.
const NEVER: Timestamp = Timestamp::from_millis(253_402_300_799_999);

const OTHER_SOURCE: &str = "it was imported from another kind of source, or by an earlier release: its password and other \
                            data are not replaced by newer ones";
const DAMAGED: &str =
    "data that the source no longer has is kept, because a part of the source cannot be used";

/// The options that select and control what is imported.
#[derive(Debug, Default)]
pub struct ImportOptions {
    /// Whether nothing is stored.
    pub dry_run: bool,
    /// Whether existing accounts get the data too.
    pub merge: bool,
    /// The only accounts, rooms and domains to import, even if they were deleted after an earlier import.
    pub only: Vec<BareJid>,
    /// Whether expired messages are skipped, instead of stopping the import.
    pub skip_expired: bool,
    /// Whether the observer gets every skipped item.
    pub verbose: bool,
}

/// The account or room whose records arrive.
struct Owner {
    jid: BareJid,
    origin: Origin,
    /// Whether it is on this server already.
    exists: bool,
    /// The state of an account, until its identity is known. Nothing is stored before that.
    undecided: Option<ImportState>,
    /// The directory link that the account gets.
    link: Option<EntryLink>,
    /// The person to whom the source has bound the account.
    bindings: Option<Box<Bindings>>,
    /// SCIM's hold and groups.
    provisioned: Option<Box<Provisioned>>,
    /// Whether its profile here comes only from a directory, and gives way to the imported one.
    overwrites: bool,
    earlier: Earlier,
    /// Whether some of its data could not be used. Missing data may then still be in the source.
    is_damaged: bool,
    /// Present while the reader can continue the archive in a later import, and has left out no message.
    archive: Option<ArchiveEnd>,
    draft: Draft,
}

/// The time of the newest message that was read, if there is one.
struct ArchiveEnd(Option<Timestamp>);

/// Why an account or a room is not imported.
#[derive(Debug, thiserror::Error)]
enum SkipReason {
    #[error("{0} is not in xmpp.domains")]
    Domain(String),
    #[error(
        "this server has no rooms at {0}: set rooms = \"{0}\" for its domain in [[xmpp.hosts]] (docs/operators/domains.md)"
    )]
    RoomDomain(String),
    #[error("an account with this name exists here: if it is the same person, import again with --merge")]
    AccountExists,
    #[error(
        "the account here belongs to another directory entry: if it is the same person, import again with --merge --only JID"
    )]
    OtherEntry,
    #[error(
        "the account here is bound to another person: if it is the same one, import again with --merge --only JID"
    )]
    OtherPerson,
    #[error("its person already has the account {0} here: delete that one first")]
    OtherAccount(BareJid),
    #[error("the identity of the account is corrupt, so another person could get its data")]
    UnreadableIdentity,
    #[error("a room with this address exists here: to replace it, destroy it and import again")]
    RoomExists,
    #[error(
        "it was deleted here after an earlier import: --only JID imports it again, and --only DOMAIN a whole domain"
    )]
    Deleted,
    #[error("{0:?} is not imported, because the source has the same address earlier in another spelling")]
    OtherSpelling(String),
}

enum Draft {
    Account(Box<Account>),
    Room(Box<Room>),
}

/// The facts for the report about an update.
struct Note {
    origin: Origin,
    /// `None` for settings that belong to other data.
    kind: Option<Kind>,
    effect: Effect,
}

/// Updates that are not sent yet.
#[derive(Default)]
struct Batch {
    updates: Vec<ImportUpdate>,
    notes: Vec<Note>,
    bytes: usize,
    /// The accounts that may have sessions, and the rooms that may run.
    existing: BTreeSet<BareJid>,
}

/// The owners for which the reader has reported broken data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Damage {
    /// The reader has not begun an owner yet.
    NotYet,
    None,
    /// It may be that of the next owner.
    Next,
    /// It was found while the reader has sorted the source, so it may be that of any owner.
    All,
}

/// Takes the records of a source.
pub(super) struct Loader<'a> {
    store: Store,
    args: &'a ImportOptions,
    /// The backup, if the records come from one.
    restoration: Option<Restoration<'a>>,
    coverage: Coverage,
    /// The digest of the kind of the source.
    source: u64,
    report: Report,
    progress: Progress,
    /// `None` if the records that arrive are not imported.
    owner: Option<Owner>,
    /// The node or file whose records arrive instead.
    service_node: Option<domains::ServiceNode>,
    file: Option<files::IncomingFile>,
    /// The domain that the source has as a whole.
    moved_domain: Option<String>,
    /// Whether this import has added that domain.
    is_domain_new: bool,
    /// The digests of skipped accounts whose names may belong to other people here.
    namesakes: HashSet<u64>,
    /// The accounts that may have been deleted here before, and whose subscriptions are not repaired yet.
    returning: BTreeMap<BareJid, Origin>,
    /// The time spent waiting for destroyed rooms.
    waited: Duration,
    damage: Damage,
    batch: Batch,
    /// The addresses of `--only` that the source has.
    found: BTreeSet<BareJid>,
    /// The digests of the accounts in the source, each with that of the spelling in which it came first.
    accounts: HashMap<u64, u64>,
    /// The same for its rooms.
    rooms: HashMap<u64, u64>,
    /// The domains for which this source has brought accounts before, each with the place of one.
    continued: Vec<(String, Origin)>,
    /// The names of the groups that the source has brought so far.
    groups: BTreeSet<String>,
    /// Whether the current record is within a [`Record::VisibleGroup`].
    is_group_visible: bool,
    /// The groups and members of earlier imports that the source has not named again.
    memberships: BTreeSet<(String, BareJid)>,
    /// The presence subscriptions that users have ended, and that the imported groups grant again.
    withdrawals: BTreeMap<groups::Withdrawal, Origin>,
    /// The rooms of earlier imports that have changed, each with the place of a change. A node may have them in its memory.
    changed_rooms: BTreeMap<BareJid, Origin>,
    /// The time at which the first imported message expires, and the days for which it is kept.
    first_expiry: Option<(Timestamp, u32)>,
    has_missing_keys: bool,
    /// Whether the files bring their own times of expiry.
    keeps_file_expiry: bool,
    /// Why the import has stopped.
    failure: Option<anyhow::Error>,
}

fn parse_owner(name: &str, host: &str) -> Option<BareJid> {
    Some(BareJid::from_parts(Some(&NodePart::new(name).ok()?), &DomainPart::new(host).ok()?))
}

fn digest_of(jid: &BareJid) -> u64 {
    import_digest(&[jid.as_str().as_bytes()])
}

impl<'a> Loader<'a> {
    pub(super) fn new(store: Store, args: &'a ImportOptions, coverage: Coverage) -> Self {
        Loader {
            args,
            restoration: None,
            coverage,
            source: import_digest(&[coverage.kind.as_bytes()]),
            report: Report::new(args.dry_run, args.verbose, store.observer),
            progress: store.begin_step(),
            store,
            owner: None,
            service_node: None,
            file: None,
            moved_domain: None,
            is_domain_new: false,
            waited: Duration::ZERO,
            namesakes: HashSet::new(),
            returning: BTreeMap::new(),
            damage: Damage::NotYet,
            batch: Batch::default(),
            found: BTreeSet::new(),
            accounts: HashMap::new(),
            rooms: HashMap::new(),
            continued: Vec::new(),
            groups: BTreeSet::new(),
            is_group_visible: false,
            memberships: BTreeSet::new(),
            withdrawals: BTreeMap::new(),
            changed_rooms: BTreeMap::new(),
            first_expiry: None,
            has_missing_keys: false,
            keeps_file_expiry: false,
            failure: None,
        }
    }

    /// Stores the rest. After a failure, the account that was being read stays without keys until the import is repeated.
    pub(super) fn finish(mut self, is_complete: bool) -> (Report, anyhow::Result<()>) {
        let mut outcome = match self.failure.take() {
            Some(failure) => Err(failure),
            None if is_complete => self.end_source(),
            None => Err(anyhow!("the source was not read completely")),
        };
        outcome = outcome.and(self.flush().and_then(|()| self.refresh_rooms()));
        self.report.owner = None;
        self.warn_of_settings();
        if let Some(jid) = self.args.only.iter().find(|jid| !self.found.contains(*jid)) {
            outcome = outcome.and(Err(anyhow!("the source does not have {jid}")));
        }
        let Loader { store, args, report, progress, has_missing_keys, .. } = self;
        drop(progress);
        if has_missing_keys && store.settings.is_cluster && !args.dry_run {
            store.note("waiting until all nodes offer the mechanisms of the imported passwords");
            std::thread::sleep(missing_keys::INTERVAL + missing_keys::INTERVAL / 5);
        }
        (report, outcome.and(store.server.close()))
    }

    fn end_source(&mut self) -> anyhow::Result<()> {
        self.end_owner()?;
        self.repair_subscriptions()?;
        self.leave_groups()?;
        self.repeat_withdrawals()?;
        if self.args.only.is_empty() && self.coverage.has_whole_accounts {
            for (domain, origin) in std::mem::take(&mut self.continued) {
                self.find_deleted_accounts(&domain, &origin)?;
            }
        }
        Ok(())
    }

    /// Reports what the operator has to know of the import as a whole.
    fn warn_of_settings(&mut self) {
        let settings = &self.store.settings;
        if let Some((time, days)) = self.first_expiry {
            self.report.warn(&format!(
                "archive.retention_days = {days} deletes imported messages too, the oldest on {}; 0 keeps all",
                time.to_date()
            ));
        }
        let messages = self.report.total(Kind::ArchivedMessages) + self.report.total(Kind::RoomMessages);
        if messages > 0 && !settings.has_archive {
            self.report.warn("users cannot read the imported archives until archive.enabled is true");
        }
        if self.report.total(Kind::WaitingMessages) > 0 && !settings.has_offline {
            self.report.warn("users will not get their offline messages until offline.enabled is true");
        }
        let has_new_expiry = self.moved_domain.is_none() && !self.keeps_file_expiry;
        if self.report.total(Kind::Files) > 0 && settings.upload_days > 0 && has_new_expiry {
            let days = settings.upload_days;
            self.report.warn(&format!(
                "imported files are deleted {days} days after their import; upload.expiry_days = 0 keeps those that are \
                 imported afterwards"
            ));
        }
    }

    fn take(&mut self, origin: &Origin, mut record: Record) -> anyhow::Result<()> {
        if self.restoration.is_some() && !self.adapt_restored(origin, &mut record)? {
            return Ok(());
        }

        match record {
            Record::User { name, host } => self.begin_owner(origin, &name, &host, None),
            Record::Room { name, host, config } => self.begin_owner(origin, &name, &host, Some(config)),

            Record::Group { name, members } => {
                self.end_owner()?;
                self.flush()?;
                self.repair_subscriptions()?;
                self.add_group(origin, GroupName { domain: None, name: &name }, &members, None)
            }
            Record::ExportedGroup { name, domain, directories, members } => {
                self.end_owner()?;
                self.flush()?;
                self.repair_subscriptions()?;
                let name = GroupName { domain: domain.as_deref(), name: &name };
                self.add_group(origin, name, &members, Some(&directories))
            }
            Record::VisibleGroup(group) => {
                self.is_group_visible = true;
                let taken = self.take(origin, *group);
                self.is_group_visible = false;
                taken
            }

            Record::Domain(domain) => self.end_owner().and_then(|()| self.add_domain(domain)),
            Record::OwnSettings { domain, values } => self.add_own_settings(&domain, &values),
            Record::ServiceNode { service, creator } => {
                self.end_owner()?;
                self.begin_service_node(origin, &service, creator.as_deref());
                Ok(())
            }

            Record::EmbeddedFile(file) => {
                self.end_owner()?;
                self.flush()?;
                self.begin_file(origin, &file)
            }
            Record::FileChunk(bytes) => self.add_chunk(&bytes),
            Record::File(file) => {
                self.end_owner()?;
                self.flush()?;
                self.add_file(origin, &file)
            }

            record if self.service_node.is_some() => self.add_to_service_node(origin, record),
            record => self.add_to_owner(origin, record),
        }
    }

    /// Begins an account, or with `config` a room, unless it is not to be imported.
    fn begin_owner(
        &mut self,
        origin: &Origin,
        name: &str,
        host: &str,
        config: Option<Vec<Setting>>,
    ) -> anyhow::Result<()> {
        self.end_owner()?;
        let is_damaged = matches!(self.damage, Damage::Next | Damage::All);
        if self.damage != Damage::All {
            self.damage = Damage::None;
        }

        let Some(jid) = parse_owner(name, host) else {
            self.report.broken(origin, &format!("{:?} is not a valid address", format!("{name}@{host}")));
            return Ok(());
        };
        let is_named = self.is_named(&jid);
        let is_room = config.is_some();
        if !is_named && !self.args.only.is_empty() {
            return Ok(());
        }

        let domain = BareJid::from_parts(None, jid.domain());
        self.found.extend(self.args.only.iter().filter(|only| **only == jid || **only == domain).cloned());
        self.report.owner = Some(jid.clone());
        // A second spelling of the address could be another person, whose password and data would replace the first one's.
        let spelling = import_digest(&[name.as_bytes(), b"@", host.as_bytes()]);
        let owners = if is_room { &mut self.rooms } else { &mut self.accounts };
        if *owners.entry(digest_of(&jid)).or_insert(spelling) != spelling {
            self.report.skip(origin, &SkipReason::OtherSpelling(format!("{name}@{host}")).to_string());
            return Ok(());
        }

        let state = match self.select(&jid, is_room, is_named)? {
            Ok(state) => state,
            Err(reason @ SkipReason::Deleted) => {
                self.report.omit(origin, &reason.to_string());
                return Ok(());
            }
            Err(reason) => {
                self.report.skip(origin, &reason.to_string());
                return Ok(());
            }
        };

        let now = clock::now();
        let exists = matches!(state, ImportState::Imported | ImportState::Other);
        let earlier = match state {
            ImportState::Imported => self.read_marks(&jid, is_room)?,
            _ => Earlier::new(self.source, Vec::new()),
        };
        let draft = match config {
            Some(config) => {
                let stored = if exists {
                    self.store.list(ReadRoomRows::new(&jid, RoomPart::Settings))?
                } else {
                    Vec::new()
                };
                let context =
                    &mut Context { settings: &self.store.settings, now, origin, report: &mut self.report };
                let mut room = Room::new(jid.clone(), config, random_bytes()?, is_named, context);
                if let Some(row) = stored.first()
                    && !room.rows.continue_room(&row.value)?
                {
                    self.report.omit(origin, &SkipReason::Deleted.to_string());
                    return Ok(());
                }
                Draft::Room(Box::new(room))
            }
            None => Draft::Account(Box::new(Account::new(jid.clone(), now))),
        };

        if state == ImportState::Deleted && !is_room {
            self.returning.insert(jid.clone(), origin.clone());
        }
        self.owner = Some(Owner {
            jid,
            origin: origin.clone(),
            exists,
            undecided: (!is_room).then_some(state),
            link: None,
            bindings: None,
            provisioned: None,
            overwrites: false,
            earlier,
            is_damaged,
            archive: None,
            draft,
        });
        Ok(())
    }

    fn read_marks(&mut self, owner: &BareJid, is_room: bool) -> anyhow::Result<Earlier> {
        let marks = self.store.list(ListImportMarks { owner: owner.clone(), is_room, after: None })?;
        Ok(Earlier::new(self.source, marks))
    }

    /// Whether `--only` names this address or its domain.
    fn is_named(&self, jid: &BareJid) -> bool {
        let settings = &self.store.settings;
        let host = jid.domain().as_str();
        self.args.only.iter().any(|only| only == jid || settings.is_part_of(host, only.as_str()))
    }

    /// Whether this is the address of an account on this server, which need not exist.
    fn is_local(&self, jid: &BareJid) -> bool {
        jid.node().is_some() && self.store.settings.domains.iter().any(|it| it == jid.domain().as_str())
    }

    fn is_selected(&self, jid: &BareJid) -> bool {
        self.args.only.is_empty() || self.is_named(jid)
    }

    /// The state of this address on the server, or the reason to skip it.
    fn select(
        &mut self,
        jid: &BareJid,
        is_room: bool,
        is_named: bool,
    ) -> anyhow::Result<Result<ImportState, SkipReason>> {
        let settings = &self.store.settings;
        let host = jid.domain().as_str();
        let served = if is_room { &settings.room_domains } else { &settings.domains };
        if !served.iter().any(|domain| domain == host) {
            return Ok(Err(match is_room {
                true => SkipReason::RoomDomain(host.to_owned()),
                false => SkipReason::Domain(host.to_owned()),
            }));
        }

        if is_room {
            self.wait_for_destruction(jid)?;
        } else {
            self.store.wait_for_deletion(jid)?;
        }

        Ok(match self.store.ask(GetImportState { owner: jid.clone(), is_room })? {
            ImportState::Other if is_room => Err(SkipReason::RoomExists),
            ImportState::Deleted if !is_named => Err(SkipReason::Deleted),
            state => Ok(state),
        })
    }

    fn add_to_owner(&mut self, origin: &Origin, mut record: Record) -> anyhow::Result<()> {
        let Some(mut owner) = self.owner.take() else { return Ok(()) };
        let now = clock::now();
        match record {
            Record::Identity(identity) if owner.undecided.is_some() => {
                let is_imported = self.begin_account(&mut owner, identity)?;
                // Only Althing's own exports have identities, so this one may come from this server.
                if is_imported && (!owner.exists || self.args.only.contains(&owner.jid)) {
                    self.returning.insert(owner.jid.clone(), owner.origin.clone());
                }
                self.owner = is_imported.then_some(owner);
                return Ok(());
            }
            Record::Identity(ref identity)
                if *identity == Some(ImportedIdentity::default()) && owner.bindings.is_none() =>
            {
                self.owner = Some(owner);
                return Ok(());
            }
            Record::Keys(..) | Record::Password(_) => {}
            _ if self.begin_account(&mut owner, Some(ImportedIdentity::default()))? => {}
            _ => return Ok(()),
        }

        if self.note_withdrawal(origin, &owner.jid, &record) {
            self.owner = Some(owner);
            return Ok(());
        }

        let is_archived = matches!(record, Record::Archived { .. });
        if let Record::Archived { stamp, .. } = &mut record {
            // A message from the future would never expire.
            *stamp = now.min(*stamp);
            if let Some(ArchiveEnd(end)) = &mut owner.archive {
                *end = Some(*stamp).max(*end);
            }
            if !self.keeps_message(&owner.jid, origin, *stamp, now)? {
                self.owner = Some(owner);
                return Ok(());
            }
        }

        if let (Record::RoomAffiliation { jid, .. }, Draft::Room(room)) = (&record, &mut owner.draft)
            && let Ok(user) = address(jid, "the affiliated").map(|jid| jid.into_bare())
            && self.is_deleted(&user)?
        {
            room.rows.leave_out(user);
        }

        let context = &mut Context { settings: &self.store.settings, now, origin, report: &mut self.report };
        let added = match &mut owner.draft {
            Draft::Account(account) => account.add(record, context),
            Draft::Room(room) => room.add(record, context),
        };
        match added {
            Ok(Some(_)) if !self.begin_room(&mut owner)? => return Ok(()),
            Ok(Some(message)) => self.put(&mut owner, origin, message)?,
            Ok(None) => {}
            Err(unusable) => {
                owner.archive.take_if(|_| is_archived);
                owner.is_damaged |= !is_archived;
                self.report_unusable(origin, unusable);
            }
        }
        self.owner = Some(owner);
        Ok(())
    }

    /// Whether an imported account was deleted here and is not being imported again, or its name belongs to another person.
    fn is_deleted(&mut self, user: &BareJid) -> anyhow::Result<bool> {
        if self.namesakes.contains(&digest_of(user)) {
            return Ok(true);
        }
        // A restore has compared the accounts themselves.
        Ok(self.restoration.is_none()
            && self.is_local(user)
            && !self.is_named(user)
            && self.store.ask(GetImportState { owner: user.clone(), is_room: false })?
                == ImportState::Deleted)
    }

    /// Whether an archived message is imported. One that the server would delete at once needs a decision of the operator.
    fn keeps_message(
        &mut self,
        owner: &BareJid,
        origin: &Origin,
        stamp: Timestamp,
        now: Timestamp,
    ) -> anyhow::Result<bool> {
        let days = self.store.settings.retention_of(owner.domain().as_str());
        if days == 0 {
            return Ok(true);
        } else if now.since(stamp) <= DAY * days {
            let expiry = (stamp.after(DAY * days), days);
            self.first_expiry = Some(self.first_expiry.map_or(expiry, |first| first.min(expiry)));
            return Ok(true);
        }

        let problem = format!("the message is older than archive.retention_days = {days}");
        let choice =
            "To keep such messages, set it to 0 and reload the server. To leave them out, use --skip-expired";
        match (self.args.skip_expired, self.args.dry_run) {
            (true, _) => self.report.omit(origin, &problem),
            (false, true) => {
                self.report.skip(origin, &format!("{problem}, so the import would stop. {choice}"))
            }
            (false, false) => bail!("{origin}: {problem}. {choice}"),
        }
        Ok(false)
    }

    /// The place of the mark of an archive. With other limits, messages that were left out or deleted have to be read again.
    fn archive_place(&self, owner: &BareJid) -> ImportPlace {
        let settings = &self.store.settings;
        let days = settings.retention_of(owner.domain().as_str());
        ImportPlace::Archive {
            limits: import_digest(&[&days.to_be_bytes(), &settings.archive_bytes.to_be_bytes()]),
        }
    }

    fn end_owner(&mut self) -> anyhow::Result<()> {
        self.end_service_node()?;
        self.end_file();
        if let Some(mut owner) = self.owner.take()
            && self.begin_account(&mut owner, Some(ImportedIdentity::default()))?
            && self.begin_room(&mut owner)?
        {
            self.end_account(&mut owner)?;
            if matches!(owner.draft, Draft::Account(_)) {
                self.undo_deletion(&owner.jid)?;
            }
            if let Some(ArchiveEnd(Some(end))) = owner.archive {
                let place = self.archive_place(&owner.jid);
                if owner
                    .earlier
                    .own(&place)
                    .is_none_or(|mark| mark.place != place || mark.digest != end.as_millis())
                {
                    self.mark(&owner, place, end.as_millis())?;
                }
            }
        }
        self.report.owner = None;
        Ok(())
    }

    /// Queues the collected data of an account. Removals come first, since a full PEP node takes no item.
    fn end_account(&mut self, owner: &mut Owner) -> anyhow::Result<()> {
        let Draft::Account(account) = &mut owner.draft else { return Ok(()) };
        let now = clock::now();
        let salt = random_bytes()?;
        let origin = owner.origin.clone();
        let mut account = std::mem::replace(&mut **account, Account::new(owner.jid.clone(), now));
        account.is_linked = owner.link.is_some() || owner.bindings.is_some();

        let had_password = owner.earlier.own(&ImportPlace::Keys).is_some_and(|mark| mark.is_stored);
        if had_password && !account.has_password() && self.coverage.has_all_accounts && !owner.is_damaged {
            // The old server has deleted the account, but not all of its data.
            self.report.warn("the account has lost its password in the source, and is disabled");
            account.disable();
        }

        let stored = match account.has_plain_password() && owner.earlier.has(&ImportPlace::Keys) {
            true => {
                self.store.ask(GetAccount { user: owner.jid.clone() })?.map(|account| account.credentials)
            }
            false => None,
        };
        let settings = &self.store.settings;
        // With a new salt, each import would find a new password.
        let derive = |password: &Secret| match stored.filter(|keys| keys.verify_password(password.expose())) {
            Some(keys) => anyhow::Ok(keys),
            None => Ok(Credentials::derive(password.expose(), settings.scram_iterations, salt)?),
        };
        let node_options = account.added_node_options();
        let data =
            account.finish(&mut Context { settings, now, origin: &origin, report: &mut self.report }, derive);

        let mut is_held_back = false;
        let gone = if self.coverage.has_whole_accounts { owner.earlier.gone(&data) } else { Vec::new() };
        for place in gone {
            match place {
                ImportPlace::GroupMember(group) => drop(self.memberships.insert((group, owner.jid.clone()))),
                _ if owner.is_damaged => is_held_back = true,
                place => {
                    let note =
                        Note { origin: origin.clone(), kind: Kind::at(&place), effect: Effect::Removed };
                    self.queue(&owner.jid, ImportAction::Remove(place), note)?;
                    self.batch.existing.insert(owner.jid.clone());
                }
            }
        }
        if is_held_back {
            self.report.warn(DAMAGED);
        }

        let node_options = pubsub_options::changes(&owner.jid, None, &data, node_options);
        data.into_iter().try_for_each(|data| self.put(owner, &origin, data))?;
        self.import_node_options(&origin, node_options)?;
        self.update_link(owner)
    }

    /// Disables the accounts whose passwords an earlier import has brought from this source, and that it no longer has.
    fn find_deleted_accounts(&mut self, domain: &str, origin: &Origin) -> anyhow::Result<()> {
        let mut users = self.store.ask(ListAccounts::of(domain, None, ACCOUNTS_PER_PAGE))?.rows;
        while !users.is_empty() {
            for user in &users {
                if self.accounts.contains_key(&digest_of(user)) {
                    continue;
                }
                let mut earlier = self.read_marks(user, false)?;
                if !earlier.own(&ImportPlace::Keys).is_some_and(|mark| mark.is_stored) {
                    continue;
                }

                if !self.coverage.has_all_accounts || self.damage == Damage::All {
                    let warning = "the account is no longer in the source: if it was deleted there, use `althing user delete`";
                    self.report.warn_of(Some(user), warning);
                    continue;
                }

                let warning = "the account is no longer in the source, and is disabled: `althing user delete` deletes it";
                self.report.warn_of(Some(user), warning);
                let standing = ImportData::Standing { created: None, disabled: Some(clock::now()) };
                if earlier.compare(&standing) != Effect::Known {
                    let note = Note { origin: origin.clone(), kind: None, effect: Effect::Changed };
                    self.queue(user, ImportAction::Put(standing), note)?;
                    self.batch.existing.insert(user.clone());
                }
            }
            users = self.store.ask(ListAccounts::of(domain, users.last(), ACCOUNTS_PER_PAGE))?.rows;
        }
        Ok(())
    }

    fn report_unusable(&mut self, origin: &Origin, unusable: Unusable) {
        match unusable {
            Unusable::Broken(problem) => self.report.broken(origin, &problem),
            Unusable::Skipped(reason) => self.report.skip(origin, &reason),
        }
    }

    /// Queues data of an owner, unless an earlier import has brought the same.
    fn put(&mut self, owner: &mut Owner, origin: &Origin, data: ImportData) -> anyhow::Result<()> {
        let kind = Kind::of(&data);
        let is_known = owner.exists && kind == Some(Kind::Rooms) && self.args.dry_run;
        let effect = if is_known { Effect::Known } else { owner.earlier.compare(&data) };
        if effect == Effect::Known {
            kind.into_iter().for_each(|kind| self.report.count(kind, effect));
        } else if data.check(&owner.jid).is_err() {
            let kind = kind.map_or("settings", Kind::name);
            self.report.skip(origin, &format!("{kind}: larger than this server can store"));
            owner.archive = None;
        } else {
            let action = match owner.overwrites && matches!(kind, Some(Kind::Vcards | Kind::PepNodes)) {
                true => ImportAction::Extended(ExtendedAction::Overwrite(data)),
                false => ImportAction::Put(data),
            };
            self.queue(&owner.jid, action, Note { origin: origin.clone(), kind, effect })?;
            if owner.exists {
                self.batch.existing.insert(owner.jid.clone());
            }
        }
        Ok(())
    }

    /// Queues a mark, after the data that it stands for.
    fn mark(&mut self, owner: &Owner, place: ImportPlace, digest: u64) -> anyhow::Result<()> {
        let action = ImportAction::Mark { place, digest, is_room: matches!(owner.draft, Draft::Room(_)) };
        self.queue(
            &owner.jid,
            action,
            Note { origin: owner.origin.clone(), kind: None, effect: Effect::Known },
        )
    }

    /// Adds an update to the batch, after sending the batch if it is full.
    fn queue(&mut self, owner: &BareJid, action: ImportAction, note: Note) -> anyhow::Result<()> {
        if self.args.dry_run {
            note.kind.into_iter().for_each(|kind| self.report.count(kind, note.effect));
            self.batch.existing.clear();
            return Ok(());
        }
        let update = ImportUpdate { owner: owner.clone(), action };
        let bytes = wire::encode(&update)?.len();
        if self.batch.bytes + bytes > BATCH_BYTES || self.batch.updates.len() == MAX_IMPORT_ENTRIES {
            self.flush()?;
        }
        self.batch.bytes += bytes;
        self.batch.updates.push(update);
        self.batch.notes.push(note);
        Ok(())
    }

    /// Sends the batch, and counts its results.
    fn flush(&mut self) -> anyhow::Result<()> {
        let Batch { updates, notes, existing, .. } = std::mem::take(&mut self.batch);
        if updates.is_empty() {
            return Ok(());
        }

        let outcomes = self.store.import(UpdateImport { source: self.source, updates: updates.clone() })?;
        let mut outdated = BTreeSet::new();
        for ((ImportUpdate { owner, action }, note), outcome) in updates.into_iter().zip(notes).zip(outcomes)
        {
            match (note.kind, outcome) {
                (kind, Imported::Conflict) => {
                    let reason = format!(
                        "{}: this server's existing data is kept",
                        kind.map_or("settings", Kind::name)
                    );
                    match kind {
                        Some(Kind::Passwords) => self.report.omit_of(Some(&owner), &note.origin, 1, &reason),
                        _ => self.report.skip_of(Some(&owner), &note.origin, 1, &reason),
                    }
                }
                (Some(kind), Imported::Added) => self.report.count(kind, note.effect),
                (Some(kind), Imported::Known) => self.report.count(kind, Effect::Known),
                (None, _) => {}
            }

            match action {
                _ if outcome != Imported::Added => {}
                ImportAction::Put(ImportData::Keys(keys)) => {
                    self.has_missing_keys |= !Hash::ALL.into_iter().all(|hash| keys.has(hash));
                    outdated.extend((note.effect == Effect::Changed).then_some(owner));
                }
                ImportAction::Put(ImportData::Archived { .. }) => {}
                ImportAction::Put(ImportData::Room(_)) | ImportAction::RoomRows(_) => {
                    self.changed_rooms.extend(existing.contains(&owner).then_some((owner, note.origin)));
                }
                ImportAction::Put(_) | ImportAction::Remove(_) if existing.contains(&owner) => {
                    outdated.extend([owner])
                }
                _ => {}
            }
        }

        outdated.iter().try_for_each(|user| self.store.end_sessions(user))
    }

    /// With `--only`, the data of others is of no interest.
    fn is_of_interest(&self) -> bool {
        self.args.only.is_empty() || self.owner.is_some() || self.service_node.is_some()
    }
}

impl Sink for Loader<'_> {
    fn record(&mut self, origin: &Origin, record: Record) -> Result<(), Stopped> {
        if self.failure.is_none() {
            self.failure = self.take(origin, record).err();
        }
        if self.failure.is_some() { Err(Stopped) } else { Ok(()) }
    }

    fn bind(&mut self, bindings: Bindings) {
        if let Some(owner) = &mut self.owner {
            owner.bindings = Some(Box::new(bindings));
        }
    }

    fn provision(&mut self, state: Provisioned) {
        if let Some(owner) = &mut self.owner {
            owner.provisioned = Some(Box::new(state));
        }
    }

    fn plugin_value(&mut self, origin: &Origin, plugin: &str, key: &str, json: String) {
        if self.failure.is_none() {
            self.failure = self.add_plugin_value(origin, plugin, key, json).err();
        }
    }

    fn room_subscription(&mut self, origin: &Origin, subscription: RoomSubscription) {
        if self.failure.is_none() {
            self.failure = self.add_room_subscription(origin, subscription).err();
        }
    }

    fn skipped(&mut self, origin: &Origin, count: u64, reason: &str) {
        if self.is_of_interest() {
            self.report.skip_of(None, origin, count, reason);
        }
        // It may be a message, which each import has to count.
        if let Some(owner) = &mut self.owner {
            owner.archive = None;
        }
    }

    fn omitted(&mut self, origin: &Origin, count: u64, reason: &str) {
        if self.is_of_interest() {
            self.report.omit_of(None, origin, count, reason);
        }
    }

    fn warn(&mut self, warning: &str) {
        self.report.warn_of(None, warning);
    }

    fn warn_of_owner(&mut self, warning: &str) {
        if let Some(owner) = &self.owner {
            self.report.warn_of(Some(&owner.jid), warning);
        }
    }

    fn archive_start(&mut self) -> Timestamp {
        let Some(place) = self.owner.as_ref().map(|owner| self.archive_place(&owner.jid)) else {
            return NEVER;
        };
        let is_named = !self.args.only.is_empty();
        let end = self.owner.as_mut().and_then(|owner| {
            owner.archive = Some(ArchiveEnd(None));
            owner.earlier.own(&place).filter(|mark| mark.place == place && !is_named).map(|mark| mark.digest)
        });
        Timestamp::from_millis(end.unwrap_or(0).saturating_sub(ARCHIVE_OVERLAP.as_secs() * 1_000))
    }

    fn broken(&mut self, origin: &Origin, problem: &str) {
        if let Some(owner) = &mut self.owner {
            owner.is_damaged = true;
            owner.archive = None;
        }
        self.damage = match self.damage {
            Damage::NotYet | Damage::All => Damage::All,
            Damage::None | Damage::Next => Damage::Next,
        };
        // The reader may be at the next owner already.
        let owner = self.report.owner.take();
        self.report.broken(origin, problem);
        self.report.owner = owner;
    }

    fn progress(&mut self, done: u64, total: u64) {
        let report = &self.report;
        (self.progress)(&|| {
            let percent = done.saturating_mul(100).checked_div(total).unwrap_or(0).min(100);
            let messages = report.total(Kind::ArchivedMessages) + report.total(Kind::RoomMessages);
            format!(
                "{percent} %: {} accounts, {} rooms, {messages} messages",
                report.total(Kind::Accounts),
                report.total(Kind::Rooms)
            )
        });
    }
}
