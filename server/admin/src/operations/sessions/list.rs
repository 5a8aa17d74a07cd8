//! Lists the sessions.

use althing_engine::session::overview::{self, Selection, SessionEntry};

use super::Availability;
use crate::control::status::ClusterStatus;
use crate::operations::prelude::*;

/// List the sessions on all nodes
///
/// Results are sorted by address.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListSessions {
    /// Only the sessions of this domain.
    pub domain: Option<String>,
    /// Only the sessions of this user.
    pub user: Option<String>,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A session: one login of a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Session {
    /// The address of the user.
    pub user: String,
    /// Distinguishes it from the user's other sessions. Its full address is `user/resource`.
    pub resource: String,
    /// The name of its node.
    pub node: String,
    /// Its presence.
    pub show: Availability,
    /// The first 256 characters of its status text.
    pub status: Option<String>,
    /// The priority in its presence. Null if it has sent none.
    pub priority: Option<i8>,
    /// When it began. This and the following fields are null if its node did not respond.
    pub since: Option<Time>,
    /// Whether it has lost its connection and is awaiting resumption.
    pub detached: Option<bool>,
    /// The IP address of the client. Null without a connection.
    pub ip: Option<String>,
    /// How the client is connected. Null without a connection.
    pub transport: Option<SessionTransport>,
    /// Whether the connection has TLS. Null without a connection.
    pub tls: Option<bool>,
}

/// How a client is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum SessionTransport {
    /// By TCP.
    Tcp,
    /// Over a WebSocket.
    Websocket,
    /// Over BOSH.
    Bosh,
}

impl Session {
    fn new(entry: SessionEntry, presence: Option<(String, String)>, cluster: &ClusterStatus) -> Self {
        let SessionEntry { jid, route, details, is_bosh } = entry;
        let (node, (show, status)) = (route.node.to_string(), Availability::with_status(presence));
        let connected = details.as_ref().filter(|details| details.address.is_some());
        Session {
            user: jid.to_bare().to_string(),
            resource: jid.resource().as_str().to_owned(),
            node: cluster.name_of(&node).unwrap_or(&node).to_owned(),
            show,
            status,
            priority: route.priority,
            since: details.as_ref().map(|details| Time(details.since)),
            detached: details.as_ref().map(|details| details.is_detached),
            ip: connected.and_then(|details| details.address.clone()),
            transport: connected.map(|details| match (details.is_websocket, is_bosh) {
                (true, _) => SessionTransport::Websocket,
                (false, true) => SessionTransport::Bosh,
                (false, false) => SessionTransport::Tcp,
            }),
            tls: connected.map(|details| details.is_encrypted),
        }
    }
}

impl Operation for ListSessions {
    type Output = Page<Session>;

    const SPEC: Spec =
        Spec::get("list_sessions", "/v1/sessions", Scope::UsersRead).example(r#"{"domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<Session>, Error> {
        let account = self.user.map(|user| call.account(&user)).transpose()?;
        let domains: Vec<Option<String>> = match self.domain.is_none() && call.caller.domains.is_empty() {
            true => vec![None],
            false => call.domains(self.domain.as_deref())?.into_iter().map(Some).collect(),
        };

        let mut entries = Vec::new();
        let mut has_more = false;
        for domain in domains {
            let selection = Selection { account: account.clone(), domain, after: self.after.clone() };
            let page =
                overview::page(call.node, selection, self.limit.0).await.map_err(Error::unavailable)?;
            entries.extend(page.sessions);
            entries.sort_by(|one, other| one.jid.as_str().cmp(other.jid.as_str()));
            has_more |= page.more || entries.len() > self.limit.0;
            entries.truncate(self.limit.0);
        }
        let next = if has_more { entries.last().map(|entry| entry.jid.to_string()) } else { None };

        // A node that has not answered would be waited for again.
        let described = entries.iter().filter(|entry| entry.details.is_some());
        let routes: Vec<_> = described.map(|entry| entry.route).collect();
        let mut presences = overview::presences(call.node, routes).await;
        let cluster = (call.operations.status)();
        let items = entries.into_iter().map(|entry| {
            let presence = match entry.details {
                Some(_) => presences.remove(&entry.route.index),
                None => entry.route.priority.map(|_| Default::default()),
            };
            Session::new(entry, presence, &cluster)
        });
        Ok(Page { items: items.collect(), next })
    }
}
