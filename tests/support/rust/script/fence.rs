//! The steps `receives nothing`, which works without a sleep, and `is a friend of`.

use althing_proto::ns;
use anyhow::{Context, Result, bail, ensure};
use minidom::Element;

use super::play::{Player, show};
use super::runner::Run;
use crate::client::Client;
use crate::login;
use crate::random;

impl Run<'_> {
    /// Checks that no stanza is on its way to `who`. All other clients send it a marker, which arrives after all that
    /// they have sent before (RFC 6120 §10.1). If messages of a client are known to be refused, its marker is returned
    /// as an error instead. Then `who` pings the server.
    pub(super) async fn nothing_for(&mut self, who: &str) -> Result<()> {
        let Some((jid, own)) = self.players.get(who).and_then(Player::address) else {
            bail!("{who} is not bound");
        };
        let others: Vec<String> = self.players.keys().filter(|name| *name != who).cloned().collect();
        for name in others {
            // The sender is removed from the map, so that both players can be borrowed.
            let Some(mut sender) = self.players.remove(&name) else { continue };
            let sent = self.marker(&name, &mut sender, who, &jid).await;
            self.players.insert(name, sender);
            sent?;
        }
        let id = format!("fence-{}", random::hex(4));
        let player = self.players.get_mut(who).context("no such client")?;
        let server = player.server();
        let ping = format!("<iq{own} type='get' id='{id}' to='{server}'><ping xmlns='{}'/></iq>", ns::PING);
        player.send(&ping).await?;
        self.only(who, |stanza| stanza.attr("id") == Some(&id)).await
    }

    /// Sends a marker to `who`. It must be the next stanza that `who` receives, or that `name` gets back if its
    /// messages are refused.
    async fn marker(&mut self, name: &str, sender: &mut Player, who: &str, jid: &str) -> Result<()> {
        let Some((_, from)) = sender.address() else { return Ok(()) };
        loop {
            let id = format!("fence-{}", random::hex(4));
            sender.send(&format!("<message{from} to='{jid}' id='{id}' type='normal'/>")).await?;
            if self.refused_pairs.contains(&(name.to_owned(), who.to_owned())) {
                let got = sender.next(&self.captures).await?;
                let is_back = got.attr("id") == Some(&id) && got.attr("type") == Some("error");
                ensure!(is_back, "{name} should receive nothing, but received: {}", show(&got));
                return Ok(());
            }
            let is_cluster = self.endpoints.len() > 1;
            tokio::select! {
                received = self.only(who, |stanza| stanza.attr("id") == Some(&id)) => return received,
                // On a cluster, the sender's node can learn later than the receiver's that the receiver is bound. Then
                // the marker is returned, and the loop sends another one.
                Ok(()) = sender.returned(&id), if is_cluster => {}
            }
        }
    }

    /// The next stanza for `who` must be the marker.
    async fn only(&mut self, who: &str, is_marker: impl Fn(&Element) -> bool) -> Result<()> {
        let player = self.players.get_mut(who).context("no such client")?;
        let got = player.next(&self.captures).await?;
        ensure!(is_marker(&got), "{who} should receive nothing, but received: {}", show(&got));
        Ok(())
    }

    /// Checks at the end of a script that no client has received more stanzas than the script contains.
    pub(super) async fn nothing_left(&mut self) -> Result<()> {
        let names: Vec<String> = self.players.keys().cloned().collect();
        // A client that ignores its stanzas is not checked, because it would also drop the markers. It still sends
        // markers to the others.
        for name in names {
            let looks =
                self.players.get(&name).is_some_and(|player| !player.ignoring && player.address().is_some());
            if looks {
                self.nothing_for(&name).await?;
            }
        }
        Ok(())
    }

    /// Subscribes two accounts to each other's presence. This uses separate connections, which are closed afterwards.
    pub(super) async fn befriend(&mut self, one: &str, other: &str) -> Result<()> {
        let mut left = self.go_between(one).await?;
        let mut right = self.go_between(other).await?;
        subscribe(&mut left, &mut right).await?;
        subscribe(&mut right, &mut left).await?;
        left.close().await?;
        // The second client leaves after it has seen the first one leave. Then no presence of the two is on its way.
        right
            .recv_until(|stanza| stanza.name() == "presence" && stanza.attr("type") == Some("unavailable"))
            .await?;
        // The server would send this presence after removing the route, when the script's clients may be online.
        right.send("<presence type='unavailable'/>").await?;
        right.ping().await?;
        let last = right.jid().to_owned();
        right.close().await?;
        // Its session ends after the logout is stored, which a slow disk delays beyond the next logins.
        self.until_gone(&last).await
    }

    async fn go_between(&self, name: &str) -> Result<Client> {
        let player = self.players.get(name).context("no such client")?;
        let (endpoint, account) = player.account().context("a component has no roster")?;
        let mut client = login::connect(endpoint, account, "befriending").await?;
        let query = format!("<query xmlns='{}'/>", ns::ROSTER);
        client.iq("get", None, &query).await?;
        client.come_online().await?;
        Ok(client)
    }
}

/// Subscribes `from` to the presence of `to` (RFC 6121 §3.1). Returns when `from` has received a presence.
async fn subscribe(from: &mut Client, to: &mut Client) -> Result<()> {
    let (asker, contact) = (from.bare().to_owned(), to.bare().to_owned());
    from.send(&format!("<presence to='{contact}' type='subscribe'/>")).await?;
    to.recv_until(|stanza| stanza.name() == "presence" && stanza.attr("type") == Some("subscribe")).await?;
    to.send(&format!("<presence to='{asker}' type='subscribed'/>")).await?;
    let sender = to.jid().to_owned();
    from.recv_until(|stanza| {
        stanza.name() == "presence" && stanza.attr("type").is_none() && stanza.attr("from") == Some(&sender)
    })
    .await?;
    // The answer to the ping arrives after the server has sent the roster push to `to`.
    to.ping().await
}
