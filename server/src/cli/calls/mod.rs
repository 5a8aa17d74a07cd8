//! `althing calls setup`: configures coturn as the STUN and TURN server, and Althing to issue credentials for it (XEP-0215).

mod coturn;
mod network;

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, bail, ensure};
use clap::{Args, Subcommand};
use idna::AsciiDenyList;
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use althing_admin::control::AdminClient;
use althing_admin::control::protocol::{Answer, Request, SOCKET};
use althing_base::config::{Config, ExternalService, Hidden};
use althing_proto::text::{decode_text, is_utf16};

use super::backup::number;
use super::console::Format;
use super::init::keep_copy;
use super::node_user::{NodeUser, directory_of, share};
use super::{ConfigFile, block_on, reload};
use coturn::{DEBIAN_FILE, PORT, RELAY_PORTS};
use network::{Addresses, Nat, Network};

/// The name of the file with the shared secret, next to Althing's configuration.
const SECRET_FILE: &str = "turn.secret";
/// The user of Debian's service.
const COTURN_USER: &str = "turnserver";
/// The types and transports that clients are offered. TCP is for networks that block UDP.
const SERVICES: [(&str, &str); 3] = [("stun", "udp"), ("turn", "udp"), ("turn", "tcp")];

/// Subcommands of `althing calls`.
#[derive(Debug, Subcommand)]
pub(super) enum CallsCommand {
    /// Configure coturn and Althing with a shared secret, restart coturn and reload Althing; never overwrites an edited file
    Setup {
        #[command(flatten)]
        options: Options,
        #[command(flatten)]
        format: Format,
        #[command(flatten)]
        config: ConfigFile,
    },
}

/// The operator's choices.
#[derive(Debug, Default, Args)]
pub(super) struct Options {
    /// DNS name or IP address at which clients reach this machine [default: the first domain]
    #[arg(long, value_name = "NAME")]
    pub(super) host: Option<String>,
    /// Public IPv4 address, if this machine is behind NAT [default: the host's address in DNS]
    #[arg(long, value_name = "ADDRESS")]
    pub(super) public_address: Option<Ipv4Addr>,
    /// Write coturn's configuration to this file instead of /etc/turnserver.conf, and do not restart coturn
    #[arg(long, value_name = "FILE")]
    pub(super) coturn_config: Option<PathBuf>,
}

pub(super) fn calls(CallsCommand::Setup { options, format, config }: &CallsCommand) -> anyhow::Result<()> {
    let file = &config.path;
    let config = Config::load_for_command(file)?;
    let setup = Setup::prepare(options, &config, file)?;
    setup.write(&config, file, *format)?;
    if setup.addition.is_some() {
        format.comment(format_args!("{}: STUN and TURN added to services.external", file.display()))?;
    }

    let is_restarted = setup.restart_coturn(*format)?;
    let is_reloaded = block_on(async {
        let Some(mut node) = AdminClient::connect_to(&config.node.data_dir.join(SOCKET)).await? else {
            format.comment("Althing is not running; it will offer calls when it starts")?;
            return Ok(false);
        };
        let context = "Althing has not loaded the settings; correct this, and run `althing reload`";
        let answer = node.ask(&Request::Reload).await.context(context)?;
        expect_answer!(Answer::Reloaded(report) = answer);
        format.comment(format_args!("Althing: reloaded; {}", reload::text(&report).trim_end()))?;
        anyhow::Ok(true)
    })?;

    if config.cluster.enabled && setup.addition.is_some() {
        format.comment(format_args!(
            "Copy {} and the [[services.external]] tables to the other nodes, and run `althing reload` there.",
            setup.secret_file.display()
        ))?;
    }

    let mut result = setup.to_json(is_restarted);
    result["reloaded"] = is_reloaded.into();
    format.confirm(&result, format_args!("\n{}\nThen run `althing check calls`.", firewall_advice()))
}

