//! `althing stats`: shows statistics of all nodes. `top.rs` has the option `--top`.

use std::collections::BTreeSet;

use clap::Args;

use althing_admin::operations::server::{GetStatistics, NodeStatistics, StatisticsReport};
use althing_modules::FIGURES_NOT_ADDED;

use super::CommonOptions;
use super::invite::parse_seconds;
use super::table::table;
use super::top::top;

/// Arguments of `althing stats`.
#[derive(Debug, Args)]
pub(super) struct StatsArgs {
    /// Include statistics for all modules and components
    #[arg(long)]
    all: bool,
    /// Show the accounts that currently cause the most load on this node, and the busiest accounts and rooms of all nodes
    #[arg(long, conflicts_with = "all")]
    top: bool,
    /// With --top: how far to look back, such as 10m or 2h (default: 1h)
    #[arg(long, value_name = "AGE", requires = "top", conflicts_with = "all", value_parser = parse_seconds)]
    since: Option<u64>,
    #[command(flatten)]
    common: CommonOptions,
}

pub(super) fn stats(args: &StatsArgs) -> anyhow::Result<()> {
    if args.top {
        return top(&args.common, args.since);
    }

    let report = args.common.open()?.run(&GetStatistics {})?;
    args.common.format.print(&report, || text(&report, args.all))
}

/// The rows without `--all`: the label, and the name in the statistics of a node.
const MAIN: &[(&str, &str)] = &[
    ("sessions", "sessions"),
    ("connections", "connections"),
    ("messages from clients", "stanzas/in/message"),
    ("messages to clients", "stanzas/out/message"),
    ("presence from clients", "stanzas/in/presence"),
    ("presence to clients", "stanzas/out/presence"),
    ("IQs from clients", "stanzas/in/iq"),
    ("IQs to clients", "stanzas/out/iq"),
    ("seconds since the start", "uptime"),
];

/// One column for each node, and one for the sum. Values of nodes that have not answered are shown as "?".
fn text(report: &StatisticsReport, all: bool) -> String {
    let mut head = vec![String::new(), "ALL NODES".to_owned()];
    head.extend(report.nodes.iter().map(|node| node.node.to_uppercase()));
    let figure = |node: &NodeStatistics, name: &str| {
        node.figures.as_ref().map(|figures| figures.get(name).copied().unwrap_or_default())
    };
    let shown = |value: Option<u64>| value.map_or_else(|| "?".to_owned(), |value| value.to_string());
    let row = |label: &str, name: &str| {
        let values: Vec<Option<u64>> = report.nodes.iter().map(|node| figure(node, name)).collect();
        let sum = values.iter().copied().sum::<Option<u64>>();
        let sum = if FIGURES_NOT_ADDED.contains(&name) { "-".to_owned() } else { shown(sum) };
        [label.to_owned(), sum].into_iter().chain(values.into_iter().map(shown)).collect::<Vec<_>>()
    };
    let mut users = vec!["users online".to_owned(), report.users.to_string()];
    users.extend(report.nodes.iter().map(|node| node.users.to_string()));
    let mut rows = vec![head, users];
    rows.extend(MAIN.iter().map(|(label, name)| row(label, name)));
    if all {
        let names: BTreeSet<&String> =
            report.nodes.iter().filter_map(|node| node.figures.as_ref()).flat_map(|all| all.keys()).collect();
        let is_main = |name: &str| MAIN.iter().any(|(_, main)| *main == name);
        rows.extend(names.into_iter().filter(|name| !is_main(name)).map(|name| row(name, name)));
    }
    table(&[], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_stand_side_by_side_and_one_that_is_silent_is_seen() {
        let node = |name: &str, figures: Option<&[(&str, u64)]>| NodeStatistics {
            node: name.to_owned(),
            users: 1,
            figures: figures
                .map(|figures| figures.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect()),
        };
        let figures: &[(&str, u64)] = &[("sessions", 2), ("uptime", 60), ("module/ping/handled", 7)];
        let mut report = StatisticsReport {
            users: 1,
            nodes: vec![node("node-0", Some(figures)), node("node-1", Some(figures))],
        };
        let lines = |report: &StatisticsReport, all| {
            let text = text(report, all);
            text.lines()
                .map(|line| {
                    let cells = line.split("  ").map(str::trim).filter(|cell| !cell.is_empty());
                    cells.collect::<Vec<_>>().join("|")
                })
                .collect::<Vec<_>>()
        };
        let shown = lines(&report, false);
        assert_eq!(shown[0], "ALL NODES|NODE-0|NODE-1");
        assert_eq!(shown[2], "sessions|4|2|2");
        assert_eq!(shown.last().unwrap(), "seconds since the start|-|60|60");
        assert_eq!(lines(&report, true).last().unwrap(), "module/ping/handled|14|7|7");
        report.nodes[1].figures = None;
        assert_eq!(lines(&report, false)[2], "sessions|?|2|?");
    }
}
