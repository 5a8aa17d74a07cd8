//! The files of `althing dev`: certificates, and a configuration for each node.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use toml::{Table, Value};

use althing_base::config::{Config, read_text};
use althing_cluster::members::identity::replace;
use althing_services::identity::ensure_alone;

use super::DevArgs;
use super::loopback::Loopback;
use crate::cli::cert::cluster::{self as cluster_certificates, ClusterCertificate};
use crate::cli::cert::dev::{self as certificates, DevCertificates};

/// Name of the node if there is only one.
const SINGLE: &str = "node-0";
/// Name of the file with the number of nodes at the first start.
const INITIAL_FILE: &str = "initial-nodes";
/// Port for the links between nodes.
const LINKS: u16 = 5275;
/// Port for browsers without TLS.
const WEB: u16 = 5282;

/// The files of one node, which is ready to start.
#[derive(Debug)]
pub(super) struct NodeFiles {
    /// `node-0` if there is only one node, otherwise `dev-0` and so on.
    pub(super) name: String,
    /// The file with the configuration.
    pub(super) config_file: PathBuf,
    /// The parsed configuration.
    pub(super) config: Config,
    /// The file for the log of the node.
    pub(super) log: PathBuf,
    /// The certificate of the CA.
    pub(super) ca: PathBuf,
    /// Whether the node belongs to a cluster and has the directory of a single server.
    pub(super) was_single: bool,
}

/// Creates everything that is missing in the data directory, and writes the configurations.
pub(super) fn prepare(args: &DevArgs, loopback: Loopback) -> anyhow::Result<Vec<NodeFiles>> {
    fs::create_dir_all(&args.data).with_context(|| format!("{} cannot be created", args.data.display()))?;
    let root = fs::canonicalize(&args.data).with_context(|| format!("{}", args.data.display()))?;
    let certificates = certificates::ensure(&root.join("certs"), std::slice::from_ref(&args.domain))?;
    let overlay = args.overlay.as_deref().map(read_overlay).transpose()?.unwrap_or_default();
    let members = members(args, loopback, &root)?;
    let prepare =
        |index: usize| prepare_node(args, loopback, index, &root, &certificates, &members, &overlay);
    (0..args.nodes).map(prepare).collect()
}

/// The cluster of the nodes. Empty for a single node.
#[derive(Debug, Default)]
struct Members {
    /// `cluster.initial`: the nodes of the first start, however many run now.
    initial: Vec<String>,
    /// One certificate for each node.
    certificates: Vec<ClusterCertificate>,
}

fn members(args: &DevArgs, loopback: Loopback, root: &Path) -> anyhow::Result<Members> {
    let initial = initial_nodes(root, args.nodes)?;
    if args.nodes == 1 {
        return Ok(Members::default());
    }
    let names: Vec<String> = (0..args.nodes).map(cluster_name).collect();
    let addresses =
        (0..initial).map(|index| Ok(format!("{}={}", cluster_name(index), loopback.address(index, LINKS)?)));
    Ok(Members {
        initial: addresses.collect::<anyhow::Result<_>>()?,
        certificates: cluster_certificates::ensure(&root.join("certs/cluster"), &names)?,
    })
}

/// Returns the number of nodes at the first start. A single node may become a cluster, and a cluster may grow. A
/// cluster with fewer than its first nodes could lack a majority.
fn initial_nodes(root: &Path, nodes: usize) -> anyhow::Result<usize> {
    let file = root.join(INITIAL_FILE);
    let made_with = match fs::read_to_string(&file) {
        Ok(text) => Some(
            text.trim()
                .parse()
                .with_context(|| format!("{} does not contain a node count", file.display()))?,
        ),
        // Directories of earlier releases had one node and no such file.
        Err(_) if root.join(SINGLE).exists() => Some(1),
        Err(_) => None,
    };

    match made_with {
        Some(1) if nodes == 1 && ensure_alone(&root.join(SINGLE).join("data")).is_err() => bail!(
            "{} has become a cluster, which --nodes 1 cannot take over: raise --nodes, or use a different --data",
            root.display()
        ),
        Some(initial) if initial <= nodes => Ok(initial),
        Some(initial) => bail!(
            "{} was made with --nodes {initial}, which --nodes {nodes} cannot take over: use a different --data, or \
             delete the directory with all its accounts",
            root.display()
        ),
        None => {
            fs::write(&file, format!("{nodes}\n"))
                .with_context(|| format!("{} cannot be written", file.display()))?;
            Ok(nodes)
        }
    }
}

