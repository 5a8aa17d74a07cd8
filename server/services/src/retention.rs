//! Deletes expired messages, invitations, reports and records of sends, and the rest of partly deleted accounts. In a cluster, each node
//! expires the messages of its share of the accounts, which one node lists for all. The first node that is up does the rest.
//!
//! A round goes through the accounts of each domain, a few at a time, and sends a command to the store only for accounts with
//! expired messages. It spreads the deletions over most of its interval. After a membership change, an account may be swept twice,
//! which is harmless, or only in the next round. After an error, the next round starts from the beginning.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep_until};

use althing_base::metrics::Dropped;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::ExpireMessages;
use althing_cluster::wire;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_engine::core::shares::{divide, hand_out, is_lister, workers};
use althing_engine::routing::rooms::host_of;
use althing_modules::invitations;
use althing_modules::reporting::evidence::read_open;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::{
    DropEvidence, Evidence, EvidenceKind, FindDueAmong, FindOldSends, ForgetSends, ListMailboxes, OpenReport,
    RemoveReport, Reporter, StorageError, SweepPace, SweepRules, Swept,
};

/// Time from the beginning of one round to the next, at least and at most.
const MIN_ROUND_INTERVAL: Duration = Duration::from_mins(1);
const MAX_ROUND_INTERVAL: Duration = Duration::from_mins(10);
/// The time that each account adds to the interval. Visiting an account costs several times as much as deleting one more of its
/// messages, so all but small sites let them accumulate.
const INTERVAL_PER_ACCOUNT: Duration = Duration::from_millis(60);
/// The same for a round after the limits have changed, whose effect the operator is waiting for.
const CATCH_UP_PER_ACCOUNT: Duration = Duration::from_millis(5);
/// The part of the interval over which deletions are spread. The rest is a reserve for slow commits.
const PACED_PART: f64 = 0.75;
/// Delay after each page, unless the round is late.
const PAGE_DELAY: Duration = Duration::from_millis(50);
/// Number of accounts that one query checks.
const ACCOUNTS_PER_PAGE: u32 = 200;
/// A node interrupts its share after this time, so that it replies before the task times out.
const MAX_SHARE_TIME: Duration = Duration::from_secs(20);
/// How long a request to send a message can be repeated.
const SEND_RETENTION: Duration = Duration::from_hours(24);
/// Number of records of sends that one change deletes. In PostgreSQL, each takes two locks.
const SENDS_PER_CHANGE: usize = 50;

/// The totals of a round.
#[derive(Debug, Default, PartialEq, Eq)]
struct Round {
    /// Deleted messages of inboxes and of archives.
    inbox: u64,
    archive: u64,
    /// Listed accounts, including the shares of other nodes.
    accounts: u32,
    /// Unset if the node has lost its lease or the limits have changed.
    is_complete: bool,
}

impl Round {
    /// Logs the deletions, and returns the number of accounts.
    fn report(&self) -> u32 {
        if self.inbox + self.archive > 0 {
            tracing::info!(expired = self.inbox, deleted = self.archive, "old messages were deleted");
        }
        self.accounts
    }
}

/// Runs until it is dropped. `now` reads the [expiry time](NodeContext::expiry_time).
pub async fn run(node: Arc<NodeContext>, now: impl Fn() -> Timestamp) {
    let messages = Job::cleanup("message_expiry", MIN_ROUND_INTERVAL, Scope::Share);
    let mut last = None;
    let invitations = async || Ok(invitations::delete_old(&node, now()).await.map(|_| Next::Interval)?);
    tokio::join!(
        messages.run(&node, async || round_if_due(&node, now(), &mut last).await),
        // Its first round does not wait, because a restore may have left erasures.
        Job::new("account_deletions", MAX_ROUND_INTERVAL, Scope::OneNode)
            .run(&node, async || finish_deletions(&node).await),
        Job::cleanup("invitation_expiry", MAX_ROUND_INTERVAL, Scope::OneNode).run(&node, invitations),
        Job::cleanup("report_expiry", MAX_ROUND_INTERVAL, Scope::OneNode)
            .run(&node, async || delete_old_reports(&node, now()).await),
        Job::cleanup("idempotency_keys", MAX_ROUND_INTERVAL, Scope::OneNode)
            .run(&node, async || forget_sends(&node, now()).await),
    );
}

/// The last complete round of this node.
pub struct LastRound {
    began: Instant,
    time: Timestamp,
    /// The rules of all domains for that time.
    rules: Vec<SweepRules>,
    accounts: u32,
}

