//! Waits for a trial login at a domain's provider. The node that gets the callback sends its result here.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde_json::{Map, Value};

use althing_base::config::Config;
use althing_base::tls::a_label;
use althing_cluster::node_id::NodeId;
use althing_cluster::task::ReportTrialLogin;
use althing_engine::auth::sources::provider_of;
use althing_engine::auth::sources::{Step, StepResult};
use althing_engine::core::context::NodeContext;
use althing_net::web::portal::public_origins;
use althing_services::deployment::console_origin;

use super::check::Verdict;
use crate::operations::console::{self, new_secret};
use crate::operations::prelude::*;

const LINK_LIFETIME: Duration = Duration::from_mins(10);
/// One more check ends the oldest.
const MAX_TRIALS: usize = 16;
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);

/// Check single sign-on
///
/// Returns a link for a trial login, which creates no account and no session. Open it in a browser within 10 minutes, and repeat
/// the request with `id` at the same node until `waiting_for` is null.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckSignOn {
    /// The domain. It is optional if only one has a provider.
    pub domain: Option<String>,
    /// The `id` of the first response.
    pub id: Option<String>,
}

/// The state of a trial login.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct SignOnReport {
    /// Identifies the check.
    pub id: String,
    /// The domain.
    pub domain: String,
    /// The redirect URIs to register at the provider.
    pub redirect_uris: Vec<String>,
    /// The link to open in a browser.
    pub url: String,
    /// Whether the person can log in.
    pub works: bool,
    /// The provider's claims about the person.
    pub claims: Map<String, Value>,
    /// The checks and decisions, in order.
    pub steps: Vec<SignOnStep>,
    /// Null when the check has ended.
    pub waiting_for: Option<String>,
}

/// One check or decision of a trial login.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct SignOnStep {
    /// The name of the step.
    pub name: String,
    /// How the step has ended.
    pub verdict: Verdict,
    /// The observation.
    pub text: String,
    /// How to fix the problem.
    pub fix: Option<String>,
}

/// The result of a trial login, as nodes exchange it.
#[derive(Default, Serialize, Deserialize)]
pub struct TrialLogin {
    /// The domain of the login.
    pub domain: String,
    /// Whether the login would succeed.
    pub works: bool,
    /// The claims that the provider has sent.
    pub claims: Map<String, Value>,
    /// The steps of the login, in order.
    pub steps: Vec<Step>,
}

/// The checks that have started on this node, newest first.
#[derive(Default)]
pub(crate) struct Trials(Mutex<Vec<Trial>>);

struct Trial {
    started: Instant,
    report: SignOnReport,
}

impl Operation for CheckSignOn {
    type Output = SignOnReport;

