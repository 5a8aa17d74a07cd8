//! A WebSocket client (RFC 6455, RFC 7395). It does not use a library, so tests can send invalid frames.

use std::net::SocketAddr;

use althing_proto::ns;
use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use minidom::Element;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::client::{Socket, connect_socket};
use crate::deadline::within;
use crate::endpoint::Endpoint;
use crate::login::Account;
use crate::random;

/// The port of `listen.web_tls` on test nodes.
pub const WEB_TLS: u16 = 5281;
/// The port of `listen.web` on test nodes, without TLS.
pub const WEB: u16 = 5282;
/// The path for XMPP streams.
pub const PATH: &str = "/xmpp-websocket";

/// A message from the server.
#[derive(Debug, PartialEq, Eq)]
pub enum Message {
    /// A text message.
    Text(String),
    /// The answer to a ping.
    Pong(Vec<u8>),
    /// A close frame with its status code.
    Close(u16),
    /// The connection is closed.
    Eof,
}

/// A connection to a WebSocket server.
pub struct WebSocket {
    socket: Socket,
    inbox: Vec<u8>,
    domain: String,
}

/// Connects to the HTTP port for clients. Nothing is sent yet.
///
/// # Errors
/// The connection or the handshake fails.
pub async fn connect(endpoint: &Endpoint, secure: bool) -> Result<Socket> {
    connect_socket(endpoint, SocketAddr::new(endpoint.c2s.ip(), if secure { WEB_TLS } else { WEB }), secure)
        .await
}

/// Connects and sends one HTTP request with these header fields. Returns the status, the header in lower case, and the body.
///
/// # Errors
/// There is no connection, or the answer is not HTTP.
pub async fn ask(
    endpoint: &Endpoint,
    secure: bool,
    path: &str,
    fields: &str,
) -> Result<(u16, String, String)> {
    let mut socket = connect(endpoint, secure).await?;
    ask_on(&mut socket, path, &format!("Host: {}\r\n{fields}", endpoint.domain)).await
}

/// Like [`ask`], on an open connection, and with all header fields of the request.
///
/// # Errors
/// The connection ends, or the answer is not HTTP.
pub async fn ask_on(socket: &mut Socket, path: &str, fields: &str) -> Result<(u16, String, String)> {
    within(path, async {
        socket.write_all(format!("GET {path} HTTP/1.1\r\n{fields}\r\n").as_bytes()).await?;
        let head = read_head(socket).await?;
        let status = head.split(' ').nth(1).and_then(|word| word.parse().ok()).context("no status")?;
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
        let mut body = vec![0; length.map_or(Ok(0), str::parse)?];
        socket.read_exact(&mut body).await?;
        Ok((status, head, String::from_utf8(body)?))
    })
    .await
}

/// Reads the header of an answer. Returns it in lower case.
async fn read_head(socket: &mut Socket) -> Result<String> {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await?);
    }
    Ok(String::from_utf8(head)?.to_ascii_lowercase())
}

/// The header fields of a valid opening handshake.
pub fn handshake_fields() -> String {
    let key = BASE64.encode(&random::hex(8).as_bytes()[..16]);
    format!(
        "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: {key}\r\n\
         Sec-WebSocket-Protocol: xmpp\r\n"
    )
}

impl WebSocket {
    /// Connects and opens a WebSocket. `more` contains additional header fields.
    ///
    /// # Errors
    /// The connection fails, or the server does not open a WebSocket.
    pub async fn open(endpoint: &Endpoint, secure: bool, more: &str) -> Result<WebSocket> {
        let socket = connect(endpoint, secure).await?;
        Box::pin(WebSocket::open_on(socket, endpoint, more)).await
    }

    /// Like [`WebSocket::open`], on an open connection.
    ///
    /// # Errors
    /// The connection ends, or the server does not open a WebSocket.
    pub async fn open_on(mut socket: Socket, endpoint: &Endpoint, more: &str) -> Result<WebSocket> {
        let fields = handshake_fields();
        let request = format!("GET {PATH} HTTP/1.1\r\nHost: {}\r\n{fields}{more}\r\n", endpoint.domain);
        let head = within("the opening handshake", async {
            socket.write_all(request.as_bytes()).await?;
            read_head(&mut socket).await
        })
        .await?;
        ensure!(head.starts_with("http/1.1 101 "), "no WebSocket: {head}");
        ensure!(head.contains("sec-websocket-protocol: xmpp\r\n"), "another subprotocol: {head}");
        Ok(WebSocket { socket, inbox: Vec::new(), domain: endpoint.domain.clone() })
    }

