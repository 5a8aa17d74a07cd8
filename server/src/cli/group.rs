//! `althing group`: manages shared roster groups, whose members have each other as contacts.

use anyhow::{bail, ensure};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};

use althing_admin::operations::groups::{
    AddGroupMember, AddedGroupMember, CreateGroup, DeleteGroup, GetGroup, GetGroupVisibility, ListGroups,
    ListedGroup, RemoveGroupMember, SetGroupVisibility,
};
use althing_admin::operations::values::Limit;
use althing_proto::jid::DomainPart;
use althing_storage::GroupName;

use super::backup::{Progress, note};
use super::connection::Connection;
use super::console::{Format, print_json_lines, print_next};
use super::destruction::{Losses, Outcome, Pass, Safeguards};
use super::invite::AdmittingLinks;
use super::table::{Table, table};
use super::{CommonOptions, NodeOptions};

#[derive(Debug, Subcommand)]
pub(super) enum GroupCommand {
    /// Create an empty group
    Create(GroupArgs),
    /// Remove all members of a group, and delete it
    Delete {
        #[command(flatten)]
        group: GroupArgs,
        #[command(flatten)]
        safeguards: Safeguards,
    },
    /// Add users to a group: they and the other members become contacts
    Add(MemberArgs),
    /// Remove users from a group; contacts they added themselves are kept
    Remove(MemberArgs),
    /// List the groups
    List(ListArgs),
    /// List the members of a group
    Show(GroupArgs),
    /// Show or change who sees the members of a group
    Visibility(VisibilityArgs),
}

#[derive(Debug, Args)]
pub(super) struct GroupArgs {
    /// Name of the group, as users see it in their contact lists
    group: String,
    /// Domain that the group belongs to; omit it for a server-wide group
    #[arg(long)]
    domain: Option<String>,
    #[command(flatten)]
    node_options: NodeOptions,
    #[command(flatten)]
    format: Format,
}

impl GroupArgs {
    fn name(&self) -> GroupName<'_> {
        GroupName { domain: self.domain.as_deref(), name: &self.group }
    }

    /// The output with `--json` for a change.
    fn fields(&self, result: &str) -> Value {
        json!({"name": self.group, "domain": self.domain, "result": result})
    }
}

#[derive(Debug, Args)]
pub(super) struct MemberArgs {
    #[command(flatten)]
    of: GroupArgs,
    /// Addresses of accounts: user@domain
    #[arg(required = true, value_name = "USER")]
    users: Vec<String>,
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// List only the groups that belong to this domain
    #[arg(long)]
    domain: Option<String>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
pub(super) struct VisibilityArgs {
    #[command(flatten)]
    of: GroupArgs,
    /// Only the other members, or all registered users of a member's domain
    #[arg(value_parser = ["members", "domain"])]
    audience: Option<String>,
}

/// The output of `group show --json`.
#[derive(Serialize)]
struct ShownGroup<'a> {
    name: &'a str,
    members: &'a [ListedMember],
}

/// A member in the output of `group show --json`.
#[derive(Serialize)]
struct ListedMember {
    jid: String,
    state: String,
}

/// A line of `group list --json`.
#[derive(Serialize)]
struct GroupSummary {
    name: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    domain: Option<String>,
    members: u32,
}

impl From<ListedGroup> for GroupSummary {
    fn from(ListedGroup { group, domain, members }: ListedGroup) -> Self {
        GroupSummary { name: group, domain, members }
    }
}

pub(super) fn group(command: GroupCommand) -> anyhow::Result<()> {
    match command {
        GroupCommand::Create(args) => create(args),
        GroupCommand::Delete { group, safeguards } => {
            let action = format!("Delete the group {}", group.name());
            safeguards
                .run(&group.node_options.config.path, group.format, &action, &|pass| delete(&group, pass))
        }
        GroupCommand::Add(args) => set_members(args, true),
        GroupCommand::Remove(args) => set_members(args, false),
        GroupCommand::List(args) => list(args),
        GroupCommand::Show(args) => show(args),
        GroupCommand::Visibility(args) => visibility(args),
    }
}

fn members(node: &mut Connection, of: &GroupArgs) -> anyhow::Result<Vec<ListedMember>> {
    let group = node.run(&GetGroup { group: of.group.clone(), domain: of.domain.clone() })?;
    Ok(group
        .members
        .into_iter()
        .map(|member| ListedMember { jid: member.user, state: member.state })
        .collect())
}

fn create(args: GroupArgs) -> anyhow::Result<()> {
    let input = CreateGroup { group: args.group.clone(), domain: args.domain.clone() };
    let changed = args.node_options.open()?.run(&input)?.changed;
    let result = if changed { "created" } else { "exists already" };
    args.format.confirm(&args.fields(result), format_args!("{}: {result}", args.name()))
}

