//! Answers queries that replicas of earlier releases do not know, by means of older ones.
//!
//! A node needs this during a rolling upgrade if it has no replica, or while its replica is behind. [`Together`](crate::Together)
//! is taken apart for replicas that cannot read batches.

use althing_proto::jid::BareJid;
use futures_util::future::try_join_all;

use super::{Replicated, unknown_elsewhere};
use crate::{
    Access, AccountId, AccountStatus, Answer, Answers, Asked, GetAccountStatus, GetInboxSummary,
    GetLastNumber, Identity, Mailbox, Query, StorageBackend as _, StorageError,
};

/// Number of accounts whose mailboxes are read from older replicas at the same time.
const MAILBOXES_AT_ONCE: usize = 32;

impl Replicated {
    /// Answers a query by means of older ones, if that is possible.
    pub(super) async fn ask_older_replicas(&self, query: Query) -> Result<Answer, StorageError> {
        match query {
            Query::GetMailboxes(query) => self.mailboxes(&query.users).await.map(Answer::GetMailboxes),
            // No account has an identity until all nodes know them.
            Query::GetAccess(query) => {
                let status = self.answer_to(GetAccountStatus { user: query.user }).await?;
                Ok(Answer::GetAccess(status.map(|AccountStatus { account, disabled }| {
                    Box::new(Access { account, disabled, identity: Identity::default() })
                })))
            }
            Query::GetAccountIds(query) => {
                Ok(Answer::GetAccountIds(vec![AccountId::default(); query.users.len()]))
            }
            Query::Together(together) => {
                let reads: Vec<_> = together.queries.into_iter().map(|query| self.ask(query)).collect();
                Ok(Answer::Together(Answers::new(try_join_all(reads).await?)))
            }
            other => Err(unknown_elsewhere(other.name())),
        }
    }

    pub(super) async fn answer_to<Q: Asked>(&self, question: Q) -> Result<Q::Answer, StorageError> {
        Q::answer(self.ask(question.into()).await?).ok_or(StorageError::Unknown)
    }

    /// As [`GetMailboxes`](crate::GetMailboxes), with two queries for each account.
    async fn mailboxes(&self, users: &[BareJid]) -> Result<Vec<Mailbox>, StorageError> {
        let mut mailboxes = Vec::with_capacity(users.len());
        for some in users.chunks(MAILBOXES_AT_ONCE) {
            let reads: Vec<_> = some.iter().map(|user| self.mailbox(user)).collect();
            mailboxes.extend(try_join_all(reads).await?);
        }
        Ok(mailboxes)
    }

    async fn mailbox(&self, user: &BareJid) -> Result<Mailbox, StorageError> {
        let last = self.answer_to(GetLastNumber { user: user.clone() }).await?;
        Ok(Mailbox { last, pending: self.answer_to(GetInboxSummary { user: user.clone() }).await?.messages })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::super::fake::{Cluster, Outside};
    use super::*;
    use crate::conformance::messages::{JULIET, ROMEO, message};
    use crate::conformance::{jid, with_users};
    use crate::{GetMailboxes, Storage};

    #[tokio::test]
    async fn a_node_reads_mailboxes_from_replicas_of_version_3() {
        let cluster = Cluster::start(1);
        let replica = Storage::replicated(cluster.nodes[0].clone());
        let log = Arc::new(Outside { version: 3, ..cluster.outside() });
        let node = Storage::replicated(Arc::new(Replicated::new(log, None, cluster.links.clone())));
        with_users(&replica).await;
        for number in 1..=3 {
            replica.store_message(message(number, 0)).await.unwrap();
        }
        let read = async |storage: &Storage| {
            storage.ask(GetMailboxes { users: vec![jid(ROMEO), jid(JULIET)] }).await.unwrap()
        };
        let mailboxes = read(&node).await;
        assert_eq!(mailboxes[1].last, 3);
        assert_eq!(mailboxes, read(&replica).await);
    }

    #[tokio::test]
    async fn a_node_without_a_replica_asks_several_queries() {
        let cluster = Cluster::start(1);
        let replica = Storage::replicated(cluster.nodes[0].clone());
        with_users(&replica).await;
        replica.store_message(message(1, 0)).await.unwrap();
        let last = |user| GetLastNumber { user: jid(user) };
        for version in [4, 5] {
            let log = Arc::new(Outside { version, ..cluster.outside() });
            let node = Storage::replicated(Arc::new(Replicated::new(log, None, cluster.links.clone())));
            let answers = node.ask((last(JULIET), vec![last("nobody@example.com"), last(JULIET)])).await;
            assert_eq!(answers, Ok((1, vec![0, 1])));
        }
    }
}
