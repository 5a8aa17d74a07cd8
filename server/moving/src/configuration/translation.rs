//! PURE: the settings that correspond to another server's configuration, and the options that have no counterpart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use toml::{Table, Value};

use althing_proto::jid::{self, BareJid};

use super::advice;
use super::tree::{self, Node, Place, Unreadable, Usage};

/// The settings of a server without any module or listener. Both servers keep data until an option limits it.
const BASE: &str = r#"
archive = { enabled = false, retention_days = 0, max_bytes_per_user = 0 }
federation = { enabled = false, listen = [], listen_tls = [] }
invitations = { enabled = false }
listen = { c2s = [], c2s_tls = [], web_tls = [] }
offline = { enabled = false, expiry_days = 3650 }
proxy65 = { enabled = false }
pubsub = { service = false }
registration = { enabled = false }
rooms = { service = false, archive_messages = 1000000000 }
search = { enabled = false }
upload = { enabled = false, expiry_days = 0, max_bytes_per_user = 0 }
web = { chat = false, allowed_origins = [] }
"#;

/// If domains differ in one of these flags, `true` wins. For other flags, `false` does.
const TRUE_WINS: [&str; 7] = [
    "archive.enabled",
    "offline.enabled",
    "pubsub.service",
    "rooms.service",
    "rooms.default_members_only",
    "rooms.default_moderated",
    "upload.enabled",
];
/// Retention periods, in which 0 means forever.
const RETENTIONS: [&str; 2] = ["archive.retention_days", "upload.expiry_days"];
/// If domains differ in one of these numbers, the lower one wins. For other numbers, the higher one does.
const LOWER_WINS: [&str; 2] = ["registration.per_ip_burst", "registration.per_ip_per_hour"];
const GAP_CLOSES: &str =
    "It is off, because the parts that could not be read may restrict it. Check them, and turn it on.";
const LOGIN_RULE_CLOSES: &str =
    "It is off, because Althing cannot apply the old restriction on who may log in.";
/// The minimum length of a component's secret.
const LEAST_SECRET: usize = 16;
const MAX_DOMAINS: usize = 1_000;

/// Something that the operator has to know or do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Note {
    /// The option and its place. It contains no secret values.
    pub subject: String,
    /// Advice for the operator.
    pub advice: String,
}

/// The result of a translation.
#[derive(Default)]
pub struct Translation {
    /// The name of the old server, which is also that of its systemd unit.
    pub server: &'static str,
    /// The domains in their prepared form. There is at least one.
    pub domains: Vec<String>,
    /// The values by `section.key`.
    pub settings: BTreeMap<String, Value>,
    /// Patterns for files that may contain certificates or keys.
    pub certificates: Vec<PathBuf>,
    /// The content of the secret files that the settings name. `None` stands for a new random secret.
    pub secrets: BTreeMap<String, Option<String>>,
    /// The options that were not carried over.
    pub notes: Vec<Note>,
    /// The accounts that could not log in. They must be disabled after the import.
    pub blocked: BTreeSet<String>,
    /// Whether some of the data is in an SQL database outside the old server's folder.
    pub has_database: bool,
    /// Whether logins had a restriction that new accounts and guests would escape.
    pub(super) restricts_logins: bool,
    /// The web listeners that had BOSH or WebSocket.
    pub(super) web_logins: Vec<SocketAddr>,
    /// The tables of `xmpp.hosts`.
    hosts: BTreeMap<String, Table>,
    /// Whether a part of the configuration is unknown.
    has_gaps: bool,
}

impl Translation {
    pub(super) fn new(server: &'static str) -> Self {
        Translation { server, ..Translation::default() }
    }

    /// Adds a note, unless it exists.
    pub fn note_on(&mut self, subject: &str, advice: &str) {
        // The notes become comments in the file.
        let clean = |text: &str| text.replace(char::is_control, " ");
        let note = Note { subject: clean(subject), advice: clean(advice) };
        if !self.notes.contains(&note) {
            self.notes.push(note);
        }
    }

