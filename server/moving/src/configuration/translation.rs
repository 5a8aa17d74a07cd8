//! PURE: the settings that correspond to another server's configuration, and the options that have no counterpart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use toml::{Table, Value};

use althing_proto::jid::{self, BareJid};

use super::advice;
use super::policy::{Change, Policy, Rule, Topic};
use super::tree::{self, Node, Place, Reach, Unreadable, Usage};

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
/// If domains differ in one of these numbers, the lower one wins. For other numbers, the higher one does.
const LOWER_WINS: [&str; 2] = ["registration.per_ip_burst", "registration.per_ip_per_hour"];
const GAP_CLOSES: &str =
    "It is off, because the parts that could not be read may restrict it. Check them, and turn it on.";
const GAP_KEEPS: &str = "The old retention is NOT APPLIED, and the data is kept forever, because the parts that could not be read may extend it. Check them, and set this key.";
/// The rules of a domain that has no module.
const BASE_POLICY: [(Topic, Rule); 10] = [
    (Topic::Registration, Rule::Off),
    (Topic::Logins, Rule::Open),
    (Topic::Federation, Rule::Off),
    (Topic::Strangers, Rule::Open),
    (Topic::ArchivedChats, Rule::Off),
    (Topic::ChatRetention, Rule::Off),
    (Topic::RoomRetention, Rule::Off),
    (Topic::OfflineRetention, Rule::Off),
    (Topic::FileRetention, Rule::Off),
    (Topic::UploadAccess, Rule::Off),
];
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

impl Note {
    pub(super) fn new(subject: &str, advice: &str) -> Note {
        // The notes become comments in the file.
        let clean = |text: &str| text.replace(char::is_control, " ");
        Note { subject: clean(subject), advice: clean(advice) }
    }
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
    /// Patterns for files of CA certificates, from which the old server completed its chains.
    pub issuers: Vec<PathBuf>,
    /// The folders with uploaded files that the import does not find by itself.
    pub upload_folders: BTreeSet<String>,
    /// The content of the secret files that the settings name. `None` stands for a new random secret.
    pub secrets: BTreeMap<String, Option<String>>,
    /// The options that were not carried over.
    pub notes: Vec<Note>,
    /// The accounts that a rule against logins names. `auth.blocked_accounts` has them.
    pub blocked: BTreeSet<String>,
    /// The old server's rules by domain.
    pub policies: BTreeMap<String, Policy>,
    /// Signs of apps that cannot switch.
    pub obstacles: Vec<Note>,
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
    /// Whether such a part can set any option.
    has_open_gap: bool,
    /// The names of options and modules whose value or effect is unknown.
    pub(super) unknown_names: BTreeSet<String>,
    /// The retention of each domain's archives, in days.
    pub(super) retentions: BTreeMap<String, i64>,
    /// The bytes that a user could upload in a day.
    pub(super) daily_upload_bytes: Option<u64>,
    /// The entries of `auth.blocked_accounts`.
    blocked_patterns: BTreeSet<String>,
    /// The domains that refuse strangers, by the senders that they accept anyway.
    stranger_rules: BTreeMap<BTreeSet<String>, Vec<String>>,
}

impl Translation {
    pub(super) fn new(server: &'static str) -> Self {
        Translation { server, ..Translation::default() }
    }

