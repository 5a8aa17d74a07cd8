//! PURE: checks the records of an account, and converts them for the store.
//!
//! Messages are converted one by one. The rest is collected until the account ends, because its parts depend on each other.

use std::collections::BTreeMap;
use std::time::Duration;

use althing_modules::pubsub::import::{ImportedNodes, UnusedOption};
use althing_modules::{read_archive_preferences, read_privacy_list, vcard_document};
use althing_moving::model::{Origin, Record, Setting};
use althing_proto::form::Field;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::pubsub::{Affiliation, SubscriptionState};
use althing_proto::roster::{MAX_GROUPS, MAX_REQUEST_BYTES, MAX_TEXT_BYTES, RosterItem, Subscription};
use althing_proto::sasl::keys::MAX_ITERATIONS;
use althing_proto::sasl::{Credentials, Hash, Mechanism, ScramKeys, Secret};
use althing_proto::stanza::{Kind, PresenceType, Stanza};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name, writer};
use althing_storage::{AddedNodeOptions, ImportData, MAX_NODE_USERS, NewDocument};

use crate::messages::{self, Message, SameTime, Unusable, address};
use crate::report::Report;
use crate::settings::ImportSettings;

pub(super) const DAY: Duration = Duration::from_hours(24);
/// Maximum size of what is collected for one account, in bytes.
const MAX_COLLECTED_BYTES: usize = 128 << 20;
/// The size that a record counts as, besides its XML.
const RECORD_BYTES: usize = 512;
/// Maximum length of a salt in bytes. It has to fit into a challenge.
const MAX_SALT_BYTES: usize = 1_024;

/// The inputs of the conversion of a record, and its report.
pub(super) struct Context<'a> {
    pub(super) settings: &'a ImportSettings,
    pub(super) now: Timestamp,
    pub(super) origin: &'a Origin,
    pub(super) report: &'a mut Report,
}

impl Context<'_> {
    /// Reports a second contact or affiliation for `address`, and returns whether it replaces the first. It does if its `spelling` is
    /// normalized, because the old server has looked up that one.
    pub(super) fn replaces_duplicate(&mut self, spelling: &str, address: &BareJid) -> bool {
        self.report.omit(
            self.origin,
            "of several contacts or affiliations with the same address, only one is imported",
        );
        spelling == address.as_str()
    }

    /// Reports options of a node or room that have no effect.
    pub(super) fn report_options(&mut self, unused: Vec<UnusedOption>) {
        for option in unused {
            match option {
                UnusedOption::Unknown(var) => {
                    self.report.omit(self.origin, &format!("this server has no option {var}"))
                }
                UnusedOption::Invalid(var) => {
                    self.report.skip(
                        self.origin,
                        &format!("this server does not support this value of the option {var}"),
                    );
                }
            }
        }
    }
}

/// The fields of a form with these settings.
pub(super) fn fields(settings: Vec<Setting>) -> Vec<Field> {
    settings.into_iter().map(|Setting { var, values }| Field::text(var).all(values)).collect()
}

/// An account that is being read.
pub(super) struct Account {
    user: BareJid,
    password: Option<Secret>,
    credentials: Credentials,
    created: Option<Timestamp>,
    is_disabled: bool,
    disabled_since: Option<Timestamp>,
    /// Whether a directory or a provider checks its logins.
    pub(super) is_linked: bool,
    roster: BTreeMap<BareJid, RosterItem>,
    vcard: Option<Element>,
    /// The `<query/>` for each namespace.
    private: BTreeMap<String, Element>,
    nodes: ImportedNodes,
    /// Privacy lists and preferences.
    lists: Vec<ImportData>,
    default_list: Option<String>,
    /// They come after the default list, which they are a part of.
    blocked: Vec<ImportData>,
    collected_bytes: usize,
    archived_bytes: u64,
    archived_at: SameTime,
    waiting_at: SameTime,
}

impl Account {
    pub(super) fn new(user: BareJid, now: Timestamp) -> Self {
        Account {
            nodes: ImportedNodes::new(user.clone(), now),
            user,
            password: None,
            credentials: Credentials::default(),
            created: None,
            is_disabled: false,
            disabled_since: None,
            is_linked: false,
            roster: BTreeMap::new(),
            vcard: None,
            private: BTreeMap::new(),
            lists: Vec::new(),
            default_list: None,
            blocked: Vec::new(),
            collected_bytes: 0,
            archived_bytes: 0,
            archived_at: SameTime::default(),
            waiting_at: SameTime::default(),
        }
    }

    pub(super) fn has_password(&self) -> bool {
        self.has_plain_password() || !self.credentials.is_empty()
    }

    pub(super) fn has_plain_password(&self) -> bool {
        self.password.is_some()
    }

