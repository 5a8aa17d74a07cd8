//! The requests of `althing import` and `althing export`. These commands convert the data themselves, and the node passes their
//! queries and changes to its store.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use althing_engine::auth::life_cycle;
use althing_engine::core::context::NodeContext;
use althing_engine::core::store_retry::retry;
use althing_modules::rooms;
use althing_services::missing_keys;
use althing_storage::{
    Change, Command, DropUploads, ExtendedAction, GetUploads, ImportAction, ImportData, Imported, LifeCycle,
    Query, UpdateImport,
};

use super::protocol::Answer;

/// How long a change is repeated if the store does not accept it. This is shorter than the socket's timeout for a request.
pub const RETRY_PERIOD: Duration = Duration::from_secs(15);

fn check_version(node: &NodeContext, since: u16) -> anyhow::Result<()> {
    ensure!(
        node.storage.engine.has_version(since),
        "the cluster has a node running an older release: upgrade all nodes first; `althing cluster status` \
         lists them"
    );
    Ok(())
}

/// Whether an import asks this query. Any other one belongs to an export, which older command lines do not announce.
pub(super) fn is_for_import(query: &Query) -> bool {
    matches!(
        query,
        Query::CheckImportMarks(_)
            | Query::CheckPeer(_)
            | Query::FindPerson(_)
            | Query::GetAccess(_)
            | Query::GetAccount(_)
            | Query::GetAddedNodeOptions(_)
            | Query::GetBindings(_)
            | Query::GetEntryLink(_)
            | Query::GetErasure(_)
            | Query::GetGroupMembers(_)
            | Query::GetHistoryAtDeletion(_)
            | Query::GetImportState(_)
            | Query::GetPluginValue(_)
            | Query::GetRoomTombstone(_)
            | Query::GetUploads(_)
            | Query::HaveIdsAgreed(_)
            | Query::IsGroupVisible(_)
            | Query::ListAccounts(_)
            | Query::ListDeletions(_)
            | Query::ListDirectoryGroups(_)
            | Query::ListImportMarks(_)
            | Query::ListPlugins(_)
            | Query::ListStoredDomains(_)
            | Query::LoadUngroupedRoster(_)
            | Query::ReadRoomRows(_)
            | Query::SummarizeAccounts(_)
    )
}

/// Answers a query of the store.
pub(super) async fn read(node: &NodeContext, query: Query) -> anyhow::Result<Answer> {
    check_version(node, query.since())?;
    Ok(Answer::StoreAnswer { bytes: node.storage.backend.ask(query).await?.encode()? })
}

/// Makes a change. It can be repeated, even if its result is unknown.
pub(super) async fn run<C: Change + Clone>(node: &NodeContext, change: C) -> anyhow::Result<C::Outcome> {
    Ok(retry(RETRY_PERIOD, || node.storage.run(change.clone())).await?)
}

/// Frees the ids of the imported files. Those of a deleted account's files stay occupied until the next cleanup.
async fn free_file_ids(node: &NodeContext, import: &UpdateImport) -> anyhow::Result<()> {
    for update in &import.updates {
        if let ImportAction::File { id, .. } = &update.action
            && node.storage.ask(GetUploads { ids: vec![*id] }).await?.iter().all(Option::is_none)
        {
            run(node, DropUploads { ids: vec![*id] }).await?;
        }
    }
    Ok(())
}

/// Makes an encoded [`UpdateImport`], or another change that belongs to an import.
pub(super) async fn import(node: &Arc<NodeContext>, command: &[u8]) -> anyhow::Result<Answer> {
    let command = Command::decode(command).context("the command and the node are from different releases")?;
    check_version(node, command.since())?;

    let offered = node.stream_config();
    let (outcomes, steps): (_, Vec<_>) = match command {
        Command::UpdateImport(import) => {
            free_file_ids(node, &import).await?;
            let outcomes = run(node, import.clone()).await?;
            (outcomes, import.updates.into_iter().map(|update| (update.owner, update.action)).collect())
        }
        Command::ExtendedImport(extended) => {
            free_file_ids(node, &extended.import).await?;
            let outcomes = run(node, extended.clone()).await?;
            (
                outcomes,
                extended.import.updates.into_iter().map(|update| (update.owner, update.action)).collect(),
            )
        }
        Command::SwapPluginValue(change) if change.owner.user.is_some() => {
            let outcome = if run(node, change).await? { Imported::Added } else { Imported::Known };
            (vec![outcome], Vec::new())
        }
        Command::ImportProvisioned(change) => (run(node, change).await?, Vec::new()),
        Command::ImportNodeOptions(change) => (run(node, change).await?, Vec::new()),
        Command::ImportBindings(change) => (run(node, change).await?, Vec::new()),
        Command::SetPastDeletion(change) => {
            run(node, change).await?;
            (Vec::new(), Vec::new())
        }
        _ => bail!("the change is not an import"),
    };

    let mut disabled = Vec::new();
    let mut has_keys = false;
    let mut changed_rooms = Vec::new();
    for ((owner, action), _) in
        steps.iter().zip(&outcomes).filter(|(_, outcome)| **outcome == Imported::Added)
    {
        match action {
            ImportAction::Put(ImportData::Account { .. })
            | ImportAction::Extended(ExtendedAction::Account { .. }) => {
                tracing::info!(jid = %owner, "account imported by an operator")
            }
            ImportAction::Put(ImportData::Keys(_)) => has_keys = true,
            ImportAction::Put(ImportData::Standing { disabled: Some(_), .. }) => disabled.push(owner.clone()),
            // The command ends the changes of a room with an empty one.
            ImportAction::RoomRows(changes) if changes.is_empty() => changed_rooms.push(owner.clone()),
            _ => {}
        }
    }
    for user in &disabled {
        life_cycle::announce(node, user, LifeCycle::Disabled, None).await?;
    }
    rooms::refresh(node, &changed_rooms).await;
    if has_keys {
        missing_keys::refresh(node).await?;
        // An import has many steps, and few of them change the mechanisms.
        if node.stream_config().missing_keys != offered.missing_keys {
            missing_keys::TABLE.reload_everywhere(node).await;
        }
    }
    Ok(Answer::Imported { outcomes })
}
