//! The test client: one end of an XML stream, for users, components and other servers, over TCP or TLS.

use std::net::SocketAddr;
use std::time::Duration;

use althing_proto::ns;
use althing_proto::sasl::TlsInfo;
use althing_proto::xml::limits::Limits;
use althing_proto::xml::reader::{StreamHeader, StreamReader, XmlEvent};
use anyhow::{Context, Result, bail, ensure};
use futures_util::FutureExt as _;
use minidom::Element;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::deadline::{step, within};
use crate::endpoint::Endpoint;
use crate::script::captures::escape_xml;
use crate::tls::{self, Versions};

/// Limits for XML from the server. They are higher than the server's limits for clients.
const LIMITS: Limits = Limits { stanza_bytes: 8 << 20, depth: 2048, attributes: 1024, children: 1 << 20 };

/// An event on a stream.
#[derive(Debug)]
pub enum Event {
    /// The server's stream header.
    Header(StreamHeader),
    /// A stanza, stream features, a stream error, or an answer of SASL or STARTTLS.
    Element(Element),
    /// `</stream:stream>`
    End,
    /// The connection was closed or reset.
    Eof,
}

impl From<XmlEvent> for Event {
    fn from(event: XmlEvent) -> Self {
        match event {
            XmlEvent::StreamStart(header) => Event::Header(header),
            XmlEvent::Element(element) => Event::Element(element),
            XmlEvent::StreamEnd => Event::End,
        }
    }
}

/// The encryption of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Security {
    /// Plain TCP.
    Plain,
    /// STARTTLS (RFC 6120 §5).
    StartTls,
    /// TLS from the first byte (XEP-0368).
    DirectTls,
}

/// The transport of a connection.
pub trait Transport: AsyncRead + AsyncWrite + Unpin + Send + Sync {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + Sync> Transport for T {}

/// A connection with any transport.
pub type Socket = Box<dyn Transport>;

/// Opens a TCP connection.
///
/// # Errors
/// It fails, or takes too long.
pub async fn connect_tcp(address: SocketAddr) -> Result<TcpStream> {
    let connected = within("connecting", async { Ok(TcpStream::connect(address).await?) }).await;
    let tcp = connected.with_context(|| format!("no connection to {address}"))?;
    tcp.set_nodelay(true)?;
    Ok(tcp)
}

/// Connects to a port of a node, with TLS from the first byte if `secure`.
///
/// # Errors
/// The connection or the handshake fails.
pub async fn connect_socket(endpoint: &Endpoint, address: SocketAddr, secure: bool) -> Result<Socket> {
    let tcp = connect_tcp(address).await?;
    if !secure {
        return Ok(Box::new(tcp));
    }
    Ok(tls::handshake(tcp, &endpoint.domain, &endpoint.authority, Versions::Any, false).await?)
}

/// The header of a stream with this content namespace and these attributes.
pub fn stream_header(content: &str, attributes: &[(&str, &str)]) -> String {
    let attributes: String =
        attributes.iter().map(|(name, value)| format!(" {name}='{}'", escape_xml(value))).collect();
    format!("{XML_DECLARATION}<stream:stream xmlns='{content}' xmlns:stream='{}'{attributes}>", ns::STREAM)
}

/// The beginning of each [`stream_header`]. It is optional (RFC 6120 §11.5).
pub const XML_DECLARATION: &str = "<?xml version='1.0'?>";

/// The header of a client stream to `domain`.
pub fn client_header(domain: &str) -> String {
    stream_header(ns::CLIENT, &[("to", domain), ("version", "1.0")])
}

/// One end of an XML stream. Received stanzas are in the namespace `jabber:client`. Drop closes the connection.
///
/// Until [`Client::bound`], it reads only while the test waits for an event, so it can play a slow client.
pub struct Client {
    socket: Socket,
    /// The task that reads ahead. It is aborted on drop.
    read_ahead: JoinSet<()>,
    /// Bytes that are not parsed yet.
    inbox: Vec<u8>,
    reader: StreamReader,
    content: &'static str,
    domain: String,
    jid: String,
    bindings: TlsInfo,
    sequence: u64,
    timeout: Duration,
}

impl Client {
    /// A stream with this content namespace on an open connection. Sends nothing.
    pub fn new(socket: Socket, content: &'static str, domain: &str) -> Client {
        Client {
            socket,
            read_ahead: JoinSet::new(),
            inbox: Vec::new(),
            reader: StreamReader::new(LIMITS).with_content(content),
            content,
            domain: domain.to_owned(),
            jid: String::new(),
            bindings: TlsInfo::default(),
            sequence: 0,
            timeout: step(),
        }
    }

