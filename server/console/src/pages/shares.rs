//! The parts of the cluster page that show how the load is divided.

use althing_admin::operations::server::list_shares::{BalancingState, Measure, NodeShare, Shares};

use crate::prelude::*;

/// A column of bars.
struct Column {
    title: &'static str,
    measure: Measure,
    /// The share that balancing aims for.
    target: fn(&NodeShare) -> Option<f64>,
    format: fn(u64) -> String,
}

impl Column {
    /// A column that follows the nodes' shares of the work.
    const fn of_work(title: &'static str, measure: Measure) -> Self {
        Column { title, measure, target: |node| Some(node.work_target), format: |count| count.to_string() }
    }
}

const COLUMNS: [Column; 5] = [
    Column::of_work("Used sessions", |load| load.used),
    Column { target: |node| Some(node.idle_target), ..Column::of_work("Idle sessions", |load| load.idle) },
    Column::of_work("Sleeping sessions", |load| load.sleeping),
    Column::of_work("Rooms", |load| load.rooms),
    // It has no target, because replicas also run the store.
    Column {
        title: "CPU cores",
        measure: |load| load.cpu_millicores,
        target: |_| None,
        format: |millicores| format!("{:.2}", millicores as f64 / 1000.0),
    },
];

/// The state of balancing in the whole cluster. Empty for a single server.
pub(super) fn tile(shares: &Shares) -> Html {
    if shares.items.is_empty() {
        return html! {};
    }

    let state = shares.balancing();
    let names = shares.names_in(state).join(", ");
    let (title, detail) = match state {
        BalancingState::Off => ("Off", "`cluster.balance` is turned off.".to_owned()),
        BalancingState::Resting => ("Resting", "No sessions need to move.".to_owned()),
        BalancingState::Running => ("Running", format!("Sessions are moving away from {names}.")),
        BalancingState::Blocked => ("Blocked", format!("Sessions cannot move away from {names}.")),
        BalancingState::Unknown => ("Unknown", "No node has reported its load.".to_owned()),
    };
    super::overview::tile(tone(state), "Balancing", title, &detail)
}

/// Each node's shares as bars. Empty for a single server.
pub(super) fn card(shares: &Shares) -> Html {
    if shares.items.is_empty() {
        return html! {};
    }

    let mut head = vec!["Node", "Target"];
    head.extend(COLUMNS.iter().map(|column| column.title));
    head.push("Balancing");
    let rows = shares.items.iter().map(|node| {
        html! {
            td.name { (node.name) }
            td { (percent(node.work_target)) }
            @for column in &COLUMNS { td { (cell(shares, node, column)) } }
            td { (ui::badge(tone(node.balancing), node.balancing.name())) }
        }
    });

    let unknown = shares.names_in(BalancingState::Unknown);
    let content = html! {
        @for (obstacle, names) in shares.obstacles() {
            (ui::notice(Tone::Warning, format!("Balancing is blocked on {}. {}", names.join(", "), obstacle.explanation)))
        }
        (ui::table(&head, rows, html! {}))
        p.muted {
            "A line marks the node's target. With the embedded store, replicas leave work to the other nodes."
            @if !unknown.is_empty() {
                " The shares exclude " (unknown.join(", ")) " (down or not responding)."
            }
        }
    };
    ui::card("Shares of the load", content)
}

fn cell(shares: &Shares, node: &NodeShare, column: &Column) -> Html {
    let Some(load) = &node.load else { return html! { span.muted { "unknown" } } };
    let value = (column.format)((column.measure)(load));
    let Some(share) = shares.share_of(load, column.measure) else { return html! { (value) } };

    // The column's highest share or target fills the bar, so that bars stay readable with many nodes.
    let targets = shares.items.iter().filter_map(column.target);
    let scale = targets.fold(shares.highest_share(column.measure), f64::max);
    let position = |share: f64| format!("{:.1}%", 100.0 * share / scale);

    let target = (column.target)(node);
    html! {
        (value) " " span.muted { (percent(share)) }
        @if let Some(target) = target { span.unseen { ", target " (percent(target)) } }
        svg.share aria-hidden="true" {
            rect width=(position(share)) height="100%" rx="2" {}
            @if let Some(x) = target.map(position) { line x1=(x) x2=(x) y1="-40%" y2="140%" {} }
        }
    }
}

fn tone(state: BalancingState) -> Tone {
    match state {
        BalancingState::Resting => Tone::Good,
        BalancingState::Blocked => Tone::Warning,
        BalancingState::Off | BalancingState::Running | BalancingState::Unknown => Tone::Plain,
    }
}

fn percent(share: f64) -> String {
    format!("{:.0}%", share * 100.0)
}
