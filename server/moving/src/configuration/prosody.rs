//! The meaning of `prosody.cfg.lua`. Defaults are those of Prosody 0.12.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use althing_proto::room_options;

use super::lua::{self, Statement};
use super::policy::{DAY_S, Rule, Topic};
use super::translation::{Translation, domain, integer};
use super::tree::{Node, Reach, Scope, Unreadable, Usage, Value};
use super::{Loader, advice};

/// Modules whose function is always present, or follows from the options that are translated here.
const KNOWN: &str = "admin_adhoc admin_shell admin_telnet announce auth_internal_hashed block_registrations block_strangers blocklist bookmarks \
    bookmarks2 bosh c2s carbons cloud_notify csi csi_battery_saver csi_simple dialback disco http http_altconnect http_file_share \
    http_upload http_upload_external blocking invites invites_adhoc invites_register iq lastactivity limits mam message muc muc_mam muc_moderation offline pep pep_simple ping \
    posix presence privacy private proxy65 register register_ibr register_limits roster s2s s2s_blacklist s2s_whitelist sasl2 \
    sasl2_bind2 sasl2_fast sasl2_sm saslauth server_contact_info smacks time tls turn_external turncredentials uptime \
    user_account_management vcard vcard4 vcard_legacy vcard_muc version websocket";

/// If the name of an option contains one of these, an unknown value could hide a restriction.
const RESTRICTING: [&str; 6] = ["modules_", "regist", "s2s_", "authentication", "interfaces", "enabled"];

/// The files that Prosody finds in its directory of certificates.
const CERTIFICATE_FILES: &str = "*.crt *.key *.pem */*.crt */*.key */*.pem */*/fullchain.pem */*/privkey.pem";

/// The default of each retention, in seconds.
const WEEK_S: u64 = 7 * DAY_S;

/// The global options, or those of a host or a component.
struct Section {
    /// The name, as it is written.
    name: Node,
    /// A component's module.
    module: Option<String>,
    options: Node,
}

impl Section {
    fn new(name: Node, module: Option<String>) -> Section {
        Section { options: Node::new(name.place.clone(), Value::Table(Vec::new())), name, module }
    }

    fn options_mut(&mut self) -> Option<&mut Vec<Node>> {
        if let Value::Table(options) = &mut self.options.value { Some(options) } else { None }
    }
}

pub(super) fn translate(text: &str, path: &Path, loader: &mut Loader<'_>) -> Result<Translation, Unreadable> {
    let mut out = Translation::new("prosody");
    let file = loader.place(path);
    let mut sections = vec![Section::new(Node::new(file.clone(), Value::Text(String::new())), None)];
    load(text, path, 0, loader, &mut sections, &mut out)?;

    let global = &sections[0].options;
    let mut hosts = Vec::new();
    let mut components = Vec::new();
    for section in &sections {
        for option in section.options.children() {
            if option.has_code() && RESTRICTING.iter().any(|word| option.name.contains(word)) {
                out.note_gap(&option.settle().place, &option.name, advice::CODE, Reach::Named(Vec::new()));
            }
            out.unknown_names.extend(option.has_code().then(|| option.name.clone()));
        }
    }

    for section in &sections[1..] {
        let scope = Scope(vec![&section.options, global]);
        if section.name.has_code() || !Scope(vec![&section.options]).flag("enabled", true) {
            section.options.settle();
        } else if section.module.is_some() {
            components.push((section, scope));
        } else {
            hosts.push(Host {
                name: out.add_domain(&section.name)?,
                modules: modules(&scope, &mut out),
                scope,
            });
        }
    }
    if hosts.is_empty() {
        return Err(match sections.iter().find(|section| section.name.has_code()) {
            Some(section) => section
                .name
                .place
                .error("the host's name is Lua code, which is never run: write it out in a copy"),
            None => file.error(
                "there is no VirtualHost: the file is truncated, or the files that it includes are missing",
            ),
        });
    }

    for section in sections.iter().filter(|section| section.options.usage.get() != Usage::Settled) {
        out.find_obstacles(&section.options);
    }
    let server = Scope(vec![global]);
    add_admins(global, None, &mut out);
    for host in &hosts {
        add_admins(host.scope.0[0], Some(&host.name), &mut out);
        host.translate(&server, &mut out);
    }
    for (section, scope) in &components {
        add_component(section, scope, &hosts, &mut out);
    }

    // Althing has one archive for users and rooms.
    if !out.retentions.is_empty() {
        out.set("archive.enabled", true);
        out.settings.entry("archive.default".to_owned()).or_insert("never".into());
    }
    if let Some(proxies) = global.get("trusted_proxies") {
        out.set("web.trusted_proxies", proxies.texts());
    }

    for section in sections.iter().filter(|section| section.options.usage.get() != Usage::Settled) {
        let default = std::ptr::eq(&section.options, global).then_some("certs");
        add_certificates(&section.options, loader.directory, default, &mut out);
        // SQLite's file is in the data folder.
        let mut sql = section.options.entries().filter(|option| option.name == "sql").flat_map(Node::entries);
        out.has_database |= sql.any(|option| option.name == "driver" && option.as_text() != Some("SQLite3"));
        out.note_unread(&section.options, "");
    }
    Ok(out)
}

