//! XEP-0039: Statistics Gathering. Administrators get the statistics of all nodes, added up: single values by name, or
//! all values with a command.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use minidom::Element;

use althing_cluster::node_id::NodeId;
use althing_cluster::task::{NodeFigure, NodeFigures};
use althing_engine::core::command::{Call, Command, NextStep, NoteKind, SimpleCommand, Step};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View, refusal};
use althing_engine::routing::components;
use althing_proto::form::{Answers, Field, Form};
use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::name;

use super::{Feature, Module, Spec};

/// The module.
pub(super) const MODULE: StatisticsModule = StatisticsModule;

const COMMANDS: &[&dyn Command] = &[&SimpleCommand {
    node: "urn:althing:commands:statistics",
    name: "Get Server Statistics",
    form: None,
    act: list_all,
}];

/// Timeout for the answer of another node.
const NODE_ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// Values that are not added up, because they are the same on all nodes, or because the largest one counts.
pub const MAX_OVER_NODES: &[&str] = &["uptime", "time/uptime", "sessions/cluster"];

pub(super) struct StatisticsModule;

impl Module for StatisticsModule {
    fn spec(&self) -> Spec {
        Spec { name: "statistics", document: "XEP-0039", version: "0.6.0", title: "Statistics Gathering" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(ns::STATS, At::SERVER)] }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: ns::STATS, at: At::SERVER }]
    }

    fn commands(&self) -> &'static [&'static dyn Command] {
        COMMANDS
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        if !packet.stanza.from().is_some_and(|asker| view.node.is_admin(asker)) {
            return Outcome::refuse(packet, StanzaCondition::Forbidden);
        }
        let node = Arc::clone(view.node);
        let packet = packet.clone();
        Outcome::background(async move {
            let figures = gather(&node).await;
            match answer(&packet.stanza, &figures) {
                Ok(query) => vec![Effect::Route(packet.stanza.result(Some(query)))],
                Err(error) => refusal(&packet, error),
            }
        })
    }
}

/// PURE: the values of all nodes together, by name.
#[derive(Debug, Default)]
struct ClusterStatistics {
    by_name: BTreeMap<String, (String, u64)>,
    /// Number of nodes that have not answered.
    silent: usize,
}

impl ClusterStatistics {
    fn add(&mut self, figure: NodeFigure) {
        let entry = self.by_name.entry(figure.name);
        let added = !MAX_OVER_NODES.contains(&entry.key().as_str());
        let (_, value) = entry.or_insert((figure.units, 0));
        *value = if added { value.saturating_add(figure.value) } else { figure.value.max(*value) };
    }
}

/// Returns the values of this node, including the three that each server should have (§"Core Statistics").
pub async fn of_node(node: &NodeContext) -> Vec<NodeFigure> {
    let figure =
        |name: &str, units: &str, value| NodeFigure { name: name.to_owned(), units: units.to_owned(), value };
    let all = components::all_statistics(node).await;
    let sum =
        |start: &str| all.iter().filter(|one| one.name.starts_with(start)).map(|one| one.value).sum::<u64>();
    let uptime = node.uptime.elapsed().as_secs();
    let core = [
        figure("time/uptime", "seconds", uptime),
        figure("bandwidth/packets-in", "packets", sum("stanzas/in/")),
        figure("bandwidth/packets-out", "packets", sum("stanzas/out/")),
    ];
    let others = all.iter().map(|one| figure(&one.name, one.units, one.value));
    let filters = node.metrics.filters.counts().into_iter();
    let filters = filters.map(|(name, count)| figure(&format!("filters/{name}"), "messages", count));
    core.into_iter().chain(others).chain(filters).collect()
}

/// Collects the values of all nodes.
async fn gather(node: &NodeContext) -> ClusterStatistics {
    let mut figures = ClusterStatistics::default();
    for (_, of_node) in by_node(node).await {
        match of_node {
            Some(of_node) => of_node.into_iter().for_each(|one| figures.add(one)),
            None => figures.silent += 1,
        }
    }
    figures
}

