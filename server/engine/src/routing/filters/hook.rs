//! The URL that a rule asks: the request and its answer, the turns of the senders, and what counts as an outage.
//!
//! The time limit begins when a question has its turn, so a flood only slows its sender. A sender cannot make the URL count as down
//! by messages that it is slow to answer, or fails to: that takes failures for several senders, no answer between them, and a failed probe.

use std::hash::RandomState;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use hyper::{StatusCode, Uri};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tracing::warn;

use althing_base::config::{FilterKind, FilterOutage, FilterRule, read_secret};
use althing_base::runtime::clock;
use althing_base::runtime::http_client::{HttpClient, HttpError, may_reject_content};
use althing_base::runtime::shares::Shares;
use althing_base::runtime::standard_webhooks::{InvalidSecret, Payload, SigningKey, signed_post};
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_storage::max_rewritten_bytes;

use super::Entrance;
use super::message::{Message, Receiver, is_xml_text};

const DEFAULT_TIMEOUT_MS: u64 = 2_000;
const DEFAULT_AT_ONCE: usize = 128;

/// After this many questions in a row without an answer, the URL can count as down.
const MAX_FAILURES: u32 = 3;
/// While the URL is down, it gets one question after each pause of this length.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// JSON can take six bytes for one of a text.
const JSON_EXPANSION: usize = 6;
const MAX_REASON_BYTES: usize = 1_024;
/// Sender and recipient of a probe that contains nothing from a user.
const PROBE_ADDRESSES: [&str; 2] = ["sender@probe.invalid", "recipient@probe.invalid"];
const TOO_LONG: &str = "the message is too long";

/// Why the keys of a rule cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum LoadError {
    #[error("url or outage is missing")]
    Incomplete,
    #[error("secret_file cannot be read: {0}")]
    SecretFile(io::Error),
    #[error("secret_file: {0}")]
    Secret(InvalidSecret),
    #[error("ca cannot be read: {0}")]
    Authority(io::Error),
}

/// Why there is no verdict. No text quotes the answer, which may repeat the message.
#[derive(Debug, thiserror::Error)]
pub(super) enum HookError {
    #[error("it has stopped responding, so it is not called for every message")]
    Down,
    #[error(transparent)]
    Http(#[from] HttpError),
    /// A sender can provoke this, so it is not an outage and the message never passes.
    #[error("the service is up, but has not checked this message: {0}")]
    Declined(HttpError),
    #[error("the request cannot be created")]
    Request,
    #[error("the response is not JSON with the action \"pass\", \"refuse\", or \"rewrite\" and a body")]
    Malformed,
    #[error("the body in the response has a character that XML cannot carry")]
    Text,
}

#[derive(Serialize)]
struct Question<'a> {
    rule: &'a str,
    from: &'a str,
    to: &'a str,
    kinds: &'a [FilterKind],
    id: Option<&'a str>,
    body: Option<String>,
    text: String,
    stanza: &'a str,
}

/// The status alone is no answer: a proxy's default page would pass everything.
#[derive(Deserialize)]
#[serde(tag = "action", rename_all = "lowercase")]
enum Reply {
    Pass,
    Refuse { reason: Option<String> },
    Rewrite { body: String },
}

/// A valid answer.
pub(super) enum Answer {
    Pass,
    /// With the reason for the sender.
    Refuse(Option<String>),
    Rewrite(Stanza),
}

pub(super) struct Hook {
    pub(super) outage: FilterOutage,
    url: Uri,
    key: Option<SigningKey>,
    client: HttpClient,
    timeout: Duration,
    /// One permit for each open request.
    requests: Shares,
    hasher: RandomState,
    health: Mutex<Health>,
    /// Held during the probe that decides whether the URL is down.
    probing: tokio::sync::Mutex<()>,
    last_warning: Mutex<Option<Instant>>,
}

