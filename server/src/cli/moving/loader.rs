//! Decides which accounts and rooms of a source are imported, and sends their data to the store.
//!
//! One small batch is in progress at a time, so the changes of users wait for at most one of them.

use std::collections::BTreeSet;

use anyhow::{anyhow, bail, ensure};
use ring::rand::{SecureRandom, SystemRandom};

use althing_base::runtime::clock;
use althing_cluster::wire;
use althing_modules::groups::check_name;
use althing_moving::model::{Origin, Record, Setting, Sink, Stopped};
use althing_node::missing_keys;
use althing_proto::jid::{BareJid, DomainPart, NodePart};
use althing_proto::sasl::{Credentials, Hash, Secret};
use althing_proto::time::Timestamp;
use althing_storage::{
    CheckImportMarks, GetImportState, Import, ImportData, ImportEntry, ImportState, Imported,
    MAX_IMPORT_ENTRIES,
};

use super::ImportArgs;
use super::account::{Account, Context, DAY};
use super::messages::{Unusable, address};
use super::report::{Kind, Report};
use super::room::Room;
use super::store::Store;
use crate::cli::backup::{Progress, note};

/// A batch has at most this many bytes, unless it has only one entry. This is the usual size of an entry of the log.
const BATCH_BYTES: usize = 48 << 10;

/// The warning for an account that is imported again.
const EARLIER_PASSWORD: &str =
    "the account keeps the password and the lock of its first import, also if the source has changed them";

/// The account or room whose records arrive.
struct Owner {
    jid: BareJid,
    origin: Origin,
    /// Whether it is on this server already.
    exists: bool,
    draft: Draft,
}

/// Why an account or a room is not imported.
#[derive(Debug, thiserror::Error)]
enum SkipReason {
    #[error("{0} is not in xmpp.domains")]
    Domain(String),
    #[error("this server has no rooms at {0}, only at conference.DOMAIN for each of xmpp.domains")]
    RoomDomain(String),
    #[error("an account with this name exists here: if it is the same person, import again with --merge")]
    AccountExists,
    #[error("a room with this address exists here: to replace it, destroy it and import again")]
    RoomExists,
    #[error("it was deleted here after an earlier import: --only JID imports it again")]
    Deleted,
}

enum Draft {
    Account(Box<Account>),
    Room(Box<Room>),
}

/// Entries that are not sent yet.
#[derive(Default)]
struct Batch {
    entries: Vec<ImportEntry>,
    origins: Vec<Origin>,
    bytes: usize,
    /// The owners that may have sessions.
    existing: BTreeSet<BareJid>,
}

/// Takes the records of a source.
pub(super) struct Loader<'a> {
    store: Store,
    args: &'a ImportArgs,
    report: Report,
    progress: Progress,
    /// `None` if the records that arrive are not imported.
    owner: Option<Owner>,
    batch: Batch,
    /// The addresses of `--only` that the source has.
    found: BTreeSet<BareJid>,
    /// The time of the oldest imported message.
    oldest: Option<Timestamp>,
    has_missing_keys: bool,
    /// Why the import has stopped.
    failure: Option<anyhow::Error>,
}

fn random<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    ensure!(SystemRandom::new().fill(&mut bytes).is_ok(), "the system gives no random bytes");
    Ok(bytes)
}

fn parse_owner(name: &str, host: &str) -> Option<BareJid> {
    Some(BareJid::from_parts(Some(&NodePart::new(name).ok()?), &DomainPart::new(host).ok()?))
}

impl<'a> Loader<'a> {
    pub(super) fn new(store: Store, args: &'a ImportArgs) -> Self {
        Loader {
            store,
            args,
            report: Report::new(args.dry_run, args.verbose),
            progress: Progress::default(),
            owner: None,
            batch: Batch::default(),
            found: BTreeSet::new(),
            oldest: None,
            has_missing_keys: false,
            failure: None,
        }
    }

