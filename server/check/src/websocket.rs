//! Tests the way of a web client: host-meta (XEP-0156), the WebSocket handshake, and the offer of a login (RFC 7395).

use std::io::ErrorKind;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use hyper::body::Incoming;
use hyper::header;
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use minidom::Element;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::timeout;

use althing_base::runtime::http_client::{HttpClient, HttpError, empty, read_body};
use althing_base::runtime::random::random_bytes;
use althing_base::tls::a_label;
use althing_proto::ns;
use althing_proto::xml::limits::Limits;
use althing_proto::xml::reader::{StreamReader, XmlEvent};

use super::checklist::Checklist;
use super::client::escaped;
use super::finding::{Finding, Verdict};
use super::port::{is_unknown_authority, reason};
use super::records::needs_no_record;
use super::setup::DomainSetup;

/// Timeout for each step.
const TIMEOUT: Duration = Duration::from_secs(8);
/// Maximum size of host-meta and of a WebSocket message.
const MAX_BYTES: usize = 64 * 1024;
/// Maximum number of redirections of host-meta that are followed.
const MAX_REDIRECTIONS: usize = 2;

// RFC 6455 §5.2: bits and opcodes in the first two bytes of a frame.
const FIN: u8 = 0x80;
const MASKED: u8 = 0x80;
const TEXT: u8 = 1;
const CLOSE: u8 = 8;

const CERTIFICATE_CURE: &str =
    "The host needs a valid certificate, with its chain. For your own CA, use --ca FILE.";

pub(super) const NO_LOGIN_CURE: &str = "The node does not know that the proxy terminates TLS; its log says what is missing:\n\
    - the address of the proxy in web.trusted_proxies, such as [\"127.0.0.1\"]\n\
    - the header from the proxy; for nginx: proxy_set_header X-Forwarded-Proto $scheme;";

const UPGRADE_CURE: &str = "The reverse proxy must forward /xmpp-websocket to listen.web as a WebSocket. For nginx:\n  \
    proxy_http_version 1.1;\n  proxy_set_header Upgrade $http_upgrade;\n  proxy_set_header Connection upgrade;";

/// The WebSocket of `domain`, and its host-meta.
pub(super) async fn check(checklist: &Checklist, domain: &DomainSetup) -> Vec<Finding> {
    let Some(url) = &domain.websocket_url else {
        if checklist.setup.web.is_empty() {
            return vec![Verdict::Off.of("WebSocket", "listen.web_tls and listen.web have no address")];
        }
        return vec![
            Verdict::Off.of("WebSocket", "web.websocket_url is not set, so its public URL is unknown"),
        ];
    };
    let (mut findings, host_meta) = tokio::join!(
        Box::pin(stream(checklist, &domain.name, url)),
        Box::pin(host_meta(checklist, &domain.name, url))
    );
    findings.push(host_meta);
    findings
}

async fn stream(checklist: &Checklist, domain: &str, url: &str) -> Vec<Finding> {
    let response = match handshake(&checklist.http, url).await {
        Ok(response) => response,
        Err(error) => return vec![refused(url, &error, checklist.setup.has_websocket_url)],
    };
    let features = timeout(TIMEOUT, Box::pin(features(response, domain))).await;
    let login = match features.map_err(anyhow::Error::from).and_then(|features| features) {
        Ok(features) if features.has_child("mechanisms", ns::SASL) => Verdict::Ok.of("login", "is offered"),
        Ok(_) => Verdict::Failed.of("login", "the stream offers no login").with_cure(NO_LOGIN_CURE),
        Err(error) => {
            let finding =
                Verdict::Failed.of("login", format!("the XMPP stream did not open: {}", reason(&error)));
            finding.with_cure("Route the URL to this server, and see its log.")
        }
    };
    vec![Verdict::Ok.of("WebSocket", url), login]
}

