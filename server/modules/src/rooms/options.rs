//! PURE: the configuration of a room, and the form by which its owners change it (XEP-0045 §10.1.3).

mod foreign_fields;
mod occupant_rules;

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use althing_base::config::Config;
use althing_proto::form::{Field, FieldKind, Form};
use althing_proto::muc::{Affiliation, Role};
use althing_proto::stanza::{StanzaCondition, StanzaError};

pub(super) use foreign_fields::NickRules;
pub(super) use occupant_rules::OccupantRules;

/// The `FORM_TYPE` of the form.
pub(super) const FORM_TYPE: &str = "http://jabber.org/protocol/muc#roomconfig";
/// The names of the fields begin with this.
pub const PREFIX: &str = "muc#roomconfig_";

/// Maximum size of a text in the configuration, in bytes.
const MAX_TEXT_BYTES: usize = 1_024;

/// The values of the field `allowpm`, each with the lowest role that can send private messages.
const PRIVATE_MESSAGES: [(&str, Option<Role>); 4] = [
    ("anyone", Some(Role::Visitor)),
    ("participants", Some(Role::Participant)),
    ("moderators", Some(Role::Moderator)),
    ("none", None),
];

/// The field for public logging (§16.5.3).
const LOGGING: &str = "muc#roomconfig_enablelogging";

/// The field that permits subscriptions, without the prefix. Apps know it by this very name, as on ejabberd.
pub(super) const SUBSCRIPTIONS_OPTION: &str = "allow_subscription";
/// The field that makes a room read-only, without the prefix.
pub(super) const READ_ONLY_OPTION: &str = "readonly";
/// The field with the maximum number of occupants, without the prefix.
pub(super) const MAX_OCCUPANTS_OPTION: &str = "maxusers";
/// Its value if only the limit of the server applies (§10.1.3).
pub(super) const NO_LIMIT: &str = "none";
/// The numbers that it offers besides the current one.
const OCCUPANT_LIMITS: [usize; 9] = [2, 10, 20, 30, 50, 100, 200, 500, 1_000];

const ROLES: [Role; 3] = [Role::Moderator, Role::Participant, Role::Visitor];

/// The configuration of a room. The fields are stored by their names, so new ones can be added.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Options {
    /// Its name.
    pub name: String,
    /// Its description.
    pub description: String,
    /// Its language.
    pub language: String,
    /// Whether it stays when it is empty.
    pub is_persistent: bool,
    /// Whether it is in the list of public rooms.
    pub is_public: bool,
    /// Whether only members can enter.
    pub is_members_only: bool,
    /// Whether guests need permission to speak.
    pub is_moderated: bool,
    /// Whether only moderators can post.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_read_only: bool,
    /// Whether all occupants see real addresses.
    pub is_non_anonymous: bool,
    /// Whether its messages are archived.
    pub is_archived: bool,
    /// The password to enter.
    pub password: Option<String>,
    /// Whether members can invite others to become members.
    pub members_invite: bool,
    /// Whether participants can change the subject.
    pub participants_change_subject: bool,
    /// The lowest role that can send private messages.
    pub private_messages_from: Option<Role>,
    pub(super) broadcast_roles: Vec<Role>,
    /// Maximum number of occupants.
    pub max_occupants: Option<usize>,
    /// Maximum number of earlier messages for new occupants.
    pub max_history: Option<usize>,
    /// Whether users can subscribe (MucSub).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub allows_subscriptions: bool,
    #[serde(skip_serializing_if = "NickRules::is_default")]
    pub(super) nick_rules: NickRules,
    /// Whether the owner has declined public logging, so that only occupants, subscribers and members can read the archive.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_archive_private: bool,
    #[serde(skip_serializing_if = "OccupantRules::is_default")]
    pub(super) occupant_rules: OccupantRules,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            name: String::new(),
            description: String::new(),
            language: String::new(),
            is_persistent: false,
            is_public: true,
            is_members_only: false,
            is_moderated: false,
            is_read_only: false,
            is_non_anonymous: false,
            is_archived: true,
            password: None,
            members_invite: false,
            participants_change_subject: false,
            private_messages_from: Some(Role::Visitor),
            broadcast_roles: ROLES.into(),
            max_occupants: None,
            max_history: None,
            allows_subscriptions: false,
            nick_rules: NickRules::default(),
            is_archive_private: false,
            occupant_rules: OccupantRules::default(),
        }
    }
}

