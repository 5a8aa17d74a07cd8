//! `althing user devices` and `althing user revoke`: the devices of an account that have login tokens.

use anyhow::{Context, ensure};
use clap::Args;
use serde::Serialize;

use althing_admin::control::protocol::{Answer, Request};
use althing_admin::operations::users::{RevokeDevices, RevokedDevices, is_device_password};
use althing_engine::auth::devices::ListedDevice;
use althing_proto::sasl::DeviceId;

use super::account_access::AccountQuery;
use super::backup::note;
use super::session::counted;

/// Arguments of `user revoke`.
#[derive(Debug, Args)]
pub(super) struct RevokeArgs {
    #[command(flatten)]
    account: AccountQuery,
    /// Device ID, from `althing user devices`
    #[arg(required_unless_present = "all", conflicts_with = "all", value_parser = device_id)]
    device: Option<DeviceId>,
    /// Revoke all devices of the account
    #[arg(long)]
    all: bool,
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

/// A line of `user devices --json`.
#[derive(Serialize)]
struct ShownDevice {
    #[serde(flatten)]
    device: ListedDevice,
    device_password: bool,
}

pub(super) fn list(AccountQuery { config, jid, format }: &AccountQuery) -> anyhow::Result<()> {
    let answer = config.with(|node| node.ask(Request::UserDevices { jid: jid.clone() }))?;
    expect_answer!(Answer::UserDevices { list } = answer);
    let list = list.with_context(|| format!("{jid}: no such account"))?;
    let show = |device: ListedDevice| ShownDevice { device_password: is_device_password(&device.id), device };
    let devices = list.devices.into_iter().map(show).collect();
    format.list(&["ID", "STATE", "LAST LOGIN", "TOKEN EXPIRES", "SOFTWARE", "DEVICE"], devices, row)?;
    if !list.other_resources.is_empty() {
        let sessions = counted(list.other_resources.len() as u64);
        note(format_args!("{jid} also has {sessions} without a token: `althing session list {jid}`"));
    }
    if list.unanswered > 0 {
        note(format_args!("the nodes of {} did not respond: they may belong to devices", list.unanswered));
    }
    Ok(())
}

fn row(ShownDevice { mut device, device_password }: ShownDevice) -> Vec<String> {
    if device_password {
        device.device = Some(format!("{} (device password)", device.device.unwrap_or_default()));
    }
    let texts = [device.last_login, device.expires, device.software, device.device];
    let texts = texts.map(|text| text.unwrap_or_else(|| "-".to_owned()));
    [device.id, device.state.name().to_owned()].into_iter().chain(texts).collect()
}

pub(super) fn revoke(args: &RevokeArgs) -> anyhow::Result<()> {
    let AccountQuery { config, jid, format } = &args.account;
    let revoke = RevokeDevices { user: jid.clone(), device: args.device.map(|id| id.to_string()) };
    let RevokedDevices { devices, sessions, unanswered } = config.with(|node| node.run(&revoke))?;
    ensure!(
        unanswered == 0,
        "{jid}: the tokens are revoked, but the nodes of {unanswered} sessions did not respond; rerun the \
         command"
    );
    ensure!(
        args.all || devices > 0 || sessions > 0,
        "{jid}: no such device; see `althing user devices {jid}`"
    );
    format.print(&RevokedOf { jid, devices, sessions }, || {
        let noun = if devices == 1 { "device" } else { "devices" };
        format!("{jid}: {devices} {noun} revoked, {} ended", counted(sessions as u64))
    })?;
    if !format.json && !args.device.is_some_and(DeviceId::is_password) {
        note(format_args!(
            "a device that has stored the password can log in again: see `althing user passwd`"
        ));
    }
    Ok(())
}
