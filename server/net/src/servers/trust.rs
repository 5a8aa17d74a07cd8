//! TLS between servers, and the names that their certificates prove (RFC 6120 §13.7, RFC 6125).

use std::io;
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use arc_swap::ArcSwap;
use rustls::client::Resumption;
use rustls::client::danger::{ServerCertVerified, ServerCertVerifier};
use rustls::server::NoServerSessionStorage;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, CommonState, DistinguishedName, ServerConfig};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client, server};
use webpki::EndEntityCert;

use althing_base::config::Federation;
use althing_base::tls::a_label;
use althing_base::tls::certificate::{has_xmpp_server_name, parse, read_trusted};
use althing_base::tls::trust::signature_checks;
use althing_base::tls::{TlsContext, versions};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::DomainRef;
use althing_proto::stream::server::Pair;
use althing_storage::x509::{self, PathError, Purpose};

/// XEP-0368 §5: the application protocol of direct TLS between servers.
const ALPN_SERVER: &[u8] = b"xmpp-server";

/// The usual directory with the authorities of the system.
const SYSTEM_AUTHORITIES: &str = "/etc/ssl/certs";

/// The authorities whose certificates prove the domains of other servers.
#[derive(Debug)]
pub struct Authorities(ArcSwap<x509::Authorities>);

impl Authorities {
    /// Reads those of the system, of `SSL_CERT_FILE` and of `federation.ca`; none if federation is off. Blocks.
    ///
    /// # Errors
    /// The file `federation.ca` cannot be used.
    pub fn load(federation: &Federation) -> anyhow::Result<Self> {
        let mut public = Vec::new();
        if federation.enabled {
            public = rustls_native_certs::load_native_certs().certs;
            // As in OpenSSL, the file does not replace the directory.
            if std::env::var_os("SSL_CERT_FILE").is_some() && std::env::var_os("SSL_CERT_DIR").is_none() {
                let system = Some(Path::new(SYSTEM_AUTHORITIES));
                public.extend(rustls_native_certs::load_certs_from_paths(None, system).certs);
            }
        }

        let mut trusted = x509::Authorities::new(public);
        if federation.enabled
            && let Some(path) = &federation.ca
        {
            for certificate in read_trusted(path).context("federation.ca")? {
                trusted.add(certificate).context("federation.ca")?;
            }
        }
        Ok(Authorities(ArcSwap::from_pointee(trusted)))
    }

    /// Takes over the authorities of `new`, for new streams.
    pub fn replace(&self, new: &Authorities) {
        self.0.store(new.0.load_full());
    }
}