impl Options {
    /// Whether occupants can change their nickname.
    pub fn allows_nick_change(&self) -> bool {
        !self.nick_rules.forbids_change
    }

    /// Whether a user who has reserved a nickname can use no other.
    pub fn enforces_reserved_nick(&self) -> bool {
        self.nick_rules.enforces_reserved
    }

    /// Whether users can register with the room.
    pub fn allows_registration(&self) -> bool {
        !self.nick_rules.forbids_registration
    }

    /// The roles whose presence the other occupants receive.
    pub fn broadcast_roles(&self) -> &[Role] {
        &self.broadcast_roles
    }

    /// The lowest affiliation that may read the archive without entering the room.
    pub(super) fn least_reader(&self) -> Affiliation {
        match (&self.password, self.is_members_only || self.is_archive_private) {
            (Some(_), _) => Affiliation::Owner,
            (None, true) => Affiliation::Member,
            (None, false) => Affiliation::None,
        }
    }

    /// The configuration of a new room, however it is created. Its creator's choices are applied on top of this.
    pub(super) fn initial(config: &Config) -> Self {
        let rooms = &config.rooms;
        Options {
            is_persistent: rooms.default_persistent.unwrap_or(true),
            is_public: rooms.default_public,
            is_members_only: rooms.default_members_only,
            members_invite: rooms.default_members_invite,
            is_moderated: rooms.default_moderated,
            is_non_anonymous: rooms.default_non_anonymous,
            is_archived: rooms.default_archived,
            participants_change_subject: rooms.default_change_subject,
            allows_subscriptions: rooms.default_subscriptions,
            ..Options::default()
        }
    }

    /// Makes this a persistent room that only its members can find and enter. They see each other's addresses.
    ///
    /// The command line, the console and the API create private rooms with this. The web chat is a client, so it submits these
    /// values as `PRIVATE_ROOM` of `server/web/lib/group.js`; `tests/integration/python/test_club.py` compares them.
    pub(super) fn into_private_group(self) -> Self {
        Options {
            is_persistent: true,
            is_public: false,
            is_members_only: true,
            is_non_anonymous: true,
            ..self
        }
    }

    /// This configuration, with every restriction of `other` added. The password is left to the caller.
    pub(super) fn restricted_by(&self, other: &Options) -> Self {
        let senders = self.private_messages_from.zip(other.private_messages_from);
        let mut broadcast_roles = self.broadcast_roles.clone();
        broadcast_roles.retain(|role| other.broadcast_roles.contains(role));

        Options {
            is_public: self.is_public && other.is_public,
            is_members_only: self.is_members_only || other.is_members_only,
            is_moderated: self.is_moderated || other.is_moderated,
            is_read_only: self.is_read_only || other.is_read_only,
            is_non_anonymous: self.is_non_anonymous && other.is_non_anonymous,
            is_archived: self.is_archived && other.is_archived,
            is_archive_private: self.is_archive_private || other.is_archive_private,
            members_invite: self.members_invite && other.members_invite,
            participants_change_subject: self.participants_change_subject
                && other.participants_change_subject,
            private_messages_from: senders.map(|(own, other)| own.max(other)),
            broadcast_roles,
            max_history: self.max_history.into_iter().chain(other.max_history).min(),
            nick_rules: self.nick_rules.restricted_by(other.nick_rules),
            occupant_rules: self.occupant_rules.restricted_by(other.occupant_rules),
            ..self.clone()
        }
    }