/// Adds the options of a file to `sections`. Each file begins in the global section.
fn load(
    text: &str,
    path: &Path,
    depth: usize,
    loader: &mut Loader<'_>,
    sections: &mut Vec<Section>,
    out: &mut Translation,
) -> Result<(), Unreadable> {
    let mut current = 0;
    for statement in lua::parse(text, &loader.place(path), &mut loader.budget)? {
        let (call, reach) = match statement {
            Statement::Call(call, reach) => (call, reach),
            Statement::Set(option) => {
                sections[current]
                    .options_mut()
                    .into_iter()
                    .zip([option])
                    .for_each(|(all, option)| all.push(option));
                continue;
            }
            Statement::Unset(name) => {
                sections[current]
                    .options_mut()
                    .into_iter()
                    .for_each(|all| all.retain(|option| option.name != name));
                continue;
            }
            Statement::Code(place, reach) => {
                out.note_gap(&place, "statement", advice::CODE, reach);
                continue;
            }
        };

        match (call.name.as_str(), call.children()) {
            ("Include" | "include", [Node { value: Value::Text(pattern), .. }]) => {
                for file in loader.include(&path.with_file_name("").join(pattern), &call.place, depth, out)? {
                    load(&file.text, &file.path, depth + 1, loader, sections, out)?;
                }
            }
            (kind @ ("VirtualHost" | "Host" | "host" | "Component" | "component"), [name, rest @ ..]) => {
                let module = rest.first().and_then(Node::as_text).unwrap_or("component");
                let module = kind.eq_ignore_ascii_case("component").then(|| module.to_owned());
                let mut name = name.clone();
                if call.has_code() && !rest.iter().any(|argument| matches!(argument.value, Value::Table(_)))
                    || name.has_code()
                {
                    out.note_gap(&call.place, kind, advice::CODE, Reach::Anything);
                    name.value = Value::Code;
                }

                let known = sections
                    .iter()
                    .skip(1)
                    .position(|section| !name.has_code() && section.name.value == name.value);
                current = known.map_or(sections.len(), |position| position + 1);
                sections.extend(known.is_none().then(|| Section::new(name, module)));
                // Options in braces end the section.
                if let Some(Node { value: Value::Table(options), .. }) = rest.last() {
                    sections[current]
                        .options_mut()
                        .into_iter()
                        .for_each(|all| all.extend(options.iter().cloned()));
                    current = 0;
                }
            }
            (name, _) => out.note_gap(&call.place, name, advice::CODE, reach),
        }
    }
    Ok(())
}