/// The certificates that a peer has presented. It has proven that it has the key, but the chain is not checked yet.
#[derive(Debug, Clone, Default)]
pub struct PeerChain(pub Vec<CertificateDer<'static>>);

impl PeerChain {
    fn of(connection: &CommonState) -> Self {
        PeerChain(connection.peer_certificates().unwrap_or_default().to_vec())
    }

    /// Checks that a trusted authority has issued the certificate for `domain`, for servers or for clients.
    ///
    /// # Errors
    /// The reason, for an operator.
    pub fn verify(&self, node: &NodeContext, domain: &DomainRef) -> Result<(), String> {
        let now = UnixTime::since_unix_epoch(Duration::from_millis(node.now().as_millis()));
        self.verify_by(node.state::<Authorities>(), domain.as_str(), now)
    }

    /// As [`PeerChain::verify`], by these authorities and at this time.
    ///
    /// # Errors
    /// The reason, for an operator.
    pub(crate) fn verify_by(
        &self,
        authorities: &Authorities,
        domain: &str,
        now: UnixTime,
    ) -> Result<(), String> {
        let (der, intermediates) = self.0.split_first().ok_or("no certificate was presented")?;
        let authorities = authorities.0.load_full();
        let Err(refusal) = verify_public(&authorities, der, intermediates, domain, now) else {
            return Ok(());
        };
        match authorities.verify_private(der, intermediates, Purpose::ServerOrClient, now) {
            Ok(()) => {}
            Err(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => return Err(refusal),
            Err(flaw) => return Err(x509::explain_refusal(&flaw)),
        }
        let has_name = server_name(domain).is_ok_and(|name| x509::verify_private_host(der, &name).is_ok())
            || parse(der).is_ok_and(|parsed| has_xmpp_server_name(&parsed, domain));
        if has_name { Ok(()) } else { Err(format!("the certificate is not for {domain}")) }
    }
}

/// Verifies a certificate of the form that public authorities issue.
fn verify_public(
    authorities: &x509::Authorities,
    der: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    domain: &str,
    now: UnixTime,
) -> Result<(), String> {
    let leaf = EndEntityCert::try_from(der).map_err(|error| explain(&error))?;
    // Public authorities issue certificates for server authentication only, so that usage also counts for a caller.
    let path = match authorities.verify_path(der, intermediates, Purpose::ServerOrClient, now) {
        Ok(path) => path,
        Err(PathError::NoChain(error)) => return Err(explain(&error)),
        Err(PathError::Limit(flaw)) => return Err(x509::explain_refusal(&flaw)),
    };

    if server_name(domain).is_ok_and(|name| leaf.verify_is_valid_for_subject_name(&name).is_ok()) {
        return Ok(());
    }
    // The library does not apply the name constraints of an authority to XmppAddr and SRV-ID.
    if !path.has_name_constraints && parse(der).is_ok_and(|parsed| has_xmpp_server_name(&parsed, domain)) {
        return Ok(());
    }

    match parse(der).is_ok_and(|parsed| matches!(parsed.subject_alternative_name(), Ok(None))) {
        true => Err(x509::NO_ALTERNATIVE_NAME.to_owned()),
        false => Err(format!("the certificate is not for {domain}")),
    }
}

fn explain(error: &webpki::Error) -> String {
    match error {
        webpki::Error::CertExpired { .. } => "the certificate has expired".to_owned(),
        webpki::Error::CertNotValidYet { .. } => "the certificate is not valid yet".to_owned(),
        webpki::Error::UnknownIssuer | webpki::Error::CaUsedAsEndEntity => {
            "the certificate is not from a trusted CA, or its chain is incomplete".to_owned()
        }
        webpki::Error::UnsupportedCertVersion => {
            "the certificate is X.509 version 1, and not from a CA in federation.ca".to_owned()
        }
        webpki::Error::UnsupportedSignatureAlgorithmContext(_)
        | webpki::Error::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            "its CA signs with an algorithm that is not supported, such as SHA-1 or P-521".to_owned()
        }
        other => format!("the certificate is not valid: {other}"),
    }
}

/// RFC 6120 §13.7.2.1: the name is the XMPP domain, never the target of an SRV record.
fn server_name(domain: &str) -> io::Result<ServerName<'static>> {
    match domain.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => Ok(address.into()),
        Err(_) => ServerName::try_from(a_label(domain).into_owned()).map_err(io::Error::other),
    }
}

fn context(node: &NodeContext) -> io::Result<Arc<TlsContext>> {
    node.tls().ok_or_else(|| io::Error::other("no certificate is configured"))
}

/// Makes the handshake as the client: names `pair.remote()` and presents the certificate of `pair.local()`. The caller sets the
/// deadline, and verifies the chain.
///
/// # Errors
/// The handshake has failed.
pub async fn connect(
    node: &NodeContext,
    tcp: TcpStream,
    pair: &Pair,
    is_direct_tls: bool,
) -> io::Result<(client::TlsStream<TcpStream>, PeerChain)> {
    let own = Arc::clone(&context(node)?.certificates.choose(Some(pair.local().as_str())).key);
    let mut config = ClientConfig::builder_with_provider(althing_storage::x509::crypto_provider())
        .with_protocol_versions(versions(node.config().tls.min_version))
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(KeyProof))
        .with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
    config.resumption = Resumption::disabled();
    config.alpn_protocols.extend(is_direct_tls.then(|| ALPN_SERVER.to_vec()));
    let name = server_name(pair.remote().as_str())?;
    let stream = Box::pin(TlsConnector::from(Arc::new(config)).connect(name, tcp)).await;
    let stream = stream.map_err(|error| io::Error::new(error.kind(), x509::explain(&error)))?;
    let chain = PeerChain::of(stream.get_ref().1);
    Ok((stream, chain))
}

/// Makes the handshake as the server, and asks for a certificate. Without SNI, it presents the certificate of `named`, the
/// domain in the stream header. The caller sets the deadline, and verifies the chain.
///
/// # Errors
/// The handshake has failed.
pub async fn accept(
    node: &NodeContext,
    tcp: TcpStream,
    named: Option<&DomainRef>,
) -> io::Result<(server::TlsStream<TcpStream>, PeerChain)> {
    let resolver = context(node)?.certificates.resolver(named.map(|domain| domain.as_str()));
    let oldest = node.config().tls.min_version;

    let config_with = |groups: x509::Groups| {
        let mut config = ServerConfig::builder_with_provider(groups.provider())
            .with_protocol_versions(versions(oldest))
            .map_err(io::Error::other)?
            .with_client_cert_verifier(Arc::new(KeyProof))
            .with_cert_resolver(resolver);
        // After STARTTLS the protocol is known, and a wrong name for it need not end the connection.
        config.alpn_protocols.extend(named.is_none().then(|| ALPN_SERVER.to_vec()));
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Arc::new(config))
    };

    let stream = Box::pin(crate::tls::accept(tcp, config_with)).await?;
    let chain = PeerChain::of(stream.get_ref().1);
    Ok((stream, chain))
}