impl Hook {
    pub(super) fn load(rule: &FilterRule) -> Result<Self, LoadError> {
        let secret =
            rule.secret_file.as_deref().map(read_secret).transpose().map_err(LoadError::SecretFile)?;
        let key = secret.map(|secret| SigningKey::parse(&secret)).transpose();
        Ok(Hook {
            outage: rule.outage.ok_or(LoadError::Incomplete)?,
            url: rule.url.as_deref().and_then(|url| url.parse().ok()).ok_or(LoadError::Incomplete)?,
            key: key.map_err(LoadError::Secret)?,
            client: HttpClient::new(rule.ca.as_deref()).map_err(LoadError::Authority)?,
            timeout: Duration::from_millis(rule.timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS)),
            requests: Shares::new(rule.at_once.unwrap_or(DEFAULT_AT_ONCE)),
            hasher: RandomState::new(),
            health: Mutex::default(),
            probing: tokio::sync::Mutex::default(),
            last_warning: Mutex::default(),
        })
    }

    /// Asks about a message when its sender has the turn.
    pub(super) async fn ask(
        &self,
        rule: &str,
        message: &Message,
        receiver: &Receiver,
        entrance: Entrance,
    ) -> Result<Answer, HookError> {
        if self.health.lock().is_down(Instant::now()) {
            return Err(HookError::Down);
        }

        let holder = entrance.holder(&message.from, &self.hasher);
        let _request = self.requests.take(holder).await;
        if !self.health.lock().admit(Instant::now(), self.timeout) {
            return Err(HookError::Down);
        }
        let answer = self.exchange(rule, message, receiver).await;

        // A remote server can make up any number of senders.
        let origin = match holder.group {
            Some(group) if matches!(entrance, Entrance::Peer) => group,
            _ => holder.sender,
        };
        let seems_down = self.health.lock().record(origin, answer.as_ref().err());
        if seems_down && let Ok(_probing) = self.probing.try_lock() {
            let probed = Box::pin(self.probe(rule, receiver.kinds, PROBE_ADDRESSES)).await;
            let mut health = self.health.lock();
            if health.record(origin, probed.as_ref().err()) {
                health.next_attempt = Some(Instant::now() + RETRY_DELAY);
            }
        }

        if let Err(error) = &answer {
            self.warn(rule, error);
        }
        answer
    }

    async fn exchange(
        &self,
        rule: &str,
        message: &Message,
        receiver: &Receiver,
    ) -> Result<Answer, HookError> {
        let xml = message.stanza.to_standalone();
        let question = Question {
            rule,
            from: message.from.as_str(),
            to: receiver.address.as_str(),
            kinds: receiver.kinds,
            id: message.stanza.id(),
            body: message.main_text(),
            text: message.texts.join("\n"),
            stanza: str::from_utf8(&xml).map_err(|_| HookError::Request)?,
        };

        let response = match self.post(&question).await {
            Err(HookError::Http(HttpError::Status(StatusCode::PAYLOAD_TOO_LARGE))) => {
                return Ok(Answer::Refuse(Some(TOO_LONG.to_owned())));
            }
            Err(HookError::Http(error)) => return Err(Box::pin(self.classify(error, question)).await),
            response => response?,
        };

        match serde_json::from_slice(&response).map_err(|_| HookError::Malformed)? {
            Reply::Pass => Ok(Answer::Pass),
            // The refusal holds even if its reason cannot be sent.
            Reply::Refuse { reason } => Ok(Answer::Refuse(
                reason.filter(|reason| reason.len() <= MAX_REASON_BYTES && is_xml_text(reason)),
            )),
            Reply::Rewrite { body } if !is_xml_text(&body) => Err(HookError::Text),
            Reply::Rewrite { body } => {
                let rewritten = message.rewrite(&body);
                // This is a refusal: as an outage, the message could pass without the rewrite.
                Ok(match rewritten.to_standalone().len() <= max_rewritten_bytes(xml.len()) {
                    true => Answer::Rewrite(rewritten),
                    false => Answer::Refuse(Some(TOO_LONG.to_owned())),
                })
            }
        }
    }

    async fn post(&self, question: &Question<'_>) -> Result<Bytes, HookError> {
        let body = serde_json::to_vec(question).map_err(|_| HookError::Request)?.into();
        let random =
            ring::rand::generate(&ring::rand::SystemRandom::new()).map_err(|_| HookError::Request)?;
        let id = StanzaId::from_bytes(random.expose()).to_string();
        let payload = Payload { id: &id, content_type: "application/json", body };
        let request = signed_post(&self.url, self.key.as_slice(), payload, clock::now())?;
        let max_bytes = JSON_EXPANSION * max_rewritten_bytes(question.stanza.len());
        let response = self.client.fetch(request, self.timeout, max_bytes).await?;
        if response.status() != StatusCode::OK {
            return Err(HttpError::Status(response.status()).into());
        }
        Ok(response.into_body())
    }

    /// Tells a failure that the sender has caused from an outage. A firewall that dislikes the text and a service with the wrong secret
    /// use the same statuses, and a size limit can look like a crash, so the question is asked again with a harmless text.
    async fn classify(&self, error: HttpError, question: Question<'_>) -> HookError {
        match error {
            HttpError::Status(StatusCode::TOO_MANY_REQUESTS) => return HookError::Declined(error),
            HttpError::Status(status) if may_reject_content(status) => {}
            HttpError::Http(_) => {}
            _ => return error.into(),
        }
        let own = [question.from, question.to].map(|jid| jid.split_once('/').map_or(jid, |(bare, _)| bare));
        // The service may reject unknown users, and a firewall may reject a user's name.
        for addresses in [own, PROBE_ADDRESSES] {
            let probed = self.probe(question.rule, question.kinds, addresses).await;
            if matches!(
                probed,
                Ok(_) | Err(HookError::Http(HttpError::Status(StatusCode::TOO_MANY_REQUESTS)))
            ) {
                return HookError::Declined(error);
            }
        }
        error.into()
    }

    async fn probe(
        &self,
        rule: &str,
        kinds: &[FilterKind],
        [from, to]: [&str; 2],
    ) -> Result<Bytes, HookError> {
        let body = Some("test".to_owned());
        let text = "test".to_owned();
        let stanza = "<message xmlns='jabber:client'><body>test</body></message>";
        self.post(&Question { rule, from, to, kinds, id: Some("probe"), body, text, stanza }).await
    }

    fn warn(&self, rule: &str, error: &HookError) {
        let mut last = self.last_warning.lock();
        let now = Instant::now();
        if last.is_none_or(|last| now >= last + WARNING_INTERVAL) {
            *last = Some(now);
            warn!(
                rule, %error, "a filter rule's URL returned no verdict: messages may be refused or unchecked"
            );
        }
    }
}

