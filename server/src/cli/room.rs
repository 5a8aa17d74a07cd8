//! `althing room`: lists, inspects and changes the chat rooms of all nodes.

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::operations::domains::Domain;
use althing_admin::operations::rooms::{
    ListRoomMutes, MuteRoomUser, PreviewRoomPurge, PurgeRoomMessages, PurgedRoomMessages, RoomMute,
    UnmuteRoomUser,
};
use althing_admin::operations::values::{Limit, Time};
use althing_modules::rooms::operator::{
    Change, Hat, PASSWORD_OPTION, RoomDetails, RoomOption, RoomSummary, Update,
};
use althing_proto::jid::{self, BareJid};
use althing_proto::muc::Affiliation;

use super::CommonOptions;
use super::connection::Connection;
use super::console::{print_json, print_next};
use super::destruction::{Losses, Outcome, Pass, Safeguards};
use super::invite::{AdmittingLinks, parse_seconds};
use super::table::{Table, table};
use super::user::read_password;

// The options that decide whether a room and its archive are kept.
const PERSISTENT: &str = "persistentroom";
const ARCHIVED: &str = "enablearchiving";
const MEMBERS_ONLY: &str = "membersonly";
const SUBSCRIPTIONS: &str = "allow_subscription";

#[derive(Debug, Subcommand)]
pub(super) enum RoomCommand {
    /// List all rooms, including hidden ones
    List {
        /// Only the rooms of this domain: example.org for those at conference.example.org
        #[arg(long)]
        domain: Option<String>,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Show the options, affiliations and occupants of a room
    Show(Target),
    /// Create a persistent room
    Create {
        #[command(flatten)]
        target: Target,
        /// The account that owns the room: user@domain
        #[arg(long, value_name = "USER", value_parser = parse_address)]
        owner: BareJid,
        /// Make it a private group chat: only members can find and join it, and they see each other's addresses and names
        #[arg(long)]
        private: bool,
        #[command(flatten)]
        options: OptionArgs,
    },
    /// Change options of a room
    Set {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        options: OptionArgs,
        #[command(flatten)]
        safeguards: Safeguards,
    },
    /// Make a user an owner, admin or member of a room, ban the user, or remove the affiliation
    Affiliate {
        #[command(flatten)]
        target: Target,
        /// user@domain, or a domain to ban
        #[arg(value_parser = parse_address)]
        user: BareJid,
        /// owner, admin, member, none, or outcast for a ban
        #[arg(value_parser = parse_affiliation)]
        affiliation: Affiliation,
        /// The reason, shown to the occupants
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        #[command(flatten)]
        safeguards: Safeguards,
    },
    /// Replace the titles that clients show beside a member's nickname (XEP-0317)
    Hats {
        #[command(flatten)]
        target: Target,
        /// The member: user@domain
        #[arg(value_parser = parse_address)]
        user: BareJid,
        /// The hats, such as urn:example:teacher=Teacher
        #[arg(value_name = "URI=TITLE", value_parser = parse_hat, required_unless_present = "none")]
        hats: Vec<Hat>,
        /// Remove all hats of the member
        #[arg(long, conflicts_with = "hats")]
        none: bool,
    },
    /// Kick an occupant, who can rejoin
    Kick {
        #[command(flatten)]
        target: Target,
        /// The nickname of the occupant
        nick: String,
        /// The reason, shown to the occupants
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Stop a user from posting, even after rejoining
    Mute {
        #[command(flatten)]
        target: Target,
        /// user@domain
        #[arg(value_parser = parse_address)]
        user: BareJid,
        /// How long, such as 30m, 12h or 7d; by default, until lifted
        #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds)]
        duration_s: Option<u64>,
        /// The reason, shown to the occupants
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Lift a mute
    Unmute {
        #[command(flatten)]
        target: Target,
        /// user@domain
        #[arg(value_parser = parse_address)]
        user: BareJid,
    },
    /// List the muted users of a room
    Mutes(Target),
    /// Remove all of a user's messages from a room's archive and from clients (XEP-0425)
    Purge {
        #[command(flatten)]
        target: Target,
        /// The real address of the author: user@domain
        #[arg(value_parser = parse_address)]
        user: BareJid,
        /// The reason, shown to the occupants
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        #[command(flatten)]
        safeguards: Safeguards,
    },
    /// Remove one message from a room's archive and from clients (XEP-0425)
    RemoveMessage(super::erase::RoomMessageArgs),
    /// Destroy a room with its archive
    Destroy {
        #[command(flatten)]
        target: Target,
        /// The room that the occupants should use instead
        #[arg(long, value_name = "ROOM", value_parser = parse_address)]
        alternative: Option<BareJid>,
        /// The reason, shown to the occupants
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        #[command(flatten)]
        safeguards: Safeguards,
    },
}

/// The arguments of all commands for one room.
#[derive(Debug, Args)]
pub(super) struct Target {
    /// The room: name@conference.domain
    #[arg(value_parser = parse_address)]
    room: BareJid,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
pub(super) struct OptionArgs {
    /// Options, such as roomname=Lobby or membersonly=true; `althing room show` lists them
    #[arg(value_name = "OPTION=VALUE", value_parser = parse_option)]
    options: Vec<RoomOption>,
    /// Read a password for the room from the first line of standard input
    #[arg(long)]
    password_stdin: bool,
}

impl OptionArgs {
    /// The options, with the password from standard input.
    fn read(self) -> anyhow::Result<Vec<RoomOption>> {
        let mut options = self.options;
        ensure!(
            options.iter().all(|option| option.name != PASSWORD_OPTION),
            "other users of this machine can read arguments: give the password with --password-stdin"
        );
        if self.password_stdin {
            let value = read_password(true)?;
            ensure!(!value.is_empty(), "the password is empty: passwordprotectedroom=false removes one");
            options.push(RoomOption { name: PASSWORD_OPTION.to_owned(), value });
        }
        Ok(options)
    }
}

fn parse_address(text: &str) -> anyhow::Result<BareJid> {
    let address = jid::parse(text).map_err(|error| anyhow!("it is not an address: {error}"))?;
    match address.resource() {
        Some(_) => bail!("it has a resource: use {}", address.to_bare()),
        None => Ok(address.into_bare()),
    }
}

fn parse_affiliation(text: &str) -> anyhow::Result<Affiliation> {
    Affiliation::from_name(text).context("use owner, admin, member, none or outcast")
}

fn parse_option(text: &str) -> anyhow::Result<RoomOption> {
    let (name, value) = text.split_once('=').context("write OPTION=VALUE, such as roomname=Lobby")?;
    Ok(RoomOption { name: name.to_owned(), value: value.to_owned() })
}

/// The last `=` separates the parts, because a URI can have a query.
fn parse_hat(text: &str) -> anyhow::Result<Hat> {
    let parts = text.rsplit_once('=').filter(|(uri, title)| uri.contains(':') && !title.is_empty());
    let (uri, title) = parts.context("write URI=TITLE, such as urn:example:teacher=Teacher")?;
    Ok(Hat { uri: uri.to_owned(), title: title.to_owned() })
}

pub(super) fn room(command: RoomCommand) -> anyhow::Result<()> {
    let (target, change) = match command {
        RoomCommand::List { domain, common } => return list(domain.as_deref(), &common),
        RoomCommand::Show(target) => return show(target),
        RoomCommand::Mute { target, user, duration_s, reason } => {
            return mute(&target, &user, duration_s, reason);
        }
        RoomCommand::Unmute { target, user } => return unmute(&target, &user),
        RoomCommand::Mutes(target) => return list_mutes(&target),
        RoomCommand::Purge { target, user, reason, safeguards } => {
            let action = format!("Permanently remove the messages of {user} from {}", target.room);
            let perform = |pass| purge(&target, &user, reason.as_deref(), pass);
            return safeguards.run(target.common.config_file(), target.common.format, &action, &perform);
        }
        RoomCommand::RemoveMessage(args) => return super::erase::remove_room_message(&args),
        RoomCommand::Create { target, owner, private: true, options } => {
            // This is the change of the console and the API, whose new rooms are private.
            let affiliations = [(owner, Affiliation::Owner)].into();
            let update =
                Update { creates: true, options: options.read()?, affiliations, reason: None, invites: true };
            (target, Change::Update(update))
        }
        RoomCommand::Create { target, owner, private: false, options } => {
            (target, Change::Create { owner, options: options.read()? })
        }
        RoomCommand::Set { target, options, safeguards } => {
            let options = options.read()?;
            ensure!(!options.is_empty(), "give OPTION=VALUE: `althing room show` lists the options");
            return apply_guarded(&target, &Change::Configure(options), safeguards);
        }
        RoomCommand::Affiliate { target, user, affiliation, reason, safeguards } => {
            return apply_guarded(&target, &Change::Affiliate { user, affiliation, reason }, safeguards);
        }
        RoomCommand::Hats { target, user, hats, .. } => (target, Change::SetHats { user, hats }),
        RoomCommand::Kick { target, nick, reason } => (target, Change::Kick { nick, reason }),
        RoomCommand::Destroy { target, alternative, reason, safeguards } => {
            let change = Change::Destroy { alternative, reason };
            let common = &target.common;
            let action = format!("Destroy {}", target.room);
            return safeguards
                .run(common.config_file(), common.format, &action, &|pass| destroy(&target, &change, pass));
        }
    };

    apply(target, change)
}

fn destroy<'a>(target: &'a Target, change: &Change, pass: Pass) -> anyhow::Result<Outcome<Changed<'a>>> {
    let Target { room, common } = target;
    let mut node = common.open()?;
    let mut losses = Losses::default();
    let details = read_details(&mut node, room);
    let details = match pass {
        Pass::Preview => Some(details?),
        Pass::Real => {
            node.change(Request::RoomChange { room: room.clone(), change: change.clone() })?;
            losses.tolerate("the room's data", details)
        }
    };
    match details {
        Some(details) => {
            losses.merge(contents(&details));
            losses.add_count("occupants", details.summary.occupants.into());
        }
        None => losses.add_name("rooms", room.to_string()),
    }
    Ok(outcome(room, change, pass, losses))
}

/// The data that is deleted with a room.
fn contents(RoomDetails { summary, affiliations, .. }: &RoomDetails) -> Losses {
    let mut losses = Losses::of("rooms", summary.room.clone());
    losses.add_count("archived messages", summary.messages);
    for member in affiliations {
        losses.add_name("affiliations", format!("{} ({})", member.user, member.affiliation.name()));
    }
    losses
}

fn outcome<'a>(room: &'a BareJid, change: &Change, pass: Pass, losses: Losses) -> Outcome<Changed<'a>> {
    let result = if pass == Pass::Real { change.result() } else { "unchanged" };
    Outcome { fields: Changed { room: room.as_str(), result }, summary: format!("{room}: {result}"), losses }
}

