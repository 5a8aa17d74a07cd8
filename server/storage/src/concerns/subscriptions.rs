//! Subscriptions to pubsub nodes (XEP-0060 §6). A node can have thousands, so each has a row of its own.

use althing_proto::jid::Jid;
use althing_proto::pubsub::SubscriptionState;

use super::pubsub::memberships::Membership;
use super::pubsub::{PubsubNode, Used, node_key, row_bytes, within, write_node};
use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent};

/// `S` owner length(node, u16) node subscriber: the [`SubscriptionState`].
const SUBSCRIPTIONS: Keyspace = Keyspace::of_users(b'S', RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[SUBSCRIPTIONS];

/// Maximum number of subscriptions that one change contains.
pub const MAX_CHANGED_SUBSCRIPTIONS: usize = 100;

/// Maximum number of subscriptions in one answer.
const PAGE: usize = 1_000;

pub(super) fn key(owner: &BareJid, node: &str, subscriber: &str) -> Vec<u8> {
    [within(&SUBSCRIPTIONS, owner, node).as_slice(), subscriber.as_bytes()].concat()
}

fn subscriber(key: &[u8], prefix: &[u8]) -> Result<Jid, Fault> {
    let text = std::str::from_utf8(key.get(prefix.len()..).unwrap_or_default()).unwrap_or_default();
    Jid::from_stored(text)
        .map_err(|_| Fault::Row(format!("the row {:?} names no subscriber", String::from_utf8_lossy(key))))
}

/// Deletes all subscriptions of a node.
pub(super) fn delete_all(rows: &mut Tx<'_, '_>, owner: &BareJid, node: &str) -> Result<(), Fault> {
    let prefix = within(&SUBSCRIPTIONS, owner, node);
    for key in rows.keys(&prefix, usize::MAX)? {
        let jid = subscriber(&key, &prefix)?;
        membership((owner, node), &jid).end(rows, &jid.to_bare());
        rows.remove(key);
    }
    Ok(())
}

fn membership((owner, node): (&BareJid, &str), jid: &Jid) -> Membership {
    Membership { owner: owner.clone(), node: node.to_owned(), subscriber: Some(jid.clone()) }
}

/// What a subscription uses, in bytes. It has two rows.
fn bytes(node: &str, jid: &Jid) -> u64 {
    2 * row_bytes(node, &jid.stored()) as u64
}

/// Ends a subscription if there is one. The caller writes the node.
pub(super) fn remove(
    rows: &mut Tx<'_, '_>,
    (owner, name): (&BareJid, &str),
    node: &mut PubsubNode,
    jid: &Jid,
) -> Result<(), Fault> {
    if rows.take(key(owner, name, &jid.stored()))? {
        membership((owner, name), jid).end(rows, &jid.to_bare());
        node.subscriptions = node.subscriptions.saturating_sub(1);
        node.subscription_bytes = node.subscription_bytes.saturating_sub(bytes(name, jid));
    }
    Ok(())
}

/// Adds, changes and ends subscriptions of a node. Returns `false` if the node is not as the caller has seen it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeSubscriptions {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
    /// The revision of the node.
    pub seen: u64,
    /// The subscribers with their new states, `None` for no subscription; at most [`MAX_CHANGED_SUBSCRIPTIONS`].
    pub changes: Vec<(Jid, Option<SubscriptionState>)>,
    /// How many subscriptions the node may have.
    pub limit: u32,
    /// How many bytes the subscriptions to all nodes of the creator may use.
    pub bytes: u64,
}

impl Apply for ChangeSubscriptions {
    type Outcome = bool;

    fn check(&self) -> Result<(), StorageError> {
        let size = self.changes.len();
        let limit = MAX_CHANGED_SUBSCRIPTIONS;
        if size > limit { Err(StorageError::TooLarge { what: "entry", size, limit }) } else { Ok(()) }
    }

    fn needed_space(&self) -> SpaceLevel {
        match self.changes.iter().all(|(_, state)| state.is_none()) {
            true => SpaceLevel::Nothing,
            false => SpaceLevel::Enough,
        }
    }

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let of_node = node_key(&self.owner, &self.node);
        let found: Option<PubsubNode> = rows.read(&of_node)?;
        let Some(mut node) = found.filter(|node| node.revision == self.seen) else { return Ok(false) };

