//! PURE: the options of a room, with ejabberd's names and values.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use althing_base::config::Config;
use althing_proto::room_options::{Problem, ProblemKind, Translation, change_from_ejabberd, to_ejabberd};

use super::arguments::word;
use crate::operations::Error;
use crate::operations::rooms::NewRoomMember;

/// The fields of the configuration form, without their prefix.
type Fields = BTreeMap<String, String>;

/// The changes that options ask for.
pub(super) struct Changes {
    pub(super) fields: Fields,
    pub(super) members: Vec<NewRoomMember>,
}

impl Changes {
    /// Translates `options` for a room that has the fields `current`. A new room has none.
    pub(super) fn of(options: &[(String, String)], current: &Fields, config: &Config) -> Result<Self, Error> {
        let mut members = Vec::new();
        let mut others = Vec::new();
        for (name, value) in options {
            match name.as_str() {
                "affiliations" => members.extend(affiliations(value)?),
                _ => others.push((name.as_str(), value.as_str())),
            }
        }
        let senders = current.get("allowpm").map_or("anyone", String::as_str);
        let Translation { fields, problems } = change_from_ejabberd(others, senders);
        check_problems(problems, config)?;

        let is_true = |value: Option<&String>| value.is_some_and(|value| value == "true");
        let has_password = match fields.get("roomsecret") {
            Some(password) => !password.is_empty(),
            None => is_true(current.get("passwordprotectedroom")),
        };
        if is_true(fields.get("passwordprotectedroom")) && !has_password {
            return Err(Error::invalid(
                "the option password_protected must be false until the option password is set",
            ));
        }
        if fields.get("maxusers").is_some_and(|most| most.parse::<u16>().is_err()) {
            return Err(Error::invalid("the option max_users must be a number up to 65535"));
        }
        let fields = fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        Ok(Changes { fields, members })
    }
}

/// Refuses the options that rooms cannot apply, unless the operator has accepted that.
fn check_problems(mut problems: Vec<Problem>, config: &Config) -> Result<(), Error> {
    let ignored = &config.compatibility.ignored_room_options;
    problems.retain(|problem| !ignored.contains(&problem.option));
    if problems.is_empty() {
        return Ok(());
    }

    let mut text = problems.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ");
    // An invalid value is the back end's mistake, which the setting would only hide.
    if problems.iter().any(|problem| !matches!(problem.kind, ProblemKind::Invalid(_))) {
        text += ". To accept an option without effect, add its name to compatibility.ignored_room_options";
    }
    Err(Error::invalid(text))
}

/// One changed option, with the others that ejabberd would have stored and that decide its effect.
pub(super) fn with_implied(
    name: String,
    value: String,
    current: &Fields,
    config: &Config,
) -> Vec<(String, String)> {
    let implied = match name.as_str() {
        // Rooms store one flag for both options, so the site's default stands in for the room's `members_by_default`.
        "moderated" if follows_site(config) && config.rooms.default_moderated => {
            Some(("members_by_default".to_owned(), false.to_string()))
        }
        "allow_private_messages" => {
            let senders = current.get("allowpm").filter(|senders| *senders != "none");
            senders.map(|senders| ("allowpm".to_owned(), senders.clone()))
        }
        _ => None,
    };
    implied.into_iter().chain([(name, value)]).collect()
}

fn affiliations(list: &str) -> Result<Vec<NewRoomMember>, Error> {
    let member = |entry: &str| {
        let (affiliation, user) = entry
            .split_once([':', '='])
            .ok_or_else(|| Error::invalid("the option affiliations must be like owner=ann@example.org"))?;
        Ok(NewRoomMember { user: user.to_owned(), affiliation: word("affiliations", affiliation)? })
    };
    list.split([',', ';']).filter(|entry| !entry.is_empty()).map(member).collect()
}

fn follows_site(config: &Config) -> bool {
    config.compatibility.api_room_defaults
}

/// The fields that replace the site's defaults in a new room, if the operator has asked for ejabberd's own.
pub(super) fn fixed_fields(config: &Config) -> Fields {
    if follows_site(config) {
        return Fields::new();
    }
    let fields = [
        ("publicroom", "true"),
        ("membersonly", "false"),
        ("allowinvites", "false"),
        ("moderatedroom", "false"),
        ("enablearchiving", "true"),
        ("changesubject", "true"),
        ("whois", "moderators"),
        ("allow_subscription", "false"),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// The answer of `get_room_options`.
pub(super) fn describe(fields: &Fields) -> Value {
    json!(to_ejabberd(fields))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use althing_proto::room_options::{ejabberd_names, from_ejabberd};

    use super::*;

    fn options() -> impl Strategy<Value = Vec<(&'static str, String)>> {
        let names: Vec<_> = ejabberd_names().chain(["unknown"]).collect();
        let value = "true|false|0| 1|anyone|participants|moderators|none|nobody|(?s:.{0,8})";
        prop::collection::vec((select(names), value), 0..12)
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(45), ..ProptestConfig::default() })]

        #[test]
        fn writing_back_a_description_changes_nothing(options in options()) {
            let fields = from_ejabberd(options.iter().map(|(name, value)| (*name, value.as_str()))).fields;
            let stored: Fields = fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone())).collect();
            let described = to_ejabberd(&stored);
            prop_assert!(!described.contains_key("password"));
            let again = from_ejabberd(described.iter().map(|(name, value)| (*name, value.as_str()))).fields;
            // A description omits the password, and the room would have checked the number.
            for (name, value) in fields.iter().filter(|(name, _)| !["roomsecret", "maxusers"].contains(*name)) {
                prop_assert_eq!(again.get(name), Some(value), "{}", name);
            }
        }

        #[test]
        fn no_other_option_hides_a_restriction(options in options()) {
            let others = options.iter().map(|(name, value)| (*name, value.as_str()));
            let restrictions = [("allow_private_messages", "false"), ("captcha_protected", "true")];
            let Translation { fields, problems } = from_ejabberd(others.chain(restrictions));
            prop_assert_eq!(fields["allowpm"].as_str(), "none");
            prop_assert!(problems.iter().any(|it| it.option == "captcha_protected" && it.is_restriction()));
        }
    }
}
