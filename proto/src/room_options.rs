//! The options that other servers' rooms have, and their meaning in Althing.
//!
//! The ejabberd API, the configuration form, `althing import` and `althing init --from` all read this table. Each decides what to
//! do with a [`Problem`].

use std::collections::BTreeMap;
use std::fmt;

const MODERATED: &str = "moderatedroom";
const PASSWORD: &str = "roomsecret";
const PROTECTED: &str = "passwordprotectedroom";
const PRIVATE_MESSAGES: &str = "allowpm";
const ADDRESSES: &str = "whois";

/// The effect of an option. Fields are those of the configuration form, without `muc#roomconfig_`.
#[derive(Clone, Copy)]
enum Meaning {
    /// The value of this text field.
    Text(&'static str),
    /// The value of this boolean field.
    Flag(&'static str),
    /// The value of the boolean field with the same name. A room that lacks the field permits it.
    Permission,
    /// It takes effect together with others, in [`combine`]. It has one of these values.
    Combined(&'static [&'static str]),
    /// Althing always behaves as with the default. Any other value is a restriction that it cannot apply.
    Restriction,
    /// Althing always behaves as with the default. Any other value asks for a feature that it lacks.
    Feature,
    /// No value restricts more than Althing does anyway.
    NoEffect,
}

use Meaning::{Combined, Feature, Flag, NoEffect, Permission, Restriction, Text};

const BOOLEAN: &[&str] = &["true", "false"];

/// ejabberd's options, each with its default there.
const EJABBERD: &[(&str, &str, Meaning)] = &[
    ("title", "", Text("roomname")),
    ("description", "", Text("roomdesc")),
    ("lang", "", Text("lang")),
    ("max_users", "200", Text("maxusers")),
    ("presence_broadcast", "moderator,participant,visitor", Text("presencebroadcast")),
    ("password", "", Text(PASSWORD)),
    ("persistent", "false", Flag("persistentroom")),
    ("public", "true", Flag("publicroom")),
    ("members_only", "false", Flag("membersonly")),
    ("mam", "false", Flag("enablearchiving")),
    ("allow_user_invites", "false", Flag("allowinvites")),
    ("allow_change_subj", "true", Flag("changesubject")),
    ("allow_subscription", "false", Flag("allow_subscription")),
    ("anonymous", "true", Combined(BOOLEAN)),
    ("moderated", "true", Combined(BOOLEAN)),
    ("members_by_default", "true", Combined(BOOLEAN)),
    ("password_protected", "false", Combined(BOOLEAN)),
    ("allow_private_messages", "true", Combined(BOOLEAN)),
    ("allowpm", "anyone", Combined(&["anyone", "participants", "moderators", "none"])),
    ("allow_private_messages_from_visitors", "anyone", Combined(&["anyone", "nobody"])),
    ("allow_query_users", "true", Permission),
    ("allow_visitor_status", "true", Permission),
    ("allow_visitor_nickchange", "true", Permission),
    ("allow_voice_requests", "true", Permission),
    ("captcha_protected", "false", Restriction),
    ("logging", "false", Feature),
    ("pubsub", "", Feature),
    ("vcard", "", Feature),
    // Althing never lists the occupants to strangers, and shows only the hats that an operator has set.
    ("public_list", "true", NoEffect),
    ("enable_hats", "false", NoEffect),
    ("captcha_whitelist", "", NoEffect),
    // Requests for voice count against the rate of messages instead.
    ("voice_request_min_interval", "1800", Restriction),
];

/// The options that ejabberd's configuration form has under their own names, and that rooms can honour.
pub const EJABBERD_FORM_FIELDS: [&str; 9] = [
    "mam",
    "members_by_default",
    "allow_private_messages",
    "allow_private_messages_from_visitors",
    "allow_subscription",
    "allow_query_users",
    "allow_visitor_status",
    "allow_visitor_nickchange",
    "allow_voice_requests",
];

/// An option of new rooms that the configuration file sets.
struct SiteDefault {
    key: &'static str,
    field: &'static str,
    /// Prosody's name, after `muc_room_default_`.
    prosody: Option<&'static str>,
}

const SITE_DEFAULTS: [SiteDefault; 9] = [
    SiteDefault { key: "rooms.default_persistent", field: "persistentroom", prosody: Some("persistent") },
    SiteDefault { key: "rooms.default_public", field: "publicroom", prosody: Some("public") },
    SiteDefault { key: "rooms.default_members_only", field: "membersonly", prosody: Some("members_only") },
    SiteDefault { key: "rooms.default_moderated", field: MODERATED, prosody: Some("moderated") },
    SiteDefault { key: "rooms.default_non_anonymous", field: ADDRESSES, prosody: Some("public_jids") },
    SiteDefault {
        key: "rooms.default_members_invite",
        field: "allowinvites",
        prosody: Some("allow_member_invites"),
    },
    SiteDefault {
        key: "rooms.default_change_subject",
        field: "changesubject",
        prosody: Some("change_subject"),
    },
    SiteDefault { key: "rooms.default_archived", field: "enablearchiving", prosody: None },
    SiteDefault { key: "rooms.default_subscriptions", field: "allow_subscription", prosody: None },
];

/// An option that has no effect in Althing, although it had one on the other server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Its name on the other server.
    pub option: String,
    /// The reason.
    pub kind: ProblemKind,
}

