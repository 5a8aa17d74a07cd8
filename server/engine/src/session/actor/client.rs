//! What passes between a session and its client: stanzas in both directions, and their acknowledgements (XEP-0198).

use std::hash::BuildHasher;
use std::ops::ControlFlow::{self, Break, Continue};

use bytes::Bytes;
use minidom::Element;
use tokio::time::Instant;
use tracing::debug;

use althing_base::metrics::{Direction, Dropped};
use althing_base::rules::copies::OtherReceivers;
use althing_base::rules::own_xml;
use althing_base::rules::queues::client_queue::Entry;
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, MessageType, ParseError, PresenceType, Stanza, StanzaCondition};
use althing_proto::stream::error::{StreamCondition, StreamError};
use althing_proto::stream::management::{self, Request};
use althing_proto::stream::second_bind;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::writer;

use super::Session;
use super::effects::Stop;
use crate::core::effect::{Effect, SessionChange, stanza_span};
use crate::core::message_entry::{CopyDirection, copied};
use crate::core::pipeline::{Effects, Packet, Pass};
use crate::core::screening::Screening;
use crate::core::why::{self, Reason, describe_error};
use crate::core::{message_entry, pipeline};
use crate::routing;
use crate::routing::filters;
use crate::routing::messages::timestamps::{delay_element, delayed};
use crate::session::delivery::{IncomingStanza, Response};
use crate::session::handle::{EndReason, Work};
use crate::session::outbox::Full;
use crate::session::transfer::handover;
use crate::session::transfer::handover::{Ticket, UnacknowledgedStanza};

impl Session {
    /// Writes a stanza that the modules have accepted for this session.
    pub(crate) fn write(&mut self, stanza: &Stanza) {
        let replacement = self.replace_excess_response(stanza);
        let stanza = replacement.as_ref().unwrap_or(stanza);
        self.push_if_away(stanza);

        let config = self.node.config();
        let domain = self.state.account().domain().as_str();
        let default = config.settings_of(domain).archive.then(|| config.archive.default.into());
        // Removes the `<stanza-id/>` if the message is not in the archive. A client that sends receipts needs it in every case.
        let promised = match self.state.gives_receipts() {
            true => None,
            false => self.state.without_false_stanza_id(stanza, default),
        };
        let bytes = promised.as_ref().unwrap_or(stanza).to_bytes();
        debug!(stop = "stream.connection", direction = "out", bytes = bytes.len());

        let entry = self.choose_entry(stanza);
        self.admit_burst(stanza);
        let inbox_id = self.inbox_id(stanza);
        if let Some(id) = inbox_id {
            self.outbox.expect_arrival(&self.node, self.state.jid(), id, stanza);
        }
        let pushed = match inbox_id {
            Some(id) if self.state.gives_receipts() => self.push_for_receipt(entry, stanza, bytes, id),
            Some(id) => self.outbox.push_stored(entry, bytes, id, || self.acknowledger()),
            // A client that sends receipts confirms only the message itself.
            None if !self.state.gives_receipts()
                && let Some(id) = message_entry::id_of_copied(stanza, self.state.account()) =>
            {
                self.outbox.expect_arrival(&self.node, self.state.jid(), id, stanza);
                self.outbox.push_copy(entry, bytes, id)
            }
            None => {
                let known = promised.and_then(|_| message_entry::id_of(stanza, self.state.account()));
                self.outbox.push_stanza(entry, bytes, (self.redelivery_time(stanza), known))
            }
        };

        match pushed {
            Ok(superseded) => {
                if superseded {
                    self.node.metrics.presence_superseded();
                }
                self.node.metrics.stanza(stanza.kind(), Direction::Out);
                self.see(stanza);
                self.outbox.watch_stanza(stanza);
                self.record_queued(stanza, entry);
            }
            Err(Full) if matches!(entry, Entry::Occupant(..) | Entry::OccupantEvent { .. }) => {
                self.drop_occupant(entry);
            }
            Err(Full) => self.end_slow_client(),
        }
        self.check_held_bytes();
    }

