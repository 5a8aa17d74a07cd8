//! The file of `ejabberdctl dump`: the rows of ejabberd's Mnesia tables, one table after another.
//!
//! The first pass puts the place of each row into an index, and the second reads the rows by their owners. The SQL database has many
//! of the same terms, so its reader uses the functions for them.

mod tables;
mod uploads;

use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::File;
use std::io::{BufReader, Seek, SeekFrom};
use std::path::{Path, PathBuf};

use althing_proto::foreign::erlang::{self, Term};
use althing_proto::foreign::records::{RawRecord, Records};
use althing_proto::ns;
use althing_proto::room_options::{self, Translation};
use althing_proto::sasl::Secret;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name, own};

pub(super) use self::tables::Tables;
use self::uploads::UploadFolder;
use super::Options;
use super::elements::{self, Contact, EncodedKeys, RoomConfig, into_client, text_element};
use super::index::{Entry, Index, normal_address, normal_host};
use super::output::{Outcome, Output};
use crate::model::{Coverage, OpenError, Position, Record, RoomSubscription, Setting, Sink, Source, Stopped};

/// The tables that are imported.
const TABLES: &[&str] = &[
    "archive_msg",
    "archive_prefs",
    "muc_room",
    "offline_msg",
    "passwd",
    "privacy",
    "private_storage",
    "pubsub_item",
    "pubsub_node",
    "pubsub_state",
    "roster",
    "sr_group",
    "sr_user",
    "vcard",
];
/// Tables without data of users.
const UNNEEDED_TABLES: &[&str] = &[
    "caps_features",
    "last_activity",
    "motd",
    "motd_users",
    "push_session",
    "pubsub_index",
    "pubsub_orphan",
    "roster_version",
    "vcard_search",
];
const SERVICE_NODES: &str = "nodes of the publish-subscribe service are not imported";
const EMPTY_ITEMS: &str = "PEP items without a payload are not imported";
const TEMPORARY_ARCHIVES: &str = "archives of rooms without a persistent configuration are not imported";
const CLOSED_ROOM: &str = "the room has subscribers, and is imported as members-only, because ejabberd can store a private \
    room as open and without its password. If it was open, run `althing room set ROOM membersonly=false`";
/// The host of shared roster groups in the index, so that they come after all users.
const LAST_HOST: &str = "\u{10FFFF}";
/// The options of a PEP node that XEP-0060 §16.4.4 has under the same name. The others describe ejabberd, as does
/// `max_payload_size`, which it copies to every node.
const NODE_OPTIONS: &[&str] = &[
    "access_model",
    "deliver_notifications",
    "deliver_payloads",
    "description",
    "item_expire",
    "itemreply",
    "language",
    "max_items",
    "notification_type",
    "notify_config",
    "notify_delete",
    "notify_retract",
    "notify_sub",
    "persist_items",
    "presence_based_delivery",
    "publish_model",
    "purge_offline",
    "roster_groups_allowed",
    "send_last_published_item",
    "subscribe",
    "title",
    "type",
];

/// Why a table without data of users is not imported.
fn unneeded(table: &str) -> &'static str {
    match table {
        "last" | "last_activity" => "last login times are not imported",
        "motd" | "motd_users" => "the message of the day is not imported",
        "push_session" => "push registrations are not imported: clients renew them at their next login",
        _ => "ejabberd's indexes and caches are not needed",
    }
}

pub(super) struct Dump {
    path: PathBuf,
    uploads: UploadFolder,
}

impl Dump {
    pub(super) fn new(path: &Path, options: &Options) -> Result<Self, OpenError> {
        Ok(Dump { path: path.to_owned(), uploads: UploadFolder::open(options)? })
    }

