//! Tests with a temporary account whether the users of a domain can log in and exchange messages.

use std::time::{Duration, Instant};

use anyhow::Context as _;

use althing_base::runtime::random::{random_bytes, random_text};
use althing_base::tls::trust::Trust;
use althing_proto::sasl::Secret;
use althing_upload::CHECK_USER_PREFIX;

use super::checklist::Checklist;
use super::client::{Client, limited};
use super::finding::{Finding, Verdict};
use super::port::{Port, Protocol, reason, verdict_of};
use super::setup::DomainSetup;

/// An account that exists while a check runs.
pub struct Account {
    pub(super) user: String,
    pub(super) domain: String,
    /// Its password.
    pub password: Secret,
    /// Why the node has not confirmed the account. It may exist nevertheless.
    pub problem: Option<String>,
}

impl Account {
    /// Chooses a random name and password. The caller creates the account.
    pub fn random(domain: &str) -> anyhow::Result<Account> {
        let user = format!("{CHECK_USER_PREFIX}{:016x}", u64::from_be_bytes(random_bytes()?));
        Ok(Account { user, domain: domain.to_owned(), password: Secret::new(random_text()?), problem: None })
    }

    /// `user@domain`.
    pub fn jid(&self) -> String {
        format!("{}@{}", self.user, self.domain)
    }

    /// The advice after a failed deletion.
    pub fn leftover_text(&self) -> String {
        format!("the account may still exist: run `althing user delete {}`", self.jid())
    }
}

/// A client that has logged in.
pub(super) struct Session {
    pub(super) client: Client,
    /// Its full JID.
    jid: String,
    port: Port,
}

/// Logs in at the first client port of the node. Only the node's own certificate is accepted.
pub(super) async fn open_session(checklist: &Checklist, domain: &DomainSetup) -> Result<Session, Finding> {
    const STEP: &str = "message";
    if domain.has_source {
        let text =
            "the accounts come from [sources], so there is no temporary one; run `althing check login USER`";
        return Err(Verdict::Off.of(STEP, text));
    }
    let Some(account) = checklist.accounts.iter().find(|account| account.domain == domain.name) else {
        return Err(Verdict::Off.of(STEP, "the domain has no accounts, only anonymous users"));
    };
    let Some(port) = Port::of_node(checklist, Protocol::Client).into_iter().next() else {
        return Err(Verdict::Off.of(STEP, "[listen] has no port for clients"));
    };
    if !checklist.setup.has_unbound_mechanism {
        return Err(Verdict::Off
            .of(STEP, "auth.mechanisms requires channel binding, which this check does not support"));
    }
    if let Some(problem) = &account.problem {
        let finding = Verdict::Failed.of(STEP, format!("no temporary account can be created: {problem}"));
        return Err(finding.with_cure("See `althing cluster status` and the log."));
    }

    let session = async {
        let trust = domain.sha256.clone().map(Trust::Reported);
        let mut client = port.connect(&checklist.setup, &domain.name, trust).await?;
        let jid = limited(client.log_in(&account.user, &account.password)).await?;
        anyhow::Ok(Session { client, jid, port })
    };
    Box::pin(session).await.map_err(|error| {
        let text = format!("the login at {} failed: {}", port.address, reason(&error));
        verdict_of(&error).of(STEP, text).with_cure("Run the check on the node's machine, and see its log.")
    })
}

/// Sends a message from one session to another.
pub(super) async fn check(checklist: &Checklist, domain: &DomainSetup) -> Finding {
    let (sender, receiver) =
        match tokio::try_join!(open_session(checklist, domain), open_session(checklist, domain)) {
            Ok(sessions) => sessions,
            Err(finding) => return finding,
        };
    let address = sender.port.address;
    match Box::pin(exchange(sender.client, receiver.client, &receiver.jid)).await {
        Ok(time) => {
            let text = format!("two sessions at {address} exchanged a message in {} ms", time.as_millis());
            Verdict::Ok.of("message", text)
        }
        Err(error) => Verdict::Failed
            .of("message", format!("{error:#}"))
            .with_cure("See `althing cluster status` and the log."),
    }
}

/// Sends a message to `receiver`, whose full JID is `to`, and closes both streams. Returns the time until it has arrived.
pub(super) async fn exchange(mut sender: Client, mut receiver: Client, to: &str) -> anyhow::Result<Duration> {
    let body = random_text()?;
    let began = Instant::now();
    let exchange = async {
        // Until then, a new message would wait behind the stored ones, such as a plug-in's greeting (XEP-0160 §2).
        receiver.send("<presence/>").await?;
        sender.send_message(to, &body).await?;
        tokio::select! {
            arrived = receiver.receive_message(&body) => arrived,
            // The sender gets the error if the server refuses the message.
            Err(error) = sender.receive_message(&body) => Err(error),
        }
    };
    limited(exchange).await.context("the message did not arrive")?;
    let time = began.elapsed();
    // The deletion of the account ends the sessions anyway.
    let _closed = tokio::join!(limited(sender.close()), limited(receiver.close()));
    Ok(time)
}
