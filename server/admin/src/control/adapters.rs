//! Translates each kind of request to an operation or a step of a bulk transfer.
//!
//! New commands use [`Request::Operation`]. The other kinds stay because older command lines send them, and older nodes know no others.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context;
use tokio::time::timeout;

use althing_check::setup;
use althing_cluster::feature::Feature;
use althing_engine::auth::devices::{self, Revoked};
use althing_engine::auth::sources::explain_login;
use althing_engine::routing::background_writes;
use althing_modules::rooms::operator as rooms;
use althing_modules::upload::copy_restored;
use althing_proto::jid::{BareJid, Jid};
use althing_services::acme;
use althing_services::backup::awaited;
use althing_services::backup::last;
use althing_services::backup::settings::Settings;
use althing_services::backup::source::read_piece;
use althing_services::backup::space::DataDisk;
use althing_storage::embedded::backup::LARGE_PART_BYTES;
use althing_storage::{GroupName, Query, RestoreRows};
use althing_transfer::ImportSettings;

use super::bans::{BanAnswer, BanRequest};
use super::gate::Gate;
use super::groups::{GroupAnswer, GroupRequest, GroupSummary, ListedMember};
use super::invitations::{InvitationAnswer, InvitationRequest};
use super::protocol::{Answer, ListedDetails, ListedSession, Request, SESSIONS_IN_PAGE, USERS};
use super::{domain_check, moving, restore};
use crate::operations::audit::Outcome::{Begun, Done, Pending, Step};
use crate::operations::sessions::{
    Announce, EndSessions, ListSessions, ReachedSessions, Session, SessionTransport,
};
use crate::operations::users::{self, PutUser, UserAction};
use crate::operations::values::{Limit, Password, Progress};
use crate::operations::{Error, groups, if_found, invitations, parse_address, server};
use crate::telemetry::LogFilter;

/// How long the answer waits for the deletion of an account. It is less than the timeout of the admin socket.
const DELETION_TIMEOUT: Duration = Duration::from_secs(28);
/// The same for `cluster init`, which converts all pending messages.
const INIT_TIMEOUT: Duration = DELETION_TIMEOUT;