    fn read_all(&mut self, out: &mut Output<'_>) -> Outcome {
        let mut file = BufReader::new(File::open(&self.path)?);
        let bytes = file.get_ref().metadata()?.len();
        let mut records = Records::new(&mut file, erlang::ROW_START, 1);
        let columns = Columns::new(
            &erlang::parse(&records.next().ok_or("the file is empty")??)?.unwrap_or(Term::Other),
        );

        let mut index = Index::new()?;
        let mut has_accounts = false;
        let mut visible = VisibleGroups::default();
        out.each(records, |out, record| {
            let record = record?;
            out.origin.position = Position::Line(record.line);
            out.progress(record.offset, 2 * bytes);
            has_accounts |= record.bytes.starts_with(b"{passwd,");
            list(&record, &columns, &mut index, &mut visible, out)
        })?;
        if !has_accounts {
            out.warn("the dump has no accounts. If ejabberd keeps data in SQL, import that database too")?;
        }

        let mut reader = Reader { file, columns, index: &index, visible, done: 0, owner: Owner::None };
        let mut previous = Entry::default();
        index.visit(out, |out, entry| {
            if !entry.has_owner_of(&previous) {
                reader.owner = Owner::None;
            }
            if entry.spelling != previous.spelling {
                self.uploads.add_user(&entry);
            }
            let outcome = reader.load(&entry, out).and_then(|row| reader.read_row(&entry, &row, out));
            out.progress(bytes + reader.done, 2 * bytes);
            previous = entry;
            Ok(out.settle(outcome)?)
        })?;

        self.uploads.read(out)
    }
}

impl Source for Dump {
    fn description(&self) -> String {
        "a dump of ejabberd".to_owned()
    }

    fn coverage(&self) -> Coverage {
        Coverage { has_upload_folder: true, ..Coverage::of_database("ejabberd dump") }
    }

    fn read(&mut self, sink: &mut dyn Sink) -> Result<(), Stopped> {
        let mut out = Output::new(sink, &self.path);
        let outcome = self.read_all(&mut out);
        out.settle(outcome)
    }
}

/// The names of the columns of each table, from the first record. They differ between versions.
struct Columns(HashMap<String, Vec<Term>>);

impl Columns {
    fn new(header: &Term) -> Self {
        let tables = header.at(1).parts().iter().filter_map(|table| {
            Some((table.at(0).atom()?.to_owned(), table.at(1).get("attributes").parts().to_vec()))
        });
        Columns(tables.collect())
    }

    /// Parses a row into a list of pairs, with the name of its table under `table`.
    fn parse(&self, record: &RawRecord) -> Outcome<Term> {
        let Some(Term::Tuple(values)) = erlang::parse(record)? else { return Err("expected a row".into()) };
        let names = values.first().and_then(Term::atom).and_then(|table| self.0.get(table));
        let names = names
            .filter(|names| names.len() + 1 == values.len())
            .ok_or("the row does not match its table")?;
        let names = [Term::Atom("table".to_owned())].into_iter().chain(names.iter().cloned());
        Ok(Term::List(names.zip(values).map(|(name, value)| Term::Tuple(vec![name, value])).collect()))
    }
}

fn text(term: &Term) -> Outcome<&str> {
    Ok(term.text().ok_or("expected a UTF-8 string")?)
}

fn atom(term: &Term) -> Outcome<&str> {
    Ok(term.atom().ok_or("expected an atom")?)
}

fn is_true(term: &Term) -> bool {
    term.atom() == Some("true")
}

/// `{User, Server}`, `{User, Server, Resource}` or `{jid, User, Server, Resource, ..}` as text.
fn address(term: &Term) -> Outcome<String> {
    let first = usize::from(term.at(0).atom() == Some("jid"));
    let user = text(term.at(first))?;
    let server = text(term.at(first + 1))?;
    let resource = term.at(first + 2).text();
    let bare = if user.is_empty() { server.to_owned() } else { format!("{user}@{server}") };
    Ok(resource
        .filter(|resource| !resource.is_empty())
        .map(|resource| format!("{bare}/{resource}"))
        .unwrap_or(bare))
}

fn addresses(list: &Term) -> Outcome<Vec<String>> {
    list.parts().iter().map(address).collect()
}

/// `{Megaseconds, Seconds, Microseconds}` in microseconds.
fn microseconds(term: &Term) -> Option<i64> {
    term.parts().iter().try_fold(0_i64, |sum, part| sum.checked_mul(1_000_000)?.checked_add(part.integer()?))
}