fn delete(args: &GroupArgs, pass: Pass) -> anyhow::Result<Outcome<Value>> {
    let group = args.name();
    let mut node = args.node_options.open()?;
    let listed = members(&mut node, args)?;
    let mut left = listed.len();
    let mut losses = Losses::of("groups", group.to_string());
    for member in listed {
        losses.add_name("group memberships", member.jid);
    }
    if pass == Pass::Preview {
        return Ok(Outcome { fields: args.fields("unchanged"), summary: String::new(), losses });
    }

    // Each request removes members for some seconds.
    let input = DeleteGroup { group: args.group.clone(), domain: args.domain.clone() };
    let mut progress = Progress::default();
    while node.run(&input)?.waiting_for.is_some() {
        let before = std::mem::replace(&mut left, members(&mut node, args)?.len());
        ensure!(left < before, "the group was not deleted, because it still has members; rerun the command");
        progress.report(|| format!("{left} members are left"));
    }
    drop(progress);
    Ok(Outcome { fields: args.fields("deleted"), summary: format!("{group}: deleted"), losses })
}

/// Adds or removes one member. A removal skips nobody.
pub(super) fn set_member(
    node: &mut Connection,
    name: GroupName<'_>,
    user: String,
    is_member: bool,
) -> anyhow::Result<AddedGroupMember> {
    let group = name.name.to_owned();
    let domain = name.domain.map(str::to_owned);
    if is_member {
        return node.run(&AddGroupMember { group, user, domain });
    }
    let removed = node.run(&RemoveGroupMember { group, user, domain })?;
    Ok(AddedGroupMember { changed: removed.changed, skipped: 0 })
}

/// Continues after a user that fails, so that one typing error does not stop a long list.
fn set_members(args: MemberArgs, is_member: bool) -> anyhow::Result<()> {
    let MemberArgs { of, users } = &args;
    let group = of.name();
    let mut node = of.node_options.open()?;
    // Reports a missing group once.
    members(&mut node, of)?;
    let links = (!is_member).then(|| AdmittingLinks::find(&mut node, group.name));

    let mut failed = 0;
    for jid in users {
        let AddedGroupMember { changed, skipped } = match set_member(&mut node, group, jid.clone(), is_member)
        {
            Ok(member) => member,
            Err(error) => {
                note(format_args!("{jid}: {error:#}"));
                failed += 1;
                // After a timeout, the answer could still arrive on the old connection.
                node = of.node_options.open()?;
                continue;
            }
        };
        let result = match (is_member, changed) {
            (true, true) => "added to",
            (true, false) => "is already in",
            (false, true) => "removed from",
            (false, false) => "is not in",
        };
        let fields = json!({"jid": jid, "member": is_member, "changed": changed});
        of.format.confirm(&fields, format_args!("{jid}: {result} {group}"))?;
        if skipped > 0 {
            note(format_args!(
                "{jid}: {skipped} members have not become contacts, because a roster is full; raise limits.roster_items \
                 and rerun the command"
            ));
            failed += 1;
        }
    }

    if let Some(links) = links {
        links.report_voided(&mut node);
    }
    ensure!(failed == 0, "the change is incomplete for {failed} of {} users", users.len());
    Ok(())
}

fn list(ListArgs { domain, common }: ListArgs) -> anyhow::Result<()> {
    let only = match domain {
        Some(text) => match DomainPart::new(&text) {
            Ok(domain) => Some(domain.as_str().to_owned()),
            Err(error) => bail!("\"{text}\" is not a domain: {error}"),
        },
        None => None,
    };

    let input = ListGroups { domain: only, after: None, limit: Limit(Limit::MAX) };
    let mut table = Table::new(&["GROUP", "MEMBERS"]);
    common.open()?.each_page(&input, |page| {
        let groups: Vec<_> = page.into_iter().map(GroupSummary::from).collect();
        if common.format.json {
            return print_json_lines(&groups);
        }
        let rows = groups.iter().map(|group| {
            let name = GroupName { domain: group.domain.as_deref(), name: &group.name };
            vec![name.to_string(), group.members.to_string()]
        });
        print_next(table.part(rows).trim_end())
    })
}

fn show(of: GroupArgs) -> anyhow::Result<()> {
    let members = members(&mut of.node_options.open()?, &of)?;
    of.format.print(&ShownGroup { name: &of.group, members: &members }, || {
        table(&["USER", "STATE"], members.iter().map(|member| vec![member.jid.clone(), member.state.clone()]))
    })
}

fn visibility(VisibilityArgs { of, audience }: VisibilityArgs) -> anyhow::Result<()> {
    let mut node = of.node_options.open()?;
    let group = of.group.clone();
    let domain = of.domain.clone();
    let is_visible = match audience.map(|audience| audience == "domain") {
        Some(visible) => node.run(&SetGroupVisibility { group, domain, visible }).map(|_| visible)?,
        None => node.run(&GetGroupVisibility { group, domain })?.visible,
    };
    let audience = if is_visible { "all registered users of a member's domain" } else { "its members" };
    let fields = json!({"name": of.group, "domain": of.domain, "visible": is_visible});
    of.format.confirm(&fields, format_args!("{}: visible to {audience}", of.name()))
}
