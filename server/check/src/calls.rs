//! Tests the STUN and TURN servers that clients get for calls (XEP-0215): a binding (RFC 8489) and an allocation (RFC 8656).

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::join_all;
use minidom::Element;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket, lookup_host};
use tokio::time::timeout;

use althing_base::runtime::random::random_bytes;
use althing_base::tls::a_label;
use althing_net::servers::targets::is_public;
use althing_proto::ns;
use althing_proto::stun::{self, Credentials, HEADER_BYTES, Refusal, Request, Response, TransactionId};

use super::checklist::Checklist;
use super::client::{Transport, limited};
use super::finding::{Finding, Verdict, alternatives};
use super::login::open_session;
use super::port::{reason, verdict_of};
use super::setup::DomainSetup;

/// Timeout for a lookup, a connection or a request.
const TIMEOUT: Duration = Duration::from_secs(4);
/// RFC 8489 §6.2.1: the time after which a request over UDP is sent again.
const RETRANSMISSION_DELAY: Duration = Duration::from_millis(500);
/// Maximum size of a response over UDP.
const DATAGRAM_BYTES: usize = 4096;
/// Maximum number of addresses of a host that are tested.
const MAX_ADDRESSES: usize = 4;

// RFC 8489 §14.8.
const UNAUTHENTICATED: u16 = 401;
const STALE_NONCE: u16 = 438;

/// A service, as clients get it.
struct Service<'a> {
    kind: &'a str,
    host: &'a str,
    port: u16,
    is_udp: bool,
    username: Option<&'a str>,
    password: Option<&'a str>,
}

impl<'a> Service<'a> {
    /// `None` for a service that is not for calls.
    fn read(element: &'a Element) -> Option<Self> {
        let kind =
            element.attr("type").filter(|kind| matches!(*kind, "stun" | "stuns" | "turn" | "turns"))?;
        let has_tls = kind.ends_with('s');
        Some(Service {
            kind,
            host: element.attr("host")?,
            // RFC 8489 §8.1.
            port: element
                .attr("port")
                .map_or(Some(if has_tls { 5349 } else { 3478 }), |port| port.parse().ok())?,
            is_udp: element.attr("transport").map_or(!has_tls, |transport| transport == "udp"),
            username: element.attr("username"),
            password: element.attr("password"),
        })
    }

    fn has_tls(&self) -> bool {
        self.kind.ends_with('s')
    }

    fn is_turn(&self) -> bool {
        self.kind.starts_with("turn")
    }

    fn step(&self) -> &'static str {
        if self.is_turn() { "TURN" } else { "STUN" }
    }

    fn transport(&self) -> &'static str {
        if self.is_udp { "UDP" } else { "TCP" }
    }
}

/// Asks the node for its services as a user does, and tests each.
pub(super) async fn check(checklist: &Checklist, domain: &DomainSetup) -> Vec<Finding> {
    let no_servers = || {
        vec![Verdict::Off.of(
            "TURN",
            "services.external has no STUN or TURN server, so calls between networks can fail; \
                 see `althing calls setup`",
        )]
    };
    if !checklist.setup.has_services {
        return no_servers();
    }

    let mut session = match Box::pin(open_session(checklist, domain)).await {
        Ok(session) => session,
        Err(finding) => return vec![Finding { step: "TURN", ..finding }],
    };
    let answer = limited(session.client.ask_server("services", ns::EXTERNAL_SERVICES)).await;
    // The deletion of the account ends the session anyway.
    let _closed = limited(session.client.close()).await;

    let list = match answer {
        Ok(list) => list,
        Err(error) => {
            return vec![Verdict::Failed.of("TURN", format!("users get no list of services: {error:#}"))];
        }
    };
    let services: Vec<Service<'_>> = list.children().filter_map(Service::read).collect();
    if services.is_empty() {
        return no_servers();
    }

    let mut findings =
        join_all(services.iter().map(|service| Box::pin(test(checklist, service)))).await.concat();
    if !services.iter().any(Service::is_turn) {
        findings.push(
            Verdict::Off.of("TURN", "services.external has only STUN, so calls on mobile networks can fail"),
        );
    }
    findings
}