pub(super) async fn answer(gate: &mut Gate<'_>, request: Request) -> anyhow::Result<Answer> {
    let progress = |Progress { waiting_for }| Answer::Progress { waiting_for };
    let done = |()| Answer::Done { changed: true };
    Ok(match request {
        // For the test harnesses. It is not in the table of operations, so the API does not offer it.
        Request::Operation { name, .. } if name == "poll_background_writes" => {
            let node = &gate.read_only().context;
            let is_done = background_writes::poll(node);
            if is_done {
                // Readers see an event or an audit record once it has its number.
                althing_services::events::flush(node).await?;
            }
            Answer::Operation { output: is_done.into() }
        }
        Request::Operation { name, .. } if name == restore::GET_PART_BYTES => {
            Answer::Operation { output: LARGE_PART_BYTES.into() }
        }
        Request::Operation { name, input } if name == restore::IS_REFUSED => {
            let head = serde_json::from_value(input.0)?;
            Answer::Operation { output: restore::is_refused(&gate.read_only().context, &head).await.into() }
        }
        Request::Operation { name, .. } if name == restore::GET_SETTINGS => {
            let settings = Settings::of(&gate.read_only().context.config());
            Answer::Operation { output: serde_json::to_value(settings)? }
        }
        Request::Operation { name, input } => {
            Answer::Operation { output: serde_json::from_slice(&gate.run_named(&name, input.0).await?.json)? }
        }

        // Older forms of operations.
        Request::RemoveMember { id } => progress(gate.run(server::RemoveNode { id }).await?),
        Request::SetReplicas { replicas } => progress(gate.run(server::SetReplicas { replicas }).await?),
        Request::Drain => progress(gate.run(server::DrainNode {}).await?),
        Request::Statistics => Answer::Statistics(gate.run(server::GetStatistics {}).await?),
        Request::TopAccounts => Answer::TopAccounts(gate.run(server::ListTopAccounts {}).await?),
        Request::Servers { domain } => Answer::Servers(gate.run(server::ListServers { domain }).await?),
        Request::UserAdd { jid, password } => {
            let (password, only) = (Some(Password(password)), Some(UserAction::Create));
            let put = PutUser { user: jid, password, only, ..PutUser::default() };
            Answer::Done { changed: gate.run(put).await?.created }
        }
        Request::UserSetPassword { jid, password } => {
            let password = Some(Password(password));
            change_user(gate, PutUser { user: jid, password, ..PutUser::default() }).await?
        }
        Request::UserSetDisabled { jid, disabled } => {
            change_user(gate, PutUser { user: jid, disabled: Some(disabled), ..PutUser::default() }).await?
        }
        Request::UserDelete { jid } => {
            let deleted = timeout(DELETION_TIMEOUT, delete_user(gate, jid.clone())).await;
            deleted.ok().with_context(|| {
                format!(
                    "the deletion of {jid} is continuing in the background; `althing user show {jid}` shows \
                     what is left"
                )
            })??
        }
        Request::UserList { after, disabled } => {
            let list = users::ListAddresses {
                only_disabled: disabled,
                after,
                limit: Limit(USERS),
                ..Default::default()
            };
            let page = gate.run(list).await?;
            Answer::Users { users: page.items, more: page.next.is_some() }
        }
        Request::UserUsage { jid } => {
            let usage = if_found(gate.run(users::GetUsage { user: jid }).await)?;
            Answer::UserUsage { usage: usage.map(|usage| usage.items).unwrap_or_default() }
        }
        Request::RevokeDevices { jid, device } => {
            let revoke = users::RevokeDevices { user: jid, device: device.map(|id| id.to_string()) };
            let users::RevokedDevices { devices, sessions, unanswered } = gate.run(revoke).await?;
            Answer::RevokedDevices(Revoked { devices, sessions, unanswered })
        }
        Request::PurgeSender { sender, domain, after } => {
            let (sender, after) = (sender.to_string(), after.map(|after| after.to_string()));
            let purged = gate.run(users::PurgePendingMessages { domain, sender, after }).await?;
            let next = purged.next.map(|next| parse_address(&next).map(Jid::into_bare)).transpose()?;
            Answer::Purged { messages: purged.messages, accounts: purged.users, next }
        }
        Request::SessionList { user, domain, after } => {
            list_sessions(gate, ListSessions { domain, user, after, limit: Limit(SESSIONS_IN_PAGE) }).await?
        }
        Request::SessionKick { jid, reason } => {
            Answer::Reached(gate.run(EndSessions::at(&jid, reason)).await?)
        }
        Request::Announce { text, user, domain } => {
            Answer::Reached(gate.run(Announce { text, domain, user }).await?)
        }
        Request::RoomChange { room, change } => gate.change_room(&room, &change).await.map(done)?,
        Request::Invitations { invitations } => {
            Answer::Invitations { invitations: Box::new(Box::pin(invitation(gate, invitations)).await?) }
        }
        Request::Group { action } => Answer::Group { result: Box::pin(group(gate, action)).await? },
        Request::Ban { action } => Answer::Ban { result: Box::pin(ban(gate, action)).await? },

        // Changes that only an operator can make.
        Request::ClusterInit => {
            let single = "this node runs as a single server: restart it with cluster.enabled = true first";
            let members = &gate.audited("init_cluster", Done).operations.members;
            let cluster = members.cluster.as_ref().context(single)?;
            let Ok(result) = timeout(INIT_TIMEOUT, cluster.init()).await else {
                // The bootstrap continues in the background.
                return Ok(Answer::Progress { waiting_for: Some("the node to convert its data".to_owned()) });
            };
            result?;
            tracing::info!("cluster bootstrapped by an operator");
            Answer::Done { changed: true }
        }
        Request::ClusterRecover { confirmed } => {
            let admin = if confirmed { gate.audited(super::recovery::NAME, Step) } else { gate.read_only() };
            Answer::Recovery(Box::pin(super::recovery::run(&admin.operations, confirmed)).await?)
        }
        Request::DatabaseTakeOver { force } => {
            let admin = gate.audited("take_over_database", Pending);
            let what = "the database to discard the previous owner's sessions";
            match admin.operations.members.database()?.take_over(&admin.context, force).await? {
                Some(changed) => Answer::Done { changed },
                None => Answer::Progress { waiting_for: Some(what.to_owned()) },
            }
        }
        Request::Reload => {
            let reloader = gate.audited("reload", Done).reloader.as_ref();
            let reloader = reloader.context("the source of the configuration is unknown")?;
            Answer::Reloaded(reloader.reload_on_thread().await?)
        }
        Request::RenewCertificates { name } => {
            let node = &gate.audited("renew_certificates", Done).context;
            Answer::Certificates(acme::report::renew(node, name.as_deref()).await?)
        }
        Request::LogFilter { filter } => {
            let admin =
                if filter.is_some() { gate.audited("set_log_filter", Done) } else { gate.read_only() };
            let log = admin.reloader.as_ref().context("this node does not control the logger")?.log();
            if let Some(filter) = filter {
                log.set(LogFilter::parse(&filter)?);
                tracing::info!(filter, "log filter changed by an operator");
            }
            Answer::LogFilter { filter: log.text() }
        }

        // Bulk transfers.
        Request::BackupBegin { id } => {
            let admin = gate.audited("backup", Done);
            // Backups of the empty store would rotate out the one that is to be restored.
            anyhow::ensure!(
                awaited::stage(&admin.context) == awaited::Stage::Serving,
                "this server is waiting for a restore, and has no data to back up yet"
            );
            let head = admin.backups.begin(&admin.context, id).await?;
            tracing::info!("backup started by an operator");
            Answer::BackupBegun { head }
        }
        Request::BackupRows { id } => {
            let admin = gate.audited("backup", Step);
            Answer::BackupRows { rows: admin.backups.next(&admin.context, id).await?.unwrap_or_default() }
        }
        Request::BackupFile { file, from } => {
            match read_piece(&gate.audited("copy_upload", Step).context, file, from).await? {
                Ok(bytes) => Answer::BackupFile { bytes },
                Err(absence) => Answer::BackupFileAbsent { absence },
            }
        }
        Request::BackupFinish => {
            last::record(&gate.audited("finish_backup", Done).context).await.map(done)?
        }
        Request::AcceptedConnections => {
            Answer::AcceptedConnections { count: gate.read_only().context.metrics.accepted_connections() }
        }
        Request::BackupDisk => Answer::BackupDisk(DataDisk::for_command(&gate.read_only().context)),
        Request::BackupReport { mut run } => {
            let node = &gate.audited("finish_backup", Step).context;
            run.node.clone_from(&node.config().node.name);
            last::record_run(node, *run).await.map(done)?
        }
        Request::RestoreBegin { id, head } => {
            let node = &gate.audited("restore", Step).context;
            Answer::Done { changed: restore::begin(node, id, &head).await? }
        }
        Request::RestoreRows { id, rows } => {
            let node = &gate.audited("restore", Step).context;
            Answer::Done { changed: moving::run(node, RestoreRows { id, rows }).await? }
        }
        Request::RestoreFile { file, from, bytes } => {
            let admin = gate.audited("copy_upload", Step);
            admin.restored_file.write(&admin.context, file, from, &bytes).await.map(done)?
        }
        Request::RestoreCopies { file } => {
            Answer::Done { changed: copy_restored(&gate.audited("copy_upload", Step).context, file).await? }
        }
        Request::RestoreFinish { id } => {
            let admin = gate.audited("restore", Done);
            admin.restored_file.abandon();
            Answer::Done { changed: restore::finish(&admin.context, id).await? }
        }
        Request::Import { command } => {
            Box::pin(moving::import(&gate.audited("import", Pending).context, &command)).await?
        }
        Request::ExportBegin { targets } => {
            gate.audited("export", Begun);
            targets.iter().for_each(|target| gate.record.name_target(target));
            Answer::Done { changed: false }
        }
        Request::StoreQuery { query } => {
            let query =
                Query::decode(&query).context("the command and the node are from different releases")?;
            let (name, success) =
                if moving::is_for_import(&query) { ("import", Step) } else { ("export", Pending) };
            moving::read(&gate.audited(name, success).context, query).await?
        }

        // Reports and diagnostics.
        Request::ClusterStatus => Answer::ClusterStatus(Box::new((gate.read_only().operations.status)())),
        Request::DatabaseCheck => {
            Answer::Database(Box::new(gate.read_only().operations.members.database()?.report().await?))
        }
        Request::Route { jid } => Answer::Route(gate.read_only().route(&jid)?),
        Request::RoomList { after } => Answer::Rooms(rooms::list(&gate.read_only().context, after).await?),
        Request::RoomShow { room } => {
            Answer::Room(Box::new(rooms::inspect(&gate.read_only().context, &room).await?))
        }
        Request::UserDetails { jids } => {
            let admin = gate.read_only();
            let users = jids.iter().map(|jid| admin.account(jid)).collect::<anyhow::Result<Vec<_>>>()?;
            let sessions = |user: &BareJid| admin.context.routes.locate_account(user).len();
            let users = super::users::describe(&admin.context.storage, users, sessions).await?;
            Answer::UserDetails { users }
        }
        Request::UserDevices { jid } => {
            let user = gate.read_only().account(&jid)?;
            Answer::UserDevices { list: Box::pin(devices::list(&gate.read_only().context, &user)).await? }
        }
        Request::Certificates => Answer::Certificates(acme::report::report(&gate.read_only().context).await),
        Request::DomainCheck { domain, from, part } => {
            let check = domain_check::run(&gate.read_only().context, &domain, from.as_deref(), part);
            Answer::DomainCheck { steps: Box::pin(check).await? }
        }
        Request::CheckLogin { jid, password } => {
            let (node, user) = (&gate.read_only().context, gate.read_only().account(&jid)?);
            Answer::LoginCheck { steps: Box::pin(explain_login(node, &user, password)).await? }
        }
        Request::Setup => Answer::Setup(Box::new(setup::describe(&gate.read_only().context))),
        Request::UploadCheck => {
            let admin = gate.read_only();
            let domains = admin.context.config().xmpp.domains.clone();
            let checks = domains.into_iter().map(|domain| admin.upload_check(domain));
            Answer::UploadChecks { domains: futures_util::future::join_all(checks).await }
        }
        Request::ImportSettings => {
            Answer::ImportSettings(Box::new(ImportSettings::of_node(&gate.read_only().context)))
        }
    })
}

