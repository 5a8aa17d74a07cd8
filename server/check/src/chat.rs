//! Tests a login and a message at any address, such as a load balancer, with the settings of a configuration file.

use std::net::IpAddr;
use std::sync::Arc;

use anyhow::{Context, ensure};
use futures_util::future::LocalBoxFuture;
use tokio_rustls::TlsConnector;

use althing_base::config::Config;
use althing_base::runtime::clock;
use althing_base::tls::certificate::{parse, read_chain, uncovered, validity};
use althing_base::tls::trust::Trust;
use althing_proto::ns;
use althing_services::acme::report::CertificatesReport;

use super::client::{Client, Target, limited};
use super::finding::{Finding, Verdict};
use super::login::{Account, exchange};
use super::port::reachable;
use super::setup::has_own_passwords;

/// A chat test. All its attempts use the same account.
pub struct Chat<'a> {
    /// The temporary account, on the first domain with local accounts.
    pub account: Account,
    config: &'a Config,
    tls: Option<TlsConnector>,
}

impl<'a> Chat<'a> {
    /// Fails for mistakes in the configuration, which no later attempt would mend.
    pub fn new(config: &'a Config) -> anyhow::Result<Self> {
        let is_local = |domain: &&String| {
            !config.auth.anonymous_hosts.contains(domain) && has_own_passwords(config, domain)
        };
        let none = "xmpp.domains has no domain with local accounts; for a domain in [sources], run `althing check \
             login USER`";
        let domain = config.xmpp.domains.iter().find(is_local).context(none)?;
        Ok(Chat { account: Account::random(domain)?, config, tls: connector(config, domain)? })
    }

    /// Accepts only the reported certificate: with ACME, only the node knows it. Fails if clients would refuse it.
    pub fn trust(&mut self, report: CertificatesReport) -> anyhow::Result<()> {
        let domain = &self.account.domain;
        let name = althing_base::tls::a_label(domain);
        let served = report.names.into_iter().find(|served| served.name == name && served.valid);
        let missing = || format!("{domain} has no valid certificate: `althing cert status` says why");
        let hash = served.and_then(|served| served.sha256).with_context(missing)?;
        self.tls = Some(Arc::new(Trust::Reported(hash).into_client()?.with_no_client_auth()).into());
        Ok(())
    }

    /// Sends a message from one session to another, and reports each step that passes. The default address is the first
    /// client port, on `host` or on this machine. Behind a load balancer, the sessions may be on different nodes.
    pub fn attempt(
        &'a self,
        address: Option<String>,
        host: Option<IpAddr>,
        report: &'a mut dyn FnMut(Finding) -> anyhow::Result<()>,
    ) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            let listen = &self.config.listen;
            let Account { user, domain, password, .. } = &self.account;
            let first = listen.c2s.iter().chain(&listen.c2s_tls).next();
            let address = address.or(first.map(|bound| reachable(bound, host).to_string()));
            let address = address.context("[listen] has no port for clients: use --connect")?;
            let is_direct_tls =
                listen.c2s_tls.iter().any(|tls| address.ends_with(&format!(":{}", tls.port())));
            let security = match (&self.tls, is_direct_tls) {
                (None, _) => "without TLS",
                (Some(_), true) => "with direct TLS",
                (Some(_), false) => "with STARTTLS",
            };
            let domain = domain.clone();
            let tls = self.tls.clone();
            let target = Target { address, domain, content: ns::CLIENT, tls, is_direct_tls };

            let mut open_session = async || {
                let connected = limited(Client::connect(&target, listen)).await;
                let mut client =
                    connected.with_context(|| format!("clients cannot connect to {}", target.address))?;
                report(Verdict::Ok.of("connect", format!("{} {security}", target.address)))?;
                let jid = limited(client.log_in(user, password)).await.context("the login failed")?;
                report(Verdict::Ok.of("login", "accepted"))?;
                anyhow::Ok((client, jid))
            };

            let (sender, _) = open_session().await?;
            let (receiver, to) = open_session().await?;
            let time = Box::pin(exchange(sender, receiver, &to)).await?;
            report(Verdict::Ok.of("message", format!("arrived after {} ms", time.as_millis())))
        })
    }
}

/// A connector that accepts only `tls.certificate`, if that is set. Fails if clients would refuse its dates or names.
fn connector(config: &Config, domain: &str) -> anyhow::Result<Option<TlsConnector>> {
    if config.acme.enabled {
        return Ok(None);
    }
    let Some(path) = &config.tls.certificate else { return Ok(None) };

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
    ensure!(missing.is_empty(), uncovered_text(&missing));

    Ok(Some(Arc::new(Trust::Configured(leaf.clone()).into_client()?.with_no_client_auth()).into()))
}

/// The text about domains that the certificate does not cover.
pub fn uncovered_text(domains: &[String]) -> String {
    format!(
        "tls.certificate does not cover {}: clients there will refuse it; get one that covers all of \
         xmpp.domains",
        domains.join(", ")
    )
}
