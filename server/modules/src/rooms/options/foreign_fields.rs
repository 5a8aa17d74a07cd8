//! PURE: the fields of the configuration form that apps know from ejabberd and Openfire.

use serde::{Deserialize, Serialize};

use althing_proto::form::{Field, Form};
use althing_proto::room_options::{EJABBERD_FORM_FIELDS, change_from_ejabberd};
use althing_proto::stanza::{StanzaCondition, StanzaError};

use super::{Options, PREFIX, submitted_logging};

const RESERVED_NICK: &str = "x-muc#roomconfig_reservednick";
const CHANGE_NICK: &str = "x-muc#roomconfig_canchangenick";
const REGISTRATION: &str = "x-muc#roomconfig_registration";
const ARCHIVING: &str = "muc#roomconfig_enablearchiving";

/// Openfire's rules for nicknames and their registration. Admins and owners are not exempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(in crate::rooms) struct NickRules {
    /// Whether a user who has reserved a nickname can use no other.
    pub(in crate::rooms) enforces_reserved: bool,
    /// Whether occupants keep the nickname with which they entered.
    pub(in crate::rooms) forbids_change: bool,
    /// Whether only admins can add members and reserve nicknames.
    pub(in crate::rooms) forbids_registration: bool,
}

impl NickRules {
    pub(in crate::rooms) fn is_default(&self) -> bool {
        *self == NickRules::default()
    }

    /// The restrictions of both.
    pub(super) fn restricted_by(self, other: Self) -> Self {
        NickRules {
            enforces_reserved: self.enforces_reserved || other.enforces_reserved,
            forbids_change: self.forbids_change || other.forbids_change,
            forbids_registration: self.forbids_registration || other.forbids_registration,
        }
    }

    /// The fields with the current values. Smack cannot set a field that the form lacks.
    pub(in crate::rooms) fn fields(self) -> [Field; 3] {
        [
            Field::flag(RESERVED_NICK, self.enforces_reserved)
                .labelled("Members must use their reserved nickname"),
            Field::flag(CHANGE_NICK, !self.forbids_change).labelled("Occupants can change their nickname"),
            Field::flag(REGISTRATION, !self.forbids_registration)
                .labelled("Users can register with the room"),
        ]
    }

    /// The rules after a submitted form. Fields that it does not contain keep their values.
    pub(super) fn changed_by(self, submission: &Form) -> Result<Self, StanzaError> {
        let answers = self.fields().into_iter().fold(Form::ask(""), Form::with).read(submission);
        let answers =
            answers.map_err(|error| StanzaError::new(StanzaCondition::NotAcceptable, error.to_string()))?;
        let flag = |var| answers.get(var).map(|_| answers.flag(var));
        Ok(NickRules {
            enforces_reserved: flag(RESERVED_NICK).unwrap_or(self.enforces_reserved),
            forbids_change: flag(CHANGE_NICK).map_or(self.forbids_change, |is_allowed| !is_allowed),
            forbids_registration: flag(REGISTRATION)
                .map_or(self.forbids_registration, |is_allowed| !is_allowed),
        })
    }
}

/// A submitted form in which other servers' fields have set the corresponding ones of this server.
pub(super) fn translate(submission: &Form, current: &Options) -> Form {
    let mut form = submission.clone();
    let mut set = |var: String, value: &str| {
        form.fields.retain(|field| field.var.as_ref() != Some(&var));
        form.fields.push(Field::text(var).value(value));
    };

    // Openfire's apps turn the archive on with the field for public logging. Off, it must not delete the archive: other apps
    // submit that for rooms whose archive they need.
    let ends_archive = current.is_archived && matches!(submission.value(ARCHIVING), Some("0" | "false"));
    if submitted_logging(submission) == Some(true) && !ends_archive {
        set(ARCHIVING.to_owned(), "1");
    }

    let foreign = EJABBERD_FORM_FIELDS.into_iter().filter_map(|name| Some((name, submission.value(name)?)));
    // ejabberd's own fields take effect together with these.
    let standard = [("moderated", "moderatedroom"), ("allowpm", "allowpm")]
        .into_iter()
        .filter_map(|(name, field)| Some((name, submission.value(&format!("{PREFIX}{field}"))?)));
    // `allow_private_messages` must not widen a narrower choice of senders.
    let senders = current.private_message_senders();
    let kept = (senders != "none").then_some(("allowpm", senders));
    let options = kept.into_iter().chain(foreign).chain(standard);
    // XEP-0004 §3.1: a field that is not understood is ignored, so the problems are no errors.
    for (name, value) in change_from_ejabberd(options, senders).fields {
        set(format!("{PREFIX}{name}"), &value);
    }
    form
}
