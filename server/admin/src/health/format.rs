//! PURE: the request that the service behind `health.notify_url` expects.
//!
//! A notification may quote users and remote servers, so each chat format displays its text without markup or mentions.

use std::time::Duration;

use hyper::header::CONTENT_TYPE;
use hyper::{Request, Uri};
use serde_json::{Value, json};

use althing_base::config::Config;
use althing_proto::stanza_id::StanzaId;
use althing_services::conditions::Severity;
use althing_services::values::Time;

use super::ledger::{Entry, Step};

/// Discord allows 2,000 characters, including the fences of the code block.
const DISCORD_MAX_UTF16_UNITS: usize = 1_990;
/// Discord's message flag that turns off link previews.
const DISCORD_SUPPRESS_EMBEDS: u32 = 1 << 2;
/// From 4,096 bytes on, ntfy turns a message into an attachment or rejects it.
const NTFY_MAX_BYTES: usize = 4_000;

/// The content of a notification.
pub(super) struct Message<'a> {
    id: StanzaId,
    server: &'a str,
    text: String,
    entries: &'a [Entry],
}

impl<'a> Message<'a> {
    pub(super) fn new(config: &'a Config, id: StanzaId, text: &str, entries: &'a [Entry]) -> Self {
        let server = config.xmpp.domains.first().map_or("", String::as_str);
        Message { id, server, text: format!("{server}: {text}"), entries }
    }

    fn is_critical(&self) -> bool {
        self.entries
            .iter()
            .any(|entry| entry.step != Step::Resolved && entry.condition.severity == Severity::Critical)
    }

    fn to_json(&self) -> Value {
        let mut changes = Vec::new();
        for entry in self.entries {
            let resolved = (entry.step == Step::Resolved).then_some(Time(entry.changed));
            changes.push(
                json!({ "condition": entry.condition, "since": Time(entry.since), "resolved": resolved }),
            );
        }
        json!({ "id": self.id.to_string(), "server": self.server, "text": self.text, "changes": changes })
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Json,
    Slack,
    Discord,
    GoogleChat,
    Teams,
    Ntfy,
}

impl Format {
    const ALL: [Format; 6] =
        [Format::Json, Format::Slack, Format::Discord, Format::GoogleChat, Format::Teams, Format::Ntfy];

    /// The URL fragment that selects the format.
    pub(super) fn name(self) -> &'static str {
        match self {
            Format::Json => "json",
            Format::Slack => "slack",
            Format::Discord => "discord",
            Format::GoogleChat => "google-chat",
            Format::Teams => "teams",
            Format::Ntfy => "ntfy",
        }
    }

    /// The format that the fragment of `url` names, or else the format of its service.
    pub(super) fn of(url: &str) -> Self {
        let (url, fragment) = url.split_once('#').unwrap_or((url, ""));
        let named = Self::ALL.into_iter().find(|format| format.name().eq_ignore_ascii_case(fragment));
        named.unwrap_or_else(|| url.parse::<Uri>().map_or(Format::Json, |url| Self::detect(&url)))
    }

    /// Paths identify most services, whose host names vary by region and over time.
    fn detect(url: &Uri) -> Self {
        let segments: Vec<&str> = url.path().trim_matches('/').split('/').collect();
        let is_ntfy = url.host().is_some_and(|host| host.to_ascii_lowercase().starts_with("ntfy."));
        match segments.as_slice() {
            ["services", team, bot, _] if team.starts_with('T') && bot.starts_with('B') => Format::Slack,
            ["api", "webhooks", id, _, suffix @ ..] | ["api", _, "webhooks", id, _, suffix @ ..]
                if id.parse::<u64>().is_ok() && matches!(suffix, [] | ["slack"]) =>
            {
                Format::Discord
            }
            ["v1", "spaces", _, "messages"] => Format::GoogleChat,
            [.., "workflows", _, "triggers", _, "paths", "invoke"] => Format::Teams,
            // A template reads the fields of a JSON body.
            [_] if is_ntfy && !has_parameter(url, &["x-template", "template", "tpl"]) => Format::Ntfy,
            _ => Format::Json,
        }
    }

