//! The part of `althing cluster status` that shows how the load is divided.

use std::fmt::Write as _;

use althing_admin::operations::server::list_shares::{
    BalancingState, ListShares, Measure, NodeShare, Shares,
};

use crate::cli::backup::note;
use crate::cli::connection::Connection;
use crate::cli::table::table;

/// The length of the busiest node's bar, in characters.
const BAR_WIDTH: f64 = 10.0;
const HEAD: [&str; 8] = ["NODE", "TARGET", "USED", "IDLE", "SLEEPING", "ROOMS", "CPU", "BALANCING"];

/// The shares, as an addition to a command that must work without them.
pub(super) fn read(node: &mut Connection) -> Shares {
    match node.run(&ListShares {}) {
        Ok(shares) => shares,
        Err(error) => {
            note(format_args!("the nodes' shares are not known: {error:#}"));
            Shares::default()
        }
    }
}

/// The table of the shares, followed by the state of balancing. Empty for a single server.
pub(super) fn text(shares: &Shares) -> String {
    if shares.items.is_empty() {
        return String::new();
    }
    let rows = shares.items.iter().map(|node| row(shares, node));
    let mut out = format!("\n{}\n", table(&HEAD, rows));

    for (obstacle, names) in shares.obstacles() {
        let _ = writeln!(out, "balance   blocked on {}", names.join(", "));
        let _ = writeln!(out, "          {}", obstacle.explanation);
    }
    let running = shares.names_in(BalancingState::Running);
    if !running.is_empty() {
        let _ = writeln!(out, "balance   running on {}", running.join(", "));
    } else if shares.balancing() != BalancingState::Blocked {
        let _ = writeln!(out, "balance   {}", shares.balancing().name());
    }

    let unknown = shares.names_in(BalancingState::Unknown);
    if !unknown.is_empty() {
        let reasons = "down or not responding";
        let _ = writeln!(out, "          The shares exclude {} ({reasons}).", unknown.join(", "));
    }
    out
}

fn row(shares: &Shares, node: &NodeShare) -> Vec<String> {
    let count = |measure: Measure| {
        let Some(load) = &node.load else { return "?".to_owned() };
        match shares.share_of(load, measure) {
            Some(share) => format!("{} ({})", measure(load), percent(share)),
            None => measure(load).to_string(),
        }
    };
    vec![
        node.name.clone(),
        percent(node.work_target),
        count(|load| load.used),
        count(|load| load.idle),
        count(|load| load.sleeping),
        count(|load| load.rooms),
        cpu(shares, node),
        node.balancing.name().to_owned(),
    ]
}

/// The cores in use, and a bar that compares them with the busiest node.
fn cpu(shares: &Shares, node: &NodeShare) -> String {
    let Some(load) = &node.load else { return "?".to_owned() };
    let measure: Measure = |load| load.cpu_millicores;

    let relative = shares.share_of(load, measure).map_or(0.0, |share| share / shares.highest_share(measure));
    let bar = "#".repeat((relative * BAR_WIDTH).round() as usize);
    format!("{:.2} {bar}", load.cpu_millicores as f64 / 1000.0)
}

fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}

#[cfg(test)]
mod tests {
    use althing_admin::operations::server::list_shares::{Load, Obstacle};

    use super::*;

    fn node(name: &str, load: Option<Load>, balancing: BalancingState) -> NodeShare {
        let name = name.to_owned();
        NodeShare {
            id: name.clone(),
            name,
            work_target: 0.25,
            idle_target: 0.25,
            load,
            balancing,
            obstacle: None,
        }
    }

    #[test]
    fn a_node_without_a_report_is_unknown_and_not_empty() {
        let busy = Load { used: 30, idle: 5, sleeping: 0, rooms: 1, cpu_millicores: 500 };
        let quiet = Load { used: 10, idle: 5, sleeping: 0, rooms: 0, cpu_millicores: 100 };
        let items = vec![
            node("a", Some(busy), BalancingState::Running),
            node("b", Some(quiet), BalancingState::Resting),
            node("c", None, BalancingState::Unknown),
        ];
        let expected = "
NODE  TARGET  USED      IDLE     SLEEPING  ROOMS     CPU              BALANCING
a     25%     30 (75%)  5 (50%)  0         1 (100%)  0.50 ##########  running
b     25%     10 (25%)  5 (50%)  0         0 (0%)    0.10 ##          resting
c     25%     ?         ?        ?         ?         ?                unknown

balance   running on a
          The shares exclude c (down or not responding).
";
        assert_eq!(text(&Shares { items }), expected);
    }

    #[test]
    fn an_obstacle_is_explained_once_for_all_its_nodes() {
        let obstacle = Obstacle { reason: "nodes_not_chosen".into(), explanation: "Fix it.".into() };
        let blocked = |name| NodeShare {
            obstacle: Some(obstacle.clone()),
            ..node(name, Some(Load::default()), BalancingState::Blocked)
        };
        let text = text(&Shares { items: vec![blocked("a"), blocked("b")] });
        assert!(text.ends_with("blocked\n\nbalance   blocked on a, b\n          Fix it.\n"), "{text}");
    }

    #[test]
    fn a_single_server_has_no_shares() {
        assert_eq!(text(&Shares::default()), "");
    }
}