    /// How a stanza is queued for the client.
    fn choose_entry<'a>(&mut self, stanza: &'a Stanza) -> Entry<'a> {
        if let Some(entry) = self.track_room_stanza(stanza) {
            return entry;
        }
        let is_detached = self.lifecycle.is_detached();
        let deferrable = (is_detached || self.outbox.is_inactive()).then(|| inactive_entry(stanza)).flatten();
        match (deferrable, stanza.kind()) {
            (Some(entry), _) if !is_detached => entry,
            // After a sleep, only the latest presence and the latest chat state in a room are of use.
            (Some(Entry::Directed(from)), Kind::Presence(_)) => Entry::Presence(from),
            (Some(state @ Entry::State(_)), Kind::Message(MessageType::Groupchat)) => state,
            _ => entry(stanza),
        }
    }

    /// Writes a copy of a message that stays in the store.
    pub(crate) fn write_copy(&mut self, stanza: &Stanza) {
        match self.outbox.push(Entry::Stanza(None), stanza.to_bytes()) {
            Ok(_) => {
                self.node.metrics.stanza(stanza.kind(), Direction::Out);
                self.record_queued(stanza, Entry::Stanza(None));
            }
            Err(Full) => self.end_slow_client(),
        }
    }

    /// Ends the session because its outbox is full.
    pub(crate) fn end_slow_client(&mut self) {
        self.node.metrics.slow_consumer();
        self.outbox.note_disconnect(Reason::SlowConsumer);
        let error = StreamError::new(
            StreamCondition::PolicyViolation,
            "the client is reading too slowly: limits.outbox_bytes was exceeded",
        );
        self.unsent = self.outbox.take_undelivered();
        self.outbox.abort(self.outbox.closing_bytes(Some(&error)));
        drop(self.end(&EndReason::Error(error)));
    }

    /// Publishes the session's current presence. Called before anybody is notified of the change.
    pub(crate) fn show(&self) {
        self.shown.set(self.state.visible());
        self.shown.set_fetches(self.state.fetches());
    }

    /// Remembers whose presence the client has received, for whatever reason it was sent.
    fn see(&mut self, stanza: &Stanza) {
        if let (Kind::Presence(_), Some(from)) = (stanza.kind(), stanza.from())
            && self.node.is_remote(from)
        {
            return self.see_remote(stanza, from);
        }
        let Kind::Presence(kind @ (PresenceType::Available | PresenceType::Unavailable)) = stanza.kind()
        else {
            return;
        };
        let Some(from) = stanza.from().filter(|from| from.resource().is_some()) else { return };
        // A room itself reports the occupants that are lost with their node.
        if from.as_str() == self.state.jid().as_str() || routing::rooms::is_room(&self.node, from) {
            return;
        }

        let hash = self.node.seen_keys.hash_one(from.as_str());
        if kind == PresenceType::Unavailable {
            self.state.seen_mut().unavailable(hash);
        } else if !self.state.seen_mut().available(hash) {
            debug!(jid = %self.state.jid(), "the session's presence tracking limit is reached");
        }
    }

    /// The time of delivery if the stanza has to be delivered elsewhere when the client does not acknowledge it, otherwise
    /// `None`.
    fn redelivery_time(&self, stanza: &Stanza) -> Option<Timestamp> {
        let matters = match stanza.kind() {
            Kind::Message(kind) => {
                kind != MessageType::Error && !stanza.element().has_child("result", ns::ANY_MAM)
            }
            Kind::Iq(kind) => matches!(kind, IqType::Get | IqType::Set),
            Kind::Presence(_) => false,
        };
        // Carbon copies and archive results come from the account itself. Other resources have no use for them.
        let own = stanza.from().is_some_and(|from| from.as_str() == self.state.account().as_str());
        (matters && !own && self.is_sole_recipient && (self.received.is_some() || self.outbox.is_fetched()))
            .then(|| self.node.now())
    }
}

/// How a stanza is queued for the client. Broadcast presence is addressed to the account (RFC 6121 §4.2.2) and can be replaced by
/// a newer one. Presence for a resource is sent in any case: several can be needed.
fn entry(stanza: &Stanza) -> Entry<'_> {
    let from = stanza.from();
    let broadcast =
        matches!(stanza.kind(), Kind::Presence(PresenceType::Available | PresenceType::Unavailable))
            && stanza.to().is_some_and(|to| to.resource().is_none());
    match from {
        Some(from) if broadcast && from.resource().is_some() => Entry::Presence(from.as_str()),
        _ => Entry::Stanza(from.map(|from| from.as_str())),
    }
}