    /// Adds a note, unless it exists.
    pub fn note_on(&mut self, subject: &str, advice: &str) {
        let note = Note::new(subject, advice);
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
    pub(super) fn note_gap(&mut self, place: &Place, name: &str, advice: &str, reach: Reach) {
        self.has_gaps = true;
        match reach {
            Reach::Anything => self.has_open_gap = true,
            Reach::Named(names) => self.unknown_names.extend(names),
        }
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

    /// Records a rule of the old server. If a domain has several for a topic, such as those of two services, the strictest counts.
    pub(super) fn record(&mut self, host: &str, topic: Topic, rule: Rule) {
        let known = self.policies.entry(host.to_owned()).or_default().entry(topic).or_insert(Rule::Open);
        if *known != Rule::Unknown && (rule == Rule::Unknown || rule.change_to(known) != Change::Stricter) {
            *known = rule;
        }
    }

    /// Records a restriction that no setting expresses.
    pub(super) fn record_lost(&mut self, host: &str, topic: Topic, option: &Node) {
        self.record(host, topic, Rule::Other(format!("restricted by {}", option.name)));
    }

    /// Keeps the archives of `host` for `days`; 0 is forever. Its users and rooms share one retention, so the longer one wins.
    pub(super) fn keep_archives(&mut self, host: &str, days: i64) {
        let known = self.retentions.entry(host.to_owned()).or_insert(days);
        if *known != days {
            *known = longer(*known, days);
            let advice =
                "A domain's chats and rooms have one retention, so the longer one applies. Check it.";
            self.note_on("archive.retention_days", advice);
        }
    }

    /// Keeps the accounts of `host` that match `name` from logging in. Returns the prepared name, unless no account can have it.
    pub(super) fn block_logins(&mut self, name: &str, host: &str) -> Option<String> {
        let address = if name.contains('@') { name.to_owned() } else { format!("{name}@{host}") };
        let pattern = BareJid::new(&address).ok().filter(|pattern| pattern.domain().as_str() == host)?;
        let name = pattern.node()?.to_string();
        self.blocked_patterns.insert(pattern.to_string());
        Some(name)
    }

    /// Refuses messages to the users of `host` from senders who are neither in their roster nor among `exceptions`.
    pub(super) fn refuse_strangers(&mut self, host: &str, exceptions: BTreeSet<String>) {
        self.stranger_rules.entry(exceptions).or_default().push(host.to_owned());
        self.note_on("messages from strangers", advice::STRANGERS);
    }

    /// Has `host` accept tokens that are signed with `key`, and that have the user's address in `claim`.
    pub(super) fn add_token_source(&mut self, host: &str, key: &str, claim: &str) {
        let file = self.add_secret("jwt", key.trim_end());
        let advice = "This is a copy of jwt_key. Tokens with an `aud` claim also need `audience` in sources.jwt: see docs/operators/directories.md.";
        self.note_on(&file, advice);
        self.add("sources.tokens_without_issuer", host);
        self.add(
            "sources.jwt",
            table([("domain", host.into()), ("keys_file", file.into()), ("user_claim", claim.into())]),
        );
    }

    /// Returns the name of a file with this secret, such as `turn1.secret`.
    fn add_secret(&mut self, prefix: &str, secret: &str) -> String {
        let is_same =
            |file: &String| self.secrets.get(file).is_none_or(|known| known.as_deref() == Some(secret));
        let mut files = (1..=self.secrets.len() + 1).map(|number| format!("{prefix}{number}.secret"));
        let file = files.find(is_same).unwrap_or_default();
        self.secrets.insert(file.clone(), Some(secret.to_owned()));
        file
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
            (Value::Integer(old), Value::Integer(new)) if key == "upload.expiry_days" => {
                *old = longer(*old, new)
            }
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
        self.set_registration_rate(count, per_hour.max(1));
        if per_hour < 1 {
            self.note(
                period,
                "An IP address can now register one account per hour, which is the lowest rate.",
            );
        }
    }

    pub(super) fn set_registration_rate(&mut self, burst: u32, per_hour: i64) {
        self.set("registration.per_ip_burst", burst);
        self.set("registration.per_ip_per_hour", per_hour);
    }

    /// Translates a server that accepted dialback. It is turned off if `restriction` refused it for some servers.
    pub(super) fn set_dialback(&mut self, restriction: Option<&Node>) {
        match restriction {
            Some(option) => {
                self.set("federation.dialback", false);
                self.note(option, advice::CLOSED_DIALBACK);
            }
            None if self.settings.get("federation.enabled") == Some(&Value::Boolean(true)) => {
                self.note_on("federation.insecure_domains", advice::VERIFIED_SERVERS);
            }
            None => {}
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
        let domain = admin.domain().as_str();
        let admin = Value::from(admin.as_str());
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
        let file = format!("{address}.secret");
        let secret = secret.filter(|text| text.chars().count() >= LEAST_SECRET);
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
            service.insert("secret_file".to_owned(), self.add_secret("turn", secret).into());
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
        }

        self.finish_retentions();
        self.finish_upload_quota();
        self.finish_stranger_rules();
        self.finish_policies();
        if !self.blocked_patterns.is_empty() {
            self.set("auth.blocked_accounts", Vec::from_iter(self.blocked_patterns.clone()));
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

        self.finish_listeners();
        for (section, keys) in BASE.parse::<Table>().unwrap_or_default() {
            for (key, value) in keys.as_table().into_iter().flatten() {
                self.settings.entry(format!("{section}.{key}")).or_insert_with(|| value.clone());
            }
        }
    }

    /// Whether a part that could not be read can decide `topic`.
    fn is_unknown(&self, topic: Topic) -> bool {
        let decides = |name: &String| topic.deciding_names().iter().any(|part| name.contains(part));
        self.has_open_gap || self.unknown_names.iter().any(decides)
    }

    /// A deletion cannot be undone, so a retention that unread parts can extend is left to the operator.
    fn finish_retentions(&mut self) {
        if self.is_unknown(Topic::FileRetention)
            && self.settings.remove("upload.expiry_days").is_some_and(|days| days != 0.into())
        {
            self.note_on("upload.expiry_days", GAP_KEEPS);
        }
        let retentions = std::mem::take(&mut self.retentions);
        let Some(longest) = retentions.values().copied().reduce(longer) else { return };
        let is_unknown = self.is_unknown(Topic::ChatRetention) || self.is_unknown(Topic::RoomRetention);
        if is_unknown && retentions.values().any(|days| *days != 0) {
            return self.note_on("archive.retention_days", GAP_KEEPS);
        }
        self.set("archive.retention_days", longest);
        for (host, days) in retentions.into_iter().filter(|(_, days)| *days != longest) {
            self.hosts.entry(host).or_default().insert("retention_days".to_owned(), days.into());
        }
    }

    /// Althing has no daily quota. The nearest limit is the most that a user could accumulate until the files expired.
    fn finish_upload_quota(&mut self) {
        const KEY: &str = "upload.max_bytes_per_user";
        let days = self.settings.get("upload.expiry_days").and_then(Value::as_integer).unwrap_or(0);
        if days > 0
            && let Some(bytes) = self.daily_upload_bytes
        {
            self.set(KEY, integer(bytes).saturating_mul(days));
            self.note_on(
                KEY,
                "Althing has no daily quota. This is the old one, multiplied by upload.expiry_days.",
            );
        }
        if self.settings.get("upload.enabled") == Some(&true.into()) && !self.settings.contains_key(KEY) {
            self.note_on(KEY, "Users have no storage quota. Set one if strangers can get accounts.");
        }
    }

    fn finish_stranger_rules(&mut self) {
        for (index, (exceptions, hosts)) in std::mem::take(&mut self.stranger_rules).into_iter().enumerate() {
            let rule = |name: &str, action: &str| {
                table([
                    ("name", format!("{name}-{}", index + 1).into()),
                    ("to", hosts.clone().into()),
                    ("kinds", vec!["chat", "invitation"].into()),
                    ("action", action.into()),
                ])
            };
            if !exceptions.is_empty() {
                let mut pass = rule("accepted-strangers", "pass");
                pass.insert("from".to_owned(), Vec::from_iter(exceptions).into());
                self.add("filters.rules", pass);
            }
            let mut refusal = rule("strangers", "refuse");
            refusal.insert("relation".to_owned(), "stranger".into());
            refusal.insert("reason".to_owned(), "This user accepts messages only from contacts.".into());
            self.add("filters.rules", refusal);
        }
    }

    fn finish_policies(&mut self) {
        let mut policies = std::mem::take(&mut self.policies);
        let topics = policies.values().flat_map(Policy::keys).copied();
        let topics: BTreeSet<Topic> = topics.chain(BASE_POLICY.map(|(topic, _)| topic)).collect();
        let unknown: Vec<Topic> = topics.into_iter().filter(|topic| self.is_unknown(*topic)).collect();
        for domain in &self.domains {
            let policy = policies.entry(domain.clone()).or_default();
            for (topic, rule) in BASE_POLICY {
                policy.entry(topic).or_insert(rule);
            }
            for (_, rule) in policy.iter_mut().filter(|(topic, _)| unknown.contains(topic)) {
                *rule = Rule::Unknown;
            }
        }
        self.policies = policies;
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
                let subject = format!("{key} {address}");
                let ip = address.ip();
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

/// The longer of two retentions, of which 0 is forever.
fn longer(one: i64, other: i64) -> i64 {
    if one == 0 || other == 0 { 0 } else { one.max(other) }
}

/// A number for a setting. It is later moved into the range of its key.
pub(super) fn integer(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

fn table<const N: usize>(entries: [(&str, Value); N]) -> Table {
    entries.into_iter().map(|(key, value)| (key.to_owned(), value)).collect()
}

/// The prepared form of a domain.
pub(super) fn domain(text: &str) -> Option<String> {
    let address = jid::parse(text).ok()?;
    (address.node().is_none() && address.resource().is_none()).then(|| address.as_str().to_owned())
}
