//! For each user, the nodes that name this user as a subscriber or with an affiliation. Both end with the account, so that the next
//! user of the name does not get them.

use std::ops::Bound::Excluded;

use althing_proto::jid::Jid;
use althing_proto::pubsub::Affiliation;

use super::{NODES, NODES_PER_PAGE, NodeName, PubsubNode, Used, delete_node, node_key, write_node};
use crate::concern::prelude::*;
use crate::concerns::subscriptions;
use crate::keyspace::{Keyspace, RowContent, push_user};

/// `R` user owner length(node, u16) node subscriber: the [`Membership`]. The subscriber is empty for an affiliation.
pub(crate) const MEMBERSHIPS: Keyspace = Keyspace::of_users(b'R', RowContent::Data);

/// An affiliation or a subscription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// The owner of the node.
    pub(crate) owner: BareJid,
    /// The name of the node.
    pub(crate) node: String,
    /// The address that is subscribed; `None` for an affiliation.
    pub(crate) subscriber: Option<Jid>,
}

impl Membership {
    fn key(&self, user: &BareJid) -> Vec<u8> {
        let mut key = MEMBERSHIPS.of(user);
        push_user(&mut key, &self.owner);
        key.extend(u16::try_from(self.node.len()).unwrap_or(u16::MAX).to_be_bytes());
        key.extend(self.node.as_bytes());
        key.extend(self.subscriber.iter().flat_map(|jid| jid.stored().as_bytes().to_vec()));
        key
    }

    pub(crate) fn begin(&self, rows: &mut Tx<'_, '_>, user: &BareJid) -> Result<(), Fault> {
        rows.put(self.key(user), self)
    }

    pub(crate) fn end(&self, rows: &mut Tx<'_, '_>, user: &BareJid) {
        rows.remove(self.key(user));
    }
}

/// Records that the users with an affiliation are those of `after` now.
pub(super) fn change_affiliations(
    rows: &mut Tx<'_, '_>,
    (owner, node): (&BareJid, &str),
    before: &[(BareJid, Affiliation)],
    after: &[(BareJid, Affiliation)],
) -> Result<(), Fault> {
    let membership = Membership { owner: owner.clone(), node: node.to_owned(), subscriber: None };
    let is_in = |users: &[(BareJid, Affiliation)], user| users.iter().any(|(other, _)| other == user);
    for (user, _) in before.iter().filter(|(user, _)| !is_in(after, user)) {
        membership.end(rows, user);
    }
    for (user, _) in after.iter().filter(|(user, _)| !is_in(before, user)) {
        membership.begin(rows, user)?;
    }
    Ok(())
}

/// Changes the rows of other users that refer to the row `key` of a deleted account. Returns whether there can be such rows.
pub(crate) fn end_with(rows: &mut Tx<'_, '_>, user: &BareJid, key: &[u8]) -> Result<bool, Fault> {
    if NODES.has(key) {
        let name = String::from_utf8_lossy(key.get(NODES.of(user).len()..).unwrap_or_default());
        if let Some(node) = rows.read::<PubsubNode>(key)? {
            // The rows of subscriptions are still there: those of nodes are deleted first.
            change_affiliations(rows, (user, &name), &node.affiliations, &[])?;
            if node.subscriptions > 0 {
                subscriptions::delete_all(rows, user, &name)?;
            }
        }
    } else if MEMBERSHIPS.has(key) {
        if let Some(membership) = rows.read::<Membership>(key)?.filter(|of| of.owner != *user) {
            leave(rows, user, &membership)?;
        }
    } else {
        return Ok(false);
    }
    Ok(true)
}

/// Ends a membership at the node. A node of a service is deleted if it has no owner then, so the server ends the affiliations with
/// nodes that are to stay before it deletes an account.
fn leave(rows: &mut Tx<'_, '_>, user: &BareJid, membership: &Membership) -> Result<(), Fault> {
    let Membership { owner, node: name, subscriber } = membership;
    let Some(mut node) = rows.read::<PubsubNode>(&node_key(owner, name))? else { return Ok(()) };
    let used = Used::by(Some(&node));
    match subscriber {
        Some(jid) => subscriptions::remove(rows, (owner, name), &mut node, jid)?,
        None => {
            node.affiliations.retain(|(member, _)| member != user);
            node.revision += 1;
            let is_owned =
                node.affiliations.iter().any(|(_, affiliation)| *affiliation == Affiliation::Owner);
            if owner.node().is_none() && !is_owned {
                return delete_node(rows, (owner, name), &node);
            }
        }
    }
    write_node(rows, (owner, name), node.creator.as_ref(), used, Some(&node))?;
    Ok(())
}

/// The nodes of pubsub services with which a user has an affiliation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListServiceAffiliations {
    /// The user.
    pub user: BareJid,
    /// The last node of the previous page.
    pub after: Option<NodeName>,
}