fn time(term: &Term) -> Option<Timestamp> {
    if term.parts().len() != 3 {
        return None;
    }
    let micros = microseconds(term)?;
    Some(Timestamp::from_millis(u64::try_from(micros).ok()? / 1_000))
}

/// The owner in the index of the rows that belong to the node with this number.
fn node_key(number: &Term) -> Outcome<String> {
    Ok(format!("node {}", number.integer().ok_or("the number of a node is missing")?))
}

/// The same for the group `{Name, Host}`.
fn group_key(group: &Term) -> Outcome<String> {
    Ok(format!("group {} {}", normal_host(text(group.at(1))?), text(group.at(0))?))
}

/// Adds a row to the index.
fn list(
    record: &RawRecord,
    columns: &Columns,
    index: &mut Index,
    visible: &mut VisibleGroups,
    out: &mut Output<'_>,
) -> Outcome {
    // Other tables can have terms that the parser does not know.
    let name =
        record.bytes.get(1..).unwrap_or_default().split(|byte| *byte == b',').next().unwrap_or_default();
    let table = std::str::from_utf8(name).ok().filter(|table| columns.0.contains_key(*table));
    let table = table.ok_or("the row does not begin with the name of a table")?;
    if UNNEEDED_TABLES.contains(&table) {
        return out.omit(unneeded(table));
    } else if !TABLES.contains(&table) {
        return out.skip(&format!("the table `{}` is not imported", table.escape_debug()));
    }

    let row = columns.parse(record)?;
    // An account and a room come before their other rows.
    let defines_owner = ["passwd", "muc_room"].contains(&table);
    let part = if defines_owner { "" } else { table };
    let of = |us: &Term| Outcome::Ok(Entry::of_owner(text(us.at(0))?, text(us.at(1))?, part));
    let keyed =
        |host: &str, owner| Entry { host: host.to_owned(), owner, part: part.to_owned(), ..Entry::default() };
    let entry = match table {
        "muc_room" => of(row.get("name_host"))?,
        "private_storage" => of(row.get("usns"))?,
        "pubsub_node" if row.get("nodeid").at(0).text().is_some() => {
            return out.skip(SERVICE_NODES);
        }
        "pubsub_node" => of(row.get("nodeid").at(0))?,
        "pubsub_item" => keyed("", node_key(row.get("itemid").at(1))?),
        "pubsub_state" => keyed("", node_key(row.get("stateid").at(1))?),
        "sr_group" => {
            visible.note(text(row.get("group_host").at(1))?, row.get("opts"));
            keyed(LAST_HOST, group_key(row.get("group_host"))?)
        }
        "sr_user" => keyed("", group_key(row.get("group_host"))?),
        _ => of(row.get("us"))?,
    };

    let when = if table == "pubsub_item" { row.get("modification").at(0) } else { row.get("timestamp") };
    let order = microseconds(when).unwrap_or_default();
    index.add(&Entry { order, offset: record.offset, line: record.line, defines_owner, ..entry })
}

/// The owner that the rows so far have begun.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Owner {
    None,
    User,
    Room,
}

struct Reader<'a> {
    file: BufReader<File>,
    columns: Columns,
    index: &'a Index,
    visible: VisibleGroups,
    /// The bytes of the rows that were read again.
    done: u64,
    owner: Owner,
}

