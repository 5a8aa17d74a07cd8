//! Compares the point of a full restore with the later ones, so that it undoes no later refusal (promise 15), and describes the result.

use std::path::Path;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use clap::Args;
use serde::Serialize;

use althing_admin::telemetry::Printable;
use althing_modules::rooms::compare_for_restore;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_services::backup::encryption::Keys;
use althing_services::backup::repository::{LaterState, Point};
use althing_storage::refusals::{AccessChoices, AccessComparison, Amendments, RefusalKind, Refusals};

use crate::cli::backup::{Progress, share};
use crate::cli::local_time::LocalZone;

/// The number of entries of each list that the text names.
const MAX_NAMES: usize = 50;

const UNKNOWN_REFUSALS: &str = "repeat any later password changes, revocations, removals, bans and erasures";

/// The options that decide what becomes of the refusals after the restored point.
#[derive(Debug, Clone, Copy, Default, PartialEq, Args)]
pub(in crate::cli) struct AccessArgs {
    /// Also restore the access of that time: undo later password changes, revocations, blocks, removals and bans
    #[arg(long)]
    old_access: bool,
    /// After a break-in: leave the accounts whose password has changed since that time without any password
    #[arg(long)]
    void_passwords: bool,
    /// Restore users even if they were erased after the backup
    #[arg(long)]
    pub(in crate::cli) undo_erasure: bool,
}

/// The comparison of a backup with the later points.
#[derive(Default)]
pub(super) struct Comparison {
    args: AccessArgs,
    stage: Stage,
    /// Why the newest point is not among those that were read.
    problem: Option<anyhow::Error>,
}

#[derive(Default)]
enum Stage {
    /// No later point is known.
    #[default]
    Unavailable,
    Running {
        later: Timestamp,
        comparison: Box<AccessComparison>,
    },
    Finished {
        later: Timestamp,
        amendments: Amendments,
    },
}

/// The result of a comparison in the output with `--json`.
#[derive(Serialize)]
pub(super) struct ComparisonJson<'a> {
    kept_refusals: &'a Refusals,
    undone_refusals: &'a Refusals,
    voided_passwords: Vec<&'a str>,
    reopened_accounts: ReopenedAccounts<'a>,
}

/// The accounts that were closed at the later point, and that come back.
#[derive(Serialize)]
struct ReopenedAccounts<'a> {
    disabled: Vec<&'a str>,
    deleted: Vec<&'a str>,
    erased: Vec<&'a str>,
}

impl Comparison {
    /// The comparison of a backup that nothing follows.
    pub(super) fn without_later_point(args: AccessArgs) -> anyhow::Result<Self> {
        Self::of(LaterState::default(), args)
    }

    /// Reads the points after `point`. Large changes are sorted in `scratch`.
    pub(super) fn begin(
        point: &Point,
        keys: &Keys,
        scratch: &Path,
        args: AccessArgs,
    ) -> anyhow::Result<Self> {
        let mut progress = Progress::default();
        let mut report =
            |done, all| progress.report(|| format!("reading the later points: {}", share(done, all)));
        Self::of(point.read_later_state(keys, scratch, &mut report)?, args)
    }

    fn of(LaterState { time, rows, problem }: LaterState, args: AccessArgs) -> anyhow::Result<Self> {
        let Some(later) = time else {
            ensure!(
                !args.void_passwords,
                "--void-passwords needs a later point of continuous backups to find the changed passwords, and {}",
                problem.map_or_else(
                    || "there is none".to_owned(),
                    |error| format!("none can be read: {error:#}")
                )
            );
            return Ok(Comparison { args, stage: Stage::Unavailable, problem });
        };

        let comparison = Box::new(AccessComparison::new(rows, later));
        Ok(Comparison { args, stage: Stage::Running { later, comparison }, problem })
    }

    /// Compares the next rows of the backup.
    pub(super) fn add_rows(&mut self, rows: &Bytes) -> anyhow::Result<()> {
        if let Stage::Running { comparison, .. } = &mut self.stage {
            comparison.add_rows(rows)?;
        }
        Ok(())
    }

    /// Decides what the restore amends, after the last rows of the backup.
    pub(super) fn finish(self) -> anyhow::Result<Self> {
        let Comparison { args, stage, problem } = self;
        let Stage::Running { later, comparison } = stage else {
            return Ok(Comparison { args, stage, problem });
        };

        let choices = AccessChoices {
            restores_old_access: args.old_access,
            voids_passwords: args.void_passwords,
            undoes_erasures: args.undo_erasure,
        };
        let compared = comparison.finish(choices, compare_for_restore).context("it cannot be compared");
        match compared {
            Ok(amendments) => Ok(Comparison { args, stage: Stage::Finished { later, amendments }, problem }),
            Err(error) => Self::of(LaterState { problem: Some(error), ..LaterState::default() }, args),
        }
    }

    /// Whether the repository has a later point, readable or not.
    pub(super) fn has_later_point(&self) -> bool {
        self.problem.is_some() || !matches!(self.stage, Stage::Unavailable)
    }

