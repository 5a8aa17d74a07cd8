//! Deletes the expired messages of many accounts, in steps.
//!
//! A step has one change for each of several accounts. They are submitted together, so they share a commit. One change for all of them
//! would need the locks of all these accounts at once in PostgreSQL.
//!
//! A sweep reads the oldest message of each account, because a time index would add writes to every message.

use std::collections::VecDeque;
use std::time::Duration;

use althing_cluster::feature::Feature;
use althing_proto::jid::BareJid;
use futures_util::future::try_join_all;
use tokio::time::{Instant, sleep};

use crate::concerns::retention::MESSAGES_PER_BATCH;
use crate::{Storage, StorageError, SweepMailbox, SweepMessages, SweepRules, Swept};

/// Maximum number of messages that a step deletes while the sweep is ahead of its schedule. Chats wait while a step is applied.
const GENTLE_STEP_MESSAGES: u32 = 32;

/// The same for a sweep that is behind its schedule.
const STEP_MESSAGES: u32 = MESSAGES_PER_BATCH as u32;

/// The same for a sweep that is late. A commit under load waits for hundreds of new messages, and each has two owners.
const LATE_STEP_MESSAGES: u32 = 8 * STEP_MESSAGES;

/// The limit of the first change of an account, and the factor for each further one. Most accounts have only a few expired messages.
const LIMIT_FACTOR: u32 = 4;

/// Maximum pause between two steps of a sweep that is behind its schedule.
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// A schedule stretches a step to at most this time per deleted message, so small sweeps finish early.
const MAX_TIME_PER_MESSAGE: Duration = Duration::from_millis(1);

/// The schedule of a sweep.
#[derive(Debug, Clone, Copy)]
pub struct SweepPace {
    /// The time over which the accounts are spread.
    pub period: Duration,
    /// From this time on, steps are larger and have no pauses, so that messages are deleted as fast as they can arrive.
    pub deadline: Option<Instant>,
    /// The number of nodes whose sweeps share one writer. Together they load it about as much as a single sweep.
    pub sweepers: u32,
}

impl SweepPace {
    /// The pace of a single sweeper that is not spread over any period.
    pub const IMMEDIATE: SweepPace = SweepPace { period: Duration::ZERO, deadline: None, sweepers: 1 };

    /// The pause after a step that `took` this long, when the sweep is `ahead` of its schedule.
    fn pause(&self, took: Duration, deleted: u32, ahead: Duration) -> Duration {
        let longest = (MAX_TIME_PER_MESSAGE * deleted * self.sweepers).saturating_sub(took);
        ahead.min(longest).max(took.min(MAX_PAUSE) * self.sweepers)
    }
}

impl Storage {
    /// Deletes the expired messages of these accounts. `on_step` gets the result of each step, and returns whether to continue.
    /// `keeps_only_copies` is [`SweepMailbox::keeps_only_copies`] for an account.
    ///
    /// A pause follows each step. It is longer while the sweep is ahead of its schedule, because a burst of deletions delays messages.
    ///
    /// # Errors
    /// The same as for every write.
    pub async fn sweep_messages(
        &self,
        users: Vec<BareJid>,
        rules: SweepRules,
        pace: SweepPace,
        keeps_only_copies: impl Fn(&BareJid) -> bool,
        mut on_step: impl FnMut(Swept) -> bool,
    ) -> Result<(), StorageError> {
        let start = Instant::now();
        let accounts = users.len();
        let late_messages = (LATE_STEP_MESSAGES / pace.sweepers.max(1)).max(STEP_MESSAGES);
        let mut waiting: VecDeque<_> =
            users.into_iter().map(|user| SweepMessages { user, rules, limit: LIMIT_FACTOR }).collect();

        while !waiting.is_empty() {
            let began = Instant::now();
            let is_late = pace.deadline.is_some_and(|deadline| began >= deadline);
            // The account in progress counts as finished, or the first one would never be paced.
            let ahead = |waiting: usize| {
                let progress = (accounts - waiting + 1).min(accounts) as f64 / accounts as f64;
                pace.period.mul_f64(progress).saturating_sub(start.elapsed())
            };
            let messages = match (is_late, ahead(waiting.len()).is_zero()) {
                (true, _) => late_messages,
                (false, true) => STEP_MESSAGES,
                (false, false) => GENTLE_STEP_MESSAGES,
            };

            let step = take_step(&mut waiting, messages);
            let changes = Vec::from_iter(
                step.iter().map(|change| self.sweep_one(change.clone(), keeps_only_copies(&change.user))),
            );
            let results = try_join_all(changes).await?;

            let mut inbox = 0;
            let mut archive = 0;
            for (change, swept) in step.into_iter().zip(results) {
                inbox += swept.inbox;
                archive += swept.archive;
                if swept.more {
                    let limit = (change.limit * LIMIT_FACTOR).min(STEP_MESSAGES);
                    // Accounts finish one after another, so their number measures the progress.
                    waiting.push_front(SweepMessages { limit, ..change });
                }
            }

            if !on_step(Swept { inbox, archive, more: !waiting.is_empty() }) {
                break;
            }
            if !is_late {
                sleep(pace.pause(began.elapsed(), inbox + archive, ahead(waiting.len()))).await;
            }
        }
        Ok(())
    }

    async fn sweep_one(&self, sweep: SweepMessages, keeps_only_copies: bool) -> Result<Swept, StorageError> {
        if self.engine.supports(Feature::MailboxSweeps) {
            self.run(SweepMailbox { sweep, keeps_only_copies }).await
        } else {
            self.run(sweep).await
        }
    }
}

/// Takes the first changes whose limits add up to at most `messages`.
fn take_step(waiting: &mut VecDeque<SweepMessages>, mut messages: u32) -> Vec<SweepMessages> {
    let mut step = Vec::new();
    if let Some(first) = waiting.front_mut() {
        first.limit = first.limit.min(messages);
    }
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
        paced_steps(accounts, expired, SweepPace { period: Duration::ZERO, deadline, sweepers: 1 }).await
    }

    async fn paced_steps(accounts: u64, expired: u64, pace: SweepPace) -> Vec<u32> {
        let storage = Storage::memory();
        let expiry = Timestamp::from_millis(expired);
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
        storage.sweep_messages(users.clone(), rules, pace, |_| false, record).await.unwrap();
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

    #[tokio::test(start_paused = true)]
    async fn a_sweep_with_time_to_spare_takes_gentle_steps() {
        let pace = SweepPace { period: Duration::from_secs(45), deadline: None, sweepers: 3 };
        assert_eq!(paced_steps(10, 300, pace).await.into_iter().max(), Some(GENTLE_STEP_MESSAGES));
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_sweep_fills_its_period_and_a_small_one_finishes_early() {
        let pace = SweepPace { period: Duration::from_millis(500), deadline: None, sweepers: 1 };
        for (expired, millis) in [(100, 450..550), (1, 10..50)] {
            let began = Instant::now();
            paced_steps(10, expired, pace).await;
            assert!(millis.contains(&began.elapsed().as_millis()), "{:?}", began.elapsed());
        }
    }

    #[tokio::test]
    async fn nodes_that_share_a_writer_share_a_late_step() {
        let pace = SweepPace { period: Duration::ZERO, deadline: Some(Instant::now()), sweepers: 4 };
        assert_eq!(paced_steps(3, 300, pace).await.into_iter().max(), Some(LATE_STEP_MESSAGES / 4));
    }
}
