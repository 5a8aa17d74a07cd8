//! Tests with a temporary account whether the users of a domain can log in and exchange messages.

use anyhow::Context as _;

use althing_admin::control::AdminClient;
use althing_admin::control::protocol::Request;
use althing_admin::control::setup::DomainSetup;
use althing_base::tls::trust::Trust;
use althing_proto::sasl::Secret;

use super::chat::{exchange, limited, random_text, temporary_user};
use super::checklist::Context;
use super::client::Client;
use super::finding::{Finding, Verdict};
use super::port::{Port, Protocol, reason, verdict_of};
use crate::cli::NodeOptions;

/// An account that exists while the checklist runs.
pub(super) struct Account {
    user: String,
    domain: String,
    password: Secret,
    /// Why the node has not confirmed the account. It may exist nevertheless.
    problem: Option<String>,
}

impl Account {
    /// Asks the node for an account with a random name and password.
    pub(super) async fn create(node: &mut AdminClient, domain: &str) -> anyhow::Result<Account> {
        let (user, password) = (temporary_user()?, random_text()?);
        let request =
            Request::UserAdd { jid: format!("{user}@{domain}"), password: Secret::new(password.as_str()) };
        let problem = node.ask(&request).await.err().map(|error| format!("{error:#}"));
        Ok(Account { user, domain: domain.to_owned(), password: Secret::new(password), problem })
    }

    /// Deletes the account, on a new connection.
    pub(super) async fn delete(&self, node_options: &NodeOptions) -> anyhow::Result<()> {
        let jid = format!("{}@{}", self.user, self.domain);
        let request = Request::UserDelete { jid: jid.clone() };
        let deleted = async { node_options.connect().await?.ask(&request).await }.await;
        deleted
            .map(drop)
            .with_context(|| format!("the account may still exist: run `althing user delete {jid}`"))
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
pub(super) async fn open_session(context: &Context, domain: &DomainSetup) -> Result<Session, Finding> {
    const STEP: &str = "message";
    if domain.has_source {
        let text =
            "the accounts come from [sources], so there is no temporary one; run `althing check login USER`";
        return Err(Verdict::Off.of(STEP, text));
    }
    let Some(account) = context.accounts.iter().find(|account| account.domain == domain.name) else {
        return Err(Verdict::Off.of(STEP, "the domain has no accounts, only anonymous users"));
    };
    let Some(port) = Port::of_node(context, Protocol::Client).into_iter().next() else {
        return Err(Verdict::Off.of(STEP, "[listen] has no port for clients"));
    };
    if !context.setup.has_unbound_mechanism {
        return Err(Verdict::Off
            .of(STEP, "auth.mechanisms requires channel binding, which this check does not support"));
    }
    if let Some(problem) = &account.problem {
        let finding = Verdict::Failed.of(STEP, format!("no temporary account can be created: {problem}"));
        return Err(finding.with_cure("See `althing cluster status` and the log."));
    }
    let session = async {
        let trust = domain.sha256.clone().map(Trust::Reported);
        let mut client = port.connect(&context.setup, &domain.name, trust).await?;
        let jid = limited(client.log_in(&account.user, &account.password)).await?;
        anyhow::Ok(Session { client, jid, port })
    };
    Box::pin(session).await.map_err(|error| {
        let text = format!("the login at {} failed: {}", port.address, reason(&error));
        verdict_of(&error).of(STEP, text).with_cure("Run the check on the node's machine, and see its log.")
    })
}

/// Sends a message from one session to another.
pub(super) async fn check(context: &Context, domain: &DomainSetup) -> Finding {
    let (mut sender, mut receiver) =
        match tokio::try_join!(open_session(context, domain), open_session(context, domain)) {
            Ok(sessions) => sessions,
            Err(finding) => return finding,
        };
    let address = sender.port.address;
    let finding = match Box::pin(exchange(&mut sender.client, &mut receiver.client, &receiver.jid)).await {
        Ok(time) => {
            let text = format!("two sessions at {address} exchanged a message in {} ms", time.as_millis());
            Verdict::Ok.of("message", text)
        }
        Err(error) => Verdict::Failed
            .of("message", format!("{error:#}"))
            .with_cure("See `althing cluster status` and the log."),
    };
    // The deletion of the account ends the sessions anyway.
    let _closed = tokio::join!(limited(sender.client.close()), limited(receiver.client.close()));
    finding
}