    pub(super) fn disable(&mut self) {
        self.is_disabled = true;
    }

    /// Takes a record. Returns it if it is a message.
    pub(super) fn add(
        &mut self,
        record: Record,
        context: &mut Context<'_>,
    ) -> Result<Option<ImportData>, Unusable> {
        match record {
            Record::Archived { id, stamp, message, .. } => {
                let message = Message::read(message, &self.user, id)?;
                self.archived_bytes += message.stanza.to_bytes().len() as u64;
                return Ok(Some(message.archived(&self.user, stamp, self.archived_at.count(stamp))));
            }
            Record::Waiting { stamp, message } => {
                // The expiry period restarts, since the user may have been unable to reach the old server recently.
                let times = (context.now, context.now.after(DAY * context.settings.expiry_days));
                return messages::waiting(message, &self.user, stamp, times, &mut self.waiting_at).map(Some);
            }

            Record::Password(password) => self.password = Some(password),
            Record::Keys(hash, keys) => *self.credentials.keys_mut(hash) = checked_keys(hash, keys)?,
            Record::Created(time) => self.created = Some(time.min(context.now)),
            Record::Disabled => self.is_disabled = true,
            Record::DisabledSince(time) => self.disabled_since = Some(time),

            _ if self.collected_bytes > MAX_COLLECTED_BYTES => {
                let max_mib = MAX_COLLECTED_BYTES >> 20;
                return Err(Unusable::Skipped(format!(
                    "the account has more than {max_mib} MiB besides its messages"
                )));
            }
            record => self.collected_bytes += RECORD_BYTES + self.collect(record, context)?,
        }
        Ok(None)
    }

    /// Returns the size of the record's XML, if it can be large.
    fn collect(&mut self, record: Record, context: &mut Context<'_>) -> Result<usize, Unusable> {
        let size = |element: &Element| stored_xml(element).len();
        match record {
            Record::Contact(item) => {
                let spelling = item.attr("jid").unwrap_or_default();
                let mut item = contact(&item)?;
                let is_repeated = self.roster.get(&item.jid).is_some_and(|earlier| earlier.listed);
                if is_repeated && !context.replaces_duplicate(spelling, &item.jid) {
                    return Ok(0);
                }
                item.pending_in = self.roster.remove(&item.jid).and_then(|earlier| earlier.pending_in);
                let bytes = item.groups.iter().chain(&item.name).map(String::len).sum();
                self.roster.insert(item.jid.clone(), item);
                return Ok(bytes);
            }
            Record::SubscriptionRequest(presence) => {
                let (from, request) = request(presence, &self.user)?;
                let bytes = request.len();
                let unlisted = RosterItem { listed: false, ..RosterItem::new(from.clone()) };
                self.roster.entry(from).or_insert(unlisted).pending_in = Some(request);
                return Ok(bytes);
            }

            Record::Vcard(vcard) if vcard.is("vCard", ns::VCARD) => self.vcard = Some(vcard),
            Record::Blocked(jid) => self.blocked.push(ImportData::Blocked(address(&jid, "the blocked")?)),
            Record::PrivacyList(list) => {
                let bytes = size(&list);
                let list = read_privacy_list(list)
                    .map_err(|error| Unusable::Broken(format!("privacy list: {error}")))?;
                self.lists.extend(list.map(|(name, rules)| ImportData::PrivacyList { name, rules }));
                return Ok(bytes);
            }
            Record::DefaultPrivacyList(name) => self.default_list = Some(name),
            // `ejabberdctl ban_account` keeps the password, and stores only this. Some versions of `unban_account` leave it empty.
            Record::Private(element) if element.is("banned", "jabber:ejabberd:banned") => {
                self.is_disabled |= element.children().next().is_some();
            }
            Record::Private(element) => {
                let bytes = size(&element);
                let query =
                    self.private.entry(element.ns()).or_insert_with(|| Element::bare("query", ns::PRIVATE));
                query.append_child(element);
                return Ok(bytes);
            }
            Record::ArchivePreferences(element) => {
                let preferences = read_archive_preferences(&element)
                    .map_err(|error| Unusable::Broken(format!("archive preferences: {error}")))?;
                self.lists.push(ImportData::ArchivePreferences(preferences));
                return Ok(size(&element));
            }

            Record::Node { node, config } => {
                context.report_options(self.nodes.configure(&node, fields(config)))
            }
            Record::NodeAffiliation { affiliation, .. } if affiliation == "none" => {}
            Record::NodeAffiliation { node, jid, affiliation } => {
                let affiliation =
                    Affiliation::from_name(&affiliation).ok_or("the affiliation is not one of XEP-0060")?;
                self.nodes.affiliate(&node, address(&jid, "the affiliated")?.into_bare(), affiliation);
            }
            Record::NodeSubscription { state, .. } if state == "none" => {}
            Record::NodeSubscription { node, jid, state } => {
                let unknown =
                    || Unusable::Skipped(format!("this server has no subscriptions in the state {state:?}"));
                let state = SubscriptionState::from_name(&state).ok_or_else(unknown)?;
                self.nodes.subscribe(&node, address(&jid, "the subscriber")?, state);
            }
            Record::Item { node, id, published, publisher, payload } => {
                let publisher = publisher.map(|jid| address(&jid, "the publisher")).transpose()?;
                return Ok(self.nodes.publish(&node, id, &payload, publisher, published));
            }
            Record::EmptyItem { node, id, published, publisher } => {
                let publisher = publisher.map(|jid| address(&jid, "the publisher")).transpose()?;
                self.nodes.publish_xml(&node, id, String::new(), publisher, published);
            }

            _ => return Err("this data does not belong to an account".into()),
        }
        Ok(0)
    }

