//! Runs the parts of the check for each domain.

use std::net::IpAddr;

use futures_util::stream::{self, LocalBoxStream, StreamExt as _};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use althing_base::runtime::http_client::HttpClient;
use althing_net::servers::resolve::Dns;
use althing_services::acme::report::CertificatesReport;

use super::finding::{Finding, Verdict};
use super::login::Account;
use super::setup::{DomainSetup, Setup, UploadCheck};
use super::upload::UploadReport;
use super::{bosh, calls, certificates, login, records, upload, websocket};

/// Number of parts that run at the same time: those of one domain.
const PARTS_AT_ONCE: usize = Part::ALL.len();

/// A part of the checklist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "CheckPart")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum Part {
    Health,
    Database,
    Dns,
    Certificates,
    Login,
    Websocket,
    Upload,
    Calls,
    Servers,
}

impl Part {
    const ALL: &[Part] = &[
        Part::Health,
        Part::Database,
        Part::Dns,
        Part::Certificates,
        Part::Login,
        Part::Websocket,
        Part::Upload,
        Part::Calls,
        Part::Servers,
    ];
}

/// The parts to run, and the state that they share.
pub struct Checklist {
    /// The parts, in the order of their results.
    pub parts: Vec<Part>,
    /// The settings of the node. They determine all addresses that are tested.
    pub setup: Setup,
    /// The temporary accounts, one for each domain that has accounts.
    pub accounts: Vec<Account>,
    /// The status of the node's certificates.
    pub certificates: Option<CertificatesReport>,
    /// The slots for test files.
    pub slots: Vec<UploadCheck>,
    /// The findings about the database, which are the same for all domains.
    pub database: Vec<Finding>,
    /// The same for the health conditions.
    pub health: Vec<Finding>,
    pub(super) host: Option<IpAddr>,
    pub(super) http: HttpClient,
    /// It ignores `/etc/hosts`, as the rest of the world does.
    pub(super) dns: Dns,
}

/// The result of one part for one domain.
pub struct Section {
    /// The domain.
    pub domain: String,
    /// The part.
    pub part: Part,
    /// None of them is [`Verdict::Unconfirmed`].
    pub findings: Vec<Finding>,
    /// The details of [`Part::Upload`].
    pub upload: Option<UploadReport>,
}

impl Checklist {
    /// A checklist with all parts, or only one. `host` is the address of the node, unless it runs on this machine.
    pub fn new(setup: Setup, only: Option<Part>, host: Option<IpAddr>, http: HttpClient) -> Self {
        let parts = only.map_or_else(|| Part::ALL.to_vec(), |part| vec![part]);
        let (accounts, certificates, slots, database, health) = Default::default();
        let dns = Dns::without_hosts_file();
        Checklist { parts, setup, accounts, certificates, slots, database, health, host, http, dns }
    }

    /// Runs the parts concurrently, and yields each as soon as those before it are done.
    pub fn run(&self) -> LocalBoxStream<'_, Section> {
        let of_domain = move |domain| self.parts.iter().map(move |part| section(self, domain, *part));
        stream::iter(self.setup.domains.iter().flat_map(of_domain)).buffered(PARTS_AT_ONCE).boxed_local()
    }
}

async fn section(checklist: &Checklist, domain: &DomainSetup, part: Part) -> Section {
    let mut upload = None;
    let mut findings = match part {
        Part::Health => checklist.health.clone(),
        Part::Database => checklist.database.clone(),
        Part::Dns => Box::pin(records::for_clients(checklist, domain)).await,
        Part::Certificates => Box::pin(certificates::check(checklist, domain)).await,
        Part::Login => vec![Box::pin(login::check(checklist, domain)).await],
        Part::Websocket => {
            let (mut findings, bosh) = tokio::join!(
                Box::pin(websocket::check(checklist, domain)),
                Box::pin(bosh::check(checklist, domain))
            );
            findings.extend(bosh);
            findings
        }
        Part::Upload => {
            let report = Box::pin(upload::check(checklist, domain)).await;
            upload.insert(report).findings(&checklist.setup, domain)
        }
        Part::Calls => Box::pin(calls::check(checklist, domain)).await,
        Part::Servers => Box::pin(records::for_servers(checklist, domain)).await,
    };

    for finding in findings.iter_mut().filter(|finding| finding.verdict == Verdict::Unconfirmed) {
        // An operator who asks for one part wants to see it work.
        finding.verdict = if checklist.parts.len() == 1 { Verdict::Failed } else { Verdict::Warning };
    }
    Section { domain: domain.name.clone(), part, findings, upload }
}
