//! The checked options of `althing init`, and the configuration that follows from them.

use std::net::IpAddr;
use std::path::Path;

use anyhow::{Context, ensure};
use idna::AsciiDenyList;

use althing_admin::control::account_address;
use althing_proto::jid;

use super::InitArgs;

/// The settings of the new server.
#[derive(Debug)]
pub(super) struct Plan {
    /// The domain in its prepared form (RFC 7622 §3.2).
    domain: String,
    /// The domain as DNS has it.
    pub(super) dns_name: String,
    /// The address of the administrator.
    pub(super) admin: String,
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
    pub(super) fn new(args: &InitArgs) -> anyhow::Result<Self> {
        let no_domain = || format!("{:?} is not a domain; give a name such as example.org", args.domain);
        let address = jid::parse(&args.domain).with_context(no_domain)?;
        let domain = address.domain().as_str().to_owned();
        let is_ip = domain.parse::<IpAddr>().is_ok();
        ensure!(address.node().is_none() && address.resource().is_none() && !is_ip, no_domain());
        let dns_name = idna::domain_to_ascii_cow(domain.as_bytes(), AsciiDenyList::STD3);
        let dns_name = dns_name.ok().with_context(no_domain)?.into_owned();

        let admin = match args.admin.contains('@') {
            true => args.admin.clone(),
            false => format!("{}@{domain}", args.admin),
        };
        let admin =
            account_address(&admin, std::slice::from_ref(&domain)).context("--admin cannot be used")?;

        let certificates = match args.certificate.as_deref().zip(args.key.as_deref()) {
            Some((certificate, key)) => format!(
                "# The server reloads renewed files automatically.\n[tls]\ncertificate = {}\nkey = {}\n",
                quoted_path(certificate)?,
                quoted_path(key)?
            ),
            None => {
                ensure!(
                    dns_name.contains('.'),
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
        Ok(Plan { domain, dns_name, admin: admin.to_string(), node, certificates })
    }

    /// The text of the configuration file.
    pub(super) fn configuration(&self) -> String {
        let Plan { node, certificates, .. } = self;
        let (domain, admin) = (quoted(&self.domain), quoted(&self.admin));
        format!(
            r#"# The configuration of Althing. `althing reference single` prints all keys with their defaults.
# After a change: `althing check-config`, then `althing reload`.

{node}[xmpp]
domains = [{domain}]
admins = [{admin}]

[listen]
web_tls = ["[::]:443"]     # pictures and files, invitations, WebSocket
http = "127.0.0.1:5280"    # metrics and health checks, which have no login
api = ["127.0.0.1:5285"]   # the web console and the HTTP API, for this machine only

{certificates}
# An account that keeps sending more is slowed down. `althing stats --top` shows it.
[limits]
account_stanzas_per_second = 100
account_bytes_per_second = 131072

# Pictures and files.
[upload]
enabled = true

# Group chats.
[rooms]
service = true

# Chat with users of other servers.
[federation]
enabled = true

# New users join by a link of `althing invite`. Nobody else can register.
[invitations]
enabled = true
# With true, all users can invite new users from their client. With false, only administrators can.
by_users = false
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
