//! The interface to the server whose data is imported or exported.

use anyhow::bail;
use bytes::Bytes;
use tokio::runtime::Handle;

use althing_base::config::OwnSettings;
use althing_cluster::feature::Feature;
use althing_modules::rooms::operator::Change;
use althing_modules::rooms::subscriptions::Subscriber;
use althing_proto::jid::BareJid;
use althing_proto::roster::Subscription;
use althing_storage::{Answer, Command, DiskFile, Imported, Query, Storage, StorageError};
use althing_upload::Absence;

use crate::settings::{HostSettings, ImportSettings};

const ONLY_QUERIES: &str = "this store is open only for queries";

/// A server or its store. The methods block, since the readers are not asynchronous. Exporting accounts needs only the first two.
pub trait Server {
    /// Its current settings.
    fn settings(&mut self) -> anyhow::Result<ImportSettings>;

    /// Answers a query of the store.
    fn ask(&mut self, query: Query) -> anyhow::Result<Answer>;

    /// Whether a running node performs the actions. Groups, files and new domains need one.
    fn has_node(&self) -> bool {
        false
    }

    /// Whether all nodes can forget the deletion of an account.
    fn has_deleted_names(&mut self) -> anyhow::Result<bool> {
        Ok(true)
    }

    /// Whether all nodes know mutes and read-only rooms. These came with the same protocol version.
    fn has_lasting_voice(&mut self) -> anyhow::Result<bool> {
        self.has_deleted_names()
    }

    /// The values that a domain has instead of the server's settings.
    fn own_settings(&mut self, _domain: &str) -> anyhow::Result<OwnSettings> {
        bail!(ONLY_QUERIES)
    }

    /// Reads at least one byte of an uploaded file, from a position.
    fn read_file(&mut self, _file: DiskFile, _from: u64) -> anyhow::Result<Result<Bytes, Absence>> {
        bail!(ONLY_QUERIES)
    }

    /// Stores a batch of an import.
    fn import(&mut self, _batch: Command) -> anyhow::Result<Vec<Imported>> {
        bail!(ONLY_QUERIES)
    }

    /// Performs an action. Returns `false` if it is incomplete, as its variant describes.
    fn perform(&mut self, _action: Action<'_>) -> anyhow::Result<bool> {
        bail!(ONLY_QUERIES)
    }

    /// Subscribes a user to a room (MucSub).
    fn subscribe(&mut self, _room: &BareJid, _subscriber: Subscriber) -> anyhow::Result<()> {
        bail!(ONLY_QUERIES)
    }

    /// Writes all changes to the disk and closes the store, if it was opened for this transfer.
    fn close(self: Box<Self>) -> anyhow::Result<()> {
        Ok(())
    }
}

/// A change that involves more than the store.
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum Action<'a> {
    /// Records the start of an export in the audit log.
    BeginExport { targets: Vec<String> },
    /// Adds a domain.
    AddDomain { name: &'a str, host: HostSettings },
    /// Gives a domain its own values instead of the server's settings.
    SetOwnSettings { domain: &'a str, values: &'a OwnSettings },
    /// Sets a subscription in the rosters of two local users, or only in the roster of `user`, and notifies their sessions.
    SetSubscription { user: &'a BareJid, contact: &'a BareJid, to: Subscription, is_one_sided: bool },
    /// Ends the sessions of a user.
    EndSessions { user: &'a BareJid, reason: &'a str },
    /// Creates a shared roster group, unless it exists.
    CreateGroup(&'a str),
    /// Makes a group visible to non-members.
    MakeVisible(althing_storage::GroupName<'a>),
    /// Adds or removes a member of a group. Incomplete if a roster is too full for all members.
    SetMember { group: &'a str, user: &'a BareJid, is_member: bool },
    /// Changes a room.
    ChangeRoom { room: &'a BareJid, change: Change },
    /// Writes a piece of an uploaded file.
    WriteFile { file: DiskFile, from: u64, bytes: Bytes },
    /// Copies a written file to the replicas. Incomplete until a majority has it.
    ReplicateFile(DiskFile),
}

/// Reads a store that this process has open: the running node's, or an unpacked backup. Another thread must drive `runtime`.
pub(crate) struct LocalStore {
    pub(crate) storage: Storage,
    pub(crate) settings: ImportSettings,
    pub(crate) runtime: Handle,
}

impl Server for LocalStore {
    fn settings(&mut self) -> anyhow::Result<ImportSettings> {
        Ok(self.settings.clone())
    }

    fn has_lasting_voice(&mut self) -> anyhow::Result<bool> {
        Ok(self.storage.engine.supports(Feature::LastingVoice))
    }

    fn ask(&mut self, query: Query) -> anyhow::Result<Answer> {
        // A task is cancelled when the node stops. On this thread, the query's timers would panic instead.
        let backend = self.storage.backend.clone();
        let task = self.runtime.spawn(async move { backend.ask(query).await });
        Ok(self.runtime.block_on(task).unwrap_or(Err(StorageError::Closed))?)
    }
}
