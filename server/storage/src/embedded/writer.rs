//! The writer thread. It takes all waiting commands, applies them in order, writes one batch, flushes once, and answers
//! all of them. The work of a replica goes through the same queue, but is not flushed.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::SyncSender;

use althing_cluster::store_log::Seal;
use althing_proto::jid::BareJid;
use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};

use super::fault::Fault;
use super::keys;
use super::lsm::Lsm;
use super::rows::Rows;
use super::view::View;
use crate::concerns::accounts::finish_deletion;
use crate::{Command, Reply, StorageError};

/// Maximum number of commands that share one flush. Readers wait for a batch of this size for some milliseconds.
const GROUP: usize = 512;

/// An entry of the writer's queue.
pub(crate) enum Write {
    /// A change and its caller. It is boxed, because the queue is long and mostly empty.
    Command(Box<Command>, Caller),
    /// A job that runs between two groups of commands, and delivers its own result.
    Alone(Box<dyn FnOnce(&Rows) + Send>),
}

/// A caller that waits for a change.
pub(crate) struct Caller {
    /// Receives the answer.
    pub(crate) reply: oneshot::Sender<Result<Reply, StorageError>>,
    /// Whether the answer means that the change and all earlier ones are on disk. Otherwise the change is answered
    /// before the flush.
    pub(crate) is_durable: bool,
    /// Whether the change waits for the next entry of the queue that does not. Its caller adds one after a timeout.
    pub(crate) is_unhurried: bool,
}

impl Caller {
    fn answer(self, answer: Result<Reply, StorageError>) {
        // The caller may have stopped waiting.
        let _gone = self.reply.send(answer);
    }
}

/// Commands that share one flush. Its lists are reused for each group.
#[derive(Default)]
struct Group {
    commands: Vec<Command>,
    /// One for each command.
    callers: Vec<Caller>,
    /// The answers that wait for the flush.
    unflushed: Vec<(Caller, Result<Reply, StorageError>)>,
}

/// Runs until all senders are dropped and the queue is empty. The database is closed afterwards. `writeback` wakes the thread that
/// syncs fjall's files.
pub(crate) fn run(rows: &Arc<Rows>, mut queue: mpsc::Receiver<Write>, writeback: &SyncSender<()>) {
    let mut taken = Vec::with_capacity(GROUP);
    let mut group = Group::default();
    let can_wait = |write: &Write| matches!(write, Write::Command(_, caller) if caller.is_unhurried);
    let mut is_open = true;
    while is_open {
        let held = taken.len();
        is_open = queue.blocking_recv_many(&mut taken, GROUP - held) > 0;
        if is_open && taken.len() < GROUP && taken[held..].iter().all(can_wait) {
            continue;
        }
        if catch_unwind(AssertUnwindSafe(|| work(rows, &mut taken, &mut group))).is_err() {
            // Waiting callers learn of the failure because the sender of their answer is dropped.
            let _remembered = rows.fail_panicked();
            taken.clear();
            group = Group::default();
        }
        if rows.lsm().is_some_and(Lsm::needs_writeback) {
            let _already_woken = writeback.try_send(());
        }
    }
}

fn work(rows: &Rows, taken: &mut Vec<Write>, group: &mut Group) {
    for write in taken.drain(..) {
        match write {
            Write::Command(command, caller) => {
                group.commands.push(*command);
                group.callers.push(caller);
            }
            Write::Alone(job) => {
                answer(rows, group);
                job(rows);
            }
        }
    }
    answer(rows, group);
}

/// Applies the commands, flushes and answers, which empties the group. After a failed flush it is unknown what the disk contains, so
/// the store refuses all further writes.
fn answer(rows: &Rows, Group { commands, callers, unflushed }: &mut Group) {
    if commands.is_empty() {
        return;
    }
    let answers = match apply(rows, commands.drain(..)) {
        Ok(answers) => answers,
        Err(error) => return callers.drain(..).for_each(|caller| caller.answer(Err(error.clone()))),
    };
    for (caller, answer) in callers.drain(..).zip(answers) {
        if caller.is_durable {
            unflushed.push((caller, answer));
        } else {
            caller.answer(answer);
        }
    }

    let flushed = rows.flush().map_err(|fault| rows.fail(fault));
    for (caller, answer) in unflushed.drain(..) {
        caller.answer(flushed.clone().and(answer));
    }
}