        let before = node.subscriptions;
        let used = Used::by(Some(&node));
        for (jid, state) in self.changes {
            let address = (&self.owner, self.node.as_str());
            remove(rows, address, &mut node, &jid)?;
            if let Some(state) = state {
                rows.put(key(&self.owner, &self.node, &jid.stored()), &state)?;
                membership(address, &jid).begin(rows, &jid.to_bare())?;
                node.subscriptions += 1;
                node.subscription_bytes += bytes(&self.node, &jid);
            }
        }

        if node.subscriptions > before.max(self.limit) {
            return Err(StorageError::Full { what: "rows", limit: u64::from(self.limit) }.into());
        }
        let is_more = node.subscription_bytes > used.subscription_bytes;
        let address = (&self.owner, self.node.as_str());
        let all = write_node(rows, address, node.creator.as_ref(), used, Some(&node))?;
        match is_more && all.subscription_bytes > self.bytes {
            true => Err(StorageError::Full { what: "bytes", limit: self.bytes }.into()),
            false => Ok(true),
        }
    }
}

/// The subscriptions of a node, sorted by subscriber.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListSubscriptions {
    /// The owner.
    pub owner: BareJid,
    /// The node.
    pub node: String,
    /// The last subscriber of the previous page; `None` for the first page.
    pub after: Option<Jid>,
    /// Maximum number of subscriptions.
    pub limit: u64,
}

impl ListSubscriptions {
    /// All subscriptions of a node.
    pub fn of(owner: &BareJid, node: &str) -> Self {
        ListSubscriptions { owner: owner.clone(), node: node.to_owned(), after: None, limit: u64::MAX }
    }
}

impl Lookup for ListSubscriptions {
    type Answer = Page<(Jid, SubscriptionState)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = within(&SUBSCRIPTIONS, &self.owner, &self.node);
        let after = self.after.as_ref().map(|after| key(&self.owner, &self.node, &after.stored()));
        Page::read(self.limit, PAGE, |limit| {
            rows.scan(&prefix, after.as_deref(), limit, |key, value| {
                Ok((subscriber(&key, &prefix)?, decode(&key, &value)?))
            })
        })
    }
}

impl Paginate for ListSubscriptions {
    type Row = (Jid, SubscriptionState);

    fn after(self, last: Option<&Self::Row>, limit: u64) -> Self {
        ListSubscriptions { after: last.map(|(jid, _)| jid.clone()).or(self.after), limit, ..self }
    }

    fn limit(&self) -> u64 {
        self.limit
    }
}

/// A subscription of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subscription {
    /// The node.
    pub node: String,
    /// The address that is subscribed: the account of the user, or one of its resources.
    pub jid: Jid,
    /// The state.
    pub state: SubscriptionState,
}

/// The subscriptions of one user to some nodes of an owner.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FindSubscriptions {
    /// The owner.
    pub owner: BareJid,
    /// The nodes.
    pub nodes: Vec<String>,
    /// The account of the user.
    pub user: BareJid,
}

