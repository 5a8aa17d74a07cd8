//! Runs the checklist of `althing check` inside the node.

use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use althing_base::runtime::http_client::HttpClient;
use althing_check::{Checklist, Finding, setup, summarize};
pub use althing_check::{Part, Verdict};

use crate::control::NodeAdmin;
use crate::control::check::{Asking, CheckedNode, plan, prepare};
use crate::control::protocol::{Answer, Request};
use crate::control::users::deletion;
use crate::operations::prelude::*;
use crate::operations::{OPERATOR_NAME, Operations};

/// How long a call waits for the result. The front ends give up after 30 s.
const CALL_WAIT: Duration = Duration::from_secs(10);
/// How long a result waits for the next call.
const RESULT_LIFETIME: Duration = Duration::from_secs(30);
/// Timeout for all parts together.
const CHECK_TIMEOUT: Duration = Duration::from_mins(10);
/// Timeout for a request to the node, and how long failed deletions are retried.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Check the server
///
/// The node that receives this request runs the tests of `althing check` for all domains, with temporary accounts. Repeat the
/// request at the same node within 30 s until `waiting_for` is null. A node runs one check at a time, for up to 10 minutes. The
/// HTTP status is 200 even if a step has failed.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CheckServer {
    /// Tests only this part, which then also fails if it is disabled or unreachable. For `health`, use `get_health`.
    pub part: Option<Part>,
}

/// The result of a check.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct CheckReport {
    /// Whether the check is complete, has tested something, and has no failed step.
    pub works: bool,
    /// The number of steps with each verdict, and any problems of the check itself.
    pub summary: String,
    /// The steps, grouped by domain. Empty while the check is running.
    pub findings: Vec<CheckFinding>,
    /// Null when the check has ended.
    pub waiting_for: Option<String>,
}

/// The result of one step of a check.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct CheckFinding {
    /// The domain.
    pub domain: String,
    /// The part that the step belongs to.
    pub part: Part,
    /// The name of the step.
    pub step: String,
    /// How the step has ended.
    pub verdict: Verdict,
    /// The observation.
    pub text: String,
    /// How to fix the problem. It can have several lines.
    pub fix: Option<String>,
}

/// The check that is running on a node, or whose result nobody has collected.
#[derive(Default)]
pub(crate) struct CurrentCheck(Mutex<Option<Run>>);

#[derive(Clone)]
struct Run {
    part: Option<Part>,
    /// The report, and when it was complete.
    result: watch::Receiver<Option<(CheckReport, Instant)>>,
}

impl Operation for CheckServer {
    type Output = CheckReport;

    // It creates accounts on all domains, regardless of their limits.
    const SPEC: Spec =
        Spec::post("check_server", "/v1/check", Scope::All).errors(&[ErrorKind::Conflict]).long_running();

    async fn run(self, call: &Call<'_>) -> Result<CheckReport, Error> {
        if self.part == Some(Part::Health) {
            return Err(Error::invalid("the part health cannot be checked alone: use get_health"));
        }
        let Run { mut result, .. } = join_or_start(call, self.part)?;
        if timeout(CALL_WAIT, result.changed()).await.is_err() {
            let waiting_for = Some("the end of the check".to_owned());
            return Ok(CheckReport { waiting_for, ..CheckReport::default() });
        }
        call.node.state::<CurrentCheck>().0.lock().take_if(|run| run.result.same_channel(&result));
        let report = result.borrow().clone().map(|(report, _)| report);
        report.ok_or_else(|| Error::new(ErrorKind::Internal, "the check has crashed: see the log"))
    }

    fn is_pending(report: &CheckReport) -> bool {
        report.waiting_for.is_some()
    }
}

