//! Lists and revokes the devices of an account that have tokens (XEP-0484), with their sessions on all nodes.
//!
//! A revocation first changes the store and then ends the sessions. A session that begins in between, or moves to another node,
//! reads the store after its route exists, and ends itself.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;
use tracing::warn;

use althing_cluster::routes::{BindIndex, Route};
use althing_cluster::task::{
    ClusterTask, DescribeSessions, EndRevokedSession, EndTokenSession, FindDeviceSessions, Reply,
    SessionFound,
};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::sasl::DeviceId;
use althing_proto::time::Timestamp;
use althing_storage::{LifeCycle, ListTokenDevices, RevokeDevices, StorageError, TokenBasis, TokenDevice};

use super::sign_on;
use crate::core::context::NodeContext;
use crate::routing::deliver;
use crate::session::ending::Ended;

/// How long a node has to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

/// How long this node may take to learn of the latest binds.
const ROUTES_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether a device has a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DeviceState {
    /// It has a session with a connection.
    Connected,
    /// It has a session that waits to be resumed (XEP-0198).
    Detached,
    /// It has no session.
    Offline,
}

impl DeviceState {
    /// The name for people.
    pub const fn name(self) -> &'static str {
        match self {
            DeviceState::Connected => "connected",
            DeviceState::Detached => "detached",
            DeviceState::Offline => "offline",
        }
    }
}

/// A device that has a valid token, a device password or a session. Times have the format of XEP-0082.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedDevice {
    /// The id by which it is revoked.
    pub id: String,
    /// The name of its program, as it has sent it.
    pub software: Option<String>,
    /// Its name, as it has sent it.
    pub device: Option<String>,
    /// Whether it has a session.
    pub state: DeviceState,
    /// The full JIDs of its sessions.
    pub sessions: Vec<String>,
    /// When it got its first token.
    pub first_login: Option<String>,
    /// Its last login, or one up to an hour before.
    pub last_login: Option<String>,
    /// The mechanism of its newest token; `None` if it has no valid token.
    pub mechanism: Option<String>,
    /// When this token expires.
    pub expires: Option<String>,
}

/// The devices of an account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceList {
    /// The devices, the one with the latest login first.
    pub devices: Vec<ListedDevice>,
    /// The resources of the other sessions. Their clients have logged in without getting a token.
    pub other_resources: Vec<String>,
    /// The number of these sessions whose node did not answer. They may belong to devices.
    pub unanswered: usize,
}

/// The result of a revocation.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revoked {
    /// The number of devices that had a valid token.
    pub devices: u32,
    /// The number of sessions that have ended.
    pub sessions: usize,
    /// The number of sessions whose node did not answer. The revocation can be repeated.
    pub unanswered: usize,
}

/// A session of an account.
struct AccountSession {
    jid: FullJid,
    route: Route,
    device: Option<DeviceId>,
    /// Whether its node has answered.
    is_known: bool,
    /// Whether it is known to wait for its resumption.
    is_detached: bool,
}

/// Lists the devices of `user`. Returns `None` if there is no such account.
///
/// # Errors
/// The error of the store.
pub async fn list(node: &NodeContext, user: &BareJid) -> Result<Option<DeviceList>, StorageError> {
    let Some(stored) = node.storage.ask(ListTokenDevices { user: user.clone() }).await? else {
        return Ok(None);
    };
    let mut sessions = find_sessions(node, user).await;
    let mut asked = Vec::new();
    for session in &mut sessions {
        if session.device.is_some() {
            asked.push(mark_detached(node, session));
        }
    }
    join_all(asked).await;
    Ok(Some(combine(&stored, &sessions, node.now())))
}

/// Asks the node of a session whether the session has a connection.
async fn mark_detached(node: &NodeContext, session: &mut AccountSession) {
    let task = DescribeSessions { sessions: vec![session.route.index] };
    let reply = node.links.request(session.route.node, task, ANSWER_TIMEOUT).await;
    if let Ok(found) = reply {
        session.is_detached = found.iter().any(|details| details.is_detached);
    }
}