/// The ports that calls need.
pub(super) fn firewall_advice() -> String {
    let [first, last] = RELAY_PORTS;
    format!("For calls, open port {PORT} for UDP and TCP, and ports {first} to {last} for UDP.")
}

/// The changes to all files. It exists only if none of them would destroy the operator's work.
pub(super) struct Setup {
    host: String,
    addresses: Addresses,
    secret: String,
    secret_file: PathBuf,
    coturn_file: PathBuf,
    /// Whether `coturn_file` is still that of Debian's package.
    is_packaged: bool,
    /// The text to append to Althing's configuration. `None` if it has the services already.
    addition: Option<String>,
}

impl Setup {
    /// Reads and checks everything, and writes nothing. `config` is the content of `file`.
    ///
    /// # Errors
    /// coturn is missing, an option is invalid, or a file has settings of the operator's own.
    pub(super) fn prepare(options: &Options, config: &Config, file: &Path) -> anyhow::Result<Self> {
        let coturn_file = options.coturn_config.clone().unwrap_or_else(|| DEBIAN_FILE.into());
        let (previous, is_packaged) = read_replaceable(&coturn_file)?;

        let is_for_calls =
            |service: &&ExternalService| matches!(service.kind.as_str(), "stun" | "stuns" | "turn" | "turns");
        let existing: Vec<_> = config.services.external.iter().filter(is_for_calls).cloned().collect();
        let host = options.host.as_ref().or(existing.first().map(|service| &service.host));
        let host = dns_host(host.or(config.xmpp.domains.first()).context("xmpp.domains is empty")?)?;
        let secret_file = existing.iter().find_map(|service| service.secret_file.clone());
        let secret_file = secret_file.unwrap_or_else(|| directory_of(file).join(SECRET_FILE));
        ensure!(
            existing.is_empty() || existing == services(&host, &secret_file),
            "services.external already has other STUN or TURN servers, so nothing was changed. To replace them, \
             remove their tables from {}, and run this command again",
            file.display()
        );
        let addition = existing.is_empty().then(|| addition(file, &host)).transpose()?;

        if let Some(address) = options.public_address {
            let is_special = address.is_loopback() || address.is_unspecified() || address.is_multicast();
            ensure!(!is_special, "--public-address: clients cannot reach this machine at {address}");
        }
        let previous_address = coturn::public_address(&previous);
        let addresses = Network::discover(&host)?.addresses(options.public_address, previous_address);
        let secret = read_or_generate_secret(&secret_file)?;
        Ok(Setup { host, addresses, secret, secret_file, coturn_file, is_packaged, addition })
    }

    /// Writes the files. Althing's configuration `file` comes last, so it never names a missing secret.
    ///
    /// # Errors
    /// A file cannot be written. The command can then be repeated.
    pub(super) fn write(&self, config: &Config, file: &Path, format: Format) -> anyhow::Result<()> {
        let unwritable = |path: &Path| format!("{} cannot be written", path.display());
        if !self.secret_file.exists() {
            self.write_secret(config).with_context(|| unwritable(&self.secret_file))?;
            format.comment(format_args!("{}: written", self.secret_file.display()))?;
        }

        if self.is_packaged {
            let copy = keep_copy(&self.coturn_file)?;
            format.comment(format_args!("{}: coturn's original configuration", copy.display()))?;
        }
        self.write_coturn_file().with_context(|| unwritable(&self.coturn_file))?;
        if let Some(addition) = &self.addition {
            // Appending keeps the operator's comments, and the file's owner and links.
            let append = |mut out: File| out.write_all(addition.as_bytes()).and_then(|()| out.sync_all());
            OpenOptions::new().append(true).open(file).and_then(append).with_context(|| unwritable(file))?;
        }
        format.comment(format_args!("{}: written", self.coturn_file.display()))?;

        if let Some(Nat { public, private }) = self.addresses.nat {
            format.comment(format_args!(
                "This machine is behind NAT: forward the ports from {public} to {private}. If that is not its \
                 public address, run `althing calls setup --public-address ADDRESS`."
            ))?;
        } else if !self.addresses.has_public_ipv4() {
            format.comment(format_args!(
                "warning: neither this machine nor {} has a public IPv4 address, so calls over the internet can \
                 fail. Behind NAT, run `althing calls setup --public-address ADDRESS`",
                self.host
            ))?;
        }
        Ok(())
    }

