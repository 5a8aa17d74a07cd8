//! Deliberate bugs, which prove that the simulation finds them. No other build can activate one.

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[allow(unreachable_pub, reason = "the module is public in the simulation")]
pub enum Bug {
    /// A node counts its lease from the reply, and not from its request.
    LeaseFromGrant,
    /// A repeated batch is applied again.
    BatchAppliedTwice,
    /// A node that waits for the permission to stop needs none once it has lost its lease.
    StallReleasesDrain,
    /// A replica reads without asking the leader.
    ReadWithoutLeader,
    /// A new leader does not wait for the leases of its predecessor.
    NewLeaderDoesNotWait,
    /// Entries of `store` are deleted before their rows are on disk.
    PurgeBeforeFlush,
    /// A replica compares neither its log ids nor its running hash with the others'.
    LogsNotCompared,
}

#[cfg(feature = "simulated")]
thread_local! {
    /// The bug of the simulation on this thread.
    pub static ACTIVE: std::cell::Cell<Option<Bug>> = const { std::cell::Cell::new(None) };
}

impl Bug {
    pub(crate) fn is_active(self) -> bool {
        #[cfg(feature = "simulated")]
        return ACTIVE.get() == Some(self);
        #[cfg(not(feature = "simulated"))]
        false
    }
}
