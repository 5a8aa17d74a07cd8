//! `althing clock`: confirms the time after a clock jump or long downtime.

use clap::Subcommand;

use althing_admin::operations::server::{ConfirmClock, ConfirmedClock};
use althing_admin::operations::values::Time;

use super::CommonOptions;

#[derive(Debug, Subcommand)]
pub(super) enum ClockCommand {
    /// Declare a node's system clock correct; this deletes expired data and lowers future times in archives
    Confirm {
        /// Today's date as YYYY-MM-DD; take it from a calendar, not from that machine
        date: String,
        #[command(flatten)]
        common: CommonOptions,
    },
}

pub(super) fn clock(ClockCommand::Confirm { date, common }: ClockCommand) -> anyhow::Result<()> {
    let confirmed = common.node_options.open_one()?.run(&ConfirmClock { date })?;
    let ConfirmedClock { node, time: Time(time) } = &confirmed;
    common.format.print(&confirmed, || format!("{node}: confirmed {}", time.to_xep0082()))
}
