//! Offline messages (XEP-0160): a writer that waits until the server has acknowledged them (XEP-0198), and a receiver
//! that logs in later.

use std::ops::Range;
use std::time::Duration;

use althing_proto::ns;
use anyhow::{Result, ensure};

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::login::{Account, connect, newcomer};

/// A client that sends messages with XEP-0198.
pub struct Writer {
    /// The connected client.
    pub client: Client,
    written: usize,
}

impl Writer {
    /// Registers a new account and logs in. `timeout` is the maximum time for each answer.
    ///
    /// # Errors
    /// The client cannot register, log in or enable stream management.
    pub async fn connect(endpoint: &Endpoint, timeout: Duration) -> Result<Writer> {
        let mut client = newcomer(endpoint, "writer").await?;
        client.set_timeout(timeout);
        Writer::with(client).await
    }

    /// Enables stream management for a client.
    ///
    /// # Errors
    /// The client cannot enable stream management.
    pub async fn with(mut client: Client) -> Result<Writer> {
        client.send(&format!("<enable xmlns='{}'/>", ns::STREAM_MANAGEMENT)).await?;
        client.recv_until(|element| element.name() == "enabled").await?;
        Ok(Writer { client, written: 0 })
    }

    /// Counts stanzas that were sent in another way.
    pub fn has_written(&mut self, stanzas: usize) {
        self.written += stanzas;
    }

    /// Sends messages with these numbers to `to`. Their ids are `m0` and so on. Returns when the server has
    /// acknowledged all of them.
    ///
    /// # Errors
    /// The server refuses a message, or does not acknowledge all of them in time.
    pub async fn write(&mut self, to: &str, numbers: Range<usize>) -> Result<()> {
        let mut text = String::new();
        self.written += numbers.len();
        for number in numbers {
            text += &format!("<message to='{to}' type='chat' id='m{number}'><body>{number}</body></message>");
        }
        text += &format!("<r xmlns='{}'/>", ns::STREAM_MANAGEMENT);
        self.client.send(&text).await?;
        let all = self.written.to_string();
        loop {
            let answer = self.client.recv_until(|stanza| ["a", "message"].contains(&stanza.name())).await?;
            ensure!(answer.name() == "a", "refused: {}", String::from(&answer));
            if answer.attr("h") == Some(&all) {
                return Ok(());
            }
        }
    }
}

/// Logs in and receives the offline messages from `m0` on. All must arrive in order and once, without any others.
///
/// # Errors
/// Another message arrives, or a message is missing.
pub async fn take(endpoint: &Endpoint, account: &Account, expected: usize, timeout: Duration) -> Result<()> {
    let mut owner = connect(endpoint, account, "phone").await?;
    owner.set_timeout(timeout);
    owner.send("<presence/>").await?;
    for number in 0..expected {
        let message = owner.recv_until(|stanza| stanza.name() == "message").await?;
        let wanted = format!("m{number}");
        ensure!(message.attr("id") == Some(&wanted), "{:?} in the place of {wanted}", message.attr("id"));
    }
    owner.send("<iq type='get' id='end'><ping xmlns='urn:xmpp:ping'/></iq>").await?;
    let is_next = |stanza: &_| is_message_or(stanza, "end");
    let next = owner.recv_until(is_next).await?;
    ensure!(next.name() == "iq", "one more: {:?}", next.attr("id"));
    owner.close().await
}

fn is_message_or(stanza: &minidom::Element, id: &str) -> bool {
    stanza.name() == "message" || stanza.attr("id") == Some(id)
}
