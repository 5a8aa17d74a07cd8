//! `althing plugin`: installs and manages plug-ins, and helps to write them.

mod install;
mod test;
mod test_server;
pub(super) mod types;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use althing_admin::operations::plugins::{
    DisablePlugin, EnablePlugin, GetPluginLog, GetPluginSource, ListPlugins, PluginLogLine, PluginNode,
    PluginStatus, PutPlugin, RemovePlugin, RollBackPlugin, SkipPluginEvents,
};
use althing_base::config::{Hidden, read_secret, read_text};
use althing_plugins::bundled;

use super::console::{Format, print_json_lines, print_next};
use super::destruction::{Losses, Outcome, Pass, Safeguards};
use super::permanent::permanent;
use super::{CommonOptions, domain};

#[derive(Debug, Subcommand)]
pub(super) enum PluginCommand {
    #[command(flatten)]
    Manage(ManageCommand),
    /// Write a working plug-in, its test and the type declarations into the current directory
    New {
        /// The name of the plug-in
        name: String,
        #[command(flatten)]
        format: Format,
    },
    /// Run the tests in NAME.test.js, each against a temporary server; exit code 1 if one fails
    Test {
        /// The plug-in, such as notes.js
        file: String,
        #[command(flatten)]
        settings: Settings,
        #[command(flatten)]
        format: Format,
    },
}

