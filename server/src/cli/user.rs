//! `althing user`: manages accounts, through the running node or in the store of a node that is not running.

use std::collections::HashMap;
use std::io::{BufRead, IsTerminal};
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;

use althing_admin::control::protocol::USERS;
use althing_admin::control::users::UserDetails;
use althing_admin::operations::sessions::{EndSessions, ReachedSessions};
use althing_admin::operations::users::{
    BoundPerson, GetUser, LinkState, ListUsers, ListedUser, PurgedMessages, ReleaseName, RevokeDevices,
    StoredData, User, UserBinding, UserHold,
};
use althing_admin::operations::values::Limit;
use althing_base::rules::passwords;
use althing_proto::sasl::Secret as Password;
use althing_proto::text::decode_text;

use super::account_access::{AccountOptions, AccountQuery};
use super::backup::note;
use super::connection::Connection;
use super::console::{Format, print_json, print_json_lines, print_next};
use super::destruction::{Losses, Outcome, Pass, Safeguards};
use super::session::counted;
use super::table::{Table, table};

/// Time between two lines about the progress of a long command.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum length of a line that is read as a password, in bytes. The longest token fits.
const PASSWORD_LINE_BYTES: u64 = 32 * 1024;

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Create an account
    Add(Secret),
    /// Set an account's password; a new one ends its sessions, tokens and push registrations
    Passwd(NewPassword),
    /// Create a single-use password reset link
    ResetLink(super::reset_link::ResetLinkArgs),
    /// List all accounts: a table on a terminal, otherwise one address per line
    List(UserListArgs),
    /// Show an account's state and storage usage
    Show(AccountQuery),
    /// List the devices of an account that have login tokens
    Devices(AccountQuery),
    /// Revoke the login tokens of one or all devices, and end their sessions and push registrations
    Revoke(super::devices::RevokeArgs),
    /// List the push registrations of an account
    Push(AccountQuery),
    /// Remove one or all push registrations of an account
    RemovePush(super::push::RemoveArgs),
    /// List or set which messages of each room alert a user
    Notify(super::notify::NotifyArgs),
    /// Delete an account with its data. The user's messages stay in rooms and with their recipients
    Delete(super::delete_user::DeleteArgs),
    /// Delete an account, and remove what its user has written in rooms and to other users of this server
    Erase(super::erase::EraseArgs),
    /// Forget that an account was deleted, so that anyone who may register can choose its name
    Release(AccountQuery),
    /// Remove one message from a user's archive, and from the other party's archive on this server
    RemoveMessage(super::erase::UserMessageArgs),
    /// Disable an account: close its sessions and block logins until it is enabled again
    Disable(AccountQuery),
    /// Re-enable a disabled account: clear the holds of the operator, the directory and SCIM
    Enable(AccountQuery),
    /// Remove a sender's pending messages and subscription requests to all users, such as spam. Archived copies are kept
    PurgeSent(Sender),
}

/// Arguments that name a sender.
#[derive(Debug, Args)]
pub(super) struct Sender {
    #[command(flatten)]
    config: AccountOptions,
    /// Address of the sender, who needs no account: user@domain, or a domain for all its addresses
    sender: String,
    #[command(flatten)]
    format: Format,
    #[command(flatten)]
    safeguards: Safeguards,
}

/// Arguments that say which accounts.
#[derive(Debug, Args)]
pub(super) struct UserListArgs {
    #[command(flatten)]
    config: AccountOptions,
    /// Only the accounts of this domain
    #[arg(long)]
    domain: Option<String>,
    /// Only disabled accounts
    #[arg(long)]
    disabled: bool,
    /// Only accounts that single sign-on has suspended
    #[arg(long)]
    suspended: bool,
    /// Only accounts that are not linked to a person at their domain's identity provider
    #[arg(long)]
    unlinked: bool,
    /// Also print state, last login, sessions, contacts, groups, link and holds; the default on a terminal
    #[arg(long, short)]
    long: bool,
    #[command(flatten)]
    format: Format,
}

