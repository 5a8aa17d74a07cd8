//! Openfire's accounts, with their rosters, vCards, privacy lists and waiting messages.

use std::collections::BTreeSet;

use althing_proto::ns;
use althing_proto::xml::Element;

use super::passwords::Passwords;
use super::{Openfire, USERS, time};
use crate::model::{Position, Record};
use crate::readers::elements::{self, Contact, into_client, text_element};
use crate::readers::index::{Entry, Index};
use crate::readers::output::{Outcome, Output};
use crate::readers::sql::Row;

/// The tables that show that a user exists. Users of LDAP have no row in the first.
const USER_TABLES: [&str; 7] =
    [USERS, "ofuserflag", "ofpresence", "ofroster", "ofvcard", "ofoffline", "ofprivacylist"];

/// Other tables with a column `username`. Not every version has them.
const DETAIL_TABLES: [&str; 2] = ["ofprivate", "ofuserscram"];

/// The values of `sub` in `ofRoster`, from 0.
const SUBSCRIPTIONS: [&str; 4] = ["none", "to", "from", "both"];
/// The value of `sub` for a removed contact.
const REMOVED: i64 = -1;
/// The value of `ask` for a request of the user.
const ASKED: i64 = 0;
/// The value of `recv` for a request of the contact.
const RECEIVED: i64 = 1;

impl Openfire {
    /// Whether messages and PEP nodes under `address` are read for one of `users`.
    pub(super) fn is_user(&self, users: &Index, address: Option<&str>) -> Outcome<bool> {
        match address.and_then(|address| address.split_once('@')) {
            Some((name, host)) if host == self.domain => users.has_owner(name, host),
            _ => Ok(false),
        }
    }

    pub(super) fn read_users(&self, out: &mut Output<'_>) -> Outcome {
        let database = &self.database;
        let mut users = Index::new()?;
        for table in USER_TABLES.into_iter().chain(DETAIL_TABLES) {
            // `ofVCard` also has the vCards of rooms, under their addresses.
            let query = format!("SELECT DISTINCT username FROM {table} WHERE username NOT LIKE '%@%'");
            database.each_row(out, table, &query, &[], |_, row| {
                let entry = Entry::of_owner(row.text("username")?, &self.domain, table);
                if DETAIL_TABLES.contains(&table) && !users.has_owner(&entry.owner, &entry.host)? {
                    return Ok(());
                }
                users.add(&Entry { defines_owner: table == USERS, ..entry })
            })?;
        }

        out.each([Self::skip_other_nodes, Self::skip_other_messages], |out, skip| skip(self, &users, out))?;
        let passwords = Passwords::new(database)?;
        let mails = database.count("SELECT count(*) FROM ofuser WHERE email > ''", &[])?;
        out.skip_many(mails, "e-mail addresses of accounts are not imported, only those in vCards")?;

        let mut done = 0;
        users.visit_owners(out, |out, first, entries| {
            done += entries.len() as u64;
            out.progress(done, users.length());
            out.origin.position = Position::Table(USERS);
            out.put(Record::User { name: first.owner.clone(), host: self.domain.clone() })?;
            // In MySQL, Openfire finds the row `Bert` for the user `bert`, and writes the rest under that name.
            let spellings = entries.iter().map(|entry| entry.spelling.name.as_str());
            let others: BTreeSet<&str> = spellings.filter(|name| *name != first.owner).collect();
            let names: Vec<&str> = others.into_iter().chain([first.owner.as_str()]).collect();
            self.read_user(&names, &passwords, out)
        })
    }