    /// The rest of the account. The keys are the last data, so that nobody logs in before all is there. `derive` makes the keys of a
    /// password.
    pub(super) fn finish(
        mut self,
        context: &mut Context<'_>,
        derive: impl FnOnce(&Secret) -> anyhow::Result<Credentials>,
    ) -> Vec<ImportData> {
        self.nodes.convert_bookmarks(&mut self.private);
        self.nodes.convert_avatar(&mut self.vcard);

        match self.password.as_ref().map(derive) {
            Some(Ok(credentials)) => self.credentials = credentials,
            Some(Err(error)) if self.credentials.is_empty() => {
                context.report.broken(context.origin, &error.to_string())
            }
            _ => {}
        }
        self.warn(context);

        let mut data = Vec::new();
        for mut item in self.roster.into_values() {
            item.pending_in.take_if(|_| item.subscription.is_from());
            data.push(ImportData::Contact(item));
        }
        let is_default = |list: &ImportData| matches!(list, ImportData::PrivacyList { name, .. } if Some(name) == self.default_list.as_ref());
        let has_default = self.lists.iter().any(is_default);

        data.extend(self.lists);
        if has_default {
            data.extend(self.default_list.map(ImportData::DefaultList));
        }
        data.extend(self.blocked);
        data.extend(self.private.into_iter().map(|(key, query)| {
            let value = stored_xml(&query).into();
            ImportData::Private { namespace: ns::PRIVATE.to_owned(), key, value }
        }));
        data.extend(self.vcard.map(|vcard| {
            let NewDocument { content, note, words, shown } = vcard_document(&self.user, &vcard);
            let content = writer::hashed_form(&content).into_owned().into();
            ImportData::Document { name: ns::VCARD.to_owned(), content, note, words, shown }
        }));
        data.extend(finish_nodes(self.nodes, context));

        data.push(ImportData::Standing {
            created: self.created,
            disabled: self.is_disabled.then_some(self.disabled_since.unwrap_or(context.now)),
        });
        data.extend((!self.credentials.is_empty()).then(|| ImportData::Keys(Box::new(self.credentials))));
        data
    }

    /// The options of its nodes that are imported separately, by the name of the node.
    pub(super) fn added_node_options(&self) -> Vec<(String, AddedNodeOptions)> {
        self.nodes.added_options()
    }

    /// Only the nodes, for a pubsub service.
    pub(super) fn into_nodes(self, context: &mut Context<'_>) -> Vec<ImportData> {
        if self.nodes.most_items() > context.settings.pubsub_items {
            context
                .report
                .warn("a node will lose its oldest items on the next publish: raise limits.pubsub_items");
        }
        finish_nodes(self.nodes, context)
    }

    /// Reports what the configuration of this server does not let the user keep or do.
    fn warn(&self, context: &mut Context<'_>) {
        let settings = context.settings;
        let mut mechanisms = settings.mechanisms.iter().filter_map(|name| Mechanism::from_name(name));
        let can_log_in =
            mechanisms.any(|mechanism| mechanism.hash().is_none_or(|hash| self.credentials.has(hash)));
        let warnings = [
            (
                self.credentials.is_empty() && !self.is_linked,
                "the source has no password: set one with `althing user passwd`",
            ),
            (
                !self.credentials.is_empty() && !can_log_in,
                "the user cannot log in: add PLAIN or the mechanism of the old server to auth.mechanisms",
            ),
            (
                self.roster.values().filter(|item| item.listed).count() > settings.roster_items,
                "the user cannot add contacts: raise limits.roster_items",
            ),
            (
                self.nodes.most_items() > settings.pubsub_items,
                "a PEP node will lose its oldest items on the next publish: raise limits.pubsub_items",
            ),
            (
                settings.archive_bytes > 0 && self.archived_bytes > settings.archive_bytes,
                "the oldest messages will be deleted within minutes: raise archive.max_bytes_per_user and \
                 import again",
            ),
        ];

        warnings
            .into_iter()
            .filter(|(applies, _)| *applies)
            .for_each(|(_, warning)| context.report.warn(warning));
    }
}