/// RFC 6455 §4.1.
async fn handshake(http: &HttpClient, url: &str) -> anyhow::Result<Response<Incoming>> {
    let key = BASE64.encode(random_bytes::<16>()?);
    let request = Request::get(url.replacen("wss://", "https://", 1))
        .header(header::UPGRADE, "websocket")
        .header(header::CONNECTION, "Upgrade")
        .header(header::SEC_WEBSOCKET_VERSION, "13")
        .header(header::SEC_WEBSOCKET_KEY, key)
        .header(header::SEC_WEBSOCKET_PROTOCOL, "xmpp");
    let response = http.send(request.body(empty())?, TIMEOUT).await?;
    match response.status() {
        StatusCode::SWITCHING_PROTOCOLS => Ok(response),
        status => Err(HttpError::Status(status).into()),
    }
}

/// PURE: the finding for a handshake that has failed. A URL that the operator has not set may be unused.
fn refused(url: &str, error: &anyhow::Error, is_configured: bool) -> Finding {
    const SILENCE_CURE: &str = "Check the DNS record of the host and the firewall, or set web.websocket_url.";
    let (verdict, cure) = match error.downcast_ref::<HttpError>() {
        Some(HttpError::Connect { error, .. }) if error.kind() == ErrorKind::ConnectionRefused => (
            Verdict::Failed,
            "Start the proxy, or set web.websocket_url to the address at which clients connect.",
        ),
        Some(HttpError::Connect { .. } | HttpError::Timeout(_)) => (Verdict::Unconfirmed, SILENCE_CURE),
        Some(HttpError::Tls { error, .. }) if is_unknown_authority(error) => {
            (Verdict::Unconfirmed, CERTIFICATE_CURE)
        }
        Some(HttpError::Tls { .. }) => (Verdict::Failed, CERTIFICATE_CURE),
        Some(HttpError::Status(status)) if status.is_server_error() => (
            Verdict::Failed,
            "The proxy cannot reach listen.web, or the node is not accepting more connections.",
        ),
        Some(HttpError::Status(status)) if status.is_redirection() => (
            Verdict::Failed,
            "Browsers do not follow WebSocket redirects: set web.websocket_url to the final address.",
        ),
        Some(HttpError::Status(_)) => (Verdict::Failed, UPGRADE_CURE),
        _ => (Verdict::Failed, "Correct web.websocket_url."),
    };

    let verdict = if is_configured { verdict } else { Verdict::Unconfirmed };
    verdict.of("WebSocket", format!("{url}: {error}")).with_cure(cure)
}

/// Opens a stream, and returns its features (RFC 7395 §3.4).
async fn features(response: Response<Incoming>, domain: &str) -> anyhow::Result<Element> {
    let mut socket = TokioIo::new(hyper::upgrade::on(response).await?);
    let open = format!("<open xmlns='{}' to='{}' version='1.0'/>", ns::FRAMING, escaped(domain));
    socket.write_all(&frame(TEXT, open.as_bytes())?).await?;
    socket.flush().await?;
    let features = loop {
        let message = read_message(&mut socket).await?;
        let event = StreamReader::document(Limits::AFTER_LOGIN).next(&mut message.as_slice())?;
        let Some(XmlEvent::Element(element)) = event else { bail!("a message is not an XML element") };
        match element.name() {
            "open" => {}
            "features" => break element,
            name => {
                bail!("the server responded with {}", element.children().next().map_or(name, Element::name))
            }
        }
    };
    // The result does not depend on the end of the connection.
    let _closed = socket.write_all(&frame(CLOSE, &[])?).await;
    let _closed = socket.shutdown().await;
    Ok(features)
}

/// A frame of a client (RFC 6455 §5.2).
fn frame(opcode: u8, payload: &[u8]) -> anyhow::Result<Vec<u8>> {
    let mut frame = vec![FIN | opcode];
    match u8::try_from(payload.len()) {
        Ok(length @ 0..=125) => frame.push(MASKED | length),
        _ => {
            frame.push(MASKED | 126);
            frame.extend(u16::try_from(payload.len())?.to_be_bytes());
        }
    }
    let random = random_bytes::<8>()?;
    frame.extend(&random[..4]);
    frame.extend(payload.iter().zip(random[..4].iter().cycle()).map(|(byte, mask)| byte ^ mask));
    Ok(frame)
}

