//! The configuration of a test node: address, certificates and files. A single node and a node of a cluster use the same code.

use std::net::{IpAddr, Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result, bail, ensure};
use toml::{Table, Value};

use crate::cluster::LONG_LEASES;
use crate::deadline::{TIMER_FACTOR, number};
use crate::postgres::Database;
use crate::tls::{Authority, write_certificate};

/// The domain of all test nodes.
pub const DOMAIN: &str = "localhost";
/// Prefix of the second domain that some test nodes have, below [`DOMAIN`]. The certificates include it.
pub const HOST_LABEL: &str = "quick";
/// The process that listens on this port owns the address.
const RESERVATION: u16 = 5200;
/// Port for connections between nodes.
pub const LINKS: u16 = 5275;
/// Port for external components.
pub const COMPONENTS: u16 = 5347;
/// Port for external components with direct TLS.
pub const COMPONENTS_TLS: u16 = 5348;
/// The external components that all test nodes permit: the prefix of the domain below [`DOMAIN`], and whether only one
/// connection is permitted.
pub const COMPONENT_LABELS: &[(&str, bool)] = &[("gateway", false), ("bots", false), ("single", true)];
/// The secret of these components.
pub const COMPONENT_SECRET: &str = "known to all tests, and to nobody else";

/// The settings of a node.
#[derive(Debug, Clone)]
pub struct Setup {
    /// `node.name`.
    pub name: String,
    /// The address on which the node listens, with the default ports.
    pub address: IpAddr,
    /// The directory of the node, with its configuration, data and log.
    pub directory: PathBuf,
    /// The directory with the certificates for clients.
    pub certificates: PathBuf,
    /// TOML that is merged into the configuration.
    pub overlay: String,
    /// The network namespace of the node; `None` for that of the test.
    pub namespace: Option<String>,
    /// The settings for a cluster; `None` for a single node.
    pub cluster: Option<Membership>,
    /// The database that the nodes of a server share; `None` for the embedded store, or for the one that `overlay` names.
    pub database: Option<Arc<Database>>,
}

/// The settings that only a node of a cluster has.
#[derive(Debug, Clone)]
pub struct Membership {
    /// Names and addresses of the initial nodes.
    pub initial: Vec<(String, IpAddr)>,
    /// The directory with the certificates that `althing cert cluster` has created.
    pub certificates: PathBuf,
}

impl Setup {
    /// The value of [`TIMER_FACTOR`]. A cluster without [`LONG_LEASES`] may be testing failures, so it keeps the real timeouts.
    pub(crate) fn timer_factor(&self) -> usize {
        let is_patient = self.cluster.is_none() || self.overlay.contains(LONG_LEASES);
        if is_patient { number(TIMER_FACTOR, 4) } else { 1 }
    }

    /// Writes the configuration file and returns its path.
    ///
    /// # Errors
    /// The overlay is not valid TOML, or the directory cannot be written.
    pub fn write(&self) -> Result<PathBuf> {
        std::fs::create_dir_all(&self.directory)?;
        let file = self.file();
        std::fs::write(&file, self.config()?)?;
        Ok(file)
    }

    /// The path of the configuration file.
    pub fn file(&self) -> PathBuf {
        self.directory.join("althing.toml")
    }

