//! What the operations on bans have in common.

use std::time::Duration;

use tracing::warn;

use althing_base::config::Network;
use althing_cluster::task::ReloadBans;
use althing_engine::core::context::NodeContext;
use althing_proto::time::Timestamp;
use althing_storage::Ban;

use crate::operations::prelude::*;
use crate::operations::sessions::ReachedSessions;

/// How long a node has to read the bans.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// The ban of an IP address or a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Ban")]
pub struct ListedBan {
    /// The address or network.
    pub network: String,
    /// When it was made.
    #[schemars(with = "Time")]
    pub since: String,
    /// When it ends. Null if it stays until it is removed.
    #[schemars(with = "Option<Time>")]
    pub until: Option<String>,
    /// The note for operators, if any.
    pub reason: Option<String>,
}

impl From<Ban> for ListedBan {
    fn from(Ban { network, since, until, reason }: Ban) -> Self {
        ListedBan { network, since: since.to_xep0082(), until: until.map(Timestamp::to_xep0082), reason }
    }
}

/// PURE: the one text for all ways to write a network.
pub(super) fn canonical(text: &str) -> Result<String, Error> {
    let network = Network::parse(text).ok_or_else(|| {
        Error::invalid(format!(
            "\"{text}\" is not an IP address or a network such as 192.0.2.0/24; `althing user disable` locks out an account"
        ))
    })?;
    Ok(network.to_canonical().to_string())
}

/// Makes all nodes read the bans.
pub(super) async fn reload_everywhere(node: &NodeContext) -> ReachedSessions {
    let mut reached = ReachedSessions { sessions: 0, unanswered: 0 };
    for (member, reply) in node.links.request_each(node.nodes_up(), &ReloadBans {}, ANSWER_TIMEOUT).await {
        let error = match reply {
            Ok(Ok(sessions)) => {
                reached.sessions += sessions;
                continue;
            }
            Ok(Err(error)) => error,
            Err(error) => error.to_string(),
        };
        warn!(
            member = node.links.name(member),
            error, "a node has not confirmed the ban change: it may apply the change late"
        );
        reached.unanswered += 1;
    }
    reached
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_has_one_text() {
        for (text, expected) in [
            ("192.0.2.7/32", "192.0.2.7"),
            ("192.0.2.7/24", "192.0.2.0/24"),
            ("192.0.2.7/0", "0.0.0.0/0"),
            ("::ffff:192.0.2.7", "192.0.2.7"),
            ("::ffff:192.0.2.7/120", "192.0.2.0/24"),
            ("2001:DB8:0::1/64", "2001:db8::/64"),
        ] {
            assert_eq!(canonical(text).unwrap(), expected);
        }
        for text in ["", "example.com", "a@example.com", "192.0.2.0/33", "192.0.2.0/"] {
            assert!(canonical(text).is_err(), "{text}");
        }
    }
}
