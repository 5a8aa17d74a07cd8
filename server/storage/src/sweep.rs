//! Deletes the expired messages of many accounts, in steps.
//!
//! A step has one change for each of several accounts. They are submitted together, so they share a commit. One change for all of them
//! would need the locks of all these accounts at once in PostgreSQL.

use std::collections::VecDeque;
use std::time::Duration;

use althing_proto::jid::BareJid;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::concerns::retention::MESSAGES_PER_BATCH;
use crate::{Storage, StorageError, SweepMessages, SweepRules, Swept};

/// Maximum number of messages that a step deletes while the sweep is on time.
const STEP_MESSAGES: u32 = MESSAGES_PER_BATCH as u32;

/// The same for a sweep that is late. A commit under load waits for hundreds of new messages, and each has two owners.
const LATE_STEP_MESSAGES: u32 = 8 * STEP_MESSAGES;

/// The limit of the first change of an account, and the factor for each further one. Most accounts have only a few expired messages.
const LIMIT_FACTOR: u32 = 4;

/// Maximum pause between two steps.
const MAX_PAUSE: Duration = Duration::from_millis(50);

impl Storage {
    /// Deletes the expired messages of these accounts. `on_step` gets the result of each step, and returns whether to continue.
    ///
    /// A pause as long as the step follows it, so the sweep takes at most half of the writer's time. After `deadline` the steps are larger
    /// and have no pauses, so that messages are deleted as fast as they can arrive.
    ///
    /// # Errors
    /// The same as for every write.
    pub async fn sweep_accounts(
        &self,
        users: Vec<BareJid>,
        rules: SweepRules,
        deadline: Option<Instant>,
        mut on_step: impl FnMut(Swept) -> bool,
    ) -> Result<(), StorageError> {
        let mut waiting: VecDeque<_> =
            users.into_iter().map(|user| SweepMessages { user, rules, limit: LIMIT_FACTOR }).collect();
        while !waiting.is_empty() {
            let began = Instant::now();
            let is_late = deadline.is_some_and(|deadline| began >= deadline);
            let step = take_step(&mut waiting, if is_late { LATE_STEP_MESSAGES } else { STEP_MESSAGES });
            let results = try_join_all(step.iter().map(|change| self.run(change.clone()))).await?;
            let (mut inbox, mut archive) = (0, 0);
            for (change, swept) in step.into_iter().zip(results) {
                inbox += swept.inbox;
                archive += swept.archive;
                if swept.more {
                    let limit = (change.limit * LIMIT_FACTOR).min(STEP_MESSAGES);
                    waiting.push_back(SweepMessages { limit, ..change });
                }
            }
            if !on_step(Swept { inbox, archive, more: !waiting.is_empty() }) {
                break;
            }
            if !is_late {
                sleep(began.elapsed().min(MAX_PAUSE)).await;
            }
        }
        Ok(())
    }

    /// As [`sweep_accounts`](Self::sweep_accounts), for one account and without a deadline.
    ///
    /// # Errors
    /// The same as for every write.
    pub async fn sweep_messages(
        &self,
        user: &BareJid,
        rules: SweepRules,
        on_step: impl FnMut(Swept) -> bool,
    ) -> Result<(), StorageError> {
        self.sweep_accounts(vec![user.clone()], rules, None, on_step).await
    }
}

/// Takes the first changes whose limits add up to at most `messages`.
fn take_step(waiting: &mut VecDeque<SweepMessages>, mut messages: u32) -> Vec<SweepMessages> {
    let mut step = Vec::new();
    while let Some(left) = waiting.front().and_then(|change| messages.checked_sub(change.limit)) {
        messages = left;
        step.extend(waiting.pop_front());
    }
    step
}

#[cfg(test)]
mod tests {
    use althing_proto::time::Timestamp;

    use super::*;
    use crate::CreateAccount;
    use crate::conformance::messages::{archived, message};
    use crate::conformance::{account, jid};

    /// Sweeps accounts that each have `expired` messages and a newer one. Returns what each step has deleted.
    async fn steps(accounts: u64, expired: u64, deadline: Option<Instant>) -> Vec<u32> {
        let (storage, expiry) = (Storage::memory(), Timestamp::from_millis(expired));
        let users: Vec<_> = (0..accounts).map(|number| jid(&format!("user{number}@example.com"))).collect();
        for (index, user) in (0..).zip(&users) {
            storage.run(CreateAccount { user: user.clone(), account: account(1) }).await.unwrap();
            for number in 0..=expired {
                let mut message = message(number * accounts + index, 0);
                message.owners.truncate(1);
                (message.owners[0].owner, message.stamp) = (user.clone(), Timestamp::from_millis(number));
                storage.store_message(message).await.unwrap();
            }
        }
        let rules = SweepRules { now: expiry, archive_before: Some(expiry), archive_bytes: None };
        let mut steps = Vec::new();
        let record = |step: Swept| {
            steps.push(step.archive);
            true
        };
        storage.sweep_accounts(users.clone(), rules, deadline, record).await.unwrap();
        for user in users {
            assert_eq!(archived(&storage, user.as_str()).await.len(), 1, "{user} keeps the newer message");
        }
        steps
    }

    #[tokio::test]
    async fn accounts_with_few_expired_messages_share_a_step() {
        assert_eq!(steps(120, 2, None).await, [100, 100, 40]);
    }

    #[tokio::test]
    async fn steps_are_small_until_the_sweep_is_late() {
        assert_eq!(steps(10, 300, None).await.into_iter().max(), Some(STEP_MESSAGES));
        assert_eq!(steps(10, 300, Some(Instant::now())).await.into_iter().max(), Some(LATE_STEP_MESSAGES));
    }
}
