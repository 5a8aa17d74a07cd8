//! The reader threads. A read is a closure over the rows, so new kinds of reads need no change here.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use tokio::sync::mpsc;

use super::super::StorageError;
use super::rows::Rows;

/// Maximum number of reads that a thread takes from its queue at once.
const GROUP: usize = 64;

/// A read, including the delivery of its result.
pub(crate) type Read = Box<dyn FnOnce(&Rows) + Send>;

/// The queues of the reader threads.
pub(crate) struct Readers(Vec<Reader>);

struct Reader {
    queue: mpsc::Sender<Read>,
    /// Each waiting or running read has a reference.
    unfinished: Arc<()>,
}

impl Readers {
    /// Distributes reads to the threads that serve these queues.
    pub(crate) fn new(queues: Vec<mpsc::Sender<Read>>) -> Self {
        Readers(queues.into_iter().map(|queue| Reader { queue, unfinished: Arc::default() }).collect())
    }

    /// The queue with the fewest unfinished reads, and what to send to it. So no read waits behind a long one while a thread is idle.
    pub(crate) fn assign(&self, read: Read) -> Result<(mpsc::Sender<Read>, Read), StorageError> {
        let reader = self.0.iter().min_by_key(|reader| Arc::strong_count(&reader.unfinished));
        let Reader { queue, unfinished } = reader.ok_or(StorageError::Closed)?;
        let unfinished = Arc::clone(unfinished);
        let counted = move |rows: &Rows| {
            read(rows);
            drop(unfinished);
        };
        Ok((queue.clone(), Box::new(counted)))
    }

    /// Sends a read to a thread.
    pub(crate) fn send(&self, read: Read) -> Result<(), StorageError> {
        let (queue, read) = self.assign(read)?;
        queue.try_send(read).map_err(|error| match error {
            mpsc::error::TrySendError::Full(_) => StorageError::Busy,
            mpsc::error::TrySendError::Closed(_) => StorageError::Closed,
        })
    }
}

/// Runs until all senders are dropped and the queue is empty.
pub(crate) fn run(rows: &Arc<Rows>, mut queue: mpsc::Receiver<Read>) {
    let mut group = Vec::with_capacity(GROUP);
    while queue.blocking_recv_many(&mut group, GROUP) > 0 {
        for read in group.drain(..) {
            if catch_unwind(AssertUnwindSafe(|| read(rows))).is_err() {
                let _remembered = rows.fail_panicked();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_avoid_a_thread_that_is_busy() {
        let ((first, mut busy), (second, mut idle)) = (mpsc::channel(9), mpsc::channel(9));
        let readers = Readers::new(vec![first, second]);
        let rows = Rows::in_memory();
        readers.send(Box::new(|_| ())).unwrap();
        let _running = busy.try_recv().unwrap();
        for _ in 0..3 {
            readers.send(Box::new(|_| ())).unwrap();
            idle.try_recv().unwrap()(&rows);
        }
    }
}
