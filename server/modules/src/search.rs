//! XEP-0055: Jabber Search. Finds users of this server by the names in their vCards, if the operator enables it.
//!
//! The store contains a directory, which changes together with the vCards. So the search finds the same users on all
//! nodes, and there is nothing to build when a node starts. A search looks up one field in the directory, reads a
//! limited number of entries, and compares the other fields.

mod openfire;
pub mod people;
pub mod service;

use std::collections::HashSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use althing_base::config::Config;
use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_cluster::wire;
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View};
use althing_proto::form::{Field, Form, FormError, FormKind};
use althing_proto::jid::{BareJid, Jid, NodePart, escaping};
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_proto::{ns, vcard};
use althing_storage::{
    GetAccountStatus, ListAccounts, LoadDocument, MAX_WORDS, SearchDirectory, Storage, StorageError, Word,
};

use super::archive::search::fold;
use super::roster::storage_failed;
use super::{Feature, Module, Spec, truncate_to_bytes};

/// The module.
pub(super) const MODULE: Search = Search;

/// Maximum number of directory entries that a search reads.
const CANDIDATES: u64 = 1_000;

/// Maximum length of a field in the directory, in bytes.
const MAX_TEXT: usize = 200;

/// The form field `search`, as in Openfire. It matches the words of all names, ignoring case and accents.
const ANY_NAME: SearchField = SearchField { name: "search", label: "Any Name", number: 6 };

const EMAIL: SearchField = SearchField { name: "email", label: "Email Address", number: 5 };

/// Number of accounts that one request to the store checks.
const ACCOUNTS_AT_ONCE: usize = 50;

/// A field by which users can be searched.
struct SearchField {
    name: &'static str,
    label: &'static str,
    /// Its number in the directory.
    number: u8,
}

/// A search looks up the first one that it contains.
const FIELDS: &[SearchField] = &[
    EMAIL,
    SearchField { name: "user", label: "User", number: 1 },
    SearchField { name: "nick", label: "Nickname", number: 4 },
    SearchField { name: "last", label: "Family Name", number: 3 },
    SearchField { name: "first", label: "Given Name", number: 2 },
];

const INSTRUCTIONS: &str = "Fill in one or more fields to search for any matching users of this server. An asterisk at the \
                            end of a value finds everything that begins with it.";

pub(super) struct Search;

impl Module for Search {
    fn spec(&self) -> Spec {
        Spec {
            name: "search",
            document: "XEP-0055",
            version: "1.3",
            title: "Jabber Search, also with Openfire's form",
        }
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(Searches(Limiter::default()));
        Ok(())
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(ns::SEARCH, At::SERVER), Interest::iq_set(ns::SEARCH, At::SERVER)] }
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let feature = Feature { var: ns::SEARCH, at: At::SERVER };
        view.node.config().search.enabled.then_some(feature).into_iter().collect()
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let (Some(from), Some(to)) = (packet.stanza.from(), packet.stanza.to()) else { return Outcome::Pass };
        if !view.node.config().search.enabled {
            return Outcome::Pass;
        }
        let query = match query_of(view.node, &packet.stanza) {
            Ok(query) => query,
            Err(error) => return Outcome::refuse(packet, error),
        };
        if packet.stanza.kind() == Kind::Iq(IqType::Get) {
            return Outcome::reply(packet.stanza.result(Some(fields(&form()))));
        }
        let wanted = match SearchRequest::read(query) {
            Ok(wanted) => wanted,
            Err(error) => return Outcome::refuse(packet, StanzaError::from(error)),
        };
        match admit(view.node, from) {
            Ok(()) => find(packet, from.clone(), to.domain().as_str().to_owned(), wanted, view.node),
            Err(error) => Outcome::refuse(packet, error),
        }
    }
}

/// The `<query/>` of a request from a user of this server.
fn query_of<'a>(node: &NodeContext, request: &'a Stanza) -> Result<&'a Element, StanzaError> {
    if !request.from().is_some_and(|from| node.serves(from.domain().as_str())) {
        return Err(StanzaCondition::Forbidden.into());
    }
    request
        .payload()
        .filter(|query| query.name() == "query")
        .ok_or_else(|| StanzaCondition::BadRequest.into())
}

