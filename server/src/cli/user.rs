//! `althing user`: manages accounts, through the running node or in the store of a node that is not running.

use std::io::{BufRead, IsTerminal};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use serde::Serialize;

use althing_proto::sasl::Secret as Password;

use super::console::{Format, say, say_next};
use super::door::{AccountAccess, AccountOptions};
use super::table::table;
use crate::config::decode_text;
use crate::node::admin::protocol::DataUsage;
use crate::storage::PurgedSender;

/// Time between two lines about the progress of a long command.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum length of a line that is read as a password, in bytes.
const PASSWORD_LINE_BYTES: u64 = 4096;

#[derive(Debug, Subcommand)]
pub(super) enum UserCommand {
    /// Make an account
    Add(Secret),
    /// Set the password of an account
    Passwd(Secret),
    /// List all accounts, one per line
    List(Which),
    /// Show how much data an account has
    Show(Shown),
    /// Delete an account with everything it owns
    Delete(Whom),
    /// End the sessions of an account and let nobody log in, until it is enabled again
    Disable(Whom),
    /// Let the user of a disabled account log in again
    Enable(Whom),
    /// Remove the messages of a sender that wait for any user, such as spam. Archives keep them
    PurgeSent(Sender),
}

/// Arguments that name a sender.
#[derive(Debug, Args)]
pub(super) struct Sender {
    #[command(flatten)]
    config: AccountOptions,
    /// Address of the sender, who needs no account: user@domain, or a domain for all its addresses
    sender: String,
}

/// Arguments that say which accounts.
#[derive(Debug, Args)]
pub(super) struct Which {
    #[command(flatten)]
    config: AccountOptions,
    /// Only those that are disabled
    #[arg(long)]
    disabled: bool,
    #[command(flatten)]
    format: Format,
}

/// The output of `user list --json` for each account.
#[derive(Serialize)]
struct Account<'a> {
    jid: &'a str,
}

/// Arguments that name an account.
#[derive(Debug, Args)]
pub(super) struct Whom {
    #[command(flatten)]
    config: AccountOptions,
    /// Address of the account: user@domain
    jid: String,
}

/// Arguments that name an account, and the form of the answer.
#[derive(Debug, Args)]
pub(super) struct Shown {
    #[command(flatten)]
    whom: Whom,
    #[command(flatten)]
    format: Format,
}

/// The output of `user show --json`.
#[derive(Serialize)]
struct AccountUsage<'a> {
    jid: &'a str,
    data: &'a [DataUsage],
}

/// Arguments that name an account and where its password comes from.
#[derive(Debug, Args)]
pub(super) struct Secret {
    #[command(flatten)]
    whom: Whom,
    /// Read the password from the first line of standard input instead of asking for it
    #[arg(long)]
    password_stdin: bool,
}

pub(super) fn user(command: &UserCommand) -> anyhow::Result<()> {
    actix_rt::System::new().block_on(perform(command))
}

