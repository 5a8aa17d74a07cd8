//! A small XMPP client: it logs in, binds a resource, and exchanges a message (RFC 6120).

use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use futures_util::future::LocalBoxFuture;
use minidom::Element;
use rustls_pki_types::{CertificateDer, ServerName};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use althing_base::config::Listen;
use althing_base::runtime::random::random_text;
use althing_base::tls::a_label;
use althing_proto::ns;
use althing_proto::sasl::client::{ClientBinding, ScramClient};
use althing_proto::sasl::{Mechanism, Secret};
use althing_proto::xml::limits::Limits;
use althing_proto::xml::reader::{StreamReader, XmlEvent};
use althing_proto::xml::writer::write_attr_value;

/// Timeout for each step of a client.
const STEP_TIMEOUT: Duration = Duration::from_secs(15);

/// TCP or TLS.
pub(super) trait Transport: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Transport for T {}

/// How a client reaches the server.
pub struct Target {
    /// `host:port`.
    pub address: String,
    /// The domain that the stream is addressed to.
    pub domain: String,
    /// The namespace of the stream: that of clients, or of servers (RFC 6120 §4.8.2).
    pub content: &'static str,
    /// `None` for a server without a certificate.
    pub tls: Option<TlsConnector>,
    /// Whether the port begins with TLS (XEP-0368) instead of STARTTLS.
    pub is_direct_tls: bool,
}

/// No TCP connection was made.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(super) struct NoConnection(std::io::Error);

/// A stream to the server. No method has a timeout of its own.
pub struct Client {
    socket: BufReader<Box<dyn Transport>>,
    reader: StreamReader,
    domain: String,
    content: &'static str,
    certificates: Vec<CertificateDer<'static>>,
}

impl Client {
    /// Connects and negotiates TLS. In a network of `listen.proxy_protocol`, a node expects a header from this machine. A load
    /// balancer in between adds its own, and then the second attempt, without a header, succeeds.
    pub fn connect<'a>(target: &'a Target, listen: &'a Listen) -> LocalBoxFuture<'a, anyhow::Result<Self>> {
        Box::pin(async move {
            let mut tcp = TcpStream::connect(&target.address).await.map_err(NoConnection)?;
            if !listen.expects_proxy_header(tcp.local_addr()?.ip()) {
                return Client::negotiate(tcp, target).await;
            }
            tcp.write_all(b"PROXY UNKNOWN\r\n").await?;
            let first = match Client::negotiate(tcp, target).await {
                Ok(client) => return Ok(client),
                Err(error) => error,
            };
            let second = Client::negotiate(TcpStream::connect(&target.address).await?, target).await;
            second.with_context(|| format!("with a PROXY header: {first:#}; without one"))
        })
    }

    async fn negotiate(tcp: TcpStream, target: &Target) -> anyhow::Result<Self> {
        tcp.set_nodelay(true)?;
        let mut client = Client::over(tcp, target);
        let Some(tls) = &target.tls else { return Ok(client) };
        if !target.is_direct_tls {
            ensure!(client.open_stream().await?.has_child("starttls", ns::TLS), "STARTTLS is not offered");
            client.send(&format!("<starttls xmlns='{}'/>", ns::TLS)).await?;
            client.expect("proceed").await?;
        }
        let name = ServerName::try_from(a_label(&target.domain).trim_matches(['[', ']']).to_owned())?;
        let stream = Box::pin(tls.connect(name, client.socket.into_inner())).await.context("TLS")?;
        let certificates = stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec();
        Ok(Client { certificates, ..Client::over(stream, target) })
    }

    fn over(transport: impl Transport + 'static, target: &Target) -> Self {
        let reader = StreamReader::new(Limits::AFTER_LOGIN);
        Client {
            socket: BufReader::new(Box::new(transport)),
            reader,
            domain: target.domain.clone(),
            content: target.content,
            certificates: Vec::new(),
        }
    }

    /// The certificate of the server with its chain. Empty without TLS.
    pub(super) fn certificates(&self) -> &[CertificateDer<'static>] {
        &self.certificates
    }

