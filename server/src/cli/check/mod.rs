//! `althing check`: tests whether users can upload and download files (XEP-0363), on the way that their clients take.

mod chat;
mod client;
mod domain;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use clap::{Args, Subcommand};
use futures_util::stream;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use hyper::{Request as HttpRequest, Response, StatusCode};
use serde::Serialize;

use super::console::Format;
use super::{NodeDoor, OTHER_ANSWER};
use crate::node::admin::protocol::{Answer, CheckedSlot, Request, UploadCheck};
use crate::runtime::http_client::{HttpClient, HttpError, RequestBody, empty};
use chat::{ChatArgs, check_chat};
use domain::{DomainArgs, check_domain};

/// The timeout for each step.
const TIMEOUT: Duration = Duration::from_secs(20);

/// If nobody has refused a large file after this time, it is accepted.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Arguments of `althing check`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct CheckArgs {
    #[command(subcommand)]
    command: Option<CheckCommand>,
    /// PEM file with a certificate authority to trust besides those of this system
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    #[command(flatten)]
    door: NodeDoor,
    #[command(flatten)]
    format: Format,
}

#[derive(Debug, Subcommand)]
enum CheckCommand {
    /// Create a temporary account, log in, send a message, see it arrive, and delete the account
    Chat(ChatArgs),
    /// Test the way to another server and back: DNS, TLS, certificates, authentication and a ping
    Domain(DomainArgs),
}

/// The result for one domain.
#[derive(Debug, Serialize)]
struct Report {
    domain: String,
    /// The URL of the test file.
    url: Option<String>,
    steps: Vec<Step>,
}

/// A step of the test.
#[derive(Debug, Serialize)]
struct Step {
    step: &'static str,
    /// What is wrong, and what to do. `None` if the step was successful.
    problem: Option<String>,
}

pub(super) fn check(args: &CheckArgs) -> anyhow::Result<()> {
    match &args.command {
        Some(CheckCommand::Chat(args)) => check_chat(args),
        Some(CheckCommand::Domain(args)) => check_domain(args),
        None => check_upload(args),
    }
}

fn check_upload(args: &CheckArgs) -> anyhow::Result<()> {
    actix_rt::System::new().block_on(async {
        let Answer::UploadChecks { domains } = args.door.connect().await?.ask(&Request::UploadCheck).await?
        else {
            bail!(OTHER_ANSWER);
        };
        let client =
            HttpClient::new(args.ca.as_deref()).context("the certificate authorities cannot be read")?;
        let mut is_good = true;
        for domain in domains {
            let report = test(&client, domain).await;
            args.format.print(&report, || text(&report))?;
            is_good &= report.steps.iter().all(|step| step.problem.is_none());
        }
        if is_good { Ok(()) } else { bail!("users cannot upload and download files as they should") }
    })
}

fn text(report: &Report) -> String {
    let at = report.url.as_ref().map_or_else(String::new, |url| format!(", at {url}"));
    let mut text = format!("file upload of {}{at}", report.domain);
    for Step { step, problem } in &report.steps {
        text += &format!("\n  {step:<12}{}", problem.as_deref().unwrap_or("ok"));
    }
    text
}

/// Tests one domain. The test ends with the first step that fails.
async fn test(client: &HttpClient, check: UploadCheck) -> Report {
    let UploadCheck { domain, small, large, problem } = check;
    let url = small.as_ref().map(|slot| slot.get.clone());
    let mut steps = vec![Step { step: "slot", problem }];
    if let Some(slot) = small {
        let upload = problem_of(upload(client, &slot).await);
        let is_uploaded = upload.is_none();
        steps.push(Step { step: "upload", problem: upload });
        if is_uploaded {
            steps.push(Step { step: "download", problem: problem_of(download(client, &slot).await) });
            if let Some(slot) = large {
                steps.push(Step { step: "large file", problem: problem_of(announce(client, &slot).await) });
            }
        }
    }
    Report { domain, url, steps }
}

fn problem_of(result: Result<(), HttpError>) -> Option<String> {
    let error = result.err()?;
    let advice = match &error {
        HttpError::Status(status) => advice(*status),
        HttpError::Connect { .. } => {
            "the name or the port of upload.url is wrong, or a firewall is in between"
        }
        HttpError::Tls { .. } => "clients refuse this certificate",
        _ => "",
    };
    Some(if advice.is_empty() { error.to_string() } else { format!("{error}: {advice}") })
}