fn cluster_name(index: usize) -> String {
    format!("dev-{index}")
}

fn prepare_node(
    args: &DevArgs,
    loopback: Loopback,
    index: usize,
    root: &Path,
    certificates: &DevCertificates,
    members: &Members,
    overlay: &Table,
) -> anyhow::Result<NodeFiles> {
    let name = if args.nodes == 1 { SINGLE.to_owned() } else { cluster_name(index) };
    let was_single = index == 0 && members.initial.len() == 1;
    let dir = root.join(if was_single { SINGLE } else { &name });
    fs::create_dir_all(&dir).with_context(|| format!("{} cannot be created", dir.display()))?;

    let mut table = configuration(args, loopback, index, &name, certificates)?;
    table.extend(cluster_section(members, loopback, index)?);
    // An overlay that moves this port does so because another server runs, which may have the port of the API too.
    if overlay.get("listen").and_then(|listen| listen.get("http")).is_none() {
        let api = section(vec![("api", vec![loopback.address(index, 5285)?].into())]);
        merge_overlay(&mut table, &Table::from_iter([("listen".to_owned(), api)]));
    }
    // Another development server has its own CA. These names do not exist on the internet (RFC 6761).
    if args.federation && overlay.get("federation").and_then(|keys| keys.get("dialback")).is_none() {
        let exceptions = section(vec![("insecure_domains", vec!["test", "example", "localhost"].into())]);
        merge_overlay(&mut table, &Table::from_iter([("federation".to_owned(), exceptions)]));
    }
    merge_overlay(&mut table, overlay);
    // An overlay that allows an application's origin must not lock out the nodes' own pages.
    if args.browser
        && let Some(Value::Array(origins)) =
            table.get_mut("web").and_then(|web| web.get_mut("allowed_origins"))
    {
        for node in 0..args.nodes {
            origins.insert(node, Value::String(format!("http://{}", loopback.address(node, WEB)?)));
        }
    }

    let from = args.overlay.as_ref().map(|file| format!(" with overrides from {}", file.display()));
    let head = format!("# Written by `althing dev`{} at each start.\n\n", from.unwrap_or_default());
    let config_file = dir.join("althing.toml");
    // Only its owner can read the file, because it can contain a database password.
    replace(&config_file, (head + &toml::to_string(&table)?).as_bytes())
        .with_context(|| format!("{} cannot be written", config_file.display()))?;
    let config = Config::load(&config_file)?;
    Ok(NodeFiles { name, config_file, config, log: dir.join("log"), ca: certificates.ca.clone(), was_single })
}

