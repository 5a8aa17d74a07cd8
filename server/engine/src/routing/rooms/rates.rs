//! PURE: the rates at which a user can send to a room (XEP-0045 §14.6).
//!
//! The room refuses what exceeds them. It cannot delay a stanza, because those of other users would wait behind it. So the
//! sender's node keeps the same account, and slows down its client first.

use std::collections::HashMap;
use std::hash::Hash;
use std::time::Duration;

use althing_base::config::Rooms;
use althing_proto::ns;
use althing_proto::stanza::{Kind, Stanza};
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;

/// A stanza counts once for each of this many bytes.
const UNIT_BYTES: usize = 4 << 10;
/// Maximum size of a message that counts as a signal, in bytes.
const MAX_SIGNAL_BYTES: usize = 1 << 10;
/// The limits for signals and requests are this many times those for content.
const AUTOMATIC_FACTOR: u64 = 10;
/// The room accepts stanzas this much too early, because they need different times to get there.
const ARRIVAL_TOLERANCE: Duration = Duration::from_secs(1);
/// A burst is delayed this long in all. A client whose socket is not read for longer would miss its timeouts.
const MAX_PAUSE: Duration = Duration::from_secs(10);
/// Full buckets are removed when there are this many buckets, or twice as many as after the last removal.
const MIN_CLEANUP_BUCKETS: usize = 1_024;
/// Maximum number of buckets. Further users exceed the rate.
const MAX_BUCKETS: usize = 100_000;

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
    #[must_use]
    pub fn per_minute(self, limits: &Rooms) -> u64 {
        u64::from(limits.messages_per_minute) * self.factor()
    }

    fn factor(self) -> u64 {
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
    /// The cost of a stanza with this many bytes.
    #[must_use]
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
        Cost { traffic, units: bytes.div_ceil(UNIT_BYTES) as u64 }
    }
}

fn is_part_of_signal(child: &Element) -> bool {
    let namespaces = [ns::CHAT_MARKERS, ns::RECEIPTS, ns::CHAT_STATES, ns::HINTS, ns::STANZA_ID];
    namespaces.iter().any(|namespace| child.has_ns(*namespace))
        || child.is("thread", ns::CLIENT)
        || child.is("x", ns::MUC_USER) && child.children().next().is_none()
}

/// A token bucket for each sender and kind of traffic.
#[derive(Debug)]
pub struct Rates<K> {
    buckets: HashMap<(K, Traffic), Bucket>,
    cleanup_at: usize,
}

#[derive(Debug, Default, Clone, Copy)]
struct Bucket {
    /// When the bucket is full again, as the time since 1970.
    full_at: Duration,
    /// How long the current burst has been delayed.
    paused: Duration,
}

/// The effect of a stanza on its bucket.
struct Charge {
    /// The bucket after the stanza.
    bucket: Bucket,
    /// How much too early the stanza is.
    excess: Duration,
}

impl<K> Default for Rates<K> {
    fn default() -> Self {
        Rates { buckets: HashMap::new(), cleanup_at: MIN_CLEANUP_BUCKETS }
    }
}

impl<K: Hash + Eq + Clone> Rates<K> {
    /// Whether [`admit`](Self::admit) would accept the stanza.
    #[must_use]
    pub fn has_credit(&self, sender: K, cost: Cost, limits: &Rooms, now: Timestamp) -> bool {
        self.charge(&(sender, cost.traffic), cost, limits, now)
            .is_none_or(|charge| charge.excess <= ARRIVAL_TOLERANCE)
    }

    /// For the room: counts a stanza. Returns `false` if it exceeds the rate.
    pub fn admit(&mut self, sender: K, cost: Cost, limits: &Rooms, now: Timestamp) -> bool {
        let key = (sender, cost.traffic);
        let Some(charge) = self.charge(&key, cost, limits, now) else { return true };
        charge.excess <= ARRIVAL_TOLERANCE && self.put(key, charge.bucket, now)
    }

    /// For the sender's node: returns the time after which to ask again, or `None` if the stanza goes to the room now.
    pub fn pace(&mut self, sender: K, cost: Cost, limits: &Rooms, now: Timestamp) -> Option<Duration> {
        let key = (sender, cost.traffic);
        let Charge { bucket, excess } = self.charge(&key, cost, limits, now)?;
        if excess.is_zero() {
            self.put(key, bucket, now);
            return None;
        }
        // The clock has whole milliseconds.
        let pause = excess.max(Duration::from_millis(1));
        let paused = &mut self.buckets.get_mut(&key)?.paused;
        *paused = paused.saturating_add(pause);
        (*paused <= MAX_PAUSE).then_some(pause)
    }

    /// `None` if there is no limit.
    fn charge(&self, key: &(K, Traffic), cost: Cost, limits: &Rooms, now: Timestamp) -> Option<Charge> {
        let unit_nanos = 60_000_000_000_u64.checked_div(cost.traffic.per_minute(limits))?;
        let burst = u64::from(limits.message_burst) * cost.traffic.factor();
        let time_of = |units: u64| Duration::from_nanos(unit_nanos.saturating_mul(units));
        let (now, before) =
            (Duration::from_millis(now.as_millis()), self.buckets.get(key).copied().unwrap_or_default());
        let used = before.full_at.saturating_sub(now);
        // A burst is over when its bucket is half full again.
        let paused = if used <= time_of(burst / 2) { Duration::ZERO } else { before.paused };
        let used = used + time_of(cost.units.min(burst));
        Some(Charge {
            bucket: Bucket { full_at: now + used, paused },
            excess: used.saturating_sub(time_of(burst)),
        })
    }

    /// Returns `false` if there are too many buckets.
    fn put(&mut self, key: (K, Traffic), bucket: Bucket, now: Timestamp) -> bool {
        if self.buckets.len() >= self.cleanup_at && !self.buckets.contains_key(&key) {
            self.buckets.retain(|_, bucket| bucket.full_at > Duration::from_millis(now.as_millis()));
            self.cleanup_at = (2 * self.buckets.len()).clamp(MIN_CLEANUP_BUCKETS, MAX_BUCKETS);
            if self.buckets.len() >= MAX_BUCKETS {
                return false;
            }
        }
        self.buckets.insert(key, bucket);
        true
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
    fn a_burst_is_delayed_before_it_is_refused_and_the_next_one_is_delayed_again() {
        let (limits, text) = (Rooms::default(), cost("<body>b</body>"));
        let (mut sender, mut room) = (Rates::default(), Rates::default());
        let mut now = Timestamp::from_millis(1);
        for _ in 0..2 {
            let (start, mut accepted) = (now, 0);
            loop {
                while let Some(pause) = sender.pace((), text, &limits, now) {
                    now = now.after(pause);
                }
                if !room.admit((), text, &limits, now) {
                    break;
                }
                accepted += 1;
            }
            assert_eq!((accepted, now.since(start)), (155, MAX_PAUSE));
            now = now.after(Duration::from_secs(60));
        }
    }
}
