//! The client's side of a stream with XEP-0198, and the timeouts of its connections.

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use minidom::Element;

use super::log::Number;
use crate::client::{Client, Security};
use crate::deadline::within_time;
use crate::endpoint::Endpoint;
use crate::login::{Account, authenticated};
use crate::resumable::SM;

/// A client gives up a connection on which it cannot read or write for this long.
pub(super) const SILENCE_TIMEOUT: Duration = Duration::from_secs(7);
/// Maximum time for a login. A node that is paused still accepts connections.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time for a resumption or a bind, which wait until a failed node is declared down.
pub(super) const BIND_TIMEOUT: Duration = Duration::from_secs(15);
/// Time between two attempts to reconnect.
pub(super) const RECONNECT_DELAY: Duration = Duration::from_millis(150);

/// A stanza that the client has sent.
pub(super) struct Sent {
    pub(super) text: String,
    pub(super) chat: Option<Number>,
}

/// A stream. It continues to exist without a connection.
#[derive(Default)]
pub(super) struct Stream {
    pub(super) id: String,
    /// Number of stanzas that the client has read.
    pub(super) received: u32,
    /// The last such number that it has sent to the server.
    reported: u32,
    /// Number of stanzas that the server has handled.
    pub(super) handled: u32,
    pub(super) unacknowledged: VecDeque<Sent>,
}

impl Stream {
    /// Begins a stream after the bind. Stanzas before `<enabled/>` are not counted, and go to `on_stanza`.
    pub(super) async fn enable(client: &mut Client, mut on_stanza: impl FnMut(&Element)) -> Result<Stream> {
        client.send(&format!("<enable xmlns='{SM}' resume='true'/>")).await?;
        loop {
            let element = client.recv().await?;
            if element.has_ns(SM) {
                let id = element.attr("id").context("the stream is not resumable")?.to_owned();
                return Ok(Stream { id, ..Stream::default() });
            }
            on_stanza(&element);
        }
    }

    /// Asks to resume the stream, and returns `<resumed/>` or `<failed/>`.
    pub(super) async fn resume(&mut self, client: &mut Client) -> Result<Element> {
        client.send(&format!("<resume xmlns='{SM}' previd='{}' h='{}'/>", self.id, self.received)).await?;
        let response = client.recv().await?;
        ensure!(
            response.is("resumed", SM) || response.is("failed", SM),
            "the response to <resume/> is {response:?}"
        );
        self.reported = self.received;
        Ok(response)
    }

    /// Keeps a stanza until it is acknowledged, and returns it.
    pub(super) fn track(&mut self, text: String, chat: Option<Number>) -> String {
        self.unacknowledged.push_back(Sent { text: text.clone(), chat });
        text
    }

    /// The stanzas with which a connection begins.
    pub(super) fn unacknowledged_text(&self) -> String {
        self.unacknowledged.iter().map(|sent| sent.text.as_str()).collect()
    }

    /// Forgets the stanzas that `<a/>`, `<resumed/>` or `<failed/>` acknowledges, and returns the chats among them.
    pub(super) fn release(&mut self, element: &Element) -> Result<Vec<Number>> {
        let handled: u32 = element.attr("h").context("no count")?.parse()?;
        let newly_handled = (handled.saturating_sub(self.handled) as usize).min(self.unacknowledged.len());
        self.handled = self.handled.max(handled);
        Ok(self.unacknowledged.drain(..newly_handled).filter_map(|sent| sent.chat).collect())
    }

    pub(super) fn acknowledge(&mut self) -> String {
        self.reported = self.received;
        format!("<a xmlns='{SM}' h='{}'/>", self.received)
    }

    /// Returns nothing if the count is unchanged. The server would take its repetition for a miscount.
    pub(super) fn acknowledge_news(&mut self) -> String {
        if self.reported == self.received { String::new() } else { self.acknowledge() }
    }
}

pub(super) async fn authenticate(endpoint: &Endpoint, account: &Account) -> Result<Client> {
    within_time(LOGIN_TIMEOUT, "the login", authenticated(endpoint, account, Security::StartTls)).await
}

pub(super) async fn send(client: &mut Client, text: &str) -> Result<()> {
    if text.is_empty() { Ok(()) } else { within_time(SILENCE_TIMEOUT, "a write", client.send(text)).await }
}