    /// Connects to a port for users, with a TLS handshake for [`Security::DirectTls`]. Sends no XML.
    ///
    /// # Errors
    /// The connection or the handshake fails.
    pub async fn connect(endpoint: &Endpoint, security: Security, versions: Versions) -> Result<Client> {
        let direct = security == Security::DirectTls;
        let tcp = connect_tcp(if direct { endpoint.c2s_tls } else { endpoint.c2s }).await?;
        let mut client = Client::new(Box::new(tcp), ns::CLIENT, &endpoint.domain);
        if direct {
            client.handshake(endpoint, versions, true).await?;
        }
        Ok(client)
    }

    /// Connects with this kind of encryption and opens a stream. Returns the client and the features.
    ///
    /// # Errors
    /// A step fails.
    pub async fn open(
        endpoint: &Endpoint,
        security: Security,
        versions: Versions,
    ) -> Result<(Client, Element)> {
        let mut client = Client::connect(endpoint, security, versions).await?;
        let mut features = client.restart().await?;
        if security == Security::StartTls {
            ensure!(features.has_child("starttls", ns::TLS), "STARTTLS is not offered");
            client.request_tls().await?;
            client.handshake(endpoint, versions, false).await?;
            features = client.restart().await?;
        }
        Ok((client, features))
    }

    /// Requests STARTTLS (RFC 6120 §5.4.2). The handshake follows.
    pub(crate) async fn request_tls(&mut self) -> Result<()> {
        self.send(&format!("<starttls xmlns='{}'/>", ns::TLS)).await?;
        let answer = self.element().await?;
        ensure!(answer.is("proceed", ns::TLS), "STARTTLS was answered with {answer:?}");
        ensure!(self.inbox.is_empty(), "bytes before the handshake");
        Ok(())
    }

    async fn handshake(&mut self, endpoint: &Endpoint, versions: Versions, direct: bool) -> Result<()> {
        let tls = tls::handshake(self.take_socket(), &endpoint.domain, &endpoint.authority, versions, direct)
            .await?;
        let connection = tls.get_ref().1;
        self.bindings = TlsInfo {
            exporter: tls::exporter(connection).ok(),
            server_end_point: tls::server_end_point(connection).ok(),
        };
        self.socket = tls;
        Ok(())
    }

    /// Takes the connection away, for example to put TLS on it.
    pub fn take_socket(&mut self) -> Socket {
        std::mem::replace(&mut self.socket, Box::new(tokio::io::empty()))
    }

    /// Breaks the connection. Dropping the socket of a [bound](Client::bound) client would leave it open until more data arrives.
    pub fn disconnect(&mut self) {
        self.read_ahead.abort_all();
        drop(self.take_socket());
    }

    /// Continues on this connection.
    pub(crate) fn set_socket(&mut self, socket: Socket) {
        self.socket = socket;
    }

    /// Sends the header of a new client stream and returns the server's features.
    ///
    /// # Errors
    /// The server sends something other than a header and features, for example a stream error.
    pub async fn restart(&mut self) -> Result<Element> {
        Ok(self.restart_with(&client_header(&self.domain)).await?.1)
    }

    /// Like [`Client::restart`], with this header. Also returns the id of the stream.
    ///
    /// # Errors
    /// See [`Client::restart`].
    pub async fn restart_with(&mut self, header: &str) -> Result<(String, Element)> {
        self.send(header).await?;
        let header = self.recv_header().await?;
        ensure!(header.version.as_deref() == Some("1.0"), "the header's version: {:?}", header.version);
        let id = header.id.filter(|id| !id.is_empty()).context("the header has no id")?;
        let features = self.recv().await?;
        ensure!(features.is("features", ns::STREAM), "expected features, got {features:?}");
        Ok((id, features))
    }