/// The output of `user list --json` for each account.
#[derive(Serialize)]
struct Account<'a> {
    jid: &'a str,
}

/// The link and the holds of an account, as fields of the JSON output.
#[derive(Default, Serialize)]
struct AccountState<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    link: Option<LinkState>,
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    holds: &'a [UserHold],
}

/// The output of `user list --long --json` for each account.
#[derive(Serialize)]
struct ListedAccount<'a> {
    #[serde(flatten)]
    details: &'a UserDetails,
    #[serde(flatten)]
    state: AccountState<'a>,
}

/// The output of `user show --json`.
#[derive(Serialize)]
struct AccountUsage<'a> {
    #[serde(flatten)]
    account: ShownAccount<'a>,
    data: &'a [StoredData],
    #[serde(skip_serializing_if = "Option::is_none")]
    sign_on: Option<&'a UserBinding>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token_holder: Option<&'a BoundPerson>,
    #[serde(flatten)]
    state: AccountState<'a>,
}

/// An account, without details if they cannot be read.
#[derive(Serialize)]
#[serde(untagged)]
enum ShownAccount<'a> {
    Details(&'a UserDetails),
    Address(Account<'a>),
}

/// Arguments of `user passwd`.
#[derive(Debug, Args)]
pub(super) struct NewPassword {
    #[command(flatten)]
    secret: Secret,
    /// End all sessions and push registrations even if the account has this password already
    #[arg(long)]
    end_sessions: bool,
    /// Keep the sessions of the old password and their push registrations; those of tokens still end
    #[arg(long, conflicts_with = "end_sessions")]
    keep_sessions: bool,
}

/// Arguments that name an account and where its password comes from.
#[derive(Debug, Args)]
pub(super) struct Secret {
    #[command(flatten)]
    account: AccountQuery,
    /// Read the password from the first line of standard input instead of prompting
    #[arg(long)]
    password_stdin: bool,
}

pub(super) fn user(command: UserCommand) -> anyhow::Result<()> {
    match command {
        UserCommand::Add(secret) => add(&secret),
        UserCommand::Passwd(args) => args.secret.account.config.with(|access| set_password(access, &args)),
        UserCommand::List(args) => args.config.with(|access| list(access, &args)),
        UserCommand::Show(args) => args.config.with(|access| show(access, &args)),
        UserCommand::Delete(args) => super::delete_user::delete(&args),
        UserCommand::Erase(args) => super::erase::erase(&args),
        UserCommand::Release(account) => release(&account),
        UserCommand::RemoveMessage(args) => super::erase::remove_user_message(&args),
        UserCommand::ResetLink(args) => super::reset_link::create(args),
        UserCommand::Devices(args) => super::devices::list(&args),
        UserCommand::Revoke(args) => super::devices::revoke(&args),
        UserCommand::Push(args) => super::push::list(args),
        UserCommand::RemovePush(args) => super::push::remove(args),
        UserCommand::Notify(args) => super::notify::notify(args),
        UserCommand::Disable(account) => disable(&account),
        UserCommand::Enable(account) => enable(&account),
        UserCommand::PurgeSent(sender) => purge_sent(&sender),
    }
}

fn add(secret: &Secret) -> anyhow::Result<()> {
    let AccountQuery { config, jid, format } = &secret.account;
    let is_new = config.with(|access| access.add(jid, prepare(access, secret)?))?;
    ensure!(is_new, "{jid} already exists; `althing user passwd` sets its password");
    format.confirm(&json!({"jid": jid, "result": "created"}), format_args!("{jid}: made"))
}

fn set_password(access: &mut Connection, args: &NewPassword) -> anyhow::Result<()> {
    let AccountQuery { jid, format, .. } = &args.secret.account;
    let password = prepare(access, &args.secret)?;
    let change = access.set_password(jid, &password, args.keep_sessions)?;
    let change = change.with_context(|| format!("{jid}: no such account"))?;

    let ended = match change.ended {
        Some(ended) => ended,
        // A node of 0.9.0 ends only the sessions of tokens, and does not count them.
        None if args.end_sessions || change.changed => {
            let ended = access.run(&EndSessions::at(jid, Some("the password was changed".to_owned())))?;
            // This removes all push registrations. It comes last, so that no session can register again.
            access.run(&RevokeDevices { user: jid.clone(), device: None })?;
            ended
        }
        None => ReachedSessions::default(),
    };

    let fields = json!({"jid": jid, "result": "password set", "sessions": ended.sessions});
    let result = if change.changed { "password set" } else { "password unchanged" };
    match ended.sessions {
        0 => format.confirm(&fields, format_args!("{jid}: {result}"))?,
        sessions => format.confirm(&fields, format_args!("{jid}: {result}, {} ended", counted(sessions)))?,
    }
    if ended.unanswered > 0 {
        bail!("the nodes of {} sessions did not respond; run `althing session kick {jid}`", ended.unanswered);
    }
    Ok(())
}

fn list(access: &mut Connection, args: &UserListArgs) -> anyhow::Result<()> {
    let is_json = args.format.json;
    let search = ListUsers {
        domain: args.domain.clone(),
        disabled: args.disabled.then_some(true),
        suspended: args.suspended.then_some(true),
        unlinked: args.unlinked.then_some(true),
        limit: Limit(Limit::MAX),
        ..ListUsers::default()
    };
    if args.long || !is_json && std::io::stdout().is_terminal() {
        let found = access.list(&search)?;
        return print_details(access, &found, is_json);
    }
    let print = |jid: &str| match is_json {
        true => print_json(&Account { jid }),
        false => print_next(jid),
    };
    access.each_page(&search, |users| users.iter().try_for_each(|item| print(&item.user)))
}

fn print_details(access: &mut Connection, found: &[ListedUser], is_json: bool) -> anyhow::Result<()> {
    let mut head = vec!["USER", "STATE", "LAST LOGIN", "SESSIONS", "CONTACTS", "GROUPS"];
    // On a server without sources, these columns would only repeat the state.
    let has_sources =
        found.iter().any(|user| user.link.is_some() || !user.holds.iter().all(UserHold::is_from_operator));
    if has_sources {
        head.extend(["LINK", "HOLDS"]);
    }

    let mut table = Table::new(&head);
    for chunk in found.chunks(USERS) {
        let jids: Vec<_> = chunk.iter().map(|user| user.user.clone()).collect();
        let by_address: HashMap<_, _> = jids.iter().zip(chunk).collect();
        let details = access.details(&jids)?;
        let users = details.iter().filter_map(|details| {
            let user = by_address.get(&details.jid)?;
            Some(ListedAccount { details, state: AccountState { link: user.link, holds: &user.holds } })
        });
        let users: Vec<_> = users.collect();

        if is_json {
            print_json_lines(&users)?;
        } else if !users.is_empty() {
            let rows = users.iter().map(|user| {
                let mut row = cells(user.details);
                if has_sources {
                    row.extend(state_cells(&user.state));
                }
                row
            });
            print_next(table.part(rows).trim_end())?;
        }
    }
    Ok(())
}

/// Link and holds.
fn state_cells(state: &AccountState<'_>) -> [String; 2] {
    let holds: Vec<_> = state.holds.iter().map(hold_text).collect();
    [
        state.link.map_or("-", LinkState::name).to_owned(),
        if holds.is_empty() { "-".to_owned() } else { holds.join("; ") },
    ]
}

fn hold_text(hold: &UserHold) -> String {
    format!("{} since {} ({})", hold.hold, hold.since.0.to_xep0082(), hold.cause)
}

/// Address, state, last login, sessions, contacts and groups.
fn cells(user: &UserDetails) -> Vec<String> {
    vec![
        user.jid.clone(),
        (if user.disabled { "disabled" } else { "enabled" }).to_owned(),
        user.last_login.clone().unwrap_or_else(|| "-".to_owned()),
        user.sessions.to_string(),
        user.contacts.to_string(),
        if user.groups.is_empty() { "-".to_owned() } else { user.groups.join(", ") },
    ]
}

fn show(access: &mut Connection, shown: &AccountQuery) -> anyhow::Result<()> {
    let jid = &shown.jid;
    let data = access.usage(jid)?;
    if data.is_empty() {
        bail!("{jid}: no such account");
    }

    let details = match access.details(std::slice::from_ref(jid)) {
        Ok(mut details) => details.pop(),
        Err(error) => {
            note(format_args!("the state of the account is not known: {error:#}"));
            None
        }
    };
    let account = details.as_ref().map_or(ShownAccount::Address(Account { jid }), ShownAccount::Details);

    let bound = access.run(&GetUser { user: jid.clone() });
    let bound =
        bound.inspect_err(|error| note(format_args!("the account's binding is not known: {error:#}"))).ok();
    let bound = bound.as_ref();
    let state = bound.map(|it| AccountState { link: it.link, holds: &it.holds }).unwrap_or_default();
    let mut facts: Vec<_> = state.holds.iter().map(|hold| ("Hold", hold_text(hold))).collect();
    facts.extend(bound.map(User::facts).unwrap_or_default());

    let usage = AccountUsage {
        account,
        data: &data,
        sign_on: bound.and_then(|it| it.sign_on.as_ref()),
        token_holder: bound.and_then(|it| it.token_holder.as_ref()),
        state,
    };
    shown.format.print(&usage, || match &details {
        Some(user) => format!("{}\n{}", details_table(user, &facts), usage_table(&data)),
        None => usage_table(&data),
    })
}

fn details_table(user: &UserDetails, facts: &[(&str, String)]) -> String {
    let labels = ["account:", "state:", "last login:", "sessions:", "contacts:", "groups:", "created:"];
    let values = cells(user).into_iter().chain([user.created.clone()]);
    let facts = facts.iter().map(|(label, text)| vec![format!("{}:", label.to_lowercase()), text.clone()]);
    table(
        &[],
        labels.into_iter().zip(values).map(|(label, value)| vec![label.to_owned(), value]).chain(facts),
    )
}

fn usage_table(data: &[StoredData]) -> String {
    let row = |data: &str, rows: u64, bytes: u64| vec![data.to_owned(), rows.to_string(), bytes.to_string()];
    let total = data.iter().fold((0, 0), |(rows, bytes), of| (rows + of.rows, bytes + of.bytes));
    let rows = data.iter().map(|of| row(&of.data, of.rows, of.bytes));
    table(&["DATA", "ROWS", "BYTES"], rows.chain([row("total", total.0, total.1)]))
}

fn release(AccountQuery { config, jid, format }: &AccountQuery) -> anyhow::Result<()> {
    let release = config.with(|access| access.run(&ReleaseName { user: jid.clone() }))?;
    ensure!(release.changed, "{jid}: no deletion is recorded for this name");
    format.confirm(&json!({"jid": jid, "result": "released"}), format_args!("{jid}: released"))
}

fn disable(AccountQuery { config, jid, format }: &AccountQuery) -> anyhow::Result<()> {
    ensure!(config.with(|access| access.disable(jid))?, "{jid}: no such account");
    format.confirm(&json!({"jid": jid, "result": "disabled"}), format_args!("{jid}: disabled"))
}

fn enable(AccountQuery { config, jid, format }: &AccountQuery) -> anyhow::Result<()> {
    let holds =
        config.with(|access| access.enable(jid))?.with_context(|| format!("{jid}: no such account"))?;
    let mut fields = serde_json::to_value(&holds)?;
    fields["jid"] = jid.as_str().into();
    fields["result"] = "enabled".into();
    let cleared = holds.summary().map(|summary| format!(" ({summary})")).unwrap_or_default();
    format.confirm(&fields, format_args!("{jid}: enabled{cleared}"))?;
    for warning in &holds.warnings {
        note(format_args!("warning: {warning}"));
    }
    Ok(())
}

fn purge_sent(Sender { config, sender, format, safeguards }: &Sender) -> anyhow::Result<()> {
    let address =
        althing_proto::jid::parse(sender).with_context(|| format!("\"{sender}\" is not an address"))?;
    if address.resource().is_some() {
        bail!("\"{sender}\" has a resource; a sender is user@domain, or a domain");
    }
    let address = address.into_bare();

    let perform = |pass: Pass| -> anyhow::Result<_> {
        let mut shown = Instant::now();
        let show_progress = |all: &PurgedMessages| {
            if let Some(at) = &all.next
                && shown.elapsed() >= PROGRESS_INTERVAL
            {
                shown = Instant::now();
                // A closed output must not stop the removal.
                let _shown =
                    format.comment(format_args!("at {at}: {} messages removed so far", all.messages));
            }
        };

        let mut losses = Losses::of("senders' pending messages and subscription requests", sender.clone());
        if pass == Pass::Preview {
            losses.notes.push("They are counted only when they are removed.".to_owned());
            return Ok(Outcome { fields: json!({"sender": sender}), summary: String::new(), losses });
        }
        let PurgedMessages { messages, users: accounts, .. } =
            config.with(|access| access.purge_sender(&address, show_progress))?;
        Ok(Outcome {
            fields: json!({"sender": sender, "messages": messages, "accounts": accounts}),
            summary: format!(
                "{sender}: {messages} pending messages removed from {accounts} accounts, and any subscription requests"
            ),
            losses,
        })
    };

    let action = format!("Permanently remove what is pending from {sender}");
    safeguards.run(config.config_file(), *format, &action, &perform)
}

/// Checks the address before it asks for the password.
fn prepare(connection: &Connection, secret: &Secret) -> anyhow::Result<Password> {
    connection.access.check(&secret.account.jid)?;
    read_password(secret.password_stdin).map(Password::new)
}

/// Reads the password from standard input, or asks a person to choose one.
pub(super) fn read_password(from_stdin: bool) -> anyhow::Result<String> {
    if from_stdin {
        return first_line(std::io::stdin().lock());
    }
    ensure!(std::io::stdin().is_terminal(), "no terminal for the password prompt; use --password-stdin");
    let ask = |prompt: &str| rpassword::prompt_password(prompt).context("the password cannot be read");
    let password = ask("Password: ")?;
    passwords::check_length(&password)?;
    if password != ask("Once more: ")? {
        bail!("the two passwords differ");
    }
    Ok(password)
}

/// The first line without its line break. The rest of the input is ignored.
fn first_line(input: impl BufRead) -> anyhow::Result<String> {
    let mut line = Vec::new();
    let read = input.take(PASSWORD_LINE_BYTES).read_until(b'\n', &mut line);
    let line = read.and_then(|_| decode_text(line)).context("the password cannot be read")?;
    let line = line.strip_suffix('\n').unwrap_or(&line);
    Ok(line.strip_suffix('\r').unwrap_or(line).to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_end_of_the_line_is_not_part_of_the_password() {
        assert_eq!(first_line(&b" two words \r\nrest"[..]).unwrap(), " two words ");
        assert_eq!(first_line(&b"no end"[..]).unwrap(), "no end");
        assert!(first_line(&b"\xff\n"[..]).is_err());
        assert_eq!(first_line(&b"\xef\xbb\xbfmarked\r\n"[..]).unwrap(), "marked");
        let error = format!("{:#}", first_line(&b"\xff\xfep\0w\0\r\0\n\0"[..]).unwrap_err());
        assert!(error.contains("save the file as UTF-8"), "{error}");
    }
}