/// Why an option has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProblemKind {
    /// The table lacks it.
    Unknown,
    /// Its value is none of these.
    Invalid(&'static [&'static str]),
    /// It restricts the occupants, and Althing always behaves as with this value.
    Restriction(&'static str),
    /// It asks for a feature that Althing lacks.
    Feature,
    /// Each room has it, but the configuration file has no default for it.
    NoSiteDefault,
}

impl Problem {
    fn new(option: &str, kind: ProblemKind) -> Self {
        Problem { option: option.to_owned(), kind }
    }

    /// Whether a room without this option may allow more than it did on the other server.
    pub fn is_restriction(&self) -> bool {
        let is_descriptive = matches!(self.option.as_str(), "title" | "description" | "lang");
        self.kind != ProblemKind::Feature && !is_descriptive
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let option = &self.option;
        match self.kind {
            ProblemKind::Unknown => write!(out, "Althing's rooms do not have the option \"{option}\""),
            ProblemKind::Invalid(values) => {
                write!(out, "the room option {option} must be {}", values.join(" or "))
            }
            ProblemKind::Restriction(value) => {
                write!(
                    out,
                    "Althing cannot apply the room option {option}, and accepts only the value {value}"
                )
            }
            ProblemKind::Feature => {
                write!(out, "the room option {option} asks for a feature that Althing does not have")
            }
            ProblemKind::NoSiteDefault => {
                write!(out, "Althing has no default for the room option {option}: set it in each room")
            }
        }
    }
}

impl std::error::Error for Problem {}

/// Foreign options as Althing's. It is not `Debug`, because it can contain a password.
#[derive(Default)]
pub struct Translation {
    /// The values of the configuration form, by the names after `muc#roomconfig_`. Booleans are `true` or `false`, and commas
    /// separate the items of a list.
    pub fields: BTreeMap<&'static str, String>,
    /// The options that are not among the fields.
    pub problems: Vec<Problem>,
}

/// Translates options with ejabberd's names. The last value of an option counts. Absent options set no field.
pub fn from_ejabberd<'a>(options: impl IntoIterator<Item = (&'a str, &'a str)>) -> Translation {
    change_from_ejabberd(options, "anyone")
}