/// PURE: the usual cause of an unexpected status.
fn advice(status: StatusCode) -> &'static str {
    match status.as_u16() {
        413 => {
            "a proxy permits smaller files only (client_max_body_size of nginx, LimitRequestBody of Apache), or \
             upload.max_file_bytes is larger than necessary"
        }
        405 => "a proxy does not permit PUT, or does not send the path /upload/ to this server",
        404 => "the path /upload/ does not lead to this server",
        401 | 403 => {
            "a proxy removes the header Authorization or asks for a login, or the clocks of the nodes differ"
        }
        411 => "a proxy removes the header Content-Length",
        502..=504 => "the proxy does not reach this server, or this server does not answer",
        507 => "the disk is nearly full",
        300..=399 => "clients do not follow a redirection of an upload: set upload.url to the final address",
        _ => "",
    }
}

fn put(slot: &CheckedSlot, body: RequestBody) -> Result<HttpRequest<RequestBody>, HttpError> {
    let mut request =
        HttpRequest::put(&slot.put).header(CONTENT_TYPE, "text/plain").header(CONTENT_LENGTH, slot.size);
    if let Some(authorization) = &slot.authorization {
        request = request.header(AUTHORIZATION, authorization);
    }
    Ok(request.body(body)?)
}

/// The content of the test file.
fn content(slot: &CheckedSlot) -> Bytes {
    vec![b'a'; usize::try_from(slot.size).unwrap_or(0)].into()
}

async fn upload(client: &HttpClient, slot: &CheckedSlot) -> Result<(), HttpError> {
    let body = Full::new(content(slot)).map_err(|never| match never {}).boxed();
    let answer = client.send(put(slot, body)?, TIMEOUT).await?;
    if answer.status().is_success() { Ok(()) } else { Err(HttpError::Status(answer.status())) }
}

async fn download(client: &HttpClient, slot: &CheckedSlot) -> Result<(), HttpError> {
    let get = async |url: &str| -> Result<Response<Incoming>, HttpError> {
        client.send(HttpRequest::get(url).body(empty())?, TIMEOUT).await
    };
    let mut answer = get(&slot.get).await?;
    // Files in a bucket are at another address.
    if answer.status().is_redirection()
        && let Some(url) = answer.headers().get(LOCATION).and_then(|url| url.to_str().ok())
    {
        answer = get(url).await?;
    }
    if answer.status() != StatusCode::OK {
        return Err(HttpError::Status(answer.status()));
    }
    let expected = content(slot);
    let body =
        tokio::time::timeout(TIMEOUT, Limited::new(answer.into_body(), expected.len()).collect()).await;
    // A body that is too long or ends early is an error too.
    let body = body.map_err(|_| HttpError::Timeout(TIMEOUT))?.map(|body| body.to_bytes());
    if body.is_ok_and(|body| body == expected) { Ok(()) } else { Err(HttpError::Changed) }
}

/// Announces the largest file that is allowed, but sends nothing of it. A proxy that refuses it does so at once.
async fn announce(client: &HttpClient, slot: &CheckedSlot) -> Result<(), HttpError> {
    let body = StreamBody::new(stream::pending::<std::io::Result<Frame<Bytes>>>()).boxed();
    match client.send(put(slot, body)?, REFUSAL_TIMEOUT).await {
        Ok(answer) => Err(HttpError::Status(answer.status())),
        Err(HttpError::Timeout(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_comes_with_its_usual_cause() {
        let problem = problem_of(Err(HttpError::Status(StatusCode::PAYLOAD_TOO_LARGE))).unwrap();
        assert!(problem.contains("413") && problem.contains("client_max_body_size"), "{problem}");
        assert_eq!(problem_of(Ok(())), None);
        let steps =
            vec![Step { step: "slot", problem: None }, Step { step: "upload", problem: Some("no".into()) }];
        let report = Report { domain: "a.example".into(), url: None, steps };
        assert_eq!(text(&report), "file upload of a.example\n  slot        ok\n  upload      no");
    }
}
