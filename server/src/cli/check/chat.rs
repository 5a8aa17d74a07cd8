//! `althing check chat`: tests with a temporary account whether users can log in and exchange messages.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use clap::Args;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

use althing_admin::control::AdminClient;
use althing_admin::control::protocol::{Answer, Request};
use althing_admin::control::remote::RemoteServer;
use althing_base::config::{Config, Listen};
use althing_base::runtime::clock;
use althing_base::tls::certificate::{parse, read_chain, uncovered, validity};
use althing_base::tls::trust::Trust;
use althing_modules::upload::CHECK_USER_PREFIX;
use althing_proto::ns;
use althing_proto::sasl::Secret;

use super::client::{Client, Target};
use crate::cli::backup::{note, number};
use crate::cli::console::print_line;
use crate::cli::signals::{EndSignals, end_at_second_interrupt};
use crate::cli::{NodeOptions, OTHER_ANSWER, host_and_port};

/// Timeout for each step of a client.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How long the deletion of the account is tried. Kubernetes kills a pod 30 s after SIGTERM.
const DELETION_RETRY_PERIOD: Duration = Duration::from_secs(20);

/// Arguments of `althing check chat`.
#[derive(Debug, Args)]
pub(super) struct ChatArgs {
    /// Address to connect to; defaults to the node's client port. Uses direct TLS for a port in listen.c2s_tls, otherwise
    /// STARTTLS
    #[arg(long, value_name = "HOST:PORT", value_parser = host_and_port)]
    connect: Option<String>,
    /// Keep retrying for this long, for example while a new cluster starts
    #[arg(long, value_name = "SECONDS", default_value_t = 120)]
    timeout: u64,
    #[command(flatten)]
    node_options: NodeOptions,
}

/// One run of the command. All its attempts use the same account.
struct Check<'a> {
    args: &'a ChatArgs,
    config: Config,
    remote: Option<RemoteServer>,
    tls: Option<TlsConnector>,
    domain: String,
    user: String,
    password: Secret,
    /// Set before the request for the account, whose result may stay unknown.
    may_have_account: bool,
    /// The lines that were printed. Later attempts do not repeat them.
    shown: Vec<String>,
}

pub(super) async fn check_chat(args: &ChatArgs) -> anyhow::Result<()> {
    let mut check = Check::new(args)?;
    let mut signals = EndSignals::catch()?;
    end_at_second_interrupt()?;
    let outcome = Box::pin(check.repeat(&mut signals)).await.context("the chat check failed");
    let deleted = Box::pin(check.delete_account()).await;
    if let (Err(_), Err(error)) = (&outcome, &deleted) {
        note(format_args!("{error:#}"));
    }
    outcome.and(deleted)?;
    Ok(print_line("users can log in and chat")?)
}

impl<'a> Check<'a> {
    /// Fails for mistakes in the configuration, which no later attempt would mend.
    fn new(args: &'a ChatArgs) -> anyhow::Result<Self> {
        let config = Config::load_for_command(&args.node_options.config.path)?;
        let is_local =
            |domain: &&String| !config.auth.anonymous_hosts.contains(domain) && !config.sources.has(domain);
        let none = "xmpp.domains has no domain with local accounts; for a domain in [sources], run `althing check \
             login USER`";
        let domain = config.xmpp.domains.iter().find(is_local).context(none)?.clone();
        Ok(Check {
            args,
            remote: args
                .node_options
                .server
                .name()
                .map(|name| RemoteServer::new(name, &config))
                .transpose()?,
            tls: connector(&config, &domain)?,
            config,
            domain,
            user: temporary_user()?,
            password: Secret::new(random_text()?),
            may_have_account: false,
            shown: Vec::new(),
        })
    }

    fn jid(&self) -> String {
        format!("{}@{}", self.user, self.domain)
    }

    fn show(&mut self, step: &str, text: &str) -> anyhow::Result<()> {
        let line = format!("{step:<9}{text}");
        if !self.shown.contains(&line) {
            print_line(&line)?;
            self.shown.push(line);
        }
        Ok(())
    }

