//! `althing why`: what is true of an account now, and what has happened to it on all nodes (promise 31).
//!
//! | file       | content                                              |
//! |------------|------------------------------------------------------|
//! | `findings` | the present state that would explain a complaint     |
//! | `outbound` | the messages that are queued for remote servers      |
//! | `limits`   | adds their values to configuration keys in texts     |
//! | `query`    | one node's answer: the selected records, with texts  |
//! | `access`   | which records a caller may see, and how much of them |
//! | `timeline` | joins the answers of all nodes                       |

mod access;
mod findings;
mod limits;
mod outbound;
mod query;
mod timeline;

use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::RecallRecords;
use althing_engine::core::context::NodeContext;
use althing_engine::core::timers::scaled;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::time::Timestamp;
use althing_storage::GetAccount;

use super::prelude::*;
use super::{Role, parse_address};
use crate::control::status::{MemberState, MemberStatus};
use access::Viewer;
use query::{About, Query, Recollection};

pub use findings::{ListFindings, WhyFinding, WhyFindings};
pub use query::respond;

pub(super) const TABLE: &[Entry] = &[Entry::of::<Explain>()];

/// Maximum number of records in a node's answer, and in the result.
const MAX_RECORDS: usize = 500;

/// How long the other nodes have to answer. A page of the console waits less than a command.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const PAGE_REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Explain what happened to a user, a room or an IP address
///
/// Returns the present state that would explain a complaint, and what the nodes remember of it.
/// It contains no message text. The key also needs the scope `diagnostics:read`, and `rooms:read` for a room. IP addresses,
/// and the list of failed handshakes and logins, need the scope `all`. Each call is logged.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Explain {
    /// A user, a room, a remote domain or an IP address. If omitted, the result lists failed handshakes and logins.
    pub subject: Option<String>,
    /// Only what also concerns this address or domain.
    pub peer: Option<String>,
    /// Only what has happened within this many seconds.
    pub since_s: Option<u64>,
    /// For the console, which shows the findings elsewhere and waits less.
    #[serde(skip)]
    pub is_for_page: bool,
}

/// The present state and the recent past of a user, a room or an IP address.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Explanation {
    /// The subject in its normal form. Null for the list of failed handshakes and logins.
    pub subject: Option<String>,
    /// What is true now.
    pub findings: Vec<WhyFinding>,
    /// The events, oldest first. At most 500 records; old routine ones are left out first.
    pub records: Vec<WhyRecord>,
    /// Whether older records were left out. Narrow the request with `peer`.
    pub truncated: bool,
    /// The present and recent members of the cluster, and how far back each remembers.
    pub nodes: Vec<WhyNode>,
}

impl Explanation {
    /// The nodes that a reader has to know about: those with a gap, or all if there is no record.
    pub fn notable_nodes(&self) -> impl Iterator<Item = &WhyNode> {
        self.nodes.iter().filter(|node| !node.complete || self.records.is_empty())
    }
}

/// Events with the same parties, reason and detail. The resources, `id`, `address` and `node` are those of the latest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WhyRecord {
    /// The name of the reason, such as `sender_blocked`. Later releases add names.
    pub reason: String,
    /// Its topic: `stanza`, `delivery`, `call`, `stream`, `login`, `connection`, `push` or `room`.
    pub topic: String,
    /// The rule, plug-in, list, limit or error. Empty if there is none.
    pub detail: String,
    /// The sender, or the subject of the event. Null if it is unknown, or hidden from the caller.
    pub from: Option<String>,
    /// The recipient, or the other party. Null if there is none, or if it is hidden from the caller.
    pub to: Option<String>,
    /// The account that made a change in a room. Null if there is none, or if it is hidden from the caller.
    pub actor: Option<String>,
    /// `message`, `presence` or `iq`, if the event concerns a stanza.
    pub kind: Option<String>,
    /// The stanza's id. Empty if there is none.
    pub id: String,
    /// The IP address of the connection. Null if there is none, and without the scope `all`.
    pub address: Option<String>,
    /// Whether the sender got an error.
    pub answered: bool,
    /// How often it has happened.
    pub count: u32,
    /// When it first happened.
    pub first: Time,
    /// When it last happened.
    pub last: Time,
    /// The name of the node that decided.
    pub node: String,
    /// What happened, for display.
    pub summary: String,
    /// Why it happened, for display.
    pub explanation: String,
    /// What can be done, for display. Empty if nothing needs to be done.
    pub fix: String,
}

