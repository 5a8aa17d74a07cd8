//! The node's part of `althing check domain`: tests the way to another server and back, and names the cure for each defect.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::own_requests::NoAnswer;
use althing_engine::routing::servers::link::{ConnectFailure, FailureKind};
use althing_net::servers::dial::Targets;
use althing_net::servers::outgoing;
use althing_net::servers::resolve;
use althing_net::servers::resolve::{Host, Source};
use althing_net::servers::trust::PeerChain;
use althing_proto::jid::{DomainPart, DomainRef, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, StanzaCondition};
use althing_proto::stream::server::Pair;
use althing_proto::xml::Element;

/// Timeout for a stream or a ping. It is below the timeout for a request of an operator.
const TIMEOUT: Duration = Duration::from_secs(25);
/// Timeout for the TCP connection to one address.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(5);

/// A part of the check. Each takes one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Part {
    /// The records of the other domain, and a TCP connection to each address.
    Targets,
    /// TLS, the certificate and authentication.
    Stream,
    /// A ping, whose answer needs a stream of the other server.
    WayBack,
    /// The records and certificates of the own domains.
    Own,
}

/// The result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    /// It works.
    Ok,
    /// Something is wrong, but stanzas may pass.
    Warning,
    /// Stanzas do not pass.
    Failed,
}

/// A step of the check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The subject of the test.
    pub step: String,
    /// The result.
    pub verdict: Verdict,
    /// The finding, with the remedy for a defect.
    pub text: String,
}

fn step(name: &str, verdict: Verdict, text: impl Into<String>) -> Step {
    Step { step: name.to_owned(), verdict, text: text.into() }
}

/// Runs a part of the check of `domain`, for the own domain `from` or else the first one with accounts.
pub(super) async fn run(
    node: &Arc<NodeContext>,
    domain: &str,
    from: Option<&str>,
    part: Part,
) -> anyhow::Result<Vec<Step>> {
    let config = Arc::clone(&node.config());
    ensure!(config.federation.enabled, "federation is off: set federation.enabled = true, and restart");

    let first = config.xmpp.domains.iter().find(|domain| {
        !config.auth.anonymous_hosts.contains(domain) && !config.is_excluded_from_federation(domain)
    });
    let from =
        from.or(first.map(String::as_str)).context("each domain is anonymous or has federation=false")?;
    let local = parse(from)?;
    let remote = parse(domain)?;

    ensure!(config.is_own_domain(local.as_str()), "{from} is not a domain of this server");
    ensure!(
        !config.is_excluded_from_federation(local.as_str()),
        "federation is off for {from}: see `althing domain settings`"
    );
    ensure!(
        !config.is_own_domain(remote.as_str()),
        "{domain} is a domain of this server: specify a remote domain"
    );
    ensure!(
        config.federation.permits(remote.as_str()),
        "federation.allow or federation.block excludes {domain}"
    );

    let pair = Pair::new(local, remote);
    Ok(match part {
        Part::Targets => targets(node, pair.remote()).await,
        Part::Stream => stream(node, &pair).await,
        Part::WayBack => vec![way_back(node, &pair).await?],
        Part::Own => {
            let host = pair.local().as_str();
            let names = [Some(host.to_owned()), config.rooms_service(host), config.pubsub_service(host)];
            let names = names.iter().flatten().map(|name| parse(name)).collect::<anyhow::Result<Vec<_>>>()?;
            let mut steps = join_all(names.iter().map(|name| own_records(node, name))).await;
            steps.extend(names.iter().map(|name| own_certificate(node, name)));
            steps
        }
    })
}

fn parse(domain: &str) -> anyhow::Result<DomainPart> {
    Ok(DomainPart::new(domain).with_context(|| format!("\"{domain}\" is not a valid domain"))?.into_owned())
}

fn describe(source: Source, hosts: &[Host]) -> String {
    let names = hosts.iter().map(|host| host.name.as_str()).collect::<Vec<_>>().join(", ");
    match source {
        Source::Configuration => format!("{names}, from federation.hosts"),
        Source::Srv => format!("{names}, from SRV records"),
        Source::Fallback => format!("{names}, without SRV records"),
    }
}

fn with_cure(failure: &ConnectFailure) -> String {
    let cure = match failure.kind {
        FailureKind::Forbidden => "If it is in your own network, add that to federation.private_targets",
        FailureKind::NoService => "Check the spelling, or tell its operator",
        _ => "Check the name servers in /etc/resolv.conf, and those of the domain",
    };
    format!("{failure}. {cure}")
}