impl Lookup for FindSubscriptions {
    type Answer = Vec<Subscription>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let mut found = Vec::new();
        for node in &self.nodes {
            let of_node = within(&SUBSCRIPTIONS, &self.owner, node);
            let of_user = key(&self.owner, node, &Jid::from(self.user.clone()).stored());
            let own = rows.scan(&of_user, None, usize::MAX, |key, value| {
                Ok((subscriber(&key, &of_node)?, decode(&key, &value)?))
            })?;
            // Addresses of other users can begin with the same text.
            let own = own.into_iter().filter(|(jid, _)| jid.to_bare() == self.user);
            found.extend(own.map(|(jid, state)| Subscription { node: node.clone(), jid, state }));
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::pubsub::NodeConfig;

    use super::*;
    use crate::conformance::{on_every_backend, with_users};
    use crate::tagged::assert_golden;
    use crate::{Command, DeletePubsubNode, GetPubsubNode, PutPubsubNode, Query, Storage};

    const PENDING: SubscriptionState = SubscriptionState::Pending;
    const SUBSCRIBED: SubscriptionState = SubscriptionState::Subscribed;

    fn service() -> BareJid {
        BareJid::new("pubsub.example.com").unwrap()
    }

    fn jid(text: &str) -> Jid {
        Jid::new(text).unwrap()
    }

    fn change(node: &str, changes: &[(&str, Option<SubscriptionState>)]) -> ChangeSubscriptions {
        let changes = changes.iter().map(|(text, state)| (jid(text), *state)).collect();
        ChangeSubscriptions {
            owner: service(),
            node: node.to_owned(),
            seen: 1,
            changes,
            limit: 3,
            bytes: 1_000,
        }
    }

    on_every_backend!(subscriptions_are_found_by_node_and_by_user,);

    async fn subscriptions_are_found_by_node_and_by_user(storage: Storage) {
        with_users(&storage).await;
        for node in ["a", "ab"] {
            let create = PutPubsubNode {
                owner: service(),
                node: node.to_owned(),
                seen: None,
                config: NodeConfig::default(),
                affiliations: Vec::new(),
                creator: None,
                limit: 9,
                most_items: 9,
            };
            assert!(storage.run(create).await.unwrap());
        }
        assert!(!storage.run(change("gone", &[("r@m", Some(SUBSCRIBED))])).await.unwrap());
        let three = [("r@m", Some(PENDING)), ("r@m/garden", Some(SUBSCRIBED)), ("r@m.it", Some(SUBSCRIBED))];
        assert!(storage.run(change("a", &three)).await.unwrap());
        assert!(storage.run(change("ab", &three[..1])).await.unwrap());
        let full = storage.run(change("a", &[("j@c", Some(SUBSCRIBED))])).await;
        assert_eq!(full, Err(StorageError::Full { what: "rows", limit: 3 }));
        let change_within =
            |bytes| ChangeSubscriptions { bytes, ..change("ab", &[("r@m/x", Some(PENDING))]) };
        let full = storage.run(change_within(200)).await;
        assert_eq!(full, Err(StorageError::Full { what: "bytes", limit: 200 }));
        assert!(storage.run(change("a", &[("r@m", Some(SUBSCRIBED))])).await.unwrap());

        let found = storage.list(ListSubscriptions::of(&service(), "a")).await.unwrap();
        let all = ["r@m", "r@m.it", "r@m/garden"].map(|text| (jid(text), SUBSCRIBED));
        assert_eq!(found, all);
        let found = async |nodes: &[&str]| {
            let nodes = nodes.iter().copied().map(str::to_owned).collect();
            let user = BareJid::new("r@m").unwrap();
            let found =
                storage.ask(FindSubscriptions { owner: service(), nodes, user }).await.unwrap().into_iter();
            found.map(|own| (own.node, own.jid.to_string(), own.state)).collect::<Vec<_>>()
        };
        let own = |node: &str, jid: &str, state| (node.to_owned(), jid.to_owned(), state);
        let in_a = [own("a", "r@m", SUBSCRIBED), own("a", "r@m/garden", SUBSCRIBED)];
        assert_eq!(found(&["a"]).await, in_a);
        assert_eq!(found(&["a", "ab"]).await, [&in_a[..], &[own("ab", "r@m", PENDING)]].concat());

        assert!(storage.run(change("a", &[("r@m", None), ("r@m", None)])).await.unwrap());
        let get = GetPubsubNode { owner: service(), node: "a".to_owned() };
        assert_eq!(storage.ask(get).await.unwrap().unwrap().subscriptions, 2);
        let delete = DeletePubsubNode { owner: service(), node: "a".to_owned() };
        assert!(storage.run(delete).await.unwrap());
        assert_eq!(found(&["a", "ab"]).await, [own("ab", "r@m", PENDING)]);
    }

    #[test]
    fn golden_bytes() {
        let change = ChangeSubscriptions {
            owner: BareJid::new("s").unwrap(),
            node: "n".to_owned(),
            seen: 1,
            changes: vec![(jid("a@b"), Some(PENDING)), (jid("c@d"), None)],
            limit: 9,
            bytes: 8,
        };
        assert_golden!(
            Command,
            [("00b40173016e010203614062010103634064000908", Command::ChangeSubscriptions(change))]
        );
        let owner = BareJid::new("s").unwrap();
        let node = "n".to_owned();
        let user = BareJid::new("a@b").unwrap();
        let questions = [
            (
                "00b40173016e00fdffffffffffffffff",
                Query::ListSubscriptions(ListSubscriptions::of(&owner, &node)),
            ),
            (
                "00b5017301016e03614062",
                Query::FindSubscriptions(FindSubscriptions { owner, nodes: vec![node], user }),
            ),
        ];
        assert_golden!(Query, questions);
    }
}
