//! PURE: collects the nodes of an account from another server, and gives bookmarks and avatars the forms that they have for users
//! who publish them here.

use std::collections::{BTreeMap, HashMap};

use althing_proto::form::{FORM_TYPE, Field, Form, FormKind};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::pubsub::{AccessModel, Affiliation, MAX_ITEMS, NodeConfig, SubscriptionState};
use althing_proto::time::Timestamp;
use althing_proto::vcard::Photo;
use althing_proto::xml::{Element, own, writer};
use althing_storage::{AddedNodeOptions, ImportData, PubsubItem};

use super::avatars::{DATA, METADATA, payloads_of};
use super::bookmark_forms::{by_room, room_of, to_item, to_stored};
use super::bookmarks::{NODE, STORAGE};
use super::options;
use super::request::account_config;

/// The nodes of one account.
pub struct ImportedNodes {
    owner: BareJid,
    now: Timestamp,
    nodes: BTreeMap<String, ImportedNode>,
}

struct ImportedNode {
    config: NodeConfig,
    added: AddedNodeOptions,
    /// Whether the source has said how many items the node keeps.
    has_limit: bool,
    affiliations: BTreeMap<BareJid, Affiliation>,
    subscriptions: BTreeMap<Jid, SubscriptionState>,
    items: Vec<PubsubItem>,
    /// The index of each item by its id.
    indexes: HashMap<String, usize>,
}

/// A field of a configuration that has no effect.
pub enum UnusedOption {
    /// This server does not have the option.
    Unknown(String),
    /// It cannot have the value.
    Invalid(String),
}

impl UnusedOption {
    /// The note for a field that this server does not have, unless it is off.
    pub fn unknown(field: &Field) -> Option<UnusedOption> {
        let is_on = field.values.iter().any(|value| !matches!(value.as_str(), "" | "0" | "false"));
        field.var.clone().filter(|var| is_on && var != FORM_TYPE).map(UnusedOption::Unknown)
    }
}

impl ImportedNode {
    fn payload(&self, id: &str) -> Option<Element> {
        own::read(&self.items.get(*self.indexes.get(id)?)?.payload).ok()
    }

    fn last_payload(&self) -> Option<Element> {
        self.payload(&self.items.last()?.id)
    }
}

impl ImportedNodes {
    /// No nodes yet. `now` is the time of items without one.
    pub fn new(owner: BareJid, now: Timestamp) -> Self {
        ImportedNodes { owner, now, nodes: BTreeMap::new() }
    }

    fn node(&mut self, name: &str) -> &mut ImportedNode {
        let mut config = account_config(Some(name));
        // A vCard is public by default here, but not on other servers. Only the source can make a node public.
        if config.access == AccessModel::Open {
            config.access = AccessModel::Presence;
        }
        self.nodes.entry(name.to_owned()).or_insert_with(|| ImportedNode {
            config,
            added: AddedNodeOptions::default(),
            has_limit: false,
            affiliations: BTreeMap::new(),
            subscriptions: BTreeMap::new(),
            items: Vec::new(),
            indexes: HashMap::new(),
        })
    }

    /// Sets the options of a node. With an access model that is not known here, only its owner can read it.
    pub fn configure(&mut self, name: &str, fields: Vec<Field>) -> Vec<UnusedOption> {
        let node = self.node(name);
        let mut unused = Vec::new();
        let known = node.config.form(FormKind::Form);
        let (fields, others): (Vec<_>, Vec<_>) = fields
            .into_iter()
            .partition(|field| field.var.as_deref().is_some_and(|var| known.field(var).is_some()));

        for field in others {
            if let Some(var) = field.var.clone().filter(|var| options::is_added(var)) {
                match options::with(&node.added, &Form::submit().with(field)) {
                    Ok(added) => node.added = added,
                    Err(_) => unused.push(UnusedOption::Invalid(var)),
                }
            } else if options::unmet_precondition(std::slice::from_ref(&field)).is_some() {
                unused.extend(UnusedOption::unknown(&field));
            }
        }

        let mut form = Form { fields, ..Form::submit() };
        form.fields.retain(|field| field.var.as_deref() != Some(FORM_TYPE));
        node.has_limit |= form.value("pubsub#max_items").is_some();
        if let Ok(config) = node.config.with(&form) {
            node.config = config;
            return unused;
        }

        // The form as a whole is invalid, so its fields are applied one by one.
        for field in form.fields {
            let var = field.var.clone().unwrap_or_default();
            match node.config.with(&Form::submit().with(field)) {
                Ok(config) => node.config = config,
                Err(_) => {
                    match var.as_str() {
                        "pubsub#access_model" => node.config.access = AccessModel::Whitelist,
                        "pubsub#max_items" => node.has_limit = false,
                        _ => {}
                    }
                    unused.push(UnusedOption::Invalid(var));
                }
            }
        }
        unused
    }

    /// Adds an affiliation. That of the account itself is implied.
    pub fn affiliate(&mut self, name: &str, user: BareJid, affiliation: Affiliation) {
        if user != self.owner {
            self.node(name).affiliations.insert(user, affiliation);
        }
    }

    /// Adds a subscription to the node `name`.
    pub fn subscribe(&mut self, name: &str, subscriber: Jid, state: SubscriptionState) {
        self.node(name).subscriptions.insert(subscriber, state);
    }

    /// Adds an item, in place of an earlier one with its id. Returns the size of the payload in bytes.
    pub fn publish(
        &mut self,
        name: &str,
        id: String,
        payload: &Element,
        publisher: Option<Jid>,
        stamp: Option<Timestamp>,
    ) -> usize {
        self.publish_xml(name, id, writer::to_string(payload, ns::CLIENT), publisher, stamp)
    }

