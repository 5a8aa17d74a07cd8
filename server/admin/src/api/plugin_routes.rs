//! Checks the API key of a request to a plug-in's route, if the route names a scope.

use std::net::IpAddr;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::{HeaderMap, Request};

use althing_engine::core::context::NodeContext;
use althing_net::web::ApiAnswer;
use althing_plugins::routes::{self, Route};

use super::admission::{self, Cost};
use super::responses;
use crate::operations::{Error, ErrorKind, Scope};

pub(super) fn respond(node: Arc<NodeContext>, client: IpAddr, request: Request<Incoming>) -> ApiAnswer {
    Box::pin(async move {
        let route = match routes::find(&node, request.method(), request.uri().path()).await {
            Ok(route) => route,
            Err(response) => return *response,
        };
        match authorize(&node, client, &route, request.headers()).await {
            Ok(key) => Box::pin(route.respond(&node, client, key, request)).await,
            Err(error) => responses::problem(&error),
        }
    })
}

/// Returns the name of the key. The handler acts with the plug-in's rights, so the key must have all of the plug-in's domains.
async fn authorize(
    node: &Arc<NodeContext>,
    client: IpAddr,
    route: &Route,
    headers: &HeaderMap,
) -> Result<Option<String>, Error> {
    let Some(scope) = route.scope() else { return Ok(None) };
    let caller = admission::admit(node, client, admission::bearer(headers)?, Cost::Message).await?.caller;
    caller.need(Scope::named(scope).unwrap_or(Scope::All))?;
    if route.domains().is_empty() && !caller.domains.is_empty() {
        return Err(Error::new(
            ErrorKind::Forbidden,
            "this plug-in serves all domains, so the key must not be limited to some",
        ));
    }
    route.domains().iter().try_for_each(|domain| caller.need_domain(domain))?;
    Ok(Some(caller.name))
}