/// The commands that need a running node.
#[derive(Debug, Subcommand)]
pub(super) enum ManageCommand {
    /// Install or update a plug-in on all nodes; exit code 1 if a node does not run it
    Add {
        /// A JavaScript file, or the name of a bundled plug-in
        #[arg(value_name = "FILE|BUNDLED")]
        origin: String,
        /// The name of the plug-in; defaults to the file's name without .js
        #[arg(long)]
        name: Option<String>,
        /// Retry for this long while the cluster is starting or being upgraded; a rejected plug-in still fails immediately
        #[arg(long, value_name = "SECONDS", env = "ALTHING_PLUGIN_WAIT", default_value_t = 0)]
        wait: u64,
        #[command(flatten)]
        changes: Changes,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Change the settings or the domains of a plug-in
    Set {
        #[command(flatten)]
        plugin: NameArgs,
        #[command(flatten)]
        changes: Changes,
    },
    /// List the plug-ins, with their handlers and their problems
    List {
        /// List the plug-ins that come with the server instead
        #[arg(long)]
        bundled: bool,
        /// Only the plug-ins that apply to this domain
        #[arg(long, conflicts_with = "bundled")]
        domain: Option<String>,
        #[command(flatten)]
        common: CommonOptions,
    },
    /// Print the source of an installed plug-in
    Source(NameArgs),
    /// Stop a plug-in on all nodes, and keep its settings and stored values
    Disable(NameArgs),
    /// Start a disabled plug-in, or restart a running one
    Enable(NameArgs),
    /// Restore the previous version, with its settings and domains
    Rollback(NameArgs),
    /// Remove a plug-in with its settings and stored values
    Remove {
        #[command(flatten)]
        plugin: NameArgs,
        #[command(flatten)]
        safeguards: Safeguards,
    },
    /// Print the recent console output and failures of a plug-in, from all nodes
    Logs(NameArgs),
    /// Skip the event that a failing handler keeps retrying
    Skip {
        #[command(flatten)]
        plugin: NameArgs,
        /// Skip all pending events
        #[arg(long)]
        all: bool,
    },
}

#[derive(Debug, Args)]
pub(super) struct NameArgs {
    /// The name of the plug-in
    name: String,
    #[command(flatten)]
    common: CommonOptions,
}

/// Performs an operation on the plug-in that [`NameArgs`] name.
macro_rules! run {
    ($plugin:ident, $type:ident $(, $field:ident)*) => {
        $plugin.common.open()?.run(&$type { name: $plugin.name.clone() $(, $field)* })
    };
}

/// The options that give settings a value.
#[derive(Debug, Args)]
pub(super) struct Settings {
    /// Set a setting; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<Hidden>,
    /// Set a secret setting, which is never shown again; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    secret: Vec<Hidden>,
    /// Read a secret setting from a file, so that it stays out of the shell's history; can be repeated
    #[arg(long, value_name = "KEY=FILE")]
    secret_file: Vec<Hidden>,
}

impl Settings {
    /// The fields `settings` and `secrets` of [`PutPlugin`].
    fn input(&self) -> anyhow::Result<PutPlugin> {
        let mut secrets = parse_pairs("--secret", &self.secret)?;
        for (key, file) in parse_pairs("--secret-file", &self.secret_file)? {
            // The error omits the path, which may be the secret itself by mistake.
            let secret = read_secret(Path::new(&file))
                .with_context(|| format!("--secret-file: the file for {key} cannot be read"))?;
            secrets.insert(key, secret);
        }
        let settings = parse_pairs("--set", &self.set)?.into_iter().map(|(key, value)| (key, Some(value)));
        Ok(PutPlugin { settings: settings.collect(), secrets, ..PutPlugin::default() })
    }
}

/// The options of `add` and `set`. Whatever they omit stays as it is.
#[derive(Debug, Args)]
pub(super) struct Changes {
    #[command(flatten)]
    settings: Settings,
    /// Remove a setting, so that its default applies; can be repeated
    #[arg(long, value_name = "KEY")]
    unset: Vec<String>,
    /// Remove all settings that this command does not set
    #[arg(long)]
    reset_settings: bool,
    /// Limit the plug-in to this domain; can be repeated
    #[arg(long = "domain", value_name = "DOMAIN")]
    domains: Vec<String>,
    /// Apply the plug-in to all domains again
    #[arg(long, conflicts_with = "domains")]
    all_domains: bool,
    /// Hand this existing account to a bot of the plug-in; nobody can log in to it any more
    #[arg(long, value_name = "USER")]
    adopt: Vec<String>,
}

impl Changes {
    fn input(&self) -> anyhow::Result<PutPlugin> {
        let mut input = self.settings.input()?;
        for key in &self.unset {
            ensure!(!key.contains('='), "--unset: expected KEY, without a value");
            let is_set = matches!(input.settings.get(key), Some(Some(_))) || input.secrets.contains_key(key);
            ensure!(!is_set, "the setting {key} is both set and unset");
            input.settings.insert(key.clone(), None);
        }
        input.adopt.clone_from(&self.adopt);
        input.reset_settings = self.reset_settings;
        input.domains = (self.all_domains || !self.domains.is_empty()).then(|| self.domains.clone());
        Ok(input)
    }
}

/// Splits the values of an option at their first `=`. The error shows no value, which may be secret.
pub(super) fn parse_pairs(option: &str, texts: &[Hidden]) -> anyhow::Result<BTreeMap<String, String>> {
    let parse = |text: &Hidden| {
        let pair = text.expose().split_once('=').filter(|(key, _)| !key.is_empty());
        let (key, value) = pair.with_context(|| format!("{option}: expected a key, \"=\" and a value"))?;
        Ok((key.to_owned(), value.to_owned()))
    };
    texts.iter().map(parse).collect()
}

/// Where the source of a plug-in comes from.
pub(super) struct Origin {
    /// The default name of the plug-in.
    pub(super) name: String,
    /// `None` for the bundled plug-in of that name.
    file: Option<PathBuf>,
}

impl Origin {
    pub(super) fn parse(argument: &str) -> Self {
        let base = argument.rsplit('/').next().unwrap_or(argument);
        let name = base.strip_suffix(".js").or(base.strip_suffix(".mjs")).unwrap_or(base);
        Origin { name: name.to_owned(), file: (name != argument).then(|| PathBuf::from(argument)) }
    }