/// The modules that the sections of `scope` load. Reports those that Althing lacks.
fn modules<'a>(scope: &Scope<'a>, out: &mut Translation) -> Vec<&'a str> {
    let mut loaded = vec!["c2s", "s2s", "offline"];
    let mut items = Vec::new();
    for section in scope.0.iter().rev() {
        let enabled = section.get("modules_enabled").map(Node::items).unwrap_or_default();
        loaded.extend(enabled.iter().filter_map(Node::as_text));
        items.extend(enabled);
        // A host can enable what is disabled globally, but a section cannot enable what it disables.
        let disabled = section.get("modules_disabled").map(Node::texts).unwrap_or_default();
        loaded.retain(|name| !disabled.contains(name));
    }
    for item in items {
        if let Some(name) = item.as_text().filter(|name| loaded.contains(name) && !is_known(name)) {
            out.note_on(&format!("mod_{name} ({})", item.place), advice::about(name));
            // These modules have rules of their own about who can do what.
            out.unknown_names.extend(["firewall", "isolate_host"].contains(&name).then(|| name.to_owned()));
        }
    }
    loaded
}

fn is_known(module: &str) -> bool {
    KNOWN.split(' ').any(|known| known == module)
}

fn add_admins(section: &Node, host: Option<&str>, out: &mut Translation) {
    for admin in section.get("admins").into_iter().flat_map(Node::items) {
        if admin.text().is_some_and(|address| !out.add_admin(address, host)) {
            out.note(
                admin,
                "Only accounts of this server can be administrators, and a domain's must belong to it.",
            );
        }
    }
}

/// Prosody searches its directory of certificates, and takes others from options such as `ssl` and `https_ssl`.
fn add_certificates(section: &Node, directory: &Path, default: Option<&str>, out: &mut Translation) {
    for option in section.entries() {
        if option.name == "ssl" || option.name.ends_with("_ssl") {
            let options = Scope(vec![option.read()]);
            let files = ["certificate", "key"].into_iter().filter_map(|name| options.text(name));
            out.certificates.extend(files.map(|file| directory.join(file)));

            // OpenSSL completes a chain from these. They also name the CAs of remote servers, so they are still reported.
            let path = |name| Some(directory.join(options.peek(name)?.as_text()?));
            out.issuers.extend(path("cafile"));
            out.issuers.extend(path("capath").map(|folder| folder.join("*.0")));
        } else if option.name.ends_with("certificate") || option.name == "https_key" {
            // Modules have flags with such names, as in `auth_imap_verify_certificate`.
            if matches!(option.as_text(), Some("true" | "false")) {
                continue;
            }

            // A service can have a certificate for each port, and each value can be a directory.
            let values =
                if option.children().is_empty() { std::slice::from_ref(option) } else { option.children() };
            option.read();
            for file in values.iter().filter_map(|value| value.read().text()) {
                let key = file.replace(".crt", ".key").replace("fullchain", "privkey");
                out.certificates.extend([directory.join(file), directory.join(key)]);
                out.certificates.extend(certificate_files(&directory.join(file)));
            }
        }
    }

    let Some(folder) = section.get("certificates").and_then(Node::text).or(default) else { return };
    out.certificates.extend(certificate_files(&directory.join(folder)));
}

fn certificate_files(folder: &Path) -> impl Iterator<Item = PathBuf> {
    CERTIFICATE_FILES.split(' ').map(|pattern| folder.join(pattern))
}

/// Adds the listeners of a network service to `key`. A private service listens on loopback by default.
fn listen(
    server: &Scope<'_>,
    service: &str,
    default: Option<u16>,
    is_private: bool,
    key: &str,
    out: &mut Translation,
) {
    let first = |names: [String; 2]| names.iter().find_map(|name| server.get(name));
    let ports = first([format!("{service}_ports"), format!("{service}_port")]);
    let ports =
        ports.map_or(Vec::from_iter(default), |ports| ports.items().iter().filter_map(Node::parse).collect());

    let general = if is_private { "local_interface" } else { "interface" };
    let interfaces = first([format!("{service}_interfaces"), format!("{service}_interface")])
        .or_else(|| first([format!("{general}s"), general.to_owned()]));
    let address =
        |text: &str| if text == "*" { Some(Ipv4Addr::UNSPECIFIED.into()) } else { text.parse().ok() };
    let mut addresses: Vec<IpAddr> = match interfaces {
        Some(interfaces) if !interfaces.has_code() => {
            interfaces.items().iter().filter_map(|item| item.convert(address)).collect()
        }
        None if !is_private => vec![Ipv6Addr::UNSPECIFIED.into()],
        _ => vec![Ipv4Addr::LOCALHOST.into()],
    };
    // In Althing, `::` includes IPv4.
    if addresses.contains(&Ipv6Addr::UNSPECIFIED.into()) {
        addresses = vec![Ipv6Addr::UNSPECIFIED.into()];
    }

    for port in ports {
        addresses.iter().for_each(|address| out.listen(key, SocketAddr::new(*address, port)));
    }
}

