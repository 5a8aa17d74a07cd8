//! Section `[cluster]`: the nodes of a cluster, and how long each can serve clients without the others.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use althing_cluster::controller::ClientNodes;

use super::section::section;
use super::validate::{Finding, finding};
use super::{Backend, Config};
use crate::rules::wildcard;

/// Least milliseconds between `close_ms` and `down_ms`: for clocks that differ in pace, and a round trip.
const DOWN_MARGIN_MS: u64 = 2_000;
/// Longest node name, in bytes: one label of a domain name (RFC 1035 §2.3.4).
const MAX_NAME: usize = 63;

section! {
    /// Clustering. All nodes need the same `initial` list, the same timeouts, and certificates from the same CA. This CA
    /// must not sign any other certificates.
    Cluster = "cluster" {
        /// Whether the node is part of a cluster. If not, it is a single server.
        enabled: bool = false => Machine, Restart;
        /// Address for connections from other nodes, which use mutual TLS. Keep it inside your network.
        listen: SocketAddr = SocketAddr::from((Ipv4Addr::UNSPECIFIED, 5275)) => Machine, Restart;
        /// `host:port` at which other nodes reach this one. If it is not set, the address of `node.name` in `initial` is
        /// used.
        advertise: Option<String> = None, like "\"node-3.althing.internal:5275\"" => Machine, Restart;
        /// The nodes that bootstrap the cluster, as `name=host:port`. The list is the same on all nodes. A node with an
        /// empty disk uses it to find the cluster, so it must include at least one other running member.
        initial: Vec<String> = Vec::new() => Machine, Restart;
        /// PEM file with the certificate of the cluster's CA. Anyone with a certificate from this CA can join the
        /// cluster.
        ca: Option<PathBuf> = None, like "\"/etc/althing/cluster/ca.pem\"" => Machine, Restart;
        /// PEM file with the private key of the CA. With it, the node issues and renews its own certificate, so all nodes
        /// have the same files. Set either this, or `certificate` and `key`.
        ca_key: Option<PathBuf> = None, like "\"/etc/althing/cluster/ca.key\"" => Secret, Restart;
        /// PEM file with this node's certificate. It must be valid for server and client authentication, and contain
        /// `node.name` as a DNS name.
        certificate: Option<PathBuf> = None, like "\"/etc/althing/cluster/node-0.pem\"" => Machine, Restart;
        /// PEM file with the private key of `certificate`. Only the user that runs the server should be able to read it.
        key: Option<PathBuf> = None, like "\"/etc/althing/cluster/node-0.key\"" => Secret, Restart;
        /// Whether a node with more than its share of sessions rebalances: it moves disconnected sessions, and disconnects
        /// clients so that they resume their streams (XEP-0198) on other nodes. A client that is in use is disconnected at most
        /// once an hour. Turn it off if clients always reach the same node, or if the nodes differ in size.
        balance: bool = true => Machine, Restart;
        /// Names of the nodes that serve the clients of a large cluster; `*` stands for any text. These nodes never become
        /// replicas. While one of them is up, balancing moves the sessions of all other nodes to them, so the load balancer
        /// should send clients only to these nodes. The list is the same on all nodes.
        client_nodes: Vec<String> = Vec::new() => Machine, Restart;
        /// Interval between leader heartbeats, in milliseconds.
        heartbeat_ms: u64 = 250, in 10..=10000 => Machine, Restart;
        /// Election timeout in milliseconds. A node starts an election after 1.5 to 2 times this long without a heartbeat.
        election_ms: u64 = 800, in 50..=60000 => Machine, Restart;
        /// Milliseconds without quorum before a node suspends service. Until quorum is restored, it accepts no logins and
        /// delivers no stanzas.
        suspend_ms: u64 = 3_000, in 100..=300000 => Machine, Restart;
        /// Milliseconds without quorum before a node disconnects its clients. It must exceed `suspend_ms` by at least
        /// two elections (4 times `election_ms`), so that an election disconnects nobody.
        close_ms: u64 = 8_000, in 200..=600000 => Machine, Restart;
        /// Milliseconds without contact before the other nodes declare a node down, so that its clients can log in
        /// elsewhere with the same addresses. It must be greater than `close_ms` by at least 2000, so that the node has
        /// closed their streams by then.
        down_ms: u64 = 12_000, in 400..=900000 => Machine, Restart;
        /// Seconds after which the leader removes a member that is down; 0 for never. A spare then takes its place as a
        /// replica. The cluster never shrinks below its number of replicas this way.
        remove_after_s: u64 = 600, in 0..=31536000 => Machine, Restart;
        /// Maximum number of members; 0 for no limit. An additional node waits to join and reports the reason.
        max_members: usize = 0, in 0..=1000 => Machine, Restart;
    }
}