/// Tests each address of a service.
async fn test(checklist: &Checklist, service: &Service<'_>) -> Vec<Finding> {
    let step = service.step();
    let host = a_label(service.host);
    if service.is_udp && service.has_tls() {
        let finding = Verdict::Warning.of(step, format!("{host} needs DTLS, which clients do not support"));
        return vec![finding.with_cure("Set transport = \"tcp\" in services.external.")];
    }

    let addresses: Vec<SocketAddr> = match timeout(TIMEOUT, lookup_host((&*host, service.port))).await {
        Ok(Ok(addresses)) => addresses.take(MAX_ADDRESSES).collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    };
    if addresses.is_empty() {
        let finding = Verdict::Unconfirmed.of(step, format!("no address was found for {host}"));
        return vec![finding.with_cure(format!(
            "Correct the host in services.external, or add to DNS:\n  {host}. A (its address)"
        ))];
    }

    let visits = addresses.into_iter().map(|address| async move {
        let port = service.port;
        let transport = service.transport();
        let mut finding = Box::pin(visit(checklist, service, address)).await.unwrap_or_else(|error| {
            let cure = format!(
                "Start the {step} server, and open {transport} port {port} in the firewall.{}",
                if service.has_tls() {
                    " It needs a readable, trusted certificate for this name."
                } else {
                    ""
                }
            );
            verdict_of(&error).of(step, reason(&error)).with_cure(cure)
        });
        let tls = if service.has_tls() { " and TLS" } else { "" };
        finding.text = format!("{} at {address} over {transport}{tls}: {}", service.host, finding.text);
        vec![finding]
    });
    alternatives(join_all(visits).await)
}

async fn visit(checklist: &Checklist, service: &Service<'_>, address: SocketAddr) -> anyhow::Result<Finding> {
    let mut link = timeout(TIMEOUT, Link::open(checklist, service, address)).await??;
    if service.is_turn() {
        return allocate(&mut link, service, address).await;
    }
    let response = link.ask(Request::Binding, None).await?;
    Ok(match (response.refusal, response.mapped) {
        (Some(Refusal { code, reason }), _) => {
            let finding = Verdict::Failed.of("STUN", format!("refuses a binding with {code} {reason}"));
            finding.with_cure(
                "Clients do not authenticate to STUN servers. For coturn, remove secure-stun and no-stun.",
            )
        }
        (None, Some(mapped)) => Verdict::Ok.of("STUN", format!("sees this machine at {}", mapped.ip())),
        (None, None) => Verdict::Failed.of("STUN", "the response has no address"),
    })
}

/// Asks for a relay and releases it. The refusal of the first request has the realm and the nonce (RFC 8489 §9.2.3).
async fn allocate(link: &mut Link, service: &Service<'_>, address: SocketAddr) -> anyhow::Result<Finding> {
    let mut response = link.ask(Request::Allocate, None).await?;
    if response.refusal.is_none() {
        // An allocation that stays ends with its lifetime.
        let _released = link.ask(Request::Release, None).await;
        let finding = Verdict::Warning.of("TURN", "relays for everybody, without credentials");
        return Ok(finding.with_cure(
            "For coturn, set use-auth-secret and static-auth-secret, and check that it can read its file.",
        ));
    }

    let (Some(username), Some(password)) = (service.username, service.password) else {
        let finding = Verdict::Failed.of("TURN", "needs credentials, but users get none");
        return Ok(finding.with_cure("Set secret_file in its services.external entry."));
    };

    let mut has_realm = true;
    for expected in [UNAUTHENTICATED, STALE_NONCE] {
        if response.refusal.as_ref().is_none_or(|refusal| refusal.code != expected) {
            break;
        }
        let realm = response.realm.unwrap_or_default();
        let nonce = response.nonce.unwrap_or_default();
        has_realm = !realm.is_empty();
        // RFC 8489 §9.2.2.
        let key = md5::compute([username.as_bytes(), realm.as_slice(), password.as_bytes()].join(&b':')).0;
        let credentials = Credentials { username, realm: &realm, nonce: &nonce, key };
        response = link.ask(Request::Allocate, Some(&credentials)).await?;
        if response.refusal.is_none() {
            let _released = link.ask(Request::Release, Some(&credentials)).await;
        }
    }

    Ok(judge(&response, address.ip(), has_realm))
}

