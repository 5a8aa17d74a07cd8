//! One attempt to get the certificate for a name (RFC 8555 §7.4).
//!
//! Each step is in the store before the authority hears of the next one. So another node continues the same order after a
//! crash, and a node that cannot write does not use up the limits of the authority.

use std::time::Duration;

use hyper::StatusCode;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeStatus, ChallengeType, Error, Identifier, NewAccount, NewOrder,
    Order, OrderStatus, Problem, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};
use tracing::{info, warn};

use althing_base::config::Acme;
use althing_base::metrics::AcmeOrder;
use althing_base::runtime::http_client::{HttpClient, HttpError};
use althing_base::tls::sni::Certificate;
use althing_engine::core::context::NodeContext;

use super::failure::{Failure, FailureKind};
use super::rows::{RowError, Rows};
use super::schedule::{Claim, Issued, NameRow, OpenOrder, StoredAccount};
use super::transport::Transport;

/// How the state of an order is polled. After the timeout, a later attempt continues the order.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(90));

/// After this many attempts that have not ended, the next one waits: the nodes may be crashing in a loop.
const MAX_UNFINISHED: u32 = 5;

/// Why an attempt has ended without a certificate.
enum Stop {
    Rows(RowError),
    Request(Error),
    Failed(Failure),
}

impl From<RowError> for Stop {
    fn from(error: RowError) -> Self {
        Stop::Rows(error)
    }
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Stop::Request(error)
    }
}

impl From<rcgen::Error> for Stop {
    fn from(error: rcgen::Error) -> Self {
        Stop::Failed(Failure::new(
            FailureKind::Refused,
            format!("cannot generate the key or signing request: {error}"),
        ))
    }
}

/// An attempt for one name.
pub(super) struct Attempt<'a> {
    node: &'a NodeContext,
    rows: &'a mut Rows,
    acme: &'a Acme,
    name: &'a str,
    row: NameRow,
    /// `None` until the first request.
    transport: Option<Transport>,
    /// Whether a failure now would be the same for each name.
    concerns_all_names: bool,
}

impl<'a> Attempt<'a> {
    pub(super) fn new(node: &'a NodeContext, rows: &'a mut Rows, acme: &'a Acme, name: &'a str) -> Self {
        let row = rows.name(name, acme);
        Attempt { node, rows, acme, name, row, transport: None, concerns_all_names: false }
    }

    /// Makes the attempt, and stores and logs its result.
    ///
    /// # Errors
    /// The store has failed, or another node has taken over.
    pub(super) async fn run(mut self) -> Result<(), RowError> {
        let failure = match Box::pin(self.obtain()).await {
            Ok(issued) => {
                let until = issued.not_after.to_xep0082();
                self.row = NameRow::with(issued);
                self.save().await?;
                self.node.metrics.acme.order(AcmeOrder::Issued);
                info!(host = self.name, until, "certificate issued");
                return Ok(());
            }
            Err(Stop::Rows(error)) => return Err(error),
            Err(Stop::Request(error)) => {
                Failure::of_request(&error, self.transport.as_ref().and_then(Transport::retry_after))
            }
            Err(Stop::Failed(failure)) => failure,
        };
        self.record(&failure).await
    }

    async fn record(&mut self, failure: &Failure) -> Result<(), RowError> {
        let now = self.node.now();
        let mut authority = self.rows.authority(self.acme);
        if self.concerns_all_names {
            authority.fail(failure, now);
            self.row.unfinished = 0;
        } else {
            self.row.fail(failure, now);
        }
        if failure.kind == FailureKind::AccountLost {
            authority.account = None;
        }
        let is_refused = failure.kind == FailureKind::Refused;
        self.node.metrics.acme.order(if is_refused { AcmeOrder::Refused } else { AcmeOrder::Failed });
        let retry = self.row.next_attempt(&authority, now).to_xep0082();
        warn!(
            host = self.name,
            error = failure.text,
            retry,
            "certificate not issued; the order will be retried"
        );
        self.rows.put_authority(self.node, &authority).await?;
        self.save().await
    }

    async fn save(&mut self) -> Result<(), RowError> {
        self.rows.put_name(self.node, self.name, Some(&self.row)).await
    }

    async fn obtain(&mut self) -> Result<Issued, Stop> {
        if self.row.unfinished >= MAX_UNFINISHED {
            let text = "several attempts were interrupted. Check why nodes restart, or why the store fails";
            return Err(Stop::Failed(Failure::new(FailureKind::Passing, text)));
        }
        let open = match self.row.order.clone() {
            Some(open) => open,
            None => OpenOrder { url: None, key: KeyPair::generate()?.serialize_pem() },
        };
        self.row.order = Some(open.clone());
        self.row.unfinished += 1;
        self.row.claim = Some(Claim { node: self.node.node_id, since: self.node.now() });
        self.save().await?;

        self.concerns_all_names = true;
        let account = self.open_account().await?;
        self.concerns_all_names = false;

        let mut order = self.open_order(&account, &open).await?;
        if order.state().status == OrderStatus::Pending {
            self.prove_name(&mut order).await?;
        }
        let status = order.state().status;
        match status {
            OrderStatus::Invalid => {
                let problem = reason(&mut order).await?;
                return Err(Stop::Failed(Failure::of_validation(self.name, problem.as_ref())));
            }
            OrderStatus::Ready => {
                let mut params = CertificateParams::new([self.name.to_owned()])?;
                params.distinguished_name = DistinguishedName::new();
                let request = params.serialize_request(&KeyPair::from_pem(&open.key)?)?;
                order.finalize_csr(request.der()).await?;
            }
            OrderStatus::Pending | OrderStatus::Processing | OrderStatus::Valid => {}
        }
        let pem = open.key + &order.poll_certificate(&POLLING).await?;
        let Certificate { not_before, not_after, .. } =
            Certificate::of_acme(self.name, &pem).map_err(|error| {
                let text = format!("the certificate from the CA cannot be used: {error}");
                Stop::Failed(Failure::new(FailureKind::Refused, text))
            })?;
        Ok(Issued {
            directory: self.acme.directory.clone(),
            pem,
            not_before,
            not_after,
            received: self.node.now(),
        })
    }