/// A device password and the tokens obtained with it are one device.
fn listed_id(device: &TokenDevice) -> DeviceId {
    TokenBasis::of(device.record.stamp).device().unwrap_or(device.record.agent.id)
}

fn combine(stored: &[TokenDevice], sessions: &[AccountSession], now: Timestamp) -> DeviceList {
    let with_sessions = sessions.iter().filter_map(|session| session.device);
    let ids: BTreeSet<DeviceId> = stored.iter().map(listed_id).chain(with_sessions).collect();
    let mut devices: Vec<ListedDevice> = ids
        .into_iter()
        .filter_map(|id| {
            let latest = stored.iter().filter(|it| listed_id(it) == id).max_by_key(|it| it.record.last_login);
            let mut device = describe(id, latest, sessions, now);
            if let Some(password) = stored.iter().find(|it| id.is_password() && it.record.agent.id == id) {
                device.device = Some(password.record.agent.device.clone());
                device.first_login = Some(password.record.first_login.to_xep0082());
                // Only logins with a token are recorded, and the password outlives its tokens.
                device.last_login.take_if(|_| latest == Some(password));
                return Some(ListedDevice { expires: None, ..device });
            }
            (device.expires.is_some() || device.state != DeviceState::Offline).then_some(device)
        })
        .collect();
    devices.sort_by(|one, other| other.last_login.cmp(&one.last_login));

    let others = sessions.iter().filter(|session| session.device.is_none());
    DeviceList {
        devices,
        other_resources: others.map(|session| session.jid.resource().as_str().to_owned()).collect(),
        unanswered: sessions.iter().filter(|session| !session.is_known).count(),
    }
}

fn describe(
    id: DeviceId,
    stored: Option<&TokenDevice>,
    sessions: &[AccountSession],
    now: Timestamp,
) -> ListedDevice {
    let record = stored.map(|it| &it.record);
    let token = stored.and_then(|it| {
        [&it.tokens.new, &it.tokens.current].into_iter().flatten().find(|token| token.expires > now)
    });
    let own_sessions = || sessions.iter().filter(move |session| session.device == Some(id));
    let states = own_sessions().map(|session| match session.is_detached {
        true => DeviceState::Detached,
        false => DeviceState::Connected,
    });

    ListedDevice {
        id: id.to_string(),
        software: record.map(|record| record.agent.software.clone()).filter(|name| !name.is_empty()),
        device: record.map(|record| record.agent.device.clone()).filter(|name| !name.is_empty()),
        state: states.min().unwrap_or(DeviceState::Offline),
        sessions: own_sessions().map(|session| session.jid.to_string()).collect(),
        first_login: record.map(|record| record.first_login.to_xep0082()),
        last_login: record.map(|record| record.last_login.to_xep0082()),
        mechanism: token.map(|token| token.mechanism.clone()),
        expires: token.map(|token| token.expires.to_xep0082()),
    }
}

/// Revokes the tokens of one device of `user`, or of all, and ends their sessions. With single sign-on, revoking all also removes
/// the old password and ends every session.
///
/// # Errors
/// The error of the store, such as [`StorageError::UnknownUser`]. The call can be repeated.
pub async fn revoke(
    node: &Arc<NodeContext>,
    user: &BareJid,
    device: Option<DeviceId>,
) -> Result<Revoked, StorageError> {
    let devices = node.storage.run(RevokeDevices { user: user.clone(), device, now: node.now() }).await?;
    let change = device.map_or(LifeCycle::CredentialsRevoked, LifeCycle::DeviceRevoked);
    let mut others = 0;
    if device.is_none() && sign_on::state_of(node, user).await?.is_some() {
        others = Box::pin(sign_on::remove_password(node, user)).await?.sessions;
        // A session that began with a ticket may have no device.
        others += end_other_sessions(node, user, None).await;
    }
    let Ended { sessions, unanswered } = super::life_cycle::announce(node, user, change, None).await?;
    Ok(Revoked { devices, sessions: sessions + others, unanswered })
}