fn rules_of_domains(node: &NodeContext, time: Timestamp) -> Vec<SweepRules> {
    let config = node.config();
    config.xmpp.domains.iter().map(|domain| config.sweep_rules(domain, time)).collect()
}

/// Runs a round if its interval has passed, or if the limits have changed.
///
/// # Errors
/// The error of the store.
pub async fn round_if_due(
    node: &NodeContext,
    now: Timestamp,
    last: &mut Option<LastRound>,
) -> anyhow::Result<Next> {
    if !is_sweeper(node) {
        return Ok(Next::NotReady);
    }
    if !is_lister(node) {
        return Ok(Next::Interval);
    }

    let began = Instant::now();
    let accounts = last.as_ref().map_or(0, |last| last.accounts);
    let mut per_account = CATCH_UP_PER_ACCOUNT;
    if let Some(last) = last.as_ref().filter(|last| last.rules == rules_of_domains(node, last.time)) {
        let interval = interval(accounts, INTERVAL_PER_ACCOUNT);
        // Checks are a minimal interval apart, so the nearest one counts.
        if last.began.elapsed() + MIN_ROUND_INTERVAL / 2 >= interval {
            per_account = INTERVAL_PER_ACCOUNT;
        } else if now < last.time.after(interval) {
            return Ok(Next::Interval);
        }
    }

    let rules = rules_of_domains(node, now);
    let round = round(node, now, accounts, per_account).await?;
    let accounts = round.report();
    if round.is_complete {
        *last = Some(LastRound { began, time: now, rules, accounts });
    }
    Ok(Next::After(MIN_ROUND_INTERVAL.saturating_sub(began.elapsed())))
}

fn interval(accounts: u32, per_account: Duration) -> Duration {
    (per_account * accounts).clamp(MIN_ROUND_INTERVAL, MAX_ROUND_INTERVAL)
}

/// The time from the start of a round by which the first `listed` of the `expected` accounts should be swept.
fn schedule(listed: u32, expected: u32, per_account: Duration) -> Duration {
    let all = expected.max(listed).max(1);
    interval(all, per_account).mul_f64(PACED_PART * f64::from(listed) / f64::from(all))
}

fn is_sweeper(node: &NodeContext) -> bool {
    Scope::Share.includes(node)
}

/// The number of nodes that expire messages.
fn sweepers(node: &NodeContext) -> u32 {
    workers(node).len() as u32
}

/// One node's accounts of a page. Nodes of different releases exchange it: fields never change.
#[derive(Serialize, Deserialize)]
pub struct ExpiryShare {
    users: Vec<BareJid>,
    rules: SweepRules,
    /// The time over which the deletions are spread.
    period: Duration,
    /// The time until the round is late.
    time_left: Duration,
}

/// Executes [`ExpireMessages`].
pub async fn expire_share(node: &NodeContext, share: &ExpiryShare) -> Result<Swept, StorageError> {
    let began = Instant::now();
    let rules = share.rules;
    let users = node.storage.ask(FindDueAmong { users: share.users.clone(), rules }).await?;

    let pace = SweepPace {
        period: share.period,
        deadline: began.checked_add(share.time_left),
        // On PostgreSQL, each node has its own writer.
        sweepers: if node.storage.engine.postgres().is_some() { 1 } else { sweepers(node) },
    };
    let mut all = Swept::default();
    let count = |step: Swept| {
        all = Swept { inbox: all.inbox + step.inbox, archive: all.archive + step.archive, more: step.more };
        (0..step.inbox).for_each(|_| node.metrics.dropped(Dropped::Expired));
        is_sweeper(node) && began.elapsed() < MAX_SHARE_TIME
    };
    // An explicit period is exact, and a bot must not answer old commands.
    let is_period_set = node.config().offline.expiry_days.is_some();
    let keeps_only_copies = |user: &BareJid| !is_period_set && !allows(node, user, Ability::RunByPlugin);
    node.storage.sweep_messages(users, rules, pace, keeps_only_copies, count).await?;
    Ok(all)
}

/// Lets `host` expire the messages of its share, or else does it here.
async fn expire_on(node: &NodeContext, host: NodeId, mut share: ExpiryShare) -> Result<Round, StorageError> {
    let mut all = Round { is_complete: share.users.is_empty(), ..Round::default() };
    while !all.is_complete && is_sweeper(node) {
        let began = Instant::now();
        let swept = if let Ok(encoded) = wire::encode(&share)
            && let Some(reply) = hand_out(node, host, ExpireMessages { share: encoded.into() }).await
            && let Ok(swept) = wire::decode::<Swept>(&reply)
        {
            swept
        } else {
            expire_share(node, &share).await?
        };
        all.inbox += u64::from(swept.inbox);
        all.archive += u64::from(swept.archive);
        all.is_complete = !swept.more;
        share.period = share.period.saturating_sub(began.elapsed());
        share.time_left = share.time_left.saturating_sub(began.elapsed());
    }
    Ok(all)
}

