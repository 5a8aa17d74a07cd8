//! Lists the accounts with their holds and links, and finds them by these or by people's names.

use althing_engine::auth::holds::{self, Standing};
use althing_modules::people::{NameSearch, PersonName, read_names};
use althing_proto::jid::{BareJid, Jid};
use althing_storage::{Hold, Storage, StorageError};

use super::addresses::{ListAddresses, first_domain, name_of};
use super::holds::describe;
use super::{LinkState, UserHold};
use crate::operations::parse_address;
use crate::operations::prelude::*;

/// Number of accounts that a filter examines at a time.
const BATCH_ACCOUNTS: usize = 200;
/// A request ends once it has examined this many accounts, even if its page is not full.
const MAX_EXAMINED_ACCOUNTS: usize = 2_000;

/// List the users
///
/// Results are grouped by domain and sorted by name. A request examines a limited number of accounts, so a filtered page can be
/// empty although `next` is set.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListUsers {
    /// Only the users of this domain.
    pub domain: Option<String>,
    /// For the console's search: only the users of the domain with this name or, if there is none, of those that begin with it.
    #[serde(skip)]
    pub domain_prefix: Option<String>,
    /// Only the users whose name, the part before the `@`, begins with this. Case does not matter. Names with characters
    /// that stringprep (RFC 3454) does not know are found only in full.
    pub prefix: Option<String>,
    /// Like `prefix`, which it excludes, but also finds people by the beginnings of the names in their profiles, ignoring case
    /// and accents.
    pub search: Option<String>,
    /// Only the users who are disabled, or only those who are not.
    pub disabled: Option<bool>,
    /// Only the users who are suspended, or only those who are not.
    pub suspended: Option<bool>,
    /// Only the users whose `link` is `unlinked`, or only the others.
    pub unlinked: Option<bool>,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// A user in a list.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct ListedUser {
    /// The address.
    pub user: String,
    /// Whether the account is disabled, which blocks logins.
    pub disabled: bool,
    /// The number of sessions on all nodes.
    pub sessions: usize,
    /// The holds that block the account. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<UserHold>,
    /// Omitted if the account cannot use single sign-on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LinkState>,
}

/// Returns the names that lists show for `users`, in the same order. The caller checks who may see them.
///
/// # Errors
/// The error of the store.
pub async fn display_names(
    storage: &Storage,
    users: &[BareJid],
) -> Result<Vec<Option<String>>, StorageError> {
    Ok(read_names(storage, users).await?.iter().map(PersonName::to_text).collect())
}

/// How the accounts of one domain are selected by their names.
enum Selection {
    /// By the beginning of the local part, if there is a prefix.
    Prefix(Option<String>),
    /// By the beginning of the local part, or by being among the people whom the directory has found.
    Found { prefix: String, people: Vec<BareJid> },
    /// By comparing each account's names, because too many people match.
    Compared(NameSearch),
}

/// Selected accounts, sorted by name.
struct Batch {
    users: Vec<BareJid>,
    /// The number of accounts from which they were selected.
    examined: usize,
    /// The last of those. `None` at the end of the domain.
    next: Option<BareJid>,
}

impl ListUsers {
    async fn selection(&self, call: &Call<'_>, domain: &str) -> Result<Selection, Error> {
        let Some(text) = self.search.as_deref().map(str::trim).filter(|text| !text.is_empty()) else {
            return Ok(Selection::Prefix(self.prefix.clone()));
        };
        let search = NameSearch::new(text);
        Ok(match search.find(&call.node.storage, domain).await? {
            Some(people) => Selection::Found { prefix: text.to_owned(), people },
            None => Selection::Compared(search),
        })
    }