    /// Waits for the header of a new stream.
    ///
    /// # Errors
    /// Another event arrives, or none in time.
    pub async fn recv_header(&mut self) -> Result<StreamHeader> {
        self.reader = StreamReader::new(LIMITS).with_content(self.content);
        match self.event().await? {
            Event::Header(header) => Ok(header),
            other => bail!("expected the server's header, got {other:?}"),
        }
    }

    /// Makes this the client of the full JID `jid`. From now on, a background task reads into an unbounded buffer, so that the
    /// client never slows the server down.
    pub fn bound(mut self, jid: String) -> Client {
        let (mut input, output) = tokio::io::split(self.take_socket());
        let (mut buffer, buffered) = tokio::io::duplex(usize::MAX);
        self.read_ahead.spawn(async move {
            // An error is the end of the connection too.
            let _ = tokio::io::copy(&mut input, &mut buffer).await;
        });
        Client { socket: Box::new(tokio::io::join(buffered, output)), jid, ..self }
    }

    /// The connection's data for channel binding.
    pub fn bindings(&self) -> &TlsInfo {
        &self.bindings
    }

    /// The bound full JID.
    pub fn jid(&self) -> &str {
        &self.jid
    }

    /// The bare JID of the account.
    pub fn bare(&self) -> &str {
        self.jid.split('/').next().unwrap_or_default()
    }

    /// The domain of the account, or of the component.
    pub fn domain(&self) -> &str {
        &self.domain
    }

    /// An id that this client has not used before.
    pub fn fresh_id(&mut self) -> String {
        self.sequence += 1;
        format!("t{}", self.sequence)
    }

    /// Sends XML text unchanged.
    ///
    /// # Errors
    /// The connection is closed, or does not accept the text in time.
    pub async fn send(&mut self, xml: &str) -> Result<()> {
        within("sending", async {
            self.socket.write_all(xml.as_bytes()).await?;
            self.socket.flush().await?;
            Ok(())
        })
        .await
    }

    /// Sets the maximum time to wait for an event. The default is one step.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Waits for the next event.
    ///
    /// # Errors
    /// No event arrives in time, or the server sends invalid XML.
    pub async fn event(&mut self) -> Result<Event> {
        let event = tokio::time::timeout(self.timeout, self.read_event()).await;
        event.with_context(|| format!("nothing more came to {} within {:?}", self.name(), self.timeout))?
    }

    /// The next event, if one has already arrived.
    ///
    /// # Errors
    /// The server has sent invalid XML.
    pub fn event_now(&mut self) -> Result<Option<Event>> {
        tokio::task::unconstrained(self.read_event()).now_or_never().transpose()
    }

    async fn read_event(&mut self) -> Result<Event> {
        loop {
            let mut input = self.inbox.as_slice();
            let event = self.reader.next(&mut input).context("the server sent bad XML")?;
            let consumed = self.inbox.len() - input.len();
            self.inbox.drain(..consumed);
            if let Some(event) = event {
                return Ok(event.into());
            }
            self.inbox.reserve(16 * 1024);
            // If the server closes the connection while the client is still writing, the client sees a reset.
            if !matches!(self.socket.read_buf(&mut self.inbox).await, Ok(1..)) {
                return Ok(Event::Eof);
            }
        }
    }

    /// Waits for the next event, which must be an element. It can be a stream error.
    ///
    /// # Errors
    /// Another event arrives, or none in time.
    pub async fn element(&mut self) -> Result<Element> {
        match self.event().await? {
            Event::Element(element) => Ok(element),
            other => bail!("expected an element for {}, got {other:?}", self.name()),
        }
    }

