//! Waits for a condition without missing a change. The caller sets the timeout.

use tokio::sync::Notify;

use althing_cluster::routes::Routes;

/// Calls `find` now and after each `notify_waiters` of `change`, until it returns a value.
pub async fn until_some<T>(change: &Notify, find: impl Fn() -> Option<T>) -> T {
    loop {
        // Created before the check, so no notification is missed in between.
        let changed = change.notified();
        if let Some(found) = find() {
            return found;
        }
        changed.await;
    }
}

/// As [`until_some`], for a condition.
pub async fn until(change: &Notify, condition: impl Fn() -> bool) {
    until_some(change, || condition().then_some(())).await;
}

/// Checks `condition` now and after each change of the route table, until it holds or the table has stopped.
pub async fn until_routes(routes: &dyn Routes, condition: impl Fn() -> bool) {
    loop {
        let applied = routes.applied();
        if condition() || !routes.wait_for(applied + 1).await {
            return;
        }
    }
}
