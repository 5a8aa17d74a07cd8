//! A store that counts how often logins read from it, and can disturb the commit of a room.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use althing_storage::{Answer, Command, Query, Reply, Storage, StorageBackend, StorageError};

/// A failure of a commit.
#[derive(PartialEq)]
pub(crate) enum CommitFault {
    /// It is made, but its node never learns of it.
    NeverAnswered,
    UnknownButMade,
    UnknownAndNotMade,
}

/// Counts reads of rosters, as part of the login data and separately.
pub(crate) struct ObservedStore {
    backend: Arc<dyn StorageBackend>,
    of_logins: AtomicUsize,
    of_rosters: AtomicUsize,
    /// Number of all queries.
    pub(crate) queries: AtomicUsize,
    /// Number of queries for mailboxes that have been read.
    pub(crate) of_mailboxes: AtomicUsize,
    /// Answers about mailboxes wait for this lock.
    pub(crate) mailboxes: tokio::sync::Mutex<()>,
    fault: Mutex<Option<(CommitFault, oneshot::Sender<()>)>>,
}

impl ObservedStore {
    /// Counts the reads of `storage` from now on.
    pub(crate) fn wrap(storage: &mut Storage) -> Arc<ObservedStore> {
        let backend = Arc::clone(&storage.backend);
        let reads = Arc::new(ObservedStore {
            backend,
            of_logins: AtomicUsize::new(0),
            of_rosters: AtomicUsize::new(0),
            queries: AtomicUsize::new(0),
            of_mailboxes: AtomicUsize::new(0),
            mailboxes: tokio::sync::Mutex::default(),
            fault: Mutex::default(),
        });
        storage.backend = reads.clone();
        reads
    }

    /// The result is ready when the fault has happened.
    pub(crate) fn disturb_next_commit(&self, fault: CommitFault) -> oneshot::Receiver<()> {
        let (report, happened) = oneshot::channel();
        *self.fault.lock() = Some((fault, report));
        happened
    }

    /// Returns the number of reads by logins, and of separate reads of rosters.
    pub(crate) fn reads(&self) -> (usize, usize) {
        (self.of_logins.load(Ordering::SeqCst), self.of_rosters.load(Ordering::SeqCst))
    }
}

#[async_trait]
impl StorageBackend for ObservedStore {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        let fault = self
            .fault
            .lock()
            .take_if(|_| matches!(command, Command::CommitRoom(_) | Command::CreateOrEndRoom(_)));
        let Some((fault, report)) = fault else { return self.backend.run(command).await };
        if fault != CommitFault::UnknownAndNotMade {
            self.backend.run(command).await?;
        }
        report.send(()).unwrap();
        if fault == CommitFault::NeverAnswered {
            std::future::pending().await
        } else {
            Err(StorageError::Unknown)
        }
    }

    async fn ask(&self, query: Query) -> Result<Answer, StorageError> {
        self.queries.fetch_add(1, Ordering::SeqCst);
        if matches!(query, Query::GetMailboxes(_)) {
            let answer = self.backend.ask(query).await;
            self.of_mailboxes.fetch_add(1, Ordering::SeqCst);
            drop(self.mailboxes.lock().await);
            return answer;
        }
        let mut parts = vec![&query];
        while let Some(part) = parts.pop() {
            match part {
                Query::Together(together) => parts.extend(&together.queries),
                Query::Login(_) => drop(self.of_logins.fetch_add(1, Ordering::SeqCst)),
                Query::LoadRoster(_) | Query::GetRosterItem(_) | Query::GetRosterUpdates(_) => {
                    self.of_rosters.fetch_add(1, Ordering::SeqCst);
                }
                _ => {}
            }
        }
        self.backend.ask(query).await
    }
}