    /// The request that delivers `message` to `url`.
    ///
    /// Discord and Teams ignore unknown fields, and also get the generic ones: an operator's own endpoint or Power Automate flow can
    /// have the same path.
    pub(super) fn request(self, url: &str, message: &Message<'_>) -> hyper::http::Result<Request<String>> {
        let mut url = url.parse::<Uri>()?;
        let mut body = message.to_json();
        let text = message.text.as_str();

        match self {
            Format::Json => {}
            Format::Slack => {
                let text = text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
                body = json!({ "text": text, "mrkdwn": false, "unfurl_links": false, "unfurl_media": false });
            }
            Format::Discord => {
                url = discord_url(url)?;
                body["content"] =
                    code_block(&truncate(text, DISCORD_MAX_UTF16_UNITS, char::len_utf16)).into();
                body["allowed_mentions"] = json!({ "parse": [] });
                body["flags"] = DISCORD_SUPPRESS_EMBEDS.into();
            }
            // It rejects unknown fields, and has no escape for mentions such as `<users/all>`.
            Format::GoogleChat => {
                body = json!({ "text": code_block(&text.replace('<', "‹").replace('>', "›")) })
            }
            Format::Teams => {
                body["type"] = "message".into();
                body["attachments"] = json!([adaptive_card(text)]);
            }
            Format::Ntfy => return ntfy_request(&url, message),
        }

        Request::post(url).header(CONTENT_TYPE, "application/json").body(body.to_string())
    }

    /// The delay in the `body` of an error, which overrides `Retry-After`: Discord's header can be in milliseconds if the URL names no
    /// API version.
    pub(super) fn retry_delay(self, body: &[u8]) -> Option<Duration> {
        if self != Format::Discord {
            return None;
        }
        let body: Value = serde_json::from_slice(body).ok()?;
        Duration::try_from_secs_f64(body.get("retry_after")?.as_f64()?).ok()
    }
}

fn has_parameter(url: &Uri, names: &[&str]) -> bool {
    let mut pairs = url.query().unwrap_or_default().split('&').filter_map(|pair| pair.split_once('='));
    pairs.any(|(name, _)| names.contains(&name))
}

/// Without `wait`, Discord also reports success for a message that it has not saved. Its Slack-compatible endpoint is replaced by the
/// native one, which can suppress mentions.
fn discord_url(url: Uri) -> hyper::http::Result<Uri> {
    let wait = (!has_parameter(&url, &["wait"])).then_some("wait=true");
    let query: Vec<&str> = url.query().into_iter().chain(wait).collect();
    let target = format!("{}?{}", url.path().trim_end_matches("/slack"), query.join("&"));
    let mut parts = url.into_parts();
    parts.path_and_query = Some(target.parse()?);
    Ok(Uri::from_parts(parts)?)
}

/// A topic displays the body as it is.
fn ntfy_request(url: &Uri, message: &Message<'_>) -> hyper::http::Result<Request<String>> {
    let mut request = Request::post(url).header(CONTENT_TYPE, "text/plain; charset=utf-8");
    if message.is_critical() && !has_parameter(url, &["x-priority", "priority", "prio", "p"]) {
        request = request.header("x-priority", "high");
    }
    request.body(truncate(&message.text, NTFY_MAX_BYTES, char::len_utf8))
}

/// Unlike a `TextBlock`, a `TextRun` is not parsed as Markdown. Line breaks are unreliable in both, so each line is a block.
fn adaptive_card(text: &str) -> Value {
    let block =
        |line: &str| json!({ "type": "RichTextBlock", "inlines": [{ "type": "TextRun", "text": line }] });
    let blocks: Vec<Value> = text.lines().filter(|line| !line.is_empty()).map(block).collect();
    json!({
        "contentType": "application/vnd.microsoft.card.adaptive",
        "contentUrl": null,
        "content": {
            "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
            "type": "AdaptiveCard",
            "version": "1.2",
            "msteams": { "width": "Full" },
            "body": blocks,
        },
    })
}

/// Backticks could end the block, and cannot be escaped inside it.
fn code_block(text: &str) -> String {
    format!("```\n{}\n```", text.replace('`', "'"))
}

/// Replaces the text beyond `limit` with an ellipsis. `size` measures a character in the unit of the limit.
pub(super) fn truncate(text: &str, limit: usize, size: fn(char) -> usize) -> String {
    let mut total = 0;
    for (index, c) in text.char_indices() {
        total += size(c);
        if total > limit {
            return format!("{}…", &text[..index]);
        }
    }
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ntfy_is_detected_by_its_host_name() {
        for (url, format) in [
            ("https://ntfy.sh/alerts", Format::Ntfy),
            ("https://NTFY.example.org:8443/alerts?auth=abc", Format::Ntfy),
            ("https://ntfy.sh/alerts?tpl=yes", Format::Json),
            ("https://ntfy.sh/alerts#json", Format::Json),
            ("https://push.example.org/alerts", Format::Json),
        ] {
            assert_eq!(Format::of(url), format, "{url}");
        }
    }
}
