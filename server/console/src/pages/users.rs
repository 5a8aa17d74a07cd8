//! The list of users, with a search, and the form for a new one.

use althing_proto::sasl::Secret;

use althing_admin::operations::users::{ListUsers, PutUser, UserAction};
use althing_admin::operations::values::Password;

use super::parts::{domain_field, hint, listing, more, post_form, unknown_action, user_link};
use super::user;
use crate::prelude::*;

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

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let search = visit.field("search");
    let (prefix, domain) = search.split_once('@').unwrap_or((&search, ""));
    let list = ListUsers {
        domain: visit.domains("list_users").into_iter().find(|known| known.eq_ignore_ascii_case(domain)),
        prefix: Some(prefix.to_owned()),
        disabled: visit.flag("disabled").then_some(true),
        after: visit.optional("after"),
        limit: Limit(50),
    };
    let is_filtered = !search.is_empty() || list.disabled.is_some();
    let users = visit.read(list).await?;
    let rows = users.items.iter().map(|user| {
        html! {
            td { (user_link(visit, &user.user)) }
            td { (user::state(user.disabled, user.sessions)) }
            td { (user.sessions) }
        }
    });
    let list = html! {
        (ui::search(visit, "search", "Name starts with", &ui::checkbox("Only disabled", "disabled", "on", visit.flag("disabled"))))
        @if !users.items.is_empty() { (listing(&["User", "State", "Sessions"], rows, "")) }
        @else if is_filtered { (hint("No users found. The search matches the beginning of a name.")) }
        @else { (hint("There are no users yet. Create one below, or send an invitation.")) }
        (more(visit, "/console/users", &["search", "disabled"], "after", users.next.as_deref()))
    };
    let create = post_form("/console/users", "create", "Create user")
        .fields(html! {
            (ui::required("Name", "name", "text"))
            (domain_field(visit, "put_user"))
            (ui::input("Password (optional)", "password", "password", "")) (hint("Leave empty to get a link that lets the user choose one."))
        })
        .command("althing user add {name}@{domain}");
    Ok(Reply::page(SECTION.title, html! { (ui::card("Accounts", list)) (create.card(visit, "New user")) }))
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    if visit.field("task") != "create" {
        return Err(unknown_action());
    }
    let (name, password) = (visit.field("name"), visit.raw("password"));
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