/// The configuration of node `index`, without keys that have their default values.
fn configuration(
    args: &DevArgs,
    loopback: Loopback,
    index: usize,
    name: &str,
    certificates: &DevCertificates,
) -> anyhow::Result<Table> {
    let has_plain_web = args.plaintext || args.browser;
    let address = |port: u16| loopback.address(index, port).map(Value::String);
    let mut sections = vec![
        ("node", section(vec![("name", name.into()), ("data_dir", "data".into())])),
        ("xmpp", section(vec![("domains", Value::Array(vec![args.domain.as_str().into()]))])),
        (
            "listen",
            section(vec![
                ("c2s", Value::Array(vec![address(5222)?])),
                ("c2s_tls", Value::Array(vec![address(5223)?])),
                ("http", address(5280)?),
                ("web_tls", Value::Array(vec![address(5281)?])),
                ("web", Value::Array(if has_plain_web { vec![address(WEB)?] } else { Vec::new() })),
            ]),
        ),
        (
            "tls",
            section(vec![
                ("certificate", path(&certificates.server)),
                ("key", path(&certificates.server_key)),
            ]),
        ),
    ];

    if let Some(url) = &args.postgres {
        sections
            .push(("storage", section(vec![("backend", "postgres".into()), ("url", url.expose().into())])));
    }
    let mut web = vec![("chat", Value::Boolean(true))];
    if args.browser {
        web.push(("allowed_origins", Value::Array(Vec::new())));
    }
    sections.push(("web", section(web)));
    if args.plaintext {
        sections.push(("auth", section(vec![("allow_plaintext", true.into())])));
    }

    if !args.components.is_empty() {
        let external = |text: &String| {
            let (domain, secret) = text.split_once('=').context("--component: expected DOMAIN=SECRET")?;
            Ok(section(vec![("domain", domain.into()), ("secret", secret.into())]))
        };
        let external = args.components.iter().map(external).collect::<anyhow::Result<Vec<Value>>>()?;
        let listen = Value::Array(vec![address(5347)?]);
        sections
            .push(("components", section(vec![("listen", listen), ("external", Value::Array(external))])));
    }
    if args.federation {
        let keys = vec![
            ("enabled", true.into()),
            ("listen", Value::Array(vec![address(5269)?])),
            ("listen_tls", Value::Array(vec![address(5270)?])),
            ("private_targets", vec!["127.0.0.0/8", "::1"].into()),
        ];
        sections.push(("federation", section(keys)));
    }

    // Test suites and load tests send faster than people.
    sections.push(("rooms", section(vec![("messages_per_minute", 0.into())])));
    sections.push(("offline", section(vec![("strangers_per_hour", 0.into())])));
    // Test suites register and delete the same accounts in every run.
    let mut registration = vec![("reuse_names", true.into())];
    if args.registration {
        registration.extend([("enabled", true.into()), ("unlimited_on_loopback", true.into())]);
    }
    sections.push(("registration", section(registration)));

    Ok(sections.into_iter().map(|(name, section)| (name.to_owned(), section)).collect())
}

/// The section `[cluster]` of node `index`. `None` for a single node.
fn cluster_section(
    members: &Members,
    loopback: Loopback,
    index: usize,
) -> anyhow::Result<Option<(String, Value)>> {
    let Some(files) = members.certificates.get(index) else { return Ok(None) };
    let initial = members.initial.iter().cloned().map(Value::String).collect();
    let mut keys = vec![
        ("enabled", true.into()),
        ("listen", loopback.address(index, LINKS)?.into()),
        ("initial", Value::Array(initial)),
        ("ca", path(&files.ca)),
        ("certificate", path(&files.certificate)),
        ("key", path(&files.key)),
    ];
    if index >= members.initial.len() {
        keys.push(("advertise", loopback.address(index, LINKS)?.into()));
    }
    Ok(Some(("cluster".to_owned(), section(keys))))
}

fn path(path: &Path) -> Value {
    Value::String(path.to_string_lossy().into_owned())
}

