//! PURE: libpq's connection strings, as a URL or as `key=value` pairs ("Connection Strings" in PostgreSQL's manual).
//!
//! tokio-postgres reads them too, but refuses the options that verify a certificate, and cannot connect to one of several hosts
//! with a timeout. So these options are taken out here, and it gets the others. No error quotes a value: it could be the password.

use std::collections::BTreeMap;
use std::error::Error as _;
use std::fmt;
use std::net::IpAddr;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;

use althing_proto::host::is_loopback_host;

use super::error::DatabaseError;
use super::options::PostgresOptions;
use super::tls::{Tls, TlsMode};

const DEFAULT_PORT: u16 = 5432;

/// The directory of the socket in Debian's packages, for a URL without a host.
const DEFAULT_HOST: &str = "/var/run/postgresql";

type Pairs = BTreeMap<String, String>;

/// Why a connection string cannot be used. The texts follow `storage.url: `.
#[derive(Debug, thiserror::Error)]
enum UrlError {
    #[error("write it as postgresql://USER@HOST/DATABASE, or as `host=HOST user=USER dbname=DATABASE`")]
    UnknownSyntax,
    #[error("it is not a valid URL; encode @, /, ? and % in a password as %40, %2F, %3F and %25")]
    InvalidUrl,
    #[error("the name of an option is not valid")]
    OptionName,
    #[error("{0} contains a URL or a password: write the URL alone, and no empty value")]
    SecretInValue(&'static str),
    #[error("it has a password, and storage.password_file is set too: remove one")]
    TwoPasswords,
    #[error("target_session_attrs must be read-write: all requests go to the primary")]
    NotPrimary,
    #[error("the option {key} is not supported{advice}")]
    Unsupported { key: String, advice: &'static str },
    #[error("the lists of hosts, addresses and ports differ in length")]
    UnequalLists,
    #[error("abstract Unix sockets are not supported: name the directory of the socket")]
    AbstractSocket,
    #[error("hostaddr is not an IP address")]
    HostAddress,
    #[error("a port is not a number")]
    Port,
    #[error("it has sslrootcert, and storage.ca is set too: remove one")]
    TwoRoots,
    #[error("this sslmode needs a file in storage.ca; for the system's CAs use verify-full")]
    MissingRoot,
    #[error("this sslmode does not use the root certificate: set sslmode=verify-full")]
    UnusedRoot,
    #[error("sslmode must be disable, prefer, require, verify-ca or verify-full")]
    TlsMode,
    #[error("ssl_min_protocol_version must be TLSv1.2 or TLSv1.3")]
    TlsVersion,
    #[error("sslcert and sslkey must be set together")]
    IncompletePair,
    /// tokio-postgres refuses an option. Only the source of its error names the option.
    #[error("{}", .error.source().unwrap_or(.error))]
    Refused { error: tokio_postgres::Error },
}

/// A server of the URL.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Host {
    /// A name, an address, or the directory of a Unix socket.
    pub(super) name: String,
    /// The address, if the name is not to be looked up (`hostaddr`).
    pub(super) address: Option<IpAddr>,
    pub(super) port: u16,
}

impl Host {
    /// Whether it is on the machine of the node.
    pub(super) fn is_local(&self) -> bool {
        let host = self.address.map_or_else(|| self.name.clone(), |address| address.to_string());
        is_loopback_host(&host) || host.starts_with('/')
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.contains(':') {
            true => write!(f, "[{}]:{}", self.name, self.port),
            false => write!(f, "{}:{}", self.name, self.port),
        }
    }
}

/// All that a connection needs.
pub(super) struct Target {
    /// At least one.
    pub(super) hosts: Vec<Host>,
    /// The options that are the same for all hosts.
    pub(super) config: Config,
    pub(super) tls: Tls,
    pub(super) password_file: Option<PathBuf>,
}

impl Target {
    /// Reads the URL of the options.
    pub(super) fn of(options: &PostgresOptions) -> Result<Self, DatabaseError> {
        Self::read(options).map_err(|why| DatabaseError::Settings(format!("storage.url: {why}")))
    }

