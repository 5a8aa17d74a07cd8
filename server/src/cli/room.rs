//! `althing room`: lists, inspects and changes the chat rooms of all nodes.

use anyhow::{Context, anyhow, bail, ensure};
use clap::{Args, Subcommand};
use serde::Serialize;

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::operations::domains::Domain;
use althing_admin::operations::rooms::{PurgeRoomMessages, PurgedRoomMessages};
use althing_modules::rooms::operator::{Change, Hat, PASSWORD_OPTION, RoomDetails, RoomOption, RoomSummary};
use althing_proto::jid::{self, BareJid};
use althing_proto::muc::Affiliation;

use super::CommonOptions;
use super::connection::Connection;
use super::console::print_next;
use super::destruction::{Losses, Outcome, Pass, Safeguards};
use super::table::{Table, table};
use super::user::read_password;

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
        #[command(flatten)]
        options: OptionArgs,
    },
    /// Change options of a room
    Set {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        options: OptionArgs,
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
        RoomCommand::Purge { target, user, reason } => return purge(target, user, reason),
        RoomCommand::RemoveMessage(args) => return super::erase::remove_room_message(args),
        RoomCommand::Create { target, owner, options } => {
            (target, Change::Create { owner, options: options.read()? })
        }
        RoomCommand::Set { target, options } => {
            let options = options.read()?;
            ensure!(!options.is_empty(), "give OPTION=VALUE: `althing room show` lists the options");
            (target, Change::Configure(options))
        }
        RoomCommand::Affiliate { target, user, affiliation, reason } => {
            (target, Change::Affiliate { user, affiliation, reason })
        }
        RoomCommand::Hats { target, user, hats, .. } => (target, Change::SetHats { user, hats }),
        RoomCommand::Kick { target, nick, reason } => (target, Change::Kick { nick, reason }),
        RoomCommand::Destroy { target, alternative, reason, safeguards } => {
            let (change, common) = (Change::Destroy { alternative, reason }, &target.common);
            let action = format!("Destroy {}", target.room);
            return safeguards
                .run(common.config_file(), common.format, &action, &|pass| destroy(&target, &change, pass));
        }
    };
    apply(target, change)
}

fn destroy<'a>(target: &'a Target, change: &Change, pass: Pass) -> anyhow::Result<Outcome<Changed<'a>>> {
    let Target { room, common } = target;
    let (mut node, mut losses) = (common.open()?, Losses::default());
    let details = read_details(&mut node, room);
    let (details, result) = match pass {
        Pass::Preview => (Some(details?), "unchanged"),
        Pass::Real => {
            node.change(Request::RoomChange { room: room.clone(), change: change.clone() })?;
            (losses.tolerate("the room's data", details), change.result())
        }
    };
    losses.add_name("rooms", room.to_string());
    if let Some(RoomDetails { summary, affiliations, .. }) = details {
        losses.add_count("archived messages", summary.messages);
        losses.add_count("occupants", summary.occupants.into());
        for member in affiliations {
            losses.add_name("affiliations", format!("{} ({})", member.user, member.affiliation.name()));
        }
    }
    Ok(Outcome {
        fields: Changed { room: room.as_str(), result },
        summary: format!("{room}: {result}"),
        losses,
    })
}

fn purge(target: Target, user: BareJid, reason: Option<String>) -> anyhow::Result<()> {
    let (mut node, mut removed) = (target.common.open()?, 0);
    let mut input =
        PurgeRoomMessages { room: target.room.to_string(), user: user.to_string(), reason, after: None };
    loop {
        let step = node.run(&input)?;
        removed += step.removed;
        let Some(next) = step.next else { break };
        input.after = Some(next);
    }
    match target.common.format.json {
        true => print_json(&PurgedRoomMessages { removed, next: None }),
        false => print_next(format!("{}: {removed} messages of {user} removed", target.room)),
    }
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
    cells.iter().map(|cell| if cell.is_empty() { "-".to_owned() } else { escape_controls(cell) }).collect()
}

pub(super) fn print_json(value: &impl Serialize) -> anyhow::Result<()> {
    print_next(escape_controls(&serde_json::to_string(value)?))
}

/// Escapes the characters by which a user could control the terminal, begin a line, or reverse the direction of the text. The
/// notation is that of JSON, so a JSON text keeps its meaning.
fn escape_controls(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        if character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}') {
            escaped.push_str(&format!("\\u{:04x}", u32::from(character)));
        } else {
            escaped.push(character);
        }
    }
    escaped
}
