//! Deliberate bugs that prove that the fault tests (`make test-nemesis`), the session model and the budgets (`make test-counts`)
//! detect them. They exist only in unit tests, and in a binary with the feature `faults`, which activates the one that the
//! environment variable `ALTHING_FAULT` names.

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// `ack-before-commit`: the server acknowledges a stanza before it is committed.
    AckBeforeCommit,
    /// `drain-deletes`: a pending message is deleted when it is sent to the client, not when the client has acknowledged it.
    DrainDeletes,
    /// `handled-not-committed`: the commit of a message does not include the number of handled stanzas of its stream.
    HandledNotCommitted,
    /// `orphan-skipped`: a session passes a message whose recipients are gone, and relies on finding it in the inbox.
    OrphanSkipped,
    /// `original-follows-copy`: a message that another device has left is sent although the client has its carbon copy.
    OriginalFollowsCopy,
    /// `response-overtakes`: the response that ends a client's catch-up does not wait for the backlog.
    ResponseOvertakes,
    /// `silence-ignored`: a device whose connection looks open is not notified before the stream times out.
    SilenceIgnored,
    /// `activity-unwatched`: room activity that a device does not acknowledge is not noticed.
    ActivityUnwatched,
    /// `use-ignored`: a phone rings although its user reads each message at another device.
    UseIgnored,
    /// `account-acks-carried`: a moving session takes the unstored acknowledgements of the whole account for its own.
    AccountAcksCarried,
    /// `delay-omitted`: a recent message that another device has left reaches a lagging one without `<delay/>`.
    DelayOmitted,
    /// `extra-read`: each stored message causes a store read that nothing needs.
    ExtraRead,
    /// `second-hello`: a listener offers P-384 to every client, so that most of them must send a second TLS hello.
    SecondHello,
}

/// Whether the bug `second-hello` is active. The listeners are in another crate.
#[inline]
pub fn demands_second_hello() -> bool {
    makes(Fault::SecondHello)
}

/// Whether this bug is active.
#[cfg(all(feature = "faults", not(test)))]
pub(crate) fn makes(fault: Fault) -> bool {
    use std::sync::OnceLock;

    // One value for the process, like the environment variable.
    static NAMED: OnceLock<String> = OnceLock::new();
    let name = match fault {
        Fault::AckBeforeCommit => "ack-before-commit",
        Fault::DrainDeletes => "drain-deletes",
        Fault::HandledNotCommitted => "handled-not-committed",
        Fault::OrphanSkipped => "orphan-skipped",
        Fault::OriginalFollowsCopy => "original-follows-copy",
        Fault::ResponseOvertakes => "response-overtakes",
        Fault::SilenceIgnored => "silence-ignored",
        Fault::ActivityUnwatched => "activity-unwatched",
        Fault::UseIgnored => "use-ignored",
        Fault::AccountAcksCarried => "account-acks-carried",
        Fault::DelayOmitted => "delay-omitted",
        Fault::ExtraRead => "extra-read",
        Fault::SecondHello => "second-hello",
    };
    NAMED.get_or_init(|| std::env::var("ALTHING_FAULT").unwrap_or_default()) == name
}

/// No bug is active.
#[cfg(not(any(feature = "faults", test)))]
pub(crate) const fn makes(_: Fault) -> bool {
    false
}

#[cfg(test)]
thread_local! {
    /// The bug that a unit test has activated on its thread.
    pub(crate) static ACTIVE: std::cell::Cell<Option<Fault>> = const { std::cell::Cell::new(None) };
}

/// Whether this bug is active.
#[cfg(test)]
pub(crate) fn makes(fault: Fault) -> bool {
    ACTIVE.get() == Some(fault)
}
