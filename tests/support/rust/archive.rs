//! Reads the archive of a client's account or of a room (XEP-0313), like a device that was offline.

use althing_proto::ns;
use anyhow::{Context, Result};
use minidom::Element;

use crate::client::Client;

const MAM: &str = "urn:xmpp:mam:2";
const RSM: &str = "http://jabber.org/protocol/rsm";

/// The result of reading the archive from a certain message on.
#[derive(Debug, Default)]
pub struct CatchUp {
    /// The archived messages in the order of the archive, with their ids.
    pub archived: Vec<(String, Element)>,
    /// Stanzas that arrived while the archive was read.
    pub live: Vec<Element>,
}

/// Reads all messages after the one with the id `after`, or the whole archive.
///
/// # Errors
/// The stream fails, or an answer is not a page of an archive.
pub async fn catch_up(client: &mut Client, after: Option<String>) -> Result<CatchUp> {
    catch_up_at(client, None, after).await
}

/// Like [`catch_up`], for the archive at `address`; `None` for that of the account.
///
/// # Errors
/// See [`catch_up`].
pub async fn catch_up_at(
    client: &mut Client,
    address: Option<&str>,
    mut after: Option<String>,
) -> Result<CatchUp> {
    let to = address.map(|jid| format!(" to='{jid}'")).unwrap_or_default();
    let mut found = CatchUp::default();
    loop {
        let id = client.fresh_id();
        let from = after.iter().map(|last| format!("<after>{last}</after>")).collect::<String>();
        let query = format!(
            "<iq type='set' id='{id}'{to}><query xmlns='{MAM}'><set xmlns='{RSM}'><max>100</max>{from}</set></query></iq>"
        );
        client.send(&query).await?;
        let fin = loop {
            let stanza = client.recv().await?;
            if let Some(result) = stanza.get_child("result", MAM) {
                let archived = result.attr("id").context("a result without an id")?;
                let forwarded = result.get_child("forwarded", ns::FORWARD);
                let message = forwarded.and_then(|forwarded| forwarded.get_child("message", ns::CLIENT));
                found
                    .archived
                    .push((archived.to_owned(), message.context("a result without a message")?.clone()));
            } else if stanza.attr("id") == Some(&id) {
                break stanza.get_child("fin", MAM).with_context(|| format!("no page: {stanza:?}"))?.clone();
            } else {
                found.live.push(stanza);
            }
        };
        after = found.archived.last().map(|(id, _)| id.clone()).or(after);
        if fin.attr("complete") == Some("true") {
            return Ok(found);
        }
    }
}