/// A check has its own thread, because some steps block, and because it must delete its accounts even if the caller is gone.
fn join_or_start(call: &Call<'_>, part: Option<Part>) -> Result<Run, Error> {
    let mut current = call.node.state::<CurrentCheck>().0.lock();
    if let Some(run) = &*current {
        let ended = run.result.borrow().as_ref().map(|(_, time)| *time);
        if run.part == part && ended.is_none_or(|time| time.elapsed() < RESULT_LIFETIME) {
            return Ok(run.clone());
        }
        if ended.is_none() && run.result.has_changed().is_ok() {
            return Err(Error::conflict("a check is already running: wait until it has ended"));
        }
    }
    let operations = call.operations.clone();
    let name = format!("check by {}", call.caller.name);
    let mut node = OwnNode { operations, name, runtime: Handle::current() };
    let (sender, result) = watch::channel(None);
    let work = move || {
        let failed = |error| CheckReport { summary: format!("{error:#}"), ..CheckReport::default() };
        sender.send_replace(Some((node.check(part).unwrap_or_else(failed), Instant::now())));
    };
    let thread = std::thread::Builder::new().name("check".to_owned()).spawn(work);
    thread.map_err(|error| Error::unavailable(format!("the check cannot be started: {error}")))?;
    tracing::info!("check started by {}", call.caller.role);
    Ok(current.insert(Run { part, result }).clone())
}

/// This node, as the check's thread sees it.
struct OwnNode {
    operations: Operations,
    /// The operator in the audit records of the temporary accounts.
    name: String,
    /// Requests run here, because they can start tasks that outlive the check.
    runtime: Handle,
}

impl CheckedNode for OwnNode {
    fn request(&mut self, request: Request) -> Asking<'_, Answer> {
        let Operations { node, status, members } = self.operations.clone();
        let admin = NodeAdmin::new(node, status, None).with_members(members);
        let answering = async move { timeout(REQUEST_TIMEOUT, admin.perform(request)).await };
        let task = self.runtime.spawn(OPERATOR_NAME.scope(self.name.clone(), answering));
        Box::pin(async { task.await?.context("the node is not responding")? })
    }
}

impl OwnNode {
    /// Blocks until the check has ended.
    fn check(&mut self, part: Option<Part>) -> anyhow::Result<CheckReport> {
        let runtime = Builder::new_current_thread().enable_all().build()?;
        let _entered = runtime.enter();
        let http = HttpClient::new(None).context("the CA certificates cannot be read")?;
        let mut list = Checklist::new(setup::describe(&self.operations.node), part, None, http);

        let mut stopping = self.operations.node.stopping.subscribe();
        let mut findings = Vec::new();
        let mut notes = Vec::new();
        let outcome = runtime.block_on(async {
            plan(&mut list, self).await?;
            notes.extend(prepare(&mut list, self).await?);
            tokio::select! {
                outcome = collect(&list, &mut findings) => outcome,
                _ = stopping.wait_for(|is_stopping| *is_stopping) => Err(anyhow!("the node is stopping")),
                () = sleep(CHECK_TIMEOUT) => Err(anyhow!("the check timed out: run `althing check` instead")),
            }
        });

        let began = Instant::now();
        for account in &list.accounts {
            while let Err(error) = runtime.block_on(self.request(deletion(&account.jid()))) {
                if began.elapsed() > REQUEST_TIMEOUT {
                    tracing::warn!(jid = account.jid(), %error, "cannot delete the check's temporary account");
                    notes.push(account.leftover_text());
                    break;
                }
                std::thread::sleep(RETRY_DELAY);
            }
        }

        let works = outcome.is_ok();
        notes.insert(0, outcome.unwrap_or_else(|error| format!("{error:#}")));
        Ok(CheckReport { works, summary: notes.join("; "), findings, waiting_for: None })
    }
}

/// Runs the parts, and returns the summary. If it is cancelled, `findings` has the results so far.
async fn collect(list: &Checklist, findings: &mut Vec<CheckFinding>) -> anyhow::Result<String> {
    let mut sections = list.run();
    while let Some(section) = sections.next().await {
        for Finding { step, verdict, text, cure: fix } in section.findings {
            let domain = section.domain.clone();
            let part = section.part;
            let step = step.to_owned();
            findings.push(CheckFinding { domain, part, step, verdict, text, fix });
        }
    }
    summarize(&Vec::from_iter(findings.iter().map(|finding| finding.verdict)))
}
