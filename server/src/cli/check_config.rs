//! `althing check-config`: checks whether a node can run with a configuration.

use std::path::Path;
use std::process::ExitCode;

use anyhow::Context;
use clap::Args;
use serde::Serialize;

use althing_admin::telemetry::show_warnings;
use althing_base::config::{Config, ConfigError, Problem};
use althing_base::tls::TlsContext;
use althing_check::{chain_warnings, uncovered_text};
use althing_engine::assembly::component_config;
use althing_engine::auth::sources::AccountSources;
use althing_engine::routing::filters::Rules;
use althing_modules::REGISTRY;
use althing_net::servers::trust::Authorities;
use althing_services::backup::destination::Destination;
use althing_storage::postgres::Postgres;

use super::cert::cluster;
use super::console::Format;
use super::node_user::NodeUser;
use super::permanent::permanent;
use super::{ConfigFile, exit_code};

/// Arguments of `althing check-config`.
#[derive(Debug, Args)]
pub(super) struct CheckConfigArgs {
    #[command(flatten)]
    config: ConfigFile,
    #[command(flatten)]
    format: Format,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Report {
    file: String,
    usable: bool,
    problems: Vec<Problem>,
    warnings: Vec<String>,
}

/// Returns an error if the configuration cannot be used. With `--json`, the problems are in the output instead.
pub(super) fn check_config(args: &CheckConfigArgs) -> anyhow::Result<ExitCode> {
    let file = args.config.path.display().to_string();
    let (problems, warnings) = match show_warnings(|| check(&args.config.path)) {
        Ok(mut warnings) => {
            // Only a warning, since root may run the node.
            warnings.extend(check_as_node_user(&args.config.path).err().map(|error| format!("{error:#}")));
            (Vec::new(), warnings)
        }
        Err(error) if args.format.json => (problems(&file, &error), Vec::new()),
        Err(error) => return Err(permanent(error)),
    };
    let report = Report { file, usable: problems.is_empty(), problems, warnings };
    args.format.print(&report, || {
        let warnings = report.warnings.iter().map(|warning| format!("warning: {warning}\n"));
        format!("{}{}: can be used", warnings.collect::<String>(), report.file)
    })?;
    Ok(exit_code(report.usable))
}

fn problems(file: &str, error: &anyhow::Error) -> Vec<Problem> {
    match error.downcast_ref::<ConfigError>() {
        Some(error) => error.problems().to_vec(),
        None => vec![Problem {
            source: file.to_owned(),
            key: String::new(),
            what: format!("{error:#}"),
            allowed: String::new(),
        }],
    }
}

/// Root can read all files, so it repeats [`check`] as the owner of the data directory.
pub(super) fn check_as_node_user(file: &Path) -> anyhow::Result<()> {
    let Some(user) = NodeUser::of_data_dir(&Config::data_dir(file)?) else { return Ok(()) };
    user.run(|| check(file).map(drop)).with_context(|| {
        format!(
            "{user}, who owns the data directory, cannot read a file; copy it next to the configuration with \
             `install -m 640 -g GROUP`, or give that user's group access with chgrp and chmod"
        )
    })
}

/// Loads the configuration with its certificates and secrets, as a node does. Returns warnings.
pub(super) fn check(file: &Path) -> anyhow::Result<Vec<String>> {
    let config = Config::load(file)?;
    let mut warnings: Vec<String> = config.warnings().iter().map(ToString::to_string).collect();

    althing_services::acme::check_files(&config)?;
    althing_services::sites::check(&config, Some(file))?;
    if let Some(context) = TlsContext::of(&config, std::sync::Arc::default())? {
        if !context.is_valid(althing_base::runtime::clock::now()) {
            anyhow::bail!(
                "the certificate is only valid from {} to {}",
                context.not_before.to_xep0082(),
                context.not_after.to_xep0082()
            );
        }
        let uncovered = context.uncovered(&config.xmpp.domains);
        if !uncovered.is_empty() {
            warnings.push(uncovered_text(&uncovered));
        }
        warnings.extend(context.warnings(&config, althing_base::runtime::clock::now()));
        warnings.extend(chain_warnings(&context));
    }

    Authorities::load(&config.federation)?;
    if config.cluster.enabled {
        cluster::check(&config)?;
    }
    component_config(&config)?;
    AccountSources::load(&config)?;
    Rules::load(&config)?;

    // Without the file, credentials come from the server's environment, which this command may not share.
    if let (Some(destination), Some(file)) = (&config.backup.destination, &config.backup.credentials_file) {
        Destination::new(destination, Some(file.as_path())).context("backup.destination cannot be used")?;
    }
    if let Some(options) = config.storage.postgres() {
        // This reads its files, and does not connect.
        drop(Postgres::start(options)?);
    }
    for module in REGISTRY {
        // A module reads its files here, and changes nothing until the result is applied.
        drop(module.reload(&config)?);
    }

    Ok(warnings)
}
