//! Tests whether a web client can open a BOSH session, and is offered a login (XEP-0206).

use std::time::Duration;

use anyhow::{Context as _, bail};
use hyper::{Request, StatusCode, header};
use minidom::Element;
use tokio::time::timeout;

use althing_base::runtime::http_client::{HttpClient, HttpError, full};
use althing_proto::ns;
use althing_proto::xml::limits::Limits;
use althing_proto::xml::reader::{StreamReader, XmlEvent};

use super::checklist::Checklist;
use super::client::escaped;
use super::finding::{Finding, Verdict};
use super::port::reason;
use super::setup::DomainSetup;
use super::websocket::NO_LOGIN_CURE;

const STEP: &str = "BOSH";
/// Timeout for the whole test.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum size of an answer.
const MAX_BYTES: usize = 64 * 1024;

/// Never more than a warning, because web clients prefer the WebSocket. `None` if the node serves no web clients.
pub(super) async fn check(checklist: &Checklist, domain: &DomainSetup) -> Option<Finding> {
    if checklist.setup.web.is_empty() {
        return None;
    }
    let Some(url) = &domain.bosh_url else {
        return Some(Verdict::Off.of(STEP, "web.bosh_url is not set, so its public URL is unknown"));
    };
    let features = timeout(TIMEOUT, Box::pin(features(&checklist.http, url, &domain.name))).await;
    Some(match features.map_err(anyhow::Error::from).and_then(|features| features) {
        Ok(features) if features.has_child("mechanisms", ns::SASL) => Verdict::Ok.of(STEP, url),
        Ok(_) => Verdict::Warning.of(STEP, format!("{url} offers no login")).with_cure(NO_LOGIN_CURE),
        Err(error) => Verdict::Warning
            .of(STEP, format!("{url}: {}", reason(&error)))
            .with_cure("Route this URL to the path /http-bind of the node, or set web.bosh_url."),
    })
}

/// Opens a session, ends it, and returns its features.
async fn features(http: &HttpClient, url: &str, domain: &str) -> anyhow::Result<Element> {
    let created =
        post(http, url, format!("rid='1' to='{}' ver='1.11' wait='5' hold='1'", escaped(domain))).await?;
    let sid = created.attr("sid").context("the response has no session")?;
    post(http, url, format!("rid='2' sid='{}' type='terminate'", escaped(sid))).await?;
    created.get_child("features", ns::STREAM).cloned().context("the response has no features")
}

async fn post(http: &HttpClient, url: &str, attributes: String) -> anyhow::Result<Element> {
    let body = full(format!("<body xmlns='{}' {attributes}/>", ns::BOSH).into());
    let request = Request::post(url).header(header::CONTENT_TYPE, "text/xml; charset=utf-8");
    let response = http.fetch(request.body(body)?, TIMEOUT, MAX_BYTES).await?;
    if response.status() != StatusCode::OK {
        return Err(HttpError::Status(response.status()).into());
    }
    let event = StreamReader::document(Limits::AFTER_LOGIN).next(&mut &response.body()[..])?;
    let Some(XmlEvent::Element(answer)) = event else { bail!("the response is not an XML element") };
    match answer.attr("condition") {
        Some(condition) => bail!("the server responded with {condition}"),
        None => Ok(answer),
    }
}