/// Applies a change that can delete the room or its archive as a side effect.
fn apply_guarded(target: &Target, change: &Change, safeguards: Safeguards) -> anyhow::Result<()> {
    let Target { room, common } = target;
    let ends_storage = [PERSISTENT, ARCHIVED].iter().any(|name| new_flag(change, name) == Some(false));
    let is_removal =
        matches!(change, Change::Affiliate { affiliation: Affiliation::None | Affiliation::Outcast, .. });
    let restricts_access = is_removal || new_flag(change, MEMBERS_ONLY) == Some(true);

    let perform = |pass: Pass| -> anyhow::Result<_> {
        let mut node = common.open()?;
        let mut losses = Losses::default();
        let details = match pass {
            Pass::Preview => {
                (ends_storage || restricts_access).then(|| read_details(&mut node, room)).transpose()?
            }
            Pass::Real => {
                // Scripts change many affiliations, and reading a large room for each would be slow.
                let details = ends_storage.then(|| read_details(&mut node, room));
                let links = is_removal.then(|| AdmittingLinks::find(&mut node, room.as_str()));
                node.change(Request::RoomChange { room: room.clone(), change: change.clone() })?;
                if let Some(links) = links {
                    links.report_voided(&mut node);
                }
                details.and_then(|details| losses.tolerate("the room's data", details))
            }
        };
        if let Some(details) = details {
            losses.merge(side_effects(&details, change, pass));
        }
        Ok(outcome(room, change, pass, losses))
    };

    safeguards.run_change(common.config_file(), common.format, &format!("Change {room}"), &perform)
}