/// What one node remembers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WhyNode {
    /// The node's `node.name`.
    pub name: String,
    /// Whether it has answered. If not, its records are missing, and the times are null.
    pub state: WhyNodeState,
    /// When it started. Earlier records are lost.
    pub started: Option<Time>,
    /// Its `why.retention_s`; 0 if it keeps no records.
    pub retention_s: Option<u64>,
    /// The later of its start and the end of its retention period.
    pub since: Option<Time>,
    /// It has discarded some records up to this time for lack of space. They need not concern the subject.
    pub incomplete_until: Option<Time>,
    /// When it left the cluster with its records. Null for a member.
    #[serde(default)]
    pub left: Option<Time>,
    /// Whether it has all its records of the requested period.
    #[serde(default)]
    pub complete: bool,
    /// The same as a sentence.
    pub text: String,
}

/// Whether a node has `answered` or is `unreachable`. Only a server of release 0.9.0 reports a node as `too_old` to keep records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum WhyNodeState {
    Answered,
    Unreachable,
    TooOld,
}

/// The parsed [`Explain::subject`].
enum Subject {
    Account(BareJid),
    Room(BareJid),
    /// An address of another server, a service or a domain.
    Other(BareJid),
    Network(IpAddr),
    Failures,
}

impl Subject {
    /// Parses the subject, and checks that the caller may ask about it.
    fn parse(call: &Call<'_>, text: Option<&str>) -> Result<Subject, Error> {
        let Some(text) = text else {
            call.caller.need(Scope::All)?;
            return Ok(Subject::Failures);
        };
        if let Ok(address) = text.parse::<IpAddr>() {
            call.caller.need(Scope::All)?;
            call.name_target(address);
            return Ok(Subject::Network(address));
        }

        let jid = parse_address(text)?.into_bare();
        let config = call.node.config();
        let domain = jid.domain().as_str();
        if jid.node().is_some() && config.serves(domain) {
            return call.account(jid.as_str()).map(Subject::Account);
        }
        if config.rooms_host(domain).is_some() {
            call.caller.need(Scope::RoomsRead)?;
            if jid.node().is_some() {
                return call.room(jid.as_str()).map(Subject::Room);
            }
        }

        // Its records can concern any domain.
        if !call.caller.domains.is_empty() {
            return Err(call.caller.refusal("that is not limited to domains"));
        }
        call.name_target(&jid);
        Ok(Subject::Other(jid))
    }

    fn name(&self) -> Option<String> {
        match self {
            Subject::Account(jid) | Subject::Room(jid) | Subject::Other(jid) => Some(jid.to_string()),
            Subject::Network(address) => Some(address.to_string()),
            Subject::Failures => None,
        }
    }

    fn about(&self) -> About {
        match self {
            Subject::Account(jid) | Subject::Room(jid) | Subject::Other(jid) => About::Jid(jid.to_string()),
            Subject::Network(address) => About::Network(*address),
            Subject::Failures => About::Failures,
        }
    }
}

impl Operation for Explain {
    type Output = Explanation;

