//! Openfire's archives. The plugin Monitoring Service has one row in `ofMessageArchive` for each message, for both users or for a
//! room. Openfire itself logs rooms in `ofMucConversationLog`. Old rows of both tables have a body, but no stanza.

use althing_proto::ns;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::ElementExt;
use althing_proto::xml::{Element, name};

use super::{Openfire, time};
use crate::model::Record;
use crate::readers::elements::{into_client, text_element};
use crate::readers::index::Index;
use crate::readers::output::{Outcome, Output};
use crate::readers::sql::Row;

const ARCHIVE: &str = "ofmessagearchive";
const LOG: &str = "ofmucconversationlog";

/// Maximum difference between the times that the two tables have for one message, in milliseconds.
const SAME_MESSAGE_MS: u64 = 5_000;

impl Openfire {
    /// The expression for the receiver of the row `a`, if that is a private message in a room. Old plugins do not have the column.
    fn private_receiver(&self) -> &'static str {
        match self.database.has_column(ARCHIVE, "ispmforjid") {
            // Some versions of the schema for MySQL do not allow NULL.
            true => "nullif(a.ispmforjid, '')",
            false => "CAST(NULL AS text)",
        }
    }

    /// The condition that the row `a` is addressed to a room. `$1` is the domain.
    fn room_condition(&self) -> String {
        let host = self.database.dialect(
            "split_part(a.tojid, '@', 2)",
            "iif(instr(a.tojid, '@'), substr(a.tojid, instr(a.tojid, '@') + 1), '')",
        );
        format!("{host} IN (SELECT lower(subdomain) || '.' || CAST($1 AS text) FROM ofmucservice)")
    }

    /// Counts the messages that belong to no account and no room.
    pub(super) fn skip_other_messages(&self, users: &Index, out: &mut Output<'_>) -> Outcome {
        let reason = "messages of temporary and destroyed rooms are not imported";
        let query = "SELECT count(*) FROM ofmucconversationlog l WHERE NOT EXISTS \
                     (SELECT 1 FROM ofmucroom r WHERE r.roomid = l.roomid)";
        out.skip_many(self.database.count(query, &[])?, reason)?;

        if !self.database.has_table(ARCHIVE) {
            return Ok(());
        }
        let receiver = self.private_receiver();
        let is_to_room = self.room_condition();
        // For NOT EXISTS instead of these joins, SQLite would scan all rooms or users for each message.
        let query = format!(
            "WITH rooms AS (SELECT DISTINCT CAST(lower(r.name || '@' || s.subdomain) || '.' || CAST($1 AS text) AS text) AS jid, \
                 CAST(r.creationdate AS bigint) AS created FROM ofmucroom r JOIN ofmucservice s USING (serviceid)) \
             SELECT count(*) FROM {ARCHIVE} a LEFT JOIN rooms ON rooms.jid = a.tojid AND a.sentdate >= rooms.created \
             WHERE {is_to_room} AND {receiver} IS NULL AND rooms.jid IS NULL"
        );
        out.skip_many(self.database.count(&query, &[&self.domain])?, reason)?;

        let query = format!(
            "SELECT a.fromjid, coalesce({receiver}, a.tojid) AS recipient, count(*) AS messages FROM {ARCHIVE} a \
             WHERE {receiver} IS NOT NULL OR NOT {is_to_room} GROUP BY 1, 2"
        );
        let mut count = 0;
        self.database.each_row(out, ARCHIVE, &query, &[&self.domain], |_, row| {
            if !self.is_user(users, row.optional("fromjid"))?
                && !self.is_user(users, row.optional("recipient"))?
            {
                count += row.integer("messages")?.unsigned_abs();
            }
            Ok(())
        })?;
        out.skip_many(count, "messages of deleted accounts are not imported")
    }

    /// `names` are the spellings of the user's name. The plugin stores messages by address and keeps those of deleted accounts, so
    /// messages from before the account was `created` are someone else's.
    pub(super) fn read_user_archive(
        &self,
        names: &[&str],
        created: Option<Timestamp>,
        out: &mut Output<'_>,
    ) -> Outcome {
        if !self.database.has_table(ARCHIVE) {
            return Ok(());
        }
        let start = out.archive_start().as_millis().to_string();
        names.iter().try_for_each(|name| self.read_user_messages(&self.address(name), &start, created, out))
    }

    fn read_user_messages(
        &self,
        owner: &str,
        start: &str,
        created: Option<Timestamp>,
        out: &mut Output<'_>,
    ) -> Outcome {
        let receiver = self.private_receiver();
        let is_to_room = self.room_condition();
        // The indexes are only used if each alternative names a column.
        let or_is_receiver =
            if self.database.has_column(ARCHIVE, "ispmforjid") { "OR a.ispmforjid = $2" } else { "" };
        let id = self.database.column_or_null(ARCHIVE, "messageid", "bigint");
        // A private message in a room can have a second row, as a message between the real addresses.
        let query = format!(
            "WITH own AS (SELECT a.*, {receiver} AS receiver FROM {ARCHIVE} a \
                 WHERE ({receiver} IS NOT NULL OR NOT {is_to_room}) \
                 AND (a.fromjid = $2 OR a.tojid = $2 {or_is_receiver}) AND a.sentdate >= $3) \
             SELECT *, {id} AS id FROM own m WHERE receiver IS NULL OR NOT EXISTS (SELECT 1 FROM own twin \
                 WHERE twin.sentdate = m.sentdate AND twin.fromjid = m.fromjid AND twin.tojid = m.receiver) \
             ORDER BY sentdate, id"
        );
        self.database.each_row(out, ARCHIVE, &query, &[&self.domain, owner, start], |out, row| {
            let stamp = time(row, "sentdate")?;
            if created.is_some_and(|created| stamp < created) {
                return out.skip("messages of an earlier account with the same name are not imported");
            }

            let message = user_message(row, owner)?;
            let is_own_id =
                |child: &Element| child.is("stanza-id", ns::STANZA_ID) && child.attr("by") == Some(owner);
            // Without an id in the stanza, the plugin gives clients the number of the row.
            let id =
                if message.children().any(is_own_id) { None } else { row.optional("id").map(str::to_owned) };
            out.put(Record::Archived { id, stamp, author: None, message })
        })
    }

    /// Each table can have messages that the other lacks. The plugin also keeps those of an earlier room with the same address.
    pub(super) fn read_room_archive(
        &self,
        id: &str,
        jid: &str,
        created: Timestamp,
        out: &mut Output<'_>,
    ) -> Outcome {
        let start = out.archive_start();
        let log_start = format!("{:015}", start.as_millis());
        let archive_start = start.max(created).as_millis().to_string();
        let mut values = vec![id, log_start.as_str()];

        let column = |table, name, type_name| self.database.column_or_null(table, name, type_name);
        let number = column(LOG, "messageid", "bigint");
        let stanza = column(LOG, "stanza", "text");
        let mut query = format!(
            "SELECT CAST({number} AS bigint) AS id, CAST(logtime AS bigint) AS sentdate, sender, nickname, \
             subject, body, {stanza} AS stanza FROM {LOG} WHERE roomid = $1 AND logtime >= $2"
        );

        if self.database.has_table(ARCHIVE) {
            let receiver = self.private_receiver();
            let bound = |sign: char| {
                self.database.dialect(
                    format!("lpad((a.sentdate {sign} {SAME_MESSAGE_MS})::text, 15, '0')::char(15)"),
                    format!("printf('%015d', a.sentdate {sign} {SAME_MESSAGE_MS})"),
                )
            };
            let number = column(ARCHIVE, "messageid", "bigint");
            let stanza = column(ARCHIVE, "stanza", "text");
            let nick = column(ARCHIVE, "tojidresource", "text");
            values.extend([jid, archive_start.as_str()]);
            query += &format!(
                " UNION ALL SELECT {number}, sentdate, fromjid, {nick}, NULL, body, {stanza} FROM {ARCHIVE} a \
                 WHERE a.tojid = $3 AND a.sentdate >= $4 AND {receiver} IS NULL AND NOT EXISTS \
                 (SELECT 1 FROM {LOG} l WHERE l.roomid = $1 AND l.logtime BETWEEN {} AND {} \
                  AND l.nickname = coalesce({nick}, l.nickname) AND l.body = a.body LIMIT 1 OFFSET 0)",
                bound('-'),
                bound('+')
            );
        }

        self.database.each_row(out, LOG, &format!("{query} ORDER BY sentdate, id"), &values, |out, row| {
            let mut message = stored_message(row, "groupchat")?;
            message.set(name!("from"), full(jid, row.optional("nickname")));
            let author = row.optional("sender").filter(|sender| bare(sender) != jid).map(str::to_owned);
            out.put(Record::Archived { id: None, stamp: time(row, "sentdate")?, author, message })
        })
    }
}

