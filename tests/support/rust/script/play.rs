//! A client of a script. It runs its steps and stores the stanzas that it has not processed yet.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use althing_proto::ns;
use anyhow::{Context, Result, anyhow, bail, ensure};
use minidom::Element;

use super::captures::{Captures, escape_xml};
use super::matcher::matches;
use super::parser::Action;
use crate::client::{Client, Event, Security, condition_of, stream_header};
use crate::component::{self, answer_to};
use crate::deadline::step;
use crate::endpoint::Endpoint;
use crate::login::{self, Account, Binding, Verdict};
use crate::tls::Versions;

/// The pause before a client repeats a request.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The connection state of a client.
enum State {
    Disconnected,
    /// A stream without a bound resource, and the features that the script has not received yet.
    Opened(Box<Client>, Vec<Element>),
    Bound(Box<Client>),
    Attached(Box<Client>),
}

/// The identity of a player.
enum Part {
    Client { account: Account, resource: String },
    Component { domain: String },
}

/// A client or component of a script.
pub(super) struct Player {
    name: String,
    endpoint: Endpoint,
    part: Part,
    state: State,
    /// Events that arrived while the client waited for another one.
    unread: VecDeque<Event>,
    /// Stanzas that can arrive at any time and are ignored.
    tolerated: Vec<Element>,
    /// The text of the last step `sends`.
    last_sent: String,
    /// Whether the client has enabled or requested resumption, so that its session may outlive its connection.
    pub(super) is_resumable: bool,
    /// Whether all further stanzas are ignored.
    pub(super) ignoring: bool,
}

impl Player {
    pub(super) fn client(name: &str, endpoint: Endpoint, account: Account, resource: &str) -> Player {
        Player::new(name, endpoint, Part::Client { account, resource: resource.to_owned() })
    }

    pub(super) fn component(name: &str, endpoint: Endpoint, domain: &str) -> Player {
        Player::new(name, endpoint, Part::Component { domain: domain.to_owned() })
    }

    fn new(name: &str, endpoint: Endpoint, part: Part) -> Player {
        let name = name.to_owned();
        let (state, unread, tolerated) = (State::Disconnected, VecDeque::new(), Vec::new());
        Player {
            name,
            endpoint,
            part,
            state,
            unread,
            tolerated,
            last_sent: String::new(),
            is_resumable: false,
            ignoring: false,
        }
    }

    /// The account of a client.
    pub(super) fn account(&self) -> Option<(&Endpoint, &Account)> {
        match &self.part {
            Part::Client { account, .. } => Some((&self.endpoint, account)),
            Part::Component { .. } => None,
        }
    }

    /// The domain of the client's server.
    pub(super) fn server(&self) -> &str {
        &self.endpoint.domain
    }

    /// The full JID of a client with a bound resource.
    pub(super) fn session(&self) -> Option<String> {
        match &self.state {
            State::Bound(client) => Some(client.jid().to_owned()),
            _ => None,
        }
    }

    /// The address to which stanzas can be sent, if the player is bound or attached. Also the `from` attribute that the
    /// player's stanzas need.
    pub(super) fn address(&self) -> Option<(String, String)> {
        match &self.state {
            State::Bound(client) => Some((client.jid().to_owned(), String::new())),
            State::Attached(component) => {
                Some((component.domain().to_owned(), format!(" from='{}'", component.domain())))
            }
            State::Disconnected | State::Opened(..) => None,
        }
    }