    /// The selected accounts of `domain` that follow `after`.
    async fn batch(
        &self,
        call: &Call<'_>,
        domain: &str,
        selection: &Selection,
        after: Option<&BareJid>,
    ) -> Result<Batch, Error> {
        let is_filtered = self.search.is_some() || self.suspended.or(self.unlinked).is_some();
        // One more than the page has shows whether another page follows.
        let limit = Limit(if is_filtered { BATCH_ACCOUNTS } else { self.limit.0 + 1 });
        let list = ListAddresses {
            domain: Some(domain.to_owned()),
            prefix: match selection {
                Selection::Prefix(prefix) => prefix.clone(),
                Selection::Found { prefix, .. } => Some(prefix.clone()),
                Selection::Compared(_) => None,
            },
            // The store has an index of the disabled accounts.
            only_disabled: self.disabled == Some(true),
            after: after.map(BareJid::to_string),
            limit,
        };
        let page = list.run(call).await?;
        let parse = |text: &str| parse_address(text).map(Jid::into_bare);
        let mut users = page.items.iter().map(|user| parse(user)).collect::<Result<Vec<_>, _>>()?;
        let mut next = page.next.as_deref().map(parse).transpose()?;

        if let Selection::Found { people, .. } = selection {
            let is_in_range = |user: &&BareJid| {
                after.is_none_or(|after| name_of(user) > name_of(after))
                    && next.as_ref().is_none_or(|last| name_of(user) <= name_of(last))
            };
            users.extend(people.iter().filter(is_in_range).cloned());
            users.sort_by(|one, other| name_of(one).cmp(name_of(other)));
            users.dedup();
            next = limit.truncate(&mut users).cloned().or(next);
        }

        let examined = users.len();
        if let Selection::Compared(search) = selection {
            let names = read_names(&call.node.storage, &users).await?;
            let matching = users.into_iter().zip(names).filter(|(user, name)| search.matches(user, name));
            users = matching.map(|(user, _)| user).collect();
        }
        Ok(Batch { users, examined, next })
    }

    /// Describes an account. `None` if a filter excludes it.
    fn item(&self, call: &Call<'_>, user: &BareJid, state: &Standing) -> Option<ListedUser> {
        let disabled = state.access.disabled.is_some();
        let link = LinkState::of(call.node, user, state);
        let is_wanted = self.disabled.is_none_or(|wanted| wanted == disabled)
            && self.suspended.is_none_or(|wanted| wanted == state.holds.has(Hold::Provider))
            && self.unlinked.is_none_or(|wanted| wanted == (link == Some(LinkState::Unlinked)));
        is_wanted.then(|| {
            let sessions = call.node.routes.locate_account(user).len();
            ListedUser { user: user.to_string(), disabled, sessions, holds: describe(state), link }
        })
    }
}

impl Operation for ListUsers {
    type Output = Page<ListedUser>;

    const SPEC: Spec =
        Spec::get("list_users", "/v1/users", Scope::UsersRead).example(r#"{"domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<ListedUser>, Error> {
        let mut domains = call.domains(self.domain.as_deref())?;
        if let Some(typed) = self.domain_prefix.as_deref().map(str::to_lowercase) {
            let is_complete = domains.contains(&typed);
            domains.retain(|domain| if is_complete { *domain == typed } else { domain.starts_with(&typed) });
        }
        if self.prefix.is_some() && self.search.is_some() {
            return Err(Error::invalid("`prefix` and `search` cannot be combined"));
        }
        let mut after = self.after.as_deref().map(|after| call.account(after)).transpose()?;
        let first = first_domain(&domains, after.as_ref())?;

        let mut items = Vec::new();
        let mut examined = 0;
        for domain in domains.iter().skip(first) {
            let selection = self.selection(call, domain).await?;
            loop {
                let batch = self.batch(call, domain, &selection, after.as_ref()).await?;
                for (user, state) in batch.users.iter().zip(holds::read(call.node, &batch.users).await?) {
                    items.extend(state.and_then(|state| self.item(call, user, &state)));
                }
                if let Some(last) = self.limit.truncate(&mut items) {
                    let next = Some(last.user.clone());
                    return Ok(Page { items, next });
                }

                examined += batch.examined;
                let position = batch.next.as_ref().or(batch.users.last());
                if examined >= MAX_EXAMINED_ACCOUNTS && position.is_some() {
                    return Ok(Page { items, next: position.map(BareJid::to_string) });
                }
                after = batch.next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(Page { items, next: None })
    }
}