/// Checks that `from` may search, and counts the search.
fn admit(node: &NodeContext, from: &Jid) -> Result<(), StanzaError> {
    if !allows(node, from, Ability::Search) {
        return Err(StanzaCondition::Forbidden.into());
    }
    let settings = &node.config().search;
    let rate = Rate::per_hour(settings.per_hour, settings.burst);
    if !node.state::<Searches>().0.admit(from.to_bare(), rate) {
        return Err(StanzaError::new(
            StanzaCondition::ResourceConstraint,
            "too many searches: try again later",
        ));
    }
    Ok(())
}

/// Rate limit for searches, by account.
struct Searches(Limiter);

/// §3: the form of a domain.
fn form() -> Form {
    let form = Form::ask("User search").instruct(INSTRUCTIONS).typed(ns::SEARCH);
    FIELDS
        .iter()
        .chain([&ANY_NAME])
        .fold(form, |form, field| form.with(Field::text(field.name).labelled(field.label)))
}

/// §2.1: returns the search fields, as plain elements and as this form.
fn fields(form: &Form) -> Element {
    // `user` is in the form only: the schema has no such element.
    let plain = FIELDS.iter().filter(|field| field.name != "user");
    Element::builder("query", ns::SEARCH)
        .append(Element::builder("instructions", ns::SEARCH).append(INSTRUCTIONS))
        .append_all(plain.map(|field| Element::bare(field.name, ns::SEARCH)))
        .append(form.to_element())
        .build()
}

/// A search request.
struct SearchRequest {
    conditions: Vec<Condition>,
    /// Whether the request contains a form. The answer then contains one too.
    form: bool,
}

/// Why a search is a bad request. The user sees the text.
#[derive(Debug, thiserror::Error)]
enum RequestError {
    #[error(transparent)]
    Form(#[from] FormError),
    #[error("the form must be of type submit")]
    NotSubmitted,
    #[error("{field}: cannot search for an asterisk alone")]
    OnlyAsterisk { field: &'static str },
    #[error("the search is empty")]
    Empty,
}

impl From<RequestError> for StanzaError {
    fn from(error: RequestError) -> Self {
        StanzaError::new(StanzaCondition::BadRequest, error.to_string())
    }
}

/// The text that a field of a user has to contain.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Condition {
    /// The number of the field.
    field: u8,
    /// The text in the form in which the directory compares it.
    text: String,
    /// Whether the text is a prefix of the values that match.
    is_prefix: bool,
}

impl SearchRequest {
    fn read(query: &Element) -> Result<SearchRequest, RequestError> {
        let form = Form::find(query)?;
        if form.as_ref().is_some_and(|form| form.kind != FormKind::Submit) {
            return Err(RequestError::NotSubmitted);
        }

        let value = |name: &str| match &form {
            Some(form) => form.value(name).map(str::to_owned),
            None => query.get_child(name, ns::SEARCH).map(Element::text),
        };
        let mut conditions = Vec::new();
        for SearchField { name, number, .. } in FIELDS.iter().chain([&ANY_NAME]) {
            let text = value(name).unwrap_or_default();
            let (text, is_prefix) = match text.trim().strip_suffix('*') {
                Some(start) => (start, true),
                None => (text.trim(), false),
            };
            let text = if *name == "user" { local_part(text) } else { comparable(text) };
            if !text.is_empty() {
                conditions.push(Condition { field: *number, text, is_prefix });
            } else if is_prefix {
                return Err(RequestError::OnlyAsterisk { field: name });
            }
        }

        if conditions.is_empty() {
            return Err(RequestError::Empty);
        }
        Ok(SearchRequest { conditions, form: form.is_some() })
    }

    /// Returns the `<query/>` with the results.
    async fn run(&self, node: &NodeContext, from: &Jid, domain: &str) -> Result<Element, StorageError> {
        let limit = node.config().search.results;
        let entries = find_users(node, from, domain, &self.conditions, limit).await?;
        Ok(if self.form { table(&entries) } else { items(&entries) })
    }
}

/// Returns the local part for a text from the user, escaped (XEP-0106) and normalized. Empty if it cannot be a local part.
fn local_part(text: &str) -> String {
    let prepared = |text: &str| NodePart::new(text).map(|local| local.as_str().to_owned()).ok();
    // The text can be escaped already.
    prepared(text).or_else(|| prepared(&escaping::escape(text))).unwrap_or_default()
}

/// Returns a text in the form in which the directory compares it: without differences in case and spaces, and at most
/// [`MAX_TEXT`] bytes long.
fn comparable(text: &str) -> String {
    let mut out = String::new();
    for word in text.split_whitespace() {
        if !out.is_empty() {
            out.push(' ');
        }
        out.extend(word.chars().flat_map(char::to_lowercase));
    }
    truncate_to_bytes(&out, MAX_TEXT).to_owned()
}

/// The words of a name, without case and accents.
fn words_of(name: &str) -> Vec<String> {
    let folded = fold(name);
    let words =
        folded.split(|c: char| c.is_whitespace() || c.is_ascii_punctuation()).filter(|word| !word.is_empty());
    words.map(|word| truncate_to_bytes(word, MAX_TEXT).to_owned()).collect()
}

/// The directory entry of a user: given and family name, nickname, mail address. The fields must not change, because
/// entries are stored. A new format needs another type, which is recognized by its length.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct DirectoryEntry {
    first: String,
    last: String,
    nick: String,
    email: String,
}