impl Reader<'_> {
    fn load(&mut self, entry: &Entry, out: &mut Output<'_>) -> Outcome<Term> {
        out.origin.position = Position::Line(entry.line);
        self.file.seek(SeekFrom::Start(entry.offset))?;
        let record = Records::new(&mut self.file, erlang::ROW_START, entry.line).next();
        let record = record.ok_or("the file has changed during the import")??;
        self.done += record.bytes.len() as u64;
        self.columns.parse(&record)
    }

    /// Reads the rows that belong to a node or a group.
    fn read_attached(
        &mut self,
        key: &str,
        out: &mut Output<'_>,
        mut read: impl FnMut(&Term, &mut Output<'_>) -> Outcome,
    ) -> Outcome {
        let index = self.index;
        let position = out.origin.position;
        index.visit_attached(key, |entry| {
            let outcome = self.load(&entry, out).and_then(|row| read(&row, out));
            Ok(out.settle(outcome)?)
        })?;
        out.origin.position = position;
        Ok(())
    }

    fn read_row(&mut self, entry: &Entry, row: &Term, out: &mut Output<'_>) -> Outcome {
        let table = atom(row.get("table"))?;
        match (table, self.owner) {
            ("sr_group", _) => return self.read_group(row, out),
            ("muc_room", _) => {
                let is_persistent =
                    read_room(&entry.owner, &entry.host, row.get("opts"), Subscribers::new(), out)?;
                self.owner = if is_persistent { Owner::Room } else { Owner::None };
                return Ok(());
            }
            ("archive_msg", Owner::Room) => return out.put(room_message(entry, row)?),
            ("archive_msg", Owner::None) if row.get("type").atom() == Some("groupchat") => {
                return out.skip(TEMPORARY_ARCHIVES);
            }
            (_, Owner::Room) => {
                return out.skip(&format!("rows of rooms in the table `{table}` are not imported"));
            }
            // With LDAP, a user has no row in `passwd`.
            (_, Owner::None) => {
                out.put(Record::User { name: entry.owner.clone(), host: entry.host.clone() })?
            }
            (_, Owner::User) => {}
        }

        self.owner = Owner::User;
        match table {
            "passwd" => out.put_all(password(row.get("password"))?),
            "roster" => read_contact(row, out),
            "vcard" => out.put(Record::Vcard(row.get("vcard").to_element()?)),
            "private_storage" => out.put(Record::Private(row.get("xml").to_element()?)),
            "privacy" => read_privacy(row, out),
            "pubsub_node" => self.read_node(row, out),
            "offline_msg" => {
                let mut message = message(row)?;
                message.set(name!("from"), address(row.get("from"))?);
                message.set(name!("to"), address(row.get("to"))?);
                out.put(Record::Waiting { stamp: time(row.get("timestamp")), message })
            }
            "archive_prefs" => {
                let always = addresses(row.get("always"))?;
                let never = addresses(row.get("never"))?;
                out.put(elements::archive_preferences(atom(row.get("default"))?, &always, &never))
            }
            _ => out.put(archived(row, None, message(row)?)?),
        }
    }

    fn read_node(&mut self, row: &Term, out: &mut Output<'_>) -> Outcome {
        let node = text(row.get("nodeid").at(1))?;
        let config = row.get("options").parts().iter().filter_map(node_setting).collect();
        out.put(Record::Node { node: node.to_owned(), config })?;
        self.read_attached(&node_key(row.get("id"))?, out, |row, out| {
            if row.get("table").atom() == Some("pubsub_state") {
                return read_node_state(node, row, out);
            }
            let payload = row.get("payload").parts().iter().find(|part| part.at(0).atom() == Some("xmlel"));
            let Some(payload) = payload else {
                return out.skip(EMPTY_ITEMS);
            };
            out.put(Record::Item {
                node: node.to_owned(),
                id: text(row.get("itemid").at(0))?.to_owned(),
                published: time(row.get("modification").at(0)),
                publisher: Some(address(row.get("modification").at(1))?),
                payload: payload.to_element()?,
            })
        })
    }

    fn read_group(&mut self, row: &Term, out: &mut Output<'_>) -> Outcome {
        let id = text(row.get("group_host").at(0))?;
        let host = text(row.get("group_host").at(1))?;
        let Some(name) = self.visible.group_name(id, host, row.get("opts"), false, out)? else {
            return Ok(());
        };
        let mut members = Vec::new();
        self.read_attached(&group_key(row.get("group_host"))?, out, |row, _| {
            members.push(address(row.get("us"))?);
            Ok(())
        })?;
        self.visible.put(id, host, name, members, out)
    }
}

/// The subscriptions to a room (MucSub), by normalized bare address.
type Subscribers = BTreeMap<String, RoomSubscription>;

