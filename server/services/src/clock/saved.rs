//! The file with a node's last known times. It is not a row, because the node needs the time before the store is available.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use althing_base::config::{Backend, Config};
use althing_base::runtime::clock::{offset_of, time_at};
use althing_cluster::members::identity;
use althing_proto::time::Timestamp;

use super::timekeeper::Times;

/// `None` if the node has no data directory.
pub(super) fn path(config: &Config) -> Option<PathBuf> {
    (config.storage.backend != Backend::Memory).then(|| config.node.data_dir.join("clock"))
}

/// `None` at the first start. An unreadable file counts as a long gap, so that nothing expires until the time is confirmed.
pub(super) fn read(path: &Path) -> Option<Times> {
    let error = match std::fs::read_to_string(path).map(|text| parse(&text)) {
        Ok(Some(times)) => return Some(times),
        Ok(None) => io::Error::from(ErrorKind::InvalidData),
        Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => return None,
        Err(error) => error,
    };
    tracing::warn!(
        path = %path.display(),
        %error,
        "cannot read the last known time: no data expires until the clock is confirmed"
    );
    Some(Times::both(offset_of(Timestamp::from_millis(0))))
}

fn parse(text: &str) -> Option<Times> {
    let mut times = text.lines().map(|line| Timestamp::from_xep0082(line).map(offset_of));
    Some(Times { now: times.next()??, expiry: times.next()?? })
}

/// Blocks. A failure is logged, and does little harm: an outdated file makes the next start more cautious about expiry.
pub(super) fn write(path: &Path, times: Times) -> io::Result<()> {
    let [now, expiry] = [times.now, times.expiry].map(|offset| time_at(offset).to_xep0082());
    identity::replace(path, format!("{now}\n{expiry}\n").as_bytes()).inspect_err(|error| {
        tracing::warn!(
            path = %path.display(),
            %error,
            "cannot save the last known time: data expiry may be delayed after a restart"
        );
    })
}

#[cfg(test)]
mod tests {
    use super::super::timekeeper::DAY;
    use super::*;

    #[test]
    fn the_times_survive_and_a_damaged_file_is_a_gap() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("clock");
        let times = Times { now: 90 * DAY, expiry: 50 * DAY };
        assert_eq!(read(&path), None);
        write(&path, times).unwrap();
        assert!(!read(&path).unwrap().has_jumped(times));
        std::fs::write(&path, "").unwrap();
        assert!(read(&path).unwrap().expiry <= 0);
    }
}