/// Reads the directory entry of `user`. An unreadable one is logged and left out, because an error would fail each search and each
/// list of users that includes it.
fn decode_entry(user: &BareJid, stored: &[u8]) -> Option<DirectoryEntry> {
    match wire::decode(stored) {
        Ok(entry) => Some(entry),
        Err(error) => {
            tracing::warn!(jid = %user, %error, "cannot read an entry of the user directory: save the user's profile again");
            None
        }
    }
}

impl DirectoryEntry {
    fn name_words(&self, user: &BareJid) -> Vec<String> {
        let local = user.node().map_or("", |node| node.as_str());
        [self.first.as_str(), &self.last, &self.nick, local].into_iter().flat_map(words_of).collect()
    }

    fn field(&self, number: u8) -> &str {
        match number {
            2 => &self.first,
            3 => &self.last,
            4 => &self.nick,
            5 => &self.email,
            _ => "",
        }
    }
}

/// Returns the words by which the directory finds the owner of a vCard, and the directory entry. Both are empty if the
/// vCard is private.
pub(super) fn listing(owner: &BareJid, vcard: &Element) -> (Vec<Word>, Bytes) {
    let Some(mut names) = vcard::names(vcard) else { return (Vec::new(), Bytes::new()) };
    // Many clients set only the full name.
    let full = vcard.get_child("FN", ns::VCARD).map(Element::text).unwrap_or_default();
    if names.given.is_empty() && names.family.is_empty() && full.trim() != names.nick {
        full.trim().clone_into(&mut names.given);
    }

    let kept = |text: &str| truncate_to_bytes(text, MAX_TEXT).to_owned();
    let shown = DirectoryEntry {
        first: kept(&names.given),
        last: kept(&names.family),
        nick: kept(&names.nick),
        email: kept(&names.email),
    };

    let local = owner.node().map_or("", |node| node.as_str());
    let texts = FIELDS.iter().map(|field| match field.number {
        1 => Word { field: 1, text: truncate_to_bytes(local, MAX_TEXT).to_owned() },
        number => Word { field: number, text: comparable(shown.field(number)) },
    });
    let mut seen = HashSet::new();
    let parts = shown.name_words(owner).into_iter().filter(|text| seen.insert(text.clone()));
    let texts = texts.chain(parts.map(|text| Word { field: ANY_NAME.number, text }));
    let words = texts.filter(|word| !word.text.is_empty()).take(MAX_WORDS).collect();
    // Encoding cannot fail for this type.
    (words, wire::encode(&shown).unwrap_or_default().into())
}