fn listen_for_web(server: &Scope<'_>, out: &mut Translation) {
    listen(server, "https", Some(5281), false, "listen.web_tls", out);
    listen(server, "http", Some(5280), true, "listen.web", out);
}

/// A retention in seconds, or 0 for "never". Returns `None` for a value that cannot be read.
fn retention(scope: &Scope<'_>, option: &str, default: u64) -> Option<u64> {
    const DAY: f64 = DAY_S as f64;
    let Some(option) = scope.get(option) else { return Some(default) };
    let seconds = option.convert(|text| {
        let unit = text.trim_start_matches(|letter: char| letter.is_ascii_digit() || "-.".contains(letter));
        let count = || text[..text.len() - unit.len()].parse::<f64>().ok();
        let unit_seconds = match unit.trim().to_ascii_lowercase().as_str() {
            "never" | "false" => return Some(0.0),
            "" | "s" | "seconds" => 1.0,
            "h" | "hour" | "hours" => DAY / 24.0,
            "d" | "day" | "days" => DAY,
            "w" | "week" | "weeks" => 7.0 * DAY,
            "m" | "month" | "months" => 31.0 * DAY,
            "y" | "year" | "years" => return Some((count()? * 365.25).ceil() * DAY),
            _ => return None,
        };
        Some(count()? * unit_seconds)
    })?;
    Some(if (0.0..=36_500.0 * DAY).contains(&seconds) { seconds.ceil() as u64 } else { 0 })
}

/// Records a retention of `host`. Returns it in days, rounded up; an unknown one is forever.
fn record_retention(host: &str, topic: Topic, seconds: Option<u64>, out: &mut Translation) -> i64 {
    out.record(host, topic, seconds.map_or(Rule::Unknown, Rule::limit));
    integer(seconds.unwrap_or(0).div_ceil(DAY_S))
}

/// A number of bytes. Returns `None` for a value that cannot be read.
fn bytes(scope: &Scope<'_>, option: &str, default: u64) -> Option<u64> {
    let parse = |text: &str| Some(text.parse::<f64>().ok().filter(|bytes| *bytes >= 1.0)? as u64);
    scope.get(option).map_or(Some(default), |option| option.convert(parse))
}

/// A virtual host.
struct Host<'a> {
    name: String,
    scope: Scope<'a>,
    modules: Vec<&'a str>,
}

