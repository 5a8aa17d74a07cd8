//! The available clients of an account's contacts on other servers, and the nodes that each wants to hear of (XEP-0163 §4.2).
//!
//! Their presence arrives on any node of the cluster, also while the account has no session, and any node can publish. So each
//! client is a row of the account's private data. Presence can be lost between servers, and the rows can therefore be wrong until
//! the next login of the account probes its contacts. [`addresses`] allows for that.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use tracing::warn;

use althing_cluster::wire;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::{self, BareJid, FullJid, Jid};
use althing_proto::time::Timestamp;
use althing_storage::{
    DeletePrivate, GetPrivate, ListPrivate, PutPrivate, PutPrivateWithQuota, RowQuota, StorageError,
};

/// The namespace of the rows. The key of a row is the full JID of the client.
const ROWS: &str = "urn:althing:pubsub:remote-clients";

/// Maximum number of clients of one contact.
const MAX_OF_CONTACT: usize = 16;

/// Maximum number of clients of all contacts of an account, and of bytes in their rows.
const MAX_OF_ACCOUNT: usize = 1_000;
const MAX_ACCOUNT_BYTES: u64 = 1 << 20;

/// How many rows are deleted when an account has no space for another.
const EVICTED_ROWS: usize = 16;

/// The nodes with the devices of a user (XEP-0384 0.3 and 0.8). A contact who misses a change encrypts for the wrong devices.
pub(super) const DEVICE_LISTS: [&str; 2] =
    ["eu.siacs.conversations.axolotl.devicelist", "urn:xmpp:omemo:2:devices"];

/// The value of a row. The fields must not change, because later releases read them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RemoteClient {
    /// The node of the capabilities in its presence. Empty if it has none.
    pub(super) capabilities: String,
    /// The nodes that it wants to hear of. `None` until its capabilities are known.
    pub(super) nodes: Option<Vec<String>>,
    /// Whether its priority is negative, so that it gets no messages to the bare JID (RFC 6121 §8.5.2.1.1).
    pub(super) is_negative: bool,
    /// When its presence arrived.
    pub(super) since: Timestamp,
}

impl RemoteClient {
    fn wants(&self, name: &str) -> bool {
        self.nodes.as_ref().is_none_or(|nodes| nodes.iter().any(|own| own == name))
    }
}

/// Clients by their addresses.
pub(super) type Clients = HashMap<FullJid, RemoteClient>;

/// PURE: the addresses of a contact with these known `clients` that get a notification of the node `name`. The owner hides from
/// those that do not satisfy `may_see`.
///
/// The bare JID reaches all clients, also unknown ones, whatever they want. It is used if none is known, and for device lists.
pub(super) fn addresses(
    contact: &BareJid,
    clients: &Clients,
    name: &str,
    may_see: impl Fn(&Jid) -> bool,
) -> Vec<Jid> {
    let bare = Jid::from(contact.clone());
    let to_all = (clients.is_empty() || DEVICE_LISTS.contains(&name))
        && may_see(&bare)
        && clients.keys().all(|jid| may_see(jid));
    let single = clients
        .iter()
        .filter(|(jid, client)| client.wants(name) && may_see(jid) && (!to_all || client.is_negative));
    single.map(|(jid, _)| Jid::from(jid.clone())).chain(to_all.then_some(bare)).collect()
}

/// The rows of one account.
#[derive(Clone, Copy)]
pub(super) struct RemoteClients<'a> {
    pub(super) node: &'a NodeContext,
    pub(super) owner: &'a BareJid,
}