    /// `names` are the spellings of one user's name.
    fn read_user(&self, names: &[&str], passwords: &Passwords, out: &mut Output<'_>) -> Outcome {
        let database = &self.database;
        // If this fails, the account gets no password.
        names.iter().try_for_each(|name| self.read_lockout(name, out))?;

        let mut created = None;
        for &name in names {
            database.each_row(
                out,
                USERS,
                "SELECT * FROM ofuser WHERE username = $1",
                &[name],
                |out, row| {
                    created = time(row, "creationdate").ok().filter(|created| created.as_millis() > 0);
                    out.put_all(created.map(Record::Created))?;
                    passwords.read(database, row, names, out)
                },
            )?;
        }

        out.each([names], |out, names| self.read_vcard(names, out))?;
        let parts: [fn(&Openfire, &str, &mut Output<'_>) -> Outcome; 5] = [
            Self::read_roster,
            Self::read_privacy_lists,
            Self::read_private,
            Self::read_nodes,
            Self::read_waiting,
        ];
        for read in parts {
            out.each(names, |out, name| read(self, name, out))?;
        }
        self.read_user_archive(names, created, out)
    }

    /// A lockout can have a start and an end. This server has no such times, so only one that is over leaves the account enabled.
    fn read_lockout(&self, user: &str, out: &mut Output<'_>) -> Outcome {
        let clock = self.database.dialect("(extract(epoch FROM now()) * 1000)::bigint", "unixepoch() * 1000");
        let query = format!(
            "SELECT starttime, endtime, {clock} AS now FROM ofuserflag WHERE username = $1 AND name = 'lockout'"
        );
        for row in self.database.rows(&query, &[user])? {
            let now = time(&row, "now")?;
            let start = time(&row, "starttime").ok();
            let end = time(&row, "endtime").ok();
            if end.is_some_and(|end| end < now) {
                continue;
            }
            out.put(Record::Disabled)?;
            if end.is_some() || start.is_some_and(|start| start > now) {
                out.warn(&format!(
                    "{} was locked out for a set time, and is disabled here until `althing user enable`",
                    self.address(user).escape_debug()
                ))?;
            }
        }
        Ok(())
    }

    fn read_roster(&self, user: &str, out: &mut Output<'_>) -> Outcome {
        let array = self.database.dialect("json_agg", "json_group_array");
        let query = format!(
            "SELECT r.*, r.rosterid AS id, CAST((SELECT {array}(g.groupname ORDER BY g.rank) FROM ofrostergroups g \
             WHERE g.rosterid = r.rosterid) AS text) AS groups FROM ofroster r WHERE username = $1 ORDER BY r.rosterid"
        );
        self.database.each_row(out, "ofroster", &query, &[user], read_contact)
    }

    /// Openfire shows colleagues the name of the account, so that becomes the vCard of a user without one.
    fn read_vcard(&self, names: &[&str], out: &mut Output<'_>) -> Outcome {
        for name in names.iter().rev() {
            if self.read_stored_vcard(name, out)? {
                return Ok(());
            }
        }
        let query = "SELECT name FROM ofuser WHERE username = $1 AND name > ''";
        names.iter().try_for_each(|&user| {
            self.database.each_row(out, USERS, query, &[user], |out, row| {
                let name = text_element("FN", ns::VCARD, row.text("name")?);
                out.put(Record::Vcard(Element::builder("vCard", ns::VCARD).append(name).build()))
            })
        })
    }

    /// Returns whether the user or room has a vCard.
    pub(super) fn read_stored_vcard(&self, owner: &str, out: &mut Output<'_>) -> Outcome<bool> {
        let query = "SELECT vcard FROM ofvcard WHERE username = $1";
        let mut is_found = false;
        self.database.each_row(out, "ofvcard", query, &[owner], |out, row| {
            is_found = true;
            out.put(Record::Vcard(into_namespace(row.element("vcard")?, ns::VCARD)))
        })?;
        Ok(is_found)
    }

    /// The block list is a part of the default list.
    fn read_privacy_lists(&self, user: &str, out: &mut Output<'_>) -> Outcome {
        let query = "SELECT name, isdefault, list FROM ofprivacylist WHERE username = $1 ORDER BY name";
        self.database.each_row(out, "ofprivacylist", query, &[user], |out, row| {
            let name = row.text("name")?;
            let list = into_namespace(row.element("list")?, ns::PRIVACY);
            out.put(elements::privacy_list(name, list.children().cloned().collect()))?;
            out.put_all(row.flag("isdefault").then(|| Record::DefaultPrivacyList(name.to_owned())))
        })
    }

    /// From version 29 of the schema, private XML is in PEP nodes.
    fn read_private(&self, user: &str, out: &mut Output<'_>) -> Outcome {
        let query = "SELECT privatedata FROM ofprivate WHERE username = $1 ORDER BY namespace, name";
        self.database.each_row(out, "ofprivate", query, &[user], |out, row| {
            out.put(Record::Private(row.element("privatedata")?))
        })
    }

    fn read_waiting(&self, user: &str, out: &mut Output<'_>) -> Outcome {
        let query = "SELECT messageid AS id, creationdate, stanza FROM ofoffline WHERE username = $1 \
                     ORDER BY creationdate, messageid";
        self.database.each_row(out, "ofoffline", query, &[user], |out, row| {
            let message = into_client(row.element("stanza")?, &[]);
            out.put(Record::Waiting { stamp: Some(time(row, "creationdate")?), message })
        })
    }
}

fn read_contact(out: &mut Output<'_>, row: &Row) -> Outcome {
    let jid = row.text("jid")?;
    let state = row.integer("sub")?;
    if state == REMOVED {
        return Ok(());
    }

    let subscription = usize::try_from(state).ok().and_then(|index| SUBSCRIPTIONS.get(index).copied());
    let subscription = subscription.ok_or("the subscription is not within 0 to 3")?;
    let is_asked = row.integer("ask")? == ASKED;
    let has_request = row.integer("recv")? == RECEIVED;
    let groups: Vec<String> = serde_json::from_str(row.optional("groups").unwrap_or("[]"))
        .map_err(|_| "a group of the contact has no name")?;

    // A stranger's request has a row too, which is not in the roster.
    if !has_request || is_asked || subscription != "none" || !groups.is_empty() {
        let name = row.optional("nick");
        let groups = groups.iter().map(String::as_str).collect();
        let contact =
            Contact { jid, name, subscription: Some(subscription), is_asked, is_approved: false, groups };
        out.put(contact.into_record())?;
    }

    if has_request {
        let presence = match row.optional("stanza") {
            Some(_) => into_client(row.element("stanza")?, &[]),
            None => Element::bare("presence", ns::CLIENT),
        };
        out.put(elements::subscription_request(jid, presence))?;
    }
    Ok(())
}

/// Gives `namespace` to the elements that have none. Openfire writes those that it has added itself with `xmlns=""`.
fn into_namespace(mut element: Element, namespace: &str) -> Element {
    if !["", ns::CLIENT, namespace].iter().any(|own| element.has_ns(*own)) {
        return element;
    }
    let mut renamed = Element::bare(element.name(), namespace);
    *renamed.attrs_mut() = std::mem::take(element.attrs_mut());
    for node in element.take_nodes() {
        renamed.append_node(match node {
            minidom::Node::Element(child) => into_namespace(child, namespace).into(),
            other => other,
        });
    }
    renamed
}