impl Host<'_> {
    fn has(&self, module: &str) -> bool {
        self.modules.contains(&module)
    }

    fn translate(&self, server: &Scope<'_>, out: &mut Translation) {
        let scope = &self.scope;
        if !self.has("c2s") {
            out.restricts_logins = true;
            out.block_logins("*", &self.name);
            out.record(&self.name, Topic::Logins, Rule::Off);
            let advice = "auth.blocked_accounts keeps all its accounts from logging in.";
            out.note_on(&format!("mod_c2s is disabled on {}", self.name), advice);
        }

        listen(server, "c2s", Some(5222), false, "listen.c2s", out);
        listen(server, "c2s_direct_tls", None, false, "listen.c2s_tls", out);
        listen(server, "legacy_ssl", None, false, "listen.c2s_tls", out);
        if let Some(option) =
            scope.get("c2s_require_encryption").filter(|option| option.flag() == Some(false))
        {
            out.note(option, advice::NEEDS_TLS);
        }
        if self.has("bosh") || self.has("websocket") {
            listen_for_web(server, out);
            out.web_logins = [out.listeners("listen.web"), out.listeners("listen.web_tls")].concat();
            let paths = scope.get("http_paths").into_iter().flat_map(Node::entries);
            paths
                .filter(|path| ["bosh", "websocket"].contains(&path.name.as_str()))
                .for_each(|path| out.note(path, advice::WEB_PATH));
        }

        self.registration(out);
        self.federation(server, out);
        out.set("offline.enabled", self.has("offline"));
        if self.has("offline") {
            out.record(&self.name, Topic::OfflineRetention, Rule::Open);
        }
        if self.has("block_strangers") {
            out.record(&self.name, Topic::Strangers, Rule::Off);
            out.refuse_strangers(&self.name, BTreeSet::new());
        }

        let seconds = retention(scope, "archive_expires_after", WEEK_S);
        if self.has("mam") {
            let days = record_retention(&self.name, Topic::ChatRetention, seconds, out);
            out.keep_archives(&self.name, days);
            let policy = match scope.text("default_archive_policy") {
                Some("false" | "never") => "never",
                Some("roster") => "roster",
                _ => "always",
            };
            out.set("archive.default", policy);
            out.record(&self.name, Topic::ArchivedChats, Rule::archiving(policy));
        }

        for role in scope.get("contact_info").into_iter().flat_map(Node::entries) {
            if out.add_contacts(&role.name, role.texts()) {
                role.read();
            }
        }

        if self.has("http_file_share") {
            limit_uploads(&self.name, "http_file_share", scope, out);
            add_upload(&self.name, scope, out);
        }
        for module in ["http_upload", "http_upload_external"].into_iter().filter(|module| self.has(module)) {
            limit_uploads(&self.name, module, scope, out);
            replace_upload("mod_http_upload", server, out);
        }
        if self.has("proxy65") {
            add_proxy(scope, out);
        }

        for module in ["turn_external", "turncredentials"].into_iter().filter(|module| self.has(module)) {
            let option = |name: &str| format!("{module}_{name}");
            let Some(secret) = scope.text(&option("secret")) else {
                out.note_on(&format!("mod_{module}"), advice::CALLS);
                continue;
            };
            let host = scope.text(&option("host")).unwrap_or(&self.name);
            let port = scope.parse(&option("port")).unwrap_or(3478);
            out.add_call_service("stun", host, port, "udp", secret);
            out.add_call_service("turn", host, port, "udp", secret);
            if scope.flag(&option("tcp"), false) {
                out.add_call_service("turn", host, port, "tcp", secret);
            }
            scope
                .parse(&option("tls_port"))
                .into_iter()
                .for_each(|port| out.add_call_service("turns", host, port, "tcp", secret));
        }
    }

    fn registration(&self, out: &mut Translation) {
        let scope = &self.scope;
        let method = scope.get("authentication");
        let has_accounts =
            method.is_none_or(|method| method.text().is_some_and(|name| name.starts_with("internal")));
        let name = if has_accounts { Some("password") } else { method.and_then(Node::as_text) };
        out.record(&self.name, Topic::LoginMethods, name.map_or(Rule::Unknown, |name| Rule::only([name])));
        if !has_accounts && let Some(method) = method {
            if method.as_text() == Some("anonymous") {
                return out.add("auth.anonymous_hosts", self.name.as_str());
            }
            out.note(method, advice::EXTERNAL_ACCOUNTS);
        }

        let is_allowed = scope.flag("allow_registration", false);
        let is_managed = self.has("register") || self.has("user_account_management");
        out.set("registration.password_change", is_managed);
        out.set("registration.removal", is_managed);
        let has_invitations = self.has("invites_register");
        out.set("invitations.enabled", has_invitations);
        out.set("invitations.by_users", scope.flag("allow_user_invites", false));
        let needs_invitation = scope.flag("registration_invite_only", true) && has_invitations;
        let mut is_open = is_allowed
            && has_accounts
            && !needs_invitation
            && (self.has("register") || self.has("register_ibr"));
        out.record(&self.name, Topic::Registration, Rule::registration(is_open, has_invitations));

        if self.has("block_registrations") {
            let default = "abuse admin administrator hostmaster info news noc owner postmaster register root security service support \
                sysadmin system webmaster www xmpp";
            let names =
                scope.get("block_registrations_users").map_or(default.split(' ').collect(), Node::texts);
            out.set("registration.reserved_names", names);
        }
        if is_open {
            let interval = scope.get("min_seconds_between_registrations");
            if let Some(period) = scope.get("registration_throttle_period").or(interval) {
                out.limit_registrations(scope.parse("registration_throttle_max").unwrap_or(1), period);
            }
            let only = ["allowlist_registration_only", "whitelist_registration_only"]
                .map(|name| scope.get(name).filter(|option| option.flag() != Some(false)));
            let lists = [
                "registration_blocklist",
                "registration_blacklist",
                "block_registrations_matching",
                "block_registrations_require",
            ]
            .map(|name| scope.get(name).filter(|list| !list.items().is_empty()));
            for option in only.into_iter().chain(lists).flatten() {
                is_open = false;
                out.note(option, advice::CLOSED_REGISTRATION);
                out.record_lost(&self.name, Topic::Registration, option);
            }
            let is_guard = |name: &&&str| {
                !is_known(name) && ["register", "captcha"].iter().any(|word| name.contains(word))
            };
            for module in self.modules.iter().filter(is_guard) {
                is_open = false;
                out.note_on(&format!("mod_{module}"), advice::CLOSED_REGISTRATION);
                out.record(
                    &self.name,
                    Topic::Registration,
                    Rule::Other(format!("restricted by mod_{module}")),
                );
            }
        }
        out.set("registration.enabled", is_open);
    }

    fn federation(&self, server: &Scope<'_>, out: &mut Translation) {
        let scope = &self.scope;
        listen(server, "s2s", Some(5269), false, "federation.listen", out);
        listen(server, "s2s_direct_tls", None, false, "federation.listen_tls", out);

        let domains = |name| {
            let items = scope.get(name).into_iter().flat_map(Node::items);
            self.has(name).then(|| items.filter_map(|item| item.convert(domain)).collect::<Vec<_>>())
        };
        let allowed = domains("s2s_whitelist");
        let denied = domains("s2s_blacklist");

        let is_listening =
            ["federation.listen", "federation.listen_tls"].iter().any(|key| !out.listeners(key).is_empty());
        let is_closed = scope.flag("disallow_s2s", false) || allowed.as_ref().is_some_and(Vec::is_empty);
        let is_enabled = is_listening && self.has("s2s") && !is_closed;
        out.set("federation.enabled", is_enabled);
        if is_enabled {
            let rule = Rule::federation(
                allowed.as_deref().unwrap_or_default(),
                denied.as_deref().unwrap_or_default(),
            );
            out.record(&self.name, Topic::Federation, rule);
        }

        let secure_domains = scope.get("s2s_secure_domains").filter(|domains| !domains.items().is_empty());
        match !scope.flag("s2s_secure_auth", false) && self.has("dialback") {
            true => out.set_dialback(secure_domains),
            false => out.set("federation.dialback", false),
        }
        // An exception needs dialback, and must not cover a subdomain for which a certificate was required.
        if let Some(option) = scope.get("s2s_insecure_domains") {
            let exceptions: Vec<String> =
                option.items().iter().filter_map(|item| item.convert(domain)).collect();
            if self.has("dialback") && secure_domains.is_none() && !exceptions.is_empty() {
                out.set("federation.insecure_domains", exceptions);
                out.note_on("federation.insecure_domains", advice::INSECURE_DOMAINS);
            } else if !exceptions.is_empty() {
                out.note(option, advice::LOST_EXCEPTIONS);
            }
        }

        out.restrict_federation(allowed.unwrap_or_default(), denied.unwrap_or_default());
    }
}

