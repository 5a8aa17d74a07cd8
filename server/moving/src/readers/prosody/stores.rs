//! Translates Prosody's stores into records. The stores of an owner come in the order of their names.

use std::collections::HashSet;

use althing_proto::foreign::lua::Value;
use althing_proto::ns;
use althing_proto::sasl::{Hash, ScramKeys, Secret};
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;

use super::circles::{self, Circle};
use super::{rooms, uploads};
use crate::model::Record;
use crate::readers::elements;
use crate::readers::elements::{Contact, from_hex, from_seconds, into_client};
use crate::readers::index::Entry;
use crate::readers::output::{Outcome, Output};
use crate::readers::profile::Profile;

/// The prefix of the name of the store with the items of a PEP node.
const PEP_ITEMS: &str = "pep_";
const USER_STORES: &[&str] = &[
    "account_details",
    "account_roles",
    "accounts",
    "archive",
    "archive2",
    "archive2_prefs",
    "archive_prefs",
    "blocklist",
    "offline",
    "pep",
    "privacy",
    "private",
    "roles",
    "roster",
    "vcard",
];
const ROOM_STORES: &[&str] = &["config", "muc_log", "state", "vcard_muc"];
const BOOKKEEPING: &[&str] = &[
    "account_activity",
    "archive_cleanup",
    "cron",
    "invites_bootstrap",
    "invites_tracking",
    "lastlog2",
    "muc_log_cleanup",
    "skeletons",
    "smacks_h",
    "update_notifications",
    "upload_stats",
];

/// An item of a list.
pub(super) struct ListItem {
    pub(super) key: Option<String>,
    pub(super) when: Option<Timestamp>,
    /// The other party of a message, or the publisher of an item.
    pub(super) with: Option<String>,
    pub(super) element: Element,
}

/// A user, a room or a circle, and what its earlier stores have shown.
#[derive(Default)]
pub(super) struct Owner {
    name: String,
    host: String,
    is_user: bool,
    is_room: bool,
    has_block_list: bool,
    has_history: bool,
    has_roles: bool,
    nodes: HashSet<String>,
    /// The number of uploaded files that the list of a host has named.
    pub(super) files: u64,
    pub(super) circle: Option<Circle>,
}

/// The entry in the index for a store of `owner`.
pub(super) fn entry(owner: &str, host: &str, store: &str) -> Entry {
    let entry = Entry::of_owner(owner, host, store);
    match store {
        // The id of a circle is not a name: its case matters.
        _ if circles::STORES.contains(&store) => Entry { owner: owner.to_owned(), ..entry },
        _ => Entry { defines_owner: ["accounts", "config"].contains(&store), ..entry },
    }
}

pub(super) fn is_imported(store: &str) -> bool {
    [USER_STORES, ROOM_STORES, &circles::STORES].iter().any(|stores| stores.contains(&store))
        || store.starts_with(PEP_ITEMS)
}

/// Reports a store that is not imported.
pub(super) fn skip(store: &str, out: &mut Output<'_>) -> Outcome {
    match store {
        // The configuration of each room says the same.
        "persistent" => Ok(()),
        _ if BOOKKEEPING.contains(&store) => {
            out.omit("Prosody's bookkeeping, such as the times of its cleanups, is not needed")
        }
        "cloud_notify" | "push2_registrations" => {
            out.omit("push registrations are not imported: clients renew them at their next login")
        }
        "auth_tokens" | "clients" | "fast_tokens" => {
            out.omit("tokens and the lists of clients are not imported: clients log in with the password")
        }
        "accounts_cleanup" => out.skip("accounts pending deletion stay disabled, and are not deleted"),
        "invite_token" => out.skip("open invitations are not imported: make new ones"),
        _ if store.starts_with("pubsub_") => {
            out.skip("nodes of the publish-subscribe service are not imported")
        }
        _ => out.skip(&format!("the store `{}` is not imported", store.escape_debug())),
    }
}

/// The string keys of a table with their values.
pub(super) fn fields(value: &Value) -> impl Iterator<Item = Outcome<(&str, &Value)>> {
    let fields = value.table().into_iter().flat_map(|table| &table.fields);
    fields.map(|(key, value)| Ok((std::str::from_utf8(key).map_err(|_| "a key is not UTF-8")?, value)))
}

fn about(value: &Value) -> &Value {
    value.table().map_or(&Value::Nil, |table| &table.about)
}

impl Owner {
    pub(super) fn new(name: &str, host: &str) -> Self {
        Owner { name: name.to_owned(), host: host.to_owned(), ..Owner::default() }
    }

    /// Begins the user at its first store: with LDAP, there is none for the account. Returns whether the store has an owner.
    fn begin(&mut self, store: &str, out: &mut Output<'_>) -> Outcome<bool> {
        if ROOM_STORES.contains(&store) || self.is_room {
            if !self.is_room {
                out.skip("data of rooms without a persistent configuration is not imported")?;
            }
            return Ok(self.is_room);
        }
        if !std::mem::replace(&mut self.is_user, true) {
            out.put(Record::User { name: self.name.clone(), host: self.host.clone() })?;
            out.profile = Some(Profile::default());
        }
        Ok(true)
    }

