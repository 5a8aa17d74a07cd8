//! Plug-ins, with their state on each node and their logs.

use althing_admin::operations::plugins::{
    DisablePlugin, EnablePlugin, GetPluginLog, ListPlugins, PluginLogLine, PluginNode, PluginStatus,
    RollBackPlugin,
};

use super::parts::{more, post_form, unknown_action};
use crate::prelude::*;

const PATH: &str = "/console/plugins";
const LOG_PATH: &str = "/console/plugins/log";

pub(super) const SECTION: Section = Section {
    title: "Plug-ins",
    path: PATH,
    needs: ALL,
    routes: &[
        get!("/console/plugins", show),
        post!("/console/plugins", act),
        get!("/console/plugins/log", show_log),
    ],
};

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let request = ListPlugins { after: visit.optional("after"), ..ListPlugins::default() };
    let plugins = visit.read(request).await?;
    let advice =
        "Install one with `althing plugin add`. `althing plugin list --bundled` shows the bundled ones.";
    Ok(Reply::page(
        SECTION.title,
        html! {
            @if plugins.items.is_empty() { section.card { (ui::empty("There are no plug-ins.", advice)) } }
            @for plugin in &plugins.items { (ui::card(&plugin.name, describe(visit, plugin))) }
            (more(visit, PATH, &[], "after", plugins.next.as_deref()))
        },
    ))
}

fn describe(visit: &Visit, plugin: &PluginStatus) -> Html {
    let name = plugin.name.as_str();
    let form = |action, label| {
        post_form(PATH, action, label)
            .hidden("name", name)
            .command(format!("althing plugin {action} {{name}}"))
    };

    let state = match (plugin.enabled, plugin.refusing) {
        (true, _) => ui::badge(Tone::Good, "enabled"),
        (false, true) => ui::badge(Tone::Bad, "secrets missing"),
        (false, false) => ui::badge(Tone::Plain, "disabled"),
    };
    let handlers = html! {
        (plugin.handlers.join(", "))
        @if !plugin.events_off.is_empty() { " " (ui::badge(Tone::Warning, "disabled event types")) " " (plugin.events_off.join(", ")) }
    };
    let domains = if plugin.domains.is_empty() { "all".to_owned() } else { plugin.domains.join(", ") };
    let nodes = plugin.nodes.iter().map(|node| node_row(plugin, node));

    html! {
        @if let Some(description) = &plugin.description { p { (description) } }
        (ui::facts(vec![
            ("State", state),
            ("Version", html! { (plugin.version) ", installed " (ui::time(plugin.installed.0)) }),
            ("Handlers", handlers),
            ("Domains", html! { (domains) }),
            ("If a hook fails", html! { (plugin.outage) }),
            ("Lag", html! { (plugin.lag) " events" }),
            ("Log", html! { a href=(url(LOG_PATH, &[("name", name)])) { "View the log" } }),
        ]))
        (ui::table(&["Node", "State", "Calls", "Failures"], nodes, Html::default()))
        .actions {
            @if plugin.enabled || plugin.refusing {
                (form("disable", "Disable").confirm(format!("Disable {name}? Its hooks will stop checking stanzas and actions.")).dialog(visit))
            } @else {
                (form("enable", "Enable").button(visit))
            }
            @if let Some(version) = plugin.previous_version {
                (form("rollback", "Roll back").confirm(format!("Restore version {version} of {name}, with its settings and domains?")).dialog(visit))
            }
        }
    }
}

fn node_row(plugin: &PluginStatus, node: &PluginNode) -> Html {
    let state = match (&node.problem, plugin.enabled) {
        (Some(problem), _) => html! { (ui::badge(Tone::Bad, "problem")) " " (problem) },
        (None, true) => ui::badge(Tone::Good, "running"),
        (None, false) => ui::badge(Tone::Plain, "stopped"),
    };
    html! { td { (node.node) } td { (state) } td { (node.calls) } td { (node.failures) } }
}

async fn show_log(visit: Visit) -> Answer {
    let name = visit.field("name");
    let log = visit.read(GetPluginLog { name: name.clone() }).await?;
    let empty = ui::empty("The log is empty.", "It shows the plug-in's `console` output and its failures.");
    let body = html! {
        section.card id="plugin-log" data-live {
            @if !log.silent_nodes.is_empty() {
                (ui::notice(Tone::Warning, format!("No response from {}.", log.silent_nodes.join(", "))))
            }
            (ui::table(&["Time", "Node", "Level", "Text"], log.lines.iter().rev().map(log_row), empty))
        }
    };
    Ok(Reply::page(format!("Log of {name}"), body))
}

fn log_row(line: &PluginLogLine) -> Html {
    let level =
        if line.warning { ui::badge(Tone::Warning, "warning") } else { ui::badge(Tone::Plain, "info") };
    html! { td { (ui::time(line.time.0)) } td { (line.node) } td { (level) } td { pre { (line.text) } } }
}

async fn act(visit: Visit) -> Answer {
    let name = visit.field("name");
    // The list in the API would wait for the reports of all nodes.
    let heads = visit.node.storage.ask(althing_storage::ListPlugins).await?;
    let was_enabled = heads.iter().find(|head| head.name == name).map(|head| head.is_enabled);

    let notice = match visit.field("task").as_str() {
        "disable" if was_enabled == Some(false) => {
            return Ok(Reply::unchanged(PATH, "The plug-in was already disabled."));
        }
        "disable" => {
            visit.run(DisablePlugin { name }).await?;
            "Plug-in disabled."
        }
        "enable" => {
            visit.run(EnablePlugin { name }).await?;
            if was_enabled == Some(true) {
                return Ok(Reply::unchanged(PATH, "The plug-in was already enabled."));
            }
            "Plug-in enabled."
        }
        "rollback" => {
            visit.run(RollBackPlugin { name }).await?;
            "Plug-in rolled back."
        }
        _ => return Err(unknown_action()),
    };
    Ok(Reply::done(PATH, notice))
}
