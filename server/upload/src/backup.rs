//! Reads files for a backup, from whichever node has them, and writes the files of a restore.

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use futures_util::TryStreamExt as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout, timeout_at};

use althing_base::runtime::web_body::{CONNECTION_SEND_BYTES, SendBudget};
use althing_engine::core::context::NodeContext;
use althing_storage::{DiskFile, StorageError, UploadId};

use super::http::{Refusal, find};
use super::writer::FileWriter;
use super::{Uploads, content, copies, slot};

/// The time for one step. It is less than the timeout of the admin socket.
const STEP_TIMEOUT: Duration = Duration::from_secs(20);

/// Why a backup cannot have a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Absence {
    /// It was deleted after the backup began.
    Deleted,
    /// No node has it.
    Lost,
    /// A node that may have it does not answer, or cannot read it.
    Unreachable,
}

/// Reads a part of a file into memory.
///
/// # Errors
/// The file is not there, and the store does not say whether it was deleted.
pub async fn read_for_backup(
    node: &Arc<NodeContext>,
    id: UploadId,
    range: Range<u64>,
) -> Result<Result<Bytes, Absence>, StorageError> {
    let read = async {
        let mut pieces = content::open(node, &SendBudget::new(CONNECTION_SEND_BYTES), id, range).await?;
        let mut bytes = Vec::new();
        // A copy can turn out to be damaged after its first piece.
        let unwrap = |error: io::Error| error.downcast::<Refusal>().unwrap_or_else(Refusal::from);
        while let Some(piece) = pieces.try_next().await.map_err(unwrap)? {
            bytes.extend_from_slice(&piece);
        }
        Ok::<_, Refusal>(bytes)
    };

    let (absence, error) = match timeout(STEP_TIMEOUT, read).await {
        Ok(Ok(bytes)) => return Ok(Ok(bytes.into())),
        Ok(Err(Refusal::Lost)) => (Absence::Lost, None),
        Ok(Err(refusal)) => (Absence::Unreachable, Some(refusal.to_string())),
        Err(elapsed) => (Absence::Unreachable, Some(elapsed.to_string())),
    };

    if find(node, id).await?.is_none() {
        return Ok(Err(Absence::Deleted));
    }
    if let Some(error) = error {
        tracing::warn!(
            path = slot::id_text(&id),
            error,
            "an uploaded file cannot be read for a backup: the backup may be incomplete"
        );
    }
    Ok(Err(absence))
}

/// The file that a restore is writing on this node.
#[derive(Default)]
pub struct FileRestore(Mutex<Option<Begun>>);

struct Begun {
    file: DiskFile,
    /// The position of the next piece.
    position: u64,
    writer: FileWriter,
}

impl FileRestore {
    /// Writes a piece at the position `from`. The first piece of a file abandons an incomplete one, and the last one flushes it.
    ///
    /// # Errors
    /// The piece does not follow the previous one, or the disk does not take it.
    pub async fn write(
        &self,
        node: &NodeContext,
        file: DiskFile,
        from: u64,
        bytes: &[u8],
    ) -> anyhow::Result<()> {
        let begun =
            self.0.lock().take().filter(|begun| from > 0 && begun.file == file && begun.position == from);
        let mut writer = match from {
            0 => FileWriter::begin(node, file).await.map_err(explain)?,
            _ => begun.context("another restore is writing files on this node")?.writer,
        };
        let position = from + bytes.len() as u64;
        ensure!(position <= file.size, "a file is longer than its declared size");
        writer.write(node, bytes).await.map_err(explain)?;
        if position == file.size {
            writer.replace(node).await.map_err(explain)?;
        } else {
            *self.0.lock() = Some(Begun { file, position, writer });
        }
        Ok(())
    }

    /// Deletes an incomplete file.
    pub fn abandon(&self) {
        *self.0.lock() = None;
    }
}

/// Copies a restored file to the replicas. Returns `false` if a majority does not have it yet: the copies go on, and the caller
/// asks again.
///
/// # Errors
/// A majority has no space, or has been down for a whole step. A restore recognizes a temporary failure by that delay.
pub async fn copy_restored(node: &NodeContext, file: DiskFile) -> anyhow::Result<bool> {
    // A node without a seat deletes its copies after the restore.
    node.state::<Uploads>().repair.request_round();
    let deadline = Instant::now() + STEP_TIMEOUT;
    let mut unfinished = Ok(false);
    // Each call has its own delays between attempts.
    while let Ok(copied) = timeout_at(deadline, copies::to_majority(node, file, None)).await {
        match copied {
            Err(Refusal::Unavailable) => unfinished = Err(Refusal::Unavailable),
            copied => return copied.map(|()| true).map_err(explain),
        }
    }
    // Without a quorum nobody declares the other replicas down, so one call can wait for their replies for the whole step.
    if !copies::is_majority_connected(node) {
        unfinished = Err(Refusal::Unavailable);
    }
    unfinished.map_err(explain)
}

fn explain(refusal: Refusal) -> anyhow::Error {
    match refusal {
        Refusal::DiskFull => anyhow!(
            "a disk has no space for the uploaded files (twice storage.reserve_mib stays free): free some space, or use --no-files"
        ),
        Refusal::Unavailable => {
            anyhow!("too few replicas accepted the uploaded files: see `althing cluster status` and the log")
        }
        other => other.into(),
    }
}