    pub(super) fn read_table(&mut self, store: &str, value: &Value, out: &mut Output<'_>) -> Outcome {
        value.table().ok_or("expected a table")?;
        if store == "config" && !self.is_user {
            self.is_room = rooms::read_config(&self.name, &self.host, value, out)?;
            return Ok(());
        }
        if circles::STORES.contains(&store) {
            return self.read_circle(store, value, out);
        }
        if !self.begin(store, out)? {
            return Ok(());
        }

        match store {
            // The store `roles` is from before Prosody 13, and stays after the upgrade.
            "roles" if self.has_roles => Ok(()),
            "account_roles" | "roles" => self.read_roles(value, out),
            "vcard" | "vcard_muc" => out.put(Record::Vcard(value.to_element()?)),
            "state" if self.has_history => Ok(()),
            "state" => rooms::read_last_message(value, out),
            "accounts" => read_account(value, out),
            "account_details" => {
                out.put_all(value.get("registered").number().map(from_seconds).map(Record::Created))
            }
            "archive_prefs" | "archive2_prefs" => read_archive_preferences(value, out),
            "blocklist" => {
                self.has_block_list = true;
                out.each(fields(value), |out, field| out.put(Record::Blocked(field?.0.to_owned())))
            }
            "pep" => out.each(fields(value), |out, field| {
                let (node, state) = field?;
                read_node(node, state, out)?;
                self.nodes.insert(node.to_owned());
                Ok(())
            }),
            "privacy" => self.read_privacy(value, out),
            "private" => {
                out.each(fields(value), |out, field| out.put(Record::Private(field?.1.to_element()?)))
            }
            "roster" => read_roster(value, out),
            _ => Err("expected a list".into()),
        }
    }

    pub(super) fn read_item(&mut self, store: &str, item: ListItem, out: &mut Output<'_>) -> Outcome {
        if store == uploads::LIST {
            return uploads::read_slot(&self.host, item, &mut self.files, out);
        }
        if !self.begin(store, out)? {
            return Ok(());
        }

        let ListItem { key, when, with, element } = item;
        if let Some(node) = store.strip_prefix(PEP_ITEMS) {
            // Without its configuration, a private node would become readable for contacts.
            if !self.nodes.contains(node) {
                return out.skip("items of a PEP node without a configuration are not imported");
            }
            let node = node.to_owned();
            let id = key.ok_or("the item has no id")?;
            let publisher = with.filter(|publisher| !publisher.is_empty());
            return out.put(Record::Item { node, id, published: when, publisher, payload: element });
        }

        let message = into_client(element, &[]);
        let author = match store {
            _ if message.name() != "message" => {
                return out.skip("archived stanzas other than messages are not imported");
            }
            "offline" => return out.put(Record::Waiting { stamp: when, message }),
            "archive" | "archive2" => None,
            "muc_log" => rooms::author(&message),
            _ => return Err("expected a table".into()),
        };

        self.has_history = true;
        out.put(Record::Archived {
            id: key,
            stamp: when.ok_or("the message has no timestamp")?,
            author,
            message,
        })
    }

    fn read_circle(&mut self, store: &str, value: &Value, out: &mut Output<'_>) -> Outcome {
        match (store, &mut self.circle) {
            ("group_info", circle) => *circle = Some(Circle::new(&self.name, value, &out.origin)?),
            (_, Some(circle)) => circle.add_members(&self.host, value)?,
            (_, None) => out.skip("members of a circle without a name are not imported")?,
        }
        Ok(())
    }

    /// `_default` names the primary role, and the other keys are secondary roles.
    fn read_roles(&mut self, roles: &Value, out: &mut Output<'_>) -> Outcome {
        self.has_roles = true;
        let user = format!("{}@{}", self.name, self.host);
        let user = user.escape_debug();

        out.each(fields(roles), |out, field| {
            let (key, value) = field?;
            match if key == "_default" { value.text().ok_or("the role is not a string")? } else { key } {
                _ if !value.is_true() => Ok(()),
                "prosody:member" | "prosody:normal" | "prosody:registered" | "prosody:user" => Ok(()),
                "prosody:admin" | "prosody:operator" => {
                    out.warn(&format!("{user} was an administrator: add it to xmpp.admins"))
                }
                // Accounts have no such limits here, and these are often children's.
                "prosody:restricted" | "prosody:guest" => {
                    out.put(Record::Disabled)?;
                    out.skip(&format!(
                        "{user} was a limited user, and is disabled: restrict the account with filter rules, \
                         then run `althing user enable`"
                    ))
                }
                role => out.skip(&format!(
                    "the role `{}` is not imported: {user} can do what all users can",
                    role.escape_debug()
                )),
            }
        })
    }