/// Applies a single command.
pub(crate) fn apply_one(rows: &Rows, command: Command) -> Result<Reply, StorageError> {
    let answer = apply(rows, std::iter::once(command))?.pop();
    rows.flush().map_err(|fault| rows.fail(fault))?;
    answer.unwrap_or(Err(StorageError::Closed))
}

/// Applies `commands` without a flush. After an error of the whole call, it is unknown whether they are on disk.
fn apply(
    rows: &Rows,
    commands: impl ExactSizeIterator<Item = Command>,
) -> Result<Vec<Result<Reply, StorageError>>, StorageError> {
    usable(rows)?;
    let mut answers = Vec::with_capacity(commands.len());
    let written = (|| {
        let mut view = View::new(rows);
        for command in commands {
            rows.ensure_format(command.required_version())?;
            answers.push(command.apply(&mut view).map_err(|fault| rows.explain(fault, "apply a change to")));
            if view.is_full() {
                write(rows, std::mem::replace(&mut view, View::new(rows)))?;
            }
        }
        if view.is_empty() { Ok(()) } else { write(rows, view) }
    })();
    written.map(|()| answers).map_err(|fault| rows.fail(fault))
}

/// Applies commands in the order of the Raft log, and writes `mark` with them. There is no flush, because the log still
/// has the commands. Returns one reply per command.
///
/// If the rows need several batches, each batch says how many commands after the old mark it contains. So no command is
/// applied twice after a crash between them.
///
/// # Errors
/// An error of the store, after which it refuses all writes. A damaged row is such an error: if this replica continued,
/// its rows would differ from those of the others, which still have the row. A change of a later release is such an
/// error too.
pub(crate) fn apply_ordered(rows: &Rows, commands: &[Bytes], seal: Seal) -> Result<Vec<Bytes>, StorageError> {
    usable(rows)?;
    try_apply_ordered(rows, commands, seal).map_err(|fault| rows.fail(fault))
}

fn try_apply_ordered(rows: &Rows, commands: &[Bytes], seal: Seal) -> Result<Vec<Bytes>, Fault> {
    let applied_before = rows.commands_after_mark()?;
    let mut replies = Vec::with_capacity(commands.len());
    let mut view = View::new(rows);
    let mut has_count = applied_before > 0;

    for (number, command) in (1_u64..).zip(commands) {
        let reply = match Command::decode(command) {
            _ if number <= applied_before => Reply::Lost(()),
            Ok(command) => {
                rows.ensure_format(command.required_version())?;
                command.apply(&mut view)?
            }
            // Other replicas may know this command. If this one skipped it, its rows would differ from then on.
            Err(error) => return Err(Fault::command(command, &error)),
        };
        replies
            .push(reply.encode().map_err(|error| Fault::Row(format!("a reply cannot be encoded: {error}")))?);
        if view.is_full() {
            has_count = true;
            view.put(keys::APPLIED_AFTER_MARK, Some(number.to_be_bytes().to_vec().into()));
            write(rows, std::mem::replace(&mut view, View::new(rows)))?;
        }
    }

    // If more commands were applied before than this call has, the new mark covers only some of them.
    let given = u64::try_from(commands.len()).unwrap_or(u64::MAX);
    let left = applied_before.saturating_sub(given);
    if has_count {
        view.put(keys::APPLIED_AFTER_MARK, (left > 0).then(|| left.to_be_bytes().to_vec().into()));
    }
    view.put(keys::MARK, Some(seal(&replies)));
    write(rows, view)?;
    Ok(replies)
}

/// Refuses writes after a failure, and while the rows are being replaced.
fn usable(rows: &Rows) -> Result<(), StorageError> {
    match rows.failure() {
        Some(failure) => Err(failure),
        None if rows.is_replacing() => Err(rows.explain(Fault::Replacing, "write")),
        None => Ok(()),
    }
}

fn write(rows: &Rows, view: View<'_>) -> Result<(), Fault> {
    let (batch, unfinished) = view.into_batch();
    rows.write(batch)?;
    unfinished.map_or(Ok(()), |user| delete_rest(rows, &user))
}

/// Completes an unfinished deletion.
pub(crate) fn delete_rest(rows: &Rows, user: &BareJid) -> Result<(), Fault> {
    loop {
        let (batch, last) = finish_deletion(rows, user)?;
        rows.write(batch)?;
        if last {
            return Ok(());
        }
    }
}
