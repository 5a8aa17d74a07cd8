//! The data of a domain that its next owner must not inherit: how to find it, and how to delete it.

use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use althing_engine::core::context::NodeContext;
use althing_modules::rooms::operator;
use althing_modules::{groups, invitations, pubsub, remove_account};
use althing_plugins::api::KEY_PREFIX;
use althing_proto::jid::BareJid;
use althing_storage::{
    ApiKey, DeleteInvitation, GroupName, InvitationHash, ListAccounts, ListApiKeys, ListInvitations,
    ListPubsubNodes, PubsubNode, ReadReports, RemoveReport, StoredDomain,
};

use super::{DomainItem, first_rooms};
use crate::operations::keys::RevokeKey;
use crate::operations::plugins::{DisablePlugin, PutPlugin};
use crate::operations::{Call, Error, parse_address};

/// The number of accounts or pubsub nodes in one batch.
const BATCH: usize = 16;
/// The number of accounts or pubsub nodes in one page of names.
const PAGE: usize = 500;
/// How long a batch waits for the deletion of large accounts, which continues without it.
const DELETION_WAIT: Duration = Duration::from_secs(10);

/// A type of data.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Part {
    #[default]
    Accounts,
    Rooms,
    Nodes,
    Keys,
    Invitations,
    Groups,
    Reports,
}

impl Part {
    const ALL: [Part; 7] = [
        Part::Accounts,
        Part::Rooms,
        Part::Nodes,
        Part::Keys,
        Part::Invitations,
        Part::Groups,
        Part::Reports,
    ];

    fn name(self) -> &'static str {
        match self {
            Part::Accounts => "accounts",
            Part::Rooms => "rooms",
            Part::Nodes => "pubsub nodes",
            Part::Keys => "API keys",
            Part::Invitations => "invitations",
            Part::Groups => "groups",
            Part::Reports => "abuse reports",
        }
    }

    /// Keys and invitations go first, because they create accounts. Groups and rooms would announce each deleted member.
    fn purge_order(self) -> u8 {
        match self {
            Part::Keys | Part::Invitations => 0,
            Part::Groups | Part::Rooms | Part::Nodes => 1,
            Part::Accounts | Part::Reports => 2,
        }
    }

    /// The first items of this type. Empty only if the domain has none.
    async fn first(self, node: &NodeContext, domain: &StoredDomain) -> Result<Vec<Item>, Error> {
        self.find(node, domain, None, if self == Part::Groups { 1 } else { BATCH }).await
    }

    /// Whether [`find`](Self::find) can continue after a name.
    fn has_pages(self) -> bool {
        matches!(self, Part::Accounts | Part::Rooms | Part::Nodes)
    }

    /// About `count` items of this type. Empty only if no more follow `after`.
    async fn find(
        self,
        node: &NodeContext,
        domain: &StoredDomain,
        after: Option<&str>,
        count: usize,
    ) -> Result<Vec<Item>, Error> {
        Ok(match self {
            Part::Accounts => {
                let after = after.map(parse_address).transpose()?.map(|last| last.into_bare());
                let page = node.storage.ask(ListAccounts::of(&domain.name, after.as_ref(), count)).await?;
                page.rows.into_iter().map(Item::Account).collect()
            }
            Part::Rooms => {
                let rooms = first_rooms(node, after.unwrap_or(&domain.rooms)).await?;
                rooms.into_iter().map(Item::Room).collect()
            }
            Part::Nodes => {
                let owner = parse_address(&domain.pubsub)?.into_bare();
                let after = after.map(str::to_owned);
                let query = ListPubsubNodes { owner: owner.clone(), after, limit: count as u64 };
                let nodes = node.storage.ask(query).await?.rows.into_iter();
                nodes.map(|(name, state)| Item::Node(owner.clone(), name, Box::new(state))).collect()
            }
            Part::Keys => {
                keys(node, domain).await?.into_iter().map(|key| Item::of_key(key, domain)).collect()
            }
            Part::Invitations => open_invitations(node, domain, count).await?,
            Part::Groups => {
                let groups = groups::groups_of_domain(node, &domain.name).await?;
                groups.into_iter().take(count).map(|group| Item::Group(group.name)).collect()
            }
            Part::Reports => reports(node, domain, count).await?,
        })
    }
}

enum Item {
    Account(BareJid),
    Room(BareJid),
    Node(BareJid, String, Box<PubsubNode>),
    Key(String),
    /// A plug-in that is limited to the domain, and its other domains.
    Plugin(String, Vec<String>),
    Invitation(InvitationHash),
    Group(String),
    Report(u64),
}

impl Item {
    fn of_key(ApiKey { name, mut domains, .. }: ApiKey, domain: &StoredDomain) -> Self {
        domains.retain(|other| *other != domain.name);
        name.strip_prefix(KEY_PREFIX)
            .map(|plugin| Item::Plugin(plugin.to_owned(), domains))
            .unwrap_or(Item::Key(name))
    }

    /// The name by which the lists of its type show it.
    fn name(&self) -> String {
        match self {
            Item::Account(address) | Item::Room(address) => address.to_string(),
            Item::Node(_, name, _) | Item::Key(name) | Item::Plugin(name, _) => name.clone(),
            Item::Invitation(hash) => invitations::id_of(hash),
            Item::Group(key) => GroupName::from_key(key).name.to_owned(),
            Item::Report(number) => number.to_string(),
        }
    }

