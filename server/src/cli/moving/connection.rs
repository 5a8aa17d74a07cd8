//! Translates the calls of a transfer to requests for the admin socket, or for the store of a single server that is not running.

use anyhow::bail;
use bytes::Bytes;
use serde_json::json;

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::operations::contacts::PutContact;
use althing_admin::operations::domains::{GetDomainSettings, PutDomain, PutDomainSettings};
use althing_admin::operations::groups::{CreateGroup, SetGroupVisibility};
use althing_admin::operations::rooms::subscribers::{AddRoomSubscribers, RoomSubscriber};
use althing_admin::operations::sessions::EndSessions;
use althing_base::config::OwnSettings;
use althing_modules::rooms::subscriptions::Subscriber;
use althing_proto::jid::BareJid;
use althing_storage::{self as storage, Command, DiskFile, GroupName, Imported, Query};
use althing_transfer::{Action, ImportSettings, Observer, Server, Store};
use althing_upload::Absence;

use crate::cli::OTHER_ANSWER;
use crate::cli::account_access::AccountSource;
use crate::cli::backup::{Progress, note};
use crate::cli::connection::Connection;
use crate::cli::group::set_member;

/// Prints the notes and the progress of a transfer.
pub(super) const STANDARD_ERROR: Observer = Observer {
    on_note: note,
    on_step: || {
        let mut progress = Progress::default();
        Box::new(move |text| progress.report(text))
    },
};

/// The store that `connection` gives access to.
pub(super) fn open(connection: Connection) -> anyhow::Result<Store> {
    Store::new(Box::new(connection), STANDARD_ERROR)
}

impl Server for Connection {
    fn settings(&mut self) -> anyhow::Result<ImportSettings> {
        if let AccountSource::Store(accounts) = &self.access.source {
            return Ok(ImportSettings::of(&accounts.config));
        }
        expect_answer!(Answer::ImportSettings(found) = Connection::ask(self, Request::ImportSettings)?);
        Ok(*found)
    }

    fn ask(&mut self, query: Query) -> anyhow::Result<storage::Answer> {
        let request = Request::StoreQuery { query: query.encode()? };
        expect_answer!(Answer::StoreAnswer { bytes } = Connection::ask(self, request)?);
        Ok(storage::Answer::decode(&bytes)?)
    }

    fn has_deleted_names(&mut self) -> anyhow::Result<bool> {
        // A node of 0.9.0 lacks this query, and reports that only as text.
        // Any other error must stop an export.
        const TOO_OLD: [&str; 2] = ["from different releases", "running an older release"];
        match Server::ask(self, storage::GetHistoryAtDeletion { user: BareJid::new("invalid")? }.into()) {
            Err(error) if TOO_OLD.iter().any(|text| format!("{error:#}").contains(text)) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    fn has_node(&self) -> bool {
        self.access.is_running()
    }

    fn own_settings(&mut self, domain: &str) -> anyhow::Result<OwnSettings> {
        if let AccountSource::Store(accounts) = &self.access.source {
            return Ok(accounts.config.stored_settings().get(domain).cloned().unwrap_or_default());
        }
        let found = self.run(&GetDomainSettings { domain: domain.to_owned() })?;
        Ok(found.settings.into_iter().filter_map(|it| Some((it.name, it.own_value?))).collect())
    }

    fn read_file(&mut self, file: DiskFile, from: u64) -> anyhow::Result<Result<Bytes, Absence>> {
        match Connection::ask(self, Request::BackupFile { file, from })? {
            Answer::BackupFile { bytes } if !bytes.is_empty() => Ok(Ok(bytes)),
            Answer::BackupFileAbsent { absence } => Ok(Err(absence)),
            _ => bail!(OTHER_ANSWER),
        }
    }

    fn import(&mut self, batch: Command) -> anyhow::Result<Vec<Imported>> {
        let request = Request::Import { command: batch.encode()? };
        expect_answer!(Answer::Imported { outcomes } = Connection::ask(self, request)?);
        Ok(outcomes)
    }

    fn perform(&mut self, action: Action<'_>) -> anyhow::Result<bool> {
        let is_replication = matches!(action, Action::ReplicateFile(_));
        let request = match action {
            Action::BeginExport { targets } => Request::ExportBegin { targets },
            Action::AddDomain { name, host } => Request::operation::<PutDomain>(json!({
                "domain": name,
                "rooms": host.rooms,
                "pubsub": host.pubsub,
                "upload": host.upload,
                "admins": host.admins,
                "retention_days": host.retention_days,
                "isolated": host.is_isolated,
            })),
            Action::SetOwnSettings { domain, values } => {
                let change = PutDomainSettings::from_text(domain, values, Vec::new())?;
                Request::operation::<PutDomainSettings>(serde_json::to_value(change)?)
            }
            Action::SetSubscription { user, contact, to, is_one_sided } => {
                Request::operation::<PutContact>(json!({
                    "user": user.as_str(),
                    "contact": contact.as_str(),
                    "subscription": to.as_str(),
                    "one_sided": is_one_sided,
                }))
            }
            Action::EndSessions { user, reason } => {
                Request::operation::<EndSessions>(json!({"user": user.as_str(), "reason": reason}))
            }
            Action::CreateGroup(key) => {
                let group = GroupName::from_key(key);
                Request::operation::<CreateGroup>(json!({"group": group.name, "domain": group.domain}))
            }
            Action::MakeVisible(group) => Request::operation::<SetGroupVisibility>(
                json!({ "group": group.name, "domain": group.domain, "visible": true }),
            ),
            Action::SetMember { group, user, is_member } => {
                let member = set_member(self, GroupName::from_key(group), user.to_string(), is_member)?;
                return Ok(member.skipped == 0);
            }
            Action::ChangeRoom { room, change } => Request::RoomChange { room: room.clone(), change },
            Action::WriteFile { file, from, bytes } => Request::RestoreFile { file, from, bytes },
            Action::ReplicateFile(file) => Request::RestoreCopies { file },
        };

        Ok(match Connection::ask(self, request)? {
            Answer::Done { changed } if is_replication => changed,
            _ => true,
        })
    }

    fn subscribe(&mut self, room: &BareJid, subscriber: Subscriber) -> anyhow::Result<()> {
        let input = json!({ "room": room.as_str(), "subscribers": [RoomSubscriber::from(subscriber)] });
        Connection::ask(self, Request::operation::<AddRoomSubscribers>(input)).map(drop)
    }

    fn close(self: Box<Self>) -> anyhow::Result<()> {
        Connection::close(*self)
    }
}
