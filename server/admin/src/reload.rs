//! Reads the configuration again while the node runs. Either all changes that need no restart are applied, or none.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, bail};
use tokio::sync::Mutex;
use tokio::task::{JoinError, spawn_blocking};
use tracing::{Span, info, warn};

use althing_base::config::Config;
use althing_base::tls::{ServedCertificate, TlsContext};
use althing_cluster::boxed;
use althing_engine::assembly::{component_config, stream_config};
use althing_engine::auth::sources::AccountSources;
use althing_engine::core::context::NodeContext;
use althing_engine::core::module::Apply;
use althing_engine::routing::filters::{ActiveRules, Rules};
use althing_engine::routing::new_accounts::NewAccounts;
use althing_engine::session::recheck;
use althing_net::servers::resolve::Dns;
use althing_net::servers::trust::Authorities;
use althing_proto::stream::component::ComponentConfig;
use althing_services::certificates::{publish_certificate, warn_uncovered_domains};
use althing_services::conditions::{self, Condition, Severity, Topic};
use althing_services::domains;
use althing_services::health::Health;
use althing_storage::StoredDomain;

use super::admins::warn_missing_admins;
use super::control::protocol::ReloadReport;
use super::operations::audit::{Outcome, Record};
use super::operations::{Caller, ErrorKind};
use super::telemetry::{LogFilter, ParsedFilter};

/// Where the configuration of a node comes from.
pub struct Source {
    /// The configuration file.
    pub file: PathBuf,
    /// The log filter of this process.
    pub log: LogFilter,
}

/// Reloads the configuration of a node.
pub struct Reloader {
    context: Arc<NodeContext>,
    health: Arc<Health>,
    source: Source,
    /// Held by the thread of a reload, so that files that hang occupy only one thread.
    thread: Arc<Mutex<()>>,
}

/// A new configuration with the content of all files that it names.
struct Loaded {
    config: Config,
    changed: Vec<String>,
    restart: Vec<String>,
    tls: Option<Arc<TlsContext>>,
    external: ComponentConfig,
    modules: Vec<Apply>,
    authorities: Authorities,
    sources: AccountSources,
    rules: Rules,
    filter: ParsedFilter,
}

impl Reloader {
    /// Creates a reloader for a node that was started from `source`.
    pub fn new(context: Arc<NodeContext>, health: Arc<Health>, source: Source) -> Self {
        context.metrics.config_loaded(context.config().fingerprint());
        report_settings(&context, &[]);
        Reloader { context, health, source, thread: Arc::default() }
    }

    /// Reads the file, the environment and the certificates again. Changes that need no restart are in force when this returns;
    /// the report lists the others. The reload runs on a thread that may block, and continues if the caller stops waiting for it.
    ///
    /// # Errors
    /// The new configuration is invalid. Nothing has changed then.
    pub(crate) async fn reload(self: &Arc<Self>) -> anyhow::Result<ReloadReport> {
        self.on_thread(Self::reload_blocking).await?
    }

    fn reload_blocking(&self) -> anyhow::Result<ReloadReport> {
        let node = &self.context;

        // The files are read without the lock. Tasks of the node wait for it, and a mount can hang.
        let stored_before = domains::lock(node).clone();
        let config_before = Arc::clone(&node.config());
        let tls_before = node.tls();
        let mut loaded = self.load(&stored_before);

        let stored = domains::lock(node);
        let is_current = *stored == stored_before
            && Arc::ptr_eq(&node.config(), &config_before)
            && node.tls().as_ref().map(Arc::as_ptr) == tls_before.as_ref().map(Arc::as_ptr);
        if !is_current {
            // This is rare, and the files have just responded.
            loaded = self.load(&stored);
        }

        let result = loaded.and_then(|loaded| self.apply(loaded));
        self.publish(&result);
        result
    }

