//! `althing invite`: creates, lists and revokes invitations, through a running node.

use std::io::IsTerminal;

use anyhow::Context;
use clap::{Args, Subcommand};
use qrcode::render::unicode::Dense1x2;
use qrcode::{EcLevel, QrCode};

use althing_admin::operations::invitations::{
    CreateInvitation, Invitation, ListInvitations, NewInvitation, RevokeInvitation,
};
use althing_admin::operations::values::Limit;
use althing_modules::invitations::{Token, id_of};

use super::CommonOptions;
use super::backup::note;
use super::connection::Connection;
use super::console::{print_json_lines, print_line};
use super::table::table;

/// Sets black on white, with colors that the theme of a terminal does not change.
const BLACK_ON_WHITE: &str = "\x1b[38;5;16;48;5;231m";
const RESET_COLORS: &str = "\x1b[0m";

/// Arguments of `althing invite`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct InviteArgs {
    #[command(subcommand)]
    command: Option<InviteCommand>,
    #[command(flatten)]
    new: CreateArgs,
}

#[derive(Debug, Args)]
struct CreateArgs {
    /// Reserve this name or address for the new account; by default, the invitee chooses a name
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Make the new user and this account contacts of each other: user@domain; without --group and --room, the default is the administrator
    #[arg(long, value_name = "JID")]
    contact: Option<String>,
    /// Do not make the administrator the new user's contact
    #[arg(long, conflicts_with = "contact")]
    no_contact: bool,
    /// Add the new user to this shared roster group; can be repeated
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Make the new user a member of this room, and bookmark it: name@service; can be repeated, or list several with commas
    #[arg(long = "room", value_name = "ROOM", value_delimiter = ',')]
    rooms: Vec<String>,
    /// How many people can use the link, up to 1000; defaults to 1
    #[arg(long, value_name = "NUMBER")]
    max_uses: Option<u32>,
    /// The domain of the new account; defaults to the domain of --user or --contact, or the first of xmpp.domains
    #[arg(long)]
    domain: Option<String>,
    /// How long the invitation is valid, such as 30m, 12h or 14d; defaults to invitations.valid_days
    #[arg(long, value_name = "TIME", value_parser = parse_seconds)]
    valid_for: Option<u64>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Subcommand)]
enum InviteCommand {
    /// Create an invitation; the default
    Create(CreateArgs),
    /// List open invitations, whether created by the operator or by users
    List {
        /// Include used and expired invitations; they are kept for 30 days after they expire
        #[arg(long)]
        all: bool,
        /// Only the invitations to this domain
        #[arg(long)]
        domain: Option<String>,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Revoke an invitation and release its reserved name
    Revoke {
        /// The invitation's ID, as listed, or its link
        invitation: String,
        #[command(flatten)]
        common: CommonOptions,
    },
}

pub(super) fn invite(args: InviteArgs) -> anyhow::Result<()> {
    match args.command {
        None => create(args.new),
        Some(InviteCommand::Create(new)) => create(new),
        Some(InviteCommand::List { all, domain, common }) => list(&common, all, domain.as_deref()),
        Some(InviteCommand::Revoke { invitation, common }) => revoke(&common, invitation),
    }
}

fn create(args: CreateArgs) -> anyhow::Result<()> {
    let CreateArgs { user, contact, no_contact, groups, rooms, max_uses, domain, valid_for, common } = args;
    // The node chooses the default.
    let admin_contact = no_contact.then_some(false);
    let input = CreateInvitation {
        user,
        domain,
        contact,
        admin_contact,
        groups,
        rooms,
        max_uses,
        valid_s: valid_for,
    };
    let new = common.open()?.run(&input)?;
    common.format.print(&new, || describe(&new))
}

fn describe(NewInvitation { url, uri, invitation }: &NewInvitation) -> String {
    let Invitation { max_uses, rooms, .. } = invitation;
    let link = url.as_ref().unwrap_or(uri);
    let is_shared = *max_uses > 1;
    let recipients = if is_shared { "your team" } else { "one person" };
    let newcomer = if is_shared { "Each new user" } else { "The new user" };

    let mut text = qr_code(link).unwrap_or_default();
    text += &format!("\nSend this link to {recipients}, or let them scan the code:\n\n  {link}\n\n");
    text += &match &invitation.user {
        Some(user) => format!("It creates the account {user}"),
        None if is_shared => format!("It creates up to {max_uses} accounts on {}", invitation.domain),
        None => format!("It creates one account on {}", invitation.domain),
    };
    text += &format!(", and is valid until {} UTC.\n", minute(&invitation.expires));

    if let Some(contact) = &invitation.contact {
        text += &format!("{newcomer} and {contact} become contacts.\n");
    }
    let joined = [invitation.groups.as_slice(), rooms.as_slice()].concat();
    if !joined.is_empty() {
        text += &format!("{newcomer} joins {}.\n", joined.join(", "));
    } else if invitation.contact.is_none() {
        text += "To give a new user someone to talk to, invite them with --contact, --group or --room.\n";
    }

    if url.is_none() {
        text += "It opens only on a device with an XMPP client. For a web page, set invitations.url or listen.web_tls.\n";
    }
    text + &format!("To revoke it: althing invite revoke {}", invitation.id)
}

/// Draws a QR code with block characters. `None` if the text is too long for one.
pub(super) fn qr_code(text: &str) -> Option<String> {
    // A screen has no dirt, and the lowest level of error correction needs the fewest lines.
    let code = QrCode::with_error_correction_level(text, EcLevel::L).ok()?;
    let mut image = code.render::<Dense1x2>();
    if std::io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty()) {
        return Some(
            image.build().lines().map(|line| format!("{BLACK_ON_WHITE}{line}{RESET_COLORS}\n")).collect(),
        );
    }
    // Most terminals show light text on a dark background.
    Some(image.dark_color(Dense1x2::Light).light_color(Dense1x2::Dark).build() + "\n")
}

