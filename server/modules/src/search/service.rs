//! The user search at `search.DOMAIN`. Spark looks for a service with its identity, and many apps for Openfire have its address built in.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use tokio::time::sleep;
use tracing::{debug, warn};

use althing_base::config::Config;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::Effects;
use althing_engine::routing::components::{Component, Ending, QueuedStanza, host};
use althing_proto::disco::{Identity, Info};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::Element;

use super::{SearchRequest, admit, fields, openfire, query_of};

/// Maximum number of searches that run at the same time.
const MAX_PARALLEL: usize = 8;

/// Pause before a service that has ended starts again.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// Offers the service to the users of each domain. Runs until it is dropped.
pub async fn run(node: Arc<NodeContext>) {
    host::for_each_domain(&node, |domain| serve(&node, domain)).await;
}

/// Runs the component of a domain whenever the search is enabled.
async fn serve(node: &Arc<NodeContext>, domain: String) {
    while node.serves(&domain) {
        let address = node.config().search_service(&domain);
        if let Some(address) = address {
            match host::start(node, &address, Service { domain: domain.clone() }).await {
                Ok(component) => component.detached().await,
                Err(error) => debug!(jid = address, %error, "cannot start the user search service yet"),
            }
        }
        sleep(RESTART_DELAY).await;
    }
}

/// The component of one domain.
struct Service {
    /// The domain whose users it finds.
    domain: String,
}

impl Service {
    /// The response to a stanza. `None` if the sender expects none.
    async fn answer(&self, stanza: &Stanza, node: &NodeContext) -> Option<Stanza> {
        match stanza.kind() {
            Kind::Presence(_) => None,
            Kind::Iq(IqType::Get | IqType::Set)
                if stanza.payload().is_some_and(|it| it.has_ns(ns::SEARCH)) =>
            {
                match self.search(stanza, node).await {
                    Ok(query) => Some(stanza.result(Some(query))),
                    Err(error) => stanza.error(error),
                }
            }
            _ => stanza.error(StanzaCondition::ServiceUnavailable),
        }
    }

    async fn search(&self, request: &Stanza, node: &NodeContext) -> Result<Element, StanzaError> {
        let query = query_of(node, request)?;
        let from = request.from().ok_or(StanzaCondition::Forbidden)?;
        if request.kind() == Kind::Iq(IqType::Get) {
            return Ok(fields(&openfire::form()));
        }
        let found = if let Some(search) = openfire::Search::read(query)? {
            admit(node, from)?;
            search.run(node, from, &self.domain).await
        } else {
            let search = SearchRequest::read(query)?;
            admit(node, from)?;
            search.run(node, from, &self.domain).await
        };
        found.map_err(|error| {
            warn!(%error, "storage request failed: the user search is refused");
            StanzaError::new(
                StanzaCondition::ResourceConstraint,
                "the server cannot search now: try again soon",
            )
        })
    }

    fn answer_queued<'a>(
        &'a mut self,
        queued: &'a mut VecDeque<QueuedStanza>,
        node: &'a Arc<NodeContext>,
    ) -> BoxFuture<'a, Result<Effects, Ending>> {
        Box::pin(async move {
            let requests = queued.iter().take(MAX_PARALLEL).map(|item| self.answer(&item.stanza, node));
            let answers = join_all(requests).await;
            queued.drain(..answers.len());
            Ok(answers.into_iter().flatten().map(Effect::Route).collect())
        })
    }
}

impl Component for Service {
    fn description(&self) -> Option<Info> {
        Some(Info {
            identities: vec![Identity::new("directory", "user").named("User Search")],
            features: [ns::SEARCH.to_owned()].into_iter().collect(),
            forms: Vec::new(),
        })
    }

    althing_engine::async_method!(
        fn receive<'a, 'b, 'c>(
            &'a mut self,
            queued: &'b mut VecDeque<QueuedStanza>,
            node: &'c Arc<NodeContext>,
        ) -> Result<Effects, Ending> {
            self.answer_queued(queued, node)
        }
    );

    fn configure(&mut self, config: &Config) -> Result<(), Ending> {
        config.search_service(&self.domain).map(drop).ok_or(Ending::Gone(Bytes::new()))
    }
}
