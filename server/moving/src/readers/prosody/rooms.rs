//! Translates the stores of Prosody's rooms into records.

use althing_proto::foreign::lua::Value;
use althing_proto::ns;
use althing_proto::xml::Element;

use super::stores::fields;
use crate::model::Record;
use crate::readers::elements::{RoomConfig, from_seconds};
use crate::readers::output::{Outcome, Output};

/// The keys of `_data` that are imported, or that are no options.
const KNOWN: &[&str] = &[
    "allow_member_invites",
    "allow_pm",
    "archiving",
    "changesubject",
    "description",
    "hidden",
    "history_length",
    "language",
    "locked",
    "members_only",
    "moderated",
    "name",
    "occupant_id_salt",
    "password",
    "persistent",
    "presence_broadcast",
    "subject",
    "subject_from",
    "subject_time",
    "whois",
];

const CLOSED_ROOM: &str = "the room is imported as members-only, because Snikket admits only local users to it: add them with \
                           `althing room affiliate`";

/// Reads the store `config`. Returns whether the room is imported.
pub(super) fn read_config(name: &str, host: &str, room: &Value, out: &mut Output<'_>) -> Outcome<bool> {
    let data = room.get("_data");
    data.table().ok_or("the room has no `_data`")?;
    if !data.get("persistent").is_true() || data.get("destroyed").is_true() {
        return out.skip("temporary and destroyed rooms are not imported").map(|()| false);
    }

    // Snikket closes this room to remote servers in its configuration file.
    let is_closed = name == "general" && host.starts_with("groups.") && !data.get("members_only").is_true();
    let config = config(data, is_closed).0;
    out.put(Record::Room { name: name.to_owned(), host: host.to_owned(), config })?;
    if is_closed {
        out.warn_of_owner(CLOSED_ROOM);
    }

    out.each(fields(data), |out, field| match field?.0 {
        option if KNOWN.contains(&option) => Ok(()),
        option => out.skip(&format!("the room option `{}` is not imported", option.escape_debug())),
    })?;
    // Newer versions have the affiliations beside the other keys, which begin with `_`.
    let affiliations = Some(room.get("_affiliations")).filter(|value| value.is_true()).unwrap_or(room);
    out.each(fields(affiliations), |out, field| {
        let (jid, affiliation) = field?;
        if jid.starts_with('_') && !jid.contains('@') {
            return Ok(());
        }
        let Some(affiliation) = affiliation.text() else { return Ok(()) };

        let details = room.get("_affiliation_data").get(jid);
        if details.get("hats").is_true() {
            out.skip("hats are not imported")?;
        }
        let nick = details.get("reserved_nickname").text().map(str::to_owned);
        out.put(Record::RoomAffiliation { jid: jid.to_owned(), affiliation: affiliation.to_owned(), nick })
    })?;
    if let Some(text) = data.get("subject").text().filter(|text| !text.is_empty()) {
        let nick = data.get("subject_from").text().and_then(|from| Some(from.split_once('/')?.1.to_owned()));
        let stamp = data.get("subject_time").number().map(from_seconds);
        out.put(Record::Subject { text: text.to_owned(), nick, stamp })?;
    }
    Ok(true)
}

fn config(data: &Value, is_closed: bool) -> RoomConfig {
    let mut config = RoomConfig::default();
    for (name, key) in
        [("roomname", "name"), ("roomdesc", "description"), ("lang", "language"), ("whois", "whois")]
    {
        config.set(name, data.get(key).text());
    }

    for (name, key) in [
        ("persistentroom", "persistent"),
        ("moderatedroom", "moderated"),
        ("changesubject", "changesubject"),
        ("allowinvites", "allow_member_invites"),
    ] {
        config.set_flag(name, data.get(key).is_true());
    }
    config.set_flag("membersonly", is_closed || data.get("members_only").is_true());
    config.set_flag("publicroom", !data.get("hidden").is_true());
    config.set_flag("enablearchiving", *data.get("archiving") != Value::Flag(false));

    config.set_password(data.get("password").text());
    config.set("historylength", data.get("history_length").number().map(|length| length.to_string()));
    let shown = |role: &&str| data.get("presence_broadcast").get(role).is_true();
    config.set("presencebroadcast", ["moderator", "participant", "visitor"].into_iter().filter(shown));

    let senders = data.get("allow_pm").text().map(|role| match role {
        "visitor" | "everyone" => "anyone",
        "participant" | "participants" | "affiliated" | "members" => "participants",
        "moderator" | "moderators" => "moderators",
        _ => "none",
    });
    config.set("allowpm", senders);
    config
}

/// Reads the store `state`. Without an archive, Prosody keeps the last message of the history there.
pub(super) fn read_last_message(state: &Value, out: &mut Output<'_>) -> Outcome {
    let Some(stamp) = state.get("_last_message_at").number().map(from_seconds) else { return Ok(()) };
    let mut message = state.get("_last_message").to_element()?;
    message.remove_child("delay", ns::DELAY);
    out.put(Record::Archived { id: None, stamp, author: None, message })
}

/// The real address of the sender, which Prosody archives only in non-anonymous rooms.
pub(super) fn author(message: &Element) -> Option<String> {
    let item =
        message.children().filter(|x| x.is("x", ns::MUC_USER)).last()?.get_child("item", ns::MUC_USER)?;
    item.attr("jid").map(str::to_owned)
}