    /// Reports an option, together with its children.
    pub(super) fn note(&mut self, option: &Node, advice: &str) {
        let name = if option.name.is_empty() { option.as_text().unwrap_or("entry") } else { &option.name };
        self.note_on(&format!("{name} ({})", option.settle().place), advice);
    }

    /// Reports a part that cannot be read, and that could contain restrictions.
    pub(super) fn note_gap(&mut self, place: &Place, name: &str, advice: &str) {
        self.has_gaps = true;
        self.note_on(&format!("{name} ({place})"), advice);
    }

    /// Reports the options below `node` that were not read, or have unusable values.
    pub(super) fn note_unread(&mut self, node: &Node, path: &str) {
        for child in node.children() {
            let name =
                [path, &child.name].join(if path.is_empty() || child.name.is_empty() { "" } else { "." });
            let advice = match child.usage.get() {
                Usage::Settled => continue,
                Usage::Unread if !child.name.is_empty() => advice::about(&child.name),
                _ if child.value == tree::Value::Code => advice::CODE,
                Usage::Invalid => advice::INVALID,
                Usage::Unread | Usage::Read => {
                    self.note_unread(child, name.trim_start_matches("modules."));
                    continue;
                }
            };
            self.note_on(&format!("{} ({})", name.trim_start_matches("modules."), child.place), advice);
        }
    }

    /// Adds a domain, and returns its prepared form.
    pub(super) fn add_domain(&mut self, name: &Node) -> Result<String, Unreadable> {
        let domain = name.as_text().and_then(domain);
        let domain = domain.ok_or_else(|| name.place.error("a host name is not a valid domain"))?;
        if self.domains.len() >= MAX_DOMAINS {
            return Err(name.place.error(format!("there are more than {MAX_DOMAINS} hosts")));
        }
        if !self.domains.contains(&domain) {
            self.domains.push(domain.clone());
        }
        Ok(domain)
    }

    /// Sets a key. Lists are merged; of other values that differ between domains, the safer one wins.
    pub(super) fn set(&mut self, key: &str, value: impl Into<Value>) {
        let new = value.into();
        let Some(old) = self.settings.get_mut(key) else {
            self.settings.insert(key.to_owned(), new);
            return;
        };
        match (old, new) {
            (Value::Array(old), Value::Array(new)) => {
                for item in new {
                    if !old.contains(&item) {
                        old.push(item);
                    }
                }
                return;
            }
            (old, new) if *old == new => return,
            (Value::Boolean(old), _) => *old = TRUE_WINS.contains(&key),
            (Value::Integer(old), Value::Integer(0)) if RETENTIONS.contains(&key) => *old = 0,
            (Value::Integer(old), Value::Integer(new)) if LOWER_WINS.contains(&key) => *old = new.min(*old),
            (Value::Integer(old), Value::Integer(new)) if *old != 0 => *old = new.max(*old),
            (old, new) if new.as_str() == Some("admins") => *old = new,
            _ => {}
        }
        self.note_on(
            key,
            "The old server had several values, but this key has one for the whole server. Check it.",
        );
    }

    /// Adds an item to a list.
    pub(super) fn add(&mut self, key: &str, item: impl Into<Value>) {
        self.set(key, vec![item.into()]);
    }

    pub(super) fn listen(&mut self, key: &str, address: SocketAddr) {
        self.add(key, address.to_string());
    }

    /// The addresses in a list of listeners.
    pub(super) fn listeners(&self, key: &str) -> Vec<SocketAddr> {
        let items = self.settings.get(key).and_then(Value::as_array).into_iter().flatten();
        items.filter_map(|item| item.as_str()?.parse().ok()).collect()
    }

    pub(super) fn set_creators(&mut self, key: &str, is_open: bool) {
        self.set(key, if is_open { "users" } else { "admins" });
    }

