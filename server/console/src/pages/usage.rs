//! The charts and the disk use on the overview.

use serde_json::json;

use althing_admin::health::HealthReport;
use althing_base::config::Backend;
use althing_services::conditions::Topic;
use althing_services::history::{INTERVAL_S, Period, Span, Usage};

use super::health::tone_of;
use super::parts::size;
use crate::prelude::*;

/// The charts wait this long for a node's latest sample. A node with a wrong clock must not hold them back.
const MAX_LAG_S: u64 = 3 * INTERVAL_S;
const GIB: f64 = 1024.0 * 1024.0 * 1024.0;

/// The quantity that a chart shows. It is applied only to periods with samples.
type Measure = fn(&Period) -> Option<f64>;

const CHARTS: &[(&str, &str, Measure)] = &[
    ("sessions", "Sessions", |sum| Some(sum.sessions as f64 / sum.samples as f64)),
    ("messages", "Messages per second", |sum| Some(sum.messages as f64 / (sum.samples * INTERVAL_S) as f64)),
    ("delay", "Mean commit latency, ms", |sum| {
        (sum.measured > 0).then(|| 1_000.0 * sum.delay_s / sum.measured as f64)
    }),
    ("free", "Lowest free disk space, GiB", |sum| sum.free_bytes.map(|bytes| bytes as f64 / GIB)),
];

pub(super) fn charts(visit: &Visit, nodes: &[Usage]) -> Html {
    let end_s = common_end(nodes, visit.node.now().as_millis() / 1_000);
    let recent = add_up(nodes.iter().flat_map(|node| &node.recent), Span::HALF_HOUR, end_s);
    let day = add_up(nodes.iter().flat_map(|node| &node.day), Span::DAY, end_s);
    let is_day = match visit.field("range").as_str() {
        "24h" => true,
        "30m" => false,
        // A new server's first minutes would be invisible on the scale of a day.
        _ => day.iter().any(|sum| sum.samples > 0 && sum.start_s + Span::HALF_HOUR.length_s() < end_s),
    };
    let shown = if is_day { &day } else { &recent };
    html! {
        div.range id="range" data-live {
            h2 { "History" }
            a href="/console?range=24h" aria-current=[is_day.then_some("true")] { "24 hours" }
            a href="/console?range=30m" aria-current=[(!is_day).then_some("true")] { "30 minutes" }
        }
        div.charts { @for (id, title, measure) in CHARTS { (chart(id, title, *measure, shown, recent.last())) } }
    }
}

/// PURE: the time of the latest sample that all nodes have taken.
fn common_end(nodes: &[Usage], now_s: u64) -> u64 {
    let ends = nodes.iter().filter_map(|node| node.recent.last()).map(|last| last.start_s + INTERVAL_S);
    ends.filter(|end_s| end_s.abs_diff(now_s) <= MAX_LAG_S).min().unwrap_or(now_s)
}

/// PURE: the sums of all nodes for each period of `span` up to `end_s`, including periods in which no node was running.
fn add_up<'a>(periods: impl Iterator<Item = &'a Period>, span: Span, end_s: u64) -> Vec<Period> {
    let mut sums: Vec<Period> = span.starts(end_s).map(Period::empty).collect();
    for period in periods {
        if let Ok(index) = sums.binary_search_by_key(&period.start_s, |sum| sum.start_s) {
            sums[index].add_concurrent(period);
        }
    }
    sums
}

fn value(sum: &Period, measure: Measure) -> Option<f64> {
    Some(sum).filter(|sum| sum.samples > 0).and_then(measure).map(|value| (value * 100.0).round() / 100.0)
}

fn chart(id: &str, title: &str, measure: Measure, sums: &[Period], latest: Option<&Period>) -> Html {
    let times: Vec<u64> = sums.iter().map(|sum| sum.start_s).collect();
    let values: Vec<Option<f64>> = sums.iter().map(|sum| value(sum, measure)).collect();
    let latest = latest.and_then(|sum| value(sum, measure));
    let latest = latest.map_or_else(|| "–".to_owned(), |value| value.to_string());
    let series = json!([times, values]).to_string();
    html! {
        section.card {
            h2 { (title) }
            strong.figure id=(id) data-live data-series=(series) { (latest) } span.muted { " now" }
            div.chart data-chart=(id) role="img" aria-label={ "Chart: " (title) } {}
        }
    }
}

/// The disks of the data directories, starting with the least free space.
pub(super) fn disks(visit: &Visit, nodes: &[Usage], report: &HealthReport) -> Html {
    let mut disks: Vec<_> = nodes.iter().filter_map(|node| Some((&node.name, node.disk?))).collect();
    if disks.is_empty() {
        return Html::default();
    }
    // Rounded, so that the rows of similar replicas do not swap places at each refresh.
    disks.sort_by_key(|(name, disk)| (disk.free_bytes >> 30, *name));

    let rows = disks.into_iter().map(|(name, disk)| {
        // Conditions with a subject are not about the free space in this table.
        let mut problems = report.conditions.iter().filter(|found| found.is(Topic::Disk) && found.subject.is_none());
        let problem = problems.find(|found| found.node.as_ref() == Some(name));
        let used = disk.total_bytes.saturating_sub(disk.free_bytes);
        let percent = (100.0 * used as f64 / disk.total_bytes.max(1) as f64).round();
        html! {
            td { (name) @if let Some(found) = problem { " " (ui::badge(tone_of(found.severity), found.severity.name())) } }
            td {
                progress value=(percent) max="100" aria-label={ "Disk use of " (name) } {}
                (percent) "% of " (size(disk.total_bytes))
            }
            td { (size(disk.free_bytes)) }
            td { (size(disk.store_bytes)) }
        }
    });

    let store = if visit.node.config().storage.backend == Backend::Postgres { "Database" } else { "Store" };
    ui::card("Disk use", ui::table(&["Node", "Used", "Free", store], rows, Html::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_S: u64 = 1_800_000_000;

    fn period(age_s: u64, samples: u64, sessions: u64) -> Period {
        Period { samples, sessions: samples * sessions, ..Period::empty(NOW_S - age_s) }
    }

    #[test]
    fn moved_sessions_count_once_and_downtime_is_a_gap() {
        // One node stops halfway through a period, and its 10 sessions join the 10 of the other.
        let periods = [period(900, 30, 10), period(900, 60, 15), period(300, 1, 7), period(90_000, 60, 99)];
        let sums = add_up(periods.iter(), Span::DAY, NOW_S);
        let sessions: Vec<Option<f64>> = sums.iter().map(|sum| value(sum, CHARTS[0].2)).collect();
        assert!(sessions.ends_with(&[Some(20.0), None, Some(7.0)]));
        assert_eq!(sessions.iter().flatten().count(), 2);
    }

    #[test]
    fn the_charts_wait_for_a_late_node_but_not_for_a_wrong_clock() {
        let node = |age_s| Usage { recent: vec![period(age_s, 1, 0)], ..Usage::default() };
        assert_eq!(common_end(&[node(5), node(10), node(86_400)], NOW_S), NOW_S - 5);
    }
}