    pub(super) fn amendments(&self) -> Option<&Amendments> {
        match &self.stage {
            Stage::Finished { amendments, .. } => Some(amendments),
            Stage::Unavailable | Stage::Running { .. } => None,
        }
    }

    pub(super) fn to_json(&self) -> Option<ComparisonJson<'_>> {
        let Amendments { kept, undone, voided_passwords, deleted, .. } = self.amendments()?;
        Some(ComparisonJson {
            kept_refusals: kept,
            undone_refusals: undone,
            voided_passwords: voided_passwords.iter().map(address).collect(),
            reopened_accounts: ReopenedAccounts {
                disabled: undone.of(RefusalKind::Holds).collect(),
                deleted: deleted.iter().map(address).collect(),
                erased: undone.of(RefusalKind::Erasures).collect(),
            },
        })
    }

    /// The lines for the operator.
    pub(super) fn describe(&self) -> Vec<String> {
        let Stage::Finished { later, amendments } = &self.stage else {
            return vec![match &self.problem {
                Some(error) => {
                    format!("warning: the newest point cannot be read, so {UNKNOWN_REFUSALS}: {error:#}")
                }
                None => format!("warning: no later point is known, so {UNKNOWN_REFUSALS}"),
            }];
        };

        let later = LocalZone::load().format(*later);
        let mut lines = describe_amendments(&later, amendments);
        if let Some(error) = &self.problem {
            lines.push(format!("warning: the newest point cannot be read, so {UNKNOWN_REFUSALS}: {error:#}"));
        }
        lines
    }
}

fn address(user: &BareJid) -> &str {
    user.as_str()
}

fn describe_amendments(later: &str, amendments: &Amendments) -> Vec<String> {
    let Amendments { kept, undone, voided_passwords, deleted, .. } = amendments;
    let mut lines = Vec::new();
    if !kept.0.is_empty() {
        lines.push(format!("these refusals up to {later} stay in force:"));
        lines.extend(describe_refusals(kept));
        if kept.0.keys().any(|kind| *kind != RefusalKind::Erasures) {
            lines.push("  If they were the mistake, add --old-access.".to_owned());
        }
        if kept.0.contains_key(&RefusalKind::Passwords) {
            lines.push("  If an intruder may have set the passwords, add --void-passwords.".to_owned());
        }
    }
    if !undone.0.is_empty() {
        lines.push(format!("warning: this restore undoes these refusals up to {later}:"));
        lines.extend(describe_refusals(undone));
    }
    if !voided_passwords.is_empty() {
        lines.push(format!("these accounts have changed their password by {later}, and get none:"));
        lines.extend(list(
            "accounts for `althing user passwd` or a reset link",
            voided_passwords.iter().map(address),
        ));
    }
    if !deleted.is_empty() {
        lines.push(format!("warning: this restore brings back accounts that were deleted by {later}:"));
        lines.extend(list("accounts with their old passwords and memberships", deleted.iter().map(address)));
    }

    if lines.is_empty() {
        lines.push(format!("no access was revoked, and no account was deleted, up to {later}"));
    }
    lines
}

fn describe_refusals(refusals: &Refusals) -> Vec<String> {
    refusals.0.iter().flat_map(|(kind, names)| list(label(*kind), names.iter().map(String::as_str))).collect()
}

fn label(kind: RefusalKind) -> &'static str {
    match kind {
        RefusalKind::Passwords => "changed passwords",
        RefusalKind::Holds => "disabled or suspended accounts",
        RefusalKind::Reassignments => "accounts that were given to another person",
        RefusalKind::Devices => "accounts with revoked device passwords or push registrations",
        RefusalKind::Blocks => "users who have blocked somebody",
        RefusalKind::Contacts => "users who have cancelled a contact's subscription",
        RefusalKind::ApiKeys => "revoked API keys",
        RefusalKind::Invitations => "revoked or used invitations",
        RefusalKind::RoomRemovals => "removed or demoted room members",
        RefusalKind::RoomBans => "bans in rooms",
        RefusalKind::RoomMutes => "mutes in rooms",
        RefusalKind::RoomOptions => "rooms with a new password or stricter options",
        RefusalKind::GroupRemovals => "removed group members",
        RefusalKind::Nodes => "pubsub nodes that admit fewer users",
        RefusalKind::Domains => "domains that were isolated or have lost an administrator",
        RefusalKind::NetworkBans => "banned IP addresses",
        RefusalKind::ServerBlocks => "blocked servers",
        RefusalKind::Erasures => "erased users",
    }
}

fn list<'a>(label: &str, names: impl ExactSizeIterator<Item = &'a str>) -> Vec<String> {
    let count = names.len();
    let mut lines = vec![format!("  {label}: {count}")];
    lines.extend(names.take(MAX_NAMES).map(|name| format!("    {}", Printable(name))));
    if count > MAX_NAMES {
        lines.push(format!("    and {} more, which `althing restore --json` lists", count - MAX_NAMES));
    }
    lines
}