fn add_component(section: &Section, scope: &Scope<'_>, hosts: &[Host<'_>], out: &mut Translation) {
    let name = &section.name;
    let own = Scope(vec![&section.options]);
    let Some(address) = name.convert(domain) else { return out.note(name, advice::INVALID) };
    out.check_service_address(&address, &name.place);
    let server = Scope(scope.0[1..].to_vec());
    let modules = modules(&own, out);

    let is_parent = |host: &&Host<'_>| address.split_once('.').is_some_and(|(_, parent)| parent == host.name);
    let lists_it = |host: &&Host<'_>| {
        let items = host.scope.get("disco_items").into_iter().flat_map(Node::items);
        items.flat_map(Node::items).any(|item| item.as_text() == Some(&address))
    };
    let host = hosts.iter().find(is_parent).or_else(|| hosts.iter().find(lists_it));
    let Some(host) = host.or_else(|| hosts.iter().min_by_key(|host| host.name == "localhost")) else {
        return;
    };

    let module = section.module.as_deref().unwrap_or_default();
    if !modules.contains(&"s2s") {
        let advice = if module == "muc" {
            out.set("rooms.remote_domains", 0);
            "No room admits users of remote servers. See rooms.remote_domains."
        } else {
            "Althing cannot exclude one service from federation, so remote servers CAN REACH it unless federation.enabled is off."
        };
        out.note_on(&format!("mod_s2s is disabled on {address}"), advice);
    }

    let service = match module {
        "component" => {
            listen(&server, "component", Some(5347), true, "components.listen", out);
            return out.add_component(name, &address, scope.text("component_secret"));
        }
        "proxy65" => return add_proxy(scope, out),
        "muc" => "rooms",
        "pubsub" => "pubsub",
        "http_file_share" | "http_upload" | "http_upload_external" => "upload",
        _ => {
            section.options.settle();
            return out.note(name, advice::about(module));
        }
    };

    // The data of a service that is left out can still be imported, so its retention counts.
    if module == "muc" {
        let seconds = retention(scope, "muc_log_expires_after", WEEK_S);
        // These older modules keep everything.
        let keeps_all = modules.iter().any(|name| ["mam_muc", "muc_log"].contains(name));
        if keeps_all || modules.contains(&"muc_mam") {
            let seconds = if keeps_all { Some(0) } else { seconds };
            let days = record_retention(&host.name, Topic::RoomRetention, seconds, out);
            out.keep_archives(&host.name, days);
        }
    } else if service == "upload" {
        limit_uploads(&host.name, module, scope, out);
    }

    if !out.set_service(&host.name, service, &address) {
        section.options.settle();
        return out.note(
            name,
            "A domain has only one service of this type. Assign it to another domain in xmpp.hosts.",
        );
    }

    match module {
        "muc" => {
            out.set("rooms.service", true);
            out.set_creators(
                "rooms.creators",
                scope
                    .get("restrict_room_creation")
                    .is_none_or(|option| matches!(option.text(), Some("false" | "local"))),
            );
            out.set("compatibility.unlocked_rooms", !scope.flag("muc_room_locking", true));
            for (option, key) in room_options::prosody_defaults() {
                out.set(key, scope.flag(&format!("muc_room_default_{option}"), false));
            }
            for name in ["muc_room_allow_public", "muc_room_allow_persistent"] {
                if let Some(option) = scope.peek(name).filter(|option| option.as_text() != Some("true")) {
                    out.record_lost(&host.name, Topic::RoomAccess, option);
                }
            }
            if let Some(option) = scope.peek("muc_room_default_presence_broadcast") {
                out.record_lost(&host.name, Topic::RoomOptions, option);
            }
            let is_archived = scope.flag("muc_log_by_default", true) | scope.flag("muc_log_all_rooms", false);
            out.set("rooms.default_archived", is_archived && modules.contains(&"muc_mam"));
        }
        "pubsub" => {
            out.set("pubsub.service", true);
            out.set_creators("pubsub.creators", false);
        }
        "http_file_share" => add_upload(&address, scope, out),
        _ => replace_upload(&format!("{address} ({})", name.place), &server, out),
    }
}

