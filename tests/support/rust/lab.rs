//! Network namespaces for the nodes of a cluster, with a network that can be disturbed.
//!
//! Each host is a network namespace with one address. A bridge in another namespace connects them, so the network of
//! the machine is not changed. Needs root, and the tools `ip` and `nft`. Frames are dropped without notice, as in a
//! real partition. ARP frames always pass, so that a single direction can be cut.

use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};

/// Environment variable with the name of the lab and the number of nodes. It is set for a test that runs inside the lab.
const INSIDE: &str = "ALTHING_TEST_LAB";
const RULES: &str = "table bridge lab {
    set cut { type ifname . ifname; }
    chain loss { }
    chain forward {
        type filter hook forward priority 0; policy accept;
        ether type != arp iifname . oifname @cut drop
        ether type != arp jump loss
    }
}";

/// A number of hosts. Clients run on host 0, the nodes on the others.
#[derive(Debug)]
pub struct Lab {
    name: String,
    nodes: usize,
    /// Whether the lab is removed on drop.
    owned: bool,
}

impl Lab {
    /// The lab in which this test is running, if there is one.
    pub fn inside() -> Option<Lab> {
        let text = std::env::var(INSIDE).ok()?;
        let (name, nodes) = text.split_once(' ')?;
        Some(Lab { name: name.to_owned(), nodes: nodes.parse().ok()?, owned: false })
    }

    /// Creates a lab for `nodes` nodes and runs the test `test` again on its host 0. There, [`Lab::inside`] returns the lab.
    ///
    /// # Errors
    /// The lab cannot be created, or the test fails.
    pub fn run(nodes: usize, test: &str) -> Result<()> {
        let lab = Lab { name: format!("at{}", std::process::id()), nodes, owned: true };
        lab.build()?;
        let status = Command::new("ip")
            .args(["netns", "exec", &lab.host(0)])
            .arg(std::env::current_exe()?)
            .args(["--exact", test, "--nocapture"])
            .env(INSIDE, format!("{} {nodes}", lab.name))
            .status()?;
        ensure!(status.success(), "{test} failed in its lab: {status}");
        Ok(())
    }

    /// The reason why no lab can be created on this machine; `None` if it is possible.
    pub fn missing() -> Option<&'static str> {
        let works = |program: &str, argument: &str| {
            let mut command = Command::new(program);
            let status = command.arg(argument).stdout(Stdio::null()).stderr(Stdio::null()).status();
            status.is_ok_and(|status| status.success())
        };
        let root = Command::new("id").arg("-u").output().is_ok_and(|output| output.stdout == b"0\n");
        (!root || !works("ip", "netns") || !works("nft", "--version"))
            .then_some("needs root, ip netns and nft")
    }

    /// The addresses and the namespaces of the nodes.
    pub fn hosts(&self) -> Vec<(IpAddr, Option<String>)> {
        (1..=self.nodes).map(|host| (address(host), Some(self.host(host)))).collect()
    }

    /// The address of host 0, on which the test runs.
    pub fn client_address(&self) -> IpAddr {
        address(0)
    }

    /// Drops all frames from node `from` to node `to`.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn cut(&self, from: usize, to: usize) -> Result<()> {
        self.nft(&format!("add element bridge lab cut {{ \"v{}\" . \"v{}\" }}", from + 1, to + 1))
    }

    /// Drops this percentage of all frames.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn lose(&self, percent: u32) -> Result<()> {
        self.nft(&format!("add rule bridge lab loss numgen random mod 100 < {percent} drop"))
    }

    /// Ends all disturbances.
    ///
    /// # Errors
    /// `nft` fails.
    pub fn heal(&self) -> Result<()> {
        self.nft("flush set bridge lab cut\nflush chain bridge lab loss")
    }

    fn host(&self, number: usize) -> String {
        format!("{}-{number}", self.name)
    }

    fn switch(&self) -> String {
        format!("{}-sw", self.name)
    }

    fn build(&self) -> Result<()> {
        let switch = self.switch();
        ip(&format!("netns add {switch}"))?;
        ip(&format!("-n {switch} link add br0 type bridge stp_state 0 forward_delay 0 mcast_snooping 0"))?;
        ip(&format!("-n {switch} link set br0 up"))?;
        self.nft(RULES)?;
        for number in 0..=self.nodes {
            let host = self.host(number);
            ip(&format!("netns add {host}"))?;
            ip(&format!("-n {host} link set lo up"))?;
            ip(&format!("-n {switch} link add v{number} type veth peer name eth0 netns {host}"))?;
            ip(&format!("-n {switch} link set v{number} master br0 up"))?;
            ip(&format!("-n {host} addr add {}/24 dev eth0", address(number)))?;
            ip(&format!("-n {host} link set eth0 up"))?;
        }
        Ok(())
    }

    fn nft(&self, rules: &str) -> Result<()> {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.switch(), "nft", "-f", "-"]);
        let mut child = command.stdin(Stdio::piped()).spawn().context("nft cannot be started")?;
        child.stdin.take().context("no pipe")?.write_all(rules.as_bytes())?;
        ensure!(child.wait()?.success(), "nft refused {rules}");
        Ok(())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        if self.owned {
            let hosts = (0..=self.nodes).map(|number| self.host(number));
            for namespace in hosts.chain([self.switch()]) {
                // This fails for namespaces that were not created.
                let _ = ip(&format!("netns del {namespace}"));
            }
        }
    }
}

fn address(host: usize) -> IpAddr {
    let last = u8::try_from(10 + host).unwrap_or(u8::MAX);
    IpAddr::V4(Ipv4Addr::new(10, 99, 0, last))
}

fn ip(arguments: &str) -> Result<()> {
    let output = Command::new("ip").args(arguments.split(' ')).output().context("ip cannot be started")?;
    if !output.status.success() {
        bail!("ip {arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }
    Ok(())
}
