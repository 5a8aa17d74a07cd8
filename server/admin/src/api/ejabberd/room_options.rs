//! PURE: the options of a room, with ejabberd's names and values.

use serde_json::{Value, json};

use althing_proto::sasl::Secret;

use super::arguments::word;
use crate::operations::Error;
use crate::operations::rooms::{NewRoomMember, PrivateMessageSenders, RoomOptionChanges, RoomOptions};
use crate::operations::values::Password;

/// What options ask for.
#[derive(Default)]
pub(super) struct Changes {
    pub(super) options: RoomOptionChanges,
    pub(super) members: Vec<NewRoomMember>,
}

impl Changes {
    /// As in ejabberd, everybody can find and enter a new room, unless `options` say otherwise.
    pub(super) fn for_new_room(mut options: Vec<(String, String)>) -> Result<Self, Error> {
        let usual = RoomOptionChanges {
            public: Some(true),
            members_only: Some(false),
            participants_can_change_subject: Some(true),
            shows_addresses: Some(false),
            ..RoomOptionChanges::default()
        };
        let mut changes = Changes { options: usual, members: Vec::new() };
        // These two switch the effect of other options off.
        options.sort_by_key(|(name, _)| matches!(name.as_str(), "moderated" | "password_protected"));
        for (name, value) in options {
            let has_password = changes.options.password.as_ref().is_some_and(|it| !it.0.expose().is_empty());
            changes.set(&name, value, has_password)?;
        }
        Ok(changes)
    }

    /// The change of one option of a room that has the options `current`.
    pub(super) fn for_room(current: &RoomOptions, name: String, value: String) -> Result<Self, Error> {
        let mut changes = Changes::default();
        changes.set(&name, value, current.has_password)?;
        Ok(changes)
    }

    fn set(&mut self, name: &str, value: String, has_password: bool) -> Result<(), Error> {
        let invalid = |expected: &str| Error::invalid(format!("the option {name} must be {expected}"));
        let (flag, options) =
            (value.parse::<bool>().map_err(|_| invalid("true or false")), &mut self.options);
        match name {
            "title" => options.name = Some(value),
            "description" => options.description = Some(value),
            "lang" => options.language = Some(value),
            "persistent" => options.persistent = Some(flag?),
            "public" => options.public = Some(flag?),
            "members_only" => options.members_only = Some(flag?),
            "mam" => options.archived = Some(flag?),
            "allow_user_invites" => options.members_can_invite = Some(flag?),
            "allow_change_subj" => options.participants_can_change_subject = Some(flag?),
            "anonymous" => options.shows_addresses = Some(!flag?),
            "max_users" => options.max_occupants = Some(value.parse().map_err(|_| invalid("at most 65535"))?),
            // In ejabberd, strangers need permission to write only if this is false and `moderated` is true, its default.
            "members_by_default" => options.moderated = Some(!flag?),
            "moderated" => options.moderated = if flag? { options.moderated } else { Some(false) },
            "allow_private_messages" if flag.clone()? => {
                options.private_messages = Some(PrivateMessageSenders::Anyone)
            }
            "allow_private_messages" => options.private_messages = Some(PrivateMessageSenders::Nobody),
            "allowpm" if value == "none" => options.private_messages = Some(PrivateMessageSenders::Nobody),
            "allowpm" => options.private_messages = Some(word(name, &value)?),
            "password" => options.password = Some(Password(Secret::new(value))),
            "password_protected" if !flag.clone()? => {
                options.password = Some(Password(Secret::new(String::new())))
            }
            "password_protected" if has_password => {}
            "password_protected" => return Err(invalid("false until the option password is set")),
            "captcha_protected" | "logging" | "allow_subscription" => {
                if flag? {
                    return Err(invalid("false, because Althing does not have this feature"));
                }
            }
            "affiliations" => {
                for entry in value.split([',', ';']).filter(|entry| !entry.is_empty()) {
                    let parts = entry.split_once([':', '=']);
                    let (affiliation, user) = parts.ok_or_else(|| invalid("like owner=ann@example.org"))?;
                    self.members
                        .push(NewRoomMember { user: user.to_owned(), affiliation: word(name, affiliation)? });
                }
            }
            _ => return Err(Error::invalid(format!("Althing's rooms do not have the option \"{name}\""))),
        }
        Ok(())
    }
}

/// The answer of `get_room_options`.
pub(super) fn describe(options: &RoomOptions) -> Value {
    let has_private_messages = options.private_messages != PrivateMessageSenders::Nobody;
    let mut described = json!({
        "title": options.name,
        "description": options.description,
        "lang": options.language,
        "max_users": options.max_occupants.to_string(),
        "allowpm": if has_private_messages { json!(options.private_messages) } else { json!("none") },
    });
    for (name, flag) in [
        ("persistent", options.persistent),
        ("public", options.public),
        ("members_only", options.members_only),
        ("mam", options.archived),
        ("allow_user_invites", options.members_can_invite),
        ("allow_change_subj", options.participants_can_change_subject),
        ("anonymous", !options.shows_addresses),
        ("members_by_default", !options.moderated),
        ("moderated", true),
        ("allow_private_messages", has_private_messages),
        ("password_protected", options.has_password),
        ("captcha_protected", false),
        ("logging", false),
        ("allow_subscription", false),
    ] {
        described[name] = flag.to_string().into();
    }
    described
}
