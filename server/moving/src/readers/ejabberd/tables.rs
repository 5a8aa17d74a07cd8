//! ejabberd's SQL database. In the "new" schema, rows name their domain in `server_host`. In the default one, each domain has a database.
//!
//! The first pass lists the names in each table. The second finds each owner's rows by ejabberd's own indexes,
//! so the database sorts nothing large.

use std::collections::BTreeMap;

use althing_proto::foreign::erlang::{self, Term};
use althing_proto::foreign::records::RawRecord;
use althing_proto::ns;
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::name;

use super::uploads::UploadFolder;
use super::{RosterRow, SERVICE_NODES, Subscribers, TEMPORARY_ARCHIVES};
use crate::model::{Coverage, OpenError, Position, Record, Setting, Sink, Source, Stopped};
use crate::readers::elements::{self, EncodedKeys, into_client};
use crate::readers::index::{Entry, Index, Spelling, normal_address};
use crate::readers::output::{Outcome, Output};
use crate::readers::sql::{Database, Row};
use crate::readers::{Options, unknown};

/// The tables with a column `username`. With LDAP, a user has no row in `users`.
const USER_TABLES: &[&str] = &[
    "users",
    "rosterusers",
    "vcard",
    "private_storage",
    "privacy_list",
    "spool",
    "archive_prefs",
    "archive",
];
/// The tables with that column whose rows only add to those of other tables.
const DETAIL_TABLES: &[&str] = &["rostergroups", "privacy_default_list"];
/// The tables that every version has.
const REQUIRED_TABLES: &[&str] =
    &["users", "rosterusers", "rostergroups", "spool", "vcard", "private_storage"];
/// The other imported tables, by module. An old version can lack a module, but not a part of one.
const MODULE_TABLES: &[&[&str]] = &[
    &["archive"],
    &["archive_prefs"],
    &["muc_room"],
    &["privacy_list", "privacy_list_data", "privacy_default_list"],
    &["pubsub_node", "pubsub_node_option", "pubsub_state", "pubsub_item"],
    &["sr_group", "sr_user"],
];
/// The subscribers of rooms (MucSub). Older versions have them in the options of each room.
const SUBSCRIBERS: &str = "muc_room_subscribers";
/// Tables without data of users, under their names in SQL.
const UNNEEDED_TABLES: &[&str] = &[
    "bosh",
    "caps_features",
    "last",
    "motd",
    "muc_online_room",
    "muc_online_users",
    "proxy65",
    "pubsub_node_owner",
    "push_session",
    "roster_version",
    "route",
    "schema_version",
    "sm",
    "vcard_search",
];
/// The first byte of XML that `compress_xml` has encoded.
const COMPRESSED: char = '\u{1}';

pub(in crate::readers) struct Tables {
    database: Database,
    /// The domain of all rows, unless they name theirs.
    domain: Option<String>,
    uploads: UploadFolder,
}

/// The entries of `owner` for one table: one for each spelling that occurs there.
fn entries_in<'a>(owner: &'a [Entry], table: &'a str) -> impl Iterator<Item = &'a Entry> {
    owner.iter().filter(move |entry| entry.part == table)
}

impl Tables {
    pub(in crate::readers) fn new(database: Database, options: &Options) -> Result<Self, OpenError> {
        database.require_tables("ejabberd", REQUIRED_TABLES)?;
        for tables in
            MODULE_TABLES.iter().filter(|tables| tables.iter().any(|table| database.has_table(table)))
        {
            database.require_tables("ejabberd", tables)?;
        }
        let no_domain =
            || unknown(database.name(), "does not name the domain of its accounts. Specify it with --domain");
        let domain = match database.has_column("users", "server_host") {
            true => None,
            false => Some(options.domain.clone().ok_or_else(no_domain)?),
        };
        Ok(Tables { database, domain, uploads: UploadFolder::open(options)? })
    }

