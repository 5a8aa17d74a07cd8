//! Shared groups, and the members of one.

use althing_admin::operations::groups::{
    AddGroupMember, CreateGroup, DeleteGroup, GetGroup, ListGroups, RemoveGroupMember,
};

use super::parts::{listing, more, post_form, unknown_action, user_link};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Groups",
    path: "/console/groups",
    needs_all: false,
    routes: &[get!("/console/groups", show), post!("/console/groups", act)],
};

fn form(group: &str, action: &'static str, label: &str) -> Form {
    post_form("/console/groups", action, label).hidden("group", group)
}

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    if let Some(group) = visit.optional("group") {
        return show_group(visit, &group).await;
    }
    let groups = visit.read(ListGroups { after: visit.optional("after"), limit: Limit(50) }).await?;
    let rows = groups.items.iter().map(|it| {
        html! { td { a href=(url("/console/groups", &[("group", &it.group)])) { (it.group) } } td { (it.members) } }
    });
    let create = post_form("/console/groups", "create", "Create group")
        .fields(html! {
            (ui::required("Name", "group", "text"))
        })
        .command("althing group create {group}");
    Ok(Reply::page(
        SECTION.title,
        html! {
            (ui::card("Shared groups", html! {
                (listing(&["Group", "Members"], rows, "There are no groups. Group members automatically become each other's contacts."))
                (more(visit, "/console/groups", &[], "after", groups.next.as_deref()))
            }))
            @if visit.may_change() { (ui::card("New group", create.inline(visit))) }
        },
    ))
}

async fn show_group(visit: &Visit, group: &str) -> Answer {
    let members = visit.read(GetGroup { group: group.to_owned() }).await?.members;
    let rows = members.iter().map(|member| {
        let remove = form(group, "remove", "Remove").hidden("user", &member.user);
        html! {
            td { (user_link(visit, &member.user)) }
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
        group,
        html! {
            (ui::card("Members", html! {
                (listing(&["User", "State", ""], rows, "The group has no members. Add one below."))
                .actions { (delete.dialog(visit)) }
            }))
            @if visit.may_change() { (ui::card("New member", add.inline(visit))) }
        },
    ))
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let (group, user) = (visit.field("group"), visit.field("user"));
    let here = url("/console/groups", &[("group", &group)]);
    let notice = match visit.field("task").as_str() {
        "create" => match visit.run(CreateGroup { group }).await?.changed {
            true => "Group created.",
            false => "The group already exists.",
        },
        "add" => match visit.run(AddGroupMember { group, user }).await?.skipped {
            0 => "Member added.",
            _ => "Member added, but some contacts are missing because a contact list is full.",
        },
        "remove" => {
            visit.run(RemoveGroupMember { group, user }).await?;
            "Member removed."
        }
        "delete" => match visit.run(DeleteGroup { group }).await?.waiting_for {
            None => return Ok(Reply::done(url("/console/groups", &[]), "Group deleted.")),
            Some(_) => "Some members are left. Delete the group again to continue.",
        },
        _ => return Err(unknown_action()),
    };
    Ok(Reply::done(here, notice))
}