async fn targets(node: &NodeContext, domain: &DomainRef) -> Vec<Step> {
    let found = match Box::pin(resolve::find(node, domain)).await {
        Ok(found) => found,
        Err(failure) => return vec![step("DNS", Verdict::Failed, with_cure(&failure))],
    };

    let has_address = found.hosts.iter().any(|host| host.failure.is_none());
    let mut steps = Vec::new();
    steps.extend(has_address.then(|| step("DNS", Verdict::Ok, describe(found.source, &found.hosts))));
    let verdict = if has_address { Verdict::Warning } else { Verdict::Failed };
    let failures = found.hosts.iter().filter_map(|host| host.failure.as_ref());
    steps.extend(failures.map(|failure| step("DNS", verdict, with_cure(failure))));
    steps.dedup();

    let mut single = Vec::new();
    for host in &found.hosts {
        for address in &host.addresses {
            single.push(Host { name: address.to_string(), addresses: vec![*address], ..host.clone() });
        }
    }
    let tried = join_all(single.into_iter().map(|host| target(node, host))).await;
    let is_reached = tried.iter().any(|step| step.verdict == Verdict::Ok);
    steps.extend(tried);

    if has_address && !is_reached {
        let text = "no address accepts a connection: that server is down, or a firewall is blocking it";
        steps.push(step("connection", Verdict::Failed, text));
    }
    steps
}

async fn target(node: &NodeContext, host: Host) -> Step {
    let name = host.name.clone();
    let method = if host.is_direct_tls { "direct TLS" } else { "STARTTLS" };
    match timeout(ADDRESS_TIMEOUT, Targets::of(node, vec![host]).connect_next()).await {
        Ok(Some(Ok(_))) => step("target", Verdict::Ok, format!("{name} ({method}) accepts a connection")),
        Ok(Some(Err(failure))) => step("target", Verdict::Warning, failure.text),
        Ok(None) | Err(_) => step("target", Verdict::Warning, format!("{name} is not responding")),
    }
}

async fn stream(node: &Arc<NodeContext>, pair: &Pair) -> Vec<Step> {
    let Ok(probed) = timeout(TIMEOUT, Box::pin(outgoing::probe(node, pair))).await else {
        let text = format!(
            "not authenticated after {} s: the remote server is not responding, or cannot reach {} for \
             dialback",
            TIMEOUT.as_secs(),
            pair.local().as_str()
        );
        return vec![step("stream", Verdict::Failed, text)];
    };
    let steps = probed.into_iter().filter(|probed| probed.name != "DNS").map(|probed| match probed.result {
        Ok(text) if text.starts_with("not valid") => step(probed.name, Verdict::Warning, text),
        Ok(text) => step(probed.name, Verdict::Ok, text),
        Err(text) if probed.name == "stream" => step(probed.name, Verdict::Failed, text),
        Err(text) => step(probed.name, Verdict::Warning, text),
    });
    steps.collect()
}

async fn way_back(node: &Arc<NodeContext>, pair: &Pair) -> anyhow::Result<Step> {
    let local = pair.local().as_str();
    let remote = pair.remote().as_str();
    let addresses = (Jid::from_parts(None, pair.local(), None), Jid::from_parts(None, pair.remote(), None));
    let (ping, answer) =
        node.requests.begin(addresses, IqType::Get, Element::bare("ping", ns::PING), TIMEOUT)?;
    let began = Instant::now();
    althing_engine::routing::spawn_effects(node, vec![Effect::Route(ping)]);

    let text = match answer.wait().await {
        Ok(_) => None,
        Err(NoAnswer::Error(error)) => match error.error_condition() {
            // XEP-0199 §4.3: the answer of a server that does not know pings.
            Some(StanzaCondition::ServiceUnavailable | StanzaCondition::FeatureNotImplemented) => None,
            other => {
                let condition = other.map_or("an error", |condition| condition.name());
                Some(format!("the ping failed with {condition}: see `althing servers` and the log"))
            }
        },
        Err(NoAnswer::TimedOut) => Some(format!(
            "{remote} did not respond to a ping, so it cannot connect to {local} or is refused here. Check the \
             records below, that the ports of federation.listen and listen_tls are open, and the log"
        )),
    };

    let answered = format!("{remote} responded to a ping in {} ms", began.elapsed().as_millis());
    Ok(text.map_or_else(
        || step("way back", Verdict::Ok, answered),
        |text| step("way back", Verdict::Failed, text),
    ))
}

/// Only warns: the name servers of this node may differ from those of the internet.
async fn own_records(node: &NodeContext, domain: &DomainRef) -> Step {
    let name = domain.as_str();
    let failure = match Box::pin(resolve::find(node, domain)).await {
        Ok(found) => match found.hosts.iter().find_map(|host| host.failure.clone()) {
            None => {
                return step(
                    "own DNS",
                    Verdict::Ok,
                    format!("{name}: {}", describe(found.source, &found.hosts)),
                );
            }
            Some(failure) => failure,
        },
        Err(failure) => failure,
    };
    let cure =
        format!("Remote servers need `_xmpp-server._tcp.{name}. SRV 0 0 5269 HOST.`, with a public HOST");
    step("own DNS", Verdict::Warning, format!("{failure}. {cure}"))
}

fn own_certificate(node: &NodeContext, domain: &DomainRef) -> Step {
    let name = domain.as_str();
    let chain = node.tls().map(|tls| tls.certificates.choose(Some(name)).key.cert.clone());
    match PeerChain(chain.unwrap_or_default()).verify(node, domain) {
        Ok(()) => step("own certificate", Verdict::Ok, format!("valid for {name}")),
        Err(reason) => {
            let text = format!("{name}: {reason}. Many servers refuse that: get one from a public CA");
            step("own certificate", Verdict::Warning, text)
        }
    }
}
