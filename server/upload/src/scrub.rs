//! Verifies files that nobody downloads, gives checksums to files that have none, and reports damaged files without a good copy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use althing_cluster::incidents::Incident;
use althing_cluster::task::UploadCopy;
use althing_engine::core::context::NodeContext;
use althing_engine::core::jobs::{Job, Next, Scope};
use althing_storage::{DiskFile, ListUploads};

use super::cleanup::ROUND_INTERVAL;
use super::remote::{self, Location};
use super::writer::{self, Digest};
use super::{Uploads, copies, http, slot};

/// Delay between two searches for files that are due.
const INTERVAL: Duration = Duration::from_hours(1);
/// Each file is verified this often. The time of its checksums records the last time.
const VERIFICATION_PERIOD: Duration = Duration::from_hours(30 * 24);
/// The rate at which files are read.
const BYTES_PER_SECOND: f64 = (16 << 20) as f64;
/// Delay between two pages of the list of files.
const PAGE_DELAY: Duration = Duration::from_millis(50);
/// Delay between two reviews while a file is set aside, since a repair or the operator may bring it back.
const REVIEW_INTERVAL: Duration = Duration::from_secs(30);

/// Runs until it is dropped.
pub(super) async fn run(node: &Arc<NodeContext>) {
    let verify = async || round(node).await.map(|()| Next::Interval);
    tokio::join!(
        Job::new("upload_checksums", INTERVAL, Scope::EveryNode).run(node, verify),
        watch_damage(node)
    );
}

/// Examines the files on this node that are due, and adds up the sizes of all.
async fn round(node: &NodeContext) -> anyhow::Result<()> {
    let Uploads { files, stored_bytes, .. } = node.state::<Uploads>();
    let mut bytes = 0;
    let mut after = None;
    loop {
        let page = node.storage.ask(ListUploads { after, now: node.expiry_time() }).await?;
        let ids: Vec<_> = page.files.iter().map(|file| file.id).collect();
        for (file, age) in page.files.into_iter().zip(files.checksum_ages(&ids).await?) {
            if age.is_none() && !files.exists(&file.id).await? {
                continue;
            }
            bytes += file.size;
            if age.is_none_or(|age| age >= VERIFICATION_PERIOD) {
                if let Err(error) = examine(node, file).await {
                    warn!(path = slot::id_text(&file.id), %error, "cannot verify an uploaded file: check this node's disk");
                }
                sleep(Duration::from_secs_f64(file.size as f64 / BYTES_PER_SECOND)).await;
            }
        }

        after = page.next;
        if after.is_none() {
            *stored_bytes.lock() = Some(bytes);
            return Ok(());
        }
        sleep(PAGE_DELAY).await;
    }
}

async fn examine(node: &NodeContext, file: DiskFile) -> std::io::Result<()> {
    let files = &node.state::<Uploads>().files;
    // The read sets a file aside if it contradicts its checksums.
    let Some(content) = writer::examine(files, &file.id).await? else { return Ok(()) };
    let has_checksums = files.checksum_ages(&[file.id]).await? != [None];

    let verdict = match content.size == file.size {
        // Without checksums, this may be a file that the operator is still copying here.
        false if !has_checksums => Verdict::Undecided,
        false => Verdict::Damaged,
        true if has_checksums => Verdict::Good,
        true => judge(content.digest, &other_copies(node, file).await),
    };
    match verdict {
        Verdict::Good => files.store_checksums(&file.id, content.checksums).await,
        Verdict::Damaged => files.set_aside(&file.id).await,
        Verdict::Undecided => Ok(()),
    }
}

/// The digests of the other replicas' copies, with `None` for a replica that may have one but does not respond.
async fn other_copies(node: &NodeContext, file: DiskFile) -> Vec<Option<Digest>> {
    let mut others = copies::replicas(node).unwrap_or_default();
    others.retain(|other| *other != node.node_id);
    let answers = remote::find_there(node, &others, &[file]).await;

    // A replica without the file would copy it from here, and then agree.
    let holders = answers.iter().filter(|(_, found)| found.has == [true]);
    let copies = join_all(holders.map(|(other, _)| copies::ask_for_copy(node, *other, file))).await;
    let digests = copies.into_iter().map(|copy| match copy {
        UploadCopy::Stored { digest } => Some(digest),
        _ => None,
    });
    digests.chain(std::iter::repeat_n(None, others.len() - answers.len())).collect()
}

#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Good,
    Damaged,
    /// The next round tries again.
    Undecided,
}

/// PURE: what the majority of all copies says about this node's.
fn judge(own: Digest, others: &[Option<Digest>]) -> Verdict {
    let is_majority = |digest: Digest| {
        let copies =
            others.iter().filter(|other| **other == Some(digest)).count() + usize::from(digest == own);
        copies * 2 > others.len() + 1
    };
    if is_majority(own) {
        Verdict::Good
    } else if others.iter().flatten().any(|other| is_majority(*other)) {
        Verdict::Damaged
    } else {
        Verdict::Undecided
    }
}

/// Starts the repair of damaged files, and keeps the health report of those without a good copy up to date.
async fn watch_damage(node: &NodeContext) {
    let files = &node.state::<Uploads>().files;
    let mut reported = BTreeSet::new();
    loop {
        match find_unrepairable(node).await {
            Ok(names) => {
                for name in reported.difference(&names) {
                    node.incidents().resolve(Incident::DamagedFile, name);
                }
                for name in &names {
                    node.incidents().report(Incident::DamagedFile, name, "");
                }
                reported = names;
            }
            // The store and the directory have their own conditions.
            Err(error) => debug!(%error, "cannot review damaged uploaded files"),
        }

        let delay = if reported.is_empty() { ROUND_INTERVAL } else { REVIEW_INTERVAL };
        let _is_woken = timeout(delay, files.damage_found()).await;
    }
}

/// The ids of the files that are damaged here, and that no running node has.
async fn find_unrepairable(node: &NodeContext) -> anyhow::Result<BTreeSet<String>> {
    let uploads = node.state::<Uploads>();
    let mut ids = BTreeSet::new();
    for id in uploads.files.list_damaged().await? {
        let Some(file) = http::find(node, id).await? else { continue };
        if uploads.files.exists(&id).await? {
            continue;
        }
        if let Location::At(_) = remote::locate(node, id, file.size, &[]).await {
            uploads.repair.request_round();
        } else {
            ids.insert(slot::id_text(&id));
        }
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_majority_of_copies_decides_about_a_file_without_checksums() {
        let [own, other] = [[1; 32], [2; 32]];
        assert_eq!(judge(own, &[]), Verdict::Good);
        assert_eq!(judge(own, &[Some(own), Some(other)]), Verdict::Good);
        assert_eq!(judge(own, &[Some(own), None]), Verdict::Good);
        assert_eq!(judge(own, &[Some(other), Some(other)]), Verdict::Damaged);
        assert_eq!(judge(own, &[Some(other)]), Verdict::Undecided);
        assert_eq!(judge(own, &[Some(other), None]), Verdict::Undecided);
    }
}
