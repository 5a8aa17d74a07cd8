//! Import steps that need protocol version 6: account identities, directory links, and the nodes of a pubsub service.

use super::{ImportData, UpdateImport, add_item, added, new_node, node_with, updates};
use crate::concern::prelude::*;
use crate::concern::within;
use crate::concerns::accounts::{DISABLED, create_identity};
use crate::concerns::directories::LINKS;
use crate::concerns::pubsub;
use crate::outcomes::Imported;
use crate::{
    AccountId, ChangeDirectory, ConfigureNode, DirectoryChange, EntryLink, MAX_ENTRY_ID_BYTES, PubsubItem,
    PubsubNode, PutPubsubNode, RetractItems,
};

/// An [`UpdateImport`] that may contain [`ExtendedAction`]s.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExtendedImport {
    /// The updates.
    pub import: UpdateImport,
}

impl Apply for ExtendedImport {
    type Outcome = Vec<Imported>;

    fn check(&self) -> Result<(), StorageError> {
        self.import.check_sizes()
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<Vec<Imported>, Refusal> {
        self.import.apply(rows)
    }
}

/// The facts that tell an account from other holders of its name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedIdentity {
    /// Its id. `None` keeps the id of an existing account.
    pub id: Option<AccountId>,
    /// The link to its directory entry.
    pub link: Option<EntryLink>,
}

/// The steps that only an [`ExtendedImport`] can have. New cases are added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each variant describes its fields")]
pub enum ExtendedAction {
    /// [`ImportData::Account`] and its identity in one step, so that no other directory entry can claim the account in between.
    Account { now: Timestamp, merges: bool, recreates: bool, identity: ImportedIdentity },
    /// Adds data, and replaces a vCard or PEP node that no import has brought. It is meant for profiles from a directory.
    Overwrite(ImportData),
    /// A node, item or subscription of a pubsub service. A node with another creator is never changed. There are no marks, because
    /// they would outlast the node and the accounts that they name.
    ServiceNode { creator: Option<BareJid>, data: ImportData },
    /// Records that the directory of the owner, a domain, fills the roster group with this key.
    DirectoryGroup(String),
}

impl ExtendedAction {
    pub(super) fn check(&self, owner: &BareJid) -> Result<(), StorageError> {
        match self {
            ExtendedAction::Account { identity, .. } => {
                within("key", identity.link.as_ref().map_or(0, |link| link.entry.len()), MAX_ENTRY_ID_BYTES)
            }
            ExtendedAction::Overwrite(data) | ExtendedAction::ServiceNode { data, .. } => data.check(owner),
            ExtendedAction::DirectoryGroup(key) => fill_group(owner, key.clone()).check(),
        }
    }

    pub(super) fn apply(
        self,
        rows: &mut Tx<'_, '_>,
        owner: BareJid,
        source: u64,
    ) -> Result<Imported, Refusal> {
        match self {
            ExtendedAction::Account { now, merges, recreates, identity } => {
                let result =
                    add_account(rows, &owner, ImportData::Account { now, merges, recreates }, identity.link)?;
                if result != Imported::Conflict
                    && let Some(id) = identity.id
                {
                    create_identity(rows, &owner, id, now)?;
                }
                Ok(result)
            }
            ExtendedAction::Overwrite(data) => updates::put(rows, owner, data, source, true),
            ExtendedAction::ServiceNode { creator, data } => add_to_service(rows, owner, creator, data),
            ExtendedAction::DirectoryGroup(key) => {
                fill_group(&owner, key).apply(rows).map(|_| Imported::Added)
            }
        }
    }
}

fn fill_group(domain: &BareJid, name: String) -> ChangeDirectory {
    let change = DirectoryChange::Group { name, is_filled: true };
    ChangeDirectory { domain: domain.domain().as_str().to_owned(), change }
}

fn add_account(
    rows: &mut Tx<'_, '_>,
    user: &BareJid,
    account: ImportData,
    link: Option<EntryLink>,
) -> Result<Imported, Refusal> {
    let stored: Option<EntryLink> = rows.read(&LINKS.of(user))?;
    let disabled: Option<Timestamp> = rows.read(&DISABLED.of(user))?;
    if link.as_ref().zip(stored.as_ref()).is_some_and(|(link, stored)| link.excludes(&stored.entry)) {
        return Ok(Imported::Conflict);
    }

    let result = account.add(rows, user.clone())?;
    if result != Imported::Conflict
        && let Some(mut link) = link
    {
        if let Some(stored) = stored {
            // A returning user is enabled only if the time of leaving equals the time of disabling.
            link.left = link.left.filter(|left| Some(*left) == disabled).or(stored.left);
            if link.entry.is_empty() {
                link.entry = stored.entry;
            }
        }
        rows.put(LINKS.of(user), &link)?;
    }
    Ok(result)
}

fn add_to_service(
    rows: &mut Tx<'_, '_>,
    service: BareJid,
    creator: Option<BareJid>,
    data: ImportData,
) -> Result<Imported, Refusal> {
    let (ImportData::Node { node, .. }
    | ImportData::Item { node, .. }
    | ImportData::Subscription { node, .. }) = &data
    else {
        return Ok(Imported::Conflict);
    };
    let stored: Option<PubsubNode> = rows.read(&pubsub::node_key(&service, node))?;
    if service.node().is_some() || stored.as_ref().is_some_and(|stored| stored.creator != creator) {
        return Ok(Imported::Conflict);
    }

    match data {
        ImportData::Node { node, config, options, affiliations } => {
            let seen = stored.map(|stored| stored.revision);
            let node = PutPubsubNode { seen, creator, ..new_node(&service, node, config, affiliations) };
            let is_written = ConfigureNode { node, options }.apply(rows)?;
            Ok(if seen.is_some() { Imported::Known } else { added(is_written) })
        }
        ImportData::Item { node, access, item } => {
            let Some(state) = node_with(rows, &service, &node, access)? else {
                return Ok(Imported::Conflict);
            };
            // The item replaces an older version of itself, or else the oldest item of a full node.
            let key = match rows.read::<u64>(&pubsub::number_key(&service, &node, &item.id))? {
                Some(number) => Some(pubsub::item_key(&service, &node, number)),
                None if state.items < state.config.max_items => None,
                None => rows.keys(&pubsub::within(&pubsub::ITEMS, &service, &node), 1)?.pop(),
            };
            if let Some(key) = key
                && let Some(old) = rows.read::<PubsubItem>(&key)?
            {
                if old.stamp >= item.stamp {
                    return Ok(super::found(old.id == item.id));
                }
                let ids = Some(vec![old.id]);
                RetractItems { owner: service.clone(), node: node.clone(), ids, publisher: None }
                    .apply(rows)?;
            }
            add_item(rows, service, node, access, item)
        }
        subscription => subscription.add(rows, service),
    }
}