/// Reads the frames of one message of a server, and skips pings.
async fn read_message(socket: &mut (impl AsyncRead + Unpin)) -> anyhow::Result<Vec<u8>> {
    let mut message = Vec::new();
    loop {
        let first = socket.read_u8().await.context("the connection is closed")?;
        let length = match socket.read_u8().await? {
            126 => usize::from(socket.read_u16().await?),
            length @ 0..=125 => usize::from(length),
            _ => bail!("a frame is masked or too large"),
        };
        let opcode = first & 0x0F;
        let start = message.len();
        ensure!(opcode != CLOSE, "the server closed the WebSocket");
        ensure!(start + length <= MAX_BYTES, "a message is too large");
        message.resize(start + length, 0);
        socket.read_exact(&mut message[start..]).await?;
        if opcode > CLOSE {
            message.truncate(start);
        } else if first & FIN != 0 {
            return Ok(message);
        }
    }
}

/// Never more than a warning: many web clients have the URL in their settings.
async fn host_meta(checklist: &Checklist, domain: &str, url: &str) -> Finding {
    const STEP: &str = "host-meta";
    let setup = &checklist.setup;
    if needs_no_record(domain) || (setup.web.is_loopback() && !setup.has_websocket_url) {
        return Verdict::Off.of(STEP, "clients request it on port 443 of a public domain");
    }

    let address = format!("https://{}/.well-known/host-meta", a_label(domain));
    let cure = "Without it, users have to enter the WebSocket URL. Use port 443 in listen.web_tls, or let the\n\
                domain's web server forward /.well-known/host-meta and host-meta.json to the node.";
    let fetched = timeout(TIMEOUT, Box::pin(fetch(&checklist.http, &address))).await;
    let response = match fetched.map_err(anyhow::Error::from).and_then(|response| response) {
        Ok(response) => response,
        Err(error) => {
            return Verdict::Warning.of(STEP, format!("{address}: {}", reason(&error))).with_cure(cure);
        }
    };

    let forms = [url.to_owned(), url.replacen(":443/", "/", 1)];
    if !forms
        .iter()
        .any(|form| response.body().contains(form.as_str()) || response.body().contains(&escaped(form)))
    {
        return Verdict::Warning.of(STEP, format!("{address} does not name {url}")).with_cure(cure);
    }
    // XEP-0156 §3. Browsers refuse two such fields too.
    if response.headers().get_all(header::ACCESS_CONTROL_ALLOW_ORIGIN).iter().count() != 1 {
        let finding = Verdict::Warning.of(STEP, format!("pages from other origins cannot read {address}"));
        return finding.with_cure(
            "It needs the header `Access-Control-Allow-Origin: *` exactly once. The node sends it.",
        );
    }

    Verdict::Ok.of(STEP, address)
}

async fn fetch(http: &HttpClient, address: &str) -> anyhow::Result<Response<String>> {
    let mut address = address.to_owned();
    for _ in 0..=MAX_REDIRECTIONS {
        let (head, body) = http.send(Request::get(&address).body(empty())?, TIMEOUT).await?.into_parts();
        let location = head.headers.get(header::LOCATION).and_then(|location| location.to_str().ok());
        match location.filter(|location| head.status.is_redirection() && location.starts_with("https://")) {
            Some(location) => location.clone_into(&mut address),
            None if head.status != StatusCode::OK => return Err(HttpError::Status(head.status).into()),
            None => {
                let body = read_body(body, MAX_BYTES).await?;
                return Ok(Response::from_parts(head, String::from_utf8_lossy(&body).into_owned()));
            }
        }
    }
    bail!("too many redirects")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_message_is_read_across_frames_and_pings_but_not_without_limit() {
        let frames = b"\x01\x02<a\x89\x01p\x80\x02/>";
        assert_eq!(read_message(&mut &frames[..]).await.unwrap(), b"<a/>");
        for length in 0..frames.len() {
            assert!(read_message(&mut &frames[..length]).await.is_err());
        }
        let endless = [&b"\x00\x7e\xff\xff"[..], &[0; 0xFFFF][..]].concat().repeat(2);
        assert!(read_message(&mut endless.as_slice()).await.unwrap_err().to_string().contains("too large"));
    }
}
