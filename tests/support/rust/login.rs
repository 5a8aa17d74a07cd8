//! Registration, SASL and resource binding of the test client.

use althing_proto::ns;
use althing_proto::sasl::client::{ClientBinding, ScramClient};
use althing_proto::sasl::{ChannelBinding, Mechanism};
use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use minidom::Element;

use crate::client::{Client, Security, stanza_error};
use crate::endpoint::Endpoint;
use crate::random;
use crate::script::captures::escape_xml;
use crate::tls::Versions;

/// An account and its password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// The localpart.
    pub user: String,
    /// The password in plain text.
    pub password: String,
}

impl Account {
    /// A new account with a random password. Its name is unique and begins with `prefix`.
    pub fn fresh(prefix: &str) -> Account {
        Account { user: format!("{prefix}-{}", random::hex(6)), password: random::hex(8) }
    }

    /// The bare JID at `domain`.
    pub fn bare(&self, domain: &str) -> String {
        format!("{}@{domain}", self.user)
    }
}

/// The client's use of channel binding (RFC 5802 §6).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Binding {
    /// `n`: the client does not support it.
    Unsupported,
    /// `y`: the client supports it, but believes that the server does not.
    NotOffered,
    /// `p=`: the client uses this type.
    Use(ChannelBinding),
}

/// The result of a login.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// The login was successful.
    Accepted,
    /// The condition of the failure (RFC 6120 §6.5).
    Refused(String),
}

/// The names of the mechanisms in `features`.
pub fn offered(features: &Element) -> Vec<String> {
    features
        .get_child("mechanisms", ns::SASL)
        .map(|list| list.children().map(Element::text).collect())
        .unwrap_or_default()
}

/// The strongest offered mechanism without channel binding.
///
/// # Errors
/// There is none.
pub fn choose(features: &Element) -> Result<Mechanism> {
    let offered = offered(features);
    Mechanism::ALL
        .into_iter()
        .find(|mechanism| !mechanism.is_plus() && offered.iter().any(|name| name == mechanism.name()))
        .with_context(|| format!("no usable mechanism among {offered:?}"))
}

/// Logs in with this mechanism, even if the server has not offered it.
///
/// # Errors
/// Results other than success and SASL failures, for example a wrong signature of the server.
pub async fn authenticate(
    stream: &mut Client,
    account: &Account,
    mechanism: Mechanism,
    binding: Binding,
) -> Result<Verdict> {
    if mechanism == Mechanism::Plain {
        let message = format!("\0{}\0{}", account.user, account.password);
        start(stream, mechanism, message.as_bytes()).await?;
        return match sasl_answer(stream).await? {
            Answer::Success(_) => Ok(Verdict::Accepted),
            Answer::Failure(condition) => Ok(Verdict::Refused(condition)),
            Answer::Challenge(_) => bail!("PLAIN was answered with a challenge"),
        };
    }
    let info = stream.bindings().clone();
    let binding = match binding {
        Binding::Unsupported => ClientBinding::Unsupported,
        Binding::NotOffered => ClientBinding::NotOffered,
        Binding::Use(kind) => ClientBinding::Use(kind, &info),
    };
    let nonce = random::hex(16);
    let scram = ScramClient::new(mechanism, &account.user, &account.password, None, binding, &nonce)?;
    start(stream, mechanism, &scram.first()).await?;
    let challenge = match sasl_answer(stream).await? {
        Answer::Challenge(data) => data,
        Answer::Failure(condition) => return Ok(Verdict::Refused(condition)),
        Answer::Success(_) => bail!("success without a challenge"),
    };
    let (verify, proof) = scram.respond(&challenge)?;
    stream.send(&format!("<response xmlns='{}'>{}</response>", ns::SASL, BASE64.encode(proof))).await?;
    match sasl_answer(stream).await? {
        Answer::Success(data) => {
            verify.finish(&data)?;
            Ok(Verdict::Accepted)
        }
        Answer::Failure(condition) => Ok(Verdict::Refused(condition)),
        Answer::Challenge(_) => bail!("a second challenge"),
    }
}

async fn start(stream: &mut Client, mechanism: Mechanism, message: &[u8]) -> Result<()> {
    let (name, data) = (mechanism.name(), BASE64.encode(message));
    stream.send(&format!("<auth xmlns='{}' mechanism='{name}'>{data}</auth>", ns::SASL)).await
}

enum Answer {
    Challenge(Vec<u8>),
    Success(Vec<u8>),
    Failure(String),
}

