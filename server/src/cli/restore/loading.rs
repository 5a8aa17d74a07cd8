//! Sends a verified backup to a node, or to the store of a stopped server.

use std::time::{Duration, Instant};

use anyhow::ensure;
use bytes::Bytes;
use serde_json::json;

use althing_admin::control::client::RequestFailed;
use althing_admin::control::moving::RETRY_PERIOD;
use althing_admin::control::protocol::{ANSWER_BYTES, Answer, OperationInput, Request};
use althing_admin::control::restore::{GET_PART_BYTES, IS_REFUSED};
use althing_services::backup::destination::Input;
use althing_services::backup::encryption::{self, Keys};
use althing_services::backup::file::{FilePiece, Head, Reader, Totals};
use althing_storage::embedded::backup::LARGE_PART_BYTES;
use althing_storage::refusals::Amendments;
use althing_transfer::{TimeLeft, read_ahead, share};

use crate::cli::account_access::AccountSource;
use crate::cli::backup::{Progress, note, number};
use crate::cli::connection::Connection;
use crate::cli::permanent::permanent;

/// How long a restore waits for an unavailable store, since it would have to start over.
const OUTAGE_TIMEOUT: Duration = Duration::from_mins(10);

/// Storing a row takes about as long as this many bytes. Texts precede their small index rows, so bytes alone would mislead.
const ROW_COST_BYTES: u64 = 400;

/// The content of one request.
enum Part {
    Rows {
        rows: Bytes,
        /// The request for a running node. The reading thread encodes it, so that the store does not wait for that.
        encoded: Option<Vec<u8>>,
    },
    File(FilePiece),
    SkippedFile,
}

/// Restores the backup in `input`, which has this header and size. The `amendments` replace some of its rows.
pub(super) fn load(
    node: &mut Connection,
    input: &mut dyn Input,
    keys: &Keys,
    head: &Head,
    all: Totals,
    amendments: &Amendments,
    no_files: bool,
) -> anyhow::Result<()> {
    input.rewind()?;
    let id = number()?;
    let mut progress = Progress::default();
    let part_bytes = part_bytes(node)?;
    let begin = || Request::RestoreBegin { id, head: head.clone() };
    // The first request is not retried, because no work would be lost yet.
    let mut is_empty = match node.change(begin()) {
        Err(error) if is_refusal(node, &error, head) => return Err(permanent(error)),
        begun => begun?,
    };
    while !is_empty {
        progress.report(|| "deleting the earlier data".to_owned());
        is_empty = retry_during_outage(node, &mut |node| node.ask(begin()))?;
    }
    let is_running = node.access.is_running();
    let time = TimeLeft::begin();
    read_ahead(
        |send| {
            // The checksum is verified again, because the file may have changed.
            let mut file = Reader::open(encryption::plaintext(input, keys)?)?;
            ensure!(file.head() == head, "another backup has overwritten it");
            let to_part = |rows: Bytes| -> anyhow::Result<Part> {
                let encode = || serde_json::to_vec(&Request::RestoreRows { id, rows: rows.clone() });
                let encoded = is_running.then(encode).transpose()?;
                Ok(Part::Rows { rows, encoded })
            };
            while let Some(parts) = file.next_parts(part_bytes)? {
                for rows in parts {
                    send((to_part(amendments.drop_replaced(rows)?)?, file.totals()))?;
                }
            }
            for rows in amendments.replacements(part_bytes) {
                send((to_part(rows)?, file.totals()))?;
            }

            while let Some(piece) = file.next_piece()? {
                send((if no_files { Part::SkippedFile } else { Part::File(piece) }, file.totals()))?;
            }
            Ok(())
        },
        |(part, read)| {
            store(node, id, part)?;
            progress.report(|| describe(read, all, time));
            Ok(())
        },
    )?;
    retry_during_outage(node, &mut |node| node.ask(Request::RestoreFinish { id })).map(drop)
}

/// Whether the node confirms that a retry cannot fix this failure of the first request.
fn is_refusal(node: &mut Connection, error: &anyhow::Error, head: &Head) -> bool {
    let request = Request::Operation { name: IS_REFUSED.to_owned(), input: OperationInput(json!(head)) };
    has_responded(node, error)
        && matches!(node.ask(request), Ok(Answer::Operation { output }) if output == true)
}

/// After a timeout of the connection, a late response would be taken for that of the next request.
fn has_responded(node: &Connection, error: &anyhow::Error) -> bool {
    !node.access.is_running() || error.is::<RequestFailed>()
}

/// The size of the rows in one request.
fn part_bytes(node: &mut Connection) -> anyhow::Result<usize> {
    if !node.access.is_running() {
        return Ok(LARGE_PART_BYTES);
    }
    let request = Request::Operation { name: GET_PART_BYTES.to_owned(), input: OperationInput(json!({})) };
    expect_answer!(Answer::Operation { output } = node.ask(request)?);
    Ok(serde_json::from_value(output)?)
}

fn store(node: &mut Connection, id: u64, part: Part) -> anyhow::Result<()> {
    match part {
        Part::Rows { rows, mut encoded } => {
            retry_during_outage(node, &mut |node| match (&mut node.access.source, encoded.take()) {
                (AccountSource::Node(client), Some(request)) => {
                    node.runner.block_on(client.ask_encoded(request, ANSWER_BYTES))
                }
                _ => node.ask(Request::RestoreRows { id, rows: rows.clone() }),
            })
            .map(drop)
        }
        Part::File(piece) => store_piece(node, piece),
        // A node closes an idle connection, and skipping all files can take hours.
        Part::SkippedFile => part_bytes(node).map(drop),
    }
}

/// After the last piece of a file, returns when a majority of the replicas has it.
fn store_piece(node: &mut Connection, piece: FilePiece) -> anyhow::Result<()> {
    let is_last = piece.is_last();
    let FilePiece { file, from, bytes } = piece;
    node.change(Request::RestoreFile { file, from, bytes })?;
    while is_last && !retry_during_outage(node, &mut |node| node.ask(Request::RestoreCopies { file }))? {}
    Ok(())
}

/// Repeats an idempotent request while the store is unavailable. Returns whether its work is complete.
///
/// A failure on the admin socket has no type. But a node reports a permanent one at once, and a temporary one only after its own retries.
fn retry_during_outage(
    node: &mut Connection,
    request: &mut dyn FnMut(&mut Connection) -> anyhow::Result<Answer>,
) -> anyhow::Result<bool> {
    let began = Instant::now();
    loop {
        let sent = Instant::now();
        let error = match request(node) {
            Ok(answer) => {
                expect_answer!(Answer::Done { changed } = answer);
                return Ok(changed);
            }
            Err(error) => error,
        };
        if !has_responded(node, &error) || sent.elapsed() < RETRY_PERIOD || began.elapsed() > OUTAGE_TIMEOUT {
            return Err(error);
        }
        note(format_args!("retrying: {error:#}"));
    }
}

fn describe(read: Totals, all: Totals, time: TimeLeft) -> String {
    let count = match read.rows < all.rows || all.files == 0 {
        true => format!("{} of {} rows", read.rows, all.rows),
        false => format!("{} of {} uploaded files", read.files, all.files),
    };
    let work = |totals: Totals| totals.bytes + totals.rows * ROW_COST_BYTES;
    format!("{count}: {}{}", share(read.bytes, all.bytes), time.suffix(work(read), work(all)))
}
