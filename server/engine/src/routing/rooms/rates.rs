//! PURE: the rates at which a user can send to a room (XEP-0045 §14.6).
//!
//! A room cannot delay a stanza, because those of other users would wait behind it. So the sender's node does the pacing. The room
//! keeps its own count, which covers all nodes: it reports a sender that is ahead of its rate, and rejects one that is far ahead.

use std::hash::Hash;
use std::time::Duration;

use althing_base::config::Rooms;
use althing_base::runtime::rate_limit::{Bucket, Buckets, Rate};
use althing_proto::ns;
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;

use super::requests::{ATTEMPT_TIMEOUT, REQUEST_TIMEOUT};

/// A stanza counts once for each of this many bytes.
const UNIT_BYTES: usize = 4 << 10;
/// Maximum size of a message that counts as a signal, in bytes.
const MAX_SIGNAL_BYTES: usize = 1 << 10;
/// The limits for signals and requests are this many times those for content.
const AUTOMATIC_FACTOR: u32 = 10;
/// The room accepts stanzas this much too early, because they need different times to get there.
const ARRIVAL_TOLERANCE: Duration = Duration::from_secs(1);
/// The same for a sender that its node paces. Its stanzas arrive together after the room was unavailable, for this long at most.
pub(crate) const PACED_TOLERANCE: Duration = REQUEST_TIMEOUT.saturating_add(ATTEMPT_TIMEOUT);

/// The stanzas that share a limit. Clients send signals and requests by themselves, and these must not silence their user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Traffic {
    /// Messages, presence, and changes of the room.
    Content,
    /// Chat markers (XEP-0333), receipts (XEP-0184) and chat states (XEP-0085).
    Signals,
    /// Requests to occupants.
    Requests,
}

impl Traffic {
    /// How many stanzas a user can send in a minute; 0 for no limit.
    pub fn per_minute(self, limits: &Rooms) -> u64 {
        u64::from(limits.messages_per_minute) * u64::from(self.factor())
    }

    fn burst(self, limits: &Rooms) -> u32 {
        limits.message_burst.saturating_mul(self.factor())
    }

    fn rate(self, limits: &Rooms) -> Rate {
        Rate::per_hour(limits.messages_per_minute.saturating_mul(60 * self.factor()), self.burst(limits))
    }

    fn factor(self) -> u32 {
        if self == Traffic::Content { 1 } else { AUTOMATIC_FACTOR }
    }
}

/// The cost of a stanza, and the limit that it counts towards.
#[derive(Debug, Clone, Copy)]
pub struct Cost {
    /// The limit that applies.
    pub traffic: Traffic,
    units: u64,
}

impl Cost {
    /// The cost of a stanza with this many bytes. Each invitation in it counts as a stanza.
    pub fn of(stanza: &Stanza, bytes: usize) -> Cost {
        let traffic = match stanza.kind() {
            Kind::Iq(_) if stanza.to().is_some_and(|to| to.resource().is_some()) => Traffic::Requests,
            Kind::Message(_)
                if bytes <= MAX_SIGNAL_BYTES && stanza.element().children().all(is_part_of_signal) =>
            {
                Traffic::Signals
            }
            _ => Traffic::Content,
        };
        let parts = stanza.element().get_child("x", ns::MUC_USER).into_iter().flat_map(Element::children);
        let invitations = parts.filter(|part| matches!(part.name(), "invite" | "decline")).count();
        Cost { traffic, units: bytes.div_ceil(UNIT_BYTES).max(invitations) as u64 }
    }

    /// At most the burst, or a large stanza would never pass.
    fn tokens(self, limits: &Rooms) -> u64 {
        self.units.min(self.traffic.burst(limits).into())
    }
}

/// Whether a message has a chat marker, a receipt or a chat state, and no content.
pub fn is_signal(message: &Element) -> bool {
    let namespaces = [ns::CHAT_MARKERS, ns::RECEIPTS, ns::CHAT_STATES];
    message.name() == "message"
        && message.children().all(is_part_of_signal)
        && message.children().any(|child| namespaces.iter().any(|namespace| child.has_ns(*namespace)))
}

/// How many of a room's occupants get a stanza to it, at most. A large room returns a signal only to its sender.
pub fn count_receivers(stanza: &Stanza, occupants: usize, limits: &Rooms) -> usize {
    if occupants > limits.signal_members && is_signal(stanza.element()) { 1 } else { occupants }
}

fn is_part_of_signal(child: &Element) -> bool {
    let namespaces = [ns::CHAT_MARKERS, ns::RECEIPTS, ns::CHAT_STATES, ns::HINTS, ns::STANZA_ID];
    namespaces.iter().any(|namespace| child.has_ns(*namespace))
        || child.is("thread", ns::CLIENT)
        || child.is("x", ns::MUC_USER) && child.children().next().is_none()
}

/// A token bucket for each sender and kind of traffic. Times are [monotonic](super::ClientRates::now).
#[derive(Debug)]
pub struct Rates<K>([Buckets<K>; 3]);

impl<K> Default for Rates<K> {
    fn default() -> Self {
        Rates(Default::default())
    }
}