    /// Makes attempts until one succeeds, the time is over, or a signal arrives.
    async fn repeat(&mut self, signals: &mut EndSignals) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            // A signal does not cancel this step: the deletion could overtake the request for the account.
            let prepared = self.create_account().await;
            let outcome = tokio::select! {
                biased;
                signal = signals.next() => bail!("stopped by {signal}"),
                outcome = async { self.chat(prepared?).await } => outcome,
            };
            match outcome {
                Err(error) if began.elapsed().as_secs() < self.args.timeout => {
                    self.show("waiting", &format!("{error:#}"))?;
                    sleep(RETRY_DELAY).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Connects to a node. Returns its address too, unless it runs on this machine.
    async fn node(&self) -> anyhow::Result<(AdminClient, Option<IpAddr>)> {
        match &self.remote {
            Some(remote) => remote.connect().await.map(|node| (node.client, Some(node.address.ip()))),
            None => Ok((self.args.node_options.connect().await?, None)),
        }
    }

    /// Creates the account unless an earlier attempt has. Returns the address of the node, as [`Check::node`] does.
    async fn create_account(&mut self) -> anyhow::Result<Option<IpAddr>> {
        let (mut node, host) = self.node().await?;
        let Answer::ClusterStatus(status) = node.ask(&Request::ClusterStatus).await? else {
            bail!(OTHER_ANSWER)
        };
        let reason = status.waiting_for.as_deref().unwrap_or("a leader");
        ensure!(status.settled(), "{} is not serving clients: it is waiting for {reason}", status.node.name);
        self.show("node", &format!("{} serves", status.node.name))?;
        if self.config.acme.enabled {
            self.tls = Some(reported_connector(&mut node, &self.domain).await?);
        }
        self.may_have_account = true;
        let request = Request::UserAdd { jid: self.jid(), password: Secret::new(self.password.expose()) };
        node.ask(&request).await.context("the account cannot be created")?;
        self.show("account", &format!("{} created", self.jid()))?;
        Ok(host)
    }

    /// Sends a message from one session to another. Behind a load balancer, they may be on different nodes.
    async fn chat(&mut self, host: Option<IpAddr>) -> anyhow::Result<()> {
        let listen = &self.config.listen;
        let address = match &self.args.connect {
            Some(address) => address.clone(),
            None => client_address(listen, host)
                .context("[listen] has no port for clients: use --connect")?
                .to_string(),
        };
        let is_direct_tls = is_direct_tls(listen, &address);
        let target = Target {
            address,
            domain: self.domain.clone(),
            content: ns::CLIENT,
            tls: self.tls.clone(),
            is_direct_tls,
        };
        let (mut sender, _) = self.open_session(&target).await?;
        let (mut receiver, to) = self.open_session(&target).await?;
        let time = Box::pin(exchange(&mut sender, &mut receiver, &to)).await?;
        self.show("message", &format!("arrived after {} ms", time.as_millis()))?;
        // The deletion of the account ends the sessions anyway.
        let _closed = tokio::join!(limited(sender.close()), limited(receiver.close()));
        Ok(())
    }

    /// Returns a client that has logged in, and its full JID.
    async fn open_session(&mut self, target: &Target) -> anyhow::Result<(Client, String)> {
        let connected = limited(Client::connect(target, &self.config.listen)).await;
        let mut client =
            connected.with_context(|| format!("clients cannot connect to {}", target.address))?;
        let security = match (&target.tls, target.is_direct_tls) {
            (None, _) => "without TLS",
            (Some(_), true) => "with direct TLS",
            (Some(_), false) => "with STARTTLS",
        };
        self.show("connect", &format!("{} {security}", target.address))?;
        let jid = limited(client.log_in(&self.user, &self.password)).await.context("the login failed")?;
        self.show("login", "accepted")?;
        Ok((client, jid))
    }

    async fn delete_account(&mut self) -> anyhow::Result<()> {
        let (jid, began) = (self.jid(), Instant::now());
        while self.may_have_account {
            let request = Request::UserDelete { jid: jid.clone() };
            match async { self.node().await?.0.ask(&request).await }.await {
                Ok(_) => {
                    self.may_have_account = false;
                    self.show("account", &format!("{jid} deleted"))?;
                }
                Err(_) if began.elapsed() < DELETION_RETRY_PERIOD => sleep(RETRY_DELAY).await,
                Err(error) => {
                    return Err(error
                        .context(format!("the account may still exist: run `althing user delete {jid}`")));
                }
            }
        }
        Ok(())
    }
}

/// Sends a message to `receiver`, whose full JID is `to`. Returns the time until it has arrived.
pub(super) async fn exchange(
    sender: &mut Client,
    receiver: &mut Client,
    to: &str,
) -> anyhow::Result<Duration> {
    let (body, began) = (random_text()?, Instant::now());
    let exchange = async {
        sender.send_message(to, &body).await?;
        tokio::select! {
            arrived = receiver.receive_message(&body) => arrived,
            // The sender gets the error if the server refuses the message.
            Err(error) = sender.receive_message(&body) => Err(error),
        }
    };
    limited(exchange).await.context("the message did not arrive")?;
    Ok(began.elapsed())
}

/// A random name for a temporary account.
pub(super) fn temporary_user() -> anyhow::Result<String> {
    Ok(format!("{CHECK_USER_PREFIX}{:016x}", number()?))
}

/// Runs a step of a client, with a timeout.
pub(super) async fn limited<T>(step: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let late = |_| Err(anyhow!("no response in {} s", STEP_TIMEOUT.as_secs()));
    timeout(STEP_TIMEOUT, step).await.unwrap_or_else(late)
}

/// 128 random bits as hexadecimal digits.
pub(super) fn random_text() -> anyhow::Result<String> {
    Ok(format!("{:016x}{:016x}", number()?, number()?))
}

/// A connector that accepts only `tls.certificate`, if that is set. Fails if clients would refuse its dates or names.
fn connector(config: &Config, domain: &str) -> anyhow::Result<Option<TlsConnector>> {
    let Some(path) = config.tls.certificate.as_ref().filter(|_| !config.acme.enabled) else {
        return Ok(None);
    };
    let leaf = read_chain(path)
        .context("tls.certificate")?
        .into_iter()
        .next()
        .context("tls.certificate is empty")?;
    let parsed = parse(&leaf)?;
    let (from, until) = validity(&parsed);
    ensure!(
        (from..=until).contains(&clock::now()),
        "tls.certificate is only valid from {} to {}: clients will refuse it",
        from.to_xep0082(),
        until.to_xep0082()
    );
    let missing = uncovered(&parsed, &[domain.to_owned()]);
    ensure!(missing.is_empty(), crate::cli::reload::uncovered_text(&missing));
    Ok(Some(Arc::new(Trust::Configured(leaf.clone()).into_client()?.with_no_client_auth()).into()))
}

/// With ACME, only the node knows its certificate. Fails if clients would refuse it.
async fn reported_connector(node: &mut AdminClient, domain: &str) -> anyhow::Result<TlsConnector> {
    let Answer::Certificates(report) = node.ask(&Request::Certificates).await? else { bail!(OTHER_ANSWER) };
    let name = althing_base::tls::a_label(domain);
    let served = report.names.into_iter().find(|served| served.name == name && served.valid);
    let missing = || format!("{domain} has no valid certificate: `althing cert status` says why");
    let hash = served.and_then(|served| served.sha256).with_context(missing)?;
    Ok(Arc::new(Trust::Reported(hash).into_client()?.with_no_client_auth()).into())
}

/// PURE: the first port for clients, on `host` or on this machine.
fn client_address(listen: &Listen, host: Option<IpAddr>) -> Option<SocketAddr> {
    let first = listen.c2s.iter().chain(&listen.c2s_tls).next()?;
    let local = if first.ip().is_unspecified() { Ipv4Addr::LOCALHOST.into() } else { first.ip() };
    Some(SocketAddr::new(host.unwrap_or(local), first.port()))
}

/// PURE: whether the port of `address` is one of `listen.c2s_tls`.
fn is_direct_tls(listen: &Listen, address: &str) -> bool {
    listen.c2s_tls.iter().any(|direct| address.ends_with(&format!(":{}", direct.port())))
}