    fn read(options: &PostgresOptions) -> Result<Self, UrlError> {
        let text = options.url.trim();
        let mut pairs = match text.split_once("://") {
            Some(("postgres" | "postgresql", rest)) => pairs_of_url(rest)?,
            _ => pairs_of_text(text).filter(|pairs| !pairs.is_empty()).ok_or(UrlError::UnknownSyntax)?,
        };
        pairs.retain(|_, value| !value.is_empty());

        if !pairs.keys().all(|key| key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_')) {
            return Err(UrlError::OptionName);
        }
        // These values are logged. psql takes a URL as the name of a database, and `dbname= password=…` is one value.
        for key in ["dbname", "user", "host"] {
            if pairs.get(key).is_some_and(|value| value.contains("://") || value.contains("password=")) {
                return Err(UrlError::SecretInValue(key));
            }
        }
        if pairs.contains_key("password") && options.password_file.is_some() {
            return Err(UrlError::TwoPasswords);
        }
        let wanted = pairs.remove("target_session_attrs");
        if !matches!(wanted.as_deref(), None | Some("any" | "read-write" | "primary")) {
            return Err(UrlError::NotPrimary);
        }

        translate(&mut pairs)?;
        let hosts = take_hosts(&mut pairs)?;
        let tls = take_tls(&mut pairs, options.ca.clone())?;
        let quoted = |value: &str| value.replace('\\', "\\\\").replace('\'', "\\'");
        let rest: Vec<_> = pairs.iter().map(|(key, value)| format!("{key}='{}'", quoted(value))).collect();
        let config = rest.join(" ").parse::<Config>().map_err(|error| UrlError::Refused { error })?;
        Ok(Target { hosts, config, tls, password_file: options.password_file.clone() })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = self.config.get_user().map(|user| format!("{user}@")).unwrap_or_default();
        let hosts: Vec<_> = self.hosts.iter().map(Host::to_string).collect();
        write!(f, "{user}{}/{}", hosts.join(","), self.config.get_dbname().unwrap_or_default())
    }
}

/// Reads `user:password@host:port,host:port/database?key=value&key=value`.
fn pairs_of_url(url: &str) -> Result<Pairs, UrlError> {
    let decoded = |text: &str| {
        percent_decode_str(text).decode_utf8().map(String::from).map_err(|_| UrlError::InvalidUrl)
    };
    let (url, query) = url.split_once('?').unwrap_or((url, ""));
    let (authority, database) = url.split_once('/').unwrap_or((url, ""));
    if database.contains('@') {
        return Err(UrlError::InvalidUrl);
    }
    let (login, servers) = authority.rsplit_once('@').unwrap_or(("", authority));
    let (user, password) = login.split_once(':').unwrap_or((login, ""));

    let mut hosts = Vec::new();
    let mut ports = Vec::new();
    for server in servers.split(',') {
        let (host, port) = match server.strip_prefix('[') {
            Some(rest) => rest.split_once(']').ok_or(UrlError::InvalidUrl)?,
            None => server.split_at(server.find(':').unwrap_or(server.len())),
        };
        hosts.push(host);
        ports.push(if port.is_empty() {
            port
        } else {
            port.strip_prefix(':').ok_or(UrlError::InvalidUrl)?
        });
    }
    let hosts = hosts.join(",");
    let ports = ports.join(",");

    let mut pairs = Pairs::new();
    for (key, value) in [
        ("user", user),
        ("password", password),
        ("host", hosts.as_str()),
        ("port", ports.as_str()),
        ("dbname", database),
    ] {
        pairs.insert(key.to_owned(), decoded(value)?);
    }
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once('=').ok_or(UrlError::InvalidUrl)?;
        pairs.insert(decoded(key)?, decoded(value)?);
    }
    Ok(pairs)
}

/// Reads `key=value key='a value'`. A backslash escapes the next character.
fn pairs_of_text(mut text: &str) -> Option<Pairs> {
    let mut pairs = Pairs::new();
    while !text.is_empty() {
        let (key, rest) = text.split_once('=')?;
        let rest = rest.trim_start();
        let is_quoted = rest.starts_with('\'');
        let mut characters = rest.strip_prefix('\'').unwrap_or(rest).chars();
        let mut value = String::new();
        loop {
            match characters.next() {
                None if is_quoted => return None,
                None => break,
                Some('\\') => value.push(characters.next()?),
                Some('\'') if is_quoted => break,
                Some(space) if space.is_whitespace() && !is_quoted => break,
                Some(other) => value.push(other),
            }
        }
        pairs.insert(key.trim_end().to_owned(), value);
        text = characters.as_str().trim_start();
    }
    Some(pairs)
}