    /// Stores the rest. After a failure, the account that was being read stays without keys until the import is repeated.
    pub(super) fn finish(mut self, is_complete: bool) -> (Report, anyhow::Result<()>) {
        let mut outcome = match self.failure.take() {
            Some(failure) => Err(failure),
            None if is_complete => self.end_owner(),
            None => Err(anyhow!("the source was not read to its end")),
        };
        outcome = outcome.and(self.flush());
        self.report.owner = None;
        self.warn();
        if let Some(jid) = self.args.only.iter().find(|jid| !self.found.contains(*jid)) {
            outcome = outcome.and(Err(anyhow!("the source does not have {jid}")));
        }
        let Loader { store, args, report, progress, has_missing_keys, .. } = self;
        drop(progress);
        if has_missing_keys && store.settings.is_cluster && !args.dry_run {
            note("waiting until all nodes offer the mechanisms of the imported passwords");
            std::thread::sleep(missing_keys::INTERVAL + missing_keys::INTERVAL / 5);
        }
        (report, outcome.and(store.close()))
    }

    /// Reports what the operator has to know of the import as a whole.
    fn warn(&mut self) {
        let settings = &self.store.settings;
        if let Some(oldest) = self.oldest.filter(|_| settings.retention_days > 0) {
            let (days, time) =
                (settings.retention_days, oldest.after(DAY * settings.retention_days).to_xep0082());
            let date = time.split('T').next().unwrap_or_default();
            self.report.warn(&format!(
                "archive.retention_days = {days} deletes imported messages too, the oldest on {date}; 0 keeps all"
            ));
        }
        if self.oldest.is_some() && !settings.has_archive {
            self.report.warn("users cannot read the imported archives until archive.enabled is true");
        }
        if self.report.total(Kind::WaitingMessages) > 0 && !settings.has_offline {
            self.report.warn("users do not get their waiting messages until offline.enabled is true");
        }
    }