    /// Permits `count` registrations from one IP address in the number of seconds that `period` gives.
    pub(super) fn limit_registrations(&mut self, count: u32, period: &Node) {
        let seconds = period.as_text().and_then(|text| text.parse::<i64>().ok());
        let Some(per_hour) = seconds.and_then(|seconds| (i64::from(count) * 3_600).checked_div(seconds))
        else {
            return self.note(period, "Althing's own rate applies: see registration.per_ip_per_hour.");
        };
        self.set("registration.per_ip_burst", count);
        self.set("registration.per_ip_per_hour", per_hour.max(1));
        if per_hour < 1 {
            self.note(
                period,
                "An IP address can now register one account per hour, which is the lowest rate.",
            );
        }
    }

    /// Turns dialback on, unless `restriction` refused it for some servers.
    pub(super) fn set_dialback(&mut self, restriction: Option<&Node>) {
        self.set("federation.dialback", restriction.is_none());
        if let Some(option) = restriction {
            self.note(option, advice::CLOSED_DIALBACK);
        }
    }

    /// Sets the remote domains of one host. An empty `allowed` permits all.
    pub(super) fn restrict_federation(&mut self, allowed: Vec<String>, denied: Vec<String>) {
        if !denied.is_empty() {
            self.set("federation.block", denied);
        }
        if allowed.is_empty() {
            return;
        }
        self.note_on(
            "federation.allow",
            "The list applies to all your domains, and also permits the subdomains of its entries.",
        );
        let allowed = Value::from(allowed);
        if *self.settings.entry("federation.allow".to_owned()).or_insert_with(|| allowed.clone()) != allowed {
            self.set("federation.enabled", false);
        }
    }

    /// Sets the address of a domain's service: `rooms`, `pubsub` or `upload`. Returns `false` if it has another one.
    pub(super) fn set_service(&mut self, host: &str, service: &str, address: &str) -> bool {
        let host = self.hosts.entry(host.to_owned()).or_default();
        host.entry(service).or_insert_with(|| address.into()).as_str() == Some(address)
    }

    /// Adds an administrator of the server, or of one domain. Returns `false` unless it is one of their accounts.
    pub(super) fn add_admin(&mut self, address: &str, host: Option<&str>) -> bool {
        let Some(admin) = BareJid::new(address).ok().filter(|admin| admin.node().is_some()) else {
            return false;
        };
        let (domain, admin) = (admin.domain().as_str(), Value::from(admin.as_str()));
        if !self.domains.iter().any(|known| known == domain) || host.is_some_and(|host| host != domain) {
            return false;
        }
        let is_known = self
            .settings
            .get("xmpp.admins")
            .and_then(Value::as_array)
            .is_some_and(|all| all.contains(&admin));
        match host {
            None => self.add("xmpp.admins", admin),
            Some(_) if is_known => {}
            Some(host) => {
                let host = self.hosts.entry(host.to_owned()).or_default();
                if let Value::Array(admins) = host.entry("admins").or_insert(Value::Array(Vec::new())) {
                    admins.push(admin);
                }
            }
        }
        true
    }

    pub(super) fn add_component(&mut self, name: &Node, address: &str, secret: Option<&str>) {
        let Some(address) = domain(address).filter(|address| !self.domains.contains(address)) else {
            return self.note(name, advice::INVALID);
        };
        let (file, secret) =
            (format!("{address}.secret"), secret.filter(|text| text.chars().count() >= LEAST_SECRET));
        if secret.is_none() {
            let advice = format!(
                "Its secret is unknown or shorter than {LEAST_SECRET} characters. Give the component the new one in {file}."
            );
            self.note_on(&format!("{address} ({})", name.place), &advice);
        }
        self.secrets.insert(file.clone(), secret.map(str::to_owned));
        self.add("components.external", table([("domain", address.into()), ("secret_file", file.into())]));
    }

