//! `althing cert cluster`: creates the CA of a cluster, and a certificate for each node.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use clap::Args;
use rcgen::{ExtendedKeyUsagePurpose, SanType};
use serde::Serialize;
use time::OffsetDateTime;

use althing_base::config::{Config, is_cluster_name};
use althing_services::certificates::NodeCertificate;

use super::authority;
use super::authority::{Authority, Purpose, Signer};
use crate::cli::console::{Format, print_json_lines, print_line};
use crate::cli::node_user::create_shared_dir;

/// Validity of a node's certificate in days.
const NODE_DAYS: u32 = 1825;

/// Arguments of `althing cert cluster`.
#[derive(Debug, Args)]
pub(in crate::cli) struct CertClusterArgs {
    /// Output directory; created if missing
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// One or more node names, as in node.name. Not needed for nodes with cluster.ca_key
    #[arg(long = "name", value_name = "NAME", num_args = 1..)]
    names: Vec<String>,
    #[command(flatten)]
    format: Format,
}

/// Paths of the files of one node.
#[derive(Debug, Clone, Serialize)]
pub(in crate::cli) struct ClusterCertificate {
    /// The certificate of the CA, which is the same for all nodes.
    pub(in crate::cli) ca: PathBuf,
    /// The node's certificate.
    pub(in crate::cli) certificate: PathBuf,
    /// The node's private key.
    pub(in crate::cli) key: PathBuf,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Shown {
    ca: PathBuf,
    ca_key: PathBuf,
    nodes: Vec<ClusterCertificate>,
}

pub(super) fn run(args: &CertClusterArgs) -> anyhow::Result<()> {
    let made = ensure(&args.dir, &args.names)?;
    let ca = args.dir.join("ca.pem");
    let key = args.dir.join("ca.key");
    if args.format.json {
        return print_json_lines(&[Shown { ca, ca_key: key, nodes: made }]);
    }

    if let Some(first) = made.first() {
        print_line(format_args!("CA certificate, for all nodes (cluster.ca): {}", first.ca.display()))?;
        print_line("anyone with its key, ca.key, can join the cluster: keep it off the nodes")?;
    } else {
        print_line(format_args!(
            "for all nodes: {} (cluster.ca), {} (cluster.ca_key)",
            ca.display(),
            key.display()
        ))?;
        print_line("whoever has the key can join the cluster: keep it secret")?;
    }

    for (name, files) in args.names.iter().zip(&made) {
        print_line(format_args!(
            "{name}: {} (cluster.certificate), {} (cluster.key)",
            files.certificate.display(),
            files.key.display()
        ))?;
    }
    Ok(())
}

/// Creates the files that are missing or expire soon. Returns them in the order of `names`.
///
/// # Errors
/// A name cannot be used in a certificate, or the existing CA cannot sign. It is not replaced, because a new CA would exclude all
/// nodes with certificates of the old one.
pub(in crate::cli) fn ensure(dir: &Path, names: &[String]) -> anyhow::Result<Vec<ClusterCertificate>> {
    for name in names {
        if !is_cluster_name(name) || name == "ca" {
            bail!(
                "\"{name}\" is not a valid node name: lower-case letters, digits, '-' and '.', at most 63 \
                 characters, and not \"ca\""
            );
        }
    }
    create_shared_dir(dir).with_context(|| format!("{} cannot be created", dir.display()))?;
    let now = OffsetDateTime::now_utc();
    let authority = Authority::in_dir(dir, "Althing cluster CA");
    let (signer, renewed) = match authority.load(now)? {
        Some(signer) => (signer, false),
        None if authority.certificate.exists() => bail!(
            "{} exists, but cannot sign: {} is missing or belongs to another CA, or the CA expires within {} \
             days. Put the key back, or create a new CA in another directory and reissue all node \
             certificates",
            authority.certificate.display(),
            authority.key.display(),
            authority::RENEW_DAYS
        ),
        None => (authority.make(now)?, true),
    };
    let ensure_one = |name: &String| {
        let files = files_of(dir, &authority, name);
        ensure_node(&files, &signer, name, renewed, now)?;
        Ok(files)
    };
    names.iter().map(ensure_one).collect()
}

/// Checks that links can be set up with the files of `[cluster]`, and that other nodes accept the certificate.
///
/// # Errors
/// The reason, with the configuration key.
pub(in crate::cli) fn check(config: &Config) -> anyhow::Result<()> {
    NodeCertificate::load(config, althing_base::runtime::clock::now())?
        .refused
        .map_or(Ok(()), |why| Err(anyhow::Error::msg(why)))
}

fn dns_name(name: &str) -> anyhow::Result<SanType> {
    Ok(SanType::DnsName(name.try_into().with_context(|| format!("\"{name}\""))?))
}

fn files_of(dir: &Path, authority: &Authority, name: &str) -> ClusterCertificate {
    ClusterCertificate {
        ca: authority.certificate.clone(),
        // Not `with_extension`: a name may have dots.
        certificate: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}.key")),
    }
}