fn add_subscriber(subscribers: &mut Subscribers, jid: &str, nick: Option<&str>, nodes: &Term) {
    let jid = normal_address(jid.split_once('/').map_or(jid, |(bare, _)| bare));
    let subscription = RoomSubscription {
        jid: jid.clone(),
        nick: nick.unwrap_or_default().to_owned(),
        nodes: nodes.parts().iter().filter_map(Term::text).map(str::to_owned).collect(),
        owns_membership: false,
        owns_nick: true,
        is_muted: false,
    };
    subscribers.insert(jid, subscription);
}

/// Begins a room, with all its data but the archive. Returns `false` if it is temporary. `subscribers` are those in their own
/// table, which ejabberd prefers to those in the options.
fn read_room(
    name: &str,
    host: &str,
    options: &Term,
    mut subscribers: Subscribers,
    out: &mut Output<'_>,
) -> Outcome<bool> {
    if subscribers.is_empty() {
        out.each(options.get("subscribers").parts(), |_, subscriber| {
            add_subscriber(
                &mut subscribers,
                &address(subscriber.at(0))?,
                subscriber.at(1).text(),
                subscriber.at(2),
            );
            Ok(())
        })?;
    }
    // ejabberd also stores a temporary room while it sleeps, and keeps it as long as it has subscribers.
    if !is_true(options.get("persistent")) && subscribers.is_empty() {
        return out.omit("temporary rooms are not imported").map(|()| false);
    }

    // While `subscribe_room` adds a subscriber, ejabberd 23.01 lifts the room's restrictions, and can store it like that.
    let Translation { mut fields, problems } = translate_options(options);
    let may_be_private = !subscribers.is_empty() && !is_true(options.get("members_only"));
    if may_be_private {
        fields.insert("membersonly", true.to_string());
    }
    out.put(Record::Room { name: name.to_owned(), host: host.to_owned(), config: room_config(fields).0 })?;
    if may_be_private {
        out.warn_of_owner(CLOSED_ROOM);
    }

    read_mutes(options, &mut subscribers, out)?;
    read_affiliations(options, subscribers, out)?;
    let subject = options.get("subject");
    let author = options.get("subject_author");
    if let Some(subject) = subject.text().or(subject.at(0).at(2).text()).filter(|text| !text.is_empty()) {
        let nick = author.text().or(author.at(0).text()).filter(|nick| !nick.is_empty()).map(str::to_owned);
        out.put(Record::Subject { text: subject.to_owned(), nick, stamp: None })?;
    }
    let hats = Some("hats_users").filter(|option| !options.get(option).parts().is_empty());
    for option in hats.into_iter().chain(problems.iter().map(|problem| problem.option.as_str())) {
        out.skip(&format!("the room option `{option}` is not imported"))?;
    }
    out.each(options.get("vcard").text().filter(|xml| !xml.is_empty()), |out, vcard| {
        out.put(Record::Vcard(own::read(vcard.as_bytes()).map_err(|error| format!("the vCard: {error}"))?))
    })?;
    Ok(true)
}

/// The affiliation in an entry of the option `affiliations`.
fn affiliation_in(pair: &Term) -> Outcome<&str> {
    // Newer versions have a reason beside the affiliation.
    pair.at(1).atom().map_or_else(|| atom(pair.at(1).at(0)), Ok)
}

/// In a moderated room, ejabberd gives a returning occupant their last role.
fn read_mutes(options: &Term, subscribers: &mut Subscribers, out: &mut Output<'_>) -> Outcome {
    if !["moderated", "members_by_default"].iter().all(|option| is_true(options.get(option))) {
        return Ok(());
    }
    let is_muted = |role: &&Term| role.at(1).atom().or(role.at(1).at(0).atom()) == Some("visitor");
    out.each(options.get("roles").parts().iter().filter(is_muted), |out, role| {
        let jid = address(role.at(0))?;
        if let Some(subscription) = subscribers.get_mut(&normal_address(&jid)) {
            subscription.is_muted = true;
        }
        out.put(Record::RoomMute { jid, until: None })
    })
}

