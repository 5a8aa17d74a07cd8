//! Promise 31: each chat that was refused has a record in `althing why`, or a node reports a gap.

use althing_proto::time::Timestamp;
use serde_json::Value;

/// The refusals that one client has seen.
#[derive(Debug, Clone, Copy)]
pub struct Refusals<'a> {
    /// The client's bare JID.
    pub sender: &'a str,
    /// How many of its chats were returned with an error.
    pub count: u64,
    /// When the first error arrived.
    pub first: Timestamp,
}

/// The number of refusals that `explanation`, the output of `althing why SENDER --json`, neither shows nor excuses.
pub fn unexplained(refusals: Refusals<'_>, explanation: &Value) -> u64 {
    let rows = |name: &str| explanation[name].as_array().into_iter().flatten();

    let has_gap = |node: &Value| {
        let started = node["started"].as_str().and_then(Timestamp::from_xep0082);
        !node["incomplete_until"].is_null() || started.is_none_or(|started| started > refusals.first)
    };
    if rows("nodes").any(has_gap) {
        return 0;
    }

    let is_refused_chat = |record: &&Value| {
        let sender = record["from"].as_str().and_then(|from| from.split('/').next());
        record["kind"] == "message" && record["answered"] == true && sender == Some(refusals.sender)
    };
    let recorded: u64 = rows("records").filter(is_refused_chat).filter_map(|it| it["count"].as_u64()).sum();
    refusals.count.saturating_sub(recorded)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_refusal_without_a_record_is_found_unless_a_node_has_a_gap() {
        let first = Timestamp::from_xep0082("2030-01-01T12:00:00Z").unwrap();
        let refusals = Refusals { sender: "ann@a", count: 3, first };
        let record =
            |from, count| json!({ "from": from, "kind": "message", "answered": true, "count": count });
        let records = [record("ann@a/phone", 2), record("ben@a/phone", 5)];

        let before = "2030-01-01T11:00:00Z";
        let after = "2030-01-01T13:00:00Z";
        for (node, expected) in [
            (json!({ "started": before }), 1),
            (json!({ "started": after }), 0),
            (json!({ "started": before, "incomplete_until": after }), 0),
            (json!({ "started": null }), 0),
        ] {
            assert_eq!(
                unexplained(refusals, &json!({ "records": records, "nodes": [node] })),
                expected,
                "{node}"
            );
        }
    }
}