async fn sasl_answer(stream: &mut Client) -> Result<Answer> {
    let element = stream.element().await?;
    ensure!(element.ns() == ns::SASL, "expected an answer of SASL, got {element:?}");
    let data = || match element.text().trim() {
        "" | "=" => Ok(Vec::new()),
        text => BASE64.decode(text).context("no base64"),
    };
    match element.name() {
        "challenge" => Ok(Answer::Challenge(data()?)),
        "success" => Ok(Answer::Success(data()?)),
        "failure" => {
            let condition = element.children().find(|child| child.name() != "text");
            Ok(Answer::Failure(condition.context("a failure without condition")?.name().to_owned()))
        }
        other => bail!("<{other}/> is no answer of SASL"),
    }
}

/// Binds a resource (RFC 6120 §7) after the stream restart that follows SASL. Returns the full JID.
///
/// # Errors
/// The server refuses the request, or the answer contains no JID.
pub async fn bind(stream: &mut Client, resource: Option<&str>) -> Result<String> {
    stream.send(&bind_request(resource)).await?;
    let answer = stream.element().await?;
    ensure!(answer.attr("id") == Some("bind"), "expected the answer to bind, got {answer:?}");
    if answer.attr("type") != Some("result") {
        bail!("bind was refused: {}", stanza_error(&answer)?);
    }
    let jid = answer.get_child("bind", ns::BIND).and_then(|bind| bind.get_child("jid", ns::BIND));
    Ok(jid.context("the answer to bind holds no JID")?.text())
}

/// The request that [`bind`] sends. Its id is `bind`.
pub fn bind_request(resource: Option<&str>) -> String {
    let wish = resource.map(|name| format!("<resource>{}</resource>", escape_xml(name))).unwrap_or_default();
    format!("<iq type='set' id='bind'><bind xmlns='{}'>{wish}</bind></iq>", ns::BIND)
}

/// Registers an account (XEP-0077 §3.1) on a stream before the login.
///
/// # Errors
/// The server refuses the registration. The error has the condition.
pub async fn register(stream: &mut Client, account: &Account) -> Result<()> {
    let (user, password) = (escape_xml(&account.user), escape_xml(&account.password));
    let query = format!(
        "<query xmlns='{}'><username>{user}</username><password>{password}</password></query>",
        ns::REGISTER
    );
    stream.send(&format!("<iq type='set' id='register'>{query}</iq>")).await?;
    let answer = stream.element().await?;
    ensure!(answer.name() == "iq", "expected the answer to a registration, got {answer:?}");
    match answer.attr("type") {
        Some("result") => Ok(()),
        _ => bail!("registration was refused: {}", stanza_error(&answer)?),
    }
}

/// Registers an account on a new connection.
///
/// # Errors
/// See [`register`].
pub async fn register_at(endpoint: &Endpoint, account: &Account) -> Result<()> {
    let (mut stream, _) = Client::open(endpoint, Security::StartTls, Versions::Any).await?;
    register(&mut stream, account).await
}

/// Opens a stream and logs in. Only the bind is missing.
///
/// # Errors
/// A step fails.
pub async fn authenticated(endpoint: &Endpoint, account: &Account, security: Security) -> Result<Client> {
    let (mut stream, features) = Client::open(endpoint, security, Versions::Any).await?;
    let mechanism = choose(&features)?;
    let verdict = authenticate(&mut stream, account, mechanism, Binding::Unsupported).await?;
    ensure!(verdict == Verdict::Accepted, "{} cannot log in: {verdict:?}", account.user);
    stream.restart().await?;
    Ok(stream)
}

/// Opens a stream, logs in and binds a resource. The client does not read ahead. Returns it with its full JID.
///
/// # Errors
/// A step fails.
pub async fn logged_in(
    endpoint: &Endpoint,
    account: &Account,
    resource: Option<&str>,
    security: Security,
) -> Result<(Client, String)> {
    let mut stream = authenticated(endpoint, account, security).await?;
    let jid = bind(&mut stream, resource).await?;
    Ok((stream, jid))
}

/// A client that has logged in over STARTTLS and bound a resource. It has not sent presence.
///
/// # Errors
/// A step fails.
pub async fn connect(endpoint: &Endpoint, account: &Account, resource: &str) -> Result<Client> {
    let (stream, jid) = logged_in(endpoint, account, Some(resource), Security::StartTls).await?;
    Ok(stream.bound(jid))
}

/// Registers a new account whose name begins with `prefix`, and connects.
///
/// # Errors
/// A step fails.
pub async fn newcomer(endpoint: &Endpoint, prefix: &str) -> Result<Client> {
    let account = Account::fresh(prefix);
    register_at(endpoint, &account).await?;
    connect(endpoint, &account, "test").await
}