/// Subscribers without an affiliation become members, unless their domain is banned or the room is members-only, because
/// ejabberd 23.01 leaves removed members subscribed.
fn read_affiliations(options: &Term, mut subscribers: Subscribers, out: &mut Output<'_>) -> Outcome {
    let mut banned = HashSet::new();
    out.each(options.get("affiliations").parts(), |out, pair| {
        let affiliation = affiliation_in(pair)?.to_owned();
        let jid = address(pair.at(0))?;
        let subscription = match affiliation.as_str() {
            "none" => None,
            "outcast" => {
                subscribers.remove(&normal_address(&jid));
                banned.extend((!jid.contains('@')).then(|| normal_host(&jid)));
                None
            }
            _ => subscribers.remove(&normal_address(&jid)),
        };
        let nick = subscription.as_ref().map(|subscription| subscription.nick.clone());
        out.put(Record::RoomAffiliation { jid, affiliation, nick })?;
        subscription.map_or(Ok(()), |subscription| out.subscribe(subscription))
    })?;

    out.each(subscribers, |out, (jid, subscription)| {
        if jid.split_once('@').is_some_and(|(_, host)| banned.contains(host)) {
            return out.omit("subscribers from a banned domain do not become members of the room");
        }
        if is_true(options.get("members_only")) {
            return out
                .skip("subscribers of a members-only room who have no affiliation do not become members");
        }
        out.subscribe(subscription)
    })
}

/// The groups that a group of all users displays, by host.
#[derive(Default)]
struct VisibleGroups(HashMap<String, HashSet<String>>);

impl VisibleGroups {
    fn note(&mut self, host: &str, options: &Term) {
        if is_true(options.get("all_users")) {
            let displayed = options.get("displayed_groups").parts().iter().filter_map(Term::text);
            self.0.entry(normal_host(host)).or_default().extend(displayed.map(str::to_owned));
        }
    }

    fn has(&self, id: &str, host: &str) -> bool {
        self.0.get(&normal_host(host)).is_some_and(|ids| ids.contains(id))
    }

    fn put(
        &self,
        id: &str,
        host: &str,
        name: String,
        mut members: Vec<String>,
        out: &mut Output<'_>,
    ) -> Outcome {
        let is_visible = self.has(id, host);
        let own_host = normal_host(host);
        let is_local =
            |jid: &String| jid.split_once('@').is_some_and(|(_, host)| normal_host(host) == own_host);
        if is_visible && !members.iter().all(is_local) {
            // Here, the users of that other host would see them.
            out.skip("members from other hosts are left out of a group that all users see")?;
            members.retain(is_local);
        }
        out.put(Record::Group { name, members }.visible_if(is_visible))
    }

    /// The name of a group, unless it is skipped. The members of a group here see each other. In ejabberd, each group lists the groups that
    /// its members see. `can_list_all` says whether the reader can list all users as members.
    fn group_name(
        &self,
        id: &str,
        host: &str,
        options: &Term,
        can_list_all: bool,
        out: &mut Output<'_>,
    ) -> Outcome<Option<String>> {
        let displayed = options.get("displayed_groups").parts();
        let is_rule =
            (is_true(options.get("all_users")) && !can_list_all) || is_true(options.get("online_users"));
        let is_mutual = self.has(id, host) || displayed.iter().any(|group| group.text() == Some(id));

        if is_true(options.get("all_users")) && !is_mutual {
            return out
                .omit("a group of all users is not needed to make other groups visible")
                .map(|()| None);
        }
        if is_rule || !is_mutual {
            let reason =
                "shared roster groups are only imported if they list their members, and these see each other";
            return out.skip(reason).map(|()| None);
        }
        if displayed.iter().filter_map(Term::text).any(|other| other != id && !self.has(other, host)) {
            out.skip("members of a shared roster group do not see the members of other groups")?;
        }

        let mut labels = [options.get("label"), options.get("name")].into_iter().filter_map(Term::text);
        Ok(Some(labels.find(|name| !name.is_empty()).unwrap_or(id).to_owned()))
    }
}