/// PURE: the finding for the last response to an allocation by the server at `server`.
fn judge(response: &Response, server: IpAddr, has_realm: bool) -> Finding {
    if let Some(Refusal { code, reason }) = &response.refusal {
        let cure = match *code {
            UNAUTHENTICATED => {
                "The secret in services.external must match coturn's static-auth-secret, with use-auth-secret enabled.\n\
                 After a change, restart coturn and run `althing reload`. Compare the clocks of both machines too."
            }
            486 => "Raise user-quota and total-quota in coturn.",
            508 => {
                "It has no free port or no address for a relay: check coturn's min-port, max-port and relay-ip."
            }
            _ => "See the TURN server's log.",
        };
        return Verdict::Failed.of("TURN", format!("refuses a relay with {code} {reason}")).with_cure(cure);
    }

    let Some(relayed) = response.relayed else {
        return Verdict::Failed.of("TURN", "the response has no address");
    };
    let is_reachable = is_public(relayed.ip()) || (server.is_loopback() && relayed.ip().is_loopback());
    if !is_reachable {
        let finding =
            Verdict::Warning.of("TURN", format!("relays at {relayed}, which the internet cannot reach"));
        return finding.with_cure(
            "Behind NAT, run `althing calls setup --public-address ADDRESS`, or set external-ip in coturn.",
        );
    }
    if !has_realm {
        let finding = Verdict::Warning.of("TURN", "has no realm, which some clients require");
        return finding.with_cure("Set realm in coturn to your domain.");
    }

    Verdict::Ok.of("TURN", format!("accepts the credentials, and relays at {relayed}"))
}

/// A connection to a STUN or TURN server.
enum Link {
    Udp(UdpSocket),
    Stream(Box<dyn Transport>),
}

impl Link {
    async fn open(checklist: &Checklist, service: &Service<'_>, address: SocketAddr) -> anyhow::Result<Link> {
        if service.is_udp {
            let any: IpAddr =
                if address.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
            let socket = UdpSocket::bind((any, 0)).await?;
            socket.connect(address).await?;
            return Ok(Link::Udp(socket));
        }
        let tcp = TcpStream::connect(address).await?;
        if !service.has_tls() {
            return Ok(Link::Stream(Box::new(tcp)));
        }
        let name = ServerName::try_from(a_label(service.host).into_owned())?;
        let stream = Box::pin(checklist.http.connector().connect(name, tcp)).await.context("TLS")?;
        Ok(Link::Stream(Box::new(stream)))
    }

    async fn ask(
        &mut self,
        request: Request,
        credentials: Option<&Credentials<'_>>,
    ) -> anyhow::Result<Response> {
        let random = random_bytes::<16>()?;
        let id: TransactionId = std::array::from_fn(|at| random[at]);
        let message = request.write(&id, credentials)?;
        timeout(TIMEOUT, self.exchange(&message, &id)).await?
    }

    async fn exchange(&mut self, message: &[u8], id: &TransactionId) -> anyhow::Result<Response> {
        match self {
            Link::Udp(socket) => {
                let mut buffer = vec![0; DATAGRAM_BYTES];
                loop {
                    socket.send(message).await?;
                    while let Ok(received) = timeout(RETRANSMISSION_DELAY, socket.recv(&mut buffer)).await {
                        let response = Response::parse(&buffer[..received?])?;
                        // Otherwise it is the second response to an earlier request.
                        if response.id == *id {
                            return Ok(response);
                        }
                    }
                }
            }
            Link::Stream(stream) => {
                stream.write_all(message).await?;
                stream.flush().await?;

                let mut header = [0; HEADER_BYTES];
                stream.read_exact(&mut header).await.context("the connection is closed")?;
                let mut bytes = header.to_vec();
                bytes.resize(HEADER_BYTES + stun::body_length(&header)?, 0);
                stream.read_exact(&mut bytes[HEADER_BYTES..]).await.context("the connection is closed")?;

                let response = Response::parse(&bytes)?;
                ensure!(response.id == *id, "the response belongs to another request");
                Ok(response)
            }
        }
    }
}