    const SPEC: Spec = Spec::post("check_sign_on", "/v1/check/sso", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .long_running();

    async fn run(self, call: &Call<'_>) -> Result<SignOnReport, Error> {
        let Some(id) = self.id else { return start(call.node, self.domain.as_deref()).await };
        let mut trials = call.node.state::<Trials>().0.lock();
        trials.retain(|trial| trial.started.elapsed() < LINK_LIFETIME);
        let report = trials.iter().find(|trial| trial.report.id == id).map(|trial| trial.report.clone());
        report.ok_or_else(|| {
            Error::not_found("the link has expired: if the provider showed an error, check the client ID and the redirect URIs there")
        })
    }

    fn is_pending(report: &SignOnReport) -> bool {
        report.waiting_for.is_some()
    }
}

async fn start(node: &NodeContext, domain: Option<&str>) -> Result<SignOnReport, Error> {
    let config = node.config();
    let domain = match (domain, config.sources.oidc.as_slice()) {
        (Some(domain), _) => domain,
        (None, [only]) => &only.domain,
        (None, []) => {
            return Err(Error::conflict("single sign-on is off: add [[sources.oidc]] to the configuration"));
        }
        (None, _) => return Err(Error::invalid("several domains have a provider: name one")),
    };
    let provider = provider_of(node, domain)
        .ok_or_else(|| Error::conflict(format!("{domain} has no provider in [[sources.oidc]]")))?;
    let bases = base_urls(&config, domain);
    let base = bases.first().ok_or_else(|| {
        Error::conflict(
            "browsers cannot reach this server: set listen.web_tls, or invitations.url behind a proxy",
        )
    })?;

    let callback = callback_path(&config, domain);
    let id = format!("{}.{}", node.node_id.get(), new_secret(node)?);
    let mut report = SignOnReport {
        url: format!("{base}/sso/login?domain={domain}&check={id}"),
        redirect_uris: bases.iter().map(|base| format!("{base}{callback}")).collect(),
        domain: domain.to_owned(),
        id,
        waiting_for: Some("a login in the browser".to_owned()),
        ..SignOnReport::default()
    };
    // A wrong issuer shows without a browser.
    if let Err(step) = Box::pin(provider.begin(format!("{base}{callback}"))).await {
        report.complete(TrialLogin { steps: vec![step], ..TrialLogin::default() });
    }

    let mut trials = node.state::<Trials>().0.lock();
    trials.insert(0, Trial { started: Instant::now(), report: report.clone() });
    trials.truncate(MAX_TRIALS);
    Ok(report)
}

/// The path of the redirect URI. Issuers never share one, or a provider could obtain another's codes (RFC 9700 §4.4.2.2). The first
/// keeps its path when others are added.
pub fn callback_path(config: &Config, domain: &str) -> String {
    match config.sources.oidc.first().zip(config.oidc(domain)) {
        Some((first, own)) if first.issuer == own.issuer => "/sso/callback".to_owned(),
        _ => format!("/sso/callback/{}", a_label(domain)),
    }
}

/// The URLs below which browsers find `/sso`.
fn base_urls(config: &Config, domain: &str) -> Vec<String> {
    let mut bases = public_origins(config, domain);
    if bases.is_empty() {
        bases.extend(config.invitation_url(domain));
    }
    if config.web.trusted_proxies.is_empty() {
        bases.extend(config.listen.web.first().map(|address| format!("http://{address}")));
    } else if bases.is_empty() {
        bases.push(format!("https://{domain}"));
    }
    bases.extend(console::origin(config).map(|own| console_origin().unwrap_or(own) + "/console"));
    bases
}

impl SignOnReport {
    fn complete(&mut self, login: TrialLogin) {
        self.works = login.works;
        for Step { name, result, text, cure } in login.steps {
            let verdict = match result {
                StepResult::Passed if cure.is_empty() => Verdict::Ok,
                StepResult::Refused | StepResult::Unavailable if !self.works => Verdict::Failed,
                _ => Verdict::Warning,
            };
            self.steps.push(SignOnStep { name, verdict, text, fix: (!cure.is_empty()).then_some(cure) });
        }
        self.claims = login.claims;
        self.waiting_for = None;
    }
}

/// Sends a result to the node of the check `id`.
pub async fn send_result(node: &NodeContext, id: String, login: &TrialLogin) -> Result<(), Error> {
    let ended = || Error::not_found("This check has ended. Run `althing check sso` again.");
    let owner = id.split('.').next().and_then(|number| number.parse().ok()).ok_or_else(ended)?;
    let report = serde_json::to_string(login).map_err(|error| Error::new(ErrorKind::Internal, error))?;
    let reply = node.links.request(NodeId::new(owner), ReportTrialLogin { id, report }, REPORT_TIMEOUT).await;
    let lost = |error| Error::unavailable(format!("The result did not reach `althing check sso`: {error}."));
    if reply.map_err(lost)? { Ok(()) } else { Err(ended()) }
}

/// Executes [`ReportTrialLogin`].
pub fn receive_result(node: &NodeContext, task: &ReportTrialLogin) -> bool {
    let Ok(login) = serde_json::from_str::<TrialLogin>(&task.report) else { return false };
    let mut trials = node.state::<Trials>().0.lock();
    let mut waiting = trials.iter_mut().map(|trial| &mut trial.report).filter(|it| it.waiting_for.is_some());
    let Some(report) = waiting.find(|it| it.id == task.id && it.domain == login.domain) else { return false };
    report.complete(login);
    true
}