impl Lookup for ListServiceAffiliations {
    type Answer = Page<NodeName>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let prefix = MEMBERSHIPS.of(&self.user);
        let start = match self.after.clone() {
            Some(NodeName { owner, node }) => Membership { owner, node, subscriber: None }.key(&self.user),
            None => prefix.clone(),
        };
        Page::read(u64::MAX, NODES_PER_PAGE, |limit| {
            let mut found = Vec::new();
            for row in rows.tree().rest_of_prefix(&prefix, Excluded(start)).expecting(limit) {
                let (key, value) = row?;
                let Membership { owner, node, subscriber } = decode(&key, &value)?;
                if owner.node().is_none() && subscriber.is_none() {
                    found.push(NodeName { owner, node });
                }
                if found.len() == limit {
                    break;
                }
            }
            Ok(found)
        })
    }
}

impl Paginate for ListServiceAffiliations {
    type Row = NodeName;

    fn after(self, last: Option<&NodeName>, _limit: u64) -> Self {
        ListServiceAffiliations { user: self.user, after: last.cloned().or(self.after) }
    }

    fn limit(&self) -> u64 {
        u64::MAX
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::pubsub::{NodeConfig, SubscriptionState};

    use super::*;
    use crate::conformance::{on_every_backend, with_users};
    use crate::{
        ChangeSubscriptions, DeleteAccount, DeletePubsubNode, GetPubsubNode, ListSubscriptions,
        MeasureAccount, PutPubsubNode, Storage,
    };

    fn jid(text: &str) -> BareJid {
        BareJid::new(text).unwrap()
    }

    on_every_backend!(the_next_user_of_a_name_has_no_rights_at_the_nodes_of_others,);

    async fn the_next_user_of_a_name_has_no_rights_at_the_nodes_of_others(storage: Storage) {
        with_users(&storage).await;
        let juliet = jid("juliet@example.com");
        let romeo = jid("romeo@example.com");
        let service = jid("pubsub.example.com");
        let measure = MeasureAccount { user: romeo.clone() };
        let before = storage.ask(measure.clone()).await.unwrap();
        let owned = Affiliation::Owner;
        let member = Affiliation::Member;
        for (owner, node, affiliations) in [
            (&romeo, "balcony", vec![(juliet.clone(), member)]),
            (&service, "tomb", vec![(juliet.clone(), owned)]),
            (&service, "feast", vec![(juliet.clone(), member), (romeo.clone(), owned)]),
        ] {
            let create = PutPubsubNode {
                owner: owner.clone(),
                node: node.to_owned(),
                seen: None,
                config: NodeConfig::default(),
                affiliations,
                creator: None,
                limit: 9,
                most_items: 9,
            };
            assert!(storage.run(create).await.unwrap());
            let change = ChangeSubscriptions {
                owner: owner.clone(),
                node: node.to_owned(),
                seen: 1,
                changes: vec![
                    (juliet.with_resource_str("x").unwrap().into(), Some(SubscriptionState::Subscribed)),
                    (romeo.clone().into(), Some(SubscriptionState::Subscribed)),
                ],
                limit: 9,
                bytes: 10_000,
            };
            assert!(storage.run(change).await.unwrap());
        }
        let node = async |owner: &BareJid, node: &str| {
            storage.ask(GetPubsubNode { owner: owner.clone(), node: node.to_owned() }).await.unwrap()
        };
        let listed =
            storage.list(ListServiceAffiliations { user: juliet.clone(), after: None }).await.unwrap();
        assert_eq!(Vec::from_iter(listed.iter().map(|it| it.node.as_str())), ["tomb", "feast"]);
        let rest = ListServiceAffiliations { user: juliet.clone(), after: listed.first().cloned() };
        assert_eq!(storage.list(rest).await.unwrap(), listed[1..]);
        assert_eq!(storage.run(DeleteAccount { user: juliet.clone() }).await, Ok(true));
        assert_eq!(node(&service, "tomb").await, None, "nobody else owns it");
        assert_eq!(node(&service, "feast").await.unwrap().affiliations, [(romeo.clone(), owned)]);
        let balcony = node(&romeo, "balcony").await.unwrap();
        assert_eq!((balcony.affiliations.len(), balcony.subscriptions, balcony.revision), (0, 1, 2));
        let left = storage.list(ListSubscriptions::of(&romeo, "balcony")).await.unwrap();
        assert_eq!(left, [(romeo.clone().into(), SubscriptionState::Subscribed)]);

        for (owner, node) in [(romeo, "balcony"), (service, "feast")] {
            assert!(storage.run(DeletePubsubNode { owner, node: node.to_owned() }).await.unwrap());
        }
        assert_eq!(
            storage.ask(measure).await.unwrap(),
            before,
            "deleted nodes leave nothing with their members"
        );
    }
}
