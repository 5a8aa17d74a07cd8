//! A bounded queue of lines, and the thread that writes them. No caller waits for the destination, or sees its errors.
//!
//! tracing-appender's queue would not do: it is bounded in lines instead of bytes, marks no gaps in the output, does not count the
//! lines that it fails to write, and can be flushed only once.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

/// Maximum size of the queued lines, in bytes. This is about 50,000 lines.
const MAX_QUEUED_BYTES: usize = 8 << 20;
/// Additional space for urgent lines, in bytes.
const RESERVE_BYTES: usize = 1 << 20;
/// Interval between two attempts to report a gap, while the destination fails and there is nothing else to write.
const REPORT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before a write to a full destination is retried, if the parent process has made it non-blocking.
const WOULD_BLOCK_DELAY: Duration = Duration::from_millis(5);

/// Decides which lines are dropped first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Priority {
    /// Dropped if the queue is full.
    Normal,
    /// May use a reserve, so that a flood of other lines does not hide why a process has failed.
    Urgent,
}

/// How the owner of a queue learns of dropped lines, and tells the reader.
#[derive(Debug, Clone, Copy)]
pub struct LossReport {
    /// Called for each dropped line. It must not write to the queue.
    pub count: fn(),
    /// Makes the line that stands in place of this many dropped lines.
    pub line: fn(u64) -> String,
}

/// The problems of a queue's destination.
#[derive(Debug, Clone, Default)]
pub struct WriteStatus {
    /// The error of the last write, if it has failed.
    pub error: Option<String>,
    /// How long the current line has been waiting for the destination.
    pub blocked_for: Duration,
    /// The number of all dropped lines.
    pub dropped: u64,
    /// Whether some of them have not been reported to the reader yet.
    pub has_unreported_gap: bool,
    /// The time since a line was last dropped.
    pub since_last_drop: Option<Duration>,
}

/// Writes lines to one destination, in order. Its thread runs until the process ends.
#[derive(Debug, Clone)]
pub struct LineQueue(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    state: Mutex<State>,
    /// Wakes the thread.
    has_work: Condvar,
    /// Wakes the callers of `flush`.
    has_progressed: Condvar,
    report: LossReport,
}

#[derive(Debug, Default)]
struct State {
    entries: VecDeque<Entry>,
    bytes: usize,
    /// Set from an overflow until the queue is half empty, so that a slow reader gets a few long gaps instead of every other line.
    is_overflowing: bool,
    /// The number of lines that were dropped after the last entry.
    gap: u64,
    /// The numbers of entries that were queued, and that the thread has finished.
    queued: u64,
    finished: u64,
    /// Set from a flush that has timed out until the queue is empty.
    is_lagging: bool,
    writing_since: Option<Instant>,
    error: Option<String>,
    dropped: u64,
    reported: u64,
    last_drop: Option<Instant>,
}

#[derive(Debug)]
struct Entry {
    /// The number of lines that were dropped before this one.
    gap: u64,
    /// Empty if only the gap is to be reported.
    line: Box<[u8]>,
}