    /// `node.data_dir`.
    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    fn config(&self) -> Result<String> {
        let place = |path: PathBuf| Value::String(path.display().to_string());
        let certificate = |name: &str| place(self.certificates.join(name));
        let (name, address) = (&self.name, self.address);
        let (data, chain, key) = (place(self.data()), certificate("server.pem"), certificate("server.key"));
        // Without TLS, only loopback addresses are permitted. Nodes in a lab have other addresses.
        let web = if address.is_loopback() { format!("\"{address}:5282\"") } else { String::new() };
        let base = format!(
            "[xmpp]\ndomains = [\"{DOMAIN}\"]\n\
             [node]\nname = \"{name}\"\ndata_dir = {data}\n\
             [listen]\nc2s = [\"{address}:5222\"]\nc2s_tls = [\"{address}:5223\"]\nhttp = \"{address}:5280\"\n\
             web_tls = [\"{address}:5281\"]\nweb = [{web}]\n\
             [tls]\ncertificate = {chain}\nkey = {key}\n\
             [auth]\nscram_iterations = 4096\n\
             [registration]\nenabled = true\nunlimited_on_loopback = true\n\
             [search]\nenabled = true\n\
             [offline]\nbatches = true\n\
             [receipts]\nenabled = true\nlegacy_crs = true\nvalidity_s = 600\nrepeat_s = 300\n\
             [components]\nlisten = [\"{address}:{COMPONENTS}\"]\n\
             listen_tls = [\"{address}:{COMPONENTS_TLS}\"]\n"
        );
        let components = COMPONENT_LABELS.iter().map(|(label, exclusive)| {
            format!(
                "[[components.external]]\ndomain = \"{label}.{DOMAIN}\"\nname = \"The {label}\"\n\
                 secret = \"{COMPONENT_SECRET}\"\nexclusive = {exclusive}\n"
            )
        });
        let mut table: Table = components.fold(base, |base, component| base + &component).parse()?;
        if let Some(cluster) = &self.cluster {
            table.insert("cluster".to_owned(), Value::Table(cluster.section(name, address)));
        }
        if let Some(database) = &self.database {
            lay_over(&mut table, database.overlay().parse()?);
        }
        lay_over(&mut table, self.overlay.parse().context("the overlay is no TOML")?);
        Ok(table.to_string())
    }
}

impl Membership {
    fn section(&self, name: &str, address: IpAddr) -> Table {
        let place = |name: &str| Value::String(self.certificates.join(name).display().to_string());
        let entry = |(name, address): &(String, IpAddr)| Value::String(format!("{name}={address}:{LINKS}"));
        let initial = self.initial.iter().map(entry).collect();
        let keys = [
            ("enabled", true.into()),
            ("listen", format!("{address}:{LINKS}").into()),
            ("initial", Value::Array(initial)),
            ("ca", place("ca.pem")),
            ("certificate", place(&format!("{name}.pem"))),
            ("key", place(&format!("{name}.key"))),
        ];
        let is_initial = self.initial.iter().any(|(initial, _)| initial == name);
        let advertise = (!is_initial).then(|| ("advertise", format!("{address}:{LINKS}").into()));
        keys.into_iter().chain(advertise).map(|(key, value)| (key.to_owned(), value)).collect()
    }
}

/// The path of the `althing` binary: `ALTHING_BIN`, or the binary next to the running test.
///
/// # Errors
/// There is none. The error says how to build it.
pub fn binary() -> Result<PathBuf> {
    if let Some(path) = std::env::var_os("ALTHING_BIN") {
        let path = PathBuf::from(path);
        ensure!(path.is_file(), "ALTHING_BIN is {}, where no file is", path.display());
        return Ok(path);
    }
    let test = std::env::current_exe()?;
    // The binary is in target/PROFILE. A test is below it, at a depth that depends on Cargo's version.
    let found = test.ancestors().skip(1).map(|place| place.join("althing")).find(|path| path.is_file());
    found.with_context(|| {
        format!("no `althing` beside {}: run `cargo build --bin althing`, or set ALTHING_BIN", test.display())
    })
}

/// The binary of a node: `ALTHING_BIN_NODE_0` for `node-0`, otherwise [`binary`]. So two releases can run in one cluster.
///
/// # Errors
/// See [`binary`].
pub fn binary_of(node: &str) -> Result<PathBuf> {
    let variable = format!("ALTHING_BIN_{}", node.to_uppercase().replace('-', "_"));
    std::env::var_os(variable).map_or_else(binary, |path| Ok(path.into()))
}

