//! PURE: selects one of several connections of a component's domain for a stanza.
//!
//! Each sender belongs to a *lane*, by the hash of its bare JID, and each lane to one connection. All nodes see the same binds,
//! so they select the same connection. The stanzas of one sender therefore reach one connection, in order (T7: the queue by
//! hash). If a connection is added or removed, only the lanes move that it gets or had.

use althing_cluster::placement::mix;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, Stanza};
use althing_storage::PUSH_REGISTRATIONS as PUSH;

/// The number of lanes of a domain.
pub(crate) const LANES: u8 = 64;

/// The lane of this sender. All stanzas without a sender share one lane.
pub(crate) fn lane_of(from: Option<&Jid>) -> u8 {
    let bare = from.map_or("", |from| from.as_str().split('/').next().unwrap_or_default());
    // A user who chooses addresses that share a lane has only one connection, as with a single address.
    lane_of_key(bare)
}

/// The lane of a stanza, which is normally its sender's.
///
/// All push notifications come from the server's domain (XEP-0357 §7), so one connection and its node would carry them all.
/// They are spread by their pubsub node instead, which keeps the notifications of one device in order.
pub(crate) fn lane_for(stanza: &Stanza) -> u8 {
    push_node(stanza).map_or_else(|| lane_of(stanza.from()), lane_of_key)
}

fn push_node(stanza: &Stanza) -> Option<&str> {
    if stanza.kind() != Kind::Iq(IqType::Set) || stanza.from()?.node().is_some() {
        return None;
    }
    let publish = stanza.payload()?.get_child("publish", ns::PUBSUB)?;
    publish.get_child("item", ns::PUBSUB)?.get_child("notification", PUSH)?;
    publish.attr("node")
}

fn lane_of_key(key: &str) -> u8 {
    (mix(stable_hash(key)) % u64::from(LANES)) as u8
}

/// A hash that is the same on every node and in every release (FNV-1a).
pub(crate) fn stable_hash(text: &str) -> u64 {
    text.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// The weight of a connection for a lane. The connection with the highest weight serves the lane (rendezvous hashing).
pub fn claim(lane: u8, connection: BindIndex) -> u64 {
    mix(mix(connection.0) ^ u64::from(lane))
}

/// A component's domain with the addresses of its lanes. Stanzas on their way are kept in order by these addresses, as stanzas to
/// a session are by its full JID. The address in the stanza itself is a different one (T8).
#[derive(Debug)]
pub struct Domain {
    bare: BareJid,
    lanes: Vec<FullJid>,
}

impl Domain {
    /// The domain with this name. `None` if the name is no valid domain.
    pub fn new(name: &str) -> Option<Self> {
        #[cfg(test)]
        tests::MADE.with(|made| made.set(made.get() + 1));
        let bare = BareJid::new(name).ok().filter(|bare| bare.node().is_none())?;
        let lanes = (0..LANES).map(|lane| bare.with_resource_str(&lane.to_string()).ok());
        Some(Domain { lanes: lanes.collect::<Option<_>>()?, bare })
    }

    /// The domain.
    pub fn bare(&self) -> &BareJid {
        &self.bare
    }

    /// The domain's name.
    pub fn name(&self) -> &str {
        self.bare.as_str()
    }

    /// The address of a lane. Numbers from [`LANES`] on start again at the first lane.
    pub fn lane(&self, lane: u8) -> &FullJid {
        &self.lanes[usize::from(lane % LANES)]
    }
}

/// The lane of an address that [`Domain::lane`] has returned. `None` for any other address.
pub fn lane_named(address: &FullJid) -> Option<u8> {
    let lane: u8 = address.resource().as_str().parse().ok()?;
    (address.node().is_none() && lane < LANES).then_some(lane)
}

#[cfg(test)]
pub(super) mod tests {
    use std::cell::Cell;

    use super::*;

    thread_local! {
        /// The number of domains that this thread has created.
        pub(in crate::routing::components) static MADE: Cell<usize> = const { Cell::new(0) };
    }

    fn owner(lane: u8, connections: &[u64]) -> u64 {
        let owner = connections.iter().copied().max_by_key(|connection| claim(lane, BindIndex(*connection)));
        owner.unwrap()
    }

    /// T7: stanzas with the same key have the same queue.
    #[test]
    fn t7_all_resources_of_a_sender_share_a_lane_and_senders_are_spread() {
        let lane = |from: &str| lane_of(Some(&Jid::new(from).unwrap()));
        assert_eq!(lane("a@b/x"), lane("a@b"));
        assert_eq!(lane("a@b/x/y"), lane("a@b/z"));
        let mut senders = [0_u32; LANES as usize];
        (0..6_400).for_each(|n| senders[usize::from(lane(&format!("user{n}@example.org")))] += 1);
        assert!(senders.iter().all(|count| (50..=150).contains(count)), "{senders:?}");
    }

    #[test]
    fn only_push_notifications_of_a_server_are_spread_by_device() {
        let count_lanes = |from: &str, payload: &str| {
            let lanes = (0..1_000).map(|device| {
                let xml = format!(
                    "<iq xmlns='jabber:client' type='set' id='1' from='{from}' to='push.d'><pubsub xmlns='{}'>\
                     <publish node='{device}'><item><notification xmlns='{payload}'/></item></publish></pubsub></iq>",
                    ns::PUBSUB
                );
                lane_for(&Stanza::parse(xml.parse().unwrap()).unwrap())
            });
            lanes.collect::<std::collections::HashSet<u8>>().len()
        };
        assert_eq!(count_lanes("d", PUSH), usize::from(LANES));
        assert_eq!(count_lanes("d", "urn:other"), 1);
        assert_eq!(count_lanes("a@d/r", PUSH), 1);
    }

    /// Nodes of different releases must select the same connection.
    #[test]
    fn golden_lanes_and_claims() {
        let lane = |from: &str| lane_of(Some(&Jid::new(from).unwrap()));
        assert_eq!([lane("alice@localhost"), lane("bob@localhost"), lane_of(None)], [26, 30, 27]);
        assert_eq!(claim(3, BindIndex(4_096)), 14_460_088_753_143_254_573);
    }

    #[test]
    fn connections_share_the_lanes_and_only_those_of_one_that_goes_move() {
        // Bind indices are far apart: a batch has space for 4,096.
        let three = [4_096, 8_192, 8_193];
        for connection in three {
            let share = (0..LANES).filter(|lane| owner(*lane, &three) == connection).count();
            assert!((10..=34).contains(&share), "{connection}: {share}");
        }
        let two = &three[..2];
        for lane in 0..LANES {
            let before = owner(lane, &three);
            assert!(before == 8_193 || owner(lane, two) == before, "lane {lane} moved without need");
        }
    }

    /// T8: the address of a lane differs from that of a session.
    #[test]
    fn t8_the_address_of_a_lane_names_it_and_that_of_a_session_does_not() {
        let domain = Domain::new("irc.localhost").unwrap();
        assert_eq!(domain.lane(17).as_str(), "irc.localhost/17");
        assert_eq!(lane_named(domain.lane(17)), Some(17));
        for other in ["a@irc.localhost/17", "irc.localhost/x", "irc.localhost/64", "irc.localhost/300"] {
            assert_eq!(lane_named(&FullJid::new(other).unwrap()), None, "{other}");
        }
        assert!(Domain::new("a@irc.localhost").is_none() && Domain::new("").is_none());
    }
}