fn bare(jid: &str) -> &str {
    jid.split_once('/').map_or(jid, |(bare, _)| bare)
}

fn full(jid: &str, resource: Option<&str>) -> String {
    resource.map_or_else(|| jid.to_owned(), |resource| format!("{jid}/{resource}"))
}

/// The stanza of a row, or else a message of the type `kind` with its texts and no addresses.
fn stored_message(row: &Row, kind: &str) -> Outcome<Element> {
    if row.optional("stanza").is_some() {
        return Ok(into_client(row.element("stanza")?, &[]));
    }
    let texts = ["subject", "body"].map(|name| Some(text_element(name, ns::CLIENT, row.optional(name)?)));
    let mut message = Element::builder("message", ns::CLIENT).append_all(texts.into_iter().flatten()).build();
    message.set(name!("type"), kind);
    Ok(message)
}

/// A message as `owner` has sent or received it. In a private message of a room, the other party stays an occupant.
fn user_message(row: &Row, owner: &str) -> Outcome<Element> {
    let mut message = stored_message(row, "chat")?;
    let sender = row.text("fromjid")?;
    let receiver = row.text("tojid")?;
    let mut from = full(sender, row.optional("fromjidresource"));
    let mut to = full(receiver, row.optional("tojidresource"));
    if row.optional("receiver").is_some() {
        // The columns of the receiver have the room and the nickname of the sender.
        (from, to) = if sender == owner { (from, receiver.to_owned()) } else { (to, owner.to_owned()) };
    }
    let stored = |name| message.attr(name).map(str::to_owned);
    let (from, to) = match sender == owner {
        true => (from, stored("to").unwrap_or(to)),
        false => (stored("from").unwrap_or(from), to),
    };
    message.set(name!("from"), from);
    message.set(name!("to"), to);
    Ok(message)
}
