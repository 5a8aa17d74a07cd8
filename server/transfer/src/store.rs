//! Typed queries and actions with several steps, on top of a [`Server`].

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use althing_base::runtime::clock;
use althing_modules::rooms::export::ExportedSettings;
use althing_modules::rooms::operator::{Membership, Mute};
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{
    AccountId, Asked, Bindings, DiskFile, ExtendedImport, FindPerson, GetAccess, GetDeactivation,
    GetGroupReports, GroupReport, IN_BUCKET, Imported, IsGroupVisible, ListDeletions, ListPlugins,
    ListUploadsOf, Paged, PluginHead, Provisioned, Provisioning, ReadRoomRows, RoomPart, UpdateImport,
    Upload, UploadId,
};
use althing_upload::Absence;

use crate::observer::{Observer, Progress};
use crate::server::{Action, Server};
use crate::settings::ImportSettings;

/// How long an import waits for the deletion of an account, and how often it checks.
const DELETION_TIMEOUT: Duration = Duration::from_mins(2);
const DELETION_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// This is shorter than the time after which a node closes an idle connection.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_mins(1);

/// The stored keys of `plugin.store` begin with this.
pub(super) const PLUGIN_KEY_PREFIX: &str = "v";

/// Distinguishes the successive holders of an address.
#[derive(PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Holder {
    pub(super) id: AccountId,
    /// The time of creation, for an account without an id.
    created: Option<Timestamp>,
}

/// The server of one transfer, and its observer.
pub struct Store {
    pub(super) server: Box<dyn Server>,
    /// The settings of the server.
    pub settings: ImportSettings,
    pub(super) observer: Observer,
    kept_alive_at: Instant,
    /// The plug-ins whose values are transferred. If it is not set, all are read when they are needed.
    pub(super) plugins: Option<Vec<PluginHead>>,
}

impl Store {
    /// Begins a transfer. Fails if the server does not respond.
    pub fn new(mut server: Box<dyn Server>, observer: Observer) -> anyhow::Result<Self> {
        Ok(Store {
            settings: server.settings()?,
            server,
            observer,
            kept_alive_at: Instant::now(),
            plugins: None,
        })
    }

    pub(super) fn note(&self, line: impl ToString) {
        (self.observer.on_note)(line.to_string());
    }

    pub(super) fn begin_step(&self) -> Progress {
        (self.observer.on_step)()
    }

    /// Answers a query.
    pub(super) fn ask<Q: Asked>(&mut self, question: Q) -> anyhow::Result<Q::Answer> {
        Q::answer(self.server.ask(question.into())?).context("the store's response does not match the query")
    }

    /// All rows of a query that is answered page by page.
    pub(super) fn list<Q: Paged>(&mut self, question: Q) -> anyhow::Result<Vec<Q::Row>> {
        let mut rows = Vec::new();
        loop {
            let page = self.ask(question.clone().after(rows.last(), u64::MAX))?;
            let is_last = !page.more || page.rows.is_empty();
            rows.extend(page.rows);
            if is_last {
                return Ok(rows);
            }
        }
    }

    /// The holder of an address; `None` if it has no account.
    pub(super) fn holder(&mut self, user: &BareJid) -> anyhow::Result<Option<Holder>> {
        Ok(self.ask(GetAccess { user: user.clone() })?.map(|access| {
            let id = access.identity.id;
            Holder { id, created: (id.0 == 0).then_some(access.account.created) }
        }))
    }

    /// SCIM's hold and groups. Claimed groups are left out, like the grant that keeps them current.
    pub(super) fn provisioned(&mut self, user: &BareJid) -> anyhow::Result<Provisioned> {
        let groups = match self.ask(GetGroupReports { user: user.clone() })?.provisioned {
            GroupReport::Listed(groups) => Some(groups),
            GroupReport::Unknown | GroupReport::Silent => None,
        };
        Ok(Provisioned { deactivated: self.ask(GetDeactivation { user: user.clone() })?, groups })
    }

    pub(super) fn plugins(&mut self) -> anyhow::Result<&[PluginHead]> {
        if self.plugins.is_none() {
            self.plugins = Some(self.ask(ListPlugins)?);
        }
        Ok(self.plugins.get_or_insert_default())
    }

    /// Whether non-members see a group.
    pub(super) fn is_group_visible(&mut self, key: &str) -> anyhow::Result<bool> {
        self.ask(IsGroupVisible { name: key.to_owned() })
    }

    /// The account other than `user` that the person in `bindings` has here.
    pub(super) fn other_account(
        &mut self,
        user: &BareJid,
        bindings: &Bindings,
    ) -> anyhow::Result<Option<BareJid>> {
        let aliases = bindings.provisioning.iter().flat_map(Provisioning::aliases);
        for person in bindings.oidc.iter().map(|binding| binding.person.clone()).chain(aliases) {
            let found = self.ask(FindPerson { domain: user.domain().as_str().to_owned(), person })?;
            if found.as_ref().is_some_and(|found| found != user) {
                return Ok(found);
            }
        }
        Ok(None)
    }

    /// The uploaded files of a user that have not expired.
    pub(super) fn uploads_of(&mut self, user: &BareJid) -> anyhow::Result<Vec<(UploadId, Upload)>> {
        let mut after = None;
        let mut uploads = Vec::new();
        loop {
            uploads.extend(self.next_uploads(user, &mut after)?);
            if after.is_none() {
                return Ok(uploads);
            }
        }
    }