    /// Reads the directory, and creates the account or brings its address up to date (RFC 8555 §7.3).
    async fn open_account(&mut self) -> Result<Account, Stop> {
        let acme = self.acme;
        let ca = self.acme.ca.clone();
        let client = tokio::task::spawn_blocking(move || HttpClient::new(ca.as_deref())).await;
        let client = client.unwrap_or_else(|error| Err(error.into())).map_err(|error| {
            Stop::Failed(Failure::new(FailureKind::Passing, format!("acme.ca cannot be read: {error}")))
        })?;
        let transport = self.transport.insert(Transport::new(client)).clone();
        let builder = Account::builder_with_http(Box::new(transport));
        let mailto = acme.email.as_ref().map(|email| format!("mailto:{email}"));
        let contact: Vec<&str> = mailto.as_deref().into_iter().collect();

        let mut authority = self.rows.authority(acme);
        let (account, credentials) =
            match authority.account.take().filter(|known| known.directory == acme.directory) {
                Some(known) => {
                    let damaged = |_| {
                        Stop::Failed(Failure::new(FailureKind::AccountLost, "the stored account is damaged"))
                    };
                    let credentials = serde_json::from_str(&known.credentials).map_err(damaged)?;
                    let account = builder.from_credentials(credentials).await?;
                    if known.email != acme.email {
                        account.update_contacts(&contact).await?;
                    }
                    (account, known.credentials)
                }
                None => {
                    let new = NewAccount {
                        contact: &contact,
                        terms_of_service_agreed: acme.accept_terms,
                        only_return_existing: false,
                    };
                    let (account, credentials) = builder.create(&new, acme.directory.clone(), None).await?;
                    info!(url = account.id(), "account created at the CA");
                    (account, serde_json::to_string(&credentials).map_err(|_| RowError::Encoding)?)
                }
            };
        authority.succeed(StoredAccount {
            directory: acme.directory.clone(),
            email: acme.email.clone(),
            credentials,
        });
        self.rows.put_authority(self.node, &authority).await?;
        Ok(account)
    }

    /// Continues the open order, or places a new one if the authority does not know it.
    async fn open_order(&mut self, account: &Account, open: &OpenOrder) -> Result<Order, Stop> {
        if let Some(url) = &open.url {
            match account.order(url.clone()).await {
                Ok(order) => {
                    info!(host = self.name, url, "certificate order resumed");
                    return Ok(order);
                }
                Err(error) if is_gone(&error) => {}
                Err(error) => return Err(error.into()),
            }
        }
        let order = account.new_order(&NewOrder::new(&[Identifier::Dns(self.name.to_owned())])).await?;
        self.row.order = Some(OpenOrder { url: Some(order.url().to_owned()), key: open.key.clone() });
        self.save().await?;
        info!(host = self.name, url = order.url(), "certificate ordered");
        Ok(order)
    }

    /// Has all nodes answer the challenge, and waits until the order is ready or invalid (RFC 8555 §7.5.1).
    async fn prove_name(&mut self, order: &mut Order) -> Result<(), Stop> {
        let mut authorizations = order.authorizations();
        while let Some(authorization) = authorizations.next().await {
            let mut authorization = authorization?;
            if authorization.status != AuthorizationStatus::Pending {
                continue;
            }
            let Some(mut challenge) = authorization.challenge(ChallengeType::Http01) else {
                let text = "the CA does not offer HTTP-01 for this name. Use another acme.directory";
                return Err(Stop::Failed(Failure::new(FailureKind::Refused, text)));
            };
            let answer = challenge.key_authorization().as_str().to_owned();
            self.rows.put_challenge(self.node, Some(answer)).await?;
            if challenge.status == ChallengeStatus::Pending {
                challenge.set_ready().await?;
            }
        }
        let polled = order.poll_ready(&POLLING).await;
        if order.state().status != OrderStatus::Invalid {
            polled?;
        }
        Ok(self.rows.put_challenge(self.node, None).await?)
    }
}

/// Whether the answer to a request for an order says that it has expired, or belongs to another account.
fn is_gone(error: &Error) -> bool {
    match error {
        Error::Api(_) => Failure::of_request(error, None).kind != FailureKind::Passing,
        Error::Other(other) => {
            matches!(other.downcast_ref::<HttpError>(), Some(HttpError::Status(StatusCode::NOT_FOUND)))
        }
        _ => false,
    }
}

/// Why an order is invalid. The challenge has the more exact reason.
async fn reason(order: &mut Order) -> Result<Option<Problem>, Error> {
    let of_order = order.refresh().await?.error.clone();
    let mut authorizations = order.authorizations();
    while let Some(authorization) = authorizations.next().await {
        let problem = match authorization {
            Ok(authorization) => {
                authorization.challenges.iter().find_map(|challenge| challenge.error.clone())
            }
            Err(error) if is_gone(&error) => None,
            Err(error) => return Err(error),
        };
        if problem.is_some() {
            return Ok(problem);
        }
    }
    Ok(of_order)
}