/// Checks only that the peer has the key of its certificate. [`PeerChain::verify`] does the rest after the handshake: a caller
/// names its domain later, and dialback needs no valid certificate.
#[derive(Debug)]
struct KeyProof;

impl ServerCertVerifier for KeyProof {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    signature_checks!();
}

impl ClientCertVerifier for KeyProof {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        Ok(ClientCertVerified::assertion())
    }

    signature_checks!();
}

#[cfg(test)]
mod tests {
    use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, CodeSigning, ServerAuth};
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, GeneralSubtree, IsCa, Issuer,
        KeyPair, NameConstraints, OtherNameValue, SanType,
    };

    use super::*;

    struct Authority {
        issuer: Issuer<'static, KeyPair>,
        trusted: Authorities,
    }

    impl Authority {
        fn new(only_below: Option<&str>) -> Self {
            let mut params = CertificateParams::default();
            let key = KeyPair::generate().unwrap();
            params.distinguished_name.push(DnType::CommonName, only_below.unwrap_or("Test"));
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.name_constraints = only_below.map(|domain| NameConstraints {
                permitted_subtrees: vec![GeneralSubtree::DnsName(domain.to_owned())],
                excluded_subtrees: Vec::new(),
            });
            let mut roots = x509::Authorities::new(Vec::new());
            roots.add(params.self_signed(&key).unwrap().der().clone()).unwrap();
            Authority { issuer: Issuer::new(params, key), trusted: Authorities(ArcSwap::from_pointee(roots)) }
        }

        fn issue(&self, names: Vec<SanType>, usage: ExtendedKeyUsagePurpose) -> PeerChain {
            let mut params = CertificateParams::default();
            (params.subject_alt_names, params.extended_key_usages) = (names, vec![usage]);
            let certificate = params.signed_by(&KeyPair::generate().unwrap(), &self.issuer).unwrap();
            PeerChain(vec![certificate.der().clone()])
        }

        fn accepts(&self, chain: &PeerChain, domain: &str) -> bool {
            chain.verify_by(&self.trusted, domain, UnixTime::now()).is_ok()
        }
    }

    fn dns(name: &str) -> SanType {
        SanType::DnsName(name.try_into().unwrap())
    }

    fn other(kind: u64, name: &str) -> SanType {
        SanType::OtherName((vec![1, 3, 6, 1, 5, 5, 7, 8, kind], OtherNameValue::Utf8String(name.to_owned())))
    }

    #[test]
    fn a_certificate_proves_the_names_of_rfc_6125() {
        let authority = Authority::new(None);
        let names = vec![
            dns("*.a.example"),
            dns("xn--bcher-kva.example"),
            other(5, "b.example"),
            other(7, "_xmpp-server.c.example"),
            other(7, "_xmpp-client.d.example"),
        ];
        let chain = authority.issue(names, ServerAuth);
        for domain in ["rooms.a.example", "bücher.example", "b.example", "c.example"] {
            assert!(authority.accepts(&chain, domain), "{domain}");
        }
        for domain in ["a.example", "x.rooms.a.example", "rooms.b.example", "d.example"] {
            assert!(!authority.accepts(&chain, domain), "{domain}");
        }
    }

    #[test]
    fn issuer_usage_and_constraints_count() {
        let authority = Authority::new(None);
        let limited = Authority::new(Some("a.example"));
        let issue = |usage| authority.issue(vec![dns("a.example")], usage);
        assert!(authority.accepts(&issue(ClientAuth), "a.example"));
        assert!(!authority.accepts(&issue(CodeSigning), "a.example"));
        assert!(!limited.accepts(&issue(ServerAuth), "a.example"));
        assert!(!authority.accepts(&PeerChain::default(), "a.example"));
        let chain = limited.issue(vec![dns("a.example"), other(5, "b.example")], ServerAuth);
        assert!(limited.accepts(&chain, "a.example") && !limited.accepts(&chain, "b.example"));
    }
}
