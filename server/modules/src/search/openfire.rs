//! Openfire's search form: one text, and a checkbox for each field in which to look for it. Spark and many Smack programs fill it in
//! without reading it, and read the results by the names of its columns.

use althing_engine::core::context::NodeContext;
use althing_proto::form::{Field, FieldKind, Form, FormKind};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::xml::Element;
use althing_storage::StorageError;

use super::{
    ANY_NAME, Condition, DirectoryEntry, EMAIL, RequestError, candidates, comparable, select, words_of,
};

const USERNAME_FIELD: &str = "Username";
const NAME_FIELD: &str = "Name";
const EMAIL_FIELD: &str = "Email";
/// The checkboxes, which are also the columns of the results.
const CHECKBOXES: [&str; 3] = [USERNAME_FIELD, NAME_FIELD, EMAIL_FIELD];

/// The empty form.
pub(super) fn form() -> Form {
    let form = Form::ask("User search")
        .instruct("Enter the beginning of a name or an email address, and choose the fields to search.")
        .typed(ns::SEARCH)
        .with(Field::text(ANY_NAME.name).labelled("Search"));
    CHECKBOXES
        .into_iter()
        .fold(form, |form, name| form.with(Field::new(FieldKind::Boolean, name).labelled(name).value("1")))
}

/// A submitted form. A user is found if any chosen field matches.
pub(super) struct Search {
    /// The text, as the directory compares it.
    text: String,
    in_username: bool,
    in_name: bool,
    in_email: bool,
}

impl Search {
    /// Reads a request. `None` if it does not have this form.
    pub(super) fn read(query: &Element) -> Result<Option<Search>, RequestError> {
        let Some(form) = Form::find(query)? else { return Ok(None) };
        let Some(text) = form.value(ANY_NAME.name) else { return Ok(None) };
        if form.kind != FormKind::Submit {
            return Err(RequestError::NotSubmitted);
        }
        // Openfire ignores asterisks around the text.
        let words = comparable(text.trim().trim_matches('*'));
        if words.is_empty() {
            let is_asterisk = text.contains('*');
            return Err(if is_asterisk {
                RequestError::OnlyAsterisk { field: ANY_NAME.name }
            } else {
                RequestError::Empty
            });
        }
        let has_choice = CHECKBOXES.iter().any(|name| form.value(name).is_some());
        let is_chosen = |name| !has_choice || matches!(form.value(name), Some("1" | "true"));
        Ok(Some(Search {
            text: words,
            in_username: is_chosen(USERNAME_FIELD),
            in_name: is_chosen(NAME_FIELD),
            in_email: is_chosen(EMAIL_FIELD),
        }))
    }

    /// The lookups in the directory that find all candidates.
    fn lookups(&self) -> Vec<Condition> {
        let lookup = |field| Condition { field, text: self.text.clone(), is_prefix: true };
        let names = (self.in_username || self.in_name).then(|| lookup(ANY_NAME.number));
        names.into_iter().chain(self.in_email.then(|| lookup(EMAIL.number))).collect()
    }

    /// Returns the `<query/>` with the results.
    pub(super) async fn run(
        &self,
        node: &NodeContext,
        from: &Jid,
        domain: &str,
    ) -> Result<Element, StorageError> {
        let mut users = Vec::new();
        for lookup in self.lookups() {
            users.extend(candidates(&node.storage, domain, &lookup).await?);
        }
        // Only the first occurrence of a user counts, so it must be one with the directory entry.
        users.sort_by_key(|(_, entry)| entry.is_none());
        let limit = node.config().search.results;
        let found = select(node, from, users, limit, &|user, entry| self.is_match(user, entry)).await?;
        Ok(table(&found))
    }

    fn is_match(&self, user: &BareJid, entry: &DirectoryEntry) -> bool {
        let names = self.in_name.then_some([entry.first.as_str(), &entry.last, &entry.nick]);
        let texts = names.into_iter().flatten().chain(self.in_username.then(|| username(user)));
        let words: Vec<String> = texts.flat_map(words_of).collect();
        let terms = words_of(&self.text);
        let has_terms = terms.iter().all(|term| words.iter().any(|word| word.starts_with(term)));
        (has_terms && !terms.is_empty())
            || (self.in_email && comparable(&entry.email).starts_with(&self.text))
    }
}

fn username(user: &BareJid) -> &str {
    user.node().map_or("", |node| node.as_str())
}

fn table(found: &[(BareJid, DirectoryEntry)]) -> Element {
    let mut form = Form::result().typed(ns::SEARCH).column(Field::jid("jid").labelled("JID"));
    for name in CHECKBOXES {
        form = form.column(Field::text(name).labelled(name));
    }
    for (user, entry) in found {
        let full_name = format!("{} {}", entry.first, entry.last);
        let name = Some(full_name.trim()).filter(|name| !name.is_empty()).unwrap_or(&entry.nick);
        form = form.row([user.as_str(), username(user), name, &entry.email].map(str::to_owned));
    }
    Element::builder("query", ns::SEARCH).append(form.to_element()).build()
}
