//! Components: parts of the service with a domain of their own, inside this process or attached from outside.
//!
//! | file          | content                                                                |
//! |---------------|------------------------------------------------------------------------|
//! | `balance.rs`  | PURE: selects one of several connections of a domain for a stanza      |
//! | `inbox.rs`    | the bounded queue in front of a component                              |
//! | `registry.rs` | the components of this node, as the rest of the node sees them         |
//! | `seen.rs`     | PURE: whose presence a component has received                          |
//! | `attach.rs`   | adds a component to the route table and removes it                     |
//! | `host.rs`     | the task that runs a component                                         |
//! | `privileges.rs` | the stanzas of privileged components (XEP-0356)                      |
//!
//! A component is attached as the full JID `domain/RANDOM` in the route table, so every node finds all connections of a domain
//! with one look-up. `server/engine/src/routing/components/to_component.rs` routes stanzas to components. A connection over the network (XEP-0114)
//! is `server/net/src/component.rs`. It implements [`Component`], as components inside the process do.
//!
//! # Adding a component
//!
//! `tests.rs` has a small component, and `server/upload/src/service.rs` a real one.
//!
//! 1. `receive` takes stanzas from a queue and returns effects. It may wait, since it delays only its own domain. Stanzas that it
//!    leaves in the queue are passed to the next call.
//! 2. `description` and `items` answer service discovery. Only `receive` is required.
//! 3. Start it on each node with `components::host::start(node, domain, component)`, in a task that
//!    `server/node/src/background.rs` starts. `run` in `server/upload/src/lib.rs` is a good example. If several nodes
//!    serve the domain, each user is served by one of them.

pub mod attach;
pub mod balance;
pub mod host;
pub mod inbox;
pub mod privileges;
pub mod registry;
pub mod seen;
pub mod to_component;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;

use althing_base::config::Config;
use althing_proto::disco::{Info, Item};
use althing_proto::stream::error::StreamError;

use crate::core::context::NodeContext;
use crate::core::pipeline::Effects;
use crate::session::handle::Refused;
pub use inbox::{Inbox, QueuedStanza};
pub use registry::{ComponentHandle, ComponentRegistry};

/// A component. It describes itself for service discovery, handles the stanzas that arrive, accepts changes of the configuration
/// and reports counters.
///
/// It runs in a task of its own, with an inbox of its own, so a slow component delays no other. It returns effects, which go
/// through the router like all others.
#[async_trait]
pub trait Component: Send + 'static {
    /// The description for service discovery (XEP-0030), without the features of service discovery itself. It is read once, when
    /// the component starts. `None` if the component answers these requests itself.
    fn description(&self) -> Option<Info> {
        None
    }

    /// The items for service discovery (XEP-0030 §4). They are used only if there is a description.
    fn items(&self) -> Vec<Item> {
        Vec::new()
    }

    /// Handles stanzas from the front of `items`, as many as it likes. The others are passed again, together with those that
    /// have arrived in the meantime. If the component has to end, the future may be dropped while it waits.
    ///
    /// # Errors
    /// The reason why the component ends. The stanzas that are left return to the router.
    async fn receive(
        &mut self,
        items: &mut VecDeque<QueuedStanza>,
        node: &Arc<NodeContext>,
    ) -> Result<Effects, Ending>;

    /// [`Component::tick`] is called each time that no stanza has arrived for this long. `None`: never.
    fn patience(&self) -> Option<Duration> {
        None
    }

    /// Called if no stanza has arrived for [`Component::patience`].
    ///
    /// # Errors
    /// The reason why the component ends.
    async fn tick(&mut self, _node: &Arc<NodeContext>) -> Result<Effects, Ending> {
        Ok(Effects::new())
    }

    /// Called when the configuration has changed.
    ///
    /// # Errors
    /// The reason why the component ends, for example because it is no longer configured.
    fn configure(&mut self, _config: &Config) -> Result<(), Ending> {
        Ok(())
    }

    /// The counters of the component, in addition to those of its host.
    fn statistics(&self) -> Vec<Statistic> {
        Vec::new()
    }

    /// Called when the component ends, so that it can send last words to its peer.
    async fn end(&mut self, _reason: &Ending) {}
}