/// The value of a Boolean option, if it is in the list.
fn flag(options: &[RoomOption], name: &str) -> Option<bool> {
    let mut values = options.iter().filter(|option| option.name == name).map(|option| option.value.as_str());
    values.next_back().map(|value| matches!(value, "true" | "1"))
}

/// The value that `change` gives to a Boolean option.
fn new_flag(change: &Change, name: &str) -> Option<bool> {
    match change {
        Change::Configure(options) => flag(options, name),
        _ => None,
    }
}

/// Predicts what a room deletes after `change`.
fn side_effects(details: &RoomDetails, change: &Change, pass: Pass) -> Losses {
    let RoomDetails { summary, options, affiliations, .. } = details;
    let was_on = |name: &str| flag(options, name) == Some(true);
    let is_on = |name: &str| new_flag(change, name).unwrap_or_else(|| was_on(name));
    let members = || affiliations.iter().filter(|member| member.affiliation >= Affiliation::Member);
    let has_members = match change {
        Change::Affiliate { user, affiliation, .. } => {
            *affiliation >= Affiliation::Member || members().any(|member| member.user != *user)
        }
        _ => members().next().is_some(),
    };
    let was_inaccessible = was_on(MEMBERS_ONLY) && members().next().is_none();

    let becomes_temporary = was_on(PERSISTENT) && !is_on(PERSISTENT);
    if becomes_temporary && summary.occupants == 0 && !is_on(SUBSCRIPTIONS) {
        return contents(details);
    }

    let mut losses = Losses::default();
    if becomes_temporary {
        let note =
            "A temporary room is deleted with its archive as soon as it has no occupants or subscribers.";
        losses.add_deferred(pass, contents(details), note.to_owned());
    } else if is_on(MEMBERS_ONLY) && !has_members && !was_inaccessible {
        let note = "A members-only room without members is deleted with its archive, unless it was created through the API.";
        losses.add_deferred(pass, contents(details), note.to_owned());
    }
    if was_on(ARCHIVED) && !is_on(ARCHIVED) && losses.is_empty() {
        losses.add_count("archived messages, except the recent history for new occupants", summary.messages);
    }
    losses
}

