//! TLS to the database, with the checks that libpq makes for each `sslmode`.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tokio_postgres_rustls::MakeRustlsConnect;

use althing_proto::text::decode_pem;

use super::error::DatabaseError;
use crate::x509::{self, Authorities, PrivateKey, UnusableKey, Verifier};

/// Why TLS cannot be set up with the files that the options name.
#[derive(Debug, thiserror::Error)]
enum SetupError {
    #[error("the system has no CA certificates: set storage.ca")]
    NoSystemAuthority,
    #[error("{} contains no CA certificate", .0.display())]
    NoAuthority(PathBuf),
    #[error("cannot read the certificate {}: {source}", .path.display())]
    Certificate { path: PathBuf, source: FileError },
    #[error("cannot use the key {}: {source}", .path.display())]
    Key { path: PathBuf, source: FileError },
    #[error(transparent)]
    Rustls(#[from] rustls::Error),
}

/// What is wrong with the file of a certificate or a key.
#[derive(Debug, thiserror::Error)]
enum FileError {
    #[error(transparent)]
    Unreadable(io::Error),
    #[error("it is not in PEM; convert it with `openssl x509`")]
    NotPem,
    #[error("it is neither PEM nor DER")]
    NotPemOrDer,
    #[error("it has a passphrase; remove it with `openssl pkey -in OLD -out NEW`")]
    Encrypted,
    #[error(transparent)]
    UnusableKey(UnusableKey),
    #[error("it does not match the first certificate in {}", .0.display())]
    Mismatch(PathBuf),
}

/// libpq's `sslmode`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TlsMode {
    Disable,
    /// TLS if the server offers it, with any certificate. Unlike in libpq, a failed handshake does not lead to plain text.
    Prefer,
    /// TLS with any certificate.
    Require,
    /// The certificate comes from a known authority.
    VerifyCa,
    /// It also has the name of the host.
    VerifyFull,
}

/// The options for TLS.
pub(super) struct Tls {
    pub(super) mode: TlsMode,
    /// Whether TLS 1.2 is refused.
    pub(super) needs_tls13: bool,
    /// The authorities; `None` for those of the system.
    pub(super) ca: Option<PathBuf>,
    /// The certificate with which the node logs in.
    pub(super) certificate: Option<PathBuf>,
    /// The key of that certificate.
    pub(super) key: Option<PathBuf>,
}

/// The TLS of one connection.
pub(super) struct Handshake {
    pub(super) connector: MakeRustlsConnect,
    /// Tells whether there was a handshake. Behind a pooler, the server does not know.
    pub(super) verifier: Arc<Verifier>,
}

impl Tls {
    /// Reads the files. Each connection does so, because certificates are renewed.
    pub(super) fn handshake(&self) -> Result<Handshake, DatabaseError> {
        self.read().map_err(|error| DatabaseError::Settings(error.to_string()))
    }

    fn read(&self) -> Result<Handshake, SetupError> {
        let is_verified = matches!(self.mode, TlsMode::VerifyCa | TlsMode::VerifyFull);
        let authorities = is_verified.then(|| self.authorities().map(Arc::new)).transpose()?;
        let verifier = Verifier::new(authorities, self.mode == TlsMode::VerifyFull);
        let versions =
            if self.needs_tls13 { &[&rustls::version::TLS13][..] } else { rustls::DEFAULT_VERSIONS };
        let builder = verifier.client(versions)?;
        let mut config = match (&self.certificate, &self.key) {
            (Some(certificate), Some(key)) => builder
                .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own_pair(certificate, key)?))),
            _ => builder.with_no_client_auth(),
        };
        // Needed for `sslnegotiation=direct`.
        config.alpn_protocols = vec![b"postgresql".to_vec()];
        Ok(Handshake { connector: MakeRustlsConnect::new(config), verifier })
    }

    fn authorities(&self) -> Result<Authorities, SetupError> {
        let Some(path) = &self.ca else {
            let known = Some(Authorities::of_system()).filter(|known| !known.roots().is_empty());
            return known.ok_or(SetupError::NoSystemAuthority);
        };
        let mut authorities = Authorities::new(Vec::new());
        // The bundle of a system can have certificates that rustls cannot read.
        match certificates(path)?.into_iter().filter_map(|der| authorities.add(der).ok()).count() {
            0 => Err(SetupError::NoAuthority(path.clone())),
            _ => Ok(authorities),
        }
    }
}

/// The certificate with which the node logs in. rustls would refuse one of version 1, which only the server has to accept.
fn own_pair(certificate: &Path, key: &Path) -> Result<CertifiedKey, SetupError> {
    let unusable = |source| SetupError::Key { path: key.to_owned(), source };
    let content = read(key).map_err(unusable)?;
    if content.windows(b"ENCRYPTED".len()).any(|word| word == b"ENCRYPTED") {
        return Err(unusable(FileError::Encrypted));
    }
    // As libpq. The texts of these errors could quote the key.
    let private = PrivateKeyDer::from_pem_slice(&content).or_else(|_| PrivateKeyDer::try_from(content));
    let private = private.map_err(|_| unusable(FileError::NotPemOrDer))?;
    let signing = PrivateKey::new(private).map_err(|error| unusable(FileError::UnusableKey(error)))?.signing;
    let chain = certificates(certificate)?;
    if chain.first().and_then(|leaf| x509::public_key(leaf).ok()) != signing.public_key() {
        return Err(unusable(FileError::Mismatch(certificate.to_owned())));
    }
    Ok(CertifiedKey::new(chain, signing))
}

fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    std::fs::read(path).map(decode_pem).map_err(FileError::Unreadable)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, SetupError> {
    let unreadable = |source| SetupError::Certificate { path: path.to_owned(), source };
    let content = read(path).map_err(unreadable)?;
    // The text of the error would quote a line, and the file may have the key too.
    let found = CertificateDer::pem_slice_iter(&content).collect::<Result<Vec<_>, _>>().unwrap_or_default();
    if found.is_empty() { Err(unreadable(FileError::NotPem)) } else { Ok(found) }
}