    /// Authenticates and binds a resource. Returns the full JID.
    pub fn log_in<'a>(
        &'a mut self,
        user: &'a str,
        password: &'a Secret,
    ) -> LocalBoxFuture<'a, anyhow::Result<String>> {
        Box::pin(async move {
            let features = self.open_stream().await?;
            let offered = features.get_child("mechanisms", ns::SASL).into_iter().flat_map(Element::children);
            let offered: Vec<String> = offered.map(Element::text).collect();

            let mut known = offered.iter().filter_map(|name| Mechanism::from_name(name));
            if let Some(scram) = known.find(|mechanism| mechanism.hash().is_some() && !mechanism.is_plus()) {
                let binding = ClientBinding::Unsupported;
                let nonce = random_text()?;
                let client = ScramClient::new(scram, user, password.expose(), None, binding, &nonce)?;
                self.send_auth(scram.name(), &client.first()).await?;
                let (verify, proof) =
                    client.respond(&BASE64.decode(self.expect("challenge").await?.text())?)?;
                self.send(&format!("<response xmlns='{}'>{}</response>", ns::SASL, BASE64.encode(proof)))
                    .await?;
                verify.finish(&BASE64.decode(self.expect("success").await?.text())?)?;
            } else {
                ensure!(
                    offered.iter().any(|name| name == "PLAIN"),
                    "this check needs PLAIN, or SCRAM without channel binding, but the server offers [{}]",
                    offered.join(", ")
                );
                self.send_auth("PLAIN", format!("\0{user}\0{}", password.expose()).as_bytes()).await?;
                self.expect("success").await?;
            }

            self.open_stream().await?;
            self.send(&format!("<iq type='set' id='bind'><bind xmlns='{}'/></iq>", ns::BIND)).await?;
            let result = self.expect("iq").await?;
            let jid = result.get_child("bind", ns::BIND).and_then(|bind| bind.get_child("jid", ns::BIND));
            Ok(jid.context("the server did not bind a resource")?.text())
        })
    }

    /// Sends a chat message. `body` needs no escaping.
    pub(super) async fn send_message(&mut self, to: &str, body: &str) -> anyhow::Result<()> {
        self.send(&format!("<message type='chat' to='{}'><body>{body}</body></message>", escaped(to))).await
    }

    /// Waits for a message with this body, and skips other stanzas. An error of the server ends the wait.
    pub(super) async fn receive_message(&mut self, body: &str) -> anyhow::Result<()> {
        while self.element().await?.get_child("body", ns::CLIENT).is_none_or(|found| found.text() != body) {}
        Ok(())
    }

    /// Sends the server a request with an empty element, and returns the element of this name in the result.
    pub(super) async fn ask_server(&mut self, name: &str, namespace: &str) -> anyhow::Result<Element> {
        let to = escaped(&self.domain);
        self.send(&format!("<iq type='get' id='check' to='{to}'><{name} xmlns='{namespace}'/></iq>")).await?;
        loop {
            let answer = self.element().await?;
            if answer.attr("id") == Some("check") {
                return answer.get_child(name, namespace).cloned().context("the result is empty");
            }
        }
    }

    /// Ends the stream, and waits until the server has ended its own.
    pub(super) async fn close(mut self) -> anyhow::Result<()> {
        self.send("</stream:stream>").await?;
        while !matches!(self.event().await?, XmlEvent::StreamEnd) {}
        Ok(())
    }

    /// Begins a new stream, and returns its features.
    pub fn open_stream(&mut self) -> LocalBoxFuture<'_, anyhow::Result<Element>> {
        Box::pin(async move {
            self.reader = StreamReader::new(Limits::AFTER_LOGIN);
            let content = self.content;
            let stream = ns::STREAM;
            let to = escaped(&self.domain);
            self.send(&format!(
                "<stream:stream xmlns='{content}' xmlns:stream='{stream}' to='{to}' version='1.0'>"
            ))
            .await?;
            self.expect("features").await
        })
    }

    async fn send_auth(&mut self, mechanism: &str, data: &[u8]) -> anyhow::Result<()> {
        let data = BASE64.encode(data);
        self.send(&format!("<auth xmlns='{}' mechanism='{mechanism}'>{data}</auth>", ns::SASL)).await
    }

    /// Sends raw XML.
    pub fn send<'a>(&'a mut self, xml: &'a str) -> LocalBoxFuture<'a, anyhow::Result<()>> {
        Box::pin(async move {
            self.socket.write_all(xml.as_bytes()).await?;
            Ok(self.socket.flush().await?)
        })
    }

    async fn expect(&mut self, name: &str) -> anyhow::Result<Element> {
        let element = self.element().await?;
        ensure!(element.name() == name, "the server sent <{}/> instead of <{name}/>", element.name());
        Ok(element)
    }

    /// The next element. A stream error, a SASL failure and a stanza error are errors.
    async fn element(&mut self) -> anyhow::Result<Element> {
        let element = loop {
            match self.event().await? {
                XmlEvent::StreamStart(_) => {}
                XmlEvent::Element(element) => break element,
                XmlEvent::StreamEnd => bail!("the server has ended the stream"),
            }
        };
        let error = match element.name() {
            "error" | "failure" => Some(&element),
            _ => element.get_child("error", ns::CLIENT),
        };
        if let Some(error) = error {
            bail!("the server responded with {}", error.children().next().map_or("an error", Element::name));
        }
        Ok(element)
    }

    /// Reads the next event. Cancel safe.
    pub fn event(&mut self) -> LocalBoxFuture<'_, anyhow::Result<XmlEvent>> {
        Box::pin(async move {
            // The first pass has no new bytes: the reader may have another event from earlier ones.
            loop {
                let mut input = self.socket.buffer();
                let before = input.len();
                let event = self.reader.next(&mut input).context("the response is not an XMPP stream")?;
                let consumed = before - input.len();
                self.socket.consume(consumed);
                if let Some(event) = event {
                    return Ok(event);
                }
                ensure!(!self.socket.fill_buf().await?.is_empty(), "the server has closed the connection");
            }
        })
    }
}

/// The text of an attribute.
pub fn escaped(value: &str) -> String {
    let mut out = Vec::new();
    write_attr_value(value, &mut out);
    String::from_utf8_lossy_owned(out)
}

/// Runs a step of a client, with a timeout.
pub(super) async fn limited<T>(step: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    let late = |_| Err(anyhow!("no response in {} s", STEP_TIMEOUT.as_secs()));
    timeout(STEP_TIMEOUT, step).await.unwrap_or_else(late)
}