fn finish_nodes(nodes: ImportedNodes, context: &mut Context<'_>) -> Vec<ImportData> {
    let (mut nodes, left_out) = nodes.finish();
    (0..left_out).for_each(|_| context.report.skip(context.origin, "the node has newer items, and is full"));
    for node in &mut nodes {
        if let ImportData::Node { affiliations, .. } = node
            && affiliations.len() > MAX_NODE_USERS
        {
            // Without a ban, its user could read the node.
            affiliations.sort_by_key(|(_, affiliation)| *affiliation != Affiliation::Outcast);
            let reason = format!("a PEP node can have at most {MAX_NODE_USERS} affiliations");
            affiliations.drain(MAX_NODE_USERS..).for_each(|_| context.report.skip(context.origin, &reason));
        }
    }
    nodes
}

fn checked_keys(hash: Hash, keys: ScramKeys) -> Result<ScramKeys, Unusable> {
    if keys.stored_key.len() != hash.output_len() || keys.server_key.len() != hash.output_len() {
        return Err("the SCRAM keys do not have the length of their hash function".into());
    }
    if !(1..=MAX_SALT_BYTES).contains(&keys.salt.len()) {
        return Err("the SCRAM salt is empty or too long".into());
    }
    if !(1..=MAX_ITERATIONS).contains(&keys.iterations) {
        return Err(Unusable::Skipped(format!(
            "the SCRAM iteration count is not within 1 to {MAX_ITERATIONS}"
        )));
    }
    Ok(keys)
}

/// RFC 6121 §2.1.2.
fn contact(item: &Element) -> Result<RosterItem, Unusable> {
    let jid = address(item.attr("jid").unwrap_or_default(), "the contact")?.into_bare();
    let subscription = [Subscription::None, Subscription::To, Subscription::From, Subscription::Both]
        .into_iter()
        .find(|known| known.as_str() == item.attr("subscription").unwrap_or("none"))
        .ok_or("the subscription is not none, to, from or both")?;
    let name = item.attr("name").filter(|name| !name.is_empty()).map(str::to_owned);
    let mut groups: Vec<String> = Vec::new();
    for group in item.children().filter(|child| child.name() == "group").map(Element::text) {
        if !group.is_empty() && groups.len() <= MAX_GROUPS && !groups.contains(&group) {
            groups.push(group);
        }
    }
    if groups.len() > MAX_GROUPS || groups.iter().chain(&name).any(|text| text.len() > MAX_TEXT_BYTES) {
        let reason = format!(
            "a contact can have at most {MAX_GROUPS} groups, and names of at most {MAX_TEXT_BYTES} bytes"
        );
        return Err(Unusable::Skipped(reason));
    }
    let ask = item.attr("ask") == Some("subscribe") && !subscription.is_to();
    let approved = matches!(item.attr("approved"), Some("true" | "1")) && !subscription.is_from();
    Ok(RosterItem { name, groups, subscription, ask, approved, ..RosterItem::new(jid) })
}

/// The sender of a subscription request, and the stanza to store. One that is too large loses its content.
fn request(presence: Element, user: &BareJid) -> Result<(BareJid, Vec<u8>), Unusable> {
    let kind = Kind::Presence(PresenceType::Subscribe);
    let stanza = Stanza::parse(presence).ok().filter(|stanza| stanza.kind() == kind);
    let stanza = stanza.ok_or("this is not a subscription request, or one of its addresses is not valid")?;
    let from = stanza.from().ok_or("the subscription request has no sender")?.to_bare();
    let xml = stanza.with_from(from.clone()).with_to(user.clone()).to_standalone();
    let mut xml = writer::hashed_form(&xml).into_owned();
    if xml.len() > MAX_REQUEST_BYTES {
        let plain = Element::builder("presence", ns::CLIENT).set(name!("type"), "subscribe").build();
        xml = Stanza::from_parts(kind, Some(from.clone().into()), Some(user.clone().into()), plain)
            .to_standalone();
    }
    Ok((from, xml))
}

/// Imported XML is stored in its hashed form, because a later import recognizes unchanged data by the digest of these bytes.
fn stored_xml(element: &Element) -> Vec<u8> {
    writer::hashed_form(writer::to_string(element, ns::CLIENT).as_bytes()).into_owned()
}
