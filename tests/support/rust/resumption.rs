//! Enables stream management and resumes a stream (XEP-0198).

use althing_proto::ns;
use anyhow::{Context, Result, ensure};

use crate::client::{Client, Security};
use crate::endpoint::Endpoint;
use crate::login::{Account, authenticated};

/// The state that a client needs to resume its stream.
#[derive(Debug, Clone)]
pub struct Resumable {
    account: Account,
    jid: String,
    id: String,
}

impl Resumable {
    /// Enables stream management with resumption for a client of `account`. Other stanzas before the answer are dropped.
    ///
    /// # Errors
    /// The server does not permit resumption.
    pub async fn enable(client: &mut Client, account: &Account) -> Result<Resumable> {
        client.send(&format!("<enable xmlns='{}' resume='true'/>", ns::STREAM_MANAGEMENT)).await?;
        let answer = client.recv_until(|element| element.has_ns(ns::STREAM_MANAGEMENT)).await?;
        let id = answer.attr("id").with_context(|| format!("no resumption: {answer:?}"))?.to_owned();
        Ok(Resumable { account: account.clone(), jid: client.jid().to_owned(), id })
    }

    /// Resumes the stream on a new connection, as a client that has handled this number of stanzas.
    ///
    /// # Errors
    /// The login fails, or the server refuses the resumption.
    pub async fn resume(&self, endpoint: &Endpoint, handled: usize) -> Result<Client> {
        let mut stream = authenticated(endpoint, &self.account, Security::StartTls).await?;
        let (namespace, id) = (ns::STREAM_MANAGEMENT, &self.id);
        stream.send(&format!("<resume xmlns='{namespace}' previd='{id}' h='{handled}'/>")).await?;
        let answer = stream.element().await?;
        ensure!(answer.name() == "resumed", "not resumed: {answer:?}");
        Ok(stream.bound(self.jid.clone()))
    }
}
