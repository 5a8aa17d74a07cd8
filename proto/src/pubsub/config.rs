//! PURE: the configuration of a pubsub node and its form (XEP-0060 §16.4.4).

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::form::{Field, Form, FormError, FormKind};
use crate::named_enum::named_enum;
use crate::time::Timestamp;

/// The `FORM_TYPE` of the configuration form.
pub const NODE_CONFIG: &str = "http://jabber.org/protocol/pubsub#node_config";
/// The `FORM_TYPE` of publish options (XEP-0060 §7.1.5).
pub const PUBLISH_OPTIONS: &str = "http://jabber.org/protocol/pubsub#publish-options";

/// The number of items that means "as many as the service allows" (`max` in forms).
pub const MAX_ITEMS: u32 = u32::MAX;

named_enum! {
    /// Who may subscribe to a node and read its items (XEP-0060 §4.5).
    #[derive(Serialize, Deserialize)]
    AccessModel {
        /// Everybody.
        Open = "open",
        /// Users who may see the owner's presence.
        Presence = "presence",
        /// Contacts in certain groups of the owner's roster.
        Roster = "roster",
        /// Users whose subscription the owner has approved.
        Authorize = "authorize",
        /// Users whom the owner has made members.
        Whitelist = "whitelist",
    }
}

named_enum! {
    /// Who may publish items.
    #[derive(Serialize, Deserialize)]
    PublishModel {
        /// The owner, and users whom the owner has made publishers.
        Publishers = "publishers",
        /// All subscribers.
        Subscribers = "subscribers",
        /// Everybody.
        Open = "open",
    }
}

named_enum! {
    /// When a subscriber gets the last item without asking.
    #[derive(Serialize, Deserialize)]
    SendLast {
        /// Never.
        Never = "never",
        /// With a new subscription.
        OnSubscription = "on_sub",
        /// With a new subscription, and when the subscriber comes online.
        OnSubscriptionAndPresence = "on_sub_and_presence",
    }
}

named_enum! {
    /// What a user may do with a node besides the general rules (XEP-0060 §4.1).
    #[derive(Serialize, Deserialize)]
    Affiliation {
        /// Everything.
        Owner = "owner",
        /// Publish and read.
        Publisher = "publisher",
        /// Publish, but not read.
        PublishOnly = "publish-only",
        /// Read.
        Member = "member",
        /// Nothing.
        Outcast = "outcast",
    }
}

named_enum! {
    /// The state of a subscription (XEP-0060 §4.2).
    #[derive(Serialize, Deserialize)]
    SubscriptionState {
        /// The subscriber is notified.
        Subscribed = "subscribed",
        /// The owner has not approved it yet.
        Pending = "pending",
    }
}

named_enum! {
    /// Whom replies to an item are for (XEP-0060, "Associating Events and Payloads with the Generating Entity").
    #[derive(Default, Serialize, Deserialize)]
    ItemReply {
        /// Items name no publisher.
        #[default]
        None = "none",
        /// The owners of the node, whom its metadata names. Items name nobody.
        Owner = "owner",
        /// The publisher, whom each item names.
        Publisher = "publisher",
    }
}

/// The part of a configuration that the store keeps in a row of its own.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeOptions {
    /// After how many seconds an item is deleted. `None`: never.
    pub item_expire_s: Option<u64>,
    /// Whom replies to an item are for.
    pub reply: ItemReply,
    /// Whether the owners are notified when a subscription begins or ends.
    pub notifies_subscriptions: bool,
}

impl NodeOptions {
    /// Whether an item that was published at `stamp` has expired.
    pub fn has_expired(&self, stamp: Timestamp, now: Timestamp) -> bool {
        self.item_expire_s.is_some_and(|seconds| now.since(stamp) >= Duration::from_secs(seconds))
    }
}