/// PURE: whether the URL is down.
#[derive(Debug, Default)]
struct Health {
    /// The questions without an answer since the last answer, and the sender of the first.
    failures: u32,
    first_sender: Option<u64>,
    /// Whether these failures cannot be the work of one sender.
    is_general: bool,
    next_attempt: Option<Instant>,
}

impl Health {
    fn is_down(&self, now: Instant) -> bool {
        self.next_attempt.is_some_and(|next| now < next)
    }

    /// Whether a question that takes at most `timeout` may be sent. During an outage, it is the only one.
    fn admit(&mut self, now: Instant, timeout: Duration) -> bool {
        if self.is_down(now) {
            return false;
        }
        self.next_attempt = self.next_attempt.map(|_| now + timeout + RETRY_DELAY);
        true
    }

    /// Returns whether the URL seems to be down.
    fn record(&mut self, sender: u64, error: Option<&HookError>) -> bool {
        let is_unreachable = match error {
            Some(HookError::Http(HttpError::Connect { .. } | HttpError::Tls { .. })) => true,
            Some(HookError::Http(HttpError::Timeout(_) | HttpError::Http(_))) => false,
            // A proxy answers in place of the service.
            Some(HookError::Http(HttpError::Status(status))) if (502..=504).contains(&status.as_u16()) => {
                false
            }
            _ => {
                *self = Health::default();
                return false;
            }
        };
        self.failures = self.failures.saturating_add(1);
        self.is_general |= is_unreachable || *self.first_sender.get_or_insert(sender) != sender;
        self.is_general && self.failures >= MAX_FAILURES
    }
}