/// Why a component ends.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ending {
    /// The component has ended by itself, or its peer has closed the connection. Contains the last bytes for the peer, if any.
    Gone(Bytes),
    /// This server ends the component, with this stream error.
    Error(StreamError),
    /// The node has lost its lease, and the component must not act any more. The other nodes remove the route.
    LeaseLost,
}

/// A counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Statistic {
    /// The name of the counter, in lower case with underscores.
    pub name: &'static str,
    /// The value of the counter.
    pub value: u64,
}

/// The components that `host` lists for service discovery: domain and name, sorted by domain.
///
/// The list contains components that are attached to any node now. A service of a domain is listed only by that domain. Another
/// component below a served domain is listed only by the longest such domain, any other one by all domains.
pub fn listed(node: &NodeContext, host: &str) -> Vec<(String, Option<String>)> {
    let config = node.config();
    let external = config.components.external.iter();
    let mut found: Vec<(String, Option<String>)> =
        external.map(|external| (external.domain.clone(), external.name.clone())).collect();
    for handle in node.components().all() {
        let belongs_to_other_host = config.domain_of(handle.domain()).is_some_and(|owner| owner != host);
        if !belongs_to_other_host && !found.iter().any(|(domain, _)| domain == handle.domain()) {
            let identity = handle.description.as_ref().and_then(|info| info.identities.first());
            let name = identity.and_then(|identity| identity.name.clone());
            found.push((handle.domain().to_owned(), name));
        }
    }

    // The proxy for file transfers may run on other nodes only.
    let is_missing = |proxy: &String| !found.iter().any(|(domain, _)| domain == proxy);
    if let Some(proxy) = config.proxy65_service(host).filter(is_missing) {
        found.push((proxy, None));
    }

    found.retain(|(domain, _)| {
        config.domain_of(domain) == Some(host) || is_listed_by(domain, host, &config.xmpp.domains)
    });
    found.retain(|(domain, _)| !config.separates(host, domain));
    found.retain(|(domain, _)| node.components().is_attached(node.routes.as_ref(), domain));
    found.sort();
    found
}

fn is_listed_by(component: &str, host: &str, served: &[String]) -> bool {
    let is_above = |above: &str| {
        component.strip_suffix(above).is_some_and(|below| below.len() > 1 && below.ends_with('.'))
    };
    let nearest = served.iter().filter(|domain| is_above(domain)).max_by_key(|domain| domain.len());
    nearest.is_none_or(|nearest| nearest == host)
}

/// The counters of this node's components, sorted by domain. Several connections of one domain are added up. If a component is
/// too busy to answer soon, the counters that it keeps itself are missing.
pub async fn statistics(node: &NodeContext) -> Vec<(String, Vec<Statistic>)> {
    let mut found: std::collections::BTreeMap<String, Vec<Statistic>> = std::collections::BTreeMap::new();
    // All are asked at the same time, so the wait is not longer if several are busy.
    let ask = |handle: Arc<ComponentHandle>| async move {
        let numbers = handle.statistics().await;
        (handle, numbers)
    };
    let asked = node.components().all().into_iter().map(ask);
    for (handle, of_one) in futures_util::future::join_all(asked).await {
        let numbers = found.entry(handle.domain().to_owned()).or_default();
        for one in of_one {
            match numbers.iter_mut().find(|number| number.name == one.name) {
                Some(number) => number.value += one.value,
                None => numbers.push(one),
            }
        }
    }
    found.into_iter().collect()
}

/// All statistics of the node, including those of its components.
pub async fn all_statistics(node: &NodeContext) -> Vec<crate::core::module::Statistic> {
    let mut all = crate::core::statistics::statistics(node);
    for (domain, figures) in statistics(node).await {
        all.extend(figures.into_iter().map(|figure| {
            // The first word of the name is the unit: `stanzas_taken`.
            let units = figure.name.split('_').next().unwrap_or(figure.name);
            crate::core::module::Statistic::new(
                format!("component/{domain}/{}", figure.name),
                units,
                figure.value,
            )
        }));
    }
    all
}

#[cfg(test)]
mod tests;