/// The configuration of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeConfig {
    /// A name for people.
    pub title: String,
    /// What the node is for.
    pub description: String,
    /// The namespace of the items' payloads.
    pub payload_type: String,
    /// Who may read.
    pub access: AccessModel,
    /// The groups whose members may read, with [`AccessModel::Roster`].
    pub groups: Vec<String>,
    /// Who may publish.
    pub publish: PublishModel,
    /// How many items are kept. With a further one, the oldest is deleted.
    pub max_items: u32,
    /// Whether items are stored. Otherwise they only cause notifications.
    pub persists: bool,
    /// Whether notifications contain the payload.
    pub has_payloads: bool,
    /// Whether subscribers are notified of new items.
    pub notifies: bool,
    /// Whether subscribers are notified of a changed configuration.
    pub notifies_config: bool,
    /// Whether subscribers are notified when the node is deleted.
    pub notifies_delete: bool,
    /// Whether subscribers are notified of deleted items.
    pub notifies_retract: bool,
    /// When a subscriber gets the last item without asking.
    pub send_last: SendLast,
    /// Further options. They are not encoded with the rest, because the encoding of stored nodes is permanent.
    #[serde(skip)]
    pub options: NodeOptions,
}

impl Default for NodeConfig {
    /// The configuration that XEP-0163 §3 demands of a node that is created by publishing to it.
    fn default() -> Self {
        NodeConfig {
            title: String::new(),
            description: String::new(),
            payload_type: String::new(),
            access: AccessModel::Presence,
            groups: Vec::new(),
            publish: PublishModel::Publishers,
            max_items: 1,
            persists: true,
            has_payloads: true,
            notifies: true,
            notifies_config: false,
            notifies_delete: false,
            notifies_retract: true,
            send_last: SendLast::OnSubscriptionAndPresence,
            options: NodeOptions::default(),
        }
    }
}

/// The access models of a pubsub service. It knows neither presence nor rosters.
const SERVICE_ACCESS: &[AccessModel] = &[AccessModel::Open, AccessModel::Authorize, AccessModel::Whitelist];

impl NodeConfig {
    /// The configuration of a new node of an account. Contacts learn of its deletion (XEP-0060 §8.4.2), or they would go on showing
    /// its last item.
    pub fn of_account() -> Self {
        NodeConfig { notifies_delete: true, ..NodeConfig::default() }
    }

    /// The configuration of a new node of a pubsub service (XEP-0060 §4.5).
    pub fn of_service() -> Self {
        NodeConfig {
            access: AccessModel::Open,
            max_items: MAX_ITEMS,
            notifies_delete: true,
            send_last: SendLast::OnSubscription,
            ..NodeConfig::default()
        }
    }

    /// Checks and changes the configuration for a pubsub service, which knows neither presence nor rosters.
    ///
    /// # Errors
    /// [`FormError`] for an access model that the service does not have.
    pub fn for_service(self) -> Result<Self, FormError> {
        if !SERVICE_ACCESS.contains(&self.access) {
            return Err(FormError::Value("pubsub#access_model".to_owned()));
        }
        let send_last = match self.send_last {
            SendLast::OnSubscriptionAndPresence => SendLast::OnSubscription,
            other => other,
        };
        Ok(NodeConfig { send_last, groups: Vec::new(), ..self })
    }

    /// The form for a node of a pubsub service.
    pub fn service_form(&self, kind: FormKind) -> Form {
        let mut form = self.form_with(kind, SERVICE_ACCESS, &[SendLast::Never, SendLast::OnSubscription]);
        form.fields.retain(|field| field.var.as_deref() != Some("pubsub#roster_groups_allowed"));
        form
    }

    /// The configuration as a form: to fill in, or as a result.
    pub fn form(&self, kind: FormKind) -> Form {
        self.form_with(kind, AccessModel::ALL, SendLast::ALL)
    }

    fn form_with(&self, kind: FormKind, access: &[AccessModel], send_last: &[SendLast]) -> Form {
        let text = |var: &str, value: &str, label| Field::text(var).value(value).labelled(label);
        let flag = |var: &str, value, label| Field::flag(var, value).labelled(label);
        let choice = |var: &str, names: Vec<&'static str>, value: &str, label| {
            let field = Field::list(var).value(value).labelled(label);
            names.into_iter().fold(field, |field, name| field.option(None, name))
        };