    /// Adds a STUN or TURN server. TURN uses the shared secret.
    pub(super) fn add_call_service(
        &mut self,
        kind: &str,
        host: &str,
        port: u16,
        transport: &str,
        secret: &str,
    ) {
        let port = i64::from(port).into();
        let mut service = table([
            ("type", kind.into()),
            ("host", host.into()),
            ("port", port),
            ("transport", transport.into()),
        ]);
        if kind.starts_with("turn") {
            let is_same =
                |file: &String| self.secrets.get(file).is_none_or(|known| known.as_deref() == Some(secret));
            let mut files = (1..=self.secrets.len() + 1).map(|number| format!("turn{number}.secret"));
            let file = files.find(is_same).unwrap_or_default();
            self.secrets.insert(file.clone(), Some(secret.to_owned()));
            service.insert("secret_file".to_owned(), file.into());
        }
        self.add("services.external", service);
    }

    /// Adds contact addresses (XEP-0157). Returns `false` for an unknown role.
    pub(super) fn add_contacts(&mut self, role: &str, uris: Vec<&str>) -> bool {
        let is_known =
            ["abuse", "admin", "feedback", "sales", "security", "status", "support"].contains(&role);
        if is_known {
            self.set(&format!("contact.{role}"), uris);
        }
        is_known
    }

    /// Keeps the links to uploaded files, which begin with `url`.
    pub(super) fn set_upload_url(&mut self, url: &str, from: &Node) {
        let (scheme, rest) = url.split_once("://").unwrap_or_default();
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        if scheme == "https" {
            self.set("upload.url", format!("https://{authority}"));
        }
        if scheme != "https" || !matches!(path.split('/').next(), Some("upload" | "file_share")) {
            let advice = "Files are served over HTTPS below /upload/. For old links, have a reverse proxy prepend /upload to their paths.";
            self.note_on(&format!("{} ({})", from.name, from.place), advice);
        }
    }

    /// Completes the settings with those that follow from the others.
    pub(super) fn finish(&mut self) {
        if self.has_gaps || self.restricts_logins {
            let reason = if self.has_gaps { GAP_CLOSES } else { LOGIN_RULE_CLOSES };
            self.turn_off("registration.enabled", reason);
            if self.settings.remove("auth.anonymous_hosts").is_some() {
                self.note_on("auth.anonymous_hosts", reason);
            }
        }
        if self.has_gaps {
            self.turn_off("federation.enabled", GAP_CLOSES);
            self.note_on("[listen]", "The parts that could not be read may restrict addresses and ports. Check all listeners before the first start.");
            self.settings.retain(|key, _| !RETENTIONS.contains(&key.as_str()));
        }
        // Packages define `localhost`, and the first domain is the default.
        self.domains.sort_by_key(|domain| domain == "localhost");
        self.set("xmpp.domains", self.domains.clone());
        self.set("xmpp.admins", Vec::<Value>::new());
        self.assign_shared_services();
        for (domain, mut host) in std::mem::take(&mut self.hosts) {
            host.retain(|key, value| {
                value.as_str()
                    != Some(&format!("{}.{domain}", if key == "rooms" { "conference" } else { key }))
            });
            if !host.is_empty() {
                host.insert("domain".to_owned(), domain.into());
                self.add("xmpp.hosts", host);
            }
        }
        if self.settings.get("upload.enabled") == Some(&true.into()) {
            self.note_on(
                "upload.max_bytes_per_user",
                "Users have no storage quota. Set one if strangers can get accounts.",
            );
        }
        self.finish_listeners();
        for (section, keys) in BASE.parse::<Table>().unwrap_or_default() {
            for (key, value) in keys.as_table().into_iter().flatten() {
                self.settings.entry(format!("{section}.{key}")).or_insert_with(|| value.clone());
            }
        }
    }

    fn turn_off(&mut self, key: &str, reason: &str) {
        if self.settings.insert(key.to_owned(), false.into()) == Some(true.into()) {
            self.note_on(key, reason);
        }
    }

