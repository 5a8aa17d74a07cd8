//! `plugin.locate`: what an address is on this server.

use serde_json::json;

use althing_proto::jid;

use super::CallHost;
use crate::api::RequestError;

/// The domains that a plug-in is not allowed to see count as remote.
pub(super) fn run(host: &CallHost, text: &str) -> Result<String, RequestError> {
    let address =
        jid::parse(text).map_err(|_| RequestError::invalid(format!("{text:?} is not an address")))?;
    let config = host.node.config();
    let name = address.domain().as_str();
    let has_node = address.node().is_some();
    let domain = if host.plugin.covers(&config, &address) { config.domain_of(name) } else { None };
    let kind = match domain {
        Some(domain) if domain == name && has_node => "user",
        Some(domain) if domain == name => "domain",
        Some(_) if has_node && config.rooms_host(name).is_some() => "room",
        Some(_) => "service",
        None if config.components.external.iter().any(|external| external.domain == name) => "component",
        None => "remote",
    };
    let rooms = domain.and_then(|domain| config.rooms_service(domain));
    Ok(json!({ "kind": kind, "domain": domain, "rooms": rooms }).to_string())
}