/// §2.1, §3: answers with the users who match in all fields.
fn find(
    packet: &Packet,
    from: Jid,
    domain: String,
    wanted: SearchRequest,
    node: &Arc<NodeContext>,
) -> Outcome {
    let node = Arc::clone(node);
    let packet = packet.clone();
    Outcome::background(async move {
        match wanted.run(&node, &from, &domain).await {
            Ok(query) => vec![Effect::Route(packet.stanza.result(Some(query)))],
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// The users who may meet a condition, some of them repeatedly. Those without a directory entry come last.
async fn candidates(
    storage: &Storage,
    domain: &str,
    condition: &Condition,
) -> Result<Vec<(BareJid, Option<DirectoryEntry>)>, StorageError> {
    let lookup = |field, text: &str, begins| SearchDirectory {
        domain: domain.to_owned(),
        word: Word { field, text: text.to_owned() },
        begins,
        limit: CANDIDATES,
    };
    let Condition { field, text, is_prefix } = condition;

    let mut lookups = Vec::new();
    let mut accounts = Vec::new();
    if *field == ANY_NAME.number {
        let Some(longest) = words_of(text).into_iter().max_by_key(String::len) else { return Ok(Vec::new()) };
        lookups.push(lookup(*field, &longest, *is_prefix));
        // A vCard from an earlier release lacks these words. It is found by the start of a field, or among the first entries.
        lookups.extend((1..=4).map(|field| lookup(field, text.split(' ').next().unwrap_or(text), true)));
        lookups.push(lookup(1, "", true));
        if let Ok(user) = BareJid::new(&format!("{}@{domain}", local_part(text))) {
            accounts = storage.ask(ListAccounts::of(domain, Some(&user), ACCOUNTS_AT_ONCE)).await?.rows;
            accounts.insert(0, user);
        }
    } else {
        lookups.push(lookup(*field, text, *is_prefix));
    }

    let listed = storage.ask(lookups).await?.into_iter().flatten();
    let listed = listed.map(|(user, shown)| {
        let entry = decode_entry(&user, &shown);
        (user, entry)
    });
    Ok(listed.chain(accounts.into_iter().map(|user| (user, None))).collect())
}

/// Up to `limit` enabled, registered users who meet all conditions.
async fn find_users(
    node: &NodeContext,
    from: &Jid,
    domain: &str,
    conditions: &[Condition],
    limit: usize,
) -> Result<Vec<(BareJid, DirectoryEntry)>, StorageError> {
    let Some(first) = conditions.first() else { return Ok(Vec::new()) };
    let users = candidates(&node.storage, domain, first).await?;
    select(node, from, users, limit, &|user, shown| matches(user, shown, conditions)).await
}

/// Up to `limit` of these candidates who match, and whom a search by `from` may show.
async fn select(
    node: &NodeContext,
    from: &Jid,
    mut users: Vec<(BareJid, Option<DirectoryEntry>)>,
    limit: usize,
    is_match: &(dyn Fn(&BareJid, &DirectoryEntry) -> bool + Sync),
) -> Result<Vec<(BareJid, DirectoryEntry)>, StorageError> {
    // A directory may have supplied the mail addresses, so another domain can neither see them nor find users by them.
    for (user, shown) in &mut users {
        if let Some(shown) = shown
            && user.domain() != from.domain()
        {
            shown.email.clear();
        }
    }

    let mut seen = HashSet::new();
    let mut found = Vec::new();
    let unnamed = DirectoryEntry::default();
    let storage = &node.storage;
    users.retain(|(user, shown)| {
        seen.insert(user.clone())
            && allows(node, user, Ability::Search)
            && is_match(user, shown.as_ref().unwrap_or(&unnamed))
    });
    for users in users.chunks(ACCOUNTS_AT_ONCE) {
        let queries: Vec<_> = users.iter().map(|(user, _)| GetAccountStatus { user: user.clone() }).collect();
        let statuses = storage.ask(queries).await?;
        for ((user, shown), status) in users.iter().zip(statuses) {
            if found.len() == limit {
                return Ok(found);
            }
            // A vCard without a directory entry is private.
            let vcard = LoadDocument { user: user.clone(), document: ns::VCARD.to_owned() };
            if status.is_some_and(|status| status.disabled.is_none())
                && (shown.is_some() || storage.ask(vcard).await?.is_none())
            {
                found.push((user.clone(), shown.clone().unwrap_or_default()));
            }
        }
    }
    Ok(found)
}

fn matches(user: &BareJid, shown: &DirectoryEntry, conditions: &[Condition]) -> bool {
    conditions.iter().all(|Condition { field, text, is_prefix }| {
        if *field == ANY_NAME.number {
            let words = shown.name_words(user);
            let is_found =
                |term: &String| words.iter().any(|word| word == term || *is_prefix && word.starts_with(term));
            return words_of(text).iter().all(is_found);
        }
        let has = match field {
            1 => user.node().map_or_default(|node| truncate_to_bytes(node.as_str(), MAX_TEXT).to_owned()),
            field => comparable(shown.field(*field)),
        };
        if *is_prefix { has.starts_with(text) } else { has == *text }
    })
}

fn items(entries: &[(BareJid, DirectoryEntry)]) -> Element {
    let items = entries.iter().map(|(user, shown)| {
        let texts = FIELDS.iter().filter(|field| field.name != "user");
        let texts = texts
            .map(|field| Element::builder(field.name, ns::SEARCH).append(shown.field(field.number)).build());
        Element::builder("item", ns::SEARCH).set(name!("jid"), user.as_str()).append_all(texts).build()
    });
    Element::builder("query", ns::SEARCH).append_all(items).build()
}

fn table(entries: &[(BareJid, DirectoryEntry)]) -> Element {
    let form = Form::result().typed(ns::SEARCH).column(Field::jid("jid").labelled("Jabber ID"));
    let texts = || FIELDS.iter().filter(|field| field.name != "user");
    let form = texts().fold(form, |form, field| form.column(Field::text(field.name).labelled(field.label)));
    let form = entries.iter().fold(form, |form, (user, shown)| {
        let texts = texts().map(|field| shown.field(field.number).to_owned());
        form.row([user.to_string()].into_iter().chain(texts))
    });
    Element::builder("query", ns::SEARCH).append(form.to_element()).build()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vcard(xml: &str) -> Element {
        format!("<vCard xmlns='vcard-temp'>{xml}</vCard>").parse().unwrap()
    }

    fn condition(field: u8, text: &str, is_prefix: bool) -> Condition {
        Condition { field, text: text.to_owned(), is_prefix }
    }

    fn wanted(xml: &str) -> Result<Vec<Condition>, RequestError> {
        let query = format!("<query xmlns='jabber:iq:search'>{xml}</query>").parse().unwrap();
        SearchRequest::read(&query).map(|wanted| wanted.conditions)
    }

    #[test]
    fn a_search_has_a_text_and_fields_that_are_known() {
        assert!(wanted("").is_err());
        assert!(wanted("<last> </last>").is_err());
        assert!(wanted("<last>*</last>").is_err(), "all of a server in one answer");
        let both = wanted("<first>Ju*</first><last> CAPULET  of Verona </last>").unwrap();
        assert_eq!(both, [condition(3, "capulet of verona", false), condition(2, "ju", true)]);
        let form =
            "<x xmlns='jabber:x:data' type='submit'><field var='user'><value>D'Artagnan</value></field></x>";
        assert_eq!(wanted(form).unwrap(), [condition(1, "d\\27artagnan", false)]);
        assert!(wanted("<x xmlns='jabber:x:data' type='form'/>").is_err());
    }

    #[test]
    fn a_listing_is_found_by_each_of_its_words() {
        let owner = BareJid::new("juliet@capulet.lit").unwrap();
        let vcard = vcard("<N><FAMILY>Capulet</FAMILY><GIVEN>Ju  Li</GIVEN></N><NICKNAME>JuliC</NICKNAME>");
        let (words, shown) = listing(&owner, &vcard);
        let texts: Vec<_> = words.iter().map(|word| (word.field, word.text.as_str())).collect();
        assert_eq!(texts[4..], ["ju", "li", "capulet", "julic", "juliet"].map(|text| (6, text)));
        assert_eq!(texts[..4], [(1, "juliet"), (4, "julic"), (3, "capulet"), (2, "ju li")]);
        let shown: DirectoryEntry = wire::decode(&shown).unwrap();
        assert_eq!((&*shown.first, &*shown.email), ("Ju  Li", ""));
        let matching = |field, text, is_prefix| matches(&owner, &shown, &[condition(field, text, is_prefix)]);
        assert!(matching(2, "ju li", false) && matching(2, "ju", true) && matching(1, "jul", true));
        assert!(!matching(2, "ju", false) && !matching(3, "ju li", false));
    }

    #[test]
    fn a_damaged_entry_is_not_an_empty_one() {
        let owner = BareJid::new("juliet@capulet.lit").unwrap();
        let (_, shown) = listing(&owner, &vcard("<NICKNAME>JuliC</NICKNAME>"));
        assert_eq!(decode_entry(&owner, &shown).unwrap().nick, "JuliC");
        assert_eq!(decode_entry(&owner, &shown[..4]), None);
    }

    #[test]
    fn who_wants_to_be_private_is_not_listed() {
        let owner = BareJid::new("juliet@capulet.lit").unwrap();
        let (words, shown) = listing(&owner, &vcard("<NICKNAME>J</NICKNAME><CLASS><PRIVATE/></CLASS>"));
        assert!(words.is_empty() && shown.is_empty());
    }

    #[test]
    fn long_texts_are_cut_at_a_character() {
        let owner = BareJid::new("juliet@capulet.lit").unwrap();
        let name = "\u{fc}".repeat(MAX_TEXT);
        let (words, shown) = listing(&owner, &vcard(&format!("<NICKNAME>{name}</NICKNAME>")));
        assert!(words.iter().all(|word| word.text.len() <= MAX_TEXT) && shown.len() < 5 * MAX_TEXT);
    }
}