    /// The form with the current values.
    pub fn form(&self) -> Form {
        let field =
            |kind, name: &str, label: &str| Field::new(kind, format!("{PREFIX}{name}")).labelled(label);
        let text = |name, label, value: &str| field(FieldKind::TextSingle, name, label).value(value);
        let flag =
            |name: &str, label: &str, value| Field::flag(format!("{PREFIX}{name}"), value).labelled(label);
        let number = |value: Option<usize>| value.map(|number| number.to_string()).unwrap_or_default();
        let choice = |kind, name, label, options: &[&str]| {
            options.iter().fold(field(kind, name, label), |field, option| field.option(Some(option), *option))
        };
        let senders = PRIVATE_MESSAGES.map(|(name, _)| name);

        Form::ask("Room configuration")
            .typed(FORM_TYPE)
            .with(text("roomname", "Name", &self.name))
            .with(text("roomdesc", "Description", &self.description))
            .with(text("lang", "Language, such as en", &self.language))
            .with(flag("persistentroom", "Keep the room when it is empty", self.is_persistent))
            .with(flag("publicroom", "Show the room in the list of rooms", self.is_public))
            .with(flag("membersonly", "Only members can enter", self.is_members_only))
            .with(flag("allowinvites", "Members can invite others to become members", self.members_invite))
            .with(flag("moderatedroom", "Guests need permission to speak", self.is_moderated))
            .with(flag(READ_ONLY_OPTION, "Only moderators can post", self.is_read_only))
            .with(flag(
                "changesubject",
                "Participants can change the subject",
                self.participants_change_subject,
            ))
            .with(flag("enablearchiving", "Archive the messages", self.is_archived))
            .with(flag("passwordprotectedroom", "A password is needed to enter", self.password.is_some()))
            .with(field(FieldKind::TextPrivate, "roomsecret", "Password").all(self.password.clone()))
            .with(
                choice(FieldKind::ListSingle, "whois", "Who sees real addresses", &["moderators", "anyone"])
                    .value(if self.is_non_anonymous { "anyone" } else { "moderators" }),
            )
            .with(
                choice(FieldKind::ListSingle, "allowpm", "Who can send private messages", &senders)
                    .value(self.private_message_senders()),
            )
            .with(
                choice(
                    FieldKind::ListMulti,
                    "presencebroadcast",
                    "Roles that are shown",
                    &ROLES.map(Role::name),
                )
                .all(self.broadcast_roles.iter().map(|role| role.name())),
            )
            .with(self.max_occupants_field())
            .with(text(
                "historylength",
                "Maximum number of history messages for new occupants",
                &number(self.max_history),
            ))
            .with(flag(
                SUBSCRIPTIONS_OPTION,
                "Users can subscribe without joining",
                self.allows_subscriptions,
            ))
    }

    /// The field for public logging. Smack's `MucConfigFormManager` cannot set it unless the form has it.
    pub(super) fn logging_field(&self) -> Field {
        Field::flag(LOGGING, self.is_archived && !self.is_archive_private)
            .labelled("Users who could enter without a password can read the archive from outside")
    }

    /// §16.5.3 registers this field as a list, and libraries that know the registry discard a form with another type.
    fn max_occupants_field(&self) -> Field {
        let limits: BTreeSet<usize> = OCCUPANT_LIMITS.into_iter().chain(self.max_occupants).collect();
        let choices = limits.iter().map(ToString::to_string).chain([NO_LIMIT.to_owned()]);
        let field =
            Field::list(format!("{PREFIX}{MAX_OCCUPANTS_OPTION}")).labelled("Maximum number of occupants");
        choices
            .fold(field, |field, choice| field.option(Some(&choice), &choice))
            .value(self.max_occupants.map_or(NO_LIMIT.to_owned(), |limit| limit.to_string()))
    }

