//! The point in time in the preview of a restore.

use althing_admin::operations::server::describe_point_age;
use althing_base::runtime::clock;
use althing_proto::time::Timestamp;

use super::at::At;
use crate::cli::local_time::LocalZone;

/// The lines about the time of a backup, given the one that was requested.
pub(super) fn describe_time(time: Timestamp, at: Option<At>) -> Vec<String> {
    let zone = LocalZone::load();
    let mut lines = Vec::new();
    if let Some(at) = at
        && at.lacks_zone
        && !zone.is_utc_at(at.time)
    {
        lines.push(format!(
            "note: --at has no zone, so it is in UTC. In local time, it is {}",
            zone.format(at.time)
        ));
    }

    let now = clock::now();
    let age = if time.is_future(now) {
        "in the future".to_owned()
    } else {
        describe_point_age(now.since(time).as_secs())
    };
    lines.push(format!("point in time: {} (local time), {age}", zone.format(time)));
    lines
}