    /// A service belongs to one domain here. If several shared it, its parent domain keeps it, or else the first.
    fn assign_shared_services(&mut self) {
        let mut users = BTreeMap::<String, Vec<String>>::new();
        for domain in &self.domains {
            for address in
                self.hosts.get(domain).into_iter().flat_map(Table::values).filter_map(Value::as_str)
            {
                users.entry(address.to_owned()).or_default().push(domain.clone());
            }
        }
        for (address, domains) in users.iter().filter(|(_, domains)| domains.len() > 1) {
            let parent = address.split_once('.').map(|(_, parent)| parent);
            let owner = domains.iter().find(|domain| Some(domain.as_str()) == parent).unwrap_or(&domains[0]);
            for (_, host) in self.hosts.iter_mut().filter(|(domain, _)| *domain != owner) {
                host.retain(|_, value| value.as_str() != Some(address));
            }
            self.note_on(
                address,
                &format!(
                    "Domains cannot share a service. It belongs to {owner}, and the others get their own."
                ),
            );
        }
    }

    /// Every web listener accepts logins here. One that did not is limited to the addresses that did.
    fn confine_web_listeners(&mut self) {
        let logins =
            [self.listeners("listen.c2s"), self.listeners("listen.c2s_tls"), self.web_logins.clone()];
        let mut permitted: Vec<IpAddr> = logins.iter().flatten().map(SocketAddr::ip).collect();
        if permitted.is_empty() {
            permitted.push(Ipv4Addr::LOCALHOST.into());
        }
        let is_public = permitted.iter().any(IpAddr::is_unspecified);
        for key in ["listen.web", "listen.web_tls"] {
            let listeners = self.listeners(key);
            self.settings.remove(key);
            for address in listeners {
                let (subject, ip) = (format!("{key} {address}"), address.ip());
                if is_public || ip.is_loopback() || permitted.contains(&ip) {
                    self.listen(key, address);
                } else {
                    permitted.iter().for_each(|ip| self.listen(key, SocketAddr::new(*ip, address.port())));
                    self.note_on(&subject, "It now listens only on the addresses where clients could log in, so links to files work only there.");
                }
                if !self.web_logins.contains(&address) {
                    self.note_on(
                        &subject,
                        "It had no BOSH or WebSocket, but now also accepts logins by both.",
                    );
                }
            }
        }
    }

    fn finish_listeners(&mut self) {
        self.confine_web_listeners();
        let plain = self.listeners("listen.web");
        if !plain.is_empty() {
            self.settings.entry("web.trusted_proxies".to_owned()).or_insert(vec!["127.0.0.1", "::1"].into());
            let advice = "Logins over plain HTTP need a reverse proxy in web.trusted_proxies that sends X-Forwarded-Proto: https.";
            self.note_on("listen.web", advice);
        }
        if !plain.is_empty() || !self.listeners("listen.web_tls").is_empty() {
            self.settings.entry("web.allowed_origins".to_owned()).or_insert(vec!["*"].into());
        }
        // Metrics and the console give way to the ports that clients know.
        let lists = self.settings.keys().filter(|key| key.contains("listen"));
        let taken: Vec<u16> =
            lists.flat_map(|key| self.listeners(key)).map(|address| address.port()).collect();
        let free = |first: u16| {
            let port = (first..u16::MAX).step_by(10).find(|port| !taken.contains(port));
            format!("127.0.0.1:{}", port.unwrap_or(first))
        };
        self.set("listen.http", free(5280));
        self.add("listen.api", free(5285));
    }
}

fn table<const N: usize>(entries: [(&str, Value); N]) -> Table {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// The prepared form of a domain.
pub(super) fn domain(text: &str) -> Option<String> {
    let address = jid::parse(text).ok()?;
    (address.node().is_none() && address.resource().is_none()).then(|| address.as_str().to_owned())
}