/// Translates the expiry, the file size and the quotas that one of the three upload modules has for the users of `host`.
fn limit_uploads(host: &str, module: &str, scope: &Scope<'_>, out: &mut Translation) {
    let (seconds, size_option, default_size) = match module {
        "http_file_share" => (
            retention(scope, "http_file_share_expires_after", WEEK_S),
            "http_file_share_size_limit",
            10 << 20,
        ),
        "http_upload" => {
            (retention(scope, "http_upload_expire_after", 0), "http_upload_file_size_limit", 1 << 20)
        }
        // Another program stores these files.
        _ => (None, "http_upload_external_file_size_limit", 100 << 20),
    };
    let days = record_retention(host, Topic::FileRetention, seconds, out);
    out.set("upload.expiry_days", days);
    let size = bytes(scope, size_option, default_size);
    out.record(host, Topic::FileSize, size.map_or(Rule::Unknown, Rule::Limit));
    out.set("upload.max_file_bytes", integer(size.unwrap_or(default_size)));

    let quota = match module {
        "http_file_share" => {
            let default = size.unwrap_or(default_size).saturating_mul(10);
            let daily = bytes(scope, "http_file_share_daily_quota", default);
            out.daily_upload_bytes = out.daily_upload_bytes.max(daily);
            daily.map(Rule::Daily)
        }
        "http_upload" => {
            let total = bytes(scope, "http_upload_quota", 0);
            if let Some(total) = total.filter(|total| *total > 0) {
                out.set("upload.max_bytes_per_user", integer(total));
            }
            total.map(Rule::limit)
        }
        _ => None,
    };
    out.record(host, Topic::UploadQuota, quota.unwrap_or(Rule::Unknown));

    out.record(host, Topic::UploadAccess, Rule::Open);
    for name in ["access", "allowed_file_types"] {
        if let Some(option) =
            scope.peek(&format!("{module}_{name}")).filter(|option| !option.items().is_empty())
        {
            out.record_lost(host, Topic::UploadAccess, option);
        }
    }
    if let Some(option) = scope.peek(&format!("{module}_global_quota")) {
        let total = option.as_text().and_then(|text| text.parse().ok());
        out.record(host, Topic::TotalUploads, total.map_or(Rule::Unknown, Rule::Limit));
    }
}

