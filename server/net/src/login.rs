//! The TLS handshake of a connection, and the report of its login.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::server::TlsStream;
use tracing::{debug, info};

use althing_base::metrics::{Handshake, Listener};
use althing_base::tls::{Service, channel_bindings};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::{BareJid, DomainRef};
use althing_proto::sasl::{Mechanism, SaslCondition, TlsInfo};
use althing_proto::stream::error::StreamCondition;

use crate::{last_logins, tls};

/// Performs the TLS handshake as the server. `time_limit` is the rest of `limits.login_timeout_s`. `domain` is from the stream
/// header before STARTTLS.
///
/// # Errors
/// The handshake has failed. This cannot be reported to the client.
pub async fn accept_tls(
    node: &NodeContext,
    tcp: TcpStream,
    listener: Listener,
    domain: Option<&DomainRef>,
    time_limit: Duration,
) -> std::io::Result<(Box<TlsStream<TcpStream>>, TlsInfo)> {
    let context = node.tls().ok_or_else(|| std::io::Error::other("no certificate is configured"))?;
    let service = match listener {
        Listener::C2sTls => Service::Direct,
        Listener::C2s
        | Listener::Component
        | Listener::ComponentTls
        | Listener::Server
        | Listener::ServerTls => Service::StartTls,
        Listener::Web
        | Listener::WebTls
        | Listener::Api
        | Listener::ApiTls
        | Listener::Acme
        | Listener::Proxy65 => Service::Web,
    };

    let domain = domain.map(DomainRef::as_str);
    let config_with = |groups| Ok(context.config(service, groups, domain));

    let began = Instant::now();
    let accepted = timeout(time_limit, tls::accept(tcp, config_with)).await;
    let stream = match accepted.map_err(std::io::Error::from).and_then(|result| result) {
        Ok(stream) => stream,
        Err(error) => {
            node.metrics.handshake(Handshake::Failed, began.elapsed().as_secs_f64());
            return Err(error);
        }
    };

    let connection = stream.get_ref().1;
    let version = match connection.protocol_version() {
        Some(rustls::ProtocolVersion::TLSv1_3) => Handshake::Tls13,
        _ => Handshake::Tls12,
    };
    node.metrics.handshake(version, began.elapsed().as_secs_f64());
    let (exporter, server_end_point) = channel_bindings(connection, &context, domain);
    Ok((Box::new(stream), TlsInfo { exporter, server_end_point }))
}

/// The user who logs in, as far as the log may contain it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum LoginUser {
    /// The client has not named a user yet.
    #[default]
    Nobody,
    /// No account has this name. The name is not stored, because it may be a password in the wrong field.
    Unknown,
    /// This account.
    Account(BareJid),
}

impl LoginUser {
    /// Contains `user` only if the account exists.
    pub fn new(user: BareJid, is_known: bool) -> Self {
        if is_known { LoginUser::Account(user) } else { LoginUser::Unknown }
    }

    pub(crate) fn account(&self) -> Option<&BareJid> {
        if let LoginUser::Account(account) = self { Some(account) } else { None }
    }
}

/// Counts and logs the result of a login.
pub fn ended(
    node: &NodeContext,
    peer: IpAddr,
    who: &LoginUser,
    mechanism: Option<Mechanism>,
    failure: Option<SaslCondition>,
) {
    node.metrics.login(mechanism, failure);
    if let (LoginUser::Account(user), None) = (who, failure) {
        last_logins::record(node, user);
        althing_engine::auth::slowdown::record_login(node, user, peer);
    }

    let is_token = matches!(mechanism, Some(Mechanism::Token(_)));
    let mechanism = mechanism.map(Mechanism::name);
    let jid = match who {
        LoginUser::Account(jid) => Some(jid.as_str()),
        LoginUser::Nobody | LoginUser::Unknown => None,
    };

    let Some(condition) = failure else { return info!(jid, %peer, mechanism, "login succeeded") };
    let reason = match (who, condition) {
        (LoginUser::Unknown, SaslCondition::NotAuthorized) => Some("no such account"),
        (LoginUser::Account(_), SaslCondition::NotAuthorized) if is_token => Some("wrong token"),
        (LoginUser::Account(_), SaslCondition::NotAuthorized) => Some("wrong password"),
        _ => None,
    };
    info!(jid, reason, %peer, mechanism, condition = condition.name(), "login failed");
}

/// Counts and logs a stream error of the stream machine.
pub fn failed(node: &NodeContext, peer: IpAddr, condition: StreamCondition) {
    node.metrics.stream_error(condition);
    debug!(%peer, condition = condition.name(), "stream ended with an error");
}
