//! The temporary server of one plug-in test, and what the test can ask of it.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, bail};
use serde::Deserialize;
use serde_json::{Value, json, to_value};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use althing_admin::control::AdminClient;
use althing_admin::control::protocol::{Answer, OperationInput, Request};
use althing_admin::operations::entries;
use althing_admin::operations::plugins::{GetPluginLog, PluginLogLine, PutPlugin};
use althing_base::config::Config;
use althing_check::{Client, Target, escaped};
use althing_node::Node;
use althing_plugins::api::{camel_case, unknown};
use althing_plugins::fixture::{Fixture, Stub};
use althing_proto::ns;
use althing_proto::sasl::Secret;
use althing_proto::xml::reader::XmlEvent;
use althing_proto::xml::writer;

use super::summarize;
use crate::cli::console::print_line;

const DOMAIN: &str = "localhost";
const PASSWORD: &str = "althing-test";
/// Timeout for one request of a test.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// A request from `testing.js` of the crate `althing-plugins`.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum TestRequest {
    User { name: String },
    Register { name: String },
    Sleep { milliseconds: u64 },
    Advance { milliseconds: u64 },
    Stub(Stub),
    Stubbed { stub: usize, position: usize },
    Send { client: usize, xml: String },
    Receive { client: usize, milliseconds: u64 },
    Api { method: String, input: Value },
    Fetch { method: String, path: String, headers: String, body: String },
    Print { text: String },
}

/// A node on loopback with one plug-in.
pub(super) struct TestServer {
    node: Node,
    fixture: Arc<Fixture>,
    plugin: String,
    c2s: SocketAddr,
    web: SocketAddr,
    clients: Vec<Client>,
    directory: TempDir,
}

impl TestServer {
    /// Starts the node, and installs the plug-in.
    pub(super) async fn start(plugin: &str, input: &PutPlugin) -> anyhow::Result<Self> {
        let input = to_value(input)?;
        let directory = tempfile::tempdir().context("a temporary directory cannot be created")?;
        let [c2s, web, http] = free_addresses().context("no port on loopback is free")?;
        let text = format!(
            "node.name = 'test'\nnode.data_dir = 'data'\nxmpp.domains = ['{DOMAIN}']\n\
             listen = {{ c2s = ['{c2s}'], c2s_tls = [], web = ['{web}'], http = '{http}' }}\n\
             auth = {{ allow_plaintext = true, scram_iterations = 4096 }}\n\
             registration = {{ enabled = true, unlimited_on_loopback = true }}\n\
             rooms.messages_per_minute = 0\n"
        );

        let file = directory.path().join("althing.toml");
        std::fs::write(&file, text)?;
        // The environment may describe a real server.
        let config = Config::load_with(&file, std::iter::empty::<(String, String)>())?;

        let node = Box::pin(Node::start(config)).await.context("the temporary server did not start")?;
        let server = TestServer {
            fixture: Fixture::create(node.context()),
            node,
            plugin: plugin.to_owned(),
            c2s,
            web,
            clients: Vec::new(),
            directory,
        };

        let installed = async { summarize(&server.admin().await?.run::<PutPlugin>(input).await?) }.await;
        if let Err(error) = installed {
            drop(Box::pin(server.stop()).await);
            return Err(error);
        }
        Ok(server)
    }

    /// Stops the node, deletes its data, and returns the log of the plug-in.
    pub(super) async fn stop(mut self) -> anyhow::Result<Vec<PluginLogLine>> {
        let input = to_value(GetPluginLog { name: self.plugin.clone() })?;
        // A test may have removed the plug-in.
        let log = self.admin().await?.run::<GetPluginLog>(input).await;
        self.clients.clear();
        Box::pin(self.node.stop("the test has ended")).await?;
        Ok(log.into_iter().flat_map(|log| log.lines).collect())
    }

    async fn admin(&self) -> anyhow::Result<AdminClient> {
        let data = self.directory.path().join("data");
        AdminClient::connect(&data).await?.context("the temporary server has no admin socket")
    }

    /// Performs a request in JSON.
    pub(super) async fn respond(&mut self, request: &str) -> anyhow::Result<Value> {
        let request = serde_json::from_str(request).context("invalid arguments")?;
        timeout(REQUEST_TIMEOUT, Box::pin(self.perform(request)))
            .await
            .context("the server did not respond")?
    }