/// Enables uploads in place of a module whose files are not imported.
fn replace_upload(subject: &str, server: &Scope<'_>, out: &mut Translation) {
    out.set("upload.enabled", true);
    listen_for_web(server, out);
    out.note_on(subject, "`althing import` does not copy this module's files. For old links, keep serving them with a web server.");
}

/// `mod_http_file_share` on the host or component `name`.
fn add_upload(name: &str, scope: &Scope<'_>, out: &mut Translation) {
    listen_for_web(&Scope(scope.0[1..].to_vec()), out);
    out.set("upload.enabled", true);
    let host = scope.text("http_host").unwrap_or(name);
    let path = scope.get("http_paths").and_then(|paths| paths.get("file_share"));
    let external = scope.get("http_external_url");
    let base = match (external.and_then(Node::text), out.listeners("listen.web_tls").first()) {
        (Some(url), _) => url.trim_end_matches('/').to_owned(),
        (None, Some(listener)) if listener.port() != 443 => format!("https://{host}:{}", listener.port()),
        (None, _) => format!("https://{host}"),
    };
    let url = format!("{base}/{}", path.and_then(Node::text).unwrap_or("file_share").trim_start_matches('/'));
    out.set_upload_url(&url, path.or(external).unwrap_or(scope.0[0]));
}

fn add_proxy(scope: &Scope<'_>, out: &mut Translation) {
    let has_all_users =
        |list: &Node| out.domains.iter().all(|domain| list.texts().contains(&domain.as_str()));
    let restriction = scope.get("proxy65_acl").filter(|list| !has_all_users(list));
    out.set("proxy65.enabled", restriction.is_none());
    if let Some(list) = restriction {
        out.note(list, advice::CLOSED_PROXY);
    }
    // Without any port or interface, the default address must not apply.
    out.set("proxy65.listen", Vec::<String>::new());
    listen(&Scope(scope.0[1..].to_vec()), "proxy65", Some(5000), false, "proxy65.listen", out);
    scope.text("proxy65_address").into_iter().for_each(|host| out.set("proxy65.host", host));
}
