//! Removes the accounts of anonymous users (`auth/anonymous.rs`) with all their data, when their last session has ended.

use std::sync::Arc;
use std::time::Duration;

use althing_cluster::boxed;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_proto::jid::{BareJid, NodePart};
use althing_proto::sasl::anonymous::PREFIX;
use althing_proto::time::Timestamp;
use althing_storage::{GetAccount, ListAccounts, StorageError};

use super::remove_account;

/// Pause between two rounds.
const CLEANUP_INTERVAL: Duration = Duration::from_mins(1);

/// Number of accounts that are read from the store at a time.
const ACCOUNTS_PER_PAGE: usize = 200;

/// Must be called when a session of `user` has ended. If it was the last one of an anonymous user, removes the account.
pub(crate) fn remove_if_ended(node: &Arc<NodeContext>, user: BareJid) {
    if !allows(node, &user, Ability::Persist) && node.routes.locate_account(&user).is_empty() {
        let node = Arc::clone(node);
        boxed::spawn(node.begin_write().during(async move {
            if let Err(error) = remove_account(&node, &user).await {
                tracing::debug!(
                    jid = %user,
                    %error,
                    "cannot remove an anonymous account; it will be retried"
                );
            }
        }));
    }
}

/// Removes the anonymous accounts that failed nodes have left behind. Runs until it is dropped. `now` reads the
/// [expiry time](NodeContext::expiry_time).
pub async fn run(node: Arc<NodeContext>, now: impl Fn() -> Timestamp) {
    let job = Job::cleanup("anonymous_accounts", CLEANUP_INTERVAL, Scope::OneNode);
    job.run(&node, async || Ok(round(&node, now()).await.map(|()| Next::Interval)?)).await;
}

/// Removes the anonymous accounts without a session. New accounts stay, because their users may not have bound a resource yet.
async fn round(node: &Arc<NodeContext>, now: Timestamp) -> Result<(), StorageError> {
    let config = Arc::clone(&node.config());
    let login = config.limits.login_timeout_s.max(config.limits.registration_timeout_s);
    let min_age = CLEANUP_INTERVAL + Duration::from_secs(login);
    let Ok(first) = NodePart::new(PREFIX) else { return Ok(()) };

    for domain in &config.xmpp.domains {
        let Ok(domain) = BareJid::new(domain) else { continue };
        let mut after = BareJid::from_parts(Some(&first), domain.domain());
        while node.lease.holds() {
            let users =
                node.storage.list(ListAccounts::of(domain.as_str(), Some(&after), ACCOUNTS_PER_PAGE)).await?;
            for user in users.iter().filter(|user| !allows(node, user, Ability::Persist)) {
                let account = node.storage.ask(GetAccount { user: user.clone() }).await?;
                let is_old = account.is_some_and(|account| account.created.after(min_age) <= now);
                if is_old && node.routes.locate_account(user).is_empty() {
                    remove_account(node, user).await?;
                }
            }

            let is_prefixed =
                |user: &&BareJid| user.node().is_some_and(|node| node.as_str().starts_with(PREFIX));
            match users.last().filter(is_prefixed) {
                Some(last) if users.len() == ACCOUNTS_PER_PAGE => after = last.clone(),
                _ => break,
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use althing_engine::auth::anonymous::admit;
    use althing_proto::entropy::Entropy;
    use althing_proto::sasl::anonymous;
    use althing_proto::stream::PasswordVerdict;

    use super::*;

    async fn admitted(node: &Arc<NodeContext>, seed: u8) -> (BareJid, PasswordVerdict) {
        let name = anonymous::name(&mut Entropy::from_seed([seed; 32]));
        let user = BareJid::new(&format!("{name}@localhost")).unwrap();
        let verdict = admit(node, &user, Ipv4Addr::new(192, 0, 2, 1).into()).await;
        (user, verdict)
    }

    /// After a crash, no node has reported the end of the sessions.
    #[tokio::test]
    async fn a_round_removes_what_a_lost_node_has_left_and_no_account() {
        let node = Arc::new(crate::testing::context());
        let (user, verdict) = admitted(&node, 1).await;
        assert_eq!(verdict, PasswordVerdict::Right);
        let registered = BareJid::new("anonymous-kim@localhost").unwrap();
        node.has_account(&registered).await;
        let (present, _) = admitted(&node, 2).await;
        node.routes.bind(&present.with_resource_str("r").unwrap()).await.unwrap();

        round(&node, node.now()).await.unwrap();
        assert!(
            node.storage.ask(GetAccount { user: user.clone() }).await.unwrap().is_some(),
            "it may be about to bind"
        );
        round(&node, node.now().after(Duration::from_secs(3_600))).await.unwrap();
        assert_eq!(node.storage.ask(GetAccount { user: user.clone() }).await.unwrap(), None);
        for user in [present, registered] {
            assert!(node.storage.ask(GetAccount { user: user.clone() }).await.unwrap().is_some(), "{user}");
        }
    }

    #[tokio::test]
    async fn one_address_may_come_so_often() {
        let node = Arc::new(crate::testing::context());
        node.configure(|config| config.auth.anonymous_per_ip_burst = 2);
        let mut verdicts = Vec::new();
        for seed in 0..3 {
            verdicts.push(admitted(&node, seed).await.1);
        }
        assert_eq!(verdicts, [PasswordVerdict::Right, PasswordVerdict::Right, PasswordVerdict::Unavailable]);
    }
}