    /// One page of them. Advances `after`, which is `None` before the first page and after the last.
    pub(super) fn next_uploads(
        &mut self,
        user: &BareJid,
        after: &mut Option<UploadId>,
    ) -> anyhow::Result<Vec<(UploadId, Upload)>> {
        let mut page = self.ask(ListUploadsOf { user: user.clone(), after: *after })?;
        let now = clock::now();
        *after = if page.more { page.rows.last().map(|(id, _)| *id) } else { None };
        page.rows.retain(|(_, upload)| upload.size > 0 && upload.expires.is_none_or(|expires| expires > now));
        Ok(page.rows)
    }

    /// Passes the pieces of an uploaded file to `take`. Returns the reason if the content is incomplete.
    pub(super) fn read_file(
        &mut self,
        id: UploadId,
        upload: &Upload,
        take: &mut dyn FnMut(Bytes) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<&'static str>> {
        if upload.node == IN_BUCKET {
            return Ok(Some("it is in the bucket: copy it from there"));
        }
        let file = DiskFile { id, size: upload.size };
        let mut from = 0;
        while from < file.size {
            let bytes = match self.server.read_file(file, from)? {
                Ok(bytes) => bytes,
                Err(Absence::Deleted) => return Ok(Some("it was deleted meanwhile")),
                Err(Absence::Lost) => return Ok(Some("no node has it")),
                Err(Absence::Unreachable) => return Ok(Some("no node that is up can read it")),
            };
            from += bytes.len() as u64;
            take(bytes)?;
        }
        Ok(None)
    }

    /// The settings of a room without its password; `None` if it does not exist or is being destroyed.
    pub(super) fn room_settings(&mut self, room: &BareJid) -> anyhow::Result<Option<ExportedSettings>> {
        let row = self.list(ReadRoomRows::new(room, RoomPart::Settings))?.pop();
        Ok(row.map(|row| ExportedSettings::read(&row.value, false)).transpose()?.flatten())
    }

    /// The affiliations of a room, including bans.
    pub(super) fn room_members(&mut self, room: &BareJid) -> anyhow::Result<Vec<Membership>> {
        let rows = self.list(ReadRoomRows::new(room, RoomPart::Affiliations))?;
        rows.iter().map(|row| Ok(Membership::from_row(&row.value)?)).collect()
    }

    /// The mutes of a room that are in effect.
    pub(super) fn room_mutes(&mut self, room: &BareJid) -> anyhow::Result<Vec<Mute>> {
        if !self.server.has_lasting_voice()? {
            return Ok(Vec::new());
        }
        let rows = self.list(ReadRoomRows::new(room, RoomPart::Mutes))?;
        let mut mutes = rows.iter().map(|row| Mute::from_row(&row.value)).collect::<Result<Vec<_>, _>>()?;
        mutes.retain(|mute| mute.is_in_effect(clock::now()));
        Ok(mutes)
    }

    /// Waits while the account is being deleted, because the deletion would remove imported data too.
    pub(super) fn wait_for_deletion(&mut self, user: &BareJid) -> anyhow::Result<()> {
        let began = Instant::now();
        let mut progress = self.begin_step();
        while self.server.has_node() && self.ask(ListDeletions)?.contains(user) {
            ensure!(began.elapsed() < DELETION_TIMEOUT, "{user} is still being deleted: try again later");
            progress(&|| format!("waiting until {user} is deleted"));
            std::thread::sleep(DELETION_POLL_INTERVAL);
        }
        Ok(())
    }

    /// Keeps the connection open during long work that sends no requests.
    pub(super) fn keep_alive(&mut self) -> anyhow::Result<()> {
        if self.server.has_node() && self.kept_alive_at.elapsed() >= KEEP_ALIVE_INTERVAL {
            self.kept_alive_at = Instant::now();
            self.server.settings()?;
        }
        Ok(())
    }

    /// Stores a batch.
    pub(super) fn import(&mut self, import: UpdateImport) -> anyhow::Result<Vec<Imported>> {
        let batch = if import.is_extended() { ExtendedImport { import }.into() } else { import.into() };
        self.server.import(batch)
    }

    /// Ends the sessions of a user, which have read roster and block list when they began.
    pub(super) fn end_sessions(&mut self, user: &BareJid) -> anyhow::Result<()> {
        if self.server.has_node() {
            let reason = "your data was imported from the previous server: please reconnect";
            self.server.perform(Action::EndSessions { user, reason })?;
        }
        Ok(())
    }

    /// Adds a user to a shared roster group, which is created if necessary. Returns the reason if not all members are contacts of
    /// the user now.
    pub(super) fn add_to_group(&mut self, group: &str, user: &BareJid) -> anyhow::Result<Option<String>> {
        self.server.perform(Action::CreateGroup(group))?;
        Ok(match self.server.perform(Action::SetMember { group, user, is_member: true }) {
            Ok(true) => None,
            Ok(false) => Some(
                "a roster is too full for the members of a group: raise limits.roster_items and import again"
                    .to_owned(),
            ),
            // The group may be full. If the node has failed, so does the next request.
            Err(error) => Some(format!("the member was not added to a group: {error}")),
        })
    }

    /// Writes a piece of an uploaded file. After the last one, it returns when a majority of the replicas has the file.
    pub(super) fn write_file(&mut self, file: DiskFile, from: u64, piece: Vec<u8>) -> anyhow::Result<()> {
        let is_last = from + piece.len() as u64 == file.size;
        self.server.perform(Action::WriteFile { file, from, bytes: piece.into() })?;
        while is_last && !self.server.perform(Action::ReplicateFile(file))? {}
        Ok(())
    }
}
