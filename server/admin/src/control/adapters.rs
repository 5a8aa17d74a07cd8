//! Translates each kind of request to an operation or a step of a bulk transfer.

use std::time::Duration;

use anyhow::Context;
use tokio::time::timeout;

use althing_check::setup;
use althing_engine::auth::devices;
use althing_engine::auth::sources::explain_login;
use althing_engine::routing::background_writes;
use althing_modules::rooms::operator as rooms;
use althing_proto::jid::BareJid;
use althing_services::acme;
use althing_services::backup::awaited;
use althing_services::backup::last;
use althing_services::backup::settings::Settings;
use althing_services::backup::source::read_piece;
use althing_services::backup::space::DataDisk;
use althing_storage::embedded::backup::LARGE_PART_BYTES;
use althing_storage::{Query, RestoreRows};
use althing_transfer::ImportSettings;
use althing_upload::copy_restored;

use super::gate::Gate;
use super::protocol::{Answer, Request};
use super::{domain_check, moving, restore};
use crate::operations::audit::Outcome::{Begun, Done, Pending, Step};
use crate::telemetry::LogFilter;

/// How long the answer waits for `cluster init`, which converts all pending messages. It is less than the timeout of the admin socket.
const INIT_TIMEOUT: Duration = Duration::from_secs(28);

pub(super) async fn answer(gate: &mut Gate<'_>, request: Request) -> anyhow::Result<Answer> {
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

        // Changes that only an operator can make.
        Request::RoomChange { room, change } => gate.change_room(&room, &change).await.map(done)?,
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
            Answer::Reloaded(reloader.reload().await?)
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
            let node = &gate.read_only().context;
            let user = gate.read_only().account(&jid)?;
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