impl LineQueue {
    /// Starts a thread called `name` that writes to `destination`.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start(
        name: &str,
        destination: impl Write + Send + 'static,
        report: LossReport,
    ) -> io::Result<Self> {
        let shared = Arc::new(Shared {
            state: Mutex::default(),
            has_work: Condvar::new(),
            has_progressed: Condvar::new(),
            report,
        });
        let writer = Writer {
            shared: Arc::clone(&shared),
            destination: Box::new(destination),
            unreported: 0,
            is_inside_line: false,
        };
        std::thread::Builder::new().name(name.to_owned()).spawn(move || writer.run())?;
        Ok(LineQueue(shared))
    }

    /// Queues a line, which includes its line feed, or drops it if the queue is full.
    pub fn push(&self, line: &[u8], priority: Priority) {
        let line = Box::<[u8]>::from(line);
        let mut state = self.0.state.lock();
        if state.bytes <= MAX_QUEUED_BYTES / 2 {
            state.is_overflowing = false;
        }

        let bytes = state.bytes + line.len();
        let has_space = match priority {
            Priority::Normal => !state.is_overflowing && bytes <= MAX_QUEUED_BYTES,
            Priority::Urgent => bytes <= MAX_QUEUED_BYTES + RESERVE_BYTES,
        };
        if has_space {
            state.append(line);
        } else {
            state.is_overflowing = true;
            state.gap += 1;
            self.0.count_drop(&mut state);
        }

        drop(state);
        self.0.has_work.notify_one();
    }

    /// Waits until the lines that are queued now are written or have failed. Returns `false` if `deadline` comes first.
    pub fn flush(&self, deadline: Instant) -> bool {
        let mut state = self.0.state.lock();
        if state.gap > 0 {
            state.append(Box::default());
        }

        let last = state.queued;
        self.0.has_progressed.wait_while_until(&mut state, |state| state.finished < last, deadline);

        let is_flushed = state.finished >= last;
        state.is_lagging |= !is_flushed;
        is_flushed
    }

    /// Whether a flush has timed out, and the destination has not caught up since. Another short wait would be useless.
    pub(crate) fn is_lagging(&self) -> bool {
        self.0.state.lock().is_lagging
    }

    /// The current problems of the destination.
    pub fn status(&self) -> WriteStatus {
        let state = self.0.state.lock();
        WriteStatus {
            error: state.error.clone(),
            blocked_for: state.writing_since.map_or(Duration::ZERO, |since| since.elapsed()),
            dropped: state.dropped,
            has_unreported_gap: state.reported < state.dropped,
            since_last_drop: state.last_drop.map(|time| time.elapsed()),
        }
    }
}

impl Shared {
    fn count_drop(&self, state: &mut State) {
        state.dropped += 1;
        state.last_drop = Some(Instant::now());
        (self.report.count)();
    }
}

impl State {
    fn append(&mut self, line: Box<[u8]>) {
        self.bytes += line.len();
        self.queued += 1;
        self.entries.push_back(Entry { gap: std::mem::take(&mut self.gap), line });
    }
}

/// The thread of a queue.
struct Writer {
    shared: Arc<Shared>,
    destination: Box<dyn Write + Send>,
    /// The number of lines that are missing at the end of the output.
    unreported: u64,
    /// Whether the output ends in a part of a line, as when the disk has become full.
    is_inside_line: bool,
}

impl Writer {
    fn run(mut self) {
        loop {
            let entry = self.next_entry();
            self.unreported += entry.gap;
            let result = self.report_gap().and_then(|()| self.write(&entry.line));

            let mut state = self.shared.state.lock();
            if result.is_err() && !entry.line.is_empty() {
                self.unreported += 1;
                self.shared.count_drop(&mut state);
            }
            state.error = result.err().map(|error| error.to_string());
            state.writing_since = None;
            state.finished += 1;
            state.is_lagging &= !state.entries.is_empty();

            drop(state);
            self.shared.has_progressed.notify_all();
        }
    }

    /// Waits for the next entry. A gap is reported even if no line follows it.
    fn next_entry(&self) -> Entry {
        let mut state = self.shared.state.lock();
        loop {
            if let Some(entry) = state.entries.pop_front() {
                state.bytes -= entry.line.len();
                state.writing_since = Some(Instant::now());
                return entry;
            }

            if state.gap > 0 {
                state.append(Box::default());
            } else if self.unreported > 0 {
                self.shared.has_work.wait_for(&mut state, REPORT_RETRY_DELAY);
                state.append(Box::default());
            } else {
                self.shared.has_work.wait(&mut state);
            }
        }
    }

    fn report_gap(&mut self) -> io::Result<()> {
        if self.unreported == 0 {
            return Ok(());
        }

        if self.is_inside_line {
            self.write(b"\n")?;
        }
        self.write((self.shared.report.line)(self.unreported).as_bytes())?;

        self.shared.state.lock().reported += std::mem::take(&mut self.unreported);
        Ok(())
    }

