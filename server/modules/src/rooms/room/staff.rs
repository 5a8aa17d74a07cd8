//! PURE: the full lists of owners and admins in the configuration form (§10.1.3, §10.2).

use std::collections::{BTreeMap, BTreeSet};

use althing_proto::form::{Field, Form};
use althing_proto::jid::{self, BareJid};
use althing_proto::muc::Affiliation;
use althing_proto::stanza::{StanzaCondition, StanzaError};

use super::rights::{AffiliationChange, MAX_ITEMS};
use super::{Handled, Room};
use crate::rooms::options::{PREFIX, SUBSCRIPTIONS_OPTION};

const OWNERS: &str = "muc#roomconfig_roomowners";
const ADMINS: &str = "muc#roomconfig_roomadmins";

/// The users in a field of a submitted form; `None` if it does not have the field.
fn users_in(form: &Form, var: &str) -> Handled<Option<BTreeSet<BareJid>>> {
    let Some(field) = form.field(var) else { return Ok(None) };
    let invalid = |_| {
        StanzaError::new(StanzaCondition::NotAcceptable, format!("the field {var} has an invalid address"))
    };
    let values = field.values.iter().map(|value| value.trim()).filter(|value| !value.is_empty());
    values.map(|value| Ok(jid::parse(value).map_err(invalid)?.into_bare())).collect::<Handled<_>>().map(Some)
}

impl Room {
    /// The configuration form. It lacks the two lists if one request could not change them.
    pub(super) fn configuration_form(&self) -> Form {
        let field = |var: &str, label: &str, affiliation| {
            Field::jids(var)
                .labelled(label)
                .all(self.users_with(affiliation).map(|member| member.user.as_str()))
        };
        let lists =
            [field(ADMINS, "Admins", Affiliation::Admin), field(OWNERS, "Owners", Affiliation::Owner)];

        let options = &self.settings.options;
        let mut form = options.form().with(options.logging_field());
        let subscriptions = Some(format!("{PREFIX}{SUBSCRIPTIONS_OPTION}"));
        for field in form.fields.iter_mut().filter(|field| field.var == subscriptions) {
            field.var = Some(SUBSCRIPTIONS_OPTION.to_owned());
        }

        // An owner must be able to see and undo a rule that is in effect.
        let needs_nick_rules =
            self.facts.config.compatibility.openfire_room_fields || !options.nick_rules.is_default();
        if needs_nick_rules {
            form.fields.extend(options.nick_rules.fields());
        }

        for mut field in options.occupant_rules.fields_in_effect() {
            // Apps know these fields without the prefix, as on ejabberd.
            field.var = field.var.map(|var| var.trim_start_matches(PREFIX).to_owned());
            form.fields.push(field);
        }

        if lists.iter().map(|list| list.values.len()).sum::<usize>() <= MAX_ITEMS {
            form.fields.extend(lists);
        }
        form
    }

    /// The changes that give the room the owners and admins of a submitted form.
    pub(super) fn staff_changes(&self, form: &Form) -> Handled<Vec<AffiliationChange>> {
        // A room needs an owner, so an empty list comes from a client that has not filled in the field.
        let owners = users_in(form, OWNERS)?.filter(|owners| !owners.is_empty());
        let admins = users_in(form, ADMINS)?;
        let mut wanted = BTreeMap::new();
        if admins.is_some() {
            wanted.extend(self.users_with(Affiliation::Admin).map(|old| (&old.user, Affiliation::Member)));
        }
        if owners.is_some() {
            // §10.2: a former owner is an admin, unless the form says who the admins are.
            let former = if admins.is_some() { Affiliation::Member } else { Affiliation::Admin };
            wanted.extend(self.users_with(Affiliation::Owner).map(|old| (&old.user, former)));
        }
        let stays_owner = |user: &BareJid| owners.is_none() && self.affiliation(user) == Affiliation::Owner;
        wanted.extend(
            admins.iter().flatten().filter(|user| !stays_owner(user)).map(|user| (user, Affiliation::Admin)),
        );
        wanted.extend(owners.iter().flatten().map(|user| (user, Affiliation::Owner)));
        wanted.retain(|user, new| self.affiliation(user) != *new);
        if wanted.len() > MAX_ITEMS {
            let text = format!("a form can change at most {MAX_ITEMS} owners and admins");
            return Err(StanzaError::new(StanzaCondition::NotAcceptable, text));
        }
        Ok(wanted.into_iter().map(|(user, new)| AffiliationChange::new(user.clone(), new)).collect())
    }
}