/// Deletes the reports of rules, and the evidence of other reports, once the archives would no longer have their messages.
async fn delete_old_reports(node: &NodeContext, now: Timestamp) -> anyhow::Result<Next> {
    let mut after = 0;
    loop {
        let page = read_open(node, after, u64::MAX).await?;
        for OpenReport { number, report, evidence } in page.rows {
            let has_expired = |message: &&Evidence| {
                let is_post = message.kind == EvidenceKind::Post;
                let archive = if is_post { message.from.domain().as_str() } else { &report.domain };
                is_past_retention(node, archive, message.time, now)
            };
            let ids: Vec<_> = evidence.iter().filter(has_expired).map(|message| message.id).collect();
            if !ids.is_empty() {
                node.storage.run(DropEvidence { number, ids }).await?;
            }

            if matches!(report.reporter, Reporter::Rule { .. })
                && is_past_retention(node, &report.domain, report.at, now)
            {
                node.storage.run(RemoveReport { number, domains: None }).await?;
                tracing::info!(
                    id = number,
                    "an open report was deleted, because its message is past the retention"
                );
            }
            after = number;
        }
        if !page.more {
            return Ok(Next::Interval);
        }
    }
}

/// Whether the archives of `domain` no longer keep a message from `time`.
fn is_past_retention(node: &NodeContext, domain: &str, time: Timestamp, now: Timestamp) -> bool {
    node.config().sweep_rules(domain, now).archive_before.is_some_and(|expiry| time < expiry)
}

/// Deletes the records of sends that can no longer be repeated.
async fn forget_sends(node: &NodeContext, now: Timestamp) -> anyhow::Result<Next> {
    let before = Timestamp::from_millis(now.as_millis().saturating_sub(SEND_RETENTION.as_secs() * 1_000));
    let mut query = FindOldSends { before, after: None };
    loop {
        let old = node.storage.ask(query.clone()).await?;
        for sends in old.chunks(SENDS_PER_CHANGE) {
            node.storage.run(ForgetSends { sends: sends.to_vec() }).await?;
        }
        let Some(last) = old.last() else { break };
        query.after = Some(*last);
    }
    Ok(Next::Interval)
}

/// One round through all accounts, with the current configuration. It is paced for the `expected` number of accounts.
async fn round(
    node: &NodeContext,
    now: Timestamp,
    expected: u32,
    per_account: Duration,
) -> Result<Round, StorageError> {
    let domains = node.config().xmpp.domains.clone();
    let began = Instant::now();
    let initial_rules = rules_of_domains(node, now);
    let mut all = Round::default();
    let deadline = began + MAX_ROUND_INTERVAL;
    for domain in domains {
        let mut after = None;
        loop {
            if !is_lister(node) || !is_sweeper(node) {
                return Ok(all);
            }
            // A slow round gives way to one that applies new limits to all accounts.
            if per_account == INTERVAL_PER_ACCOUNT && rules_of_domains(node, now) != initial_rules {
                return Ok(all);
            }

            let rules = node.config().sweep_rules(&domain, now);
            let limit = ACCOUNTS_PER_PAGE * sweepers(node);
            let page = node.storage.ask(ListMailboxes { domain: domain.clone(), after, limit }).await?;
            after = if page.more { page.rows.last().cloned() } else { None };
            all.accounts += page.rows.len() as u32;

            let period = schedule(all.accounts, expected, per_account).saturating_sub(began.elapsed());
            let time_left = deadline.saturating_duration_since(Instant::now());
            let shares = divide(node, page.rows, |user| host_of(node, user)).into_iter();
            let sweeps = shares
                .map(|(host, users)| expire_on(node, host, ExpiryShare { users, rules, period, time_left }));
            for swept in join_all(sweeps).await {
                let swept = swept?;
                all.inbox += swept.inbox;
                all.archive += swept.archive;
            }

            if after.is_none() {
                break;
            }
            sleep_until(deadline.min(Instant::now() + PAGE_DELAY)).await;
        }
    }
    Ok(Round { is_complete: true, ..all })
}

/// Completes the deletions of accounts whose node has failed meanwhile, and the erasures that a restore has left.
async fn finish_deletions(node: &Arc<NodeContext>) -> anyhow::Result<Next> {
    for user in node.storage.finish_deletions().await? {
        tracing::info!(jid = %user, "an interrupted deletion was completed");
    }
    Box::pin(crate::erasure::repeat_pending(node)).await?;
    Ok(Next::Interval)
}