/// Ends the sessions of one revoked device of `user`, or of all devices and login tokens. The session `except` continues.
pub(super) async fn end_sessions(
    node: &NodeContext,
    user: &BareJid,
    device: Option<DeviceId>,
    except: Option<&FullJid>,
) -> Ended {
    let mut sessions = find_sessions(node, user).await;
    let mut ended = Ended { sessions: 0, unanswered: sessions.iter().filter(|it| !it.is_known).count() };
    sessions.retain(|it| it.is_known && (device.is_none() || it.device == device));
    sessions.retain(|it| Some(&it.jid) != except);

    let requests = sessions.iter().map(|session| {
        let jid = session.jid.clone();
        let owner = session.route.index;
        let task = match session.device {
            Some(_) => EndRevokedSession { jid, owner }.into(),
            None => ClusterTask::from(EndTokenSession { jid, owner }),
        };
        node.links.request(session.route.node, task, ANSWER_TIMEOUT)
    });
    for reply in join_all(requests).await {
        match reply {
            Ok(Reply::EndRevokedSession(SessionFound::Done) | Reply::EndTokenSession(true)) => {
                ended.sessions += 1
            }
            Ok(_) => {}
            Err(_) => ended.unanswered += 1,
        }
    }

    if ended.unanswered > 0 {
        warn!(
            jid = %user, sessions = ended.unanswered,
            "sessions of revoked devices are not known to have ended: they may still be active"
        );
    }
    ended
}

/// Ends the sessions of `user` on all nodes, whatever their credentials, except the one with the bind `own`. Returns their number.
pub(super) async fn end_other_sessions(node: &NodeContext, user: &BareJid, own: Option<BindIndex>) -> usize {
    update_routes(node).await;
    let mut others = Vec::new();
    node.routes.visit_account(user, &mut |jid, route| {
        if Some(route.index) != own {
            others.push((route.node, EndRevokedSession { jid: jid.clone(), owner: route.index }));
        }
    });
    let asked = others.into_iter().map(|(member, task)| node.links.request(member, task, ANSWER_TIMEOUT));
    let replies = join_all(asked).await;
    let unanswered = replies.iter().filter(|reply| reply.is_err()).count();
    if unanswered > 0 {
        warn!(
            jid = %user, sessions = unanswered,
            "sessions with the old password are not known to have ended: they may still be active"
        );
    }
    replies.iter().filter(|reply| matches!(reply, Ok(SessionFound::Done))).count()
}

/// Waits for sessions that were bound on another node a moment ago. Without a response, the route table is used as it is.
pub(super) async fn update_routes(node: &NodeContext) {
    let _ = timeout(ROUTES_TIMEOUT, node.routes.barrier()).await;
}

/// The sessions of `user` on all nodes.
async fn find_sessions(node: &NodeContext, user: &BareJid) -> Vec<AccountSession> {
    update_routes(node).await;
    let mut sessions = Vec::new();
    node.routes.visit_account(user, &mut |jid, route| {
        sessions.push(AccountSession {
            jid: jid.clone(),
            route: *route,
            device: None,
            is_known: false,
            is_detached: false,
        });
    });

    let members: BTreeSet<_> = sessions.iter().map(|session| session.route.node).collect();
    let requests = members.iter().map(|member| {
        node.links.request(*member, FindDeviceSessions { account: user.clone() }, ANSWER_TIMEOUT)
    });
    let replies = join_all(requests).await;
    for (member, reply) in members.into_iter().zip(replies) {
        let Ok(found) = reply else { continue };
        for session in sessions.iter_mut().filter(|session| session.route.node == member) {
            session.device = found.iter().find(|(index, _)| *index == session.route.index).map(|(_, id)| *id);
            session.is_known = true;
        }
    }

    sessions
}

/// The sessions of `account` on this node that belong to devices.
pub async fn sessions_here(node: &NodeContext, account: &BareJid) -> Vec<(BindIndex, DeviceId)> {
    let mut routes = Vec::new();
    node.routes.visit_account(account, &mut |jid, route| {
        if route.node == node.node_id {
            routes.push((jid.clone(), route.index));
        }
    });
    let mut found = Vec::new();
    for (jid, index) in routes {
        let session = deliver::wait_for_session(node, &jid, index).await;
        found.extend(session.and_then(|session| session.device).map(|device| (index, device)));
    }
    found
}