/// A node of the initial set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InitialNode {
    /// Its `node.name`.
    pub name: String,
    /// Where the others reach it: `host:port`.
    pub address: String,
}

impl InitialNode {
    /// Reads `name=host:port`; the error says what is wrong.
    fn parse(text: &str) -> Result<Self, String> {
        let (name, address) = text.split_once('=').ok_or("has no '='")?;
        if !is_cluster_name(name) {
            return Err(format!("\"{name}\" is not a valid node name: {NAME_RULE}"));
        }
        check_address(address)?;
        Ok(InitialNode { name: name.to_owned(), address: address.to_owned() })
    }
}

impl Cluster {
    /// The initial set, in the order of the configuration. Entries that cannot be read are left out; the checks
    /// have refused them.
    pub fn initial_set(&self) -> Vec<InitialNode> {
        self.initial.iter().filter_map(|entry| InitialNode::parse(entry).ok()).collect()
    }

    /// Where the others reach the node called `name`: `advertise`, or what the initial set says.
    pub fn advertised(&self, name: &str) -> Option<String> {
        let listed = || self.initial_set().into_iter().find(|node| node.name == name);
        self.advertise.clone().or_else(|| listed().map(|node| node.address))
    }

    /// `heartbeat_ms`.
    pub fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// `election_ms`: an election begins 1.5 to 2 times that after the leader was heard last.
    pub fn election(&self) -> Duration {
        Duration::from_millis(self.election_ms)
    }

    /// `suspend_ms`, T1 of the lease.
    pub fn suspend(&self) -> Duration {
        Duration::from_millis(self.suspend_ms)
    }

    /// `close_ms`, T2 of the lease.
    pub fn close(&self) -> Duration {
        Duration::from_millis(self.close_ms)
    }

    /// `down_ms`, T3 of the lease.
    pub fn down(&self) -> Duration {
        Duration::from_millis(self.down_ms)
    }
}

impl ClientNodes for Cluster {
    fn is_client_node(&self, name: &str) -> bool {
        self.client_nodes.iter().any(|pattern| wildcard::matches(pattern, name))
    }
}

const NAME_RULE: &str = "lower-case letters, digits, '-' and '.', at most 63 characters, as in a domain name";

/// Whether a node of a cluster may be called so: its certificate bears the name as a DNS name (RFC 5280
/// §4.2.1.6), and DNS makes no difference between cases.
pub fn is_cluster_name(name: &str) -> bool {
    let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    let label = |label: &str| {
        !label.is_empty() && label.chars().all(plain) && !label.starts_with('-') && !label.ends_with('-')
    };
    // A name of digits alone would be read as an address.
    name.len() <= MAX_NAME && name.split('.').all(label) && name.chars().any(|c| c.is_ascii_lowercase())
}

/// `host:port`; a host of IPv6 stands in brackets.
pub fn check_address(text: &str) -> Result<(), String> {
    let wrong = |why: &str| Err(format!("\"{text}\" is not a valid host:port: {why}"));
    let Some((host, port)) = text.rsplit_once(':') else { return wrong("the port is missing") };
    if !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return wrong("the port must be a number from 1 to 65535");
    }
    if text.parse::<SocketAddr>().is_ok() {
        return Ok(());
    }
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '.' | '_');
    if host.is_empty() || !host.chars().all(plain) {
        return wrong("the host must be a domain name or an IP address (IPv6 in brackets)");
    }
    Ok(())
}

impl Config {
    pub(super) fn check_cluster(&self, found: &mut Vec<Finding>) {
        self.check_times(found);
        if !self.cluster.enabled {
            if !self.listen.admin.is_empty() {
                found.push(finding(
                    "listen.admin",
                    "has an address, but cluster.enabled is false: the port requires a cluster CA",
                    "an empty list on a single server",
                ));
            }
            return;
        }

        if !is_cluster_name(&self.node.name) {
            found.push(finding(
                "node.name",
                format!("\"{}\" cannot be used in the node's certificate", self.node.name),
                NAME_RULE,
            ));
        }
        self.check_certificates(found);
        if self.storage.backend == Backend::Memory {
            found.push(finding(
                "storage.backend",
                "is \"memory\", but cluster.enabled is true: a node that loses its state could vote twice",
                "\"embedded\" or \"postgres\"",
            ));
        }
        self.check_initial(found);
    }

