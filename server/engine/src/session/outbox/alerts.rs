//! The stanzas in the outbox that alert the user: feeds the [`Watch`] of the push policy, and finds those that need a notification.

use std::time::Duration;

use tokio::time::Instant;

use althing_base::rules::alerts::{call_end_for, is_alert, is_alert_for, is_call};
use althing_base::rules::delivery_rules::policy_of;
use althing_base::rules::own_xml;
use althing_base::rules::push::{Line, Unannounced, Watch};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::xml::Element;

use super::{Outbox, Piece};
use crate::core::faults::{self, Fault};
use crate::core::message_entry::{CopyDirection, copied};
use crate::session::transfer::handover::UnacknowledgedStanza;

/// XEP-0437.
const ROOM_ACTIVITY: &str = "urn:xmpp:rai:0";
/// XEP-0490.
const DISPLAYED: &str = "urn:xmpp:mds:displayed:0";
/// Maximum number of the latest messages that are searched for alerts, apart from stored ones.
const MAX_EXAMINED: usize = 256;
/// How long a call may ring and negotiate its media, during which a reconnection would disturb it.
const CALL_SETUP_TIME: Duration = Duration::from_mins(2);

impl Outbox {
    /// Passes the stanzas except presence that the client has not acknowledged or was not sent to `read`, the oldest first.
    pub(super) fn read_unacknowledged<T>(
        &self,
        read: impl FnOnce(&mut dyn Iterator<Item = &UnacknowledgedStanza>) -> T,
    ) -> T {
        let managed = self.managed.borrow();
        let queue = self.queue.borrow();
        let sent = managed.iter().flat_map(|managed| managed.sent.unread());
        let waiting = queue.ready().filter_map(|piece| match piece {
            Piece::Stanza(stanza) => Some(stanza),
            _ => None,
        });
        read(&mut sent.chain(waiting).filter(|stanza| !stanza.bytes.starts_with(b"<presence")))
    }

    pub(super) fn line(&self) -> Line {
        Line {
            oldest: self.read_unacknowledged(|all| all.next().map(|it| it.since.unwrap_or(self.opened))),
            held_bytes: self.held_bytes() as u64,
            drained_bytes: self.drained.get(),
            is_blocked: self.bytes.get() > 0,
        }
    }

    fn with_watch<T>(&self, act: impl FnOnce(&mut Watch, Instant) -> T) -> T {
        act(&mut self.pressure.watch(), Instant::now())
    }

    /// Waits for the acknowledgement of a stanza that has just been queued, if it alerts the user.
    pub(crate) fn watch_stanza(&self, stanza: &Stanza) {
        if self.is_managed() && may_alert(stanza) {
            let is_call = is_incoming_call(stanza);
            if is_call {
                self.last_call.set(Some(Instant::now()));
            }
            self.with_watch(|watch, now| watch.on_alert(is_call, self.line(), now));
        }
    }

    /// Records that the client has sent something.
    pub(crate) fn note_sign_of_life(&self) {
        self.with_watch(|watch, now| watch.on_sign_of_life(|| self.line(), now));
    }

    /// Records a stanza of the client, if it shows that the user is there.
    pub(crate) fn note_use(&self, stanza: &Stanza) {
        if is_by_user(stanza.element()) && !faults::makes(Fault::UseIgnored) {
            self.with_watch(Watch::on_use);
        }
        if is_call(stanza.element()) {
            self.last_call.set(Some(Instant::now()));
        }
    }

    /// Whether the client has recently made or received a call.
    pub(crate) fn is_setting_up_call(&self) -> bool {
        self.last_call.get().is_some_and(|at| at.elapsed() < CALL_SETUP_TIME)
    }

    /// When [`check_watch`](Self::check_watch) is due.
    pub(crate) fn watch_deadline(&self) -> Option<Instant> {
        if !self.is_open() || faults::makes(Fault::SilenceIgnored) {
            return None;
        }
        self.pressure.watch().deadline()
    }

    /// Returns the stanzas that need a notification, if the client has not responded in time.
    pub(crate) fn check_watch(&self) -> Option<Unannounced> {
        self.watch_deadline().filter(|deadline| *deadline <= Instant::now())?;
        self.with_watch(|watch, now| watch.on_timeout(self.line(), now))
    }

    /// The same when the connection is gone.
    pub(crate) fn end_watch(&self) -> Option<Unannounced> {
        self.with_watch(Watch::on_lost)
    }