fn purge(
    Target { room, common }: &Target,
    user: &BareJid,
    reason: Option<&str>,
    pass: Pass,
) -> anyhow::Result<Outcome<PurgedRoomMessages>> {
    let mut node = common.open()?;

    let mut all = PurgedRoomMessages { removed: 0, next: None };
    loop {
        let after = all.next;
        let step = match pass {
            Pass::Preview => {
                node.run(&PreviewRoomPurge { room: room.to_string(), user: user.to_string(), after })?
            }
            Pass::Real => node.run(&PurgeRoomMessages {
                room: room.to_string(),
                user: user.to_string(),
                reason: reason.map(str::to_owned),
                after,
            })?,
        };
        all = PurgedRoomMessages { removed: all.removed + step.removed, next: step.next };
        if all.next.is_none() {
            break;
        }
    }

    let mut losses = Losses::default();
    losses.add_count("messages in rooms", all.removed);
    Ok(Outcome {
        summary: format!("{room}: {} messages of {user} removed", all.removed),
        fields: all,
        losses,
    })
}

fn mute(
    Target { room, common }: &Target,
    user: &BareJid,
    duration_s: Option<u64>,
    reason: Option<String>,
) -> anyhow::Result<()> {
    let input = MuteRoomUser { room: room.to_string(), user: user.to_string(), duration_s, reason };
    let mute = common.open()?.run(&input)?;

    let end =
        mute.muted_until.map(|Time(until)| format!(" until {}", until.to_xep0082())).unwrap_or_default();
    common.format.confirm(&json!(mute), format_args!("{room}: {user} is muted{end}"))
}

fn unmute(Target { room, common }: &Target, user: &BareJid) -> anyhow::Result<()> {
    let outcome = common.open()?.run(&UnmuteRoomUser { room: room.to_string(), user: user.to_string() })?;
    let state = if outcome.changed { "is no longer muted" } else { "was not muted" };
    common.format.confirm(&json!(outcome), format_args!("{room}: {user} {state}"))
}