    /// The same for a serialized payload, which is empty if the item has none.
    pub fn publish_xml(
        &mut self,
        name: &str,
        id: String,
        payload: String,
        publisher: Option<Jid>,
        stamp: Option<Timestamp>,
    ) -> usize {
        let publisher = publisher.unwrap_or_else(|| self.owner.clone().into());
        let stamp = stamp.unwrap_or(self.now);
        // A later import recognizes an unchanged item by the digest of these bytes.
        let payload = writer::hashed_form(payload.as_bytes()).into_owned();
        let bytes = payload.len();
        let node = self.node(name);
        let index = *node.indexes.entry(id.clone()).or_insert(node.items.len());
        let item = PubsubItem { id, publisher, stamp, payload: payload.into(), document_bytes: 0, number: 0 };
        match node.items.get_mut(index) {
            Some(earlier) => *earlier = item,
            None => node.items.push(item),
        }
        bytes
    }

    /// Makes items of the bookmarks of old clients, unless the room has one. `private` has the `<query/>` for each namespace of the
    /// private storage, where only the rest stays.
    pub fn convert_bookmarks(&mut self, private: &mut BTreeMap<String, Element>) {
        let published = self.nodes.remove(STORAGE).and_then(|node| node.last_payload());
        let published = published.map(|list| Element::builder("query", ns::PRIVATE).append(list).build());
        let queries: Vec<Element> = private.remove(STORAGE).into_iter().chain(published).collect();
        let known = self.nodes.get(NODE).into_iter().flat_map(|node| &node.items);
        let mut known: std::collections::HashSet<String> =
            known.filter_map(|item| room_of(&item.id)).collect();
        for list in queries.iter().filter_map(|query| query.get_child("storage", STORAGE)) {
            for (room, bookmarks) in by_room(list).into_iter().filter(|(room, _)| known.insert(room.clone()))
            {
                self.publish(NODE, room.clone(), &to_item(&room, &bookmarks, None), None, None);
                // XEP-0411 §5: only the user may read what is copied from the private storage.
                let node = self.node(NODE);
                (node.config.access, node.config.max_items) = (AccessModel::Whitelist, MAX_ITEMS);
                node.affiliations.clear();
            }
        }
        private.extend(queries.first().map(|query| (STORAGE.to_owned(), to_stored(query))));
    }

    /// Makes the avatar of the photo in the vCard, or that of the avatar, if the account has only one of them (XEP-0398).
    pub fn convert_avatar(&mut self, vcard: &mut Option<Element>) {
        let metadata = self.nodes.get(METADATA).and_then(ImportedNode::last_payload);
        match (vcard.as_ref().and_then(Photo::find), metadata) {
            (Some(photo), None) => {
                for (name, payload) in [DATA, METADATA].into_iter().zip(payloads_of(&photo)) {
                    if !self.nodes.contains_key(name) {
                        self.node(name).config.access = AccessModel::Open;
                    }
                    self.publish(name, photo.hash(), &payload, None, None);
                }
            }
            (None, Some(metadata)) => {
                if let Some(photo) = self.public_picture(&metadata) {
                    let vcard = vcard.get_or_insert_with(|| Element::bare("vCard", ns::VCARD));
                    while vcard.remove_child("PHOTO", ns::VCARD).is_some() {}
                    vcard.append_child(photo.to_element());
                }
            }
            _ => {}
        }
    }

    /// The picture that the metadata of an avatar names, if everybody may read it (XEP-0398 §5).
    fn public_picture(&self, metadata: &Element) -> Option<Photo> {
        let info = metadata.children().find(|info| info.name() == "info" && info.attr("url").is_none())?;
        let data = self.nodes.get(DATA).filter(|data| data.config.access == AccessModel::Open)?;
        Photo::from_base64(info.attr("type")?, &data.payload(info.attr("id")?)?.text())
    }

    /// The nodes whose added options have an effect, by name. [`finish`](Self::finish) does not return these options.
    pub fn added_options(&self) -> Vec<(String, AddedNodeOptions)> {
        let effective = |(name, node): (&String, &ImportedNode)| {
            let mut added = node.added.clone();
            // Headlines reach only available users anyway, and ejabberd sets this option on every PEP node.
            added.is_presence_based &= added.has_normal_notifications;
            (added != AddedNodeOptions::default()).then(|| (name.clone(), added))
        };
        self.nodes.iter().filter_map(effective).collect()
    }

    /// The largest number of items in a node.
    pub fn most_items(&self) -> usize {
        self.nodes.values().map(|node| node.items.len()).max().unwrap_or(0)
    }

    /// The data for the store, and the number of old items that are left out because their node keeps fewer.
    pub fn finish(self) -> (Vec<ImportData>, usize) {
        let mut data = Vec::new();
        let mut left_out = 0;
        for (name, node) in self.nodes {
            let ImportedNode { mut config, has_limit, affiliations, subscriptions, items, .. } = node;
            if !has_limit && items.len() > config.max_items as usize {
                config.max_items = MAX_ITEMS;
            }
            let excess = items.len().saturating_sub(config.max_items as usize);

            let access = config.access;
            let options = config.options;
            let affiliations = affiliations.into_iter().collect();
            left_out += excess;
            data.push(ImportData::Node { node: name.clone(), config, options, affiliations });
            data.extend(items.into_iter().skip(excess).map(|item| ImportData::Item {
                node: name.clone(),
                access,
                item,
            }));
            data.extend(subscriptions.into_iter().map(|(subscriber, state)| ImportData::Subscription {
                node: name.clone(),
                access,
                subscriber,
                state,
            }));
        }
        (data, left_out)
    }
}
