//! The list of users, with a search, and the form for a new one.

use std::time::{Duration, Instant};

use althing_admin::operations::users::{ListUsers, ListedUser, PutUser, UserAction};
use althing_admin::operations::values::{Page, Password};
use althing_base::rules::passwords;
use althing_proto::sasl::Secret;

use super::parts::{Names, domain_field, hint, listing, more, post_form, unknown_action, user_link};
use super::user;
use crate::prelude::*;

const PAGE_USERS: usize = 50;
/// How long a search continues to fill its page.
const SEARCH_TIME: Duration = Duration::from_secs(3);

pub(super) const SECTION: Section = Section {
    title: "Users",
    path: "/console/users",
    needs: "list_users",
    routes: &[
        get!("/console/users", show),
        post!("/console/users", act),
        get!("/console/user", user::show),
        post!("/console/user", user::act),
    ],
};

/// One request examines only some of the accounts, so a filter that few of them match needs several.
async fn find(visit: &Visit, mut search: ListUsers) -> Result<Page<ListedUser>, Error> {
    let began = Instant::now();
    let mut items = Vec::new();
    loop {
        search.limit = Limit(PAGE_USERS - items.len());
        let page = visit.read(search.clone()).await?;
        items.extend(page.items);
        if page.next.is_none() || items.len() >= PAGE_USERS || began.elapsed() >= SEARCH_TIME {
            return Ok(Page { items, next: page.next });
        }
        search.after = page.next;
    }
}

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let mut search = ListUsers {
        disabled: visit.flag("disabled").then_some(true),
        suspended: visit.flag("suspended").then_some(true),
        unlinked: visit.flag("unlinked").then_some(true),
        after: visit.optional("after"),
        ..ListUsers::default()
    };
    match visit.field("search").split_once('@') {
        Some((prefix, domain)) => {
            search.prefix = Some(prefix.to_owned());
            search.domain_prefix = Some(domain.to_owned());
        }
        None => search.search = visit.optional("search"),
    }
    let filters = ["search", "disabled", "suspended", "unlinked"];
    let is_filtered = filters.iter().any(|name| visit.flag(name));

    let users = find(visit, search).await?;
    let names = Names::read(visit, users.items.iter().map(|listed| listed.user.as_str()).collect()).await;

    let has_links = users.items.iter().any(|user| user.link.is_some());
    let rows = users.items.iter().map(|account| {
        html! {
            td { (user_link(visit, &account.user)) }
            td { (names.of(&account.user)) }
            td { (user::state(account.disabled, &account.holds, account.sessions)) (user::hold_list(&account.holds)) }
            @if has_links { td { @if let Some(link) = account.link { (link.describe()) } } }
            td { (account.sessions) }
        }
    });
    let mut columns = vec!["User", "Name", "State"];
    columns.extend(has_links.then_some("Single sign-on"));
    columns.push("Sessions");

    let has_provider = !visit.node.config().sources.oidc.is_empty();
    let checkbox = |label, name| ui::checkbox(label, name, "on", visit.flag(name));
    let checkboxes = html! {
        (checkbox("Only disabled", "disabled"))
        @if has_provider { (checkbox("Only suspended", "suspended")) (checkbox("Only unlinked", "unlinked")) }
    };
    let list = html! {
        (ui::search(visit, "search", "Name or address", &checkboxes))
        @if !users.items.is_empty() { (listing(&columns, rows, "")) }
        @else if users.next.is_some() { (hint("No users found so far. The search continues on the next page.")) }
        @else if is_filtered { (hint("No users found. The search matches the beginning of a name or an address.")) }
        @else { (hint("There are no users yet. Create one below, or send an invitation.")) }
        (more(visit, "/console/users", &filters, "after", users.next.as_deref()))
    };

    let create = post_form("/console/users", "create", "Create user")
        .fields(html! {
            (ui::required("Name", "name", "text"))
            (domain_field(visit, "put_user"))
            (ui::new_password("Password (optional)", "password")) (hint("Leave empty to get a link that lets the user choose one."))
        })
        .command("althing user add {name}@{domain}");

    Ok(Reply::page(SECTION.title, html! { (ui::card("Accounts", list)) (create.card(visit, "New user")) }))
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    if visit.field("task") != "create" {
        return Err(unknown_action());
    }
    let name = visit.field("name");
    let password = visit.raw("password");
    if !password.is_empty() {
        passwords::check_length(&password).map_err(Error::invalid)?;
    }

    let user = if name.contains('@') { name } else { format!("{name}@{}", visit.field("domain")) };
    let put = PutUser {
        user: user.clone(),
        password: (!password.is_empty()).then(|| Password(Secret::new(password.clone()))),
        only: Some(UserAction::Create),
        ..PutUser::default()
    };
    if !visit.run(put).await?.created {
        return Err(Error::conflict(format!("{user} already exists")));
    }
    match password.is_empty() {
        true => user::reset_link(visit, user).await.map_err(|error| {
            let cure = "`althing user passwd` sets one";
            Error::new(
                error.kind,
                format!("The user was created but has no password: {}. {cure}.", error.detail),
            )
        }),
        false => Ok(Reply::done(url("/console/user", &[("user", &user)]), "User created.")),
    }
}