async fn perform(command: &UserCommand) -> anyhow::Result<()> {
    match command {
        UserCommand::Add(secret) => {
            let jid = &secret.whom.jid;
            let mut door = AccountAccess::open(&secret.whom.config).await?;
            let outcome = match prepare(&door, secret) {
                Ok(password) => door.add(jid, password).await,
                Err(error) => Err(error),
            };
            door.close().await?;
            if !outcome? {
                bail!("{jid} exists already; `althing user passwd` sets its password");
            }
            say(format_args!("{jid}: made"))?;
        }
        UserCommand::Passwd(secret) => {
            let jid = &secret.whom.jid;
            let mut door = AccountAccess::open(&secret.whom.config).await?;
            let outcome = match prepare(&door, secret) {
                Ok(password) => door.set_password(jid, password).await,
                Err(error) => Err(error),
            };
            door.close().await?;
            if !outcome? {
                bail!("{jid}: no such account");
            }
            say(format_args!("{jid}: password set"))?;
        }
        UserCommand::List(which) => {
            let mut door = AccountAccess::open(&which.config).await?;
            let outcome = door
                .list(which.disabled, |jid| match which.format.json {
                    true => say_next(serde_json::to_string(&Account { jid })?),
                    false => say_next(jid),
                })
                .await;
            door.close().await?;
            outcome?;
        }
        UserCommand::Show(shown) => {
            let jid = &shown.whom.jid;
            let mut door = AccountAccess::open(&shown.whom.config).await?;
            let outcome = door.usage(jid).await;
            door.close().await?;
            let data = outcome?;
            if data.is_empty() {
                bail!("{jid}: no such account");
            }
            match shown.format.json {
                true => say(serde_json::to_string(&AccountUsage { jid, data: &data })?)?,
                false => say(usage_table(&data).trim_end())?,
            }
        }
        UserCommand::Delete(whom) => {
            let mut door = AccountAccess::open(&whom.config).await?;
            let outcome = door.delete(&whom.jid).await;
            door.close().await?;
            if !outcome? {
                bail!("{}: no such account", whom.jid);
            }
            say(format_args!("{}: deleted", whom.jid))?;
        }
        UserCommand::Disable(whom) => set_disabled(whom, true).await?,
        UserCommand::Enable(whom) => set_disabled(whom, false).await?,
        UserCommand::PurgeSent(sender) => purge_sent(sender).await?,
    }
    Ok(())
}

fn usage_table(data: &[DataUsage]) -> String {
    let row = |data: &str, rows: u64, bytes: u64| vec![data.to_owned(), rows.to_string(), bytes.to_string()];
    let total = data.iter().fold((0, 0), |(rows, bytes), of| (rows + of.rows, bytes + of.bytes));
    let rows = data.iter().map(|of| row(&of.data, of.rows, of.bytes));
    table(&["DATA", "ROWS", "BYTES"], rows.chain([row("total", total.0, total.1)]))
}

async fn set_disabled(whom: &Whom, disabled: bool) -> anyhow::Result<()> {
    let mut door = AccountAccess::open(&whom.config).await?;
    let outcome = door.set_disabled(&whom.jid, disabled).await;
    door.close().await?;
    if !outcome? {
        bail!("{}: no such account", whom.jid);
    }
    say(format_args!("{}: {}", whom.jid, if disabled { "disabled" } else { "enabled" }))?;
    Ok(())
}

async fn purge_sent(Sender { config, sender }: &Sender) -> anyhow::Result<()> {
    let address =
        althing_proto::jid::parse(sender).with_context(|| format!("\"{sender}\" is not an address"))?;
    if address.resource().is_some() {
        bail!("\"{sender}\" has a resource; a sender is user@domain, or a domain");
    }
    let (mut door, mut shown) = (AccountAccess::open(config).await?, Instant::now());
    let show_progress = |all: &PurgedSender| {
        if let Some(at) = all.next.as_ref().filter(|_| shown.elapsed() >= PROGRESS_INTERVAL) {
            shown = Instant::now();
            // A closed output must not stop the removal.
            let _shown = say(format_args!("at {at}: {} messages removed so far", all.messages));
        }
    };
    let outcome = door.purge_sender(&address.into_bare(), show_progress).await;
    door.close().await?;
    let PurgedSender { messages, accounts, .. } = outcome?;
    say(format_args!("{sender}: {messages} waiting messages removed from {accounts} accounts"))?;
    Ok(())
}

/// Checks the address before it asks for the password.
fn prepare(door: &AccountAccess, secret: &Secret) -> anyhow::Result<Password> {
    door.check(&secret.whom.jid)?;
    read_password(secret.password_stdin).map(Password::new)
}

/// Reads the password from standard input, or asks for it twice.
pub(super) fn read_password(from_stdin: bool) -> anyhow::Result<String> {
    if from_stdin {
        return first_line(std::io::stdin().lock());
    }
    if !std::io::stdin().is_terminal() {
        bail!("no terminal to ask for the password on; use --password-stdin");
    }
    let ask = |prompt: &str| rpassword::prompt_password(prompt).context("the password cannot be read");
    let password = ask("Password: ")?;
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