    const SPEC: Spec =
        Spec::get("explain", "/v1/why", Scope::UsersRead).example(r#"{"subject": "ann@example.org"}"#);

    // Records show who has written to whom.
    const IS_AUDITED: bool = true;

    async fn run(self, call: &Call<'_>) -> Result<Explanation, Error> {
        // A console session has no scopes at all unless one of its roles permits this operation.
        if !matches!(call.caller.role, Role::Administrator) {
            call.caller.need(Scope::DiagnosticsRead)?;
        }
        let subject = Subject::parse(call, self.subject.as_deref())?;
        let peer = self.peer.as_deref().map(parse_address).transpose()?.map(Jid::into_bare);
        log_use(call, &subject);

        let created = match &subject {
            Subject::Account(user) => {
                call.node.storage.ask(GetAccount { user: user.clone() }).await?.map(|account| account.created)
            }
            _ => None,
        };
        let query = Query {
            about: subject.about(),
            peer: peer.as_ref().map(BareJid::to_string),
            since_s: self.since_s,
            created,
            viewer: Viewer::of(call.caller),
        };
        let timeout = if self.is_for_page { PAGE_REPLY_TIMEOUT } else { scaled(REPLY_TIMEOUT) };
        let answers = Box::pin(ask_all(call, &query, timeout)).await?;

        let findings = match &subject {
            _ if self.is_for_page => Vec::new(),
            Subject::Account(user) if created.is_some() => {
                let mut found = Box::pin(findings::of_account(call, user, peer.as_ref())).await?;
                found.extend(Box::pin(outbound::of_account(call.node, user, peer.as_ref())).await?);
                found
            }
            Subject::Account(_) => vec![findings::no_account()],
            Subject::Other(jid) => {
                // The records need no store, so they are shown during its outage too.
                let queued =
                    tokio::time::timeout(PAGE_REPLY_TIMEOUT, Box::pin(outbound::of_domain(call.node, jid)))
                        .await;
                let queued = queued.ok().and_then(Result::ok).flatten();
                std::iter::once(findings::not_local(jid)).chain(queued).collect()
            }
            Subject::Room(_) | Subject::Network(_) | Subject::Failures => Vec::new(),
        };

        let millis_ago =
            |seconds: u64| call.node.now().as_millis().saturating_sub(seconds.saturating_mul(1000));
        let start = self.since_s.map(|seconds| Timestamp::from_millis(millis_ago(seconds)));
        Ok(Explanation { subject: subject.name(), findings, ..timeline::join(answers, start) })
    }
}

fn log_use(call: &Call<'_>, subject: &Subject) {
    let by = call.caller.name.as_str();
    let role = &call.caller.role;
    match subject {
        Subject::Account(jid) | Subject::Room(jid) | Subject::Other(jid) => {
            tracing::info!(by, %jid, "records read by {role}");
        }
        Subject::Network(peer) => tracing::info!(by, %peer, "records read by {role}"),
        Subject::Failures => tracing::info!(by, "records read by {role}"),
    }
}

/// The response of one member.
struct Answer {
    id: String,
    name: String,
    /// `None` if the member is unreachable.
    recollection: Option<Recollection>,
}

async fn ask_all(call: &Call<'_>, query: &Query, timeout: Duration) -> Result<Vec<Answer>, Error> {
    let encoded = serde_json::to_vec(query).map_err(|error| Error::new(ErrorKind::Internal, error))?;
    let task = RecallRecords { query: encoded.into() };

    let mut asking = Vec::new();
    for member in (call.operations.status)().members {
        let task = task.clone();
        asking.push(async move {
            // This node answers even without its lease.
            let recollection = if member.id == call.node.node_id.to_string() {
                Some(query.answer(call.node))
            } else {
                ask_other(call.node, &member, task, timeout).await
            };
            Answer { id: member.id, name: member.name, recollection }
        });
    }
    Ok(join_all(asking).await)
}

async fn ask_other(
    node: &NodeContext,
    member: &MemberStatus,
    task: RecallRecords,
    timeout: Duration,
) -> Option<Recollection> {
    if !member.connected || member.state == MemberState::Down {
        return None;
    }

    let id: NodeId = member.id.parse().ok()?;
    let reply = node.links.request(id, task, timeout).await.ok()?;
    serde_json::from_slice(&reply).ok()
}