    fn write_secret(&self, config: &Config) -> io::Result<()> {
        let path = &self.secret_file;
        let draft = private_draft(path, &format!("{}\n", self.secret))?;
        share(draft.as_file(), path)?;
        if let Some(user) = NodeUser::of_data_dir(&config.node.data_dir)
            && user.run(|| Ok(File::open(draft.path())?)).is_err()
        {
            user.permit_reading(draft.as_file())?;
        }
        draft.persist_noclobber(path)?;
        Ok(())
    }

    /// Replaces the file atomically, because coturn relays for everybody if its file is empty or unreadable.
    fn write_coturn_file(&self) -> io::Result<()> {
        let path = &self.coturn_file;
        let draft = private_draft(path, &coturn::configuration(&self.host, &self.secret, &self.addresses))?;
        match NodeUser::named(COTURN_USER) {
            Some(user) => user.permit_reading(draft.as_file())?,
            None => share(draft.as_file(), path)?,
        }
        draft.persist(path)?;
        Ok(())
    }

    /// Restarts Debian's service, which cannot reload. Without systemd, or for another file, it asks the operator to,
    /// and returns `false`.
    ///
    /// # Errors
    /// The service does not start.
    pub(super) fn restart_coturn(&self, format: Format) -> anyhow::Result<bool> {
        if self.coturn_file != Path::new(DEBIAN_FILE) || !sd_notify::booted().unwrap_or(false) {
            format.comment(format_args!("Start or restart coturn with {}.", self.coturn_file.display()))?;
            return Ok(false);
        }
        let status = Command::new("systemctl").args(["restart", "coturn"]).status();
        ensure!(
            status.context("systemctl cannot be run")?.success(),
            "the files are written, but coturn has not started. See `journalctl -u coturn`, and then run \
             `althing calls setup`"
        );
        format.comment("coturn: restarted")?;
        Ok(true)
    }

    /// The result for `--json`. It omits the secret.
    pub(super) fn to_json(&self, is_restarted: bool) -> Value {
        json!({
            "host": self.host,
            "port": PORT,
            "relay_ports": RELAY_PORTS,
            "nat": self.addresses.nat.as_ref().map(|nat| json!({ "public": nat.public, "private": nat.private })),
            "secret_file": self.secret_file.to_string_lossy(),
            "coturn_file": self.coturn_file.to_string_lossy(),
            "restarted": is_restarted,
        })
    }
}

/// The text of coturn's file, and whether it is that of the package. A missing file is empty.
fn read_replaceable(file: &Path) -> anyhow::Result<(String, bool)> {
    let name = file.display();
    let unreadable = || format!("{name} cannot be read: run the command as root");
    let content = match fs::symlink_metadata(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            // dpkg would ask about a file that exists before its package.
            ensure!(
                file != Path::new(DEBIAN_FILE) || NodeUser::named(COTURN_USER).is_some(),
                "coturn is not installed: run `apt install coturn`, and then this command as root. On other \
                 systems, use `althing calls setup --coturn-config FILE`"
            );
            return Ok((String::new(), false));
        }
        Err(error) => return Err(error).with_context(unreadable),
        Ok(found) if found.is_file() => fs::read(file).with_context(unreadable)?,
        Ok(_) => bail!("{name} is not a regular file, so nothing was changed"),
    };

    let text = String::from_utf8_lossy(&content).into_owned();
    if coturn::is_generated(&text) {
        return Ok((text, false));
    }

    // Without dpkg or the package, the list is empty.
    let query = Command::new("dpkg-query").args(["--show", "--showformat=${Conffiles}", "coturn"]).output();
    let conffiles = query.map(|output| output.stdout).unwrap_or_default();
    ensure!(
        coturn::is_packaged(&content, &String::from_utf8_lossy(&conffiles)),
        "{name} has been edited, so nothing was changed. Move it away and run this command again, or get the \
         settings with `althing calls setup --coturn-config FILE` and merge them yourself"
    );
    Ok((text, true))
}