    fn take(&mut self, origin: &Origin, record: Record) -> anyhow::Result<()> {
        match record {
            Record::User { name, host } => self.begin_owner(origin, &name, &host, None),
            Record::Room { name, host, config } => self.begin_owner(origin, &name, &host, Some(config)),
            Record::Group { name, members } => {
                self.end_owner()?;
                self.flush()?;
                self.add_group(origin, &name, &members)
            }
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
        let Some(jid) = parse_owner(name, host) else {
            self.report.broken(origin, &format!("{:?} is no address", format!("{name}@{host}")));
            return Ok(());
        };
        let is_named = self.args.only.contains(&jid);
        if !is_named && !self.args.only.is_empty() {
            return Ok(());
        }
        self.found.extend(is_named.then(|| jid.clone()));
        self.report.owner = Some(jid.clone());
        let state = match self.select(&jid, config.is_some(), is_named)? {
            Ok(state) => state,
            Err(reason) => {
                self.report.skip(origin, &reason.to_string());
                return Ok(());
            }
        };
        let (now, exists) = (clock::now(), matches!(state, ImportState::Imported | ImportState::Other));
        let draft = match config {
            Some(config) => {
                let context =
                    &mut Context { settings: &self.store.settings, now, origin, report: &mut self.report };
                Draft::Room(Box::new(Room::new(jid.clone(), config, random()?, is_named, context)))
            }
            None => Draft::Account(Box::new(Account::new(jid.clone(), now))),
        };
        let owner = Owner { jid, origin: origin.clone(), exists, draft };
        if matches!(owner.draft, Draft::Account(_)) {
            self.queue(
                &owner,
                origin,
                ImportData::Account { now, merges: self.args.merge, recreates: is_named },
            )?;
        }
        self.owner = Some(owner);
        Ok(())
    }

    /// The state of this address on the server, or the reason to skip it.
    fn select(
        &mut self,
        jid: &BareJid,
        is_room: bool,
        is_named: bool,
    ) -> anyhow::Result<Result<ImportState, SkipReason>> {
        let (settings, host) = (&self.store.settings, jid.domain().as_str());
        let served = if is_room { &settings.room_domains } else { &settings.domains };
        if !served.iter().any(|domain| domain == host) {
            return Ok(Err(match is_room {
                true => SkipReason::RoomDomain(host.to_owned()),
                false => SkipReason::Domain(host.to_owned()),
            }));
        }
        Ok(match self.store.ask(GetImportState { owner: jid.clone(), is_room })? {
            ImportState::Other if is_room => Err(SkipReason::RoomExists),
            ImportState::Other if !self.args.merge => Err(SkipReason::AccountExists),
            ImportState::Deleted if !is_named => Err(SkipReason::Deleted),
            state => Ok(state),
        })
    }

    fn add_to_owner(&mut self, origin: &Origin, mut record: Record) -> anyhow::Result<()> {
        let (Some(mut owner), now) = (self.owner.take(), clock::now()) else { return Ok(()) };
        if let Record::Archived { stamp, .. } = &mut record {
            // A message from the future would never expire.
            *stamp = now.min(*stamp);
            if !self.keeps_message(origin, *stamp, now)? {
                self.owner = Some(owner);
                return Ok(());
            }
        }
        let context = &mut Context { settings: &self.store.settings, now, origin, report: &mut self.report };
        let added = match &mut owner.draft {
            Draft::Account(account) => account.add(record, context),
            Draft::Room(room) => room.add(record, context),
        };
        match added {
            Ok(Some(_)) if !self.begin_room(&mut owner)? => return Ok(()),
            Ok(Some(message)) => self.queue(&owner, origin, message)?,
            Ok(None) => {}
            Err(unusable) => self.report_unusable(origin, unusable),
        }
        self.owner = Some(owner);
        Ok(())
    }

    /// Whether an archived message is imported. One that the server would delete at once needs a decision of the operator.
    fn keeps_message(&mut self, origin: &Origin, stamp: Timestamp, now: Timestamp) -> anyhow::Result<bool> {
        let days = self.store.settings.retention_days;
        if days == 0 || now.since(stamp) <= DAY * days {
            self.oldest = Some(self.oldest.map_or(stamp, |oldest| oldest.min(stamp)));
            return Ok(true);
        }
        let problem = format!("the message is older than archive.retention_days = {days}");
        let choice =
            "To keep such messages, set it to 0 and reload the server. To leave them out, use --skip-expired";
        match (self.args.skip_expired, self.args.dry_run) {
            (true, _) => self.report.skip(origin, &problem),
            (false, true) => {
                self.report.skip(origin, &format!("{problem}, so the import would stop. {choice}"))
            }
            (false, false) => bail!("{origin}: {problem}. {choice}"),
        }
        Ok(false)
    }

    /// Queues all data of a room but its messages, unless that is done. Returns `false` if the room is skipped.
    fn begin_room(&mut self, owner: &mut Owner) -> anyhow::Result<bool> {
        let Draft::Room(room) = &mut owner.draft else { return Ok(true) };
        match room.begin(clock::now()) {
            Ok(data) => {
                data.into_iter().try_for_each(|data| self.queue(owner, &owner.origin, data)).map(|()| true)
            }
            Err(unusable) => {
                self.report_unusable(&owner.origin, unusable);
                Ok(false)
            }
        }
    }

    fn end_owner(&mut self) -> anyhow::Result<()> {
        if let Some(mut owner) = self.owner.take()
            && self.begin_room(&mut owner)?
            && let Draft::Account(account) = &mut owner.draft
        {
            let (now, settings, salt) = (clock::now(), &self.store.settings, random()?);
            let account = std::mem::replace(&mut **account, Account::new(owner.jid.clone(), now));
            let derive = |password: &Secret| {
                anyhow::Ok(Credentials::derive(password.expose(), settings.scram_iterations, salt)?)
            };
            let context = &mut Context { settings, now, origin: &owner.origin, report: &mut self.report };
            for data in account.finish(context, derive) {
                self.queue(&owner, &owner.origin, data)?;
            }
        }
        self.report.owner = None;
        Ok(())
    }

    fn report_unusable(&mut self, origin: &Origin, unusable: Unusable) {
        match unusable {
            Unusable::Broken(problem) => self.report.broken(origin, &problem),
            Unusable::Skipped(reason) => self.report.skip(origin, &reason),
        }
    }

    /// Adds data to the batch, after sending the batch if it is full.
    fn queue(&mut self, owner: &Owner, origin: &Origin, data: ImportData) -> anyhow::Result<()> {
        let (kind, entry) = (Kind::of(&data), ImportEntry { owner: owner.jid.clone(), data });
        if entry.check().is_err() {
            let kind = kind.map_or("settings", Kind::name);
            self.report.skip(origin, &format!("{kind}: larger than this server stores"));
            return Ok(());
        }
        if self.args.dry_run {
            let is_known = owner.exists && matches!(kind, Some(Kind::Accounts | Kind::Rooms));
            kind.into_iter().for_each(|kind| self.report.count(kind, !is_known));
            return Ok(());
        }
        let bytes = wire::encode(&entry)?.len();
        if self.batch.bytes + bytes > BATCH_BYTES || self.batch.entries.len() == MAX_IMPORT_ENTRIES {
            self.flush()?;
        }
        if owner.exists {
            self.batch.existing.insert(owner.jid.clone());
        }
        self.batch.bytes += bytes;
        self.batch.entries.push(entry);
        self.batch.origins.push(origin.clone());
        Ok(())
    }

    /// Sends the batch, and counts its results.
    fn flush(&mut self) -> anyhow::Result<()> {
        let Batch { entries, origins, existing, .. } = std::mem::take(&mut self.batch);
        if entries.is_empty() {
            return Ok(());
        }
        let outcomes = self.store.import(Import { entries: entries.clone() })?;
        let mut outdated = BTreeSet::new();
        for ((ImportEntry { owner, data }, origin), outcome) in entries.into_iter().zip(origins).zip(outcomes)
        {
            match (Kind::of(&data), outcome) {
                (kind, Imported::Conflict) => {
                    let kind = kind.map_or("settings", Kind::name);
                    self.report.skip_of(
                        Some(&owner),
                        &origin,
                        &format!("{kind}: what this server has in their place stays"),
                    );
                }
                (Some(kind), outcome) => self.report.count(kind, outcome == Imported::Added),
                (None, _) => {}
            }
            match data {
                ImportData::Keys(_) if outcome == Imported::Known => {
                    self.report.warn_of(Some(&owner), EARLIER_PASSWORD)
                }
                _ if outcome != Imported::Added => {}
                ImportData::Keys(keys) => {
                    self.has_missing_keys |= !Hash::ALL.into_iter().all(|hash| keys.has(hash))
                }
                ImportData::Archived { .. } | ImportData::Room(_) => {}
                _ if existing.contains(&owner) => outdated.extend([owner]),
                _ => {}
            }
        }
        outdated.iter().try_for_each(|user| self.store.end_sessions(user))
    }

    /// Adds the imported accounts among `members` to a shared roster group.
    fn add_group(&mut self, origin: &Origin, name: &str, members: &[String]) -> anyhow::Result<()> {
        if let Err(error) = check_name(name) {
            self.report.skip(origin, &error.to_string());
            return Ok(());
        }
        for member in members {
            let user = match address(member, "the member") {
                Ok(user) => user.into_bare(),
                Err(unusable) => {
                    self.report_unusable(origin, unusable);
                    continue;
                }
            };
            if !self.args.only.is_empty() && !self.args.only.contains(&user) {
                continue;
            }
            let entry = ImportEntry { owner: user.clone(), data: ImportData::GroupMember(name.to_owned()) };
            let reason = match self.store.ask(CheckImportMarks { entry: Box::new(entry.clone()) })? {
                Some(Imported::Known) => {
                    self.report.count(Kind::GroupMembers, false);
                    continue;
                }
                _ if !self.store.has_node() => "groups need a running server: start it and import again",
                Some(_) if !self.args.dry_run => "this member of a group has no imported account",
                _ if !self.args.dry_run && !self.store.add_to_group(name, &user)? => {
                    "a roster is too full for the members of a group: raise limits.roster_items and import again"
                }
                _ => {
                    if !self.args.dry_run {
                        self.store.import(Import { entries: vec![entry] })?;
                    }
                    self.report.count(Kind::GroupMembers, true);
                    continue;
                }
            };
            self.report.skip_of(Some(&user), origin, reason);
        }
        Ok(())
    }
}

impl Sink for Loader<'_> {
    fn record(&mut self, origin: &Origin, record: Record) -> Result<(), Stopped> {
        if self.failure.is_none() {
            self.failure = self.take(origin, record).err();
        }
        if self.failure.is_some() { Err(Stopped) } else { Ok(()) }
    }

    fn skipped(&mut self, origin: &Origin, reason: &str) {
        // With `--only`, the data of others is of no interest.
        if self.args.only.is_empty() || self.owner.is_some() {
            self.report.skip_of(None, origin, reason);
        }
    }

    fn broken(&mut self, origin: &Origin, problem: &str) {
        // The reader may be at the next owner already.
        let owner = self.report.owner.take();
        self.report.broken(origin, problem);
        self.report.owner = owner;
    }

    fn progress(&mut self, done: u64, total: u64) {
        let report = &self.report;
        self.progress.report(|| {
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
