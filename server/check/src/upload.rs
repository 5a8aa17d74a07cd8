//! Tests whether users can upload and download files (XEP-0363), on the way that their clients take.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::LocalBoxFuture;
use futures_util::stream;
use http_body_util::{BodyExt as _, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION};
use hyper::{Request as HttpRequest, Response, StatusCode};
use serde::Serialize;

use althing_base::runtime::http_client::{HttpClient, HttpError, RequestBody, empty, full, read_body};
use althing_base::runtime::s3::ErrorResponse;

use super::checklist::Checklist;
use super::finding::{Finding, Verdict};
use super::setup::{CheckedSlot, DomainSetup, Setup, UploadCheck};

/// The timeout for each step.
const TIMEOUT: Duration = Duration::from_secs(20);

/// If nobody has refused a large file after this time, it is accepted.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3);

/// The result for one domain.
#[derive(Debug, Serialize)]
pub struct UploadReport {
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

impl UploadReport {
    /// The report of a domain that is not tested.
    pub fn empty(domain: &str) -> UploadReport {
        UploadReport { domain: domain.to_owned(), url: None, steps: Vec::new() }
    }

    /// The end of the heading.
    pub fn place(&self) -> String {
        self.url.as_ref().map_or_default(|url| format!(", at {url}"))
    }

    /// The lines in the checklist.
    pub(super) fn findings(&self, setup: &Setup, domain: &DomainSetup) -> Vec<Finding> {
        let finding = if !setup.is_upload_enabled {
            Verdict::Off.of("slot", "upload.enabled is false")
        } else if domain.is_anonymous {
            Verdict::Off.of("slot", "anonymous users cannot upload files")
        } else if domain.upload_url.is_some() {
            return self.steps.iter().map(Step::finding).collect();
        } else if setup.web.is_empty() {
            Verdict::Off.of("slot", "listen.web_tls and listen.web have no address")
        } else {
            let finding =
                Verdict::Unconfirmed.of("slot", "users cannot upload files, because there is no upload URL");
            finding.with_cure(
                "Set upload.url to the URL whose path /upload/ is routed to this server, or upload.enabled = \
                 false.",
            )
        };
        vec![finding]
    }
}

impl Step {
    fn finding(&self) -> Finding {
        match &self.problem {
            None => Verdict::Ok.of(self.step, ""),
            Some(problem) => Verdict::Failed.of(self.step, problem.as_str()),
        }
    }
}

/// The part of the checklist.
pub(super) async fn check(checklist: &Checklist, domain: &DomainSetup) -> UploadReport {
    match checklist.slots.iter().find(|slots| slots.domain == domain.name) {
        Some(slots) => test_upload(&checklist.http, slots.clone()).await,
        None => UploadReport::empty(&domain.name),
    }
}

/// Tests one domain. The test ends with the first step that fails.
fn test_upload(client: &HttpClient, check: UploadCheck) -> LocalBoxFuture<'_, UploadReport> {
    Box::pin(async move {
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
                    steps.push(Step {
                        step: "large file",
                        problem: problem_of(announce(client, &slot).await),
                    });
                }
            }
        }
        UploadReport { domain, url, steps }
    })
}

/// Why a step has failed.
enum StepError {
    Http(HttpError),
    Bucket(ErrorResponse),
}

impl From<HttpError> for StepError {
    fn from(error: HttpError) -> Self {
        StepError::Http(error)
    }
}

impl StepError {
    /// A bucket explains its errors, so the advice about proxies does not apply to it.
    async fn from_response(response: Response<Incoming>) -> Self {
        let status = response.status();
        match ErrorResponse::read(response, REFUSAL_TIMEOUT).await {
            Ok(response) if !response.code.is_empty() => StepError::Bucket(response),
            _ => HttpError::Status(status).into(),
        }
    }
}

fn problem_of(result: Result<(), StepError>) -> Option<String> {
    let error = match result.err()? {
        StepError::Http(error) => error,
        StepError::Bucket(response) => return Some(format!("the bucket returned {response}")),
    };
    let advice = match &error {
        HttpError::Status(status) => advice(*status),
        HttpError::Connect { .. } => {
            "the name or the port of upload.url or upload.bucket_url is wrong, or a firewall is blocking it"
        }
        HttpError::Tls { .. } => "clients refuse this certificate, unless they trust its CA (--ca FILE)",
        _ => "",
    };
    Some(if advice.is_empty() { error.to_string() } else { format!("{error}: {advice}") })
}

/// PURE: the usual cause of an unexpected status.
fn advice(status: StatusCode) -> &'static str {
    match status.as_u16() {
        413 => {
            "a proxy limits the file size (client_max_body_size in nginx, LimitRequestBody in Apache), or \
             upload.max_file_bytes is larger than necessary"
        }
        405 => "a proxy does not permit PUT, or does not send the path /upload/ to this server",
        404 => "the path /upload/ is not routed to this server",
        401 | 403 => {
            "a proxy removes the Authorization header or asks for a login, or the clocks of the nodes differ"
        }
        411 => "a proxy removes the Content-Length header",
        502..=504 => "the proxy cannot reach this server, or this server is not responding",
        507 => "the disk is nearly full",
        300..=399 => "clients do not follow redirects when uploading: set upload.url to the final address",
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

async fn upload(client: &HttpClient, slot: &CheckedSlot) -> Result<(), StepError> {
    let answer = client.send(put(slot, full(content(slot)))?, TIMEOUT).await?;
    if answer.status().is_success() { Ok(()) } else { Err(StepError::from_response(answer).await) }
}

async fn download(client: &HttpClient, slot: &CheckedSlot) -> Result<(), StepError> {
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
        return Err(StepError::from_response(answer).await);
    }
    let expected = content(slot);
    let body = tokio::time::timeout(TIMEOUT, read_body(answer.into_body(), expected.len())).await;
    // A body that is too long or ends early is an error too.
    let body = body.map_err(|_| HttpError::Timeout(TIMEOUT))?;
    if body.is_ok_and(|body| body == expected) { Ok(()) } else { Err(HttpError::Changed.into()) }
}

/// Announces the largest file that is allowed, but sends nothing of it. A proxy that refuses it does so at once.
async fn announce(client: &HttpClient, slot: &CheckedSlot) -> Result<(), StepError> {
    let body = StreamBody::new(stream::pending::<std::io::Result<Frame<Bytes>>>()).boxed();
    match client.send(put(slot, body)?, REFUSAL_TIMEOUT).await {
        Ok(answer) => Err(StepError::from_response(answer).await),
        Err(HttpError::Timeout(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_problem_comes_with_its_usual_cause() {
        let problem = problem_of(Err(HttpError::Status(StatusCode::PAYLOAD_TOO_LARGE).into())).unwrap();
        assert!(problem.contains("413") && problem.contains("client_max_body_size"), "{problem}");
        assert_eq!(problem_of(Ok(())), None);
    }
}
