//! The sockets for clients, components, browsers and other servers.
//!
//! - After a stream error, the server discards input for up to 1 s or 4 MiB before closing the connection. Closing earlier would
//!   reset the connection, and the client would not see the error.
//! - The server decodes WebSocket frames directly into the XML stream, which avoids the per-connection buffer that libraries
//!   need. The XML reader and the writer also free their buffers while a connection is idle.

pub mod acme;
pub mod bans;
pub mod bosh;
pub mod component;
pub mod connection;
pub mod last_logins;
pub mod listener;
pub mod login;
mod proxy65;
mod proxy_protocol;
mod refusals;
pub mod relay;
mod sasl2;
pub mod servers;
pub mod socket;
#[cfg(test)]
mod testing;
mod tls;
pub mod watch;
pub mod web;

use althing_engine::core::context::NodeContext;
use althing_engine::routing::servers::link::Connector;

/// Adds the runtime state of this crate to a node.
///
/// # Errors
/// The certificate authorities for other servers cannot be read.
pub fn add_state(context: &mut NodeContext) -> anyhow::Result<()> {
    let authorities = servers::trust::Authorities::load(&context.config().federation)?;
    context.add_state(authorities);
    context.add_state(acme::ChallengeReader::default());
    context.add_state(bans::Bans::default());
    context.add_state(last_logins::LastLogins::default());
    context.add_state(servers::refused_certificates::RefusedCertificates::default());
    context.add_state(servers::resolve::Dns::default());
    context.add_state(servers::traffic::Traffic::default());
    context.add_state(web::proxy_hints::ProxyHints::default());
    context.add_state(web::chat::ChatFiles::default());
    context.add_state(web::portal::PortalHandler::default());
    context.add_state(web::site::SiteLimits::default());
    context.add_state(web::ApiConnections::default());
    context.add_state(bosh::dispatch::Bosh::default());
    context.add_state(relay::Relays::default());
    context.add_state(std::sync::Arc::new(watch::Watches::default()));
    context.add_state(Connector(servers::outgoing::connect));
    Ok(())
}