fn list_mutes(Target { room, common }: &Target) -> anyhow::Result<()> {
    let input = ListRoomMutes { room: room.to_string(), after: None, limit: Limit(Limit::MAX) };
    let cells = |RoomMute { user, muted_until }: RoomMute| {
        row(&[&user, &muted_until.map(|Time(until)| until.to_xep0082()).unwrap_or_default()])
    };
    common.format.list(&["USER", "UNTIL"], common.open()?.list(&input)?, cells)
}

/// Prints one page after the other, so neither side needs memory for more than one.
fn list(domain: Option<&str>, common: &CommonOptions) -> anyhow::Result<()> {
    let mut node = common.open()?;
    let mut table = Table::new(SUMMARY_COLUMNS);
    let service = super::domain::find(&mut node, domain)?
        .map(|Domain { domain, rooms, .. }| {
            parse_address(&rooms.with_context(|| format!("{domain} has no room service"))?)
        })
        .transpose()?;
    let is_listed =
        |room: &str| service.as_ref().is_none_or(|service| room.rsplit('@').next() == Some(service.as_str()));

    // The rooms are sorted by service, whose own address comes first.
    let mut after = service.clone();
    loop {
        expect_answer!(Answer::Rooms(mut page) = node.ask(Request::RoomList { after })?);
        page.rooms.retain(|summary| is_listed(&summary.room));
        if common.format.json {
            page.rooms.iter().try_for_each(print_json)?;
        } else {
            table.part(page.rooms.iter().map(summary_row)).lines().try_for_each(print_next)?;
        }
        after = page.next.filter(|last| is_listed(last.as_str()));
        if after.is_none() {
            return Ok(());
        }
    }
}

fn read_details(node: &mut Connection, room: &BareJid) -> anyhow::Result<RoomDetails> {
    expect_answer!(Answer::Room(details) = node.ask(Request::RoomShow { room: room.clone() })?);
    Ok(*details)
}

fn show(Target { room, common }: Target) -> anyhow::Result<()> {
    let details = read_details(&mut common.open()?, &room)?;
    if common.format.json { print_json(&details) } else { print_next(describe(&details).trim_end()) }
}

/// The output with `--json` for a change.
#[derive(Serialize)]
struct Changed<'a> {
    room: &'a str,
    result: &'a str,
}

fn apply(Target { room, common }: Target, change: Change) -> anyhow::Result<()> {
    let result = change.result();
    let request = Request::RoomChange { room: room.clone(), change };
    common.open()?.change(request)?;
    common.format.print(&Changed { room: room.as_str(), result }, || format!("{room}: {result}"))
}

const SUMMARY_COLUMNS: &[&str] = &["ROOM", "NODE", "OCCUPANTS", "MESSAGES", "PUBLIC", "PERSISTENT", "NAME"];

fn summary_row(summary: &RoomSummary) -> Vec<String> {
    let RoomSummary { room, name, node, occupants, messages, public, persistent } = summary;
    let word = |flag: bool| if flag { "yes" } else { "no" };
    row(&[room, node, &occupants.to_string(), &messages.to_string(), word(*public), word(*persistent), name])
}

fn describe(details: &RoomDetails) -> String {
    let options = details.options.iter().map(|option| row(&[&option.name, &option.value]));
    let affiliations = details.affiliations.iter().map(|member| {
        let hats: Vec<_> = member.hats.iter().map(|hat| hat.title.as_str()).collect();
        let [nick, reason] = [&member.nick, &member.reason].map(|text| text.as_deref().unwrap_or_default());
        row(&[member.user.as_str(), member.affiliation.name(), nick, &hats.join(", "), reason])
    });
    let occupants = details.occupants.iter();
    let occupants =
        occupants.map(|occupant| row(&[&occupant.nick, occupant.role.name(), &occupant.clients.join(", ")]));
    let tables = [
        table(SUMMARY_COLUMNS, [summary_row(&details.summary)]),
        table(&["SUBJECT"], [row(&[&details.subject])]),
        table(&["OPTION", "VALUE"], options),
        table(&["USER", "AFFILIATION", "NICKNAME", "HATS", "REASON"], affiliations),
        table(&["OCCUPANT", "ROLE", "CLIENTS"], occupants),
    ];
    tables.join("\n")
}

/// Empty values are shown as "-".
fn row(cells: &[&str]) -> Vec<String> {
    cells.iter().map(|&cell| if cell.is_empty() { "-" } else { cell }).map(str::to_owned).collect()
}
