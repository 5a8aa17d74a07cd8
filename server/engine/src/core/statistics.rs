//! Statistics of a running node, for operators who ask over XMPP (XEP-0039, XEP-0133) or on the command line. Values that are
//! monitored over time are metrics (`metrics/table.rs`).
//!
//! How to add statistics:
//!
//! - A module implements `Module::statistics`. The numbers of handled, waiting and dropped packets exist for each module without
//!   it.
//! - A component of this server implements `Component::statistics`. The names get the prefix `component/DOMAIN/`, and the values
//!   of several connections of a domain are added up.
//! - Any other part calls [`Statistics::add`] of `NodeContext::statistics` once, when it is created.
//!
//! Names are paths in lower case, as in XEP-0039: `sessions`, `module/ping/handled`. A source must be cheap and read only memory.

use althing_base::metrics::Direction;
use althing_proto::stanza::{IqType, Kind, MessageType, PresenceType};

use super::context::NodeContext;
use super::module::Statistic;

/// All current statistics of the node.
pub fn statistics(node: &NodeContext) -> Vec<Statistic> {
    let mut all = own(node);
    for member in node.modules.members() {
        let numbers = member.counts.numbers();
        let figure =
            |what: &str, units, value| Statistic::new(format!("module/{}/{what}", member.name), units, value);
        all.push(figure("handled", "packets", numbers.handled));
        all.push(figure("queue", "packets", member.queue.len() as u64));
        all.push(figure("dropped", "packets", numbers.dropped));
        all.push(figure("waited", "packets", numbers.waited));
        all.push(figure("waited-time", "milliseconds", millis(numbers.waited_seconds)));
        all.push(figure("timed", "calls", numbers.timed));
        all.push(figure("timed-time", "microseconds", micros(numbers.timed_seconds)));
        all.extend(member.module.statistics(node));
    }
    let sources = node.statistics.0.read();
    all.extend(sources.iter().flat_map(|source| source(node)));
    all
}

/// The general statistics of the node.
fn own(node: &NodeContext) -> Vec<Statistic> {
    let mut all = vec![
        Statistic::new("uptime", "seconds", node.uptime.elapsed().as_secs()),
        Statistic::new("sessions", "sessions", node.sessions.len() as u64),
        Statistic::new("sessions/cluster", "sessions", node.routes.sessions() as u64),
        Statistic::new("connections", "connections", node.connections.open() as u64),
        Statistic::new("storage/queue", "commands", node.storage.engine.queued() as u64),
    ];
    let kinds = [
        ("message", Kind::Message(MessageType::Normal)),
        ("presence", Kind::Presence(PresenceType::Available)),
        ("iq", Kind::Iq(IqType::Get)),
    ];
    for (direction, word) in [(Direction::In, "in"), (Direction::Out, "out")] {
        for (name, kind) in kinds {
            let value = node.metrics.stanzas(kind, direction);
            all.push(Statistic::new(format!("stanzas/{word}/{name}"), "packets", value));
        }
    }
    all
}

fn millis(seconds: f64) -> u64 {
    micros(seconds) / 1000
}

fn micros(seconds: f64) -> u64 {
    std::time::Duration::try_from_secs_f64(seconds)
        .map_or(0, |time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Arc;

    use super::*;

    /// T3, T17: every part of the node can have statistics, which are available at run time.
    #[actix_rt::test]
    async fn t3_t17_every_part_has_its_figures() {
        let node = Arc::new(crate::testing::context());
        node.statistics.add(Box::new(|node| {
            vec![Statistic::new("component/rooms", "rooms", node.sessions.len() as u64 + 7)]
        }));
        node.metrics.stanza(Kind::Message(MessageType::Chat), Direction::In);
        let all = statistics(&node);
        let value = |name: &str| all.iter().find(|figure| figure.name == name).map(|figure| figure.value);
        assert_eq!(value("stanzas/in/message"), Some(1));
        assert_eq!(value("stanzas/out/message"), Some(0));
        assert_eq!(value("component/rooms"), Some(7));
        assert_eq!(value("sessions"), Some(0));
        for member in node.modules.members() {
            assert_eq!(value(&format!("module/{}/queue", member.name)), Some(0), "{}", member.name);
        }
        let names: BTreeSet<&str> = all.iter().map(|figure| &*figure.name).collect();
        assert_eq!(names.len(), all.len(), "a name stands for one figure");
    }
}