    /// Prosody has no privacy lists any more. At a user's first login, it makes a block list of the default list.
    fn read_privacy(&self, value: &Value, out: &mut Output<'_>) -> Outcome {
        let default = if self.has_block_list { None } else { value.get("default").text() };
        let items = default.and_then(|name| value.get("lists").get(name).get("items").table());
        let denied = items.into_iter().flat_map(|items| items.list.values()).filter(|item| {
            item.get("type").text() == Some("jid") && item.get("action").text() == Some("deny")
        });
        out.put_all(
            denied.filter_map(|item| item.get("value").text()).map(|jid| Record::Blocked(jid.to_owned())),
        )?;
        out.skip("of Prosody's old privacy lists, only the blocked addresses are imported")
    }
}

fn read_account(account: &Value, out: &mut Output<'_>) -> Outcome {
    out.put_all(account.get("disabled").is_true().then_some(Record::Disabled))?;
    out.put_all(account.get("created").number().map(from_seconds).map(Record::Created))?;
    if let Some(password) = account.get("password").bytes().filter(|password| !password.is_empty()) {
        let password = std::str::from_utf8(password).map_err(|_| "the password is not UTF-8")?;
        return out.put(Record::Password(Secret::new(password)));
    }
    if !account.get("stored_key").is_true() {
        return Ok(());
    }
    let key =
        |name| account.get(name).text().and_then(from_hex).ok_or(format!("`{name}` is not hexadecimal"));
    let keys = ScramKeys {
        iterations: account.get("iteration_count").number().ok_or("`iteration_count` is not a number")?
            as u32,
        salt: account.get("salt").bytes().unwrap_or_default().to_vec(),
        stored_key: key("stored_key")?,
        server_key: key("server_key")?,
    };
    // Only Prosody's configuration names the hash function.
    let hash = Hash::ALL.into_iter().find(|hash| hash.output_len() == keys.stored_key.len());
    out.put(Record::Keys(hash.unwrap_or(Hash::Sha1), keys))
}

fn read_roster(roster: &Value, out: &mut Output<'_>) -> Outcome {
    // Older versions keep the requests under this key, which is also a valid domain.
    let old_requests = Some(roster.get("pending")).filter(|value| value.get("subscription").text().is_none());
    out.each(fields(roster), |out, field| {
        let (jid, item) = field?;
        if jid == "pending" && old_requests.is_some() {
            return Ok(());
        }
        item.table().ok_or("a contact is not a table")?;
        let contact = Contact {
            jid,
            name: item.get("name").text(),
            subscription: item.get("subscription").text(),
            is_asked: item.get("ask").is_true(),
            is_approved: item.get("approved").is_true(),
            groups: fields(item.get("groups")).map(|group| Ok(group?.0)).collect::<Outcome<_>>()?,
        };
        out.put(contact.into_record())
    })?;

    out.each(old_requests.into_iter().chain([about(roster).get("pending")]).flat_map(fields), |out, field| {
        let (from, request) = field?;
        let presence = if request.table().is_some() {
            request.to_element()?
        } else {
            Element::bare("presence", ns::CLIENT)
        };
        out.put(elements::subscription_request(from, into_client(presence, &[])))
    })
}

fn read_archive_preferences(value: &Value, out: &mut Output<'_>) -> Outcome {
    let default = match about(value) {
        Value::Flag(false) => "never",
        other => other.text().unwrap_or("always"),
    };
    let mut always = Vec::new();
    let mut never = Vec::new();
    for field in fields(value) {
        let (jid, is_archived) = field?;
        if is_archived.is_true() { &mut always } else { &mut never }.push(jid.to_owned());
    }
    out.put(elements::archive_preferences(default, &always, &never))
}

fn read_node(node: &str, state: &Value, out: &mut Output<'_>) -> Outcome {
    let mut config = Vec::new();
    for field in fields(state.get("config")) {
        let (name, value) = field?;
        let name = match name {
            "_defaults_only" => continue,
            "payload_type" => "type",
            "notify_items" => "deliver_notifications",
            "include_payload" => "deliver_payloads",
            other => other,
        };
        let values = match value {
            Value::Flag(is_set) => vec![elements::flag(*is_set).to_owned()],
            Value::Number(number) => vec![number.to_string()],
            Value::Table(table) => table.list.values().filter_map(Value::text).map(str::to_owned).collect(),
            _ => vec![value.text().ok_or("an option of a PEP node is not UTF-8")?.to_owned()],
        };
        config.push(elements::setting(format!("pubsub#{name}"), values));
    }
    out.put(Record::Node { node: node.to_owned(), config })?;

    out.each(fields(state.get("affiliations")), |out, field| {
        let (jid, affiliation) = field?;
        let affiliation = affiliation.text().ok_or("an affiliation is not a string")?.to_owned();
        out.put(Record::NodeAffiliation { node: node.to_owned(), jid: jid.to_owned(), affiliation })
    })?;
    out.each(fields(state.get("subscribers")), |out, field| {
        let node = node.to_owned();
        let jid = field?.0.to_owned();
        out.put(Record::NodeSubscription { node, jid, state: "subscribed".to_owned() })
    })
}