/// As [`from_ejabberd`], for a room whose field `allowpm` has the value `senders`.
pub fn change_from_ejabberd<'a>(
    options: impl IntoIterator<Item = (&'a str, &'a str)>,
    senders: &str,
) -> Translation {
    let mut out = Translation::default();
    let mut combined = BTreeMap::new();
    for (name, text) in options.into_iter().collect::<BTreeMap<_, _>>() {
        let Some(&(name, default, meaning)) = EJABBERD.iter().find(|(known, ..)| *known == name) else {
            out.problems.push(Problem::new(name, ProblemKind::Unknown));
            continue;
        };

        // XEP-0004 §3.3: forms also write booleans as digits.
        let value = match text.trim() {
            "1" => "true",
            "0" => "false",
            other => other,
        };
        let mut problem = |kind| out.problems.push(Problem::new(name, kind));
        match meaning {
            // ejabberd shows this list in brackets.
            Text(field @ "presencebroadcast") => {
                drop(out.fields.insert(field, text.replace(['[', ']', ' '], "")))
            }
            Text(field) => drop(out.fields.insert(field, text.to_owned())),
            Flag(field) if BOOLEAN.contains(&value) => drop(out.fields.insert(field, value.to_owned())),
            Permission if BOOLEAN.contains(&value) => drop(out.fields.insert(name, value.to_owned())),
            Flag(_) | Permission => problem(ProblemKind::Invalid(BOOLEAN)),

            // ejabberd stores any word, and treats those that it does not know as `nobody`. Back ends send this one.
            Combined(_) if name == "allow_private_messages_from_visitors" && value == "false" => {
                combined.insert(name, "nobody");
            }
            Combined(values) if values.contains(&value) => drop(combined.insert(name, value)),
            Combined(values) => problem(ProblemKind::Invalid(values)),

            // An interval of 0 restricts nobody.
            Restriction if name == "voice_request_min_interval" && text == "0" => {}
            Restriction if value != default => problem(ProblemKind::Restriction(default)),
            Feature if value != default => problem(ProblemKind::Feature),
            Restriction | Feature | NoEffect => {}
        }
    }

    combine(&combined, senders, &mut out.fields);
    out
}

/// Sets the fields that depend on several options, or whose values have other names.
fn combine(
    options: &BTreeMap<&str, &str>,
    current_senders: &str,
    fields: &mut BTreeMap<&'static str, String>,
) {
    let flag = |name| options.get(name).map(|value| *value == "true");
    if let Some(is_anonymous) = flag("anonymous") {
        fields.insert(ADDRESSES, if is_anonymous { "moderators" } else { "anyone" }.to_owned());
    }

    // With `members_by_default`, everybody has voice even in a moderated room. `moderated` is true unless it is set.
    let is_moderated = match flag("moderated") {
        Some(false) => Some(false),
        Some(true) | None => flag("members_by_default").map(|has_voice| !has_voice),
    };
    fields.extend(is_moderated.map(|is_moderated| (MODERATED, is_moderated.to_string())));

    if let Some(is_protected) = flag("password_protected") {
        fields.insert(PROTECTED, is_protected.to_string());
        if !is_protected {
            fields.insert(PASSWORD, String::new());
        }
    }

    let mut senders = match flag("allow_private_messages") {
        Some(false) => Some("none"),
        Some(true) => options.get("allowpm").copied().or(Some("anyone")),
        None => options.get("allowpm").copied(),
    };
    let excludes_visitors = options.get("allow_private_messages_from_visitors") == Some(&"nobody");
    if excludes_visitors && senders.unwrap_or(current_senders) == "anyone" {
        senders = Some("participants");
    }
    fields.extend(senders.map(|senders| (PRIVATE_MESSAGES, senders.to_owned())));
}

/// The names of ejabberd's options.
pub fn ejabberd_names() -> impl Iterator<Item = &'static str> {
    EJABBERD.iter().map(|(name, ..)| *name)
}

/// Describes a room with ejabberd's options, without its password. `fields` are like those of a [`Translation`].
pub fn to_ejabberd(fields: &BTreeMap<String, String>) -> BTreeMap<&'static str, String> {
    let field = |name: &str| fields.get(name).map_or("", String::as_str);
    let senders = field(PRIVATE_MESSAGES);
    let describe = |&(name, default, meaning): &(&'static str, &str, Meaning)| {
        let value = match (name, meaning) {
            ("password" | "captcha_whitelist", _) => return None,
            ("max_users", Text(own)) => field(own).parse::<usize>().unwrap_or(0).to_string(),
            ("presence_broadcast", Text(own)) => format!("[{}]", field(own)),
            ("anonymous", _) => (field(ADDRESSES) != "anyone").to_string(),
            ("members_by_default", _) => (field(MODERATED) != "true").to_string(),
            ("password_protected", _) => field(PROTECTED).to_owned(),
            ("allowpm", _) => senders.to_owned(),
            ("allow_private_messages", _) => (senders != "none").to_string(),
            ("allow_private_messages_from_visitors", _) if senders == "participants" => "nobody".to_owned(),
            ("public_list", _) => "false".to_owned(),
            (_, Text(own)) => field(own).to_owned(),
            (_, Flag(own)) => (field(own) == "true").to_string(),
            (_, Permission) => (field(name) != "false").to_string(),
            _ => default.to_owned(),
        };
        Some((name, value))
    };
    EJABBERD.iter().filter_map(describe).collect()
}

