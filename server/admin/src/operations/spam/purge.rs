//! Removes what an address or a domain has sent.

use althing_proto::jid::BareJid;
use althing_services::spam::{self, Position, Removed};

use crate::operations::addresses::parse_sender;
use crate::operations::prelude::*;
use crate::operations::values::{decode_cursor, encode_cursor};

/// Remove everything that an address or a domain has sent
///
/// This removes its pending and archived messages, its messages in rooms, and its subscription requests, across all local domains.
/// It cannot be undone. Block or disable the sender first. Each call runs for a few seconds: repeat it with `after` until `next`
/// is null. After an error, retry the last call or start over.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PurgeSpam {
    /// The sender, of any server: `name@domain`, or a domain for all its addresses. Subdomains are not included.
    pub sender: String,
    /// The value of `next` in the previous result.
    pub after: Option<String>,
}

/// The progress of a purge, and how much this call removed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpamPurge {
    /// Pending and archived messages.
    pub messages: u64,
    /// Messages in rooms.
    pub room_messages: u64,
    /// Subscription requests.
    pub requests: u64,
    /// A human-readable description of the next stage. Null if the purge is complete.
    pub stage: Option<String>,
    /// The value of `after` for the next call. Null if the purge is complete.
    pub next: Option<String>,
}

impl Operation for PurgeSpam {
    type Output = SpamPurge;

    // It needs every scope, because it changes the archives of all domains, also those of administrators.
    const SPEC: Spec = Spec::post("purge_spam", "/v1/spam/purge", Scope::All)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"sender": "spam.example.com"}"#);

    async fn run(self, call: &Call<'_>) -> Result<SpamPurge, Error> {
        let sender = check_sender(call, &self.sender)?;
        let position: Position = decode_cursor(self.after.as_deref())?;
        let role = call.caller.role.to_string();
        let (removed, next) = Box::pin(spam::purge(call.node, &sender, position, &role)).await?;
        if next.is_none() {
            tracing::info!(jid = %sender, "messages and requests of a sender removed by {}", call.caller.role);
        }
        describe(removed, next.as_ref())
    }
}

/// Preview the removal of what a sender has sent
///
/// Counts what `purge_spam` would remove, and changes nothing. Repeat it with `after` until `next` is null.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PreviewSpamPurge {
    /// The sender, as in `purge_spam`.
    pub sender: String,
    /// The value of `next` in the previous result.
    pub after: Option<String>,
}

impl Operation for PreviewSpamPurge {
    type Output = SpamPurge;

    const SPEC: Spec = Spec::get("preview_spam_purge", "/v1/spam/purge", Scope::All)
        .example(r#"{"sender": "spam.example.com"}"#);

    async fn run(self, call: &Call<'_>) -> Result<SpamPurge, Error> {
        let sender = check_sender(call, &self.sender)?;
        let position = decode_cursor(self.after.as_deref())?;
        let (found, next) = Box::pin(spam::preview(call.node, &sender, position)).await?;
        describe(found, next.as_ref())
    }
}

fn check_sender(call: &Call<'_>, text: &str) -> Result<BareJid, Error> {
    let sender = parse_sender(text)?;
    call.name_target(&sender);
    let domain = sender.domain().as_str();
    if sender.node().is_none() && call.node.config().domain_of(domain).is_some() {
        return Err(Error::invalid(format!(
            "{domain} belongs to this server, so this would remove the messages of all its users; name one account"
        )));
    }
    if call.node.config().rooms_host(domain).is_some() {
        return Err(Error::invalid(format!("{sender} is a room; name the real address of the sender")));
    }
    Ok(sender)
}

fn describe(removed: Removed, next: Option<&Position>) -> Result<SpamPurge, Error> {
    let Removed { messages, room_messages, requests } = removed;
    let stage = next.map(|next| next.stage().to_owned());
    let next = next.map(encode_cursor).transpose()?;
    Ok(SpamPurge { messages, room_messages, requests, stage, next })
}