impl Session {
    /// Makes the client inactive, or active again.
    pub(super) fn set_client_state(&self, unwatched: bool) {
        let most = self.node.config().limits.inactive_bytes;
        let most = Some(most).filter(|most| unwatched && *most > 0);
        self.outbox.set_inactive(most);
        self.shown.set_unwatched(unwatched);
    }
}

/// How a stanza is queued while the client is inactive, if that differs from [`entry`].
pub(crate) fn inactive_entry(stanza: &Stanza) -> Option<Entry<'_>> {
    let from = stanza.from()?.as_str();
    match stanza.kind() {
        Kind::Presence(PresenceType::Available | PresenceType::Unavailable) => {
            let is_directed = stanza.to().is_some_and(|to| to.resource().is_some());
            is_directed.then_some(Entry::Directed(from))
        }
        Kind::Message(MessageType::Error) => None,
        Kind::Message(_) => match copied(stanza) {
            None => is_state(stanza.element()).then_some(Entry::State(from)),
            Some((_, original)) if !is_state(original) => None,
            // The chat state of the original sender is the same, whichever resource it was sent to.
            Some((CopyDirection::Received, original)) => original.attr("from").map(Entry::State),
            Some((CopyDirection::Sent, _)) => Some(Entry::Directed(from)),
        },
        _ => None,
    }
}

/// Whether a message has a chat state (XEP-0085) and no other content.
fn is_state(message: &Element) -> bool {
    let mut tells = false;
    let all = message.children().all(|child| {
        tells |= child.has_ns(ns::CHAT_STATES);
        child.has_ns(ns::CHAT_STATES)
            || child.has_ns(ns::HINTS)
            || child.has_ns(ns::STANZA_ID)
            || child.has_ns(ns::OCCUPANT_ID)
            || child.is("thread", ns::CLIENT)
    });
    all && tells
}

impl Session {
    /// Releases the acknowledgement guard of the current stanza, whose effects are all performed. The stanza counts as handled as
    /// soon as its messages are committed and the earlier stanzas are handled.
    pub(super) fn finish_stanza(&mut self) {
        self.state.replace_ack_guard(None);
    }

    /// Makes the next element wait while too many stanzas of the client are not handled yet.
    pub(super) fn wait_for_unhandled_stanzas(&self, work: &Work) -> ControlFlow<Stop> {
        let Some(received) = &self.received else { return Continue(()) };
        if work.elements.is_empty() || received.has_capacity() {
            return Continue(());
        }

        let received = received.clone();
        Break(Stop::Wait(Box::pin(async move {
            received.room().await;
            Effects::new()
        })))
    }

    /// Called before an effect of the current stanza is performed. `alone` says that no later effect stores anything. If the
    /// effect routes a stanza, the commit of this stanza can then record the client's stanza as handled.
    pub(crate) fn mark_last(&self, effect: &Effect, alone: bool) {
        if let Some(ack_guard) = self.state.ack_guard() {
            ack_guard.mark_last(alone && matches!(effect, Effect::Route(_)));
        }
    }

    /// Counts a stanza of the client. Processes elements of XEP-0198 and XEP-0352, which are not counted (§4), and returns all
    /// others.
    pub(crate) fn counted(&mut self, element: Element) -> Option<Element> {
        self.outbox.note_sign_of_life();
        if element.is_ns(ns::STREAM_MANAGEMENT) {
            self.manage(&element);
            return None;
        }
        if matches!(element.name(), "active" | "inactive") && element.has_ns(ns::CLIENT_STATE) {
            self.set_client_state(element.name() == "inactive");
            return None;
        }

        let is_stanza = element.is_ns(ns::CLIENT) && matches!(element.name(), "message" | "presence" | "iq");
        if is_stanza && let Some(received) = &self.received {
            let ack_guard = received.begin();
            self.state.replace_ack_guard(Some(ack_guard));
        }
        (!Work::is_placeholder(&element)).then_some(element)
    }

