//! Two clients that send numbered messages to each other and check that none is lost, duplicated or reordered.

use anyhow::{Result, ensure};

use crate::client::Client;

/// Maximum number of messages on their way in each direction. It is far below the number of unacknowledged stanzas that
/// a session permits.
const WINDOW: usize = 200;

/// One of the two clients. Its numbers continue from round to round.
pub struct Speaker {
    client: Client,
    peer: String,
    sent: usize,
    received: usize,
}

impl Speaker {
    /// Creates a side that sends to the full JID `peer`. No other stanzas may arrive at `client`.
    pub fn new(client: Client, peer: String) -> Speaker {
        Speaker { client, peer, sent: 0, received: 0 }
    }

    /// Number of messages that were received.
    pub fn received(&self) -> usize {
        self.received
    }

    /// Sends `count` messages and receives as many, which must arrive in order.
    ///
    /// # Errors
    /// Another stanza arrives, or a message does not arrive in time.
    pub async fn round(&mut self, count: usize) -> Result<()> {
        let goal = self.received + count;
        while self.received < goal {
            let mut burst = String::new();
            while self.sent < goal && self.sent < self.received + WINDOW {
                burst.push_str(&message(&self.peer, self.sent));
                self.sent += 1;
            }
            if !burst.is_empty() {
                self.client.send(&burst).await?;
            }
            self.take().await?;
        }
        Ok(())
    }

    async fn take(&mut self) -> Result<()> {
        let (stanza, expected) = (self.client.recv().await?, self.received.to_string());
        ensure!(
            stanza.name() == "message" && stanza.attr("from") == Some(&self.peer),
            "not from the peer: {stanza:?}"
        );
        ensure!(stanza.attr("type") == Some("chat"), "an error came: {stanza:?}");
        ensure!(
            stanza.attr("id") == Some(&expected),
            "{} expected number {expected}, got {:?}",
            self.client.jid(),
            stanza.attr("id")
        );
        self.received += 1;
        Ok(())
    }

    /// Ends the conversation. A duplicate would arrive before the answer to the ping.
    ///
    /// # Errors
    /// A stanza arrives after the last message.
    pub async fn finish(mut self) -> Result<Client> {
        let id = self.client.fresh_id();
        self.client.send(&format!("<iq type='get' id='{id}'><ping xmlns='urn:xmpp:ping'/></iq>")).await?;
        let last = self.client.recv().await?;
        ensure!(
            last.name() == "iq" && last.attr("id") == Some(&id),
            "something after the last message: {last:?}"
        );
        Ok(self.client)
    }
}

fn message(to: &str, number: usize) -> String {
    format!("<message to='{to}' type='chat' id='{number}'><body>number {number}</body></message>")
}

/// Runs a round on both sides at the same time. If one side fails, the round ends, because the other would wait forever.
///
/// # Errors
/// See [`Speaker::round`].
pub async fn round(one: &mut Speaker, other: &mut Speaker, count: usize) -> Result<()> {
    tokio::try_join!(one.round(count), other.round(count)).map(drop)
}
