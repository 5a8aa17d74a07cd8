//! The invariants, one in each file. Each keeps its record in the thread of the run.

/// Ends the run unless the condition holds. The message begins with the name of the invariant.
macro_rules! require {
    ($condition:expr, $($message:tt)*) => {
        match $condition || !$crate::invariants::applies(module_path!()) {
            true => {}
            false => $crate::invariants::violate(module_path!(), &format!($($message)*)),
        }
    };
}

pub(crate) mod acknowledged_survives;
pub(crate) mod applied_once;
pub(crate) mod down_serves_nobody;
pub(crate) mod drain_leaves_majority;
pub(crate) mod heals;
mod lease_needs_contact;
pub(crate) mod linearizable_reads;
pub(crate) mod majority_goes_on;
pub(crate) mod no_unexplained_exit;
pub(crate) mod old_disk_is_refused;
pub(crate) mod one_owner;
mod one_placement;
pub(crate) mod replicas_agree;
pub(crate) mod starved_stays_up;
pub(crate) mod tasks_in_order;

use std::cell::Cell;

use crate::server::Server;

/// The invariants that hold even after a quorum has lost acknowledged entries.
const AFTER_LOSS: [&str; 3] = ["heals", "no_unexplained_exit", "replicas_agree"];

thread_local! {
    static MAY_HAVE_LOST_ENTRIES: Cell<bool> = const { Cell::new(false) };
}

/// Suspends the other invariants for the rest of the run.
pub(crate) fn allow_lost_entries() {
    MAY_HAVE_LOST_ENTRIES.set(true);
}

fn applies(module: &str) -> bool {
    !MAY_HAVE_LOST_ENTRIES.get() || AFTER_LOSS.iter().any(|name| module.ends_with(name))
}

/// Checks the invariants that hold for a node at any moment.
pub(crate) fn check(server: &Server) {
    down_serves_nobody::check(server);
    lease_needs_contact::check(server);
    one_placement::check(server);
}

fn violate(module: &str, message: &str) -> ! {
    let (name, time) = (module.rsplit("::").next().unwrap(), tokio::world::now());
    // The runner reports it, so the hook for panics is not called.
    std::panic::resume_unwind(Box::new(format!("{name} at {time:.3?}: {message}")))
}
