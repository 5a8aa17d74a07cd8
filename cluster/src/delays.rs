//! Seeded delays and reduced sizes, with which the fault test provokes races.
//!
//! They exist only with the cargo feature `delays`, and only if `ALTHING_DELAY_SEED` is set. Without the feature, these functions
//! compile to nothing.
//!
//! `make build` has the feature, and shipped builds do not. To run the fault test on an optimized build, which gets through more
//! faults, use `cargo build --release -p althing-server --features delays` and `ALTHING_BIN`.
//!
//! | seam | calls that stall, at most | longest delay |
//! |---|---:|---:|
//! | reads from links between nodes | 4 % | 250 ms |
//! | store calls | 10 % | 200 ms |
//! | session mailboxes | 4 % | 200 ms |
//! | deferred acknowledgements | all | 1.2 s |

#[cfg(feature = "delays")]
mod schedule;

/// A boundary between concurrent parts of the server. A busy machine could cause the same delays there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seam {
    /// Data has arrived from another node.
    Link,
    /// A query is about to start, or the store has responded. Changes start immediately, because callers rely on their order.
    Store,
    /// A session is about to take the next input from its mailbox.
    Mailbox,
    /// A batch of clients' acknowledgements is about to be stored.
    Acknowledgements,
}

#[cfg(feature = "delays")]
pub use schedule::{draw, size};

/// No delay.
#[cfg(not(feature = "delays"))]
#[inline]
pub const fn draw(_: Seam) -> Option<std::time::Duration> {
    None
}

/// The usual size.
#[cfg(not(feature = "delays"))]
#[inline]
pub const fn size(usual: usize) -> usize {
    usual
}

/// Waits for the seam's next delay, if there is one.
#[inline]
pub async fn pause(seam: Seam) {
    if let Some(delay) = draw(seam) {
        // Boxed, so that the callers' futures need no space for a timer.
        Box::pin(tokio::time::sleep(delay)).await;
    }
}