/// Before ejabberd 24.06, `ejabberdctl ban_account` has only replaced the password.
pub(super) fn plain_password(password: &str) -> Vec<Record> {
    let banned = password.starts_with("BANNED_ACCOUNT--").then_some(Record::Disabled);
    (!password.is_empty())
        .then(|| Record::Password(Secret::new(password)))
        .into_iter()
        .chain(banned)
        .collect()
}

fn password(term: &Term) -> Outcome<Vec<Record>> {
    let (hash, iterations) = match term.parts() {
        [] => return Ok(plain_password(text(term)?)),
        [_, _, _, _, iterations] => ("sha", iterations),
        [_, _, _, _, hash, iterations] => (atom(hash)?, iterations),
        _ => return Err("the password has an unknown format".into()),
    };
    let keys = EncodedKeys {
        hash: elements::erlang_hash(hash)?,
        iterations: iterations.integer().and_then(|count| u32::try_from(count).ok()),
        stored_key: text(term.at(1))?,
        server_key: text(term.at(2))?,
        salt: text(term.at(3))?,
    };
    Ok(vec![keys.to_record()?])
}

/// A contact, a request that is not answered, or both.
struct RosterRow<'a> {
    jid: &'a str,
    name: &'a str,
    subscription: &'a str,
    ask: &'a str,
    is_approved: bool,
    groups: Vec<&'a str>,
    /// The text of the contact's request.
    request: Option<&'a str>,
}

impl RosterRow<'_> {
    fn put(self, out: &mut Output<'_>) -> Outcome {
        let RosterRow { jid, name, subscription, ask, is_approved, groups, request } = self;
        if (subscription, ask, name) != ("none", "in", "") || !groups.is_empty() {
            let is_asked = ["out", "both", "subscribe"].contains(&ask);
            let name = Some(name);
            let subscription = Some(subscription);
            out.put(Contact { jid, name, subscription, is_asked, is_approved, groups }.into_record())?;
        }
        if !["in", "both"].contains(&ask) {
            return Ok(());
        }
        let status = request.map(|text| text_element("status", ns::CLIENT, text));
        out.put(elements::subscription_request(
            jid,
            Element::builder("presence", ns::CLIENT).append_all(status).build(),
        ))
    }
}

fn read_contact(row: &Term, out: &mut Output<'_>) -> Outcome {
    let contact = RosterRow {
        jid: &address(row.get("jid"))?,
        name: text(row.get("name"))?,
        subscription: atom(row.get("subscription"))?,
        ask: atom(row.get("ask"))?,
        is_approved: is_true(row.get("approved")),
        groups: row.get("groups").parts().iter().map(text).collect::<Outcome<_>>()?,
        request: row.get("askmessage").text().filter(|text| !text.is_empty()),
    };
    contact.put(out)
}

fn read_privacy(row: &Term, out: &mut Output<'_>) -> Outcome {
    out.each(row.get("lists").parts(), |out, list| {
        let items = list.at(1).parts().iter().map(privacy_item).collect::<Outcome<_>>()?;
        out.put(elements::privacy_list(text(list.at(0))?, items))
    })?;
    out.put_all(row.get("default").text().map(|name| Record::DefaultPrivacyList(name.to_owned())))
}

fn privacy_item(term: &Term) -> Outcome<Element> {
    let [_, kind, value, action, Term::Integer(order), all, stanzas @ ..] = term.parts() else {
        return Err("a privacy list item has an unknown format".into());
    };
    let stanzas = ["iq", "message", "presence-in", "presence-out"].into_iter().zip(stanzas);
    let stanzas = stanzas.filter(|(_, is_set)| is_true(is_set) && !is_true(all));
    let mut item = Element::builder("item", ns::PRIVACY)
        .set(name!("action"), atom(action)?)
        .set(name!("order"), order.to_string())
        .append_all(stanzas.map(|(name, _)| Element::bare(name, ns::PRIVACY)))
        .build();
    let value = match atom(kind)? {
        "none" => return Ok(item),
        "jid" => address(value)?,
        "subscription" => atom(value)?.to_owned(),
        _ => text(value)?.to_owned(),
    };
    item.set(name!("type"), atom(kind)?);
    item.set(name!("value"), value);
    Ok(item)
}

