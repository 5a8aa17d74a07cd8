//! Adds up what each remote domain has sent to all nodes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use althing_cluster::task::CountServerTraffic;

use crate::operations::prelude::*;

/// How long a node may take to respond.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// List the remote domains that send the most
///
/// The counts cover the last 24 hours, and include stanzas that were then rejected. A node loses its counts when it restarts.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSpamSources {
    /// The maximum number of domains.
    #[serde(default)]
    pub limit: Limit,
}

/// The remote domains that send the most.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpamSources {
    /// The domains, sorted by the sum of their counts, highest first.
    pub domains: Vec<SpamSource>,
    /// The nodes that did not respond. Their counts are missing.
    pub silent_nodes: Vec<String>,
}

/// What a remote domain has sent in the last 24 hours.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpamSource {
    /// The domain.
    pub domain: String,
    /// Messages with a body to users.
    pub messages: u64,
    /// Messages with a body to rooms.
    pub room_messages: u64,
    /// Subscription requests.
    pub requests: u64,
    /// Whether the domain is now blocked.
    pub blocked: bool,
}

impl Operation for ListSpamSources {
    type Output = SpamSources;

    const SPEC: Spec = Spec::get("list_spam_sources", "/v1/spam/sources", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<SpamSources, Error> {
        let node = call.node;
        let mut sources = BTreeMap::<String, SpamSource>::new();
        let mut silent_nodes = Vec::new();
        for (member, reply) in
            node.links.request_each(node.nodes_up(), &CountServerTraffic {}, ANSWER_TIMEOUT).await
        {
            let Ok(counts) = reply else {
                silent_nodes.push(node.links.name(member));
                continue;
            };
            for (domain, [messages, room_messages, requests]) in counts {
                let source = sources.entry(domain).or_default();
                source.messages += messages;
                source.room_messages += room_messages;
                source.requests += requests;
            }
        }

        let mut sources: Vec<_> = sources.into_iter().collect();
        sources.sort_by_key(|(_, source)| Reverse(source.messages + source.room_messages + source.requests));
        let config = node.config();
        let domains = sources.into_iter().take(self.limit.0).map(|(domain, source)| {
            let blocked = !config.federation.permits(&domain);
            SpamSource { domain, blocked, ..source }
        });
        Ok(SpamSources { domains: domains.collect(), silent_nodes })
    }
}