fn section(keys: Vec<(&str, Value)>) -> Value {
    Value::Table(keys.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

fn read_overlay(file: &Path) -> anyhow::Result<Table> {
    let text = read_text(file).with_context(|| format!("{} cannot be read", file.display()))?;
    text.parse().with_context(|| format!("{} is not TOML", file.display()))
}

/// Merges `overlay` into `table`. Its keys take precedence, tables are merged, and lists are replaced.
fn merge_overlay(table: &mut Table, overlay: &Table) {
    for (key, value) in overlay {
        match (table.get_mut(key), value) {
            (Some(Value::Table(below)), Value::Table(above)) => merge_overlay(below, above),
            _ => {
                table.insert(key.clone(), value.clone());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use althing_cluster::link::hello::ClusterId;
    use althing_cluster::members::{ClusterIdentity, IdentityFile};

    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct Line {
        #[command(flatten)]
        args: DevArgs,
    }

    #[test]
    fn components_may_attach_to_each_node() {
        let dir = tempfile::tempdir().unwrap();
        let options = ["--nodes", "2", "--component", "irc.localhost=0123456789abcdef"];
        let nodes = prepare_with(dir.path(), &options).unwrap();
        let listen: Vec<_> = nodes.iter().map(|node| node.config.components.listen[0].to_string()).collect();
        assert_eq!(listen, ["127.0.0.1:5347", "127.0.0.2:5347"]);
        assert_eq!(nodes[1].config.components.external[0].domain, "irc.localhost");
        let refused = |option| {
            let dir = tempfile::tempdir().unwrap();
            format!("{:#}", prepare_with(dir.path(), &["--component", option]).unwrap_err())
        };
        let short = refused("irc.localhost=short");
        assert!(short.contains("can be guessed"), "{short}");
        let bare = refused("irc.localhost");
        assert!(bare.contains("DOMAIN=SECRET"), "{bare}");
    }

    fn prepare_with(dir: &Path, options: &[&str]) -> anyhow::Result<Vec<NodeFiles>> {
        prepare_on(Loopback::Addresses, dir, options)
    }

    fn prepare_on(loopback: Loopback, dir: &Path, options: &[&str]) -> anyhow::Result<Vec<NodeFiles>> {
        let data = dir.join("data");
        let mut line = vec!["dev", "--data", data.to_str().unwrap()];
        line.extend(options);
        prepare(&Line::try_parse_from(line).unwrap().args, loopback)
    }

    #[test]
    fn nodes_that_share_an_address_have_their_own_ports() {
        let dir = tempfile::tempdir().unwrap();
        let nodes = prepare_on(Loopback::Ports, dir.path(), &["--nodes", "2", "--browser"]).unwrap();
        let listen: Vec<_> = nodes.iter().map(|node| node.config.listen.c2s[0].to_string()).collect();
        assert_eq!(listen, ["127.0.0.1:5222", "127.0.0.1:5322"]);
        let config = &nodes[1].config;
        assert_eq!(config.cluster.initial, ["dev-0=127.0.0.1:5275", "dev-1=127.0.0.1:5375"]);
        assert_eq!(config.web.allowed_origins, ["http://127.0.0.1:5282", "http://127.0.0.1:5382"]);
    }

    #[test]
    fn each_node_has_its_own_address_and_data() {
        let dir = tempfile::tempdir().unwrap();
        let nodes = prepare_with(dir.path(), &["--nodes", "3", "--domain", "chat.example"]).unwrap();
        let listen: Vec<_> = nodes.iter().map(|node| node.config.listen.c2s[0].to_string()).collect();
        assert_eq!(listen, ["127.0.0.1:5222", "127.0.0.2:5222", "127.0.0.3:5222"]);
        assert_ne!(nodes[0].config.node.data_dir, nodes[1].config.node.data_dir);
        assert_eq!(nodes[1].config.xmpp.domains, ["chat.example"]);
        assert!(!nodes[0].config.registration.enabled && !nodes[0].config.auth.allow_plaintext);
    }

    #[test]
    fn nodes_make_a_cluster_that_may_grow() {
        let dir = tempfile::tempdir().unwrap();
        let initial = ["dev-0=127.0.0.1:5275", "dev-1=127.0.0.2:5275", "dev-2=127.0.0.3:5275"];
        for (nodes, count) in [("3", 3), ("3", 3), ("5", 5), ("4", 4)] {
            let made = prepare_with(dir.path(), &["--nodes", nodes]).unwrap();
            assert_eq!(made.len(), count);
            for (index, node) in made.iter().enumerate() {
                let config = &node.config;
                let cluster = &node.config.cluster;
                assert_eq!(config.node.name, format!("dev-{index}"));
                assert!(cluster.enabled);
                assert_eq!(cluster.initial, initial);
                let here = format!("127.0.0.{}:5275", index + 1);
                assert_eq!(cluster.listen.to_string(), here);
                assert_eq!(cluster.advertised(&node.name), Some(here));
                assert!(cluster.key.as_ref().unwrap().exists());
            }
        }
        let error = prepare_with(dir.path(), &["--nodes", "2"]).unwrap_err().to_string();
        assert!(error.contains("was made with --nodes 3, which --nodes 2 cannot take over"), "{error}");
        assert!(prepare_with(dir.path(), &[]).is_err());
    }

    #[test]
    fn a_single_node_becomes_the_first_of_a_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let single = prepare_with(dir.path(), &[]).unwrap().remove(0);
        assert_eq!(single.name, "node-0");
        assert!(!single.config.cluster.enabled && !single.was_single);
        for is_of_earlier_release in [false, true] {
            if is_of_earlier_release {
                fs::remove_file(dir.path().join("data").join(INITIAL_FILE)).unwrap();
            }
            let nodes = prepare_with(dir.path(), &["--nodes", "3"]).unwrap();
            assert_eq!(nodes[0].config.node.data_dir, single.config.node.data_dir);
            assert_eq!(nodes.iter().map(|node| node.was_single).collect::<Vec<_>>(), [true, false, false]);
            assert_eq!(nodes[2].config.cluster.initial, ["dev-0=127.0.0.1:5275"]);
            assert_eq!(prepare_with(dir.path(), &[]).unwrap().len(), 1, "no cluster was founded yet");
        }
        let logs = single.config.node.data_dir.join("cluster");
        fs::create_dir_all(&logs).unwrap();
        IdentityFile::open(&logs).unwrap().store(ClusterId(7)).unwrap();
        let error = prepare_with(dir.path(), &[]).unwrap_err().to_string();
        assert!(error.contains("has become a cluster"), "{error}");
    }

    #[test]
    fn so_many_nodes_there_are() {
        let dir = tempfile::tempdir().unwrap();
        for nodes in ["0", "10"] {
            let line = ["dev", "--data", dir.path().to_str().unwrap(), "--nodes", nodes];
            assert!(Line::try_parse_from(line).is_err());
        }
    }

    #[test]
    fn options_and_overlay_reach_the_configuration() {
        let dir = tempfile::tempdir().unwrap();
        let overlay = dir.path().join("overlay.toml");
        fs::write(&overlay, "[listen]\nc2s = [\"127.0.0.1:6222\"]\n[limits]\nlogin_timeout_s = 2\n").unwrap();
        let options = ["--registration", "--plaintext", "--config", overlay.to_str().unwrap()];
        let config = &prepare_with(dir.path(), &options).unwrap()[0].config;
        assert!(config.registration.enabled && config.registration.unlimited_on_loopback);
        assert!(config.auth.allow_plaintext);
        assert_eq!(config.listen.c2s[0].port(), 6222);
        assert_eq!(config.listen.c2s_tls[0].port(), 5223);
        assert_eq!(config.limits.login_timeout_s, 2);
    }

    #[test]
    fn only_browsers_get_a_port_without_tls() {
        let dir = tempfile::tempdir().unwrap();
        let config = &prepare_with(dir.path(), &["--nodes", "2", "--browser"]).unwrap()[1].config;
        assert!(config.web.chat && !config.auth.allow_plaintext && config.warnings().is_empty());
        assert_eq!(config.web.allowed_origins, ["http://127.0.0.1:5282", "http://127.0.0.2:5282"]);
        assert_eq!(config.upload_url("localhost").unwrap(), "https://localhost:5281");
    }

    #[test]
    fn an_overlay_adds_to_the_origins_of_the_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let overlay = dir.path().join("overlay.toml");
        fs::write(&overlay, "web.allowed_origins = ['http://127.0.0.1:5173']").unwrap();
        let nodes = prepare_with(dir.path(), &["--browser", "--config", overlay.to_str().unwrap()]).unwrap();
        assert_eq!(nodes[0].config.web.allowed_origins, ["http://127.0.0.1:5282", "http://127.0.0.1:5173"]);
    }

    #[test]
    fn plaintext_stays_on_loopback() {
        let dir = tempfile::tempdir().unwrap();
        let overlay = dir.path().join("overlay.toml");
        fs::write(&overlay, "[listen]\nc2s = [\"0.0.0.0:5222\"]\n").unwrap();
        let error =
            prepare_with(dir.path(), &["--plaintext", "--config", overlay.to_str().unwrap()]).unwrap_err();
        assert!(error.to_string().contains("auth.allow_plaintext"), "{error}");
    }
}