fn node_setting(option: &Term) -> Option<Setting> {
    let name = option.at(0).atom().filter(|name| NODE_OPTIONS.contains(name))?;
    let values = match option.at(1) {
        Term::Atom(flag) if flag == "true" || flag == "false" => {
            vec![elements::flag(flag == "true").to_owned()]
        }
        Term::Atom(word) if word == "infinity" => vec!["max".to_owned()],
        Term::Atom(word) => vec![word.clone()],
        Term::Integer(number) => vec![number.to_string()],
        other => other.parts().iter().chain([other]).filter_map(Term::text).map(str::to_owned).collect(),
    };
    Some(elements::setting(format!("pubsub#{name}"), values)).filter(|setting| !setting.values.is_empty())
}

fn read_node_state(node: &str, row: &Term, out: &mut Output<'_>) -> Outcome {
    let node = node.to_owned();
    let jid = address(row.get("stateid").at(0))?;
    let affiliation = atom(row.get("affiliation"))?.replace('_', "-");
    if affiliation != "none" {
        out.put(Record::NodeAffiliation { node: node.clone(), jid: jid.clone(), affiliation })?;
    }
    let state = row.get("subscriptions").at(0).at(0).atom().map(str::to_owned);
    out.put_all(state.map(|state| Record::NodeSubscription { node, jid, state }))
}

/// Translates the stored options of a room, apart from its vCard.
fn translate_options(options: &Term) -> Translation {
    // `create_room` stores only the options that were set. The others have ejabberd's defaults.
    let absent = [
        ("public", "true"),
        ("allow_change_subj", "true"),
        ("mam", "false"),
        ("password_protected", "false"),
        ("moderated", "true"),
        ("members_by_default", "true"),
    ];
    let stored: Vec<_> = room_options::ejabberd_names()
        .filter(|name| !matches!(*name, "vcard" | "persistent"))
        .filter_map(|name| Some((name, option_text(options.get(name))?)))
        .collect();
    let stored = stored.iter().map(|(name, text)| (*name, text.as_str()));
    room_options::from_ejabberd(absent.into_iter().chain([("persistent", "true")]).chain(stored))
}

/// The value of an option as ejabberd's API writes it.
fn option_text(value: &Term) -> Option<String> {
    if let Term::List(items) = value {
        let words: Vec<_> = items.iter().filter_map(Term::atom).collect();
        return Some(words.join(","));
    }
    value.atom().or(value.text()).map(str::to_owned).or_else(|| Some(value.integer()?.to_string()))
}

fn room_config(mut fields: BTreeMap<&'static str, String>) -> RoomConfig {
    let mut config = RoomConfig::default();
    fields.remove("passwordprotectedroom");
    config.set_password(fields.remove("roomsecret").as_deref());
    for (name, value) in fields {
        match name {
            "presencebroadcast" => config.set(name, value.split(',')),
            _ => config.set(name, [value]),
        }
    }
    config
}

fn message(row: &Term) -> Outcome<Element> {
    Ok(into_client(row.get("packet").to_element()?, &[]))
}

fn archived(row: &Term, author: Option<String>, message: Element) -> Outcome<Record> {
    let stamp = time(row.get("timestamp")).ok_or("the message has no timestamp")?;
    Ok(Record::Archived { id: Some(text(row.get("id"))?.to_owned()), stamp, author, message })
}

/// ejabberd archives a message as its author has sent it to the room.
fn set_occupant(message: &mut Element, room: &str, nick: &str) {
    message.set(name!("from"), if nick.is_empty() { room.to_owned() } else { format!("{room}/{nick}") });
    message.unset(name!("to"));
    while message.remove_child("x", ns::MUC_USER).is_some() {}
}

fn room_message(room: &Entry, row: &Term) -> Outcome<Record> {
    let mut message = message(row)?;
    set_occupant(&mut message, &format!("{}@{}", room.owner, room.host), text(row.get("nick"))?);
    archived(row, Some(address(row.get("bare_peer"))?), message)
}
