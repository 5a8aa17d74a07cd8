//! PURE: the options of nodes (XEP-0060 §16.4.4) and subscriptions (§16.4.2) that [`NodeConfig`] does not have.
//!
//! Each registered option is stored and applied, or has a fixed value. Any other value is refused, so that no client relies on an
//! option without effect.

use std::collections::BTreeSet;

use althing_proto::form::{FORM_TYPE, Field, Form, FormError, FormKind};
use althing_proto::pubsub::NodeConfig;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_storage::AddedNodeOptions;

const NOTIFICATION_TYPE: &str = "pubsub#notification_type";
const PRESENCE_BASED: &str = "pubsub#presence_based_delivery";
const SUBSCRIBE: &str = "pubsub#subscribe";
const MAX_PAYLOAD_SIZE: &str = "pubsub#max_payload_size";
const LANGUAGE: &str = "pubsub#language";
const CONTACT: &str = "pubsub#contact";
const NODE_TYPE: &str = "pubsub#node_type";
const PURGE_OFFLINE: &str = "pubsub#purge_offline";

const HEADLINE: &str = "headline";
const NORMAL: &str = "normal";
const LEAF: &str = "leaf";

/// The languages that the form offers besides the current one. A submission can have any other.
const OFFERED_LANGUAGES: [&str; 12] =
    ["ar", "de", "en", "es", "fr", "hi", "it", "ja", "pl", "pt", "ru", "zh"];

/// The values of an option that describe what the server does anyway. A field without a value always does.
#[derive(Clone, Copy)]
enum Accepted {
    /// Only the empty value.
    Empty,
    /// One of these spellings.
    OneOf(&'static [&'static str]),
    /// A list with all of these.
    AllOf(&'static [&'static str]),
    /// Any value, because the option only qualifies another one that is refused.
    Any,
}

const ON: Accepted = Accepted::OneOf(&["1", "true"]);
const OFF: Accepted = Accepted::OneOf(&["0", "false"]);

/// The options that are the same for all nodes.
const FIXED_OF_NODES: &[(&str, Accepted)] = &[
    ("pubsub#body_xslt", Accepted::Empty),
    ("pubsub#children", Accepted::Empty),
    ("pubsub#children_association_allowlist", Accepted::Any),
    ("pubsub#children_association_policy", Accepted::Any),
    ("pubsub#children_association_whitelist", Accepted::Any),
    ("pubsub#children_max", Accepted::Any),
    ("pubsub#collection", Accepted::Empty),
    ("pubsub#dataform_xslt", Accepted::Empty),
    (NODE_TYPE, Accepted::OneOf(&[LEAF])),
    ("pubsub#publish_node_full", Accepted::OneOf(&["discard-oldest"])),
    (PURGE_OFFLINE, OFF),
    ("pubsub#tempsub", OFF),
];

/// The options of subscriptions, which are all fixed.
const FIXED_OF_SUBSCRIPTIONS: &[(&str, Accepted)] = &[
    ("pubsub#deliver", ON),
    ("pubsub#digest", OFF),
    ("pubsub#digest_frequency", Accepted::Any),
    ("pubsub#expire", Accepted::Empty),
    ("pubsub#include_body", OFF),
    ("pubsub#show-values", Accepted::AllOf(&["away", "chat", "dnd", "online", "xa"])),
    // XEP-0248 defines these two only for subscriptions to collections.
    ("pubsub#subscription_depth", Accepted::Any),
    ("pubsub#subscription_type", Accepted::Any),
];

impl Accepted {
    fn allows(self, field: &Field) -> bool {
        let given: Vec<&str> =
            field.values.iter().map(|value| value.trim()).filter(|it| !it.is_empty()).collect();
        match self {
            _ if given.is_empty() => true,
            Accepted::Empty => false,
            Accepted::OneOf(spellings) => given.iter().all(|value| spellings.contains(value)),
            Accepted::AllOf(values) => values.iter().all(|value| given.contains(value)),
            Accepted::Any => true,
        }
    }
}

/// The name of the first field that the table lists with other values.
fn first_refused<'a>(table: &[(&str, Accepted)], fields: &'a [Field]) -> Option<&'a str> {
    fields.iter().find_map(|field| {
        let var = field.var.as_deref()?;
        table.iter().any(|(name, accepted)| *name == var && !accepted.allows(field)).then_some(var)
    })
}

/// The first registered node option whose value no node can have.
pub(super) fn unsupported_of_node(fields: &[Field]) -> Option<&str> {
    first_refused(FIXED_OF_NODES, fields)
}

/// The first registered subscription option whose value no subscription can have.
pub(super) fn unsupported_of_subscription(fields: &[Field]) -> Option<&str> {
    first_refused(FIXED_OF_SUBSCRIPTIONS, fields)
}

/// The first publish option that no node can meet: an unknown field (§7.1.5), or an unsupported value.
pub(super) fn unmet_precondition(fields: &[Field]) -> Option<&str> {
    let basic = NodeConfig::default().form(FormKind::Form);
    let is_known = |var: &str| {
        basic.field(var).is_some() || is_added(var) || FIXED_OF_NODES.iter().any(|(name, _)| *name == var)
    };
    let mut names = fields.iter().filter_map(|field| field.var.as_deref());
    names.find(|var| *var != FORM_TYPE && !is_known(var)).or_else(|| unsupported_of_node(fields))
}

/// Whether [`AddedNodeOptions`] has the option with this name.
pub(super) fn is_added(var: &str) -> bool {
    [NOTIFICATION_TYPE, PRESENCE_BASED, SUBSCRIBE, MAX_PAYLOAD_SIZE, LANGUAGE, CONTACT].contains(&var)
}

