//! Shared groups, and the members of one.

use althing_admin::operations::ErrorKind;
use althing_admin::operations::groups::{
    AddGroupMember, CreateGroup, DeleteGroup, GetGroup, ListGroups, RemoveGroupMember,
};
use althing_storage::GroupName;

use super::parts::{Names, listing, more, post_form, unknown_action, user_link};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Groups",
    path: "/console/groups",
    needs: "list_groups",
    routes: &[get!("/console/groups", show), post!("/console/groups", act)],
};

fn form(group: GroupName<'_>, action: &'static str, label: &str) -> Form {
    let form = post_form("/console/groups", action, label).hidden("group", group.name);
    match group.domain {
        Some(domain) => form.hidden("domain", domain).options(&["--domain {domain}"]),
        None => form,
    }
}

fn group_url(name: &str, domain: Option<&str>) -> String {
    let mut fields = vec![("group", name)];
    fields.extend(domain.map(|domain| ("domain", domain)));
    url("/console/groups", &fields)
}

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    if let Some(group) = visit.optional("group") {
        return show_group(visit, &group).await;
    }

    // Server-wide groups need a role for all domains. Other visitors see one domain at a time.
    let readable = visit.domains("list_groups");
    let total = visit.node.config().xmpp.domains.len();
    let shown = if readable.len() < total {
        visit.optional("domain").or_else(|| readable.first().cloned())
    } else {
        None
    };
    let groups = visit
        .read(ListGroups { domain: shown.clone(), after: visit.optional("after"), limit: Limit(50) })
        .await?;

    let rows = groups.items.iter().map(|it| {
        html! {
            td { a href=(group_url(&it.group, it.domain.as_deref())) { (it.group) } }
            td { (it.members) }
            td { (it.domain.as_deref().unwrap_or("server-wide")) }
        }
    });

    let served = visit.domains("create_group");
    let mut domains = Vec::from_iter((served.len() == total).then_some(("", "Server-wide")));
    domains.extend(served.iter().map(|domain| (domain.as_str(), domain.as_str())));
    let create = post_form("/console/groups", "create", "Create group")
        .fields(html! {
            (ui::required("Name", "group", "text"))
            (ui::select("Domain", "domain", &domains, ""))
        })
        .command("althing group create {group}")
        .options(&["--domain {domain}"]);

    Ok(Reply::page(
        SECTION.title,
        html! {
            (ui::card("Shared groups", html! {
                @if shown.is_some() && readable.len() > 1 {
                    p.actions { @for domain in &readable { a href=(url("/console/groups", &[("domain", domain)])) { (domain) } } }
                }
                (listing(&["Group", "Members", "Domain"], rows, "There are no groups. Group members automatically become each other's contacts."))
                (more(visit, "/console/groups", &["domain"], "after", groups.next.as_deref()))
            }))
            (create.card(visit, "New group"))
        },
    ))
}

async fn show_group(visit: &Visit, group: &str) -> Answer {
    let found = match visit.read(GetGroup { group: group.to_owned(), domain: visit.optional("domain") }).await
    {
        // The links on a user's page carry the user's domain, also for server-wide groups.
        Err(error) if error.kind == ErrorKind::NotFound => {
            visit.read(GetGroup { group: group.to_owned(), domain: None }).await?
        }
        other => other?,
    };
    let group = GroupName { domain: found.domain.as_deref(), name: group };

    let names = Names::read(visit, found.members.iter().map(|member| member.user.as_str()).collect()).await;
    let rows = found.members.iter().map(|member| {
        let remove = form(group, "remove", "Remove").hidden("user", &member.user).confirm(format!(
            "Remove {} from {group}? They will lose the contacts they gained through it.",
            member.user
        ));
        html! {
            td { (user_link(visit, &member.user)) }
            td { (names.of(&member.user)) }
            td { (member.state) }
            td { (remove.command("althing group remove {group} {user}").dialog(visit)) }
        }
    });

    let add = form(group, "add", "Add member")
        .fields(html! {
            (ui::required("User", "user", "text"))
        })
        .command("althing group add {group} {user}");
    let delete = form(group, "delete", "Delete group")
        .confirm(format!("Delete {group}? Its members will lose the contacts they gained through it."))
        .command("althing group delete {group}");

    Ok(Reply::page(
        group.to_string(),
        html! {
            (ui::card("Members", html! {
                (listing(&["User", "Name", "State", ""], rows, "The group has no members. Add one below."))
                .actions { (delete.dialog(visit)) }
            }))
            (add.card(visit, "New member"))
        },
    ))
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let group = visit.field("group");
    let user = visit.field("user");
    let domain = visit.optional("domain");
    let here = group_url(&group, domain.as_deref());

    let notice = match visit.field("task").as_str() {
        "create" => match visit.run(CreateGroup { group, domain }).await?.changed {
            true => "Group created.",
            false => return Ok(Reply::unchanged(here, "The group already exists.")),
        },
        "add" => {
            let added = visit.run(AddGroupMember { group, user, domain }).await?;
            if !added.changed {
                return Ok(Reply::unchanged(here, "The user was already a member."));
            }
            match added.skipped {
                0 => "Member added.",
                _ => "Member added, but some contacts are missing because a contact list is full.",
            }
        }
        "remove" => {
            if visit.run(RemoveGroupMember { group, user, domain }).await?.changed {
                return Ok(super::invitations::after_removal(visit, &here, "Member removed."));
            }
            return Ok(Reply::unchanged(here, "The user was not a member."));
        }
        "delete" => match visit.run(DeleteGroup { group, domain }).await?.waiting_for {
            None => return Ok(Reply::done(url("/console/groups", &[]), "Group deleted.")),
            Some(_) => "Some members remain. Delete the group again to continue.",
        },
        _ => return Err(unknown_action()),
    };

    Ok(Reply::done(here, notice))
}