/// Creates the certificate of a node if necessary. If `renewed` is set, the CA is new, so older certificates are invalid.
fn ensure_node(
    files: &ClusterCertificate,
    signer: &Signer,
    name: &str,
    renewed: bool,
    now: OffsetDateTime,
) -> anyhow::Result<()> {
    let names = [dns_name(name)?];
    if !renewed && files.key.exists() && authority::is_good(&files.certificate, &names, now) {
        return Ok(());
    }
    let purpose = Purpose {
        common_name: name,
        names: &names,
        usages: &[ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
        days: NODE_DAYS,
    };
    authority::issue(signer, &purpose, &files.certificate, &files.key, now)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    use rustls_pki_types::CertificateDer;
    use rustls_pki_types::pem::PemObject;
    use x509_parser::prelude::{FromDer, X509Certificate};

    use althing_cluster::link::LinkTls;

    use super::*;

    fn ensure_for(dir: &Path, names: &[&str]) -> Vec<ClusterCertificate> {
        ensure(dir, &names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>()).unwrap()
    }

    #[test]
    fn links_take_the_certificates_and_keys_are_private() {
        let dir = tempfile::tempdir().unwrap();
        let made = ensure_for(dir.path(), &["node-0", "node-1.peers"]);
        assert_eq!(made[1].certificate, dir.path().join("node-1.peers.pem"));
        for files in &made {
            let read = |path: &Path| fs::read(path).unwrap();
            LinkTls::from_pem(&read(&files.ca), &read(&files.certificate), &read(&files.key)).unwrap();
            assert_eq!(fs::metadata(&files.key).unwrap().permissions().mode() & 0o777, 0o600);
        }
        let ca_key = dir.path().join("ca.key");
        assert_eq!(fs::metadata(ca_key).unwrap().permissions().mode() & 0o777, 0o600);
        let der = CertificateDer::from_pem_file(&made[0].certificate).unwrap();
        let (_, parsed) = X509Certificate::from_der(&der).unwrap();
        let usage = parsed.extended_key_usage().unwrap().unwrap().value;
        assert!(usage.server_auth && usage.client_auth);
    }

    #[test]
    fn a_node_is_checked_with_its_files() {
        let dir = tempfile::tempdir().unwrap();
        let made = ensure_for(dir.path(), &["node-0", "node-1"]);
        let mut config = Config::default();
        config.cluster.ca = Some(made[0].ca.clone());
        config.cluster.certificate = Some(made[0].certificate.clone());
        config.cluster.key = Some(made[0].key.clone());
        check(&config).unwrap();
        let error = |config: &Config| format!("{:#}", check(config).unwrap_err());
        config.cluster.key = Some(made[1].key.clone());
        assert!(error(&config).contains("the key belongs to a different certificate"), "{}", error(&config));
        config.cluster.certificate = Some(made[1].certificate.clone());
        assert!(error(&config).contains("does not contain node.name, \"node-0\""), "{}", error(&config));
        // Another CA of the same name.
        let other = tempfile::tempdir().unwrap();
        config.node.name = "node-1".to_owned();
        check(&config).unwrap();
        config.cluster.ca = Some(ensure_for(other.path(), &["node-1"]).remove(0).ca);
        assert!(error(&config).contains("is not signed by the CA in cluster.ca"), "{}", error(&config));
    }

    #[test]
    fn a_later_name_gets_a_certificate_of_the_same_ca() {
        let dir = tempfile::tempdir().unwrap();
        let first = ensure_for(dir.path(), &["node-0"]).remove(0);
        let read = |path: &Path| fs::read(path).unwrap();
        let before = (read(&first.ca), read(&first.certificate), read(&first.key));
        ensure_for(dir.path(), &["node-0", "node-1"]);
        assert_eq!((read(&first.ca), read(&first.certificate), read(&first.key)), before);
    }

    #[test]
    fn a_ca_that_cannot_sign_is_never_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let files = ensure_for(dir.path(), &["node-0"]).remove(0);
        let ca = fs::read(&files.ca).unwrap();
        fs::remove_file(dir.path().join("ca.key")).unwrap();
        let error = ensure(dir.path(), &["node-1".to_owned()]).unwrap_err().to_string();
        assert!(error.contains("cannot sign"), "{error}");
        assert_eq!(fs::read(&files.ca).unwrap(), ca);
    }

    #[test]
    fn a_new_ca_signs_anew() {
        let dir = tempfile::tempdir().unwrap();
        let files = ensure_for(dir.path(), &["node-0"]).remove(0);
        let before = fs::read(&files.certificate).unwrap();
        fs::remove_file(&files.ca).unwrap();
        ensure_for(dir.path(), &["node-0"]);
        assert_ne!(fs::read(&files.certificate).unwrap(), before);
    }

    #[test]
    fn names_that_would_not_fit_are_refused() {
        let dir = tempfile::tempdir().unwrap();
        for name in ["Node", "a_b", "../x", "ca", ""] {
            assert!(ensure(dir.path(), &[name.to_owned()]).is_err(), "{name}");
        }
    }
}