    /// The form against which a submission is checked. It accepts any number of occupants, and the rules for occupants.
    pub(super) fn accepted_form(&self) -> Form {
        let mut form = self.form();
        let var = Some(format!("{PREFIX}{MAX_OCCUPANTS_OPTION}"));
        form.fields.iter_mut().filter(|field| field.var == var).for_each(|field| field.options.clear());
        form.fields.extend(self.occupant_rules.fields());
        form
    }

    /// The value of the field `allowpm`.
    pub(super) fn private_message_senders(&self) -> &'static str {
        let current = PRIVATE_MESSAGES.iter().find(|(_, role)| *role == self.private_messages_from);
        current.map_or("none", |(name, _)| name)
    }

    /// The configuration after a submitted form. Fields that it does not contain keep their values.
    pub(super) fn changed_by(&self, submission: &Form) -> Result<Options, StanzaError> {
        let refuse = |text: String| StanzaError::new(StanzaCondition::NotAcceptable, text);
        let submission = &foreign_fields::translate(submission, self);
        let answers = self.accepted_form().read(submission).map_err(|error| refuse(error.to_string()))?;
        let mut new = self.clone();
        let mut wants_password = None;
        for var in submission.fields.iter().filter_map(|field| field.var.as_deref()) {
            let text = answers.text(var);
            let flag = answers.flag(var);
            if text.len() > MAX_TEXT_BYTES {
                return Err(refuse(format!("the field {var} has more than {MAX_TEXT_BYTES} bytes")));
            }
            let number = || match text.trim() {
                "" | NO_LIMIT => Ok(None),
                digits => {
                    digits.parse().map(Some).map_err(|_| refuse(format!("the field {var} is not a number")))
                }
            };
            match var.strip_prefix(PREFIX).unwrap_or_default() {
                "roomname" => new.name = text,
                "roomdesc" => new.description = text,
                "lang" => new.language = text,
                "persistentroom" => new.is_persistent = flag,
                "publicroom" => new.is_public = flag,
                "membersonly" => new.is_members_only = flag,
                "allowinvites" => new.members_invite = flag,
                "moderatedroom" => new.is_moderated = flag,
                READ_ONLY_OPTION => new.is_read_only = flag,
                "changesubject" => new.participants_change_subject = flag,
                "enablearchiving" => new.is_archived = flag,
                "passwordprotectedroom" => wants_password = Some(flag),
                "roomsecret" => new.password = Some(text).filter(|text| !text.is_empty()),
                "whois" => new.is_non_anonymous = text == "anyone",
                "allowpm" => {
                    let chosen = PRIVATE_MESSAGES.iter().find(|(name, _)| *name == text);
                    new.private_messages_from = chosen.map_or(new.private_messages_from, |(_, role)| *role);
                }
                "presencebroadcast" => {
                    new.broadcast_roles =
                        ROLES.into_iter().filter(|role| text.contains(role.name())).collect();
                }
                MAX_OCCUPANTS_OPTION => new.max_occupants = number()?.filter(|most| *most > 0),
                SUBSCRIPTIONS_OPTION => new.allows_subscriptions = flag,
                "historylength" => new.max_history = number()?,
                name => new.occupant_rules.set(name, flag),
            }
        }
        new.nick_rules = self.nick_rules.changed_by(submission)?;

        // Without an archive the field is always off, so a client that returns the whole form has not chosen that.
        if new.is_archived
            && let Some(is_public) = submitted_logging(submission)
        {
            new.is_archive_private = !is_public;
        }

        match wants_password {
            Some(true) if new.password.is_none() => return Err(refuse("the password is empty".to_owned())),
            // An owner who types a new password and forgets the flag does not want an open room.
            Some(false) if self.password.is_some() => new.password = None,
            _ => {}
        }
        Ok(new)
    }
}

/// The value of the field for public logging, if a submitted form has one.
pub(super) fn submitted_logging(submission: &Form) -> Option<bool> {
    match submission.value(LOGGING)?.trim() {
        "1" | "true" => Some(true),
        "0" | "false" => Some(false),
        _ => None,
    }
}