/// Returns the values of each running node, or `None` if the node does not answer.
pub async fn by_node(node: &NodeContext) -> Vec<(NodeId, Option<Vec<NodeFigure>>)> {
    let told = |(member, reply)| match reply {
        Ok(figures) => (member, Some(figures)),
        Err(error) => {
            tracing::warn!(
                member = node.links.name(member),
                %error,
                "cannot get statistics from a node: the totals are incomplete"
            );
            (member, None)
        }
    };
    // The values of this node are read directly: a node without contact to its cluster runs no tasks, not even its own.
    let own = (node.node_id, Some(of_node(node).await));
    let others = node.nodes_up().into_iter().filter(|member| *member != node.node_id);
    let others = node.links.request_each(others, &NodeFigures {}, NODE_ANSWER_TIMEOUT).await;
    std::iter::once(own).chain(others.into_iter().map(told)).collect()
}

/// PURE: returns the names of all values, or the values that were requested.
fn answer(asked: &Stanza, figures: &ClusterStatistics) -> Result<Element, StanzaError> {
    let query = asked.payload().filter(|query| query.is("query", ns::STATS));
    let query = query.ok_or(StanzaCondition::BadRequest)?;
    let stat = |name: &str| Element::builder("stat", ns::STATS).set(name!("name"), name);
    let failed = |name: &str, code: &str, text: &str| {
        let error = Element::builder("error", ns::STATS).set(name!("code"), code).append(text);
        stat(name).append(error).build()
    };

    let requested: Vec<&Element> = query.children().filter(|child| child.is("stat", ns::STATS)).collect();
    let mut stats = Vec::new();
    if requested.is_empty() {
        stats.extend(figures.by_name.keys().map(|name| stat(name).build()));
    }
    for request in requested {
        let name = request.attr("name").ok_or(StanzaCondition::BadRequest)?;
        stats.push(match figures.by_name.get(name) {
            None => failed(name, "404", "Not Found"),
            // If a node has not answered, the sum would be wrong.
            Some(_) if figures.silent > 0 => failed(name, "503", "Service Unavailable"),
            Some((units, value)) => {
                stat(name).set(name!("units"), units).set(name!("value"), value.to_string()).build()
            }
        });
    }
    Ok(Element::builder("query", ns::STATS).append_all(stats).build())
}

fn list_all(call: Call, _: Answers) -> NextStep {
    Box::pin(async move {
        let figures = gather(&call.node).await;
        let table = Form::result()
            .titled("Statistics of all nodes")
            .column(Field::text("name").labelled("Name"))
            .column(Field::text("value").labelled("Value"))
            .column(Field::text("units").labelled("Units"));
        let rows = figures.by_name.iter();
        let table = rows.fold(table, |table, (called, (units, value))| {
            table.row([called.as_str(), &value.to_string(), units])
        });
        let step = Step::done_with(table);
        Ok(match figures.silent {
            0 => step,
            silent => step.note(NoteKind::Warn, format!("{silent} nodes did not respond")),
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(silent: usize) -> ClusterStatistics {
        let mut figures = ClusterStatistics { silent, ..ClusterStatistics::default() };
        for (name, value) in [("uptime", 5), ("sessions", 1), ("uptime", 3), ("sessions", 2)] {
            figures.add(NodeFigure { name: name.to_owned(), units: "u".to_owned(), value });
        }
        figures
    }

    fn ask(content: &str, silent: usize) -> Result<String, StanzaError> {
        let iq = format!(
            "<iq xmlns='jabber:client' type='get' id='1'>\
             <query xmlns='http://jabber.org/protocol/stats'>{content}</query></iq>"
        );
        let answer = answer(&Stanza::parse(iq.parse().unwrap()).unwrap(), &figures(silent))?;
        let told = answer.children().map(|stat| {
            let error = stat.get_child("error", ns::STATS).and_then(|error| error.attr("code"));
            format!("{}={}", stat.attr("name").unwrap(), stat.attr("value").or(error).unwrap_or_default())
        });
        Ok(told.collect::<Vec<_>>().join(" "))
    }

    /// C9: the values of all nodes are added up. If a node does not answer, there is an error instead of a sum.
    #[test]
    fn c9_figures_are_added_up_unless_a_node_is_silent() {
        assert_eq!(ask("", 0).unwrap(), "sessions= uptime=");
        assert_eq!(
            ask("<stat name='uptime'/><stat name='sessions'/><stat name='x'/>", 0).unwrap(),
            "uptime=5 sessions=3 x=404"
        );
        assert_eq!(ask("<stat name='sessions'/>", 1).unwrap(), "sessions=503");
        assert_eq!(ask("<stat/>", 0).unwrap_err().condition, StanzaCondition::BadRequest);
    }
}