    pub(super) async fn play(&mut self, action: &Action, captures: &mut Captures) -> Result<()> {
        if matches!(self.state, State::Disconnected) {
            // These events belong to an earlier connection.
            self.unread.clear();
            self.is_resumable = false;
        }
        match action {
            Action::Connect => self.connect(captures).await?,
            Action::Open(security) => self.open(*security).await?,
            Action::Authenticate(lang) => self.authenticate(lang.as_deref()).await?,
            Action::Online(priority) => self.come_online(*priority, captures).await?,
            Action::Send(text) => {
                let text = captures.fill(text, escape_xml)?;
                self.send(&text).await?;
                self.is_resumable |= text.contains("resume");
                self.last_sent = text;
            }
            Action::Poll(templates) => self.poll(templates, captures).await?,
            Action::Receive { templates, any_order: false } => {
                for template in templates {
                    let got = self.next(captures).await.with_context(|| expectation(template))?;
                    check(template, &got, captures)?;
                }
            }
            Action::Receive { templates, any_order: true } => self.receive_any(templates, captures).await?,
            Action::Tolerate(templates) => self.tolerated.extend_from_slice(templates),
            Action::StreamError(condition) => self.stream_error(condition, captures).await?,
            Action::Refused(condition) => self.refused(condition, captures).await?,
            Action::Closed => self.closed().await?,
            Action::Disconnect => self.state = State::Disconnected,
            Action::Close => self.close().await?,
            Action::Ignore => self.ignoring = true,
            Action::ReceiveNothing | Action::Befriend(_) | Action::SetRefused { .. } => {
                bail!("a step of the whole script")
            }
        }
        Ok(())
    }

    async fn connect(&mut self, captures: &mut Captures) -> Result<()> {
        self.state = match &self.part {
            Part::Client { account, resource } => {
                let client = login::connect(&self.endpoint, account, resource).await?;
                captures.set(self.name.as_str(), client.jid());
                State::Bound(Box::new(client))
            }
            Part::Component { domain } => {
                State::Attached(Box::new(component::attach(&self.endpoint, domain).await?))
            }
        };
        Ok(())
    }

    async fn refused(&mut self, condition: &str, captures: &Captures) -> Result<()> {
        let Part::Component { domain } = &self.part else { bail!("only a component is refused so") };
        let (mut component, id) = component::open(&self.endpoint, domain).await?;
        component.send(&format!("<handshake>{}</handshake>", answer_to(&id))).await?;
        self.state = State::Attached(Box::new(component));
        self.stream_error(condition, captures).await
    }

    async fn open(&mut self, security: Security) -> Result<()> {
        let (stream, features) = Client::open(&self.endpoint, security, Versions::Any).await?;
        self.state = State::Opened(Box::new(stream), vec![features]);
        Ok(())
    }

    async fn authenticate(&mut self, lang: Option<&str>) -> Result<()> {
        let (Part::Client { account, .. }, State::Opened(stream, _)) = (&self.part, &mut self.state) else {
            bail!("`authenticates` comes after `opens`")
        };
        // All SCRAM servers must support SCRAM-SHA-1 (RFC 6120 §13.8).
        let mechanism = althing_proto::sasl::Mechanism::ScramSha1;
        let verdict = login::authenticate(stream, account, mechanism, Binding::Unsupported).await?;
        ensure!(verdict == Verdict::Accepted, "the login failed: {verdict:?}");
        let mut attributes = vec![("to", &*self.endpoint.domain), ("version", "1.0")];
        attributes.extend(lang.map(|lang| ("xml:lang", lang)));
        let (_, features) = stream.restart_with(&stream_header(ns::CLIENT, &attributes)).await?;
        if let State::Opened(_, waiting) = &mut self.state {
            *waiting = vec![features];
        }
        Ok(())
    }

    async fn come_online(&mut self, priority: i8, captures: &Captures) -> Result<()> {
        let text = match priority {
            0 => "<presence/>".to_owned(),
            other => format!("<presence><priority>{other}</priority></presence>"),
        };
        self.send(&text).await?;
        let own = captures.get(&self.name).unwrap_or_default().to_owned();
        let got = self.next(captures).await.context("its own presence")?;
        ensure!(
            got.name() == "presence" && got.attr("from") == Some(&own) && got.attr("type").is_none(),
            "expected its own presence, got {}",
            show(&got)
        );
        Ok(())
    }

    pub(super) async fn send(&mut self, text: &str) -> Result<()> {
        match &mut self.state {
            State::Opened(client, _) | State::Bound(client) | State::Attached(client) => {
                client.send(text).await
            }
            State::Disconnected => bail!("not connected"),
        }
    }

    async fn event(&mut self) -> Result<Event> {
        match self.unread.pop_front() {
            Some(event) => Ok(event),
            None => self.next_event().await,
        }
    }

