//! Detects the end of a session. The server closes the stream first, and informs its nodes and the contacts a moment later.

use std::time::Duration;

use anyhow::Result;
use minidom::Element;

use crate::client::Client;
use crate::deadline::within;
use crate::endpoint::Endpoint;
use crate::login::newcomer;

/// Maximum time for an answer, before the next message is sent.
const POLL: Duration = Duration::from_millis(50);

/// A client that does not belong to a script.
pub(super) struct Observer(Client);

impl Observer {
    pub(super) async fn connect(endpoint: &Endpoint) -> Result<Observer> {
        Ok(Observer(newcomer(endpoint, "observer").await?))
    }

    /// Waits until the server has no session with this full JID. Then messages of the type normal to it are returned as
    /// errors (RFC 6121 §8.5.3.2.1).
    pub(super) async fn until_gone(&mut self, jid: &str) -> Result<()> {
        within(&format!("the end of {jid}"), async {
            // While the session ends, it can itself return the first message.
            self.until_returned(jid).await?;
            self.until_returned(jid).await
        })
        .await
    }

    async fn until_returned(&mut self, jid: &str) -> Result<()> {
        let client = &mut self.0;
        let asked = client.fresh_id();
        let is_answer = |stanza: &Element| {
            stanza.attr("type") == Some("error") && stanza.attr("id") == Some(asked.as_str())
        };
        loop {
            // A message is not returned if the ending session has still accepted it. So another one is needed.
            client.send(&format!("<message to='{jid}' id='{asked}' type='normal'/>")).await?;
            if let Ok(returned) = tokio::time::timeout(POLL, client.recv_until(is_answer)).await {
                return returned.map(drop);
            }
        }
    }
}