    /// The first table of each module that the database lacks.
    fn missing_tables(&self) -> Vec<&'static str> {
        MODULE_TABLES.iter().map(|tables| tables[0]).filter(|table| !self.database.has_table(table)).collect()
    }
}

impl Source for Tables {
    fn description(&self) -> String {
        "ejabberd's SQL database".to_owned()
    }

    fn coverage(&self) -> Coverage {
        // The tables may also have been left out of a dump.
        let has_whole_accounts = self.missing_tables().is_empty();
        Coverage { has_whole_accounts, has_upload_folder: true, ..Coverage::of_database("ejabberd sql") }
    }

    fn read(&mut self, sink: &mut dyn Sink) -> Result<(), Stopped> {
        if let missing @ [_, ..] = self.missing_tables().as_slice() {
            sink.warn(&format!(
                "the database lacks these tables, as old versions do: {}. Contacts and other data that it no \
                 longer has are not removed by a repeated import",
                missing.join(", ")
            ));
        }
        let mut out = Output::new(sink, self.database.name());
        let reader = Reader { database: &self.database, domain: self.domain.as_deref() };
        let outcome = reader.read_all(&mut self.uploads, &mut out);
        out.settle(outcome)
    }
}

struct Reader<'a> {
    database: &'a Database,
    domain: Option<&'a str>,
}