impl RemoteClients<'_> {
    /// One client, if it is known.
    pub(super) async fn get(self, jid: &FullJid) -> Result<Option<RemoteClient>, StorageError> {
        let query = GetPrivate { user: self.owner.clone(), namespace: ROWS.to_owned(), key: jid.to_string() };
        let row = self.node.storage.ask(query).await?;
        Ok(row.and_then(|row| decode(jid.as_str(), &row)).map(|(_, client)| client))
    }

    /// The clients of one contact.
    pub(super) async fn of_contact(self, contact: &BareJid) -> Result<Clients, StorageError> {
        let prefix = format!("{contact}/");
        // Presence of several clients is recorded at the same time, so there can be more than the limit.
        let query = ListPrivate {
            after: Some(prefix.clone()),
            ..ListPrivate::of(self.owner, ROWS, 4 * MAX_OF_CONTACT)
        };
        let rows = self.node.storage.list(query).await?;
        Ok(rows
            .iter()
            .filter(|(key, _)| key.starts_with(&prefix))
            .filter_map(|(key, row)| decode(key, row))
            .collect())
    }

    async fn all(self) -> Result<Clients, StorageError> {
        let rows = self.node.storage.list(ListPrivate::of(self.owner, ROWS, MAX_OF_ACCOUNT)).await?;
        Ok(rows.iter().filter_map(|(key, row)| decode(key, row)).collect())
    }

    /// The clients of each contact. Empty if the store does not answer: notifications then go to bare JIDs.
    pub(super) async fn by_contact(self) -> HashMap<BareJid, Clients> {
        let all = self.all().await.unwrap_or_else(|error| {
            warn!(
                jid = %self.owner,
                %error,
                "cannot read remote clients' capabilities: the notification goes to bare JIDs unfiltered"
            );
            Clients::new()
        });
        let mut contacts: HashMap<BareJid, Clients> = HashMap::new();
        for (jid, client) in all {
            contacts.entry(jid.to_bare()).or_default().insert(jid, client);
        }
        contacts
    }

    /// Records a client that has become available. At a limit, the oldest ones are deleted: their end was probably missed.
    pub(super) async fn add(self, jid: &FullJid, client: &RemoteClient) -> Result<(), StorageError> {
        let others = self.of_contact(&jid.to_bare()).await?;
        let excess = (others.len() + 1).saturating_sub(MAX_OF_CONTACT);
        self.evict(others, excess).await?;
        self.put(jid, client).await
    }

    /// Writes the row of a client.
    pub(super) async fn put(self, jid: &FullJid, client: &RemoteClient) -> Result<(), StorageError> {
        let value =
            wire::encode(client).map_err(|error| StorageError::Unavailable { why: error.to_string() })?;
        let user = self.owner.clone();
        let namespace = ROWS.to_owned();
        let row = PutPrivate { user, namespace, key: jid.to_string(), value };
        let bound =
            RowQuota { rows: u32::try_from(MAX_OF_ACCOUNT).unwrap_or(u32::MAX), bytes: MAX_ACCOUNT_BYTES };
        let change = PutPrivateWithQuota { row, bound };
        match self.node.storage.run(change.clone()).await {
            Err(StorageError::Full { .. }) => {
                self.evict(self.all().await?, EVICTED_ROWS).await?;
                self.node.storage.run(change).await
            }
            other => other,
        }
    }

    /// Deletes the row of a client.
    pub(super) async fn remove(self, jid: &FullJid) -> Result<(), StorageError> {
        let change =
            DeletePrivate { user: self.owner.clone(), namespace: ROWS.to_owned(), key: jid.to_string() };
        self.node.storage.run(change).await.map(drop)
    }

    /// Deletes the `count` oldest of these clients.
    async fn evict(self, clients: Clients, count: usize) -> Result<(), StorageError> {
        let mut clients = Vec::from_iter(clients);
        clients.sort_by_key(|(_, client)| client.since);
        clients.truncate(count);
        for (jid, _) in clients {
            self.remove(&jid).await?;
        }
        Ok(())
    }
}

/// A damaged row is logged, and its client counts as unknown until its next presence.
fn decode(key: &str, row: &[u8]) -> Option<(FullJid, RemoteClient)> {
    let jid = jid::parse(key).ok().and_then(|jid| jid.try_as_full().ok().cloned());
    let decoded = jid.zip(wire::decode(row).ok());
    if decoded.is_none() {
        warn!(
            jid = key,
            "a remote client's stored record is corrupt: it is ignored until the client's next presence"
        );
    }
    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(resource: &str, nodes: Option<&[&str]>, is_negative: bool) -> (FullJid, RemoteClient) {
        let nodes = nodes.map(|nodes| nodes.iter().map(ToString::to_string).collect());
        let client = RemoteClient {
            capabilities: String::new(),
            nodes,
            is_negative,
            since: Timestamp::from_millis(1),
        };
        (FullJid::new(&format!("r@m/{resource}")).unwrap(), client)
    }

    #[test]
    fn a_notification_goes_to_clients_that_want_it_or_to_the_bare_jid() {
        let contact = BareJid::new("r@m").unwrap();
        let devices = DEVICE_LISTS[0];
        let to = |clients: &Clients, name: &str, hidden: &str| {
            let found = addresses(&contact, clients, name, |jid| jid.as_str() != hidden);
            let mut found: Vec<String> = found.iter().map(ToString::to_string).collect();
            found.sort();
            found.join(" ")
        };
        let clients = Clients::from([
            client("all", Some(&["tune", devices]), false),
            client("bot", Some(&[devices]), true),
            client("none", Some(&[]), false),
            client("unknown", None, false),
        ]);
        assert_eq!(to(&clients, "tune", ""), "r@m/all r@m/unknown");
        assert_eq!(to(&clients, devices, ""), "r@m r@m/bot");
        assert_eq!(to(&clients, devices, "r@m/unknown"), "r@m/all r@m/bot");
        assert_eq!(to(&Clients::new(), "tune", ""), "r@m");
        assert_eq!(to(&Clients::new(), devices, "r@m"), "");
    }
}