/// Handles the options of libpq that tokio-postgres does not know. One that would make a connection safer is never ignored.
fn translate(pairs: &mut Pairs) -> Result<(), UrlError> {
    for (key, value) in std::mem::take(pairs) {
        let refused = |advice| Err(UrlError::Unsupported { key: key.clone(), advice });
        match (key.as_str(), value.as_str()) {
            // These are the defaults, or have no effect: the node sends no text, and never uses GSSAPI.
            ("client_encoding" | "sslcompression" | "krbsrvname" | "gsslib" | "gssdelegation", _)
            | ("gssencmode", "disable" | "prefer")
            | ("sslsni", "1")
            | ("sslcertmode", "allow")
            | ("requiressl", "0")
            | ("ssl_max_protocol_version", "TLSv1.3") => {}

            // The full name of such an option wins.
            ("ssl", "true") | ("requiressl", "1") => {
                pairs.entry("sslmode".to_owned()).or_insert_with(|| "require".to_owned());
            }
            ("fallback_application_name", _) => {
                pairs.entry("application_name".to_owned()).or_insert(value);
            }
            ("keepalives_count", _) => {
                pairs.insert("keepalives_retries".to_owned(), value);
            }

            ("passfile", _) => return refused(": use storage.password_file"),
            ("service", _) => return refused(": write the options of the service into the URL"),
            ("sslpassword", _) => {
                return refused(": write the key without a passphrase, with `openssl pkey`");
            }
            (
                "gssencmode" | "sslsni" | "sslcertmode" | "ssl" | "requiressl" | "ssl_max_protocol_version",
                _,
            ) => {
                return refused(" with this value");
            }
            ("sslcrl" | "sslcrldir" | "requirepeer" | "require_auth" | "replication", _) => {
                return refused("");
            }

            _ => {
                pairs.insert(key, value);
            }
        }
    }
    Ok(())
}

fn take_hosts(pairs: &mut Pairs) -> Result<Vec<Host>, UrlError> {
    let mut list = |key: &str| -> Vec<String> {
        pairs.remove(key).map_or_default(|list| list.split(',').map(str::to_owned).collect())
    };
    let names = list("host");
    let addresses = list("hostaddr");
    let ports = list("port");

    let count = names.len().max(addresses.len()).max(1);
    if [&names, &addresses].iter().any(|list| !list.is_empty() && list.len() != count)
        || (ports.len() > 1 && ports.len() != count)
    {
        return Err(UrlError::UnequalLists);
    }

    let host = |index: usize| -> Result<Host, UrlError> {
        let [name, address, port] =
            [names.get(index), addresses.get(index), ports.get(index).or(ports.first())]
                .map(|text| text.map(String::as_str).filter(|text| !text.is_empty()));
        if name.is_some_and(|name| name.starts_with('@')) {
            return Err(UrlError::AbstractSocket);
        }
        Ok(Host {
            name: name.or(address).unwrap_or(DEFAULT_HOST).to_owned(),
            address: address.map(str::parse::<IpAddr>).transpose().map_err(|_| UrlError::HostAddress)?,
            port: port.map_or(Ok(DEFAULT_PORT), str::parse::<u16>).map_err(|_| UrlError::Port)?,
        })
    };
    (0..count).map(host).collect()
}

fn take_tls(pairs: &mut Pairs, ca: Option<PathBuf>) -> Result<Tls, UrlError> {
    let root = pairs.remove("sslrootcert");
    if root.is_some() && ca.is_some() {
        return Err(UrlError::TwoRoots);
    }
    let has_roots = root.is_some() || ca.is_some();
    let ca = ca.or(root.filter(|root| root != "system").map(PathBuf::from));

    let mode = match (pairs.remove("sslmode").as_deref(), has_roots) {
        (None, true) | (Some("verify-full"), _) => TlsMode::VerifyFull,
        (None | Some("prefer" | "allow"), false) => TlsMode::Prefer,
        (Some("disable"), false) => TlsMode::Disable,
        (Some("require"), false) => TlsMode::Require,
        // As in libpq, `require` with a root certificate verifies the chain.
        (Some("require" | "verify-ca"), _) if ca.is_some() => TlsMode::VerifyCa,
        (Some("require" | "verify-ca"), _) => return Err(UrlError::MissingRoot),
        (Some("disable" | "prefer" | "allow"), true) => return Err(UrlError::UnusedRoot),
        (Some(_), _) => return Err(UrlError::TlsMode),
    };

    let needs_tls13 =
        match pairs.remove("ssl_min_protocol_version").map(|name| name.to_lowercase()).as_deref() {
            None | Some("tlsv1" | "tlsv1.1" | "tlsv1.2") => false,
            Some("tlsv1.3") => true,
            Some(_) => return Err(UrlError::TlsVersion),
        };

    let [certificate, key] = ["sslcert", "sslkey"].map(|name| pairs.remove(name).map(PathBuf::from));
    if certificate.is_some() != key.is_some() {
        return Err(UrlError::IncompletePair);
    }
    Ok(Tls { mode, needs_tls13, ca, certificate, key })
}
