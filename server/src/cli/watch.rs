//! `althing watch`: prints the outline of each element that the clients of a user or an IP address send and receive.

use std::time::Duration;

use clap::Args;
use serde_json::json;

use althing_admin::operations::sessions::SessionTransport;
use althing_admin::operations::sessions::watch::{
    ReadWatch, StartWatch, WatchGap, WatchGapKind, WatchedDirection, WatchedLine,
};

use super::CommonOptions;
use super::console::{print_json, print_next};
use super::invite::parse_seconds;

/// The delay before the next read, unless more lines are ready.
const READ_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Args)]
pub(super) struct WatchArgs {
    /// An account, such as alice@example.org, or a client's IP address
    #[arg(value_name = "USER|IP")]
    target: String,
    /// Stop after this time, such as 30s or 10m; at most 1h
    #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = parse_seconds)]
    seconds: u64,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn watch(WatchArgs { target, seconds, common }: WatchArgs) -> anyhow::Result<()> {
    let mut node = common.open()?;
    let started = node.run(&StartWatch { target: target.clone(), seconds })?;
    common.format.comment(format_args!("watching {target}; times are UTC; Ctrl-C stops it"))?;

    let mut printer = Printer { is_json: common.format.json, heading: String::new(), unanswered: Vec::new() };
    printer.print_gaps(started.gaps)?;

    let mut input = ReadWatch { watch: started.watch, after: None };
    loop {
        let report = node.run(&input)?;
        printer.print_gaps(report.gaps)?;
        for line in &report.items {
            printer.print_line(line)?;
        }

        if report.is_finished {
            return common.format.comment("the watch has ended");
        }
        if !report.has_more {
            std::thread::sleep(READ_INTERVAL);
        }
        input.after = Some(report.next);
    }
}

struct Printer {
    is_json: bool,
    /// The description of the last line's connection.
    heading: String,
    /// The nodes that did not answer the last read. Each outage is reported once.
    unanswered: Vec<String>,
}

impl Printer {
    fn print_gaps(&mut self, gaps: Vec<WatchGap>) -> anyhow::Result<()> {
        let known = std::mem::take(&mut self.unanswered);
        for gap in gaps {
            if gap.kind == WatchGapKind::Unanswered {
                self.unanswered.push(gap.node.clone());
                if known.contains(&gap.node) {
                    continue;
                }
            }

            if self.is_json {
                print_json(&json!({"gap": gap}))?;
            } else {
                print_next(format_args!("gap on {}: {}", gap.node, gap.detail))?;
                self.heading.clear();
            }
        }
        Ok(())
    }

    fn print_line(&mut self, line: &WatchedLine) -> anyhow::Result<()> {
        if self.is_json {
            return print_json(line);
        }

        let heading = heading(line);
        if heading != self.heading {
            print_next(&heading)?;
            self.heading = heading;
        }

        let direction = match line.direction {
            WatchedDirection::In => "in ",
            WatchedDirection::Out => "out",
            WatchedDirection::Note => "-- ",
        };
        print_next(format_args!("  {} {direction} {}", time_of_day(line.time.0.as_millis()), line.outline))
    }
}

/// Describes the connection of a line. The client has chosen its resource, so that is escaped.
fn heading(line: &WatchedLine) -> String {
    let transport = match line.transport {
        SessionTransport::Tcp => "TCP",
        SessionTransport::Websocket => "WebSocket",
        SessionTransport::Bosh => "BOSH",
    };
    let user = line.jid.as_deref().unwrap_or("not logged in").escape_debug();
    format!("{} #{}, {transport} from {}: {user}", line.node, line.connection, line.address)
}

fn time_of_day(millis: u64) -> String {
    let seconds = millis / 1_000;
    format!("{:02}:{:02}:{:02}.{:03}", seconds / 3_600 % 24, seconds / 60 % 60, seconds % 60, millis % 1_000)
}