/// Changes an account. The answer says whether it exists.
async fn change_user(gate: &Gate<'_>, put: PutUser) -> Result<Answer, Error> {
    let put = PutUser { only: Some(UserAction::Change), ..put };
    Ok(Answer::Done { changed: if_found(gate.run(put).await)?.is_some() })
}

/// Deletes an account, however long this takes.
pub(super) async fn delete_user(gate: &Gate<'_>, user: String) -> anyhow::Result<Answer> {
    Ok(Answer::Done { changed: gate.run(users::DeleteUser { user }).await?.changed })
}

/// Returns one page of the session list.
async fn list_sessions(gate: &Gate<'_>, list: ListSessions) -> Result<Answer, Error> {
    let page = gate.run(list).await?;
    let sessions: Vec<_> = page.items.into_iter().map(listed).collect();
    let nodes = |has_details: bool| -> BTreeSet<_> {
        sessions.iter().filter(|it| it.details.is_some() == has_details).map(|it| it.node.clone()).collect()
    };
    // A single session has no details if it has just ended.
    let silent = nodes(false).difference(&nodes(true)).cloned().collect();
    Ok(Answer::Sessions { sessions, more: page.next.is_some(), silent })
}

fn listed(session: Session) -> ListedSession {
    let transport = session.transport.map(|transport| match transport {
        SessionTransport::Tcp => "tcp",
        SessionTransport::Websocket => "websocket",
        SessionTransport::Bosh => "bosh",
    });
    let details = session.since.zip(session.detached).map(|(since, detached)| ListedDetails {
        since: since.0.to_xep0082(),
        detached,
        address: session.ip,
        transport: transport.map(str::to_owned),
        tls: session.tls,
    });
    let jid = format!("{}/{}", session.user, session.resource);
    ListedSession { jid, node: session.node, priority: session.priority, details }
}

