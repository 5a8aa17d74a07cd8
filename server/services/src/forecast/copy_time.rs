//! PURE: warns when the store has outgrown the time for which a stopping pod waits for a new replica.

use std::time::Duration;

use crate::conditions::{Condition, Severity, Topic};

/// The speed at which a replica is filled: 100 GB per hour, as in `docs/operators/sizing.md`.
const BYTES_PER_SECOND: u64 = 100_000_000_000 / 3_600;
const HOUR_S: u64 = 3_600;

/// The warning, if filling a replica would take longer than `timeout`. With zero, the operator has chosen not to wait.
pub(super) fn condition(store_bytes: u64, timeout: Duration) -> Option<Condition> {
    let needed_s = store_bytes.div_ceil(BYTES_PER_SECOND);
    let timeout_s = timeout.as_secs();
    if timeout_s == 0 || needed_s <= timeout_s {
        return None;
    }

    let summary = format!(
        "Filling a replica with this store takes about {} min, but the copy timeout is {timeout_s} s. \
         A pod that stops during a copy could break quorum.",
        needed_s.div_ceil(60)
    );
    // Leaves room for growth, uploaded files and a slow disk.
    let advised_s = (2 * needed_s).next_multiple_of(HOUR_S);
    let fix = format!(
        "Raise ALTHING_DRAIN_COPY_TIMEOUT to {advised_s}, and the pods' grace period by the same amount. \
         See \"How a pod stops\" in k8s/README.md first."
    );
    Some(Condition::new(Topic::Replicas, Severity::Warning, summary, fix).about("copy_timeout"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    fn fix_for(store_bytes: u64, timeout_s: u64) -> Option<String> {
        condition(store_bytes, Duration::from_secs(timeout_s)).map(|condition| condition.fix)
    }

    #[test]
    fn only_a_store_that_outgrows_the_timeout_is_reported() {
        assert_eq!(fix_for(49 * GB, 1_800), None);
        assert!(fix_for(51 * GB, 1_800).unwrap().contains("to 7200,"));
        assert!(fix_for(290 * GB, 1_800).unwrap().contains("to 21600,"));
        assert_eq!(fix_for(290 * GB, 21_600), None);
        assert_eq!(fix_for(290 * GB, 0), None);
    }
}