    /// Waits for the next element, usually a stanza.
    ///
    /// # Errors
    /// A stream error, the end of the stream, or no element in time.
    pub async fn recv(&mut self) -> Result<Element> {
        let element = self.element().await?;
        ensure!(
            !element.is("error", ns::STREAM),
            "stream error for {}: {}",
            self.name(),
            condition_of(&element)
        );
        Ok(element)
    }

    /// Waits for the next stanza that matches `wanted` and drops all others before it.
    ///
    /// # Errors
    /// See [`Client::recv`].
    pub async fn recv_until(&mut self, wanted: impl Fn(&Element) -> bool) -> Result<Element> {
        loop {
            let stanza = self.recv().await?;
            if wanted(&stanza) {
                return Ok(stanza);
            }
        }
    }

    /// Sends an IQ with this payload and returns the answer, which can be an error. Other stanzas before it are dropped.
    ///
    /// # Errors
    /// The answer does not arrive in time, or the stream ends.
    pub async fn iq(&mut self, kind: &str, to: Option<&str>, payload: &str) -> Result<Element> {
        let id = self.fresh_id();
        let to = to.map(|jid| format!(" to='{jid}'")).unwrap_or_default();
        self.send(&format!("<iq type='{kind}' id='{id}'{to}>{payload}</iq>")).await?;
        self.recv_until(|stanza| stanza.name() == "iq" && stanza.attr("id") == Some(&id)).await
    }

    /// Pings the server (XEP-0199). An error also counts as an answer.
    ///
    /// # Errors
    /// See [`Client::iq`].
    pub async fn ping(&mut self) -> Result<()> {
        let to = self.domain().to_owned();
        self.iq("get", Some(&to), &format!("<ping xmlns='{}'/>", ns::PING)).await.map(drop)
    }

    /// Sends initial presence and waits until the server returns it to this client (RFC 6121 §4.2.2).
    ///
    /// # Errors
    /// The presence is not returned in time.
    pub async fn come_online(&mut self) -> Result<()> {
        self.send("<presence/>").await?;
        let own = self.jid.clone();
        self.recv_until(|stanza| stanza.name() == "presence" && stanza.attr("from") == Some(&own)).await?;
        Ok(())
    }

    /// Closes the stream and waits until the server has closed its own (RFC 6120 §4.4). Stanzas before that are dropped.
    ///
    /// # Errors
    /// The server does not close its stream in time, or sends a stream error.
    pub async fn close(mut self) -> Result<()> {
        self.send("</stream:stream>").await?;
        loop {
            match self.event().await? {
                Event::End => return Ok(()),
                Event::Eof => bail!("the connection ended without </stream:stream>"),
                Event::Element(element) => {
                    ensure!(!element.is("error", ns::STREAM), "stream error: {}", condition_of(&element));
                }
                Event::Header(_) => bail!("a second stream header"),
            }
        }
    }

    /// Waits for a stream error and returns the name of its condition.
    ///
    /// # Errors
    /// The stream ends without an error, or does not end in time.
    pub async fn expect_stream_error(&mut self) -> Result<String> {
        loop {
            let element = self.element().await.context("no stream error")?;
            if element.is("error", ns::STREAM) {
                return Ok(condition_of(&element));
            }
        }
    }

    /// The name of the client in errors.
    fn name(&self) -> &str {
        if self.jid.is_empty() { &self.domain } else { &self.jid }
    }
}

/// The name of the defined condition of a stream or stanza error element.
pub fn condition_of(error: &Element) -> String {
    let condition = error.children().find(|child| {
        (child.ns() == ns::STREAM_ERRORS || child.ns() == ns::STANZA_ERRORS) && child.name() != "text"
    });
    condition.map_or_else(|| "no condition".to_owned(), |child| child.name().to_owned())
}

/// The condition of an error stanza.
///
/// # Errors
/// The stanza is not an error.
pub fn stanza_error(stanza: &Element) -> Result<String> {
    ensure!(stanza.attr("type") == Some("error"), "no error: type {:?}", stanza.attr("type"));
    let error =
        stanza.children().find(|child| child.name() == "error").context("an error without <error/>")?;
    Ok(condition_of(error))
}
