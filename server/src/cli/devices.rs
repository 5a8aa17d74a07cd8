//! `althing user devices` and `althing user revoke`: the devices of an account that have login tokens.

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::Serialize;

use althing_admin::control::protocol::{Answer, Request};
use althing_engine::auth::devices::{ListedDevice, Revoked};
use althing_proto::sasl::DeviceId;

use super::OTHER_ANSWER;
use super::account_access::{AccountAccess, AccountOptions};
use super::backup::note;
use super::console::{Format, print_json_lines, print_next};
use super::session::counted;
use super::table::table;

/// Arguments of `user devices`.
#[derive(Debug, Args)]
pub(super) struct ListArgs {
    #[command(flatten)]
    config: AccountOptions,
    /// Address of the account: user@domain
    jid: String,
    #[command(flatten)]
    format: Format,
}

/// Arguments of `user revoke`.
#[derive(Debug, Args)]
pub(super) struct RevokeArgs {
    #[command(flatten)]
    config: AccountOptions,
    /// Address of the account: user@domain
    jid: String,
    /// Device ID, from `althing user devices`
    #[arg(required_unless_present = "all", conflicts_with = "all", value_parser = device_id)]
    device: Option<DeviceId>,
    /// Revoke all devices of the account
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    format: Format,
}

fn device_id(text: &str) -> anyhow::Result<DeviceId> {
    DeviceId::parse(text).context("an id must have 16 hexadecimal digits; `althing user devices` shows it")
}

/// The output of `user revoke --json`.
#[derive(Serialize)]
struct RevokedOf<'a> {
    jid: &'a str,
    devices: u32,
    sessions: usize,
}

async fn ask(options: &AccountOptions, request: Request) -> anyhow::Result<Answer> {
    let mut access = AccountAccess::open(options).await?;
    let answer = access.ask(request).await;
    access.close().await?;
    answer
}

pub(super) async fn list(ListArgs { config, jid, format }: &ListArgs) -> anyhow::Result<()> {
    let Answer::UserDevices { list } = ask(config, Request::UserDevices { jid: jid.clone() }).await? else {
        bail!(OTHER_ANSWER)
    };
    let list = list.with_context(|| format!("{jid}: no such account"))?;
    if format.json {
        print_json_lines(&list.devices)?;
    } else {
        let head = ["ID", "STATE", "LAST LOGIN", "TOKEN EXPIRES", "SOFTWARE", "DEVICE"];
        print_next(table(&head, list.devices.iter().map(row)).trim_end())?;
    }
    if !list.other_resources.is_empty() {
        let sessions = counted(list.other_resources.len() as u64);
        note(format_args!("{jid} also has {sessions} without a token: `althing session list {jid}`"));
    }
    if list.unanswered > 0 {
        note(format_args!("the nodes of {} did not respond: they may belong to devices", list.unanswered));
    }
    Ok(())
}

fn row(device: &ListedDevice) -> Vec<String> {
    let texts = [&device.last_login, &device.expires, &device.software, &device.device];
    let texts = texts.map(|text| text.clone().unwrap_or_else(|| "-".to_owned()));
    [device.id.clone(), device.state.name().to_owned()].into_iter().chain(texts).collect()
}

pub(super) async fn revoke(args: &RevokeArgs) -> anyhow::Result<()> {
    let jid = &args.jid;
    let answer = ask(&args.config, Request::RevokeDevices { jid: jid.clone(), device: args.device }).await?;
    let Answer::RevokedDevices(Revoked { devices, sessions, unanswered }) = answer else {
        bail!(OTHER_ANSWER)
    };
    ensure!(
        unanswered == 0,
        "{jid}: the tokens are revoked, but the nodes of {unanswered} sessions did not respond; rerun the \
         command"
    );
    ensure!(
        args.all || devices > 0 || sessions > 0,
        "{jid}: no such device; see `althing user devices {jid}`"
    );
    args.format.print(&RevokedOf { jid, devices, sessions }, || {
        let noun = if devices == 1 { "device" } else { "devices" };
        format!("{jid}: {devices} {noun} revoked, {} ended", counted(sessions as u64))
    })?;
    if !args.format.json {
        note(format_args!(
            "a device that has stored the password can log in again: see `althing user passwd`"
        ));
    }
    Ok(())
}
