//! Connects the test client as an external component (XEP-0114).

use althing_proto::ns;
use althing_proto::sasl::Secret;
use althing_proto::stream::component::handshake;
use anyhow::{Context, Result, ensure};

use crate::client::{Client, connect_socket, stream_header};
use crate::endpoint::Endpoint;
use crate::setup::COMPONENT_SECRET;

/// Connects to a node and attaches a component with this domain.
///
/// # Errors
/// A stream error, or another answer than an empty handshake.
pub async fn attach(endpoint: &Endpoint, domain: &str) -> Result<Client> {
    attach_over(endpoint, domain, false).await
}

/// Like [`attach`], optionally over TLS.
///
/// # Errors
/// See [`attach`].
pub async fn attach_over(endpoint: &Endpoint, domain: &str, secure: bool) -> Result<Client> {
    let (mut component, id) = open_over(endpoint, domain, secure).await?;
    component.send(&format!("<handshake>{}</handshake>", answer_to(&id))).await?;
    let answer = component.element().await?;
    ensure!(answer.is("handshake", ns::CLIENT), "the handshake is answered with {answer:?}");
    Ok(component)
}

/// Connects and sends the stream header for this domain. Returns the stream id of the server's header.
///
/// # Errors
/// The connection fails, or the server does not answer with a header.
pub async fn open(endpoint: &Endpoint, domain: &str) -> Result<(Client, String)> {
    open_over(endpoint, domain, false).await
}

async fn open_over(endpoint: &Endpoint, domain: &str, secure: bool) -> Result<(Client, String)> {
    let address = if secure { endpoint.components_tls } else { endpoint.components };
    let socket =
        connect_socket(endpoint, address.context("no components may connect there")?, secure).await?;
    let mut component = Client::new(socket, ns::COMPONENT_ACCEPT, domain);
    component.send(&stream_header(ns::COMPONENT_ACCEPT, &[("to", domain)])).await?;
    let id = component.recv_header().await?.id.context("the header has no id")?;
    Ok((component, id))
}

/// The handshake for a stream id, with the right secret.
pub fn answer_to(id: &str) -> String {
    handshake(id, &Secret::new(COMPONENT_SECRET))
}
