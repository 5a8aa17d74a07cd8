//! `althing user devices` and `althing user revoke`: the devices of an account that have login tokens.

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde::Serialize;

use althing_base::runtime::clock;
use althing_engine::auth::devices::{ListedDevice, Revoked, list_stored};
use althing_node::admin::protocol::{Answer, Request};
use althing_proto::jid::BareJid;
use althing_proto::sasl::DeviceId;
use althing_storage::{ListTokenDevices, RevokeDevices};

use super::OTHER_ANSWER;
use super::account_access::{AccountAccess, AccountOptions, AccountSource};
use super::backup::note;
use super::console::{Format, print_next};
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
    /// Id of the device, from `althing user devices`
    #[arg(required_unless_present = "all", conflicts_with = "all", value_parser = device_id)]
    device: Option<DeviceId>,
    /// Revoke all devices of the account
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    format: Format,
}

fn device_id(text: &str) -> Result<DeviceId, &'static str> {
    DeviceId::parse(text).ok_or("an id has 16 hexadecimal digits; `althing user devices` shows it")
}

/// The output of `user revoke --json`.
#[derive(Serialize)]
struct RevokedOf<'a> {
    jid: &'a str,
    devices: u32,
    sessions: usize,
}

async fn open(options: &AccountOptions, jid: &str) -> anyhow::Result<(BareJid, AccountSource)> {
    let access = AccountAccess::open(options).await?;
    match access.check(jid) {
        Ok(user) => Ok((user, access.into_source())),
        Err(error) => access.close().await.and(Err(error)),
    }
}

pub(super) async fn list(ListArgs { config, jid, format }: &ListArgs) -> anyhow::Result<()> {
    let list = match open(config, jid).await? {
        (user, AccountSource::Store(accounts)) => {
            let stored = accounts.storage().ask(ListTokenDevices { user }).await;
            accounts.close().await?;
            stored?.map(|stored| list_stored(&stored, clock::now()))
        }
        (_, AccountSource::Node(mut node)) => {
            match node.ask(&Request::UserDevices { jid: jid.clone() }).await? {
                Answer::UserDevices { list } => list,
                _ => bail!(OTHER_ANSWER),
            }
        }
    };
    let list = list.with_context(|| format!("{jid}: no such account"))?;
    if format.json {
        for device in &list.devices {
            print_next(serde_json::to_string(device)?)?;
        }
    } else {
        let head = ["ID", "STATE", "LAST LOGIN", "TOKEN EXPIRES", "SOFTWARE", "DEVICE"];
        print_next(table(&head, list.devices.iter().map(row)).trim_end())?;
    }
    if !list.other_resources.is_empty() {
        let sessions = counted(list.other_resources.len() as u64);
        note(format_args!("{jid} also has {sessions} without a token: `althing session list {jid}`"));
    }
    if list.unanswered > 0 {
        note(format_args!("the nodes of {} do not answer: they may belong to devices", list.unanswered));
    }
    Ok(())
}

fn row(device: &ListedDevice) -> Vec<String> {
    let texts = [&device.last_login, &device.expires, &device.software, &device.device];
    let texts = texts.map(|text| text.clone().unwrap_or_else(|| "-".to_owned()));
    [device.id.clone(), device.state.name().to_owned()].into_iter().chain(texts).collect()
}

pub(super) async fn revoke(args: &RevokeArgs) -> anyhow::Result<()> {
    let (jid, device) = (&args.jid, args.device);
    let Revoked { devices, sessions, unanswered } = match open(&args.config, jid).await? {
        (user, AccountSource::Store(accounts)) => {
            let devices = accounts.storage().run(RevokeDevices { user, device, now: clock::now() }).await;
            accounts.close().await?;
            Revoked { devices: devices?, ..Revoked::default() }
        }
        (_, AccountSource::Node(mut node)) => {
            match node.ask(&Request::RevokeDevices { jid: jid.clone(), device }).await? {
                Answer::RevokedDevices(revoked) => revoked,
                _ => bail!(OTHER_ANSWER),
            }
        }
    };
    ensure!(
        unanswered == 0,
        "{jid}: the tokens are revoked, but the nodes of {unanswered} sessions do not answer; repeat the command"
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