    /// Waits until the message `id` is returned as an error. All other events are stored for later steps.
    pub(super) async fn returned(&mut self, id: &str) -> Result<()> {
        loop {
            match self.next_event().await? {
                Event::Element(stanza)
                    if stanza.attr("id") == Some(id) && stanza.attr("type") == Some("error") =>
                {
                    return Ok(());
                }
                other => self.unread.push_back(other),
            }
        }
    }

    async fn next_event(&mut self) -> Result<Event> {
        match &mut self.state {
            State::Opened(_, waiting) if !waiting.is_empty() => Ok(Event::Element(waiting.remove(0))),
            State::Opened(client, _) | State::Bound(client) | State::Attached(client) => client.event().await,
            State::Disconnected => bail!("not connected"),
        }
    }

    /// The next stanza, except those that the script has declared with `may receive`.
    pub(super) async fn next(&mut self, captures: &Captures) -> Result<Element> {
        loop {
            let got = match self.event().await? {
                Event::Element(element) => element,
                other => bail!("got {other:?}"),
            };
            let known = |template: &Element| matches(template, &got, &mut captures.clone()).is_ok();
            match self.tolerated.iter().position(known) {
                Some(index) => drop(self.tolerated.remove(index)),
                None => return Ok(got),
            }
        }
    }

    async fn poll(&mut self, templates: &[Element], captures: &mut Captures) -> Result<()> {
        let [template] = templates else { bail!("a request has one answer") };
        let deadline = Instant::now() + step();
        loop {
            let got = self.next(captures).await.with_context(|| expectation(template))?;
            if matches(template, &got, &mut captures.clone()).is_ok() || Instant::now() >= deadline {
                return check(template, &got, captures);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            self.send(&self.last_sent.clone()).await?;
        }
    }

    async fn receive_any(&mut self, templates: &[Element], captures: &mut Captures) -> Result<()> {
        let mut open: Vec<&Element> = templates.iter().collect();
        while !open.is_empty() {
            let got = self.next(captures).await.with_context(|| {
                let wanted: Vec<String> = open.iter().map(|template| expectation(template)).collect();
                wanted.join("\n")
            })?;
            let reasons: Vec<Result<(), anyhow::Error>> =
                open.iter().map(|template| check(template, &got, captures)).collect();
            match reasons.iter().position(Result::is_ok) {
                Some(index) => drop(open.remove(index)),
                None => {
                    let all: Vec<String> =
                        reasons.iter().filter_map(|r| r.as_ref().err().map(|e| format!("{e:#}"))).collect();
                    bail!("matches none of those expected:\n{}", all.join("\n"));
                }
            }
        }
        Ok(())
    }

    async fn stream_error(&mut self, condition: &str, captures: &Captures) -> Result<()> {
        let got =
            self.next(captures).await.with_context(|| format!("expected the stream error {condition}"))?;
        ensure!(got.is("error", ns::STREAM), "expected the stream error {condition}, got {}", show(&got));
        let named = condition_of(&got);
        ensure!(named == condition, "expected the stream error {condition}, got {named}");
        self.closed().await
    }

    async fn closed(&mut self) -> Result<()> {
        match self.event().await? {
            Event::End | Event::Eof => {
                self.state = State::Disconnected;
                Ok(())
            }
            other => bail!("expected the end of the stream, got {other:?}"),
        }
    }

    async fn close(&mut self) -> Result<()> {
        self.send("</stream:stream>").await?;
        match self.event().await? {
            Event::End => {
                self.state = State::Disconnected;
                Ok(())
            }
            other => bail!("expected </stream:stream> in answer, got {other:?}"),
        }
    }
}

fn check(template: &Element, got: &Element, captures: &mut Captures) -> Result<()> {
    matches(template, got, captures)
        .map_err(|why| anyhow!("{}\n{}\nreceived: {}", why.0, expectation(template), show(got)))
}

fn expectation(template: &Element) -> String {
    format!("expected: {}", show(template))
}

/// The XML of an element, for output.
pub(super) fn show(element: &Element) -> String {
    let mut bytes = Vec::new();
    match element.write_to(&mut bytes) {
        Ok(()) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) => format!("<{}/> (not to be written: {error})", element.name()),
    }
}