/// An IP address, or a name in A-labels. Nothing else may enter coturn's file.
fn dns_host(host: &str) -> anyhow::Result<String> {
    if host.parse::<IpAddr>().is_ok() {
        return Ok(host.to_owned());
    }
    let name = idna::domain_to_ascii_cow(host.as_bytes(), AsciiDenyList::STD3).ok();
    let name = name.filter(|name| !name.is_empty()).map(|name| name.into_owned());
    name.with_context(|| format!("{host:?} is not a DNS name or an IP address; give one with --host"))
}

fn services(host: &str, secret_file: &Path) -> [ExternalService; 3] {
    SERVICES.map(|(kind, transport)| ExternalService {
        kind: kind.to_owned(),
        host: host.to_owned(),
        port: Some(PORT),
        transport: Some(transport.to_owned()),
        secret_file: (kind == "turn").then(|| secret_file.to_owned()),
        ..ExternalService::default()
    })
}

/// The tables to append to `file`.
fn addition(file: &Path, host: &str) -> anyhow::Result<String> {
    let mut addition = "\n# Calls through coturn, from `althing calls setup`.".to_owned();
    for service in services(host, Path::new(SECRET_FILE)) {
        addition += &format!("\n[[services.external]]\n{}", toml::to_string(&service)?);
    }
    // Opening the file shows that the later write is permitted.
    let bytes = OpenOptions::new().append(true).open(file).and_then(|_| fs::read(file));
    let bytes =
        bytes.with_context(|| format!("{} cannot be changed: run the command as root", file.display()))?;
    ensure!(!is_utf16(&bytes), "{} is UTF-16, so nothing was changed: save it as UTF-8", file.display());
    ensure!(
        (decode_text(bytes)? + &addition).parse::<toml::Table>().is_ok(),
        "{} sets services.external in a form that cannot be extended, so nothing was changed. Remove the line \
         `external = []`, or write its entries as [[services.external]] tables",
        file.display()
    );
    Ok(addition)
}

/// An existing secret stays, because clients hold credentials that derive from it, and other nodes have copies.
fn read_or_generate_secret(file: &Path) -> anyhow::Result<String> {
    let Some(secret) = Hidden::read(None, file.exists().then_some(file))? else {
        return Ok(format!("{:016x}{:016x}{:016x}", number()?, number()?, number()?));
    };
    ensure!(
        coturn::can_hold(secret.expose()),
        "{} must contain 1 to 128 letters and digits. Remove it to get a new secret",
        file.display()
    );
    Ok(secret.expose().to_owned())
}

/// A temporary file beside `path` that only its owner can read.
fn private_draft(path: &Path, text: &str) -> io::Result<NamedTempFile> {
    let mut draft = NamedTempFile::new_in(directory_of(path))?;
    draft.write_all(text.as_bytes())?;
    draft.as_file().sync_all()?;
    Ok(draft)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_appended_to_a_configuration_in_utf_16() {
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, "\u{feff}[xmpp]\n").unwrap();
        assert!(addition(file.path(), "example.org").is_ok());

        fs::write(&file, Vec::from_iter("\u{feff}[xmpp]\n".encode_utf16().flat_map(u16::to_le_bytes)))
            .unwrap();
        assert!(addition(file.path(), "example.org").unwrap_err().to_string().contains("is UTF-16"));
    }
}
