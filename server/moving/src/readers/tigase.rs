//! The additions of Tigase's `export-data` to XEP-0227: the status of accounts, plain passwords and rooms.

use althing_proto::sasl::Secret;
use althing_proto::xml::Element;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::output::Outcome;
use crate::model::{Record, Setting};

/// The namespace of the attribute `status` of a user.
pub(super) const USER: &str = "tigase:xep-0227:user:0";
/// The namespace of `<plain-credentials/>`.
pub(super) const PLAIN: &str = "tigase:xep-0227:sasl:0#plain";
/// The namespace of `<muc/>`, which includes a file for each room.
pub(super) const MUC: &str = "tigase:xep-0227:muc:0";

pub(super) const MISSING: &str =
    "Tigase's export has no offline messages, subscription requests, private XML or room subjects";

/// The statuses of accounts that can log in.
const ACTIVE: [&str; 4] = ["active", "vip", "paid", "undefined_active"];

/// Options that Tigase writes for each node or room, with their defaults. Nobody has chosen these values.
const DEFAULTS: [(&str, &str); 6] = [
    ("pubsub#notify_sub_aff_state", "1"),
    ("tigase#collection_items_odering", "byUpdateDate"),
    ("logging_format", "html"),
    ("muc#roomconfig_maxresources", "none"),
    ("tigase#presence_delivery_logic", "PREFERE_PRIORITY"),
    ("tigase#welcome_messages", "1"),
];

pub(super) fn is_disabled(status: &str) -> bool {
    !ACTIVE.contains(&status.trim())
}

pub(super) fn is_default(field: &Setting) -> bool {
    let [value] = field.values.as_slice() else { return false };
    DEFAULTS.contains(&(field.var.as_str(), if value == "true" { "1" } else { value.as_str() }))
}

pub(super) fn password(credentials: &Element) -> Outcome<Record> {
    let encoded = credentials.get_child("password", PLAIN).map(Element::text).unwrap_or_default();
    let password = STANDARD.decode(encoded.trim()).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let password = password.filter(|password| !password.is_empty());
    Ok(Record::Password(Secret::new(password.ok_or("the password is empty, or not base64-encoded UTF-8")?)))
}

/// Begins the room at the address `jid`.
pub(super) fn room(jid: &str, mut config: Vec<Setting>) -> Outcome<Record> {
    let (name, host) = jid.split_once('@').ok_or("the address of the room has no @")?;
    for field in config.iter_mut().filter(|field| field.var == "muc#maxhistoryfetch") {
        field.var = "muc#roomconfig_historylength".to_owned();
    }
    // Tigase keeps a password that is switched off.
    let is_protected = config.iter().any(|field| {
        field.var == "muc#roomconfig_passwordprotectedroom"
            && field.values.iter().any(|value| matches!(value.trim(), "1" | "true"))
    });
    config.retain(|field| is_protected || field.var != "muc#roomconfig_roomsecret");
    Ok(Record::Room { name: name.to_owned(), host: host.to_owned(), config })
}
