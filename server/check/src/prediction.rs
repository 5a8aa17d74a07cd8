//! Predicts the checklist's findings from a configuration and its files. Nothing is contacted.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use hyper::Uri;
use rustls_pki_types::UnixTime;
use tokio_rustls::rustls::{CertificateError, Error};

use althing_base::config::Config;
use althing_base::tls::certificate::{TlsError, issuer_url, parse};
use althing_base::tls::sni::Source;
use althing_base::tls::trust::verify_chain;
use althing_base::tls::{TlsContext, a_label};
use althing_proto::host::is_loopback_host;
use althing_storage::x509::Authorities;

use super::certificates::Judge;
use super::finding::{Finding, Verdict};

const CERTIFICATE: &str = "certificate";
const UPLOAD: &str = "upload";
/// Maximum number of names in one finding.
const MAX_NAMES: usize = 10;

/// Judges the certificate that each name will get, and the address to which uploads will go. Blocks.
///
/// # Errors
/// A certificate cannot be loaded.
pub fn predict(config: &Config) -> Result<Vec<Finding>, TlsError> {
    let mut names = config.xmpp.domains.clone();
    let mut uploads = Vec::new();
    for domain in &config.xmpp.domains {
        let UploadRoute { finding, direct_host } = upload_route(config, domain);
        names.extend(direct_host.filter(|host| names.iter().all(|name| a_label(name) != *host)));
        if !uploads.contains(&finding) {
            uploads.push(finding);
        }
    }

    let mut findings = match TlsContext::of(config, Arc::default())? {
        Some(context) => certificates(config, &context, &names),
        None => Vec::new(),
    };
    findings.append(&mut uploads);
    Ok(findings)
}

/// The findings for `names`, which clients ask for, and for the services. Names with the same result share one.
fn certificates(config: &Config, context: &TlsContext, names: &[String]) -> Vec<Finding> {
    let authorities = Authorities::of_system();
    let judge = Judge { authorities: authorities.roots(), is_ordered: config.acme.enabled };
    let ordered = config.acme_names();
    let services = config.federated_services();

    let mut groups: Vec<(Finding, Vec<&str>)> = Vec::new();
    for name in names.iter().chain(services.iter().filter(|service| !names.contains(service))) {
        let is_service = !names.contains(name);
        let mut finding = if ordered.iter().any(|ordered| *ordered == a_label(name)) {
            Verdict::Ok.of(CERTIFICATE, "ordered at the first start, if DNS and port 80 lead to this machine")
        } else {
            judge.judge(CERTIFICATE, name, &context.certificates.choose(Some(name)).key.cert, is_service)
        };
        if is_service {
            finding.soften();
        }
        match groups.iter_mut().find(|(known, _)| *known == finding) {
            Some((_, names)) => names.push(name),
            None => groups.push((finding, vec![name])),
        }
    }

    let name_group = |(finding, names): (Finding, Vec<&str>)| {
        let listed = match names.split_at_checked(MAX_NAMES) {
            Some((first, rest)) if !rest.is_empty() => {
                format!("{} and {} more", first.join(", "), rest.len())
            }
            _ => names.join(", "),
        };
        Finding { text: format!("{listed}: {}", finding.text), ..finding }
    };
    groups.into_iter().map(name_group).collect()
}

/// The way that a domain's uploads take.
struct UploadRoute {
    finding: Finding,
    /// The host in their URL, if the node itself has to present its certificate.
    direct_host: Option<String>,
}

impl From<Finding> for UploadRoute {
    fn from(finding: Finding) -> Self {
        UploadRoute { finding, direct_host: None }
    }
}

fn upload_route(config: &Config, domain: &str) -> UploadRoute {
    if !config.upload.enabled {
        return Verdict::Off.of(UPLOAD, "upload.enabled is false, so users cannot share files").into();
    }
    if let Some(obstacle) = config.upload_obstacle(domain) {
        return Verdict::Warning.of(UPLOAD, obstacle.to_string()).into();
    }

    let listen = &config.listen;
    let url = config.upload_url(domain).unwrap_or_default();
    let Ok(uri) = url.parse::<Uri>() else {
        let cure = "Add an address to listen.web_tls, or set upload.url to a reverse proxy that forwards /upload/ to listen.web.";
        return Verdict::Failed
            .of(UPLOAD, "users cannot share files, because there is no HTTPS address for them")
            .with_cure(cure)
            .into();
    };

    let host = uri.host().unwrap_or_default().to_ascii_lowercase();
    let port = uri.port_u16().unwrap_or(443);
    let is_direct = |address: &SocketAddr| {
        address.port() == port && (!address.ip().is_loopback() || is_loopback_host(&host))
    };
    if listen.web_tls.iter().any(is_direct) {
        let finding =
            Verdict::Ok.of(UPLOAD, format!("files go to {url}/upload/, if {host} leads to this machine"));
        return UploadRoute { finding, direct_host: Some(host) };
    }

    let text =
        format!("files go to {url}/upload/, where Althing does not accept HTTPS connections from clients");
    let plain = listen.web.iter().map(|address| proxy_target("http", *address));
    let target = plain.chain(listen.web_tls.iter().map(|address| proxy_target("https", *address))).next();
    let finding = match target {
        Some(target) => Verdict::Warning.of(UPLOAD, text).with_cure(format!(
            "Have a reverse proxy there forward /upload/, including PUT, to {target}.\n\
             Without one, change upload.url or listen.web_tls, so that they have the same port."
        )),
        None => Verdict::Failed.of(UPLOAD, text).with_cure(format!("Add \"[::]:{port}\" to listen.web_tls.")),
    };
    finding.into()
}

/// The URL at which a reverse proxy on this machine reaches a listener.
fn proxy_target(scheme: &str, mut address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        address.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    format!("{scheme}://{address}")
}

/// Warns about each file that lacks its CA's intermediate certificate. Blocks.
///
/// A private CA may issue certificates directly from a root that only the clients know. So only a certificate that says where
/// to download its issuer counts, as those of all public CAs do.
pub fn chain_warnings(context: &TlsContext) -> Vec<String> {
    let mut warnings = Vec::new();
    let mut authorities = None;
    let all = std::iter::once(&context.certificates.default).chain(&context.certificates.others);
    for certificate in all.filter(|certificate| certificate.source == Source::File) {
        let [leaf] = certificate.key.cert.as_slice() else { continue };
        let Some(url) = parse(leaf).ok().as_ref().and_then(issuer_url) else { continue };

        let roots = authorities.get_or_insert_with(Authorities::of_system).roots();
        let result = verify_chain(roots, leaf, &[], UnixTime::now());
        if result == Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) {
            warnings.push(format!(
                "{} lacks its chain, so clients will refuse it unless they trust its CA directly: use fullchain.pem, \
                 or download {} and append it with `openssl x509 -inform der -in DOWNLOAD >> FILE`",
                certificate.path.display(),
                url.escape_debug()
            ));
        }
    }
    warnings
}
