//! Owns the long-running tasks of a node, and lists its housekeeping. [`althing_cluster::supervisor`] has the policies.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use tokio::task::JoinHandle;

use althing_admin::admins::warn_missing_admins;
use althing_admin::key_sessions;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::servers::{checks, senders};
use althing_engine::session::recheck;
use althing_engine::session::{announcements, sleepers};
use althing_modules::{anonymous, block_lists, proxy65, pubsub, push, rooms, search_service};
use althing_services::{backup, directory, domains, events, history, isolation, retention, webhooks};
use althing_upload as upload;

use crate::ticks;

#[cfg(test)]
mod tests;

type Node = Arc<NodeContext>;

/// Waits until the node has its data, knows which domains are its own, and has checked its clock.
pub(crate) async fn until_ready(node: &NodeContext) {
    backup::awaited::serving(node).await;
    domains::known(node).await;
    althing_services::clock::checked(node).await;
}

async fn expire_rows(node: Node) {
    retention::run(Arc::clone(&node), move || node.expiry_time()).await;
}

async fn remove_guests(node: Node) {
    anonymous::run(Arc::clone(&node), move || node.expiry_time()).await;
}

/// Supervised tasks that are stopped together. They are boxed, so that the supervisor is compiled only once.
pub(crate) struct TaskGroup {
    node: Node,
    running: Vec<JoinHandle<()>>,
}

impl TaskGroup {
    pub(crate) fn new(node: &Node) -> Self {
        TaskGroup { node: Arc::clone(node), running: Vec::new() }
    }

    /// Starts a task whose panic or return stops the node.
    pub(crate) fn critical<F: Future<Output = ()> + 'static>(
        &mut self,
        name: &'static str,
        start: impl FnOnce(Node) -> F,
    ) {
        let task = start(Arc::clone(&self.node)).boxed_local();
        self.running.push(actix_rt::spawn(self.node.links.supervisor().critical(name, task)));
    }

    /// Starts a task that may return, and whose panic stops the node.
    pub(crate) fn finite(&mut self, name: &'static str, task: impl Future<Output = ()> + 'static) {
        self.running.push(actix_rt::spawn(self.node.links.supervisor().finite(name, task.boxed_local())));
    }

    /// Starts a task that restarts after a panic.
    pub(crate) fn restarting<F: Future<Output = ()> + 'static>(
        &mut self,
        name: &'static str,
        mut start: impl FnMut(Node) -> F + 'static,
    ) {
        let start: Box<dyn FnMut(Node) -> LocalBoxFuture<'static, ()>> =
            Box::new(move |node| start(node).boxed_local());
        self.running.push(actix_rt::spawn(self.node.restarting(name, start)));
    }

    /// The same for a task that must wait for [`until_ready`].
    fn with_domains<F: Future<Output = ()> + 'static>(&mut self, name: &'static str, start: fn(Node) -> F) {
        self.restarting(name, move |node| async move {
            until_ready(&node).await;
            start(node).await;
        });
    }

    /// Starts the tasks that need only the context, and that the listeners do not depend on.
    pub(crate) fn start_housekeeping(&mut self) {
        self.restarting("admin_accounts", |node| async move { warn_missing_admins(&node).await });
        self.restarting("health", althing_admin::health::run);
        self.restarting("older_keys", althing_admin::health::report_older_keys);
        self.restarting("disk_space", ticks::watch_free_space);
        self.restarting("file_systems", althing_services::file_systems::run);
        self.with_domains("forecast", althing_services::forecast::run);
        self.with_domains("retention", expire_rows);
        self.with_domains("future_times", althing_services::clock::repair::run);

        self.restarting("last_backup", backup::last::follow);
        self.with_domains("backup", backup::schedule::run);
        self.with_domains("continuous_backup", backup::continuous::run);

        self.restarting("directories", directory::run);
        self.restarting("source_sessions", directory::unsynchronized::run);
        self.with_domains("single_sign_on", althing_services::sign_on::run);
        self.with_domains("memberships", althing_services::memberships::run);
        self.restarting("history", history::run);
        self.restarting("busiest", althing_engine::session::busiest::run);
        self.with_domains("isolation", isolation::run);
        self.with_domains("unserved_domains", althing_services::unserved::run);

        self.with_domains("events", events::run);
        self.with_domains("presence_events", events::presence::run);
        self.with_domains("webhooks", webhooks::supervise);
        self.with_domains("plugin_duties", althing_plugins::run_duties);
        self.with_domains("plugin_bots", althing_plugins::run_bots);
        self.restarting("plugin_values", althing_plugins::purge_values);

        self.with_domains("outboxes", senders::supervise);
        self.restarting("s2s_checks", checks::run);
        self.with_domains("rooms", rooms::supervise);
        self.with_domains("push", push::supervise);
        self.restarting("block_list_subscriptions", block_lists::run);
        self.restarting("pubsub_expiry", pubsub::expiry::run);

        self.restarting("lost_presence", announcements::run);
        self.restarting("key_sessions", key_sessions::run);
        self.restarting("session_access", recheck::run);
        self.restarting("why_expiry", althing_engine::core::why::expire);
        self.restarting("sleep_budget", sleepers::keep_budget);
        self.with_domains("ended_sessions", sleepers::wake_ended);

        self.restarting("uploads", upload::run);
        self.restarting("rollback_copies", althing_services::rollback_copies::run);
        self.restarting("proxy65", proxy65::run);
        self.restarting("user search", search_service::run);
        self.restarting("anonymous_accounts", remove_guests);
    }

    /// Cancels all tasks.
    pub(crate) fn abort(&self) {
        self.running.iter().for_each(JoinHandle::abort);
    }
}
