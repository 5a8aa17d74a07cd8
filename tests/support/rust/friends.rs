//! Roster and presence operations of test clients.

use althing_proto::ns;
use anyhow::{Context, Result, ensure};
use minidom::Element;

use crate::client::Client;

/// Subscribes `watcher` to the presence of `watched` (RFC 6121 §3.1). Both must be online. Returns when the watcher has
/// received the presence.
///
/// # Errors
/// A step takes too long.
pub async fn subscribe(watcher: &mut Client, watched: &mut Client) -> Result<()> {
    let (from, to) = (watcher.bare().to_owned(), watched.bare().to_owned());
    watcher.send(&format!("<presence type='subscribe' to='{to}'/>")).await?;
    watched
        .recv_until(|stanza| stanza.attr("type") == Some("subscribe") && stanza.attr("from") == Some(&from))
        .await?;
    watched.send(&format!("<presence type='subscribed' to='{from}'/>")).await?;
    let from = watched.jid().to_owned();
    watcher.recv_until(|stanza| is_presence(stanza, &from, None)).await?;
    Ok(())
}

/// Whether `stanza` is presence of this type from the full JID `from`.
pub fn is_presence(stanza: &Element, from: &str, kind: Option<&str>) -> bool {
    stanza.name() == "presence" && stanza.attr("from") == Some(from) && stanza.attr("type") == kind
}

/// The roster as sorted lines `jid subscription name groups`.
///
/// # Errors
/// There is no answer, or it does not contain a roster.
pub async fn roster(client: &mut Client) -> Result<Vec<String>> {
    let answer = client.iq("get", None, &format!("<query xmlns='{}'/>", ns::ROSTER)).await?;
    let query = answer.get_child("query", ns::ROSTER).context("no roster")?;
    let line = |item: &Element| {
        let attr = |name: &str| item.attr(name).unwrap_or("-").to_owned();
        let mut groups: Vec<String> = item.children().map(Element::text).collect();
        groups.sort();
        format!("{} {} {} {}", attr("jid"), attr("subscription"), attr("name"), groups.join(","))
    };
    let mut items: Vec<String> = query.children().map(line).collect();
    items.sort();
    Ok(items)
}

/// Adds a contact to the roster. `inner` is the text after the `jid` attribute, up to the end of the element.
///
/// # Errors
/// The request is refused, or not answered.
pub async fn add_contact(client: &mut Client, jid: &str, inner: &str) -> Result<()> {
    let query = format!("<query xmlns='{}'><item jid='{jid}' {inner}</query>", ns::ROSTER);
    let answer = client.iq("set", None, &query).await?;
    ensure!(answer.attr("type") == Some("result"), "the roster refused {jid}");
    Ok(())
}