        let access = access.iter().map(|choice| choice.name()).collect();
        let publish = PublishModel::ALL.iter().map(|choice| choice.name()).collect();
        let send_last = send_last.iter().map(|choice| choice.name()).collect();
        let max_items = match self.max_items {
            MAX_ITEMS => "max".to_owned(),
            number => number.to_string(),
        };
        let options = self.options;
        let expire = options.item_expire_s.map_or_else(|| "max".to_owned(), |seconds| seconds.to_string());
        let replies = ItemReply::ALL.iter().map(|choice| choice.name()).collect();
        let groups = Field::new(crate::form::FieldKind::ListMulti, "pubsub#roster_groups_allowed")
            .labelled("Roster groups that may read")
            .all(self.groups.iter().map(String::as_str));

        Form::new(kind)
            .typed(NODE_CONFIG)
            .with(text("pubsub#title", &self.title, "Name"))
            .with(text("pubsub#description", &self.description, "Description"))
            .with(text("pubsub#type", &self.payload_type, "Namespace of the payload"))
            .with(choice("pubsub#access_model", access, self.access.name(), "Who may read"))
            .with(groups)
            .with(choice("pubsub#publish_model", publish, self.publish.name(), "Who may publish"))
            .with(text("pubsub#max_items", &max_items, "Maximum number of items to keep"))
            .with(text("pubsub#item_expire", &expire, "Seconds after which an item is deleted"))
            .with(choice("pubsub#itemreply", replies, options.reply.name(), "Who gets replies to an item"))
            .with(flag("pubsub#persist_items", self.persists, "Keep items"))
            .with(flag("pubsub#deliver_payloads", self.has_payloads, "Include the payload in notifications"))
            .with(flag("pubsub#deliver_notifications", self.notifies, "Notify of new items"))
            .with(flag("pubsub#notify_config", self.notifies_config, "Notify of configuration changes"))
            .with(flag("pubsub#notify_delete", self.notifies_delete, "Notify when the node is deleted"))
            .with(flag("pubsub#notify_retract", self.notifies_retract, "Notify of deleted items"))
            .with(flag("pubsub#notify_sub", options.notifies_subscriptions, "Notify owners of subscriptions"))
            .with(choice(
                "pubsub#send_last_published_item",
                send_last,
                self.send_last.name(),
                "When to send the last item",
            ))
    }

    /// This configuration with the submitted values. Fields that are missing in the submission stay as they are, and unknown ones
    /// are ignored.
    ///
    /// # Errors
    /// [`FormError`] with the name of the field.
    pub fn with(&self, submission: &Form) -> Result<NodeConfig, FormError> {
        // Publish options use the same fields with another `FORM_TYPE`.
        let mut form = self.form(FormKind::Form);
        if submission.form_type() == Some(PUBLISH_OPTIONS) {
            form.fields.remove(0);
        }
        let answers = form.read(submission)?;

        let mut config = self.clone();
        let given = |var: &str| submission.field(var).is_some();
        for (var, text) in [
            ("pubsub#title", &mut config.title),
            ("pubsub#description", &mut config.description),
            ("pubsub#type", &mut config.payload_type),
        ] {
            if given(var) {
                *text = answers.get(var).unwrap_or_default().to_owned();
            }
        }
        for (var, flag) in [
            ("pubsub#persist_items", &mut config.persists),
            ("pubsub#deliver_payloads", &mut config.has_payloads),
            ("pubsub#deliver_notifications", &mut config.notifies),
            ("pubsub#notify_config", &mut config.notifies_config),
            ("pubsub#notify_delete", &mut config.notifies_delete),
            ("pubsub#notify_retract", &mut config.notifies_retract),
            ("pubsub#notify_sub", &mut config.options.notifies_subscriptions),
        ] {
            if given(var) {
                *flag = answers.flag(var);
            }
        }
        if given("pubsub#roster_groups_allowed") {
            config.groups = answers.all("pubsub#roster_groups_allowed").to_vec();
        }

        let choice = |var: &str| answers.get(var);
        config.access =
            choice("pubsub#access_model").and_then(AccessModel::from_name).unwrap_or(config.access);
        config.publish =
            choice("pubsub#publish_model").and_then(PublishModel::from_name).unwrap_or(config.publish);
        config.send_last = choice("pubsub#send_last_published_item")
            .and_then(SendLast::from_name)
            .unwrap_or(config.send_last);

        match answers.get("pubsub#max_items") {
            None => {}
            Some("max") => config.max_items = MAX_ITEMS,
            Some(number) => {
                let number = number.trim().parse();
                config.max_items = number.map_err(|_| FormError::Value("pubsub#max_items".to_owned()))?;
            }
        }
        config.options.reply =
            choice("pubsub#itemreply").and_then(ItemReply::from_name).unwrap_or(config.options.reply);

        match answers.get("pubsub#item_expire") {
            None => {}
            Some("max") => config.options.item_expire_s = None,
            Some(seconds) => {
                // Items that expire at once would be accepted and lost.
                let seconds = seconds.trim().parse().ok().filter(|seconds| *seconds > 0);
                let seconds = seconds.ok_or_else(|| FormError::Value("pubsub#item_expire".to_owned()))?;
                config.options.item_expire_s = Some(seconds);
            }
        }

        Ok(config)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_configuration_survives_its_form() {
        let config = NodeConfig {
            title: "Bookmarks".to_owned(),
            access: AccessModel::Roster,
            groups: vec!["Friends".to_owned(), "Work".to_owned()],
            max_items: MAX_ITEMS,
            notifies_delete: true,
            send_last: SendLast::Never,
            options: NodeOptions {
                item_expire_s: Some(86_400),
                reply: ItemReply::Publisher,
                notifies_subscriptions: true,
            },
            ..NodeConfig::default()
        };
        let mut submission = config.form(FormKind::Submit);
        assert_eq!(NodeConfig::default().with(&submission), Ok(config.clone()));
        submission.fields.retain(|field| field.var.as_deref() != Some("pubsub#access_model"));
        let changed = NodeConfig::default().with(&submission).unwrap();
        assert_eq!(changed, NodeConfig { access: AccessModel::Presence, ..config });
    }

    #[test]
    fn a_service_has_no_choices_that_depend_on_presence() {
        let config = NodeConfig::of_service();
        assert_eq!(config.clone().for_service(), Ok(config.clone()));
        assert!(NodeConfig::default().for_service().is_err());
        let sent = NodeConfig { send_last: SendLast::OnSubscriptionAndPresence, ..config.clone() };
        assert_eq!(sent.for_service(), Ok(config.clone()));
        let form = config.service_form(FormKind::Form);
        let options = &form.field("pubsub#access_model").unwrap().options;
        assert_eq!((options.len(), form.field("pubsub#roster_groups_allowed")), (3, None));
    }

    /// XEP-0402 §3: what clients send with bookmarks.
    #[test]
    fn publish_options_have_the_fields_of_the_configuration() {
        let options = Form::submit()
            .typed(PUBLISH_OPTIONS)
            .with(Field::text("pubsub#persist_items").value("true"))
            .with(Field::text("pubsub#max_items").value("max"))
            .with(Field::text("pubsub#send_last_published_item").value("never"))
            .with(Field::text("pubsub#access_model").value("whitelist"))
            .with(Field::text("pubsub#unheard_of").value("x"));
        let config = NodeConfig::default().with(&options).unwrap();
        assert_eq!((config.access, config.max_items), (AccessModel::Whitelist, MAX_ITEMS));
        assert_eq!(config.send_last, SendLast::Never);
    }

    #[test]
    fn a_wrong_value_is_refused_with_its_field() {
        for (var, value) in [
            ("pubsub#access_model", "nobody"),
            ("pubsub#max_items", "many"),
            ("pubsub#max_items", "-1"),
            ("pubsub#item_expire", "0"),
            ("pubsub#item_expire", "soon"),
            ("pubsub#itemreply", "room"),
            ("pubsub#persist_items", "perhaps"),
        ] {
            let form = Form::submit().with(Field::text(var).value(value));
            assert_eq!(NodeConfig::default().with(&form), Err(FormError::Value(var.to_owned())), "{value}");
        }
    }
}