    /// Reloads for a signal, which has no caller to respond to. The result is in the log and the audit log.
    pub async fn reload_on_signal(self: &Arc<Self>) {
        let audited = |reloader: &Self| {
            let mut caller = Caller::operator();
            caller.name = "SIGHUP".into();
            let outcome =
                reloader.reload_blocking().map_or(Outcome::Failed(ErrorKind::Conflict), |_| Outcome::Done);
            Record::begin(&reloader.context, &caller, "reload").submit(outcome);
        };
        if let Err(error) = self.on_thread(audited).await {
            warn!(%error, "the reload has not finished: the previous configuration may remain in use");
        }
    }

    async fn on_thread<T: Send + 'static>(self: &Arc<Self>, work: fn(&Self) -> T) -> Result<T, JoinError> {
        let turn = Arc::clone(&self.thread).lock_owned().await;
        let reloader = Arc::clone(self);
        let span = Span::current();
        spawn_blocking(move || {
            let _turn = turn;
            span.in_scope(|| work(&reloader))
        })
        .await
    }

    /// Reports the result of a reload in the log, the metrics and the health conditions.
    fn publish(&self, result: &anyhow::Result<ReloadReport>) {
        match result {
            Ok(report) => {
                self.context.metrics.config_reloaded(true);
                conditions::set(&self.context, Topic::Reload, Vec::new());
                report_settings(&self.context, &report.restart);
                info!(changed = ?report.changed, restart = ?report.restart, "configuration reloaded");

                if report.changed.iter().any(|key| key == "xmpp.admins") {
                    let context = Arc::clone(&self.context);
                    boxed::spawn(async move { warn_missing_admins(&context).await });
                }
                if report.changed.iter().any(|key| key == "auth.blocked_accounts") {
                    let context = Arc::clone(&self.context);
                    boxed::spawn(async move { recheck::end_blocked_sessions(&context).await });
                }
            }
            Err(error) => {
                self.context.metrics.config_reloaded(false);
                // The error may quote the file, which readers of the health list must not see.
                let name = self.context.config().node.name.clone();
                let summary = format!(
                    "{name} rejected its new configuration and is still using the old one. A restart may fail."
                );
                let fix =
                    "Run `althing reload` on that node to see the errors, correct them, and run it again.";
                let failed = Condition::new(Topic::Reload, Severity::Warning, summary, fix).on(name);
                conditions::set(&self.context, Topic::Reload, vec![failed]);
                warn!(
                    error = %format!("{error:#}"),
                    "configuration not reloaded: the previous one remains in use"
                );
            }
        }
    }

    /// The log filter. Each reload replaces it.
    pub fn log(&self) -> &LogFilter {
        &self.source.log
    }

    /// Reads and checks the files, and changes nothing. Blocks.
    fn load(&self, stored: &[StoredDomain]) -> anyhow::Result<Loaded> {
        let node = &self.context;
        let wanted = Config::load(&self.source.file)?;
        let change = node.config().without_added().changed_to(&wanted).map_err(|findings| {
            let lines = findings.iter().map(|finding| format!("\n  {}: {}", finding.key, finding.what()));
            let lines: String = lines.collect();
            anyhow::anyhow!("it conflicts with settings that only change on restart:{lines}")
        })?;
        let config = domains::add_to_reloaded(node, &change.config, stored)?;
        althing_services::acme::check_files(&config)?;
        althing_services::sites::check(&config, Some(&self.source.file))?;
        let issued = node.tls().map(|served| Arc::clone(served.issued())).unwrap_or_default();
        let tls = TlsContext::of(&config, issued).context("[tls]")?.map(Arc::new);
        if let Some(tls) = &tls
            && !tls.is_valid(althing_base::runtime::clock::now())
        {
            let from = tls.not_before.to_xep0082();
            let until = tls.not_after.to_xep0082();
            bail!("[tls]: the certificate is only valid from {from} to {until}");
        }

        let external = component_config(&config)?;
        let mut changed = change.changed;
        let key = "components.external";
        if external.domains != node.components().external().domains && !changed.iter().any(|name| name == key)
        {
            // The files with the secrets have new contents, although their paths are the same.
            changed.push(key.to_owned());
        }
        let modules =
            node.modules.modules().map(|module| module.reload(&config)).collect::<Result<Vec<_>, _>>()?;
        let authorities = Authorities::load(&config.federation)?;
        let sources = AccountSources::load(&config)?;
        let rules = Rules::load(&config)?;
        let filter = LogFilter::parse(&config.log.filter)?;
        let restart = change.restart;
        Ok(Loaded { config, changed, restart, tls, external, modules, authorities, sources, rules, filter })
    }

    /// Puts a configuration into force. The caller holds the lock of the domains.
    fn apply(&self, loaded: Loaded) -> anyhow::Result<ReloadReport> {
        let node = &self.context;
        let Loaded { config, changed, restart, tls, external, modules, authorities, sources, rules, filter } =
            loaded;
        let all_modules: Vec<_> = node.modules.modules().collect();
        let stream = stream_config(&config, &all_modules, tls.is_some(), node.decoy_secret)?;

        // From here on nothing can fail.
        self.source.log.set(filter);
        modules.into_iter().for_each(|apply| apply(node));
        node.bounds.set(&config.limits);
        let certificate_until =
            tls.as_ref().filter(|tls| !tls.is_self_signed()).map(|tls| tls.not_after.to_xep0082());
        let mut uncovered = Vec::new();
        if let Some(tls) = &tls {
            publish_certificate(tls, &node.metrics, &self.health);
            uncovered = warn_uncovered_domains(tls, &config);
        }
        let mut warnings = warn_about_settings(&config);
        for finding in config.weaker_logins_than(&node.config()) {
            warn!(
                error = %finding,
                "the new configuration removes login methods: some clients may be unable to log in"
            );
            warnings.push(finding.to_string());
        }
        warnings.extend(tls.iter().flat_map(|tls| tls.warnings(&config, node.now())));
        node.state::<Authorities>().replace(&authorities);
        node.state::<AccountSources>().replace(&sources);
        node.state::<ActiveRules>().replace(rules, &node.metrics);
        node.state::<NewAccounts>().clear();
        node.state::<Dns>().reset();
        node.state::<ServedCertificate>().set(tls);
        node.metrics.config_loaded(config.fingerprint());
        node.components().set_external(external);
        domains::set_config(node, &Arc::new(config));
        // Last, because it asks the modules, which read the state that was set above.
        node.offer(stream);
        Ok(ReloadReport { changed, restart, certificate_until, uncovered, warnings })
    }
}

/// Reports the ineffective settings as health conditions. `restart` has the changed keys that need a restart.
fn report_settings(node: &NodeContext, restart: &[String]) {
    let config = node.config();
    let mut found = Vec::new();
    for warning in config.warnings() {
        let summary = warning.to_string();
        let fix = "Unless this is intended, change the configuration.";
        // One key can have several warnings.
        let subject = format!("{}: {}", warning.key, warning.what());
        found.push(Condition::new(Topic::Configuration, Severity::Notice, summary, fix).about(subject));
    }
    if !restart.is_empty() {
        let name = &config.node.name;
        let summary = format!("{name} has not applied the changes to {}.", restart.join(", "));
        found.push(
            Condition::new(Topic::Configuration, Severity::Notice, summary, "Restart that node.").on(name),
        );
    }
    conditions::set(node, Topic::Configuration, found);
}

/// Logs the settings that do not have their effect, and returns the texts.
pub fn warn_about_settings(config: &Config) -> Vec<String> {
    let warnings: Vec<String> = config.warnings().iter().map(ToString::to_string).collect();
    for reason in &warnings {
        warn!(reason, "a setting has no effect, or clients cannot use it");
    }
    warnings
}