/// The defaults of new rooms on another server, as settings of the configuration file.
#[derive(Debug, Default)]
pub struct Defaults {
    /// Each key with its value.
    pub settings: Vec<(&'static str, bool)>,
    /// The options that no key expresses.
    pub problems: Vec<Problem>,
}

/// Translates ejabberd's `default_room_options`. Absent options have ejabberd's defaults.
pub fn ejabberd_defaults(options: &[(&str, &str)]) -> Defaults {
    let builtin = || EJABBERD.iter().map(|(name, default, _)| (*name, *default));
    let usual = from_ejabberd(builtin()).fields;
    let Translation { fields, mut problems } = from_ejabberd(builtin().chain(options.iter().copied()));
    let is_set = |field| {
        let value = fields.get(field).or(usual.get(field));
        value.is_some_and(|value| matches!(value.as_str(), "true" | "anyone"))
    };
    let settings = SITE_DEFAULTS.iter().map(|default| (default.key, is_set(default.field))).collect();
    for &(name, value) in options {
        let is_lost = |(field, value): (&&str, &String)| {
            let has_key = SITE_DEFAULTS.iter().any(|default| default.field == *field);
            !has_key && usual.get(field).is_none_or(|usual| !has_same_items(usual, value))
        };
        if from_ejabberd([(name, value)]).fields.iter().any(is_lost) {
            problems.push(Problem::new(name, ProblemKind::NoSiteDefault));
        }
    }
    Defaults { settings, problems }
}

fn has_same_items(one: &str, other: &str) -> bool {
    let includes = |all: &str, some: &str| some.split(',').all(|item| all.split(',').any(|it| it == item));
    includes(one, other) && includes(other, one)
}

/// Prosody's defaults of new rooms: the name after `muc_room_default_`, and the key. All are off in Prosody.
pub fn prosody_defaults() -> impl Iterator<Item = (&'static str, &'static str)> {
    SITE_DEFAULTS.iter().filter_map(|default| Some((default.prosody?, default.key)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn field(options: &[(&str, &str)], name: &str) -> Option<String> {
        from_ejabberd(options.iter().copied()).fields.remove(name)
    }

    #[test]
    fn ejabberds_own_defaults_are_no_problem() {
        let all: Vec<_> = EJABBERD.iter().map(|(name, default, _)| (*name, *default)).collect();
        assert_eq!(ejabberd_defaults(&all).problems, []);
        assert_eq!(ejabberd_defaults(&all).settings, ejabberd_defaults(&[]).settings);
    }

    #[test]
    fn guests_lack_voice_only_without_members_by_default() {
        assert_eq!(field(&[("moderated", "true")], MODERATED), None);
        assert_eq!(field(&[("members_by_default", "0")], MODERATED).as_deref(), Some("true"));
        let unmoderated = [("moderated", "false"), ("members_by_default", "false")];
        assert_eq!(field(&unmoderated, MODERATED).as_deref(), Some("false"));
    }

    #[test]
    fn a_rule_for_visitors_never_allows_more_private_messages() {
        let rule = [("allow_private_messages_from_visitors", "nobody")];
        assert_eq!(field(&rule, PRIVATE_MESSAGES).as_deref(), Some("participants"));
        assert!(change_from_ejabberd(rule, "moderators").fields.is_empty());
    }

    #[test]
    fn lost_defaults_are_named() {
        let Defaults { settings, problems } = ejabberd_defaults(&[
            ("anonymous", "false"),
            ("allow_query_users", "false"),
            ("logging", "true"),
            ("allow_private_messages", "false"),
            ("presence_broadcast", "visitor,participant,moderator"),
        ]);
        assert!(settings.contains(&("rooms.default_non_anonymous", true)));
        let found: Vec<_> = problems.iter().map(|it| (it.option.as_str(), it.is_restriction())).collect();
        assert_eq!(
            found,
            [("logging", false), ("allow_query_users", true), ("allow_private_messages", true)]
        );
    }
}