    /// Sends a frame. `first` is its first byte, 0x81 for a complete text message.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn send_frame(&mut self, first: u8, payload: &[u8]) -> Result<()> {
        let mut frame = vec![first];
        match u16::try_from(payload.len()) {
            Ok(length @ 0..=125) => frame.push(0x80 | length.to_be_bytes()[1]),
            Ok(length) => {
                frame.push(0x80 | 126);
                frame.extend_from_slice(&length.to_be_bytes());
            }
            Err(_) => {
                frame.push(0x80 | 127);
                frame.extend_from_slice(&u64::try_from(payload.len())?.to_be_bytes());
            }
        }
        let mask = [0x5A, 0x01, 0xC3, 0x96];
        frame.extend_from_slice(&mask);
        frame.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, mask)| byte ^ mask));
        self.send_bytes(&frame).await
    }

    /// Sends bytes unchanged.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn send_bytes(&mut self, bytes: &[u8]) -> Result<()> {
        within("sending", async {
            self.socket.write_all(bytes).await?;
            Ok(self.socket.flush().await?)
        })
        .await
    }

    /// Sends a text message.
    ///
    /// # Errors
    /// The connection is closed.
    pub async fn send(&mut self, text: &str) -> Result<()> {
        self.send_frame(0x81, text.as_bytes()).await
    }

    /// Waits for the next message.
    ///
    /// # Errors
    /// No message arrives in time, or the server sends an invalid frame.
    pub async fn message(&mut self) -> Result<Message> {
        within("a message", async {
            loop {
                if let Some(message) = self.take()? {
                    return Ok(message);
                }
                let mut chunk = [0; 4096];
                match self.socket.read(&mut chunk).await {
                    Ok(0) | Err(_) => return Ok(Message::Eof),
                    Ok(count) => self.inbox.extend_from_slice(&chunk[..count]),
                }
            }
        })
        .await
    }

    fn take(&mut self) -> Result<Option<Message>> {
        let [first, length, rest @ ..] = self.inbox.as_slice() else { return Ok(None) };
        let (width, length) = match (length, rest) {
            (127, [a, b, c, d, e, f, g, h, ..]) => (8, u64::from_be_bytes([*a, *b, *c, *d, *e, *f, *g, *h])),
            (126, [a, b, ..]) => (2, u64::from(u16::from_be_bytes([*a, *b]))),
            (126 | 127, _) => return Ok(None),
            (short, _) => (0, u64::from(*short)),
        };
        let end = 2 + width + usize::try_from(length)?;
        let Some(payload) = self.inbox.get(2 + width..end) else { return Ok(None) };
        let message = match first {
            0x81 => Message::Text(String::from_utf8(payload.to_vec())?),
            0x8A => Message::Pong(payload.to_vec()),
            0x88 => Message::Close(u16::from_be_bytes(payload.try_into().context("no code")?)),
            other => bail!("a frame that begins with {other:02x}"),
        };
        self.inbox.drain(..end);
        Ok(Some(message))
    }

    /// The element in the next message, which is a document of its own.
    ///
    /// # Errors
    /// The message contains no element.
    pub async fn element(&mut self) -> Result<Element> {
        match self.message().await? {
            Message::Text(text) => text.parse().with_context(|| format!("no document: {text}")),
            other => bail!("expected an element, got {other:?}"),
        }
    }

    /// Waits for the next element that matches `wanted` and drops all others before it.
    ///
    /// # Errors
    /// See [`WebSocket::element`].
    pub async fn recv_until(&mut self, wanted: impl Fn(&Element) -> bool) -> Result<Element> {
        loop {
            let element = self.element().await?;
            if wanted(&element) {
                return Ok(element);
            }
        }
    }

    /// Opens a stream and returns its features.
    ///
    /// # Errors
    /// The server answers differently.
    pub async fn begin(&mut self) -> Result<Element> {
        let open = format!("<open xmlns='{}' to='{}' version='1.0'/>", ns::FRAMING, self.domain);
        self.send(&open).await?;
        let answer = self.element().await?;
        ensure!(answer.is("open", ns::FRAMING), "no <open/>: {answer:?}");
        let features = self.element().await?;
        ensure!(features.is("features", ns::STREAM), "no features: {features:?}");
        Ok(features)
    }

    /// Logs in with PLAIN and binds a resource. Returns the full JID.
    ///
    /// # Errors
    /// A step fails.
    pub async fn log_in(&mut self, account: &Account) -> Result<String> {
        self.begin().await?;
        let data = BASE64.encode(format!("\0{}\0{}", account.user, account.password));
        self.send(&format!("<auth xmlns='{}' mechanism='PLAIN'>{data}</auth>", ns::SASL)).await?;
        let answer = self.element().await?;
        ensure!(answer.is("success", ns::SASL), "no success: {answer:?}");
        self.begin().await?;
        self.send(&format!("<iq xmlns='{}' type='set' id='b'><bind xmlns='{}'/></iq>", ns::CLIENT, ns::BIND))
            .await?;
        let answer = self.element().await?;
        let jid = answer.get_child("bind", ns::BIND).and_then(|bind| bind.get_child("jid", ns::BIND));
        Ok(jid.context("no resource was bound")?.text())
    }
}
