//! The part of `althing check` for PostgreSQL: connections, TLS, rights, a commit, owner and durability.

use althing_proto::host::is_loopback_host;
use althing_services::database::report::{
    DatabaseReport, Failure, Host, MORE_CONNECTIONS, Ownership, Server, Step,
};
use althing_storage::postgres::FORMAT;

use super::finding::{Finding, Verdict, has_failure};

/// A change takes two or three round trips. Above this time, in microseconds, users notice them.
const SLOW_ROUND_TRIP_US: u64 = 20_000;

/// PURE: judges the report of a database test.
pub fn database_findings(report: &DatabaseReport) -> Vec<Finding> {
    let servers = report.hosts.iter().filter_map(|host| host.answer.as_ref().ok());
    let answers = servers.clone().count();
    let primaries = servers.filter(|server| server.is_primary).count();

    let mut findings = Vec::new();
    for Host { address, answer } in &report.hosts {
        match answer {
            Ok(server) => {
                findings.extend([role(address, server), tls(address, server)]);
                if server.is_primary {
                    findings.extend(connections(server, report.wanted_connections));
                    findings.push(tables(server));
                    findings.extend(server.trial.as_ref().map(commit));
                    findings.extend(owner(server.ownership).into_iter().chain(durability(server)));
                }
            }
            Err(failure) => {
                let mut finding = unreached(address, failure);
                if primaries > 0 {
                    // It is needed only after a failover.
                    finding.soften();
                }
                findings.push(finding);
            }
        }
    }

    if primaries == 0 && answers > 0 {
        let cure = "Promote a standby, or add the primary to storage.url. A primary is read-only with default_transaction_read_only = on, \
                    which managed databases set when their disk is full.";
        findings.push(Verdict::Failed.of("primary", "no host accepts writes").with_cure(cure));
    } else if primaries > 1 {
        let cure = "Unless these are names of one distributed database, stop the former primary: nodes can write to either.";
        findings.push(Verdict::Warning.of("primary", "several hosts accept writes").with_cure(cure));
    }
    if !has_failure(&findings) {
        findings.extend(report.problem.iter().map(|problem| Verdict::Failed.of("node", problem.clone())));
    }

    findings
}

fn unreached(address: &str, failure: &Failure) -> Finding {
    let (step, cure) = match failure.step {
        Step::Connection => {
            ("connection", "Start PostgreSQL there. Check storage.url, its listen_addresses, and firewalls.")
        }
        Step::Tls => (
            "TLS",
            "The server needs ssl = on, and a valid certificate for this host. Name its CA in storage.ca, or \
             the certificate itself if it is self-signed.",
        ),
        Step::Login => ("login", "Check the user in storage.url, storage.password_file, and pg_hba.conf."),
        Step::Database => {
            ("database", "The user has to own the database in storage.url: createdb --owner USER NAME")
        }
    };
    let text = match failure.text.contains(address) {
        true => failure.text.clone(),
        false => format!("{address}: {}", failure.text),
    };
    Verdict::Failed.of(step, text).with_cure(failure.cure.as_deref().unwrap_or(cure))
}

fn connections(primary: &Server, wanted: usize) -> Option<Finding> {
    const STEP: &str = "connections";
    if primary.is_pooled {
        return Some(Verdict::Ok.of(STEP, "through a pooler"));
    }
    let available = primary.available_connections?;
    let text = format!("{available} for all nodes; each needs 2, and uses up to {wanted}");
    Some(match available as usize {
        ..2 => Verdict::Failed.of(STEP, text).with_cure(MORE_CONNECTIONS),
        // A backup needs one more.
        count if count <= wanted => Verdict::Warning.of(STEP, text).with_cure(MORE_CONNECTIONS),
        _ => Verdict::Ok.of(STEP, text),
    })
}

fn commit(trial: &Result<(), Failure>) -> Finding {
    match trial {
        Ok(()) => Verdict::Ok.of("commit", ""),
        Err(failure) => Verdict::Failed.of("commit", failure.text.clone()).with_cure(
            failure.cure.as_deref().unwrap_or("Nothing can be stored. See the database or pooler log."),
        ),
    }
}

fn role(address: &str, server: &Server) -> Finding {
    let step = if server.is_primary { "primary" } else { "standby" };
    let tenths = server.round_trip_us.div_ceil(100);
    let text =
        format!("{address}, PostgreSQL {}, responds in {}.{} ms", server.version, tenths / 10, tenths % 10);
    match server.round_trip_us > SLOW_ROUND_TRIP_US {
        true => Verdict::Warning
            .of(step, text)
            .with_cure("Run the nodes close to the database, or give it more capacity."),
        false => Verdict::Ok.of(step, text),
    }
}

fn tls(address: &str, server: &Server) -> Finding {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    if server.is_encrypted {
        Verdict::Ok.of("TLS", "")
    } else if is_loopback_host(host) || host.starts_with('/') {
        Verdict::Off.of("TLS", "the database is on the same machine as the node")
    } else {
        Verdict::Warning
            .of("TLS", "messages and password hashes cross the network without encryption")
            .with_cure(
                "Set ssl = on in PostgreSQL, and name the CA that issued its certificate in storage.ca.",
            )
    }
}

fn tables(server: &Server) -> Finding {
    const CURE: &str = "Make the user in storage.url the owner: ALTER DATABASE NAME OWNER TO USER";
    match (server.format, server.can_create_tables) {
        (Some(format), _) if format > FORMAT => Verdict::Failed
            .of("tables", format!("they have format {format}, and this release reads up to {FORMAT}"))
            .with_cure("Start the release that wrote them."),
        (Some(_), true) => Verdict::Ok.of("tables", ""),
        (None, true) => Verdict::Ok.of("tables", "there are none yet, and the user may create them"),
        (Some(_), false) => Verdict::Warning
            .of("tables", "the user may not create tables, which an upgrade may require")
            .with_cure(CURE),
        (None, false) => {
            Verdict::Failed.of("tables", "there are none, and the user may not create them").with_cure(CURE)
        }
    }
}

fn owner(ownership: Ownership) -> Option<Finding> {
    match ownership.obstacle() {
        Some((what, cure)) => Some(Verdict::Failed.of("owner", what).with_cure(format!("{cure}."))),
        None => (ownership == Ownership::Own).then(|| Verdict::Ok.of("owner", "this server")),
    }
}

fn durability(primary: &Server) -> Vec<Finding> {
    const STEP: &str = "durability";
    match primary.standbys {
        _ if !primary.warnings.is_empty() => {
            primary.warnings.iter().map(|warning| Verdict::Warning.of(STEP, warning.clone())).collect()
        }
        None => {
            vec![Verdict::Warning.of(STEP, "the database does not report whether commits survive a crash")]
        }
        Some(0) => {
            vec![Verdict::Ok.of(STEP, "commits survive a crash; no failover to a standby is expected")]
        }
        Some(_) => {
            vec![Verdict::Ok.of(STEP, "commits survive a crash, and a failover to a synchronous standby")]
        }
    }
}