/// Creates the certificates for clients, with their authority.
///
/// # Errors
/// A file cannot be written.
pub fn client_certificates(directory: &Path) -> Result<()> {
    write_certificate(directory, &[DOMAIN, &format!("{HOST_LABEL}.{DOMAIN}")], Some(&Authority::new()?))
}

/// Creates the certificates for the nodes of a cluster, with their authority.
///
/// # Errors
/// The error of `althing cert cluster`.
pub fn cluster_certificates(directory: &Path, names: &[String]) -> Result<()> {
    let mut arguments = vec!["cluster", "--name"];
    arguments.extend(names.iter().map(String::as_str));
    run_cert(&arguments, directory)
}

/// Runs `althing cert` with these arguments, for `directory`.
///
/// # Errors
/// The command fails.
pub fn run_cert(arguments: &[&str], directory: &Path) -> Result<()> {
    let mut command = Command::new(binary()?);
    let output = command.arg("cert").args(arguments).arg("--dir").arg(directory).output();
    let output = output.context("`althing cert` cannot be started")?;
    ensure!(output.status.success(), "`althing cert`: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

/// Reserves an address in 127.0.0.0/8 until this process ends. Nodes of tests that run at the same time, also in other
/// processes, can therefore use the default ports, and nobody takes the ports while a node restarts.
///
/// # Errors
/// No address is free.
pub fn free_address() -> Result<IpAddr> {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    for _ in 0..1000 {
        // `althing dev` uses the addresses before 127.1.0.0, and the Python tests those from 127.200.0.0 on.
        let number = std::process::id().wrapping_mul(64).wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed));
        let [_, high, middle, low] = number.to_be_bytes();
        let address = IpAddr::V4(Ipv4Addr::new(127, 1 + high % 199, middle, 1 + low % 250));
        let Ok(reservation) = TcpListener::bind((address, RESERVATION)) else { continue };
        // The node of a killed test may still be stopping.
        let is_free = |port| TcpListener::bind((address, port)).is_ok();
        if [5222, 5223, LINKS, 5280, 5281, 5282, COMPONENTS, COMPONENTS_TLS].into_iter().all(is_free) {
            std::mem::forget(reservation);
            return Ok(address);
        }
    }
    bail!("no free address in 127.0.0.0/8")
}

pub(crate) fn lay_over(base: &mut Table, overlay: Table) {
    for (key, value) in overlay {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(inner)), Value::Table(over)) => lay_over(inner, over),
            (_, value) => {
                base.insert(key, value);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn setup(overlay: &str) -> Setup {
        Setup {
            name: "node-0".to_owned(),
            address: IpAddr::V4(Ipv4Addr::LOCALHOST),
            directory: "x".into(),
            certificates: "certs".into(),
            overlay: overlay.to_owned(),
            namespace: None,
            cluster: None,
            database: None,
        }
    }

    #[test]
    fn an_overlay_changes_a_key_and_keeps_its_neighbours() {
        let table: Table =
            setup("[listen]\nhttp = \"no\"\n[limits]\nn = 1\n").config().unwrap().parse().unwrap();
        assert_eq!(table["listen"]["http"].as_str(), Some("no"));
        assert_eq!(table["listen"]["c2s"][0].as_str(), Some("127.0.0.1:5222"));
        assert_eq!(table["limits"]["n"].as_integer(), Some(1));
        assert!(table.get("cluster").is_none());
    }

    #[test]
    fn a_node_of_a_cluster_knows_the_initial_set_and_its_own_files() {
        let mut setup = setup("[cluster]\nheartbeat_ms = 100\n");
        let initial = vec![("node-0".to_owned(), setup.address)];
        setup.cluster = Some(Membership { initial, certificates: "peers".into() });
        let table: Table = setup.config().unwrap().parse().unwrap();
        assert_eq!(table["cluster"]["initial"][0].as_str(), Some("node-0=127.0.0.1:5275"));
        assert_eq!(table["cluster"]["key"].as_str(), Some("peers/node-0.key"));
        assert_eq!(table["cluster"]["heartbeat_ms"].as_integer(), Some(100));
    }
}
