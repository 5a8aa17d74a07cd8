//! Openfire's PEP nodes. Their service is the address of the account.

use super::{Openfire, time};
use crate::model::Record;
use crate::readers::elements::{flag, setting};
use crate::readers::index::Index;
use crate::readers::output::{Outcome, Output};
use crate::readers::sql::Row;

/// Options of a node, and their columns.
const TEXTS: [(&str, &str); 4] = [
    ("access_model", "accessmodel"),
    ("publish_model", "publishermodel"),
    ("title", "name"),
    ("description", "description"),
];
const FLAGS: [(&str, &str); 3] = [
    ("deliver_payloads", "deliverpayloads"),
    ("notify_delete", "notifydelete"),
    ("notify_retract", "notifyretract"),
];

/// Selects the rows of one node.
const OF_NODE: &str = "WHERE serviceid = $1 AND nodeid = $2";

impl Openfire {
    pub(super) fn skip_other_nodes(&self, users: &Index, out: &mut Output<'_>) -> Outcome {
        let query = "SELECT serviceid, count(*) AS nodes FROM ofpubsubnode WHERE leaf = 1 GROUP BY serviceid";
        let mut count = 0;
        self.database.each_row(out, "ofpubsubnode", query, &[], |_, row| {
            if !self.is_user(users, row.optional("serviceid"))? {
                count += row.integer("nodes")?.unsigned_abs();
            }
            Ok(())
        })?;
        out.skip_many(
            count,
            "nodes of the publish-subscribe service and of deleted accounts are not imported",
        )
    }

    /// The only collection of an account is the root of its nodes.
    pub(super) fn read_nodes(&self, user: &str, out: &mut Output<'_>) -> Outcome {
        let query = "SELECT * FROM ofpubsubnode WHERE serviceid = $1 AND leaf = 1 ORDER BY nodeid";
        let owner = self.address(user);
        self.database
            .each_row(out, "ofpubsubnode", query, &[&owner], |out, row| self.read_node(&owner, row, out))
    }

    fn read_node(&self, owner: &str, row: &Row, out: &mut Output<'_>) -> Outcome {
        let database = &self.database;
        let node = row.text("nodeid")?;
        let key = [owner, node];
        // A node that does not persist items keeps the last one.
        let limit = if row.flag("persistitems") {
            row.integer("maxitems").ok().filter(|most| *most > 0)
        } else {
            Some(1)
        };
        let limit = limit.map(|most| most.to_string());
        let groups = database.rows(&format!("SELECT rostergroup FROM ofpubsubnodegroups {OF_NODE}"), &key)?;
        let option = |name: &str, values: Vec<&str>| setting(format!("pubsub#{name}"), values);
        let mut config = vec![
            option("max_items", vec![limit.as_deref().unwrap_or("max")]),
            option(
                "roster_groups_allowed",
                groups.iter().filter_map(|row| row.optional("rostergroup")).collect(),
            ),
            option(
                "send_last_published_item",
                if row.flag("senditemsubscribe") { vec![] } else { vec!["never"] },
            ),
        ];
        config.extend(TEXTS.map(|(name, column)| option(name, row.optional(column).into_iter().collect())));
        config.extend(FLAGS.map(|(name, column)| option(name, vec![flag(row.flag(column))])));
        config.retain(|field| !field.values.is_empty());
        out.put(Record::Node { node: node.to_owned(), config })?;

        let query = format!("SELECT jid, affiliation FROM ofpubsubaffiliation {OF_NODE}");
        database.each_row(out, "ofpubsubaffiliation", &query, &key, |out, row| {
            let jid = row.text("jid")?.to_owned();
            let affiliation = row.text("affiliation")?.to_owned();
            out.put(Record::NodeAffiliation { node: node.to_owned(), jid, affiliation })
        })?;
        let query = format!("SELECT jid, state FROM ofpubsubsubscription {OF_NODE}");
        database.each_row(out, "ofpubsubsubscription", &query, &key, |out, row| {
            let jid = row.text("jid")?.to_owned();
            let state = row.text("state")?.to_owned();
            out.put(Record::NodeSubscription { node: node.to_owned(), jid, state })
        })?;

        // Openfire deletes the items beyond the limit only from time to time.
        let query = format!(
            "SELECT * FROM (SELECT id AS item, jid, creationdate, payload FROM ofpubsubitem {OF_NODE} \
             ORDER BY creationdate DESC LIMIT {}) AS newest ORDER BY creationdate, item",
            limit.as_deref().unwrap_or(database.dialect("ALL", "-1"))
        );
        let is_private = row.optional("accessmodel") == Some("whitelist");
        database.each_row(out, "ofpubsubitem", &query, &key, |out, row| {
            if row.optional("payload").is_none() {
                return out.skip("items of PEP nodes without a payload are not imported");
            }
            let id = row.text("item")?.to_owned();
            let payload = row.element("payload")?;
            // Private XML (XEP-0049) is this item of the node that has the name of its namespace.
            if is_private && id == "current" && payload.has_ns(node) {
                out.put(Record::Private(payload.clone()))?;
            }
            let published = Some(time(row, "creationdate")?);
            let publisher = row.optional("jid").map(str::to_owned);
            out.put(Record::Item { node: node.to_owned(), id, published, publisher, payload })
        })
    }
}
