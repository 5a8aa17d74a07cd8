//! Adds the Helm chart's values to the advice of a node in a pod, whose configuration and files the operator cannot edit.

use althing_services::conditions::{Condition, Topic};
use althing_services::deployment::BackupJob;

use super::zones;

/// The configuration keys that advice names. The chart takes them below `config`.
const KEYS: &[&str] = &[
    "archive.retention_days",
    "contact.abuse",
    "health.database_gib",
    "health.notify_url",
    "limits.connections",
    "moderation.block_lists",
    "rooms.service",
    "upload.expiry_days",
    "xmpp.admins",
    "xmpp.hosts",
];

/// Extends each fix that needs other steps with the chart. The rest of its text stays, for pods from other manifests.
pub(super) fn extend_advice(conditions: &mut [Condition]) {
    if std::env::var_os("KUBERNETES_SERVICE_HOST").is_none() {
        return;
    }
    let has_backup_job = BackupJob::from_environment().is_some();
    for condition in conditions {
        let values = values_for(condition, has_backup_job);
        if !values.is_empty() {
            let values = values.join(" or ");
            condition.fix =
                format!("{} With the Helm chart, run `helm upgrade` to set {values}.", condition.fix);
        }
    }
}

/// PURE: the values that can fix the condition.
fn values_for(condition: &Condition, has_backup_job: bool) -> Vec<String> {
    let mentions = |text: &str| condition.fix.contains(text);
    let own = if condition.is(Topic::Backup) {
        match condition.subject.as_deref() {
            Some("location") => Some("backup.enabled=true and backup.bucket"),
            // The server makes the backups itself.
            _ if mentions("`althing backup`") => None,
            _ => (!has_backup_job).then_some("backup.enabled=true"),
        }
    } else if mentions("[tls]") {
        Some("tls.existingSecret or tls.certManager.issuer")
    } else if condition.is(Topic::NodeCertificate) || mentions("[cluster]") {
        Some("clusterCA.existingSecret")
    } else if mentions("ALTHING_DRAIN_COPY_TIMEOUT") {
        Some("copyTimeoutSeconds")
    } else if condition.is(Topic::Replicas) && condition.subject.as_deref() == Some(zones::SUBJECT) {
        Some("topologySpreadConstraints")
    } else if condition.is(Topic::Replicas) && condition.subject.is_some() && condition.node.is_none() {
        Some("antiAffinity=required")
    } else if condition.is(Topic::Disk) && condition.node.is_some() {
        Some("persistence.size (see \"Expand volumes\" in k8s/README.md first)")
    } else {
        None
    };

    let keys = KEYS.iter().filter(|key| mentions(key)).map(|key| format!("config.{key}"));
    let mut values = Vec::from_iter(own.map(str::to_owned).into_iter().chain(keys));
    if values.is_empty() && (mentions("`althing reload`") || mentions("the configuration")) {
        values.push("the key in `config`".to_owned());
    }
    values
}
