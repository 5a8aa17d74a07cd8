//! The checked options of `althing init`, and the configuration that follows from them.

use std::path::Path;

use anyhow::{Context, ensure};

use althing_admin::control::account_address;
use althing_base::config;
use althing_base::tls::a_label;
use althing_proto::jid::DomainPart;
use althing_services::backup::file::Head;

use super::InitArgs;
use super::previous::Previous;

/// The settings of the new server.
#[derive(Debug)]
pub(super) struct Plan {
    /// The domains in their prepared form (RFC 7622 §3.2). Only a backup or a previous server can bring several.
    domains: Vec<String>,
    /// The domain as DNS has it.
    pub(super) dns_name: String,
    /// The addresses of the administrators.
    pub(super) admins: Vec<String>,
    /// The line with `xmpp.hosts` from a backup, or nothing.
    hosts: String,
    /// The folder for backups, as TOML.
    backups: String,
    /// The section `[node]`, or nothing.
    node: String,
    /// The section `[acme]` or `[tls]`.
    certificates: String,
}

impl Plan {
    /// Checks the options. Reads no files.
    ///
    /// # Errors
    /// The domain, the administrator or a path cannot be used.
    pub(super) fn new(
        args: &InitArgs,
        backup: Option<&Head>,
        previous: Option<&Previous>,
    ) -> anyhow::Result<Self> {
        let name = args
            .domain
            .as_ref()
            .or(backup.and_then(|head| head.domains.first()))
            .or(previous.and_then(|previous| previous.domains().first()))
            .context("the backup has no domain")?;
        let domain = DomainPart::new(name)
            .with_context(|| format!("{name:?} is not a domain; give a name such as example.org"))?;
        let domain = domain.as_str().to_owned();
        let dns_name = a_label(&domain).into_owned();

        let mut domains =
            previous.map_or_else(|| vec![domain.clone()], |previous| previous.domains().to_vec());
        if let Some(head) = backup {
            ensure!(
                head.domains.contains(&domain),
                "the backup is for {}, not {domain}",
                head.domains.join(", ")
            );
            domains.clone_from(&head.domains);
        }
        let admins = match (args.admin.as_deref(), backup) {
            // The default name may belong to an ordinary user in the backup.
            (None, Some(head)) => {
                head.admins.iter().filter(|admin| account_address(admin, &domains).is_ok()).cloned().collect()
            }
            (None, None) if previous.is_some() => Vec::new(),
            (name, _) => {
                let name = name.unwrap_or("admin");
                let admin = if name.contains('@') { name.to_owned() } else { format!("{name}@{domain}") };
                vec![account_address(&admin, &domains).context("--admin cannot be used")?.to_string()]
            }
        };

        let certificates = match args.certificate.as_deref().zip(args.key.as_deref()) {
            Some((certificate, key)) => format!(
                "# The server reloads renewed files automatically.\n[tls]\ncertificate = {}\nkey = {}\n",
                quoted_path(certificate)?,
                quoted_path(key)?
            ),
            None if previous.is_some_and(Previous::has_certificate) => String::new(),
            None => {
                ensure!(
                    config::dns_name(&domain).is_some_and(|name| name.contains('.')),
                    "no CA issues a certificate for \"{domain}\": give a public domain, or --certificate and \
                     --key. `althing dev` runs a server to try things out"
                );
                acme_section(args)
            }
        };
        let node = match &args.data_dir {
            Some(dir) => format!("[node]\ndata_dir = {}\n\n", quoted_path(dir)?),
            None => String::new(),
        };
        let backups = quoted_path(&args.backup_dir())?;
        let hosts = match backup.filter(|head| !head.hosts.is_empty()) {
            Some(head) => format!("hosts = {}\n", toml::Value::try_from(&head.hosts)?),
            None => String::new(),
        };
        Ok(Plan { domains, dns_name, admins, hosts, backups, node, certificates })
    }

    /// The text of the configuration file for a new server. A translation or a recovery uses it as its template.
    pub(super) fn configuration(&self) -> String {
        let Plan { hosts, backups, node, certificates, .. } = self;
        let [domains, admins] = [&self.domains, &self.admins].map(|list| toml::Value::from(list.clone()));
        format!(
            r#"# The configuration of Althing. `althing reference single` prints all keys with their defaults.
# After a change: `althing check-config`, then `althing reload`.

{node}[xmpp]
domains = {domains}
admins = {admins}
{hosts}
[listen]
web_tls = ["[::]:443"]     # pictures and files, invitations, web chat
http = "127.0.0.1:5280"    # metrics and health checks, which have no login
api = ["127.0.0.1:5285"]   # the web console and the HTTP API, for this machine only

{certificates}
# Changes are backed up every minute, and `althing restore --at TIME` returns to any minute of the last `keep` days.
# To survive the loss of this disk, use another one or "s3://BUCKET/PREFIX".
[backup]
destination = {backups}
continuous = true
keep = 3

# Pictures and files. By default they are kept as long as messages, for a year (`archive.retention_days`).
[upload]
enabled = true

# Relays files that are too large to upload, on port 7777. In a cluster, each node also needs its own `host`.
[proxy65]
enabled = true

# Chat in the browser, at /chat/.
[web]
chat = true
# Users can also log in with web clients on other hosts. With [], only pages on your domains can connect.
allowed_origins = ["*"]

# Group chats.
[rooms]
service = true

# Set this to true if you have apps that were written for Openfire.
[compatibility]
openfire_room_fields = false

# Chat with users of other servers.
[federation]
enabled = true

# Users can find each other by name. Turn this off if you open registration to the public.
[search]
enabled = true

# New users join by a link of `althing invite`. Nobody else can register.
[invitations]
enabled = true
# To let all users invite new users from their client, and not only administrators, add: by_users = true
"#
        )
    }
}

/// The terms count as accepted: otherwise the command does not keep the file.
fn acme_section(args: &InitArgs) -> String {
    let mut text =
        "# The server orders and renews its certificate. The CA connects to port 80.\n[acme]\nenabled = \
         true\naccept_terms = true\n"
            .to_owned();
    for (key, value) in [("email", &args.email), ("directory", &args.acme_directory)] {
        text.extend(value.as_deref().map(|value| format!("{key} = {}\n", quoted(value))));
    }
    text
}

fn quoted(text: &str) -> String {
    toml::Value::from(text).to_string()
}

/// An absolute path, since a relative one would count from the file. Links stay, because a renewal may change them.
fn quoted_path(path: &Path) -> anyhow::Result<String> {
    let path = std::path::absolute(path)?;
    path.to_str().map(quoted).with_context(|| format!("the path {} is not UTF-8", path.display()))
}