    /// Each line has its own system call, so that the lines of processes that share a pipe do not mix.
    fn write(&mut self, mut line: &[u8]) -> io::Result<()> {
        while !line.is_empty() {
            match self.destination.write(line) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(length) => {
                    line = line.get(length..).unwrap_or_default();
                    self.is_inside_line = !line.is_empty();
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => std::thread::sleep(WOULD_BLOCK_DELAY),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPORT: LossReport = LossReport { count: || (), line: |lines| format!("lost {lines}\n") };

    /// A file that accepts `space` more bytes, and then fails with `error`.
    #[derive(Clone)]
    struct Destination(Arc<Mutex<Content>>);

    struct Content {
        written: Vec<u8>,
        space: usize,
        error: ErrorKind,
    }

    impl Destination {
        fn with_queue(space: usize, error: ErrorKind) -> (Destination, LineQueue) {
            let destination =
                Destination(Arc::new(Mutex::new(Content { written: Vec::new(), space, error })));
            (destination.clone(), LineQueue::start("test", destination, REPORT).unwrap())
        }

        fn allow(&self, space: usize) {
            self.0.lock().space = space;
        }

        fn text(&self) -> String {
            String::from_utf8(self.0.lock().written.clone()).unwrap()
        }
    }

    impl Write for Destination {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let mut content = self.0.lock();
            if content.space == 0 {
                return Err(content.error.into());
            }

            let length = bytes.len().min(content.space);
            content.space -= length;
            content.written.extend(&bytes[..length]);
            Ok(length)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn flush(queue: &LineQueue) {
        assert!(queue.flush(Instant::now() + Duration::from_secs(60)));
    }

    fn until(condition: impl Fn() -> bool) {
        let began = Instant::now();
        while !condition() {
            assert!(began.elapsed() < Duration::from_secs(60));
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    #[test]
    fn a_burst_from_several_threads_arrives_completely_and_in_order() {
        let (destination, queue) = Destination::with_queue(usize::MAX, ErrorKind::Other);
        let line = |thread: usize, number: usize| format!("{thread} {number:0150}");
        std::thread::scope(|scope| {
            for thread in 0..4 {
                let queue = &queue;
                scope.spawn(move || {
                    for number in 0..10_000 {
                        queue.push((line(thread, number) + "\n").as_bytes(), Priority::Normal);
                    }
                });
            }
        });
        flush(&queue);

        let text = destination.text();
        for thread in 0..4 {
            let prefix = format!("{thread} ");
            let own = text.lines().filter(|line| line.starts_with(&prefix));
            assert!(own.eq((0..10_000).map(|number| line(thread, number))));
        }
    }

    #[test]
    fn a_stalled_reader_costs_bounded_memory_and_learns_what_it_has_missed() {
        let (destination, queue) = Destination::with_queue(0, ErrorKind::WouldBlock);
        let line = "x".repeat(1_023) + "\n";
        for _ in 0..20_000 {
            queue.push(line.as_bytes(), Priority::Normal);
        }
        queue.push(b"why it has failed\n", Priority::Urgent);
        assert!(queue.0.state.lock().bytes <= MAX_QUEUED_BYTES + RESERVE_BYTES);
        assert!(!queue.flush(Instant::now() + Duration::from_millis(10)));
        assert!(queue.is_lagging() && queue.status().has_unreported_gap);

        destination.allow(usize::MAX);
        flush(&queue);
        queue.push(b"later\n", Priority::Normal);
        flush(&queue);

        let status = queue.status();
        let kept = line.repeat(20_000 - usize::try_from(status.dropped).unwrap());
        assert!(destination.text() == format!("{kept}lost {}\nwhy it has failed\nlater\n", status.dropped));
        assert!(kept.len() >= MAX_QUEUED_BYTES);
        assert!(!queue.is_lagging() && !status.has_unreported_gap);
    }

    #[test]
    fn a_disk_that_has_space_again_gets_the_report_on_its_own_line() {
        let (destination, queue) = Destination::with_queue(7, ErrorKind::StorageFull);
        for line in ["one\n", "second\n", "third\n"] {
            queue.push(line.as_bytes(), Priority::Normal);
        }
        flush(&queue);
        assert!(queue.status().error.is_some());

        // Nothing more is logged.
        destination.allow(usize::MAX);
        until(|| queue.status().error.is_none());
        assert_eq!(destination.text(), "one\nsec\nlost 2\n");
    }

    #[test]
    fn an_oversized_line_is_reported_and_does_not_affect_the_next() {
        let (destination, queue) = Destination::with_queue(usize::MAX, ErrorKind::Other);
        queue.push(&vec![b'x'; MAX_QUEUED_BYTES + 1], Priority::Normal);
        until(|| destination.text() == "lost 1\n");

        queue.push(b"next\n", Priority::Normal);
        flush(&queue);
        assert_eq!(destination.text(), "lost 1\nnext\n");
    }
}