#[cfg(test)]
mod tests {
    use althing_base::config::Host;
    use althing_cluster::lease::Lease;
    use althing_proto::jid::Jid;
    use althing_proto::stanza_id::StanzaId;
    use althing_storage::{
        AbuseReport, ArchiveDefault, ArchiveQuery, FileReport, FileReportWithEvidence, GetInboxSummary,
        GetSend, InboxDelivery, InboxShares, MessageOwner, ReadArchive, SendKey, Storage, StoreMessage,
    };

    use super::*;

    const DAY: u64 = 24 * 60 * 60 * 1_000;

    /// Midnight of day `number` since 1970.
    fn day(number: u64) -> Timestamp {
        Timestamp::from_millis(number * DAY)
    }

    fn juliet() -> BareJid {
        BareJid::new("juliet@localhost").unwrap()
    }

    async fn node() -> NodeContext {
        let node = crate::testing::context();
        node.has_account(&juliet()).await;
        node
    }

    /// Stores a message for Juliet on day `number`, with the expiry and quota of the configuration.
    async fn keep(node: &NodeContext, number: u64) {
        let config = node.config();
        let inbox = InboxDelivery {
            sessions: Vec::new(),
            expires: config.offline.expires(day(number)),
            quota: config.offline.quota(),
            each_device: false,
        };
        let owner = MessageOwner {
            owner: juliet(),
            peer: Jid::new("romeo@localhost/orchard").unwrap(),
            outgoing: false,
            archive: Some(ArchiveDefault::Always),
            inbox: Some(inbox),
        };
        let id = StanzaId::derived(b"test", &[&number.to_be_bytes()]);
        let message = StoreMessage {
            name: None,
            id,
            stamp: day(number),
            xml: "<message/>".into(),
            owners: vec![owner],
        };
        node.storage.store_message(message).await.unwrap();
    }

    /// The number of pending messages and of archived messages.
    async fn there(storage: &Storage) -> (u32, u64) {
        let query = ArchiveQuery { limit: 1, ..ArchiveQuery::default() };
        let page = storage.ask(ReadArchive { user: juliet(), query }).await.unwrap().unwrap();
        (storage.ask(GetInboxSummary { user: juliet() }).await.unwrap().messages, page.count.unwrap())
    }

    /// R22: pending messages expire after `offline.expiry_days` and archived messages after `archive.retention_days`, not a day
    /// earlier. The test sets the clock.
    #[tokio::test]
    async fn r22_old_messages_go_when_their_time_has_come() {
        let node = node().await;
        keep(&node, 1).await;
        keep(&node, 3).await;
        for (today, left) in [
            (30, (2, 2)),
            (31, (1, 2)),
            (32, (1, 2)),
            (33, (0, 2)),
            (366, (0, 2)),
            (367, (0, 1)),
            (368, (0, 1)),
            (369, (0, 0)),
        ] {
            round(&node, day(today), 0, Duration::ZERO).await.unwrap();
            assert_eq!(there(&node.storage).await, left, "on day {today}");
        }
    }

    #[tokio::test]
    async fn a_report_loses_its_evidence_when_the_archive_would() {
        let node = node().await;
        let romeo = Jid::new("romeo@localhost").unwrap();
        let message = |number: u8| Evidence {
            id: StanzaId::from_bytes([number; 16]),
            kind: EvidenceKind::Chat,
            from: romeo.clone(),
            author: Some(romeo.to_bare()),
            time: day(number.into()),
            texts: vec!["an insult".to_owned()],
            is_encrypted: false,
            files: Vec::new(),
        };
        let evidence = vec![message(1), message(3)];
        let report = AbuseReport {
            at: day(300),
            domain: "localhost".to_owned(),
            reporter: Reporter::User(juliet()),
            about: romeo.clone(),
            reason: "abuse".to_owned(),
            text: String::new(),
            stanzas: Vec::new(),
        };
        let filing = FileReport { report, limit: 1 };
        node.storage.run(FileReportWithEvidence { filing, evidence }).await.unwrap();

        for (today, left) in [(366, 2), (367, 1), (369, 0), (999, 0)] {
            delete_old_reports(&node, day(today)).await.unwrap();
            let open = read_open(&node, 0, 1).await.unwrap().rows;
            assert_eq!(open[0].evidence.len(), left, "on day {today}");
        }
    }