impl Reader<'_> {
    fn read_all(&self, uploads: &mut UploadFolder, out: &mut Output<'_>) -> Outcome {
        let mut users = Index::new()?;
        let mut rooms = Index::new()?;
        self.list_owners(&mut users, &mut rooms, out)?;

        let total = users.length() + rooms.length();
        let mut done = 0;
        let mut nodes = 0;
        users.visit_owners(out, |out, first, user| {
            done += user.len() as u64;
            out.progress(done, total);
            if user.iter().any(|entry| USER_TABLES.contains(&entry.part.as_str())) {
                out.origin.position = Position::Table("users");
                out.put(Record::User { name: first.owner.clone(), host: first.host.clone() })?;
                user.iter().for_each(|entry| uploads.add_user(entry));
                nodes += self.read_user(user, out)?;
            }
            Ok(())
        })?;
        rooms.visit_owners(out, |out, _, room| {
            done += room.len() as u64;
            out.progress(done, total);
            self.read_room(room, out)
        })?;

        let mut visible = super::VisibleGroups::default();
        self.database.each_row(out, "sr_group", "SELECT * FROM sr_group", &[], |_, row| {
            // The second pass reports unreadable rows.
            if let (Ok(host), Ok(options)) = (self.host(row), term(row, "opts")) {
                visible.note(host, &options);
            }
            Ok(())
        })?;
        self.database.each_row(
            out,
            "sr_group",
            "SELECT * FROM sr_group ORDER BY 1, 2",
            &[],
            |out, row| self.read_group(row, &visible, out),
        )?;

        self.report_rest(nodes, out)?;
        uploads.read(out)
    }

    /// Adds an entry for each name in each table.
    fn list_owners(&self, users: &mut Index, rooms: &mut Index, out: &mut Output<'_>) -> Outcome {
        let server_host = if self.domain.is_some() { "" } else { "server_host, " };
        for &table in USER_TABLES.iter().chain(DETAIL_TABLES) {
            let query = format!("SELECT DISTINCT {server_host}username FROM {table}");
            self.database.each_row(out, table, &query, &[], |_, row| {
                let name = row.text("username")?;
                let host = self.host(row)?;
                // The name of a room's archive is its whole address.
                let (index, entry) = match name.split_once('@') {
                    Some((room, service)) if table != "users" && !service.is_empty() => {
                        (&mut *rooms, Entry::of_owner(room, service, table))
                    }
                    _ if host.is_empty() => return Err("the column server_host is empty".into()),
                    _ => (&mut *users, Entry::of_owner(name, host, table)),
                };
                index.add(&Entry { defines_owner: table == "users", server_host: host.to_owned(), ..entry })
            })?;
        }

        self.database.each_row(
            out,
            "pubsub_node",
            "SELECT DISTINCT host FROM pubsub_node",
            &[],
            |_, row| {
                let user = row.optional("host").and_then(|address| address.split_once('@'));
                user.map_or(Ok(()), |(name, host)| users.add(&Entry::of_owner(name, host, "pubsub_node")))
            },
        )?;

        let query = format!("SELECT {server_host}name, host FROM muc_room");
        self.database.each_row(out, "muc_room", &query, &[], |_, row| {
            let host = row.optional("host").ok_or("the room has no host")?;
            let entry = Entry::of_owner(row.text("name")?, host, "muc_room");
            rooms.add(&Entry { defines_owner: true, server_host: self.host(row)?.to_owned(), ..entry })
        })
    }

    /// Reports the rows that belong to no imported owner. `nodes` is the number of PEP nodes that were read.
    fn report_rest(&self, nodes: u64, out: &mut Output<'_>) -> Outcome {
        out.origin.position = Position::Table("pubsub_node");
        let personal = match self.database.has_table("pubsub_node") {
            true => self.database.count("SELECT count(*) FROM pubsub_node WHERE host LIKE '%@%'", &[])?,
            false => 0,
        };
        out.skip_many(
            personal.saturating_sub(nodes),
            "PEP nodes of users without any other data are not imported",
        )?;
        out.skip_many(self.database.count_table("pubsub_node")? - personal, SERVICE_NODES)?;

        for table in UNNEEDED_TABLES.iter().filter(|table| self.database.has_table(table)) {
            out.origin.position = Position::Table(table);
            out.omit_many(self.database.count_table(table)?, super::unneeded(table))?;
        }
        if self.database.has_table(SUBSCRIBERS) && self.database.has_table("muc_room") {
            let query = format!(
                "SELECT count(*) FROM {SUBSCRIBERS} s WHERE NOT EXISTS \
                 (SELECT 1 FROM muc_room r WHERE r.name = s.room AND r.host = s.host)"
            );
            out.origin.position = Position::Table(SUBSCRIBERS);
            out.omit_many(self.database.count(&query, &[])?, "subscribers of deleted rooms are not needed")?;
        }

        let known = [&[REQUIRED_TABLES, UNNEEDED_TABLES, &[SUBSCRIBERS]], MODULE_TABLES].concat();
        self.database.skip_other_tables(out, |table| known.iter().any(|tables| tables.contains(&table)))
    }

    fn host<'a>(&'a self, row: &'a Row) -> Outcome<&'a str> {
        self.domain.map_or_else(|| row.text("server_host"), Ok)
    }

    /// Replaces `{host}` in a query by the condition for the domain, and adds the domain to the values.
    fn within<'a>(&self, host: &'a str, query: &str, values: &[&'a str]) -> (String, Vec<&'a str>) {
        match self.domain {
            Some(_) => (query.replace("{host}", ""), values.to_vec()),
            None => {
                let condition = format!("AND server_host = ${}", values.len() + 1);
                (query.replace("{host}", &condition), [values, &[host]].concat())
            }
        }
    }

    /// Reads the rows of a query whose `$1` is the name of the user, as `table` spells it.
    fn each_row(
        &self,
        out: &mut Output<'_>,
        user: &[Entry],
        (table, query): (&'static str, &str),
        mut read: impl FnMut(&mut Output<'_>, &Row) -> Outcome,
    ) -> Outcome {
        for entry in entries_in(user, table) {
            let (query, values) = self.within(&entry.server_host, query, &[entry.spelling.name.as_str()]);
            self.database.each_row(out, table, &query, &values, &mut read)?;
        }
        Ok(())
    }

    /// Returns the number of the user's PEP nodes.
    fn read_user(&self, user: &[Entry], out: &mut Output<'_>) -> Outcome<u64> {
        self.each_row(out, user, ("users", "SELECT * FROM users WHERE username = $1 {host}"), |out, row| {
            let created = row.optional("created_at").map(|time| format!("{}Z", time.replace(' ', "T")));
            out.put_all(created.and_then(|time| Timestamp::from_xep0082(&time)).map(Record::Created))?;
            out.put_all(password(row)?)
        })?;

        self.read_roster(user, out)?;
        self.each_row(
            out,
            user,
            ("vcard", "SELECT vcard FROM vcard WHERE username = $1 {host}"),
            |out, row| out.put(Record::Vcard(row.element("vcard")?)),
        )?;
        let private = "SELECT data FROM private_storage WHERE username = $1 {host}";
        self.each_row(out, user, ("private_storage", private), |out, row| {
            out.put(Record::Private(row.element("data")?))
        })?;
        self.read_privacy(user, out)?;

        let mut nodes = 0;
        for entry in entries_in(user, "pubsub_node") {
            nodes += self.read_nodes(&entry.spelling.address(), out)?;
        }

        let waiting = "SELECT seq AS id, xml FROM spool WHERE username = $1 {host} ORDER BY seq";
        self.each_row(out, user, ("spool", waiting), |out, row| {
            out.put(Record::Waiting { stamp: None, message: into_client(row.element("xml")?, &[]) })
        })?;
        let preferences = "SELECT * FROM archive_prefs WHERE username = $1 {host}";
        self.each_row(out, user, ("archive_prefs", preferences), |out, row| {
            let list = |column| super::addresses(&term(row, column)?);
            out.put(elements::archive_preferences(row.text("def")?, &list("always")?, &list("never")?))
        })?;
        self.read_archive(user, false, out)?;
        Ok(nodes)
    }

    fn read_roster(&self, user: &[Entry], out: &mut Output<'_>) -> Outcome {
        let mut groups = BTreeMap::<String, Vec<String>>::new();
        let query = "SELECT jid, grp FROM rostergroups WHERE username = $1 {host} ORDER BY grp";
        self.each_row(out, user, ("rostergroups", query), |_, row| {
            groups.entry(normal_address(row.text("jid")?)).or_default().push(row.text("grp")?.to_owned());
            Ok(())
        })?;

        self.each_row(
            out,
            user,
            ("rosterusers", "SELECT * FROM rosterusers WHERE username = $1 {host} ORDER BY jid"),
            |out, row| {
                let jid = row.text("jid")?;
                let subscriptions = [("B", "both"), ("T", "to"), ("F", "from"), ("N", "none"), ("", "none")];
                let asks = [
                    ("S", "subscribe"),
                    ("U", "unsubscribe"),
                    ("B", "both"),
                    ("O", "out"),
                    ("I", "in"),
                    ("N", "none"),
                    ("", "none"),
                ];
                let contact = RosterRow {
                    jid,
                    name: row.optional("nick").unwrap_or_default(),
                    subscription: word(row, "subscription", &subscriptions)?,
                    ask: word(row, "ask", &asks)?,
                    is_approved: row.flag("approved"),
                    groups: groups
                        .get(&normal_address(jid))
                        .into_iter()
                        .flatten()
                        .map(String::as_str)
                        .collect(),
                    request: row.optional("askmessage"),
                };
                contact.put(out)
            },
        )
    }

    fn read_privacy(&self, user: &[Entry], out: &mut Output<'_>) -> Outcome {
        let mut lists = BTreeMap::<String, Vec<Element>>::new();
        let query = "SELECT * FROM privacy_list JOIN privacy_list_data USING (id) WHERE username = $1 {host} \
                     ORDER BY ord, value";
        self.each_row(out, user, ("privacy_list", query), |_, row| {
            lists.entry(row.text("name")?.to_owned()).or_default().push(privacy_item(row)?);
            Ok(())
        })?;
        if lists.is_empty() {
            return Ok(());
        }
        out.put_all(lists.into_iter().map(|(name, items)| elements::privacy_list(&name, items)))?;
        let query = "SELECT name FROM privacy_default_list WHERE username = $1 {host}";
        self.each_row(out, user, ("privacy_default_list", query), |out, row| {
            out.put(Record::DefaultPrivacyList(row.text("name")?.to_owned()))
        })
    }

    /// Returns the number of the nodes. Their `host` is the address of the user.
    fn read_nodes(&self, user: &str, out: &mut Output<'_>) -> Outcome<u64> {
        let mut nodes = BTreeMap::<String, Vec<Setting>>::new();
        let query = "SELECT node, name, val FROM pubsub_node LEFT JOIN pubsub_node_option USING (nodeid) WHERE host = $1";
        self.database.each_row(out, "pubsub_node_option", query, &[user], |_, row| {
            let config = nodes.entry(row.text("node")?.to_owned()).or_default();
            let Some(name) = row.optional("name").filter(|name| super::NODE_OPTIONS.contains(name)) else {
                return Ok(());
            };
            // The default could show the node to more users than its owner has chosen.
            let value = term(row, "val").inspect_err(|_| {
                let hidden = elements::setting("pubsub#access_model".to_owned(), ["whitelist"]);
                config.extend((name == "access_model").then_some(hidden));
            })?;
            config.extend(super::node_setting(&Term::Tuple(vec![Term::Atom(name.to_owned()), value])));
            Ok(())
        })?;

        let count = nodes.len() as u64;
        if count == 0 {
            return Ok(0);
        }
        out.put_all(nodes.into_iter().map(|(node, config)| Record::Node { node, config }))?;

        let query = "SELECT stateid AS id, node, jid, affiliation, subscriptions \
                     FROM pubsub_node JOIN pubsub_state USING (nodeid) WHERE host = $1";
        self.database.each_row(out, "pubsub_state", query, &[user], read_node_state)?;

        let query = "SELECT node, itemid, publisher, modification, payload \
                     FROM pubsub_node JOIN pubsub_item USING (nodeid) WHERE host = $1 ORDER BY modification, itemid";
        self.database.each_row(out, "pubsub_item", query, &[user], |out, row| {
            if row.optional("payload").is_none() {
                return out.skip(super::EMPTY_ITEMS);
            }
            // `MEGASECONDS:SECONDS:MICROSECONDS`
            let parts = row
                .text("modification")?
                .split(':')
                .map(|part| part.parse().map_or(Term::Other, Term::Integer));
            out.put(Record::Item {
                node: row.text("node")?.to_owned(),
                id: row.text("itemid")?.to_owned(),
                published: super::time(&Term::Tuple(parts.collect())),
                publisher: row.optional("publisher").map(str::to_owned),
                payload: row.element("payload")?,
            })
        })?;
        Ok(count)
    }

    fn read_archive(&self, owner: &[Entry], is_room: bool, out: &mut Output<'_>) -> Outcome {
        let start =
            out.archive_start().as_millis().saturating_mul(1_000).min(i64::MAX.cast_unsigned()).to_string();
        entries_in(owner, "archive").try_for_each(|entry| self.read_messages(entry, is_room, &start, out))
    }

    /// The id that clients know is the time in microseconds.
    fn read_messages(&self, owner: &Entry, is_room: bool, start: &str, out: &mut Output<'_>) -> Outcome {
        let name = if is_room { owner.spelling.address() } else { owner.spelling.name.clone() };
        let query = format!(
            "SELECT id, timestamp, bare_peer, {} AS nick, xml FROM archive \
             WHERE username = $1 AND timestamp >= $2 {{host}} ORDER BY timestamp, id",
            self.database.column_or_null("archive", "nick", "text")
        );
        let (query, values) = self.within(&owner.server_host, &query, &[name.as_str(), start]);

        let mut previous = None;
        self.database.each_row(out, "archive", &query, &values, |out, row| {
            let micros = row.integer("timestamp")?;
            // Converters from other servers give messages of one second the same time.
            let id = match previous.replace(micros) == Some(micros) {
                true => format!("{micros}-{}", row.text("id")?),
                false => micros.to_string(),
            };

            if row.text("xml")?.starts_with(COMPRESSED) {
                return out.skip("messages that ejabberd has stored with `compress_xml` are not imported");
            }
            let mut message = into_client(row.element("xml")?, &[]);
            let mut author = None;
            if is_room {
                super::set_occupant(&mut message, &name, row.optional("nick").unwrap_or_default());
                author = row.optional("bare_peer").map(str::to_owned);
            }
            let stamp = Timestamp::from_millis(micros.unsigned_abs() / 1_000);
            out.put(Record::Archived { id: Some(id), stamp, author, message })
        })
    }

    fn read_room(&self, room: &[Entry], out: &mut Output<'_>) -> Outcome {
        let Some(entry) = entries_in(room, "muc_room").next() else { return self.skip_archive(room, out) };
        let Spelling { name, host } = &entry.spelling;
        let query = "SELECT opts FROM muc_room WHERE name = $1 AND host = $2 {host}";
        let (query, values) = self.within(&entry.server_host, query, &[name.as_str(), host.as_str()]);
        self.database.each_row(out, "muc_room", &query, &values, |out, row| {
            let named = |problem| format!("the room {:?}: {problem}", entry.spelling.address());
            let options = parse(row.text("opts")?).map_err(named)?;
            let mut subscribers = Subscribers::new();
            let nodes = self.database.column_or_null(SUBSCRIBERS, "nodes", "text");
            let query = format!("SELECT jid, nick, {nodes} FROM {SUBSCRIBERS} WHERE room = $1 AND host = $2");
            self.database.each_row(out, SUBSCRIBERS, &query, &[name, host], |_, row| {
                let nodes = parse(row.optional("nodes").unwrap_or("[]")).map_err(named)?;
                super::add_subscriber(&mut subscribers, row.text("jid")?, row.optional("nick"), &nodes);
                Ok(())
            })?;
            match super::read_room(name, host, &options, subscribers, out)? {
                true => self.read_archive(room, true, out),
                false => self.skip_archive(room, out),
            }
        })
    }

    fn skip_archive(&self, room: &[Entry], out: &mut Output<'_>) -> Outcome {
        for entry in entries_in(room, "archive") {
            let query = "SELECT count(*) FROM archive WHERE username = $1 {host}";
            let name = entry.spelling.address();
            let (query, values) = self.within(&entry.server_host, query, &[name.as_str()]);
            out.origin.position = Position::Table("archive");
            out.skip_many(self.database.count(&query, &values)?, TEMPORARY_ARCHIVES)?;
        }
        Ok(())
    }

    fn read_group(&self, row: &Row, visible: &super::VisibleGroups, out: &mut Output<'_>) -> Outcome {
        let id = row.text("name")?;
        let host = self.host(row)?;
        let options = term(row, "opts")?;
        let Some(name) = visible.group_name(id, host, &options, true, out)? else { return Ok(()) };
        let (query, values) = match super::is_true(options.get("all_users")) {
            true => self.within(host, "SELECT DISTINCT username FROM users WHERE username <> '' {host}", &[]),
            false => self.within(host, "SELECT jid FROM sr_user WHERE grp = $1 {host}", &[id]),
        };
        let mut members = Vec::new();
        self.database.each_row(out, "sr_user", &query, &values, |_, row| {
            members.push(match row.optional("username") {
                Some(name) => format!("{name}@{host}"),
                None => row.text("jid")?.to_owned(),
            });
            Ok(())
        })?;
        if members.is_empty() && super::is_true(options.get("all_users")) {
            return out.skip("a shared roster group of all users is only imported with their passwords");
        }
        visible.put(id, host, name, members, out)
    }
}

/// A term as `io_lib:print` writes it.
fn parse(text: &str) -> Result<Term, String> {
    let record = RawRecord {
        line: 1,
        offset: 0,
        bytes: format!("{} .", text.trim_end().trim_end_matches('.')).into_bytes(),
    };
    erlang::parse(&record).map_err(|damage| damage.problem)?.ok_or_else(|| "expected a term".to_owned())
}

fn term(row: &Row, column: &str) -> Outcome<Term> {
    Ok(parse(row.text(column)?).map_err(|problem| format!("the column {column}: {problem}"))?)
}

/// The word for the letter in a column.
fn word(row: &Row, column: &str, words: &[(&str, &'static str)]) -> Outcome<&'static str> {
    let letter = row.optional(column).unwrap_or_default().trim();
    let found = words.iter().find(|(known, _)| *known == letter).map(|(_, word)| *word);
    Ok(found.ok_or_else(|| format!("the column {column} has an unknown value"))?)
}

/// With a salt, the column `password` has the stored key. Since ejabberd 25.03, `type` names the hash function instead of a prefix.
fn password(row: &Row) -> Outcome<Vec<Record>> {
    let password = row.optional("password").unwrap_or_default();
    let Some(salt) = row.optional("salt") else { return Ok(super::plain_password(password)) };
    let (hash, stored_key) = match row.optional("type") {
        Some("3") => ("sha256", password),
        Some("4") => ("sha512", password),
        _ => password.split_once(':').unwrap_or(("sha", password)),
    };
    let keys = EncodedKeys {
        hash: elements::erlang_hash(hash)?,
        iterations: u32::try_from(row.integer("iterationcount")?).ok(),
        salt,
        stored_key,
        server_key: row.text("serverkey")?,
    };
    Ok(vec![keys.to_record()?])
}

fn privacy_item(row: &Row) -> Outcome<Element> {
    let stanzas = [
        ("iq", "match_iq"),
        ("message", "match_message"),
        ("presence-in", "match_presence_in"),
        ("presence-out", "match_presence_out"),
    ];
    let stanzas = stanzas.into_iter().filter(|(_, column)| row.flag(column) && !row.flag("match_all"));
    let mut item = Element::builder("item", ns::PRIVACY)
        .set(name!("action"), word(row, "action", &[("a", "allow"), ("d", "deny")])?)
        .set(name!("order"), row.integer("ord")?.to_string())
        .append_all(stanzas.map(|(name, _)| Element::bare(name, ns::PRIVACY)))
        .build();
    let kind = word(row, "t", &[("n", ""), ("j", "jid"), ("g", "group"), ("s", "subscription")])?;
    if !kind.is_empty() {
        item.set(name!("type"), kind);
        item.set(name!("value"), row.text("value")?);
    }
    Ok(item)
}

/// The subscriptions of an address are `STATE:ID,STATE:ID`.
fn read_node_state(out: &mut Output<'_>, row: &Row) -> Outcome {
    let node = row.text("node")?.to_owned();
    let jid = row.text("jid")?.to_owned();
    let affiliations = [
        ("o", "owner"),
        ("p", "publisher"),
        ("u", "publish-only"),
        ("m", "member"),
        ("c", "outcast"),
        ("n", "none"),
        ("", "none"),
    ];
    let affiliation = word(row, "affiliation", &affiliations)?.to_owned();
    out.put(Record::NodeAffiliation { node: node.clone(), jid: jid.clone(), affiliation })?;
    let state = match row.optional("subscriptions").and_then(|list| list.split(':').next()) {
        Some("s") => "subscribed",
        Some("p") => "pending",
        Some("u") => "unconfigured",
        _ => "none",
    };
    out.put(Record::NodeSubscription { node, jid, state: state.to_owned() })
}