impl<K: Hash + Eq + Clone> Rates<K> {
    /// Whether [`admit_paced`](Self::admit_paced) would accept the stanza.
    pub fn has_credit(&self, sender: K, cost: Cost, limits: &Rooms, now: Timestamp) -> bool {
        self.excess(&sender, cost, limits, now) <= PACED_TOLERANCE
    }

    /// For the room: counts a stanza. Returns `false` if it exceeds the rate.
    pub fn admit(&mut self, sender: K, cost: Cost, limits: &Rooms, now: Timestamp) -> bool {
        self.take(sender, cost, ARRIVAL_TOLERANCE, limits, now)
    }

    /// As [`admit`](Self::admit), for a sender that its node paces.
    pub fn admit_paced(&mut self, sender: K, cost: Cost, limits: &Rooms, now: Timestamp) -> bool {
        self.take(sender, cost, PACED_TOLERANCE, limits, now)
    }

    /// For the room: how far the sender is ahead of its rate, if its node should know.
    pub fn lead(&self, sender: K, traffic: Traffic, limits: &Rooms, now: Timestamp) -> Option<Duration> {
        let excess = self.excess(&sender, Cost { traffic, units: 0 }, limits, now);
        (excess > ARRIVAL_TOLERANCE).then_some(excess.min(PACED_TOLERANCE))
    }

    /// For the sender's node: delays the sender's next stanza by the [`lead`](Self::lead) that the room has reported.
    pub(crate) fn record_lead(
        &mut self,
        sender: K,
        traffic: Traffic,
        lead: Duration,
        limits: &Rooms,
        now: Timestamp,
    ) {
        let rate = traffic.rate(limits);
        let now = Duration::from_millis(now.as_millis());
        *self.0[traffic as usize].entry(sender, rate, now) = Bucket::empty_until(rate, now + lead);
    }

    /// For the sender's node: returns the time after which to ask again, or `None` if the stanza goes to the room now.
    pub fn pace(&mut self, sender: K, cost: Cost, limits: &Rooms, now: Timestamp) -> Option<Duration> {
        let delay = self.delay(sender.clone(), cost, limits, now);
        if delay.is_none() {
            self.admit_paced(sender, cost, limits, now);
        }
        delay
    }

    /// As [`pace`](Self::pace), without counting the stanza.
    pub(super) fn delay(&self, sender: K, cost: Cost, limits: &Rooms, now: Timestamp) -> Option<Duration> {
        let excess = self.excess(&sender, cost, limits, now);
        // The clock has whole milliseconds.
        (!excess.is_zero()).then(|| excess.max(Duration::from_millis(1)))
    }

    /// How much too early a stanza is.
    fn excess(&self, sender: &K, cost: Cost, limits: &Rooms, now: Timestamp) -> Duration {
        let rate = cost.traffic.rate(limits);
        let now = Duration::from_millis(now.as_millis());
        self.0[cost.traffic as usize].get(sender, rate).delay(rate, cost.tokens(limits), now)
    }

    fn take(&mut self, sender: K, cost: Cost, tolerance: Duration, limits: &Rooms, now: Timestamp) -> bool {
        let rate = cost.traffic.rate(limits);
        let now = Duration::from_millis(now.as_millis());
        let bucket = self.0[cost.traffic as usize].entry(sender, rate, now);
        bucket.try_take(rate, cost.tokens(limits), tolerance, now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cost(content: &str) -> Cost {
        let xml = format!("<message xmlns='jabber:client' to='r@c' type='groupchat'>{content}</message>");
        Cost::of(&Stanza::from_own(xml.as_bytes()).unwrap(), xml.len())
    }

    #[test]
    fn only_small_messages_without_content_are_signals() {
        let marker = |id: &str| format!("<displayed xmlns='{}' id='{id}'/>", ns::CHAT_MARKERS);
        let invitation = format!("<x xmlns='{}'><invite to='u@d'/></x>", ns::MUC_USER);
        assert_eq!(cost(&format!("{}<store xmlns='{}'/>", marker("1"), ns::HINTS)).traffic, Traffic::Signals);
        for content in [marker("1") + "<body>b</body>", marker(&"1".repeat(2_000)), invitation] {
            assert_eq!(cost(&content).traffic, Traffic::Content, "{content}");
        }
    }

    #[test]
    fn a_flood_through_any_number_of_nodes_has_one_rate_and_is_not_rejected() {
        let limits = Rooms::default();
        let text = cost("<body>b</body>");
        for count in [1, 3, 20] {
            let mut nodes = Vec::from_iter((0..count).map(|_| Rates::default()));
            let mut room = Rates::default();
            let mut accepted = 0;
            for now in (0..600_000).step_by(50).map(Timestamp::from_millis) {
                for node in &mut nodes {
                    if node.pace((), text, &limits, now).is_none() {
                        assert!(room.admit_paced((), text, &limits, now));
                        accepted += 1;
                        if let Some(lead) = room.lead((), text.traffic, &limits, now) {
                            node.record_lead((), text.traffic, lead, &limits, now);
                        }
                    }
                }
            }
            assert!((3_090..3_150).contains(&accepted), "{accepted} through {count} nodes");
        }
    }
}
