//! Reports the streams and queues of all nodes for other servers, by pair of domains.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_cluster::task::ListServerLinks;
use althing_cluster::wire;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::servers::incoming;
use althing_engine::routing::servers::senders;
use althing_engine::routing::servers::senders::{SenderStatus, Senders};
use althing_net::servers::refused_certificates::RefusedCertificates;
use althing_proto::stream::server::{Authentication, Pair};

use crate::operations::prelude::*;

/// How long a node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// List federation streams and queues
///
/// Requires `federation.enabled`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListServers {
    /// Only this remote domain and its subdomains.
    pub domain: Option<String>,
}

/// The links to remote servers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ServersReport {
    /// The domain pairs, sorted by remote domain.
    pub links: Vec<Link>,
    /// The nodes that did not respond.
    pub silent_nodes: Vec<String>,
}

/// The state of a domain pair.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ServerLink")]
pub struct Link {
    /// The remote domain.
    pub remote: String,
    /// The local domain.
    pub local: String,
    /// The node that sends for the pair, if any does now, or else one that has refused the remote server's certificate.
    pub node: Option<String>,
    /// The stream to the remote server.
    pub outgoing: Option<LinkStream>,
    /// The streams from the remote server.
    pub incoming: Vec<LinkStream>,
    /// The number of stanzas in the outbox.
    pub stored: u32,
    /// The number of stanzas queued in memory only.
    pub unstored: u64,
    /// Why the last attempt failed.
    pub failure: Option<String>,
    /// Whether the remote server's users are shown as unavailable.
    pub lost: bool,
}

/// An authenticated stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ServerStream")]
pub struct LinkStream {
    /// The node that has it.
    pub node: String,
    /// The remote server's address and port.
    pub peer: String,
    /// `certificate` or `dialback`.
    pub authentication: String,
}

impl LinkStream {
    fn new(node: &str, peer: String, authentication: Authentication) -> Self {
        let authentication = match authentication {
            Authentication::Certificate => "certificate",
            Authentication::Dialback => "dialback",
        };
        LinkStream { node: node.to_owned(), peer, authentication: authentication.to_owned() }
    }
}

/// The reply to [`ListServerLinks`]. Nodes of different releases exchange it: fields never change.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeLinks {
    senders: Vec<(Pair, SenderStatus)>,
    /// Each with the address of the other server.
    incoming: Vec<(Pair, String, Authentication)>,
}

impl NodeLinks {
    /// The links of this node.
    pub fn of(node: &NodeContext) -> Self {
        let config = node.config();
        let mut senders = node.state::<Senders>().list();
        // A refused server that only calls this one has no sender, so it appears as a sender that has failed.
        for refusal in node.state::<RefusedCertificates>().current(&config.federation) {
            if senders.iter().all(|(pair, _)| *pair != refusal.pair) {
                let advice = config.federation.exception_advice(refusal.pair.remote().as_str());
                let failure = Some(format!("{}. {advice}", refusal.reason));
                senders.push((refusal.pair, SenderStatus { failure, ..SenderStatus::default() }));
            }
        }

        let incoming = incoming::list(node).into_iter();
        NodeLinks {
            senders,
            incoming: incoming
                .map(|stream| (stream.pair, stream.peer.to_string(), stream.authentication))
                .collect(),
        }
    }
}

impl Operation for ListServers {
    type Output = ServersReport;

    const SPEC: Spec = Spec::get("list_servers", "/v1/servers", Scope::ServerRead)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"domain": "example.com"}"#);

    async fn run(self, call: &Call<'_>) -> Result<ServersReport, Error> {
        let node = call.node;
        let domain = self.domain.as_deref();
        if !node.config().federation.enabled {
            return Err(Error::conflict("federation is off: set federation.enabled = true"));
        }

        let mut links = BTreeMap::new();
        let mut silent_nodes = Vec::new();
        for head in senders::list_outboxes(node).await? {
            link(&mut links, &head.pair).stored = head.usage.rows;
        }
        for (member, reply) in
            node.links.request_each(node.nodes_up(), &ListServerLinks {}, ANSWER_TIMEOUT).await
        {
            let name = if member == node.node_id {
                node.config().node.name.clone()
            } else {
                node.links.name(member)
            };
            let answer = match reply {
                Ok(bytes) => wire::decode::<NodeLinks>(&bytes).ok(),
                Err(_) => None,
            };
            let Some(answer) = answer else {
                silent_nodes.push(name);
                continue;
            };

            for (pair, status) in answer.senders {
                let link = link(&mut links, &pair);
                // Another node's refusal must not hide the pair's sender.
                let is_busy = status.stream.is_some() || status.unstored > 0 || status.is_lost;
                if link.node.is_some() && !is_busy {
                    continue;
                }
                link.node = Some(name.clone());
                link.outgoing = status.stream.map(|(peer, how)| LinkStream::new(&name, peer, how));
                (link.unstored, link.failure, link.lost) = (status.unstored, status.failure, status.is_lost);
            }
            for (pair, peer, how) in answer.incoming {
                link(&mut links, &pair).incoming.push(LinkStream::new(&name, peer, how));
            }
        }

        let is_selected = |link: &Link| {
            let labels = domain.map_or(Some(""), |domain| link.remote.strip_suffix(&domain.to_lowercase()));
            labels.is_some_and(|labels| labels.is_empty() || labels.ends_with('.'))
        };
        Ok(ServersReport { links: links.into_values().filter(is_selected).collect(), silent_nodes })
    }
}

fn link<'a>(links: &'a mut BTreeMap<(String, String), Link>, pair: &Pair) -> &'a mut Link {
    let remote = pair.remote().as_str().to_owned();
    let local = pair.local().as_str().to_owned();
    links.entry((remote.clone(), local.clone())).or_insert_with(|| Link { remote, local, ..Link::default() })
}