    /// The messages that stand for these stanzas in notifications, the newest first: the latest alert of each contact, the texts of
    /// rooms and the ends of calls, or else the latest message that only wakes the app.
    pub(crate) fn find_news(&self, unannounced: Unannounced, account: &BareJid) -> Vec<Stanza> {
        let stanzas: Vec<_> = self.read_unacknowledged(|all| {
            let all = all.filter(|it| unannounced.contains(it.since));
            all.map(|it| (it.bytes.clone(), it.pending_id.or(it.known).is_some())).collect()
        });
        // A busy room must not hide an earlier chat.
        let examined = stanzas
            .iter()
            .rev()
            .enumerate()
            .filter(|(age, (_, is_stored))| *age < MAX_EXAMINED || *is_stored);
        let messages = examined
            .take(2 * MAX_EXAMINED)
            .filter_map(|(_, (bytes, _))| own_xml::read_stanza(bytes))
            .filter_map(|stanza| {
                notified_message(account, &stanza).or_else(|| own_call_end(account, &stanza))
            });

        let mut alerts = Vec::<Stanza>::new();
        let mut silent = None;
        let mut retracted = Vec::new();
        for message in messages.filter(|message| !is_history(message)) {
            let element = message.element();
            let is_groupchat = message.kind() == Kind::Message(MessageType::Groupchat);
            let sender = message.from().map(|from| from.to_bare());
            if let Some(id) = element.get_child("retract", ns::RETRACTION).and_then(|it| it.attr("id")) {
                retracted.push((sender.clone(), id.to_owned()));
            }

            let is_named =
                |id: &str| message.id() == Some(id) || element.children().any(|it| it.attr("id") == Some(id));
            let is_retracted = retracted.iter().any(|(by, id)| *by == sender && is_named(id));
            let is_covered = |later: &Stanza| {
                later.from().map(|from| from.to_bare()) == sender
                    && is_call(later.element()) == is_call(element)
                    && call_end_for(account, later).is_none()
            };

            if call_end_for(account, &message).is_some() {
                // Without it, the notification of an earlier call would ring on.
                alerts.push(message);
            } else if !is_alert_for(account, &message) || is_retracted {
                silent = silent.or((!is_groupchat).then_some(message));
            } else if is_groupchat || !alerts.iter().any(is_covered) {
                // Only the user's notification setting decides which room messages cause an alert.
                alerts.push(message);
            }
        }

        if alerts.is_empty() { Vec::from_iter(silent) } else { alerts }
    }
}

/// Whether a stanza for the client may alert its user. It is asked for each stanza, so it copies nothing.
fn may_alert(stanza: &Stanza) -> bool {
    let element = stanza.element();
    match stanza.kind() {
        Kind::Presence(_) | Kind::Message(MessageType::Error) => false,
        Kind::Iq(_) => is_call(element),
        Kind::Message(MessageType::Groupchat) => is_alert(element) && !is_history(stanza),
        Kind::Message(_) => match copied(stanza) {
            Some((way, original)) => way == CopyDirection::Received && is_alert(original),
            None => {
                is_alert(element)
                    || element.has_child("rai", ROOM_ACTIVITY) && !faults::makes(Fault::ActivityUnwatched)
            }
        },
    }
}

/// XEP-0045 §7.2.13: whether a room sends this text because the client has joined.
fn is_history(message: &Stanza) -> bool {
    if message.kind() != Kind::Message(MessageType::Groupchat) {
        return false;
    }
    let delayed_by = message.element().get_child("delay", ns::DELAY).and_then(|delay| delay.attr("from"));
    message.from().zip(delayed_by).is_some_and(|(room, by)| room.to_bare().as_str() == by)
}

/// Whether a client sends this because its user has written or read something. Receipts and presence are automatic.
fn is_by_user(stanza: &Element) -> bool {
    match stanza.name() {
        "message" => is_alert(stanza) || stanza.children().any(|child| child.name() == "displayed"),
        _ => {
            let publish =
                stanza.get_child("pubsub", ns::PUBSUB).and_then(|it| it.get_child("publish", ns::PUBSUB));
            publish.is_some_and(|publish| publish.attr("node") == Some(DISPLAYED))
        }
    }
}

/// Whether a stanza is a call, or the carbon copy of a call that another device has received.
pub(crate) fn is_incoming_call(stanza: &Stanza) -> bool {
    match (stanza.kind(), copied(stanza)) {
        (Kind::Presence(_) | Kind::Message(MessageType::Error | MessageType::Groupchat), _) => false,
        (_, Some((way, original))) => way == CopyDirection::Received && is_call(original),
        (_, None) => is_call(stanza.element()),
    }
}

/// The subject of a push notification for this stanza: a message that is stored for absent users, a text in a room, or a call or its end.
/// The copy of a message that another device has received (XEP-0280) counts like the message.
pub(crate) fn notified_message(account: &BareJid, stanza: &Stanza) -> Option<Stanza> {
    let message = match copied(stanza) {
        Some((CopyDirection::Received, original)) => Stanza::parse(original.clone()).ok()?,
        _ => stanza.clone(),
    };
    let is_room_text = message.kind() == Kind::Message(MessageType::Groupchat);
    let is_of_call = is_incoming_call(stanza) || call_end_for(account, &message).is_some();
    (is_room_text || is_of_call || policy_of(&message).is_pending).then_some(message)
}

/// The message in a carbon copy, if another device has answered or declined a call with it.
fn own_call_end(account: &BareJid, stanza: &Stanza) -> Option<Stanza> {
    let Some((CopyDirection::Sent, original)) = copied(stanza) else { return None };
    Stanza::parse(original.clone()).ok().filter(|message| call_end_for(account, message).is_some())
}