    async fn perform(&mut self, request: TestRequest) -> anyhow::Result<Value> {
        match request {
            TestRequest::User { name } => {
                let address = format!("{name}@{DOMAIN}");
                self.call("putUser", json!({ "user": address, "password": PASSWORD })).await?;
                let mut client = self.connect().await?;
                let jid = client.log_in(&name, &Secret::new(PASSWORD)).await;
                let jid = jid.with_context(|| format!("{name} cannot log in"))?;
                self.clients.push(client);
                Ok(json!({ "client": self.clients.len() - 1, "jid": jid }))
            }
            TestRequest::Register { name } => {
                let mut client = self.connect().await?;
                client.open_stream().await?;
                let fields =
                    format!("<username>{}</username><password>{PASSWORD}</password>", escaped(&name));
                let query = format!("<query xmlns='{}'>{fields}</query>", ns::REGISTER);
                client.send(&format!("<iq type='set' id='register'>{query}</iq>")).await?;
                describe(client.event().await?)
            }
            TestRequest::Sleep { milliseconds } => {
                tokio::time::sleep(Duration::from_millis(milliseconds)).await;
                Ok(Value::Null)
            }
            TestRequest::Advance { milliseconds } => {
                self.fixture.advance(self.node.context(), Duration::from_millis(milliseconds)).await?;
                Ok(Value::Null)
            }
            TestRequest::Stub(stub) => Ok(self.fixture.add_stub(stub).into()),
            TestRequest::Stubbed { stub, position } => Ok(self.fixture.request(stub, position).into()),
            TestRequest::Send { client, xml } => self.client(client)?.send(&xml).await.map(|()| Value::Null),
            TestRequest::Receive { client, milliseconds } => {
                let event = timeout(Duration::from_millis(milliseconds), self.client(client)?.event()).await;
                let Ok(event) = event else { return Ok(Value::Null) };
                describe(event?)
            }
            TestRequest::Api { method, input } => self.call(&method, input).await,
            TestRequest::Fetch { method, path, headers, body } => {
                let plugin = &self.plugin;
                let web = self.web;
                let length = body.len();
                // With HTTP/1.0, the response is not chunked and ends with the connection.
                let request = format!(
                    "{method} /plugins/{plugin}{path} HTTP/1.0\r\nhost: {web}\r\ncontent-length: {length}\r\n{headers}\r\n{body}"
                );

                let mut stream = TcpStream::connect(web).await?;
                let mut response = String::new();
                stream.write_all(request.as_bytes()).await?;
                stream.read_to_string(&mut response).await?;
                Ok(response.into())
            }
            TestRequest::Print { text } => Ok(print_line(text).map(|()| Value::Null)?),
        }
    }

    async fn connect(&self) -> anyhow::Result<Client> {
        let target = Target {
            address: self.c2s.to_string(),
            domain: DOMAIN.to_owned(),
            content: ns::CLIENT,
            tls: None,
            is_direct_tls: false,
        };
        Client::connect(&target, &Config::default().listen).await
    }

    fn client(&mut self, index: usize) -> anyhow::Result<&mut Client> {
        self.clients.get_mut(index).context("this client belongs to another test")
    }

    /// Performs an operation as the operator.
    async fn call(&self, method: &str, input: Value) -> anyhow::Result<Value> {
        let Some(entry) = entries().find(|entry| camel_case(entry.spec.name) == method) else {
            let methods = Vec::from_iter(entries().map(|entry| camel_case(entry.spec.name)));
            bail!(unknown("API operation", method, methods.iter().map(String::as_str)));
        };
        let request = Request::Operation { name: entry.spec.name.to_owned(), input: OperationInput(input) };
        expect_answer!(Answer::Operation { output } = self.admin().await?.ask(&request).await?);
        Ok(output)
    }
}

/// A received stanza for the test.
fn describe(event: XmlEvent) -> anyhow::Result<Value> {
    let XmlEvent::Element(stanza) = event else {
        bail!("the server has ended the stream: check that the client sent well-formed XML")
    };
    Ok(json!({
        "name": stanza.name(),
        "type": stanza.attr("type"),
        "id": stanza.attr("id"),
        "from": stanza.attr("from"),
        "body": stanza.get_child("body", ns::CLIENT).map(|body| body.text()),
        "active": stanza.has_child("active", ns::CHAT_STATES),
        "private": stanza.has_child("private", "urn:althing:commands:0"),
        "xml": writer::to_string(&stanza, ns::CLIENT),
    }))
}

/// Three different addresses that were free a moment ago.
fn free_addresses() -> std::io::Result<[SocketAddr; 3]> {
    let bind = || TcpListener::bind("127.0.0.1:0");
    let first = bind()?;
    let second = bind()?;
    let third = bind()?;
    Ok([first.local_addr()?, second.local_addr()?, third.local_addr()?])
}