async fn ban(gate: &Gate<'_>, request: BanRequest) -> Result<BanAnswer, Error> {
    Ok(match request {
        BanRequest::Add { network, duration_s, reason } => {
            let added = gate.run(server::AddBan { network, duration_s, reason }).await?;
            let server::AddedBan { ban, sessions, unanswered } = added;
            BanAnswer::Added { ban, reached: ReachedSessions { sessions, unanswered } }
        }
        BanRequest::Remove { network } => {
            let server::RemovedBan { network, unanswered } = gate.run(server::RemoveBan { network }).await?;
            BanAnswer::Removed { network, unanswered }
        }
        BanRequest::List => {
            let all = server::ListBans { after: None, limit: Limit(althing_storage::MAX_BANS) };
            BanAnswer::Bans { bans: gate.run(all).await?.items }
        }
    })
}

async fn group(gate: &Gate<'_>, request: GroupRequest) -> Result<GroupAnswer, Error> {
    let split = |key: String| {
        let group = GroupName::from_key(&key);
        (group.name.to_owned(), group.domain.map(str::to_owned))
    };
    Ok(match request {
        GroupRequest::Create { group } => {
            let (group, domain) = split(group);
            GroupAnswer::Done { changed: gate.run(groups::CreateGroup { group, domain }).await?.changed }
        }
        GroupRequest::Delete { group } => {
            let (group, domain) = split(group);
            let progress = gate.run(groups::DeleteGroup { group, domain }).await?;
            GroupAnswer::Done { changed: progress.waiting_for.is_none() }
        }
        GroupRequest::SetMember { group, jid, is_member: true } => {
            let (group, domain) = split(group);
            let added = gate.run(groups::AddGroupMember { group, domain, user: jid }).await?;
            GroupAnswer::Member { changed: added.changed, skipped: added.skipped }
        }
        GroupRequest::SetMember { group, jid, is_member: false } => {
            let (group, domain) = split(group);
            let removed = gate.run(groups::RemoveGroupMember { group, domain, user: jid }).await?;
            GroupAnswer::Member { changed: removed.changed, skipped: 0 }
        }
        GroupRequest::List { after } => {
            let page = gate.run(groups::ListGroups { domain: None, after, limit: Limit(Limit::MAX) }).await?;
            let groups = page.items.into_iter().map(|item| GroupSummary {
                name: item.group,
                domain: item.domain,
                members: item.members,
            });
            GroupAnswer::Groups { groups: groups.collect(), more: page.next.is_some() }
        }
        GroupRequest::Show { group } => {
            let (group, domain) = split(group);
            let members = gate.run(groups::GetGroup { group, domain }).await?.members.into_iter();
            let members = members.map(|member| ListedMember { jid: member.user, state: member.state });
            GroupAnswer::Members { members: members.collect() }
        }
    })
}

async fn invitation(gate: &Gate<'_>, request: InvitationRequest) -> Result<InvitationAnswer, Error> {
    Ok(match request {
        InvitationRequest::Create(create) => {
            let create = invitations::CreateInvitation { admin_contact: Some(false), ..create };
            InvitationAnswer::Created(gate.run(create).await?)
        }
        InvitationRequest::List { after } => {
            let after = after.as_ref().map(invitations::cursor_of);
            let list = invitations::ListInvitations { domain: None, after, limit: Limit(Limit::MAX) };
            let page = gate.run(list).await?;
            let next = page.next.as_deref().map(invitations::parse_cursor).transpose()?;
            InvitationAnswer::Page { invitations: page.items, next }
        }
        InvitationRequest::Revoke { id } => {
            InvitationAnswer::Revoked(gate.run(invitations::RevokeInvitation { id, domain: None }).await?)
        }
    })
}