fn stored_fields(added: &AddedNodeOptions) -> Vec<Field> {
    let kind = if added.has_normal_notifications { NORMAL } else { HEADLINE };
    let kind = Field::list(NOTIFICATION_TYPE).value(kind).option(None, HEADLINE).option(None, NORMAL);
    let size = Field::text(MAX_PAYLOAD_SIZE).all(added.max_payload_bytes.map(|bytes| bytes.to_string()));
    let language = Some(added.language.as_str()).filter(|language| !language.is_empty());
    vec![
        kind.labelled("Message type of notifications; normal ones are kept for offline subscribers"),
        Field::flag(PRESENCE_BASED, added.is_presence_based).labelled("Notify only available subscribers"),
        Field::flag(SUBSCRIBE, !added.refuses_subscriptions).labelled("Allow subscriptions"),
        size.labelled("Maximum payload size in bytes"),
        Field::list(LANGUAGE).all(language).labelled("Language"),
        Field::jids(CONTACT).all(added.contacts.iter().map(String::as_str)).labelled("Contacts"),
    ]
}

/// The fields for the configuration form. Smack refuses to set a field that the form lacks, so it has the two fixed options that
/// applications commonly set.
pub(super) fn form_fields(added: &AddedNodeOptions) -> Vec<Field> {
    let mut fields = stored_fields(added);
    if let Some(field) = fields.iter_mut().find(|field| field.var.as_deref() == Some(LANGUAGE)) {
        let languages: BTreeSet<&str> =
            field.values.iter().map(String::as_str).chain(OFFERED_LANGUAGES).collect();
        field.options = languages.into_iter().map(|language| (None, language.to_owned())).collect();
    }

    fields.push(Field::list(NODE_TYPE).value(LEAF).option(None, LEAF).labelled("Node type"));
    fields.push(
        Field::flag(PURGE_OFFLINE, false).labelled("Purge when the publisher goes offline (not supported)"),
    );
    fields
}

/// The fields whose values differ from the default ones.
pub fn changed_fields(added: &AddedNodeOptions) -> Vec<Field> {
    let defaults = stored_fields(&AddedNodeOptions::default());
    stored_fields(added).into_iter().filter(|field| !defaults.contains(field)).collect()
}

/// The fields for the metadata of a node (§5.4).
pub(super) fn meta_data_fields(added: &AddedNodeOptions) -> impl Iterator<Item = Field> {
    let is_public = |field: &Field| matches!(field.var.as_deref(), Some(LANGUAGE | CONTACT));
    changed_fields(added).into_iter().filter(is_public)
}

/// The options `before` with the submitted values. Options that the submission lacks stay as they are.
pub(super) fn with(before: &AddedNodeOptions, submission: &Form) -> Result<AddedNodeOptions, FormError> {
    let form = Form { fields: stored_fields(before), ..Form::new(FormKind::Form) };
    let answers = form.read(submission)?;

    let mut added = before.clone();
    if let Some(kind) = answers.get(NOTIFICATION_TYPE) {
        added.has_normal_notifications = kind == NORMAL;
    }
    if answers.get(PRESENCE_BASED).is_some() {
        added.is_presence_based = answers.flag(PRESENCE_BASED);
    }
    if answers.get(SUBSCRIBE).is_some() {
        added.refuses_subscriptions = !answers.flag(SUBSCRIBE);
    }
    if answers.has(MAX_PAYLOAD_SIZE) {
        // With a limit of 0, the node would refuse every payload.
        let parse = |bytes: &str| {
            let bytes = bytes.trim().parse().ok().filter(|bytes| *bytes > 0);
            bytes.ok_or_else(|| FormError::Value(MAX_PAYLOAD_SIZE.to_owned()))
        };
        added.max_payload_bytes = answers.get(MAX_PAYLOAD_SIZE).map(parse).transpose()?;
    }
    if answers.has(LANGUAGE) {
        added.language = answers.text(LANGUAGE);
    }
    if answers.has(CONTACT) {
        added.contacts = answers.all(CONTACT).to_vec();
    }
    Ok(added)
}

/// The added options with the submitted changes. `None` if they stay as `before`.
pub(super) fn changed_options(
    before: &AddedNodeOptions,
    form: Option<&Form>,
) -> Result<Option<AddedNodeOptions>, StanzaError> {
    let after = form.map(|form| with(before, form)).transpose().map_err(not_acceptable)?;
    Ok(after.filter(|after| after != before))
}

/// The error for a submitted configuration that is not valid.
pub(super) fn not_acceptable(error: FormError) -> StanzaError {
    StanzaError::new(StanzaCondition::NotAcceptable, error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The fields that Conversations, Converse, Dino, Gajim, Monal and Movim use, in publish options or in a configuration.
    #[test]
    fn the_options_of_common_clients_are_supported() {
        let options =
            |var: &str, value: &str| Form::submit().with(Field::text(format!("pubsub#{var}")).value(value));
        for (var, value) in [
            ("access_model", "open"),
            ("deliver_payloads", "false"),
            ("item_expire", "86400"),
            ("itemreply", "publisher"),
            ("max_items", "max"),
            ("notify_config", "true"),
            ("notify_delete", "true"),
            ("notify_retract", "true"),
            ("notify_sub", "true"),
            ("persist_items", "true"),
            ("publish_model", "open"),
            ("purge_offline", "false"),
            ("send_last_published_item", "never"),
            ("title", "News"),
            ("type", "urn:example"),
        ] {
            assert_eq!(unmet_precondition(&options(var, value).fields), None);
            assert!(NodeConfig::default().with(&options(var, value)).is_ok(), "{var}");
        }
        for (var, value) in [("purge_offline", "true"), ("unheard_of", "x")] {
            assert_eq!(
                unmet_precondition(&options(var, value).fields),
                Some(format!("pubsub#{var}").as_str())
            );
        }
    }
}
