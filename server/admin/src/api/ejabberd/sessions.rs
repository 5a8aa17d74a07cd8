//! The commands for sessions and statistics.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use althing_proto::time::Timestamp;

use super::arguments::Arguments;
use super::{Answer, Context, PAGE, if_found, unfinished};
use crate::operations::server::{GetCluster, GetStatistics, Link, ListServers};
use crate::operations::sessions::{EndSessions, GetPresence, ListSessions, Session, SessionTransport};
use crate::operations::users::{GetUser, ListAddresses, User};
use crate::operations::values::Time;
use crate::operations::{Error, Scope};

/// What `convert` makes of each session of a user, or of all users.
async fn sessions<T>(
    context: &Context,
    user: Option<String>,
    convert: impl Fn(Session) -> T,
) -> Result<Vec<T>, Error> {
    context.list(|after| ListSessions { domain: None, user: user.clone(), after, limit: PAGE }, convert).await
}

pub(super) async fn connected_users(context: &Context, arguments: Arguments) -> Answer {
    let [] = arguments.texts([])?;
    Ok(sessions(context, None, |session| format!("{}/{}", session.user, session.resource)).await?.into())
}

pub(super) async fn connected_users_number(context: &Context, arguments: Arguments) -> Answer {
    let [] = arguments.texts([])?;
    Ok(context.single("num_sessions", context.run(GetCluster {}).await?.sessions))
}

pub(super) async fn user_resources(context: &Context, arguments: Arguments) -> Answer {
    Ok(sessions(context, Some(arguments.user()?), |session| session.resource).await?.into())
}

pub(super) async fn num_resources(context: &Context, arguments: Arguments) -> Answer {
    Ok(context.single("resources", sessions(context, Some(arguments.user()?), drop).await?.len()))
}

pub(super) async fn get_presence(context: &Context, arguments: Arguments) -> Answer {
    let user = arguments.user()?;
    let presence = context.run(GetPresence { user: user.clone() }).await?;
    let jid = presence.resource.map_or_else(|| user.clone(), |resource| format!("{user}/{resource}"));
    Ok(json!({ "jid": jid, "show": presence.show, "status": presence.status.unwrap_or_default() }))
}

pub(super) async fn user_sessions_info(context: &Context, arguments: Arguments) -> Answer {
    let now = context.operations.node.now();
    Ok(sessions(context, Some(arguments.user()?), |session| describe(session, now)).await?.into())
}

fn describe(session: Session, now: Timestamp) -> Value {
    let connection = match (session.transport, session.tls) {
        (Some(SessionTransport::Websocket), _) => "websocket",
        (Some(SessionTransport::Bosh), _) => "http_bind",
        (_, Some(true)) => "c2s_tls",
        _ => "c2s",
    };
    json!({
        "connection": connection,
        "ip": session.ip.unwrap_or_default(),
        "port": 0,
        "priority": session.priority.unwrap_or(-1),
        "node": session.node,
        "uptime": session.since.map_or(0, |Time(since)| now.since(since).as_secs()),
        "status": session.show,
        "resource": session.resource,
        "statustext": session.status.unwrap_or_default(),
    })
}

pub(super) async fn get_last(context: &Context, arguments: Arguments) -> Answer {
    let now = Time(context.operations.node.now());
    let (time, status) = match if_found(context.run(GetUser { user: arguments.user()? }).await)? {
        None => (now, "NOT FOUND".to_owned()),
        Some(User { sessions: 1.., .. }) => (now, "ONLINE".to_owned()),
        Some(user) => match user.last_seen.or(user.last_login) {
            Some(time) => (time, user.last_status.unwrap_or_default()),
            None => (user.created, "Registered but didn't login".to_owned()),
        },
    };
    Ok(json!({ "timestamp": time, "status": status }))
}

pub(super) async fn kick_user(context: &Context, arguments: Arguments) -> Answer {
    let ended = context.run(EndSessions { user: arguments.user()?, resource: None, reason: None }).await?;
    match context.version {
        _ if ended.unanswered > 0 => Err(unfinished("a response from another node")),
        0 | 1 => Ok(context.single("num_resources", ended.sessions)),
        _ => Ok(ended.sessions.to_string().into()),
    }
}

pub(super) async fn status(context: &Context, arguments: Arguments) -> Answer {
    let [] = arguments.texts([])?;
    let name = context.run(GetCluster {}).await?.node.name;
    let version = env!("CARGO_PKG_VERSION");
    Ok(format!("The node {name} is started. Status: started. Althing {version} is running in that node")
        .into())
}

pub(super) async fn list_cluster(context: &Context, arguments: Arguments) -> Answer {
    let [] = arguments.texts([])?;
    let status = context.run(GetCluster {}).await?;
    let others = status.members.into_iter().filter(|member| member.connected).map(|member| member.name);
    let names: BTreeSet<_> = others.chain([status.node.name]).collect();
    Ok(names.into_iter().collect())
}

pub(super) async fn incoming_s2s_number(context: &Context, arguments: Arguments) -> Answer {
    let links = server_links(context, arguments).await?;
    Ok(context.single("s2s_incoming", links.iter().map(|link| link.incoming.len()).sum::<usize>()))
}

pub(super) async fn outgoing_s2s_number(context: &Context, arguments: Arguments) -> Answer {
    let links = server_links(context, arguments).await?;
    Ok(context.single("s2s_outgoing", links.iter().filter(|link| link.outgoing.is_some()).count()))
}

async fn server_links(context: &Context, arguments: Arguments) -> Result<Vec<Link>, Error> {
    let [] = arguments.texts([])?;
    if !context.operations.node.config().federation.enabled {
        return context.caller.need(Scope::ServerRead).map(|()| Vec::new());
    }
    Ok(context.run(ListServers { domain: None }).await?.links)
}

pub(super) async fn stats(context: &Context, arguments: Arguments) -> Answer {
    let [name] = arguments.texts(["name"])?;
    let number = match name.as_str() {
        "registeredusers" => count_users(context).await?,
        "onlineusers" => context.run(GetCluster {}).await?.sessions as u64,
        "onlineusersnode" => own_figure(context, "sessions").await?,
        "uptimeseconds" => own_figure(context, "uptime").await?,
        // Clients ask for it together with the others. A node is one process.
        "processes" => context.run(GetCluster {}).await.map(|_| 1)?,
        _ => {
            let names = "registeredusers, onlineusers, onlineusersnode, uptimeseconds and processes";
            return Err(
                Error::invalid(format!("\"{name}\" is not a known statistic; use one of {names}")).into()
            );
        }
    };
    Ok(context.single("stat", number))
}

async fn count_users(context: &Context) -> Result<u64, Error> {
    let page = |after| ListAddresses { after, limit: PAGE, ..ListAddresses::default() };
    Ok(context.list(page, drop).await?.len() as u64)
}

/// A value of the node that answers.
async fn own_figure(context: &Context, name: &str) -> Result<u64, Error> {
    let own = context.run(GetCluster {}).await?.node.name;
    let node = context.run(GetStatistics {}).await?.nodes.into_iter().find(|node| node.node == own);
    let figure = node.and_then(|node| node.figures?.remove(name));
    figure.ok_or_else(|| Error::unavailable("this node has no statistics yet"))
}