    fn manage(&mut self, element: &Element) {
        let queued = match (Request::read(element), &self.received) {
            (Some(Ok(Request::Enable { resume, max })), None) => self.enable(resume, max),
            // §3 allows one attempt to enable stream management. §6: the stream survives this error.
            (Some(Ok(Request::Enable { .. } | Request::Resume { .. })), _) => {
                self.outbox.push_element(management::failed_bytes(StanzaCondition::UnexpectedRequest).into())
            }
            (Some(Ok(Request::Ask)), Some(_)) => {
                let due = self.delivery.hold(Response::Acknowledgement, Instant::now());
                due.map_or(Ok(()), |_| self.outbox.push_patient_answer())
            }
            (Some(Ok(Request::Answer { handled })), Some(_)) => {
                if let Err(too_high) = self.outbox.acknowledged(handled) {
                    self.close_stream(too_high.into());
                }
                Ok(())
            }
            (Some(Err(_)), _) if matches!(element.name(), "enable" | "resume") => {
                self.outbox.push_element(management::failed_bytes(StanzaCondition::BadRequest).into())
            }
            (Some(Err(_)), Some(_)) => {
                let text = format!("<{}/> breaks the schema of XEP-0198", element.name());
                self.close_stream(StreamError::new(StreamCondition::InvalidXml, text));
                Ok(())
            }
            (_, None) | (None, _) => {
                let text = format!("<{}/> comes before <enable/>", element.name());
                self.close_stream(StreamError::new(StreamCondition::UnsupportedStanzaType, text));
                Ok(())
            }
        };

        if queued == Err(Full) {
            self.end_slow_client();
        }
    }

    /// Makes the stream resumable, if the client wants this and the server permits it. Returns the SM-ID and the time in seconds.
    /// Clients register for push later, so this is the time of a session that does not sleep.
    pub(super) fn make_ticket(&mut self, resume: bool, max: Option<u64>) -> Option<(String, u64)> {
        let max_seconds = self.node.config().limits.resume_s;
        if !resume || max_seconds == 0 {
            return None;
        }

        let id = handover::sm_id(self.node.random()?, self.state.jid());
        let seconds = max.unwrap_or(max_seconds).min(max_seconds);
        self.lifecycle.client_max_s = max;
        self.lifecycle.ticket = Some(Ticket { hash: handover::hash(&id, self.state.jid()), seconds });
        Some((id, seconds))
    }

    fn enable(&mut self, resume: bool, max: Option<u64>) -> Result<(), Full> {
        let resumable = self.make_ticket(resume, max);
        let enabled = management::enabled(resumable.as_ref().map(|(id, seconds)| (id.as_str(), *seconds)));
        let bounds = &self.node.bounds;
        let most = (bounds.unacked_stanzas.clone(), bounds.unacked_bytes.clone());
        let metric = self.node.metrics.streams.unacknowledged();
        self.received = Some(self.outbox.manage(Bytes::from(enabled), most, metric)?);
        self.record();
        Ok(())
    }

    pub(crate) fn close_stream(&mut self, error: StreamError) {
        drop(self.end(&EndReason::Error(error)));
    }

    /// When the session ends, unacknowledged stanzas are treated like stanzas for an absent resource (§4).
    pub(crate) fn give_up_unacknowledged(&mut self, left: Vec<UnacknowledgedStanza>) {
        let (messages, answers) = split_unacknowledged(left, self.state.jid());
        for stanza in messages {
            self.forward_or_reroute(IncomingStanza { stanza, share: OtherReceivers::Alone });
        }
        if self.node.lease.losses() == self.losses {
            routing::spawn_effects(&self.node, answers);
        }
    }
}

/// Sorts stanzas that the client `jid` has not acknowledged. Returns messages that have to be routed again, and errors that
/// answer requests.
pub(crate) fn split_unacknowledged(left: Vec<UnacknowledgedStanza>, jid: &FullJid) -> (Vec<Stanza>, Effects) {
    let mut messages = Vec::new();
    let mut answers = Effects::new();
    for UnacknowledgedStanza { bytes, elsewhere, known, .. } in left {
        let (Some(stanza), Some(at)) = (own_xml::read_stanza(&bytes), elsewhere) else { continue };
        let stanza = match known {
            Some(id) => stanza.with_child(message_entry::stanza_id(&jid.to_bare(), id)),
            None => stanza,
        };
        match stanza.kind() {
            Kind::Iq(_) => answers.extend(unanswered(&stanza, &jid.to_bare())),
            // A draft of a streamed reply. Another device may have the final text already, which it would overwrite.
            _ if stanza.element().has_child("no-store", ns::HINTS)
                && stanza.element().has_child("replace", "urn:xmpp:message-correct:0") => {}
            _ => messages.push(delayed(&stanza, &jid.to_bare(), at)),
        }
    }
    (messages, answers)
}