    /// Adds the name and the current source to an input of [`PutPlugin`].
    pub(super) fn complete(&self, mut input: PutPlugin) -> anyhow::Result<PutPlugin> {
        input.name.clone_from(&self.name);
        match &self.file {
            Some(file) => input.source = Some(read_source(file)?),
            None => input.bundled = Some(self.name.clone()),
        }
        Ok(input)
    }
}

fn read_source(file: &Path) -> anyhow::Result<String> {
    read_text(file).with_context(|| format!("{} cannot be read", file.display()))
}

pub(super) fn plugin(command: PluginCommand) -> anyhow::Result<ExitCode> {
    match command {
        PluginCommand::Manage(command) => manage(command)?,
        PluginCommand::New { name, format } => create_files(&name, format)?,
        PluginCommand::Test { file, settings, format } => {
            return test::run(&Origin::parse(&file), &settings, format);
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn manage(command: ManageCommand) -> anyhow::Result<()> {
    let print_status = |common: &CommonOptions, status: PluginStatus| {
        let summary = summarize(&status)?;
        common.format.print(&status, || summary)
    };

    match command {
        ManageCommand::Add { origin, name, wait, changes, common } => {
            let mut input = changes
                .input()
                .and_then(|input| Origin::parse(&origin).complete(input))
                .map_err(permanent)?;
            input.name = name.unwrap_or(input.name);
            let status = install::install(&common.node_options, &input, Duration::from_secs(wait))?;
            let routes = status.handlers.iter().filter_map(|it| it.strip_prefix("route ")?.split_once(' '));
            let routes = routes.map(|(method, path)| {
                printable(&format!("  serves {method} /plugins/{}{path} on the web ports", status.name))
            });
            let lines = Vec::from_iter([summarize(&status)?].into_iter().chain(routes));
            common.format.print(&status, || lines.join("\n"))
        }
        ManageCommand::Set { plugin, changes } => {
            let mut input = changes.input()?;
            input.name = plugin.name;
            print_status(&plugin.common, plugin.common.open()?.run(&input)?)
        }
        ManageCommand::List { bundled: true, common, .. } => {
            bundled::ALL.iter().try_for_each(|(name, _)| common.format.confirm(&json!({"name": name}), name))
        }
        ManageCommand::List { domain, common, .. } => print_list(domain.as_deref(), &common),
        ManageCommand::Source(plugin) => {
            let source = run!(plugin, GetPluginSource)?.source;
            let fields = json!({"name": plugin.name, "source": source});
            plugin.common.format.confirm(&fields, source.strip_suffix('\n').unwrap_or(&source))
        }
        ManageCommand::Disable(plugin) => print_status(&plugin.common, run!(plugin, DisablePlugin)?),
        ManageCommand::Enable(plugin) => print_status(&plugin.common, run!(plugin, EnablePlugin)?),
        ManageCommand::Rollback(plugin) => print_status(&plugin.common, run!(plugin, RollBackPlugin)?),
        ManageCommand::Remove { plugin, safeguards } => {
            let NameArgs { name, common } = &plugin;
            let action = format!("Remove the plug-in {name}");
            safeguards.run(common.config_file(), common.format, &action, &|pass| remove(&plugin, pass))
        }
        ManageCommand::Logs(plugin) => {
            let log = run!(plugin, GetPluginLog)?;
            match plugin.common.format.json {
                true => print_json_lines(&log.lines)?,
                false => log.lines.iter().try_for_each(|line| print_next(log_line(line)))?,
            }
            ensure!(
                log.silent_nodes.is_empty(),
                "the log of {} is missing: no response",
                log.silent_nodes.join(", ")
            );
            Ok(())
        }
        ManageCommand::Skip { plugin, all } => {
            let skipped = run!(plugin, SkipPluginEvents, all)?;
            plugin.common.format.print(&skipped, || match &skipped.first {
                _ if all => format!("{}: skipped all pending events", plugin.name),
                Some(event) => format!("{}: skipped the event {event}", plugin.name),
                None => format!("{}: no event is pending", plugin.name),
            })
        }
    }
}

fn remove(plugin: &NameArgs, pass: Pass) -> anyhow::Result<Outcome<Value>> {
    let name = &plugin.name;
    let result = match pass {
        Pass::Preview => run!(plugin, GetPluginSource).map(|_| "unchanged")?,
        Pass::Real => run!(plugin, RemovePlugin).map(|_| "removed")?,
    };
    Ok(Outcome {
        fields: json!({"name": name, "result": result}),
        summary: format!("{name}: {result}"),
        losses: Losses::of("plug-ins with their settings and stored values", name.clone()),
    })
}

/// Plug-ins log what users send, which must not control the terminal or forge lines.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

fn log_line(line: &PluginLogLine) -> String {
    let level = if line.warning { "WARN" } else { "INFO" };
    printable(&format!("{} {} {level} {}", line.time.0.to_xep0082(), line.node, line.text))
}

fn problem_of(node: &PluginNode) -> Option<String> {
    let problem =
        node.problem.as_deref().or((!node.current).then_some("The node has not loaded the last change."))?;
    Some(printable(&format!("{}: {problem}", node.node)))
}

/// The line that confirms a change, or an error that names the nodes where it has not taken effect.
pub(super) fn summarize(status: &PluginStatus) -> anyhow::Result<String> {
    let PluginStatus { name, version, nodes, .. } = status;
    let problems =
        Vec::from_iter(nodes.iter().filter(|node| node.broken || !node.current).filter_map(problem_of));
    ensure!(
        problems.is_empty(),
        "{name}: version {version} is stored, but there are problems:\n  {}",
        problems.join("\n  ")
    );
    Ok(match nodes.len() {
        _ if !status.enabled => {
            format!("{name}: version {version} is disabled; `althing plugin enable {name}` starts it")
        }
        1 => format!("{name}: version {version} runs on 1 node"),
        count => format!("{name}: version {version} runs on {count} nodes"),
    })
}

fn print_list(only: Option<&str>, common: &CommonOptions) -> anyhow::Result<()> {
    let mut node = common.open()?;
    let only = domain::find(&mut node, only)?;
    let mut plugins = node.list(&ListPlugins::default())?;
    plugins.retain(|plugin| domain::applies_to(&plugin.domains, only.as_ref()));

    let row = |plugin: PluginStatus| {
        let mut state = Vec::from_iter((!plugin.enabled && !plugin.refusing).then(|| "disabled".to_owned()));
        state.extend(plugin.nodes.iter().filter_map(problem_of));
        if !plugin.events_off.is_empty() {
            state.push(format!("turned off: {}", plugin.events_off.join(",")));
        }
        let or =
            |text: String, empty: &str| if text.is_empty() { empty.to_owned() } else { printable(&text) };
        vec![
            plugin.name,
            plugin.version.to_string(),
            or(plugin.domains.join(","), "all"),
            plugin.nodes.iter().map(|node| node.calls).sum::<u64>().to_string(),
            plugin.nodes.iter().map(|node| node.failures).sum::<u64>().to_string(),
            plugin.lag.to_string(),
            or(plugin.handlers.join(", "), "-"),
            or(state.join("; "), "ok"),
        ]
    };

    let head = ["NAME", "VERSION", "DOMAINS", "CALLS", "FAILURES", "LAG", "HANDLERS", "STATE"];
    common.format.list(&head, plugins, row)
}

/// `althing plugin new`.
fn create_files(name: &str, format: Format) -> anyhow::Result<()> {
    let name = name.trim_suffix(".js");
    let is_valid = name.len() <= 64
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.chars().all(|character| character.is_ascii_alphanumeric() || "-_.".contains(character));
    ensure!(is_valid, "a name has up to 64 letters, digits, -, _ and ., and begins with a letter or digit");
    let plugin = format!("{name}.js");
    let test = format!("{name}.test.js");
    for file in [&plugin, &test] {
        ensure!(!Path::new(file).exists(), "{file} already exists: choose another name");
    }

    let declarations = types::declarations();
    let mut files = vec![
        (plugin.as_str(), include_str!("template.js")),
        (test.as_str(), include_str!("template.test.js")),
        ("althing.d.ts", declarations.as_str()),
    ];
    // Without a project file, editors add the globals of browsers, which conflict with those of plug-ins.
    if !["jsconfig.json", "tsconfig.json"].iter().any(|file| Path::new(file).exists()) {
        files.push(("jsconfig.json", include_str!("template.jsconfig.json")));
    }
    for (file, text) in &files {
        std::fs::write(file, text).with_context(|| format!("{file} cannot be written"))?;
    }

    let names: Vec<_> = files.iter().map(|(file, _)| *file).collect();
    let listed = names.join(", ");
    format.confirm(
        &json!({"files": names}),
        format_args!(
            "wrote {listed}\n\
         test it:    althing plugin test {plugin}\n\
         try it:     althing dev --demo --plugin {plugin}\n\
         install it: althing plugin add {plugin}"
        ),
    )
}