    #[tokio::test]
    async fn the_retention_of_a_domain_replaces_that_of_the_server() {
        let node = node().await;
        keep(&node, 1).await;
        for (days, today, left) in [(0, 1_000, 1), (10, 11, 1), (10, 12, 0)] {
            let host = Host { domain: "localhost".to_owned(), retention_days: Some(days), ..Host::default() };
            node.configure(|config| config.xmpp.hosts = vec![host]);
            round(&node, day(today), 0, Duration::ZERO).await.unwrap();
            assert_eq!(there(&node.storage).await.1, left, "on day {today}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_small_site_deletes_expired_messages_each_minute() {
        let node = Arc::new(node().await);
        let mut running = std::pin::pin!(run(Arc::clone(&node), || day(10_000)));
        for number in 1..=3 {
            keep(&node, number).await;
            assert!(tokio::time::timeout(Duration::from_secs(61), &mut running).await.is_err());
            assert_eq!(there(&node.storage).await, (0, 0));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_site_has_fewer_rounds_but_follows_a_new_limit_or_a_clock_jump_at_the_next_check() {
        let node = node().await;
        let mut last = None;
        let mut check = async |today| {
            keep(&node, 1).await;
            round_if_due(&node, day(today), &mut last).await.unwrap();
            last.as_mut().unwrap().accounts = 10_000;
            tokio::time::advance(MIN_ROUND_INTERVAL).await;
            there(&node.storage).await == (0, 0)
        };
        let mut rounds = Vec::new();
        for minute in 0..=21 {
            if check(10_000).await {
                rounds.push(minute);
            }
        }
        assert_eq!(rounds, [0, 10, 20]);
        assert!(check(10_001).await && !check(10_001).await);
        node.configure(|config| config.archive.retention_days = 7);
        assert!(check(10_001).await && !check(10_001).await);
    }

    /// The age and the size of an archive are limited separately, and 0 disables each limit.
    #[tokio::test]
    async fn an_archive_goes_by_age_and_size_as_configured() {
        let node = node().await;
        node.configure(|config| config.archive.retention_days = 0);
        keep(&node, 1).await;
        keep(&node, 2).await;
        round(&node, day(100_000), 0, Duration::ZERO).await.unwrap();
        assert_eq!(there(&node.storage).await, (0, 2));
        node.configure(|config| config.archive.max_bytes_per_user = 10);
        round(&node, day(100_000), 0, Duration::ZERO).await.unwrap();
        assert_eq!(there(&node.storage).await, (0, 1));
        node.configure(|config| config.archive.max_bytes_per_user = 0);
        round(&node, day(100_000), 0, Duration::ZERO).await.unwrap();
        assert_eq!(there(&node.storage).await, (0, 1));
    }

    #[tokio::test]
    async fn a_round_goes_on_until_all_is_gone_and_a_node_without_its_lease_leaves_it() {
        let mut node = node().await;
        let many = 450;
        for number in 1..=many {
            keep(&node, number).await;
        }
        let late = day(10_000);
        node.lease = Lease::none();
        assert_eq!(round(&node, late, 0, Duration::ZERO).await, Ok(Round::default()));
        assert_eq!(there(&node.storage).await, (u32::try_from(many).unwrap(), many));
        node.lease = Lease::always();
        let swept = round(&node, late, 0, Duration::ZERO).await.unwrap();
        assert_eq!((swept.inbox, swept.archive), (many, many));
        assert_eq!(there(&node.storage).await, (0, 0));
    }

    #[tokio::test]
    async fn a_send_can_be_repeated_for_a_day() {
        let node = node().await;
        let names: Vec<_> =
            (0..600_u64).map(|number| StanzaId::derived(b"test", &[&number.to_be_bytes()])).collect();
        for &id in &names {
            let message = StoreMessage { name: None, id, stamp: day(1), xml: "".into(), owners: Vec::new() };
            let key = SendKey { name: id, content: id };
            node.storage.store_message_once(key, message, InboxShares::UNLIMITED).await.unwrap();
        }
        for (today, left) in [(2, names.len()), (3, 0)] {
            forget_sends(&node, day(today)).await.unwrap();
            let records = node.storage.ask(Vec::from_iter(names.iter().map(|&name| GetSend { name }))).await;
            assert_eq!(records.unwrap().iter().flatten().count(), left);
        }
    }

    #[test]
    fn a_round_is_spread_over_most_of_its_interval() {
        let cases = [(0, 0), (200, 0), (200, 600), (600, 600), (500_000, 1_000_000)];
        assert_eq!(
            cases.map(|(listed, expected)| schedule(listed, expected, CATCH_UP_PER_ACCOUNT).as_secs()),
            [0, 45, 15, 45, 225]
        );
    }
}