/// The error for a request of somebody else that the client has not acknowledged.
fn unanswered(stanza: &Stanza, account: &BareJid) -> Option<Effect> {
    let asker = stanza.from().filter(|from| from.as_str() != account.as_str() && from.node().is_some())?;
    let answer = stanza.error(StanzaCondition::RecipientUnavailable)?;
    Some(Effect::Route(answer.with_to(asker.clone())))
}

/// Adds the time of delivery to a message that the client receives over another connection (XEP-0203 §2).
pub(crate) fn add_delivery_time(stanza: &mut UnacknowledgedStanza, jid: &FullJid, now: Timestamp) {
    let Some(since) = stanza.since.take() else { return };
    if !stanza.bytes.starts_with(b"<message") {
        return;
    }

    let waited = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
    let arrival = Timestamp::from_millis(now.as_millis().saturating_sub(waited));
    if let Some(bytes) = with_delay(&stanza.bytes, jid, arrival) {
        stanza.bytes = bytes;
    }
}

/// The serialized message with a `<delay/>`. `None` if it has a time already, as messages from the store and archive results do.
fn with_delay(message: &[u8], jid: &FullJid, at: Timestamp) -> Option<Bytes> {
    const END: &str = "</message>";
    // Parsing a burst of megabytes would block the thread, so it is avoided where no child can have a time.
    if let Ok(text) = str::from_utf8(message)
        && let Some(content) = text.strip_suffix(END)
        && !content.contains(ns::DELAY)
        && !content.contains(ns::MAM)
        && !content.contains(ns::LEGACY_MAM)
    {
        let delay = writer::to_string(&delay_element(jid.domain().as_str(), at), ns::CLIENT);
        return Some([content, &delay, END].concat().into());
    }
    let stanza = own_xml::read_stanza(message)?;
    let has_time = |child: &Element| child.is("delay", ns::DELAY) || child.is("result", ns::ANY_MAM);
    (!stanza.element().children().any(has_time)).then(|| delayed(&stanza, &jid.to_bare(), at).to_bytes())
}

impl Session {
    /// Passes an element from the client through the modules, on behalf of the sender.
    pub(crate) fn on_client(&mut self, element: Element, screening: Screening) -> Effects {
        let Some(element) = self.legacy_receipt(element) else { return Effects::new() };
        let stanza = match Stanza::received(element, self.state.jid()) {
            Ok(stanza) => stanza,
            Err(error) => return self.refuse(error).into_iter().collect(),
        };
        if let Some(error) = second_bind(stanza.element()) {
            return stanza.error(error).map(Effect::Deliver).into_iter().collect();
        }

        let stanza = stanza.without_forgeries(|domain| self.node.serves(domain));
        self.node.metrics.stanza(stanza.kind(), Direction::In);
        self.outbox.note_use(&stanza);
        if !matches!(stanza.kind(), Kind::Iq(_)) {
            self.shown.set_last_active(self.node.now());
        }
        let span = stanza_span(&stanza, Some(self.state.jid()));
        let _in_span = span.enter();
        debug!(stop = "session.actor", pass = "outbound", to = stanza.to().map(tracing::field::display));

        let rights = self.state.rights();
        let config = self.node.config();
        if let Some(error) = rights.refusal(&config, &stanza) {
            self.node.metrics.stanza_error(error.condition);
            let detail = describe_error(&error);
            self.node.record(why::Event::stanza(Reason::Refused, &stanza).detail(&detail).answered());
            return stanza.error(error).map(Effect::Deliver).into_iter().collect();
        }
        if routing::isolation::stops_client(&self.node, &stanza) {
            return Vec::from_iter(routing::isolation::refusal(&self.node, &stanza).map(Effect::Deliver));
        }
        let stanza = match filters::enforce(&self.node, stanza, screening) {
            Ok(stanza) => stanza,
            Err(None) => return Effects::new(),
            Err(Some(error)) => {
                error.error_condition().into_iter().for_each(|it| self.node.metrics.stanza_error(it));
                return vec![Effect::Deliver(error)];
            }
        };

        self.node.record_call(&stanza);
        let packet = Packet::new(rights.restrict(&config, stanza), Pass::Outbound);
        pipeline::run(&self.node.modules, &packet, &self.view())
    }

