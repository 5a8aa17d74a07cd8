//! Deliberate bugs that prove that the fault tests (`make nemesis`) detect them. They exist only in a binary with the feature
//! `faults`, which activates the one that the environment variable `ALTHING_FAULT` names.

/// A deliberate bug.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// `ack-before-commit`: the server acknowledges a stanza before it is committed.
    AckBeforeCommit,
    /// `drain-deletes`: a pending message is deleted when it is sent to the client, not when the client has acknowledged it.
    DrainDeletes,
    /// `handled-not-committed`: the commit of a message does not include the number of handled stanzas of its stream.
    HandledNotCommitted,
}

/// Whether this bug is active.
#[cfg(feature = "faults")]
#[must_use]
pub(crate) fn makes(fault: Fault) -> bool {
    use std::sync::OnceLock;

    // One value for the process, like the environment variable.
    static NAMED: OnceLock<String> = OnceLock::new();
    let name = match fault {
        Fault::AckBeforeCommit => "ack-before-commit",
        Fault::DrainDeletes => "drain-deletes",
        Fault::HandledNotCommitted => "handled-not-committed",
    };
    NAMED.get_or_init(|| std::env::var("ALTHING_FAULT").unwrap_or_default()) == name
}

/// No bug is active.
#[cfg(not(feature = "faults"))]
#[must_use]
pub(crate) const fn makes(_: Fault) -> bool {
    false
}