    fn check_certificates(&self, found: &mut Vec<Finding>) {
        const MISSING: &str = "is not set, but cluster.enabled is true";
        let cluster = &self.cluster;
        if cluster.ca.is_none() {
            found.push(finding(
                "cluster.ca",
                MISSING,
                "path of a PEM file; `althing cert cluster` creates it",
            ));
        }

        for (key, path) in [("cluster.certificate", &cluster.certificate), ("cluster.key", &cluster.key)] {
            match (path, &cluster.ca_key) {
                (None, None) => found.push(finding(
                    key,
                    MISSING,
                    "path of a PEM file, or set cluster.ca_key instead; `althing cert cluster` creates the \
                     files",
                )),
                (Some(_), Some(_)) => found.push(finding(
                    key,
                    "is set, but with cluster.ca_key the node issues its own certificate",
                    "either cluster.ca_key, or cluster.certificate and cluster.key",
                )),
                (None, Some(_)) | (Some(_), None) => {}
            }
        }
    }

    fn check_initial(&self, found: &mut Vec<Finding>) {
        const KEY: &str = "cluster.initial";
        const ALLOWED: &str =
            "name=host:port for each node that bootstraps the cluster, each name and address once";
        let cluster = &self.cluster;
        if cluster.initial.is_empty() {
            found.push(finding(
                KEY,
                "is empty: the node can neither find a cluster nor bootstrap one",
                ALLOWED,
            ));
        }

        let mut names = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for entry in &cluster.initial {
            match InitialNode::parse(entry) {
                Err(why) => found.push(finding(KEY, format!("\"{entry}\": {why}"), ALLOWED)),
                Ok(node) => {
                    let address = node.address;
                    let name = node.name;
                    if addresses.contains(&address) || names.contains(&name) {
                        found.push(finding(
                            KEY,
                            format!("\"{entry}\": name or address is listed twice"),
                            ALLOWED,
                        ));
                    }
                    names.insert(name);
                    addresses.insert(address);
                }
            }
        }

        if let Some(name) = names.iter().find(|name| cluster.is_client_node(name)) {
            found.push(finding(
                "cluster.client_nodes",
                format!("includes \"{name}\" of cluster.initial, whose nodes become the first replicas"),
                "names of nodes that are not in cluster.initial",
            ));
        }

        match &cluster.advertise {
            Some(address) => {
                if let Err(why) = check_address(address) {
                    found.push(finding("cluster.advertise", why, "host:port"));
                }
            }
            None if !names.contains(&self.node.name) => found.push(finding(
                "cluster.advertise",
                format!("is not set, and cluster.initial has no \"{}\"", self.node.name),
                "host:port at which the other nodes reach this one",
            )),
            None => {}
        }
    }