    /// The answer to an element that is not a valid stanza.
    fn refuse(&self, error: ParseError) -> Option<Effect> {
        let close = |error| Some(Effect::Session(SessionChange::Close(error)));
        match error {
            ParseError::Answer(answer, condition) => {
                self.node.metrics.stanza_error(condition);
                let event = why::Event::answered_by(Reason::Refused, &answer).from(self.state.jid());
                self.node.record(event.detail(&why::describe_invalid(&answer, condition)));
                Some(Effect::Deliver(*answer))
            }
            ParseError::Stream(error) => close(error),
            ParseError::MalformedFrom { .. } => close(StreamCondition::InvalidFrom.into()),
            ParseError::Ignore(why) => {
                debug!(stop = "session.actor", pass = "outbound", reason = why, "stanza dropped");
                self.node.metrics.dropped(Dropped::Malformed);
                None
            }
            // RFC 6120 §4.9.3.24.
            ParseError::NotAStanza(element) => {
                let text = match element.name() {
                    name @ ("iq" | "message" | "presence") => {
                        format!("<{name}/> needs xmlns='jabber:client'")
                    }
                    name => format!("<{name}/> is no stanza and was not negotiated"),
                };
                close(StreamError::new(StreamCondition::UnsupportedStanzaType, text))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_proto::jid::BareJid;

    use super::*;

    #[test]
    fn what_may_wait_is_told_from_what_matters() {
        let state = "<composing xmlns='http://jabber.org/protocol/chatstates'/><thread>t</thread>";
        let stanza = |xml: &str| Stanza::parse(xml.parse().unwrap()).unwrap();
        let message = |kind: &str, content: &str| {
            stanza(&format!(
                "<message xmlns='jabber:client' type='{kind}' from='b@c/d' to='a@b/x'>{content}</message>"
            ))
        };
        assert_eq!(inactive_entry(&message("chat", state)), Some(Entry::State("b@c/d")));
        for content in
            ["", "<thread>t</thread>", "<body>x</body>", "<received xmlns='urn:xmpp:receipts' id='1'/>"]
        {
            assert_eq!(inactive_entry(&message("chat", content)), None, "{content}");
            let both = format!("{state}{content}");
            let waits = content.is_empty() || content.starts_with("<thread");
            assert_eq!(inactive_entry(&message("chat", &both)).is_some(), waits, "{both}");
        }
        assert_eq!(inactive_entry(&message("error", state)), None);
        let copy = |way: &str, content: &str| {
            let inner = String::from_utf8(message("chat", content).to_standalone()).unwrap();
            let content = format!(
                "<{way} xmlns='urn:xmpp:carbons:2'><forwarded xmlns='urn:xmpp:forward:0'>{inner}</forwarded></{way}>"
            );
            message("chat", &content).with_from(BareJid::new("a@b").unwrap())
        };
        assert_eq!(inactive_entry(&copy("received", state)), Some(Entry::State("b@c/d")));
        assert_eq!(inactive_entry(&copy("sent", state)), Some(Entry::Directed("a@b")));
        assert_eq!(inactive_entry(&copy("received", "<body>x</body>")), None);

        let presence = |kind: &str, to: &str| {
            stanza(&format!("<presence xmlns='jabber:client' {kind} from='r@c/d' to='{to}'/>"))
        };
        assert_eq!(inactive_entry(&presence("", "a@b/x")), Some(Entry::Directed("r@c/d")));
        assert_eq!(inactive_entry(&presence("", "a@b")), None, "as under pressure");
        assert_eq!(inactive_entry(&presence("type='subscribe'", "a@b/x")), None);
        assert_eq!(
            inactive_entry(&stanza("<iq xmlns='jabber:client' type='get' id='1' from='b@c/d'><q/></iq>")),
            None
        );
    }

    #[test]
    fn a_resent_message_gets_one_delay_whatever_its_text() {
        let jid = "a@localhost/r".parse::<FullJid>().unwrap();
        let at = Timestamp::from_millis(1_000);
        for xml in [
            "<message/>",
            "<message><body>é &lt;/message&gt;</body></message>",
            "<message><body>urn:xmpp:delay</body></message>",
        ] {
            let expected = delayed(&Stanza::from_own(xml.as_bytes()).unwrap(), &jid.to_bare(), at);
            let resent = with_delay(xml.as_bytes(), &jid, at).unwrap();
            assert_eq!(Stanza::from_own(&resent).unwrap().element(), expected.element());
            assert_eq!(with_delay(&resent, &jid, at), None);
        }
        assert_eq!(with_delay(b"<message><result xmlns='urn:xmpp:mam:2'/></message>", &jid, at), None);
    }
}
