//! A client with a stream that can be resumed (XEP-0198 §5).

use anyhow::{Context, Result, ensure};
use minidom::Element;

use crate::client::{Client, Security};
use crate::endpoint::Endpoint;
use crate::login::{Account, authenticated, connect, register_at};

/// The namespace of XEP-0198.
pub const SM: &str = "urn:xmpp:sm:3";

/// A client that counts the stanzas that it reads.
pub struct Resumable {
    /// Its account.
    pub account: Account,
    /// Its current connection.
    pub client: Client,
    /// The SM-ID.
    pub id: String,
    /// Number of the server's stanzas that the client has handled.
    pub handled: u32,
}

impl Resumable {
    /// Registers an account, and comes online with the resource `phone`.
    ///
    /// # Errors
    /// A step fails.
    pub async fn newcomer(endpoint: &Endpoint) -> Result<Resumable> {
        let account = Account::fresh("alice");
        register_at(endpoint, &account).await?;
        let client = connect(endpoint, &account, "phone").await?;
        Resumable::come_online(account, client).await
    }

    /// Makes the stream of a bound client resumable, and sends initial presence.
    ///
    /// # Errors
    /// A step fails.
    pub async fn come_online(account: Account, mut client: Client) -> Result<Resumable> {
        client.send(&format!("<enable xmlns='{SM}' resume='true'/>")).await?;
        let enabled = client.recv().await?;
        let id = enabled.attr("id").context("not to be resumed")?.to_owned();
        client.send("<presence/>").await?;
        let mut resumable = Resumable { account, client, id, handled: 0 };
        resumable.until(|stanza| stanza.name() == "presence").await?;
        Ok(resumable)
    }

    /// Receives stanzas until one matches `wanted`.
    ///
    /// # Errors
    /// None does in time.
    pub async fn until(&mut self, wanted: impl Fn(&Element) -> bool) -> Result<Element> {
        loop {
            let element = self.client.recv().await?;
            self.handled += u32::from(element.ns() != SM);
            if wanted(&element) {
                return Ok(element);
            }
        }
    }

    /// Returns the stanzas before the message with this id, and answers the requests for acknowledgements.
    ///
    /// # Errors
    /// The message does not arrive in time.
    pub async fn read_up_to(&mut self, id: &str) -> Result<Vec<Element>> {
        let mut stanzas = Vec::new();
        loop {
            match self.until(|_| true).await? {
                request if request.is("r", SM) => {
                    self.client.send(&format!("<a xmlns='{SM}' h='{}'/>", self.handled)).await?;
                }
                last if last.attr("id") == Some(id) => return Ok(stanzas),
                stanza => stanzas.push(stanza),
            }
        }
    }

    /// Waits for the next message.
    ///
    /// # Errors
    /// It has another id, or does not arrive in time.
    pub async fn message(&mut self, id: &str) -> Result<()> {
        let message = self.until(|stanza| stanza.name() == "message").await?;
        ensure!(message.attr("id") == Some(id), "{:?} came and not {id}", message.attr("id"));
        Ok(())
    }

    /// Connects again and requests to resume the stream. Returns the new stream and the answer.
    ///
    /// # Errors
    /// The login fails, or there is no answer.
    pub async fn reconnect(&self, endpoint: &Endpoint) -> Result<(Client, Element)> {
        let mut stream = authenticated(endpoint, &self.account, Security::StartTls).await?;
        stream.send(&format!("<resume xmlns='{SM}' previd='{}' h='{}'/>", self.id, self.handled)).await?;
        let answer = stream.element().await?;
        Ok((stream, answer))
    }

    /// Continues on a new connection.
    ///
    /// # Errors
    /// The server does not resume the stream.
    pub async fn resume(&mut self, endpoint: &Endpoint) -> Result<()> {
        let (stream, answer) = self.reconnect(endpoint).await?;
        ensure!(answer.is("resumed", SM), "{answer:?}");
        self.client = stream.bound(self.client.jid().to_owned());
        Ok(())
    }
}