    /// The inequality that the lease rests on (`docs/contributors/consensus.md`): a node has let go of its clients before
    /// the others give their addresses away, and an election is over before anything is let go.
    fn check_times(&self, found: &mut Vec<Finding>) {
        let Cluster { heartbeat_ms, election_ms, suspend_ms, close_ms, down_ms, .. } = self.cluster;
        if election_ms < heartbeat_ms.saturating_mul(3) {
            found.push(finding(
                "cluster.election_ms",
                format!("{election_ms} is below three times cluster.heartbeat_ms ({heartbeat_ms})"),
                format!("at least {}", heartbeat_ms.saturating_mul(3)),
            ));
        }

        let min_close_ms = suspend_ms.saturating_add(election_ms.saturating_mul(4));
        if close_ms <= suspend_ms {
            found.push(finding(
                "cluster.close_ms",
                format!("{close_ms} is not above cluster.suspend_ms ({suspend_ms})"),
                format!("at least {min_close_ms}"),
            ));
        } else if close_ms < min_close_ms {
            found.push(finding(
                "cluster.close_ms",
                format!(
                    "{close_ms} leaves no time for two elections of 2 x cluster.election_ms ({election_ms}) after \
                     cluster.suspend_ms ({suspend_ms})"
                ),
                format!("at least {min_close_ms}"),
            ));
        }

        let min_down_ms = close_ms.saturating_add(DOWN_MARGIN_MS);
        if down_ms < min_down_ms {
            found.push(finding(
                "cluster.down_ms",
                format!("{down_ms} is less than {DOWN_MARGIN_MS} above cluster.close_ms ({close_ms})"),
                format!("at least {min_down_ms}"),
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn findings(change: impl FnOnce(&mut Config)) -> Vec<String> {
        let mut config = Config::default();
        config.tls.certificate = Some("c".into());
        config.tls.key = Some("k".into());
        config.cluster = Cluster {
            enabled: true,
            initial: vec!["node-0=127.0.0.1:5275".into(), "node-1=node-1.internal:5275".into()],
            ca: Some("ca".into()),
            certificate: Some("c".into()),
            key: Some("k".into()),
            ..Cluster::default()
        };
        change(&mut config);
        config.validate().into_iter().map(|finding| format!("{}: {}", finding.key, finding.what())).collect()
    }

    #[test]
    fn a_whole_section_is_fine() {
        assert_eq!(findings(|_| ()), Vec::<String>::new());
        assert_eq!(findings(|config| config.cluster = Cluster::default()), Vec::<String>::new());
    }

    #[test]
    fn certificates_and_an_initial_set_are_needed() {
        let found = findings(|config| {
            config.cluster.ca = None;
            config.cluster.initial.clear();
        });
        assert_eq!(
            found,
            [
                "cluster.ca: is not set, but cluster.enabled is true",
                "cluster.initial: is empty: the node can neither find a cluster nor bootstrap one",
                "cluster.advertise: is not set, and cluster.initial has no \"node-0\"",
            ]
        );
    }

    #[test]
    fn the_key_of_the_ca_takes_the_place_of_certificate_and_key() {
        let with_ca_key = |key: Option<&str>| {
            findings(|config| {
                let cluster = &mut config.cluster;
                (cluster.ca_key, cluster.certificate, cluster.key) =
                    (Some("k".into()), None, key.map(Into::into));
            })
        };
        assert_eq!(with_ca_key(None), Vec::<String>::new());
        let both = "cluster.key: is set, but with cluster.ca_key the node issues its own certificate";
        assert_eq!(with_ca_key(Some("k")), [both]);
    }

    #[test]
    fn the_times_keep_their_order() {
        let one = |change: fn(&mut Cluster)| findings(|config| change(&mut config.cluster)).join("; ");
        assert!(
            one(|c| c.close_ms = 3_000).contains("cluster.close_ms: 3000 is not above cluster.suspend_ms")
        );
        assert!(one(|c| c.close_ms = 6_199).contains("leaves no time for two elections"));
        assert_eq!(one(|c| c.close_ms = 6_200), "");
        assert!(one(|c| c.down_ms = 9_999).contains("cluster.down_ms: 9999 is less than 2000 above"));
        assert_eq!(one(|c| c.down_ms = 10_000), "");
        assert!(one(|c| c.heartbeat_ms = 267).contains("cluster.election_ms: 800 is below three times"));
        assert_eq!(one(|c| c.heartbeat_ms = 266), "");
    }

    #[test]
    fn entries_of_the_initial_set_are_read_and_unique() {
        let one = |entry: &str| findings(|config| config.cluster.initial[1] = entry.into()).join("; ");
        assert!(one("node-1").contains("has no '='"));
        assert!(one("node_1=h:1").contains("is not a valid node name"));
        assert!(one("node-1=h").contains("the port is missing"));
        assert!(one("node-1=h:0").contains("the port must be a number"));
        assert!(one("node-1=::1:5275").contains("in brackets"));
        assert_eq!(one("node-1=[::1]:5275"), "");
        assert!(one("node-0=h:1").contains("twice"));
        assert!(one("node-1=127.0.0.1:5275").contains("twice"));
    }

    #[test]
    fn no_node_of_the_initial_set_is_a_client_node() {
        let one =
            |pattern: &str| findings(|config| config.cluster.client_nodes = vec![pattern.into()]).join("; ");
        assert_eq!(one("node-clients-*"), "");
        assert!(one("node-*").starts_with("cluster.client_nodes: includes \"node-0\" of cluster.initial"));
    }

    #[test]
    fn a_node_outside_the_initial_set_says_where_it_is() {
        let found = findings(|config| config.node.name = "node-7".into());
        assert_eq!(found, ["cluster.advertise: is not set, and cluster.initial has no \"node-7\""]);
        let found = findings(|config| {
            config.node.name = "node-7".into();
            config.cluster.advertise = Some("node-7.internal:5275".into());
            assert_eq!(config.cluster.advertised("node-7").unwrap(), "node-7.internal:5275");
        });
        assert_eq!(found, Vec::<String>::new());
    }

    #[test]
    fn the_initial_set_says_where_its_nodes_are() {
        let cluster = Cluster { initial: vec!["a=1.2.3.4:5".into(), "b=h:6".into()], ..Cluster::default() };
        assert_eq!(cluster.advertised("b").unwrap(), "h:6");
        assert_eq!(cluster.advertised("c"), None);
    }

    #[test]
    fn names_can_stand_in_certificates() {
        for good in ["node-0", "a", "xmpp-2.xmpp-headless", "9a"] {
            assert!(is_cluster_name(good), "{good}");
        }
        for bad in ["", "Node", "a_b", "-a", "a-", "a..b", "10.0.0.1", &"a".repeat(64)] {
            assert!(!is_cluster_name(bad), "{bad}");
        }
        let found = findings(|config| {
            config.node.name = "Node".into();
            config.cluster.advertise = Some("h:1".into());
        });
        assert_eq!(found, ["node.name: \"Node\" cannot be used in the node's certificate"]);
    }

    #[test]
    fn a_cluster_needs_a_store_that_lasts() {
        let found = findings(|config| config.storage.backend = Backend::Memory);
        assert!(found[0].starts_with("storage.backend: is \"memory\", but cluster.enabled is true"));
    }
}
