//! Deployment details that the Helm chart passes to a node.
//!
//! These are environment variables instead of configuration keys, because the chart must also run older images, which reject
//! unknown keys.

use std::time::Duration;

use althing_base::config::Config;

fn variable(name: &str) -> Option<String> {
    std::env::var_os(name).map(|value| value.to_string_lossy().into_owned()).filter(|value| !value.is_empty())
}

/// The name of the machine that runs this node.
pub fn machine() -> Option<String> {
    variable("ALTHING_MACHINE")
}

/// The failure zone of this node: `node.zone`, or else the chart's variable.
pub fn zone(config: &Config) -> Option<String> {
    let configured = config.node.zone.clone().filter(|zone| !zone.is_empty());
    configured.or_else(|| variable("ALTHING_ZONE"))
}

/// The scheme, host and port at which browsers reach the console.
pub fn console_origin() -> Option<String> {
    variable("ALTHING_CONSOLE_ORIGIN").map(|origin| origin.trim_end_matches('/').to_owned())
}

/// How much longer this pod's drain waits while a replica is being filled. `althing drain` reports a malformed value.
pub(crate) fn copy_timeout() -> Option<Duration> {
    variable("ALTHING_DRAIN_COPY_TIMEOUT")?.parse().ok().map(Duration::from_secs)
}

/// The Kubernetes CronJob that backs up this server.
#[derive(Debug, Clone)]
pub struct BackupJob {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its cron expression, in UTC.
    pub schedule: String,
}

impl BackupJob {
    /// `None` if there is no such job.
    pub fn from_environment() -> Option<Self> {
        Some(BackupJob {
            namespace: variable("ALTHING_BACKUP_JOB_NAMESPACE")?,
            name: variable("ALTHING_BACKUP_JOB")?,
            schedule: variable("ALTHING_BACKUP_JOB_SCHEDULE")?,
        })
    }

    /// The shell command that runs the job now.
    pub fn start_command(&self) -> String {
        format!("kubectl -n {} create job backup-$(date +%s) --from=cronjob/{}", self.namespace, self.name)
    }
}