fn list_all(node: &mut Connection) -> anyhow::Result<Vec<Invitation>> {
    node.list(&ListInvitations { domain: None, after: None, limit: Limit::default() })
}

/// The open invitations that admit to a group or room before a removal, to tell the operator which of them it has voided.
pub(super) struct AdmittingLinks {
    /// The name of the group, or the address of the room.
    target: String,
    ids: Vec<String>,
}

impl AdmittingLinks {
    /// Finds none if the invitations cannot be listed, because that must not prevent the removal.
    pub(super) fn find(node: &mut Connection, target: &str) -> Self {
        let ids = Self::read_ids(node, target).unwrap_or_default();
        AdmittingLinks { target: target.to_owned(), ids }
    }

    fn read_ids(node: &mut Connection, target: &str) -> anyhow::Result<Vec<String>> {
        let mut found = list_all(node)?;
        found.retain(|invitation| invitation.state == "open");
        found.retain(|invitation| {
            invitation.groups.iter().chain(&invitation.rooms).any(|part| part == target)
        });
        Ok(found.into_iter().map(|invitation| invitation.id).collect())
    }

    /// Names the invitations that no longer admit to the group or room.
    pub(super) fn report_voided(self, node: &mut Connection) {
        let AdmittingLinks { target, mut ids } = self;
        if ids.is_empty() {
            return;
        }
        let Ok(remaining) = Self::read_ids(node, &target) else { return };

        ids.retain(|id| !remaining.contains(id));
        if !ids.is_empty() {
            note(format_args!(
                "These invitation links no longer admit anyone to {target}: {}. For those who have not joined yet, \
                 create a new link with `althing invite`.",
                ids.join(", ")
            ));
        }
    }
}

fn list(common: &CommonOptions, all: bool, domain: Option<&str>) -> anyhow::Result<()> {
    let mut node = common.open()?;
    let domain = super::domain::find(&mut node, domain)?.map(|only| only.domain);
    let mut found = list_all(&mut node)?;
    found.retain(|invitation| all || invitation.state == "open");
    found.retain(|invitation| domain.as_ref().is_none_or(|only| invitation.domain == *only));
    found.sort_by(|one, other| one.created.cmp(&other.created));
    if common.format.json {
        return print_json_lines(&found);
    }
    if found.is_empty() {
        return Ok(print_line(if all { "no invitations" } else { "no open invitations" })?);
    }
    let head = ["ID", "STATE", "EXPIRES (UTC)", "BY", "FOR", "CONTACT", "GROUPS", "USES", "ROOMS"];
    Ok(print_line(table(&head, found.into_iter().map(row)).trim_end())?)
}

fn row(invitation: Invitation) -> Vec<String> {
    let joined = |names: Vec<String>| if names.is_empty() { "-".to_owned() } else { names.join(", ") };
    let Invitation { domain, user, creator, contact, groups, used_by, max_uses, uses, rooms, .. } =
        invitation;
    let anybody = if invitation.creates_account { format!("*@{domain}") } else { "a contact".to_owned() };
    let only_user = if max_uses == 1 { used_by } else { None };

    vec![
        invitation.id,
        invitation.state,
        minute(&invitation.expires),
        creator.unwrap_or_else(|| "operator".to_owned()),
        only_user.or(user).unwrap_or(anybody),
        contact.unwrap_or_else(|| "-".to_owned()),
        joined(groups),
        format!("{uses}/{max_uses}"),
        joined(rooms),
    ]
}

fn revoke(common: &CommonOptions, invitation: String) -> anyhow::Result<()> {
    let id = Token::in_link(&invitation).map_or(invitation, |token| id_of(&token.hash()));
    let mut revoked = common.open()?.run(&RevokeInvitation { id, domain: None })?;
    "revoked".clone_into(&mut revoked.state);
    common.format.print(&revoked, || format!("revoked {}", revoked.id))
}

/// The date, hour and minute of a time in the form of XEP-0082.
pub(super) fn minute(time: &str) -> String {
    time.get(.."2000-01-01T00:00".len()).unwrap_or(time).replace('T', " ")
}

pub(super) fn parse_seconds(text: &str) -> anyhow::Result<u64> {
    let in_unit =
        |(unit, seconds): (char, u64)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(seconds);
    let units = [('s', 1), ('m', 60), ('h', 60 * 60), ('d', 24 * 60 * 60)];
    units.into_iter().find_map(in_unit).context("use a number followed by s, m, h or d, such as 12h")
}