    /// A large account or group may still exist afterwards.
    async fn delete(self, call: &Call<'_>, deadline: Instant) -> Result<(), Error> {
        let node = call.node;
        match self {
            Item::Account(user) => {
                timeout(DELETION_WAIT, remove_account(node, &user)).await.unwrap_or(Ok(false))?;
            }
            Item::Room(room) => operator::destroy_with_domain(node, &room).await?,
            Item::Node(service, name, state) => {
                pubsub::domains::delete_node(node, &service, &name, &state).await?
            }
            Item::Key(name) => {
                call.operations.run(call.caller, RevokeKey { name, keep_sessions: false }).await?;
            }
            // Without any domain, it would apply to all.
            Item::Plugin(name, others) if others.is_empty() => {
                call.operations.run(call.caller, DisablePlugin { name }).await?;
            }
            Item::Plugin(name, others) => {
                let change = PutPlugin { name, domains: Some(others), ..PutPlugin::default() };
                call.operations.run(call.caller, change).await?;
            }
            Item::Invitation(hash) => {
                node.storage.run(DeleteInvitation { hash }).await?;
            }
            Item::Group(group) => {
                groups::delete_group_until(node, &group, Some(deadline)).await?;
            }
            Item::Report(number) => {
                node.storage.run(RemoveReport { number, domains: None }).await?;
            }
        }
        Ok(())
    }
}

/// The names of the types of data that the domain has.
pub(super) async fn list(node: &NodeContext, domain: &StoredDomain) -> Result<Vec<String>, Error> {
    let mut names = Vec::new();
    for part in Part::ALL {
        if !part.first(node, domain).await?.is_empty() {
            names.push(part.name().to_owned());
        }
    }
    Ok(names)
}

/// Where a list of names continues.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Position {
    part: Part,
    after: Option<String>,
}

/// The next items of the domain, and the position after them, unless they are the last.
pub(super) async fn names(
    node: &NodeContext,
    domain: &StoredDomain,
    Position { part, after }: Position,
) -> Result<(Vec<DomainItem>, Option<Position>), Error> {
    let count = if part.has_pages() { PAGE } else { usize::MAX };
    let items = part.find(node, domain, after.as_deref(), count).await?;

    let following = Part::ALL.into_iter().skip_while(|other| *other != part).nth(1);
    let next = match items.last() {
        Some(last) if part.has_pages() => Some(Position { part, after: Some(last.name()) }),
        _ => following.map(|part| Position { part, after: None }),
    };

    let describe = |item: &Item| {
        let kind = if matches!(item, Item::Plugin(..)) { "plug-in assignments" } else { part.name() };
        DomainItem { kind: kind.to_owned(), name: item.name() }
    };
    Ok((items.iter().map(describe).collect(), next))
}

/// Refuses a purge that would revoke a key of other domains.
pub(super) async fn check_purge(node: &NodeContext, domain: &StoredDomain) -> Result<(), Error> {
    let is_shared = |key: &ApiKey| key.domains.iter().any(|other| *other != domain.name);
    match keys(node, domain).await?.into_iter().find(is_shared) {
        Some(key) => Err(Error::conflict(format!(
            "the API key {} also covers other domains: replace it with one without {}, and revoke it",
            key.name, domain.name
        ))),
        None => Ok(()),
    }
}

/// Deletes the domain's data in batches: at least one, and more until `deadline`.
pub(super) async fn purge(call: &Call<'_>, domain: &StoredDomain, deadline: Instant) -> Result<(), Error> {
    check_purge(call.node, domain).await?;
    let mut parts = Part::ALL;
    parts.sort_by_key(|part| part.purge_order());
    for part in parts {
        loop {
            let mut deletions = Vec::new();
            for item in part.first(call.node, domain).await? {
                deletions.push(item.delete(call, deadline));
            }
            if try_join_all(deletions).await?.is_empty() {
                break;
            }
            if Instant::now() >= deadline {
                return Ok(());
            }
        }
    }
    Ok(())
}

async fn keys(node: &NodeContext, domain: &StoredDomain) -> Result<Vec<ApiKey>, Error> {
    let mut keys = node.storage.ask(ListApiKeys).await?;
    keys.retain(|key| key.domains.contains(&domain.name));
    Ok(keys)
}

async fn open_invitations(
    node: &NodeContext,
    domain: &StoredDomain,
    count: usize,
) -> Result<Vec<Item>, Error> {
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let mut page =
            node.storage.ask(ListInvitations { prefix: Vec::new(), after, limit: u64::MAX }).await?;
        after = page.rows.last().map(|last| last.hash);
        page.rows.retain(|it| it.domain.as_str() == domain.name && it.check_open(node.now()).is_ok());
        found.extend(page.rows.iter().map(|it| Item::Invitation(it.hash)));
        if found.len() >= count || !page.more {
            return Ok(found);
        }
    }
}

async fn reports(node: &NodeContext, domain: &StoredDomain, count: usize) -> Result<Vec<Item>, Error> {
    let mut found = Vec::new();
    let mut after = 0;
    loop {
        let mut page = node.storage.ask(ReadReports { after }).await?;
        after = page.rows.last().map_or(after, |(number, _)| *number);
        page.rows.retain(|(_, report)| report.domain == domain.name || report.domain == domain.rooms);
        found.extend(page.rows.iter().map(|(number, _)| Item::Report(*number)));
        if found.len() >= count || !page.more {
            return Ok(found);
        }
    }
}
