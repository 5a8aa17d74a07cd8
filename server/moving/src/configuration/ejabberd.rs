//! The meaning of `ejabberd.yml`. Defaults are those of ejabberd 23.01.

use std::collections::{BTreeSet, HashMap};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use althing_proto::jid::BareJid;
use althing_proto::room_options::{self, ProblemKind};

use super::access::{self, Access, Amounts, Pattern};
use super::policy::{Rule, Topic};
use super::translation::{Translation, domain, integer};
use super::tree::{Budget, Node, Scope, Unreadable, Value};
use super::{Loader, advice, obstacles, yaml};

/// Modules whose function is always present.
const BUILT_IN: &str = "mod_adhoc mod_admin_extra mod_announce mod_avatar mod_blocking mod_bosh mod_caps mod_carboncopy \
    mod_client_state mod_configure mod_disco mod_fail2ban mod_host_meta mod_http_bind mod_last mod_muc_admin mod_muc_occupantid \
    mod_multicast mod_ping mod_privacy mod_private mod_push mod_push_keepalive mod_roster mod_shared_roster mod_stream_mgmt \
    mod_time mod_vcard_xupdate mod_version";

/// The keys for a listener's module, without and with `tls`.
const LISTENERS: [(&str, [&str; 2]); 4] = [
    ("ejabberd_c2s", ["listen.c2s", "listen.c2s_tls"]),
    ("ejabberd_s2s_in", ["federation.listen", "federation.listen_tls"]),
    ("ejabberd_service", ["components.listen", "components.listen_tls"]),
    ("ejabberd_http", ["listen.web", "listen.web_tls"]),
];

/// The request handlers that Althing replaces, with the paths at which it does. The URL of uploads is checked separately.
const HANDLERS: [(&str, &[&str]); 5] = [
    ("mod_bosh", &["bosh", "http-bind"]),
    ("mod_http_bind", &["bosh", "http-bind"]),
    ("ejabberd_http_ws", &["ws", "websocket", "xmpp", "xmpp-websocket"]),
    ("mod_host_meta", &[]),
    ("mod_http_upload", &[]),
];

/// The value of `@HOME@` in the packages of most distributions.
const HOME: &str = "/var/lib/ejabberd";
/// The port in the default of `mod_http_upload`'s `put_url`.
const UPLOAD_PORT: u16 = 5443;
/// The default of `mod_http_upload`'s `max_size`.
const DEFAULT_FILE_BYTES: u64 = 100 << 20;
/// The default of `offline.messages`.
const OFFLINE_MESSAGES: u64 = 1_000;
/// The highest value of `offline.messages`.
const MAX_OFFLINE_MESSAGES: u64 = 100_000;
/// The number of them that a sender outside the user's roster can leave with the default settings.
const STRANGER_MESSAGES: u64 = 200;
/// The default of `offline.bytes`.
const OFFLINE_BYTES: u64 = 16 << 20;
/// The highest value of `offline.bytes`.
const MAX_OFFLINE_BYTES: u64 = 1 << 30;
/// The rate that the default of `registration_timeout` permits.
const REGISTRATIONS_PER_HOUR: i64 = 6;

pub(super) fn translate(text: &str, path: &Path, loader: &mut Loader<'_>) -> Result<Translation, Unreadable> {
    let mut out = Translation::new("ejabberd");
    let file = loader.place(path);
    let mut root = Node::new(file.clone(), Value::Table(load(text, path, 0, loader, &mut out)?));
    let definitions = ["define_macro", "define_keyword"].into_iter().filter_map(|name| root.get(name));
    let macros = definitions
        .flat_map(|all| all.settle().entries())
        .map(|one| (one.name.clone(), one.clone()))
        .collect();
    expand(&mut root, &macros, &mut loader.budget, 0)?;
    out.find_obstacles(&root);

    let unread: String = out.notes.iter().map(|note| format!("; {} was not found", note.subject)).collect();
    let required = |name| {
        let option =
            root.get(name).filter(|option| option.as_text() != Some("") && !option.items().is_empty());
        option.ok_or_else(|| {
            let otherwise = if name == "modules" { ". If it is complete, add the line `modules: {}`" } else { "" };
            file.error(format!(
                "`{name}` is missing: the file is truncated, or not ejabberd's main configuration{unread}{otherwise}"
            ))
        })
    };
    let hosts = required("hosts")?;
    let listeners = required("listen")?;
    let global = Scope(vec![&root]);
    let mut scopes = Vec::new();
    for name in hosts.items() {
        let host = out.add_domain(name)?;
        // A host can have several entries, such as one in each included file. The last one takes precedence.
        let own = |section| {
            let entries = root.get(section).into_iter().flat_map(Node::entries);
            let mut own: Vec<_> =
                entries.filter(|entry| domain(&entry.name).as_ref() == Some(&host)).map(Node::read).collect();
            own.reverse();
            own
        };
        let appended = own("append_host_config");
        let replaced = own("host_config");
        let scope = Scope([&appended[..], &replaced, &[&root]].concat());
        // `host_config` replaces the modules, and `append_host_config` adds to them.
        let base = Scope(replaced.into_iter().chain([&root]).collect()).get("modules");
        let modules = Scope(Scope(appended).all("modules").into_iter().chain(base).collect());
        scopes.push(Host { name: host, scope, modules });
    }
    if scopes.iter().all(|host| host.modules.0.is_empty()) {
        required("modules")?;
    }
    for listener in listeners.items() {
        add_listener(listener, &mut out);
    }
    let is_for_clients = |listener: &&Node| {
        Scope(vec![*listener]).peek("module").and_then(Node::as_text) == Some("ejabberd_c2s")
    };
    let login_rules: Vec<Option<&Node>> =
        listeners.items().iter().filter(is_for_clients).map(|listener| listener.get("access")).collect();
    add_admins(&global, None, &mut out);
    for host in &scopes {
        add_admins(&host.scope, Some(&host.name), &mut out);
        host.restrict_logins(&login_rules, &mut out);
        host.accounts(loader, &mut out);
        host.translate(&mut out);
    }
    for name in ["certfiles", "c2s_certfile", "s2s_certfile", "domain_certfile"] {
        out.certificates.extend(scopes.iter().flat_map(|host| host.scope.texts(name)).map(Into::into));
    }
    // OpenSSL completes a chain from these. They also name the CAs of remote servers, so they are still reported.
    for name in ["ca_file", "c2s_cafile", "s2s_cafile"] {
        out.issuers.extend(scopes.iter().filter_map(|host| host.scope.peek(name)?.as_text()).map(Into::into));
    }
    for file in out.certificates.iter_mut().chain(&mut out.issuers) {
        *file = loader.directory.join(&*file);
    }
    if let Some(proxies) = root.get("trusted_proxies") {
        match proxies.as_text() {
            Some("all") => {
                out.note(proxies, "List the addresses of your reverse proxies in web.trusted_proxies.")
            }
            _ => out.set("web.trusted_proxies", proxies.texts()),
        }
    }
    if let Some(origins) = root.get("websocket_origin").filter(|origins| origins.as_text() != Some("ignore"))
    {
        out.set("web.allowed_origins", origins.texts());
    }
    out.has_database = uses_sql(&root);
    out.note_unread(&root, "");
    Ok(out)
}

/// Whether accounts or the data of any module are stored in SQL.
fn uses_sql(option: &Node) -> bool {
    match option.name.as_str() {
        "auth_method" | "default_db" | "db_type" => {
            option.items().iter().any(|item| matches!(item.as_text(), Some("sql" | "odbc")))
        }
        _ => option.children().iter().any(uses_sql),
    }
}

/// The options of a file and of those that it includes. Lists and maps with the same name are joined.
fn load(
    text: &str,
    path: &Path,
    depth: usize,
    loader: &mut Loader<'_>,
    out: &mut Translation,
) -> Result<Vec<Node>, Unreadable> {
    if depth > 0 && path.extension().is_some_and(|extension| extension == "cfg") {
        return Err(loader.place(path).error(advice::ERLANG_TERMS));
    }
    let root = yaml::parse(text, &loader.place(path), &mut loader.budget)?;
    if root.as_text().is_some() {
        return Err(root.place.error("expected options of the form `name: value`"));
    }

    let (includes, own): (Vec<&Node>, _) =
        root.entries().partition(|option| option.name == "include_config_file");
    let mut found: Vec<Node> = own.into_iter().cloned().collect();
    for include in includes {
        let plain = include.items().iter().filter_map(|item| Some((item.as_text()?, item)));
        for (name, filters) in plain.chain(include.entries().map(|entry| (entry.name.as_str(), entry))) {
            let lists = |filter, name: &str| filters.get(filter).map(|names| names.texts().contains(&name));
            for file in loader.include(&path.with_file_name("").join(name), &filters.place, depth, out)? {
                let mut options = load(&file.text, &file.path, depth + 1, loader, out)?;
                options.retain(|option| {
                    lists("disallow", &option.name) != Some(true)
                        && lists("allow_only", &option.name) != Some(false)
                });
                found.extend(options);
            }
        }
    }

    // If an option occurs several times, tables are merged, and otherwise the last value wins.
    let mut joined = Vec::<Node>::new();
    let mut positions = HashMap::new();
    for option in found {
        let position = *positions.entry(option.name.clone()).or_insert(joined.len());
        match (joined.get_mut(position), option) {
            (Some(Node { value: Value::Table(old), .. }), Node { value: Value::Table(new), .. }) => {
                old.extend(new)
            }
            (Some(old), option) => *old = option,
            (None, option) => joined.push(option),
        }
    }
    Ok(joined)
}

/// Replaces each value that is the name of a macro, and `@NAME@` inside strings.
fn expand(
    node: &mut Node,
    macros: &HashMap<String, Node>,
    budget: &mut Budget,
    depth: usize,
) -> Result<(), Unreadable> {
    if let Some(definition) = node.as_text().and_then(|text| macros.get(text)) {
        let is_itself = definition.value == node.value;
        budget
            .spend(definition, depth)
            .map_err(|_| node.place.error("macros are too large, or refer to each other"))?;
        node.value = definition.value.clone();
        return if is_itself { Ok(()) } else { expand(node, macros, budget, depth + 1) };
    }

    match &mut node.value {
        Value::Table(children) => {
            children.iter_mut().try_for_each(|child| expand(child, macros, budget, depth + 1))
        }
        Value::Text(text) => {
            let names: Vec<String> = text.split('@').skip(1).map(str::to_owned).collect();
            // In a module's options, `@HOST@` is the virtual host, even if a macro has that name.
            for definition in names.iter().filter(|name| *name != "HOST").filter_map(|name| macros.get(name))
            {
                budget.spend(definition, depth)?;
                if let Some(value) = definition.as_text() {
                    *text = text.replacen(&format!("@{}@", definition.name), value, 1);
                }
            }
            Ok(())
        }
        Value::Code => Ok(()),
    }
}

fn add_listener(listener: &Node, out: &mut Translation) {
    let options = Scope(vec![listener]);
    let module = options.text("module").unwrap_or_default();
    let port = options.parse::<u16>("port");
    let name = format!("{module} on port {} ({})", port.unwrap_or_default(), listener.place);
    let Some((_, keys)) = LISTENERS.iter().find(|(known, _)| *known == module) else {
        listener.settle();
        return out.note_on(&name, advice::about(module));
    };

    let ip = options.get("ip").map_or(Some(IpAddr::from(Ipv4Addr::UNSPECIFIED)), Node::parse);
    let Some(address) = ip.zip(port).map(SocketAddr::from) else {
        listener.settle();
        return out.note_on(&name, advice::INVALID);
    };

    let has_tls = options.flag("tls", false);
    out.certificates.extend(options.text("certfile").map(Into::into));
    out.issuers.extend(options.peek("cafile").and_then(Node::as_text).map(Into::into));
    match module {
        "ejabberd_c2s" => {
            if !(has_tls | options.flag("starttls_required", false) | options.flag("starttls", false)) {
                out.note_on(&name, advice::NEEDS_TLS);
            }
            if let Some(option) = options.get("tls_verify").filter(|option| option.flag() == Some(true)) {
                out.add_obstacle(&option.name, &option.place, obstacles::CERTIFICATES);
                out.note(option, "Althing does not ask clients for a certificate.");
            }
            // Lower limits than Althing's would only reject stanzas that work here.
            if let Some(bytes) = options.parse::<i64>("max_stanza_size").filter(|bytes| *bytes > 262_144) {
                out.set("limits.stanza_bytes", bytes);
            }
            if options.peek("max_stanza_size").is_none() {
                out.note_on("limits.stanza_bytes", advice::UNLIMITED_STANZAS);
            }
        }
        "ejabberd_service" => {
            let shared = options.text("password");
            let hosts = options.get("hosts").or_else(|| options.get("host"));
            for host in hosts.into_iter().flat_map(Node::entries) {
                out.add_component(host.read(), &host.name, host.get("password").map_or(shared, Node::text));
            }
            for host in hosts.into_iter().flat_map(Node::items).filter(|host| host.as_text().is_some()) {
                out.add_component(host, host.as_text().unwrap_or_default(), shared);
            }
            if hosts.is_none() {
                out.note_on(&name, "List each component's domain and secret in components.external.");
            }
        }
        "ejabberd_http" if !serves_clients(&options, address, out) => return,
        _ => {}
    }

    out.listen(keys[usize::from(has_tls)], address);
}

/// Whether an HTTP listener has a handler that Althing replaces. Reports the others.
fn serves_clients(options: &Scope<'_>, address: SocketAddr, out: &mut Translation) -> bool {
    let mut is_needed = false;
    let mut has_logins = options.flag("http_bind", false);
    // A handler for all paths has an empty name, so it is not among the entries.
    let items = options.get("request_handlers").into_iter().flat_map(Node::children);
    let handlers = items
        .flat_map(|item| if item.as_text().is_some() { std::slice::from_ref(item) } else { item.children() });
    for handler in handlers {
        let module = handler.read().text().unwrap_or_default();
        let Some((_, paths)) = HANDLERS.iter().find(|(known, _)| *known == module) else {
            out.note(handler, advice::about(module));
            continue;
        };
        is_needed = true;
        has_logins |= !paths.is_empty();
        if !paths.is_empty() && !paths.contains(&handler.name.trim_matches('/')) {
            out.note(handler, advice::WEB_PATH);
        }
    }
    out.web_logins.extend(has_logins.then_some(address));
    is_needed || has_logins
}

/// With `external_secret` or `service_url`, the URLs lead to another program, which does not accept Althing's uploads.
fn replace_external_uploads(module: &Scope<'_>, option: &Node, out: &mut Translation) {
    for name in ["put_url", "get_url"] {
        module.get(name);
    }
    out.note(option, advice::EXTERNAL_UPLOADS);

    let is_port_free = out.listeners("listen.web").iter().all(|address| address.port() != UPLOAD_PORT);
    if out.listeners("listen.web_tls").is_empty() && is_port_free {
        let address = SocketAddr::from((Ipv4Addr::UNSPECIFIED, UPLOAD_PORT));
        out.listen("listen.web_tls", address);
        out.note_on(
            &format!("port {UPLOAD_PORT}"),
            "This is a new listener for uploads. Open it in the firewall.",
        );
    }
}

/// Administrators are the users that the rule `configure` allows or, if it is undefined, those in the ACL `admin`.
fn add_admins(scope: &Scope<'_>, host: Option<&str>, out: &mut Translation) {
    // Debian's package writes an empty name.
    let is_named = |pattern: &Pattern<'_>| (pattern.kind, pattern.value) != ("user", "");
    let Access { allowed: mut patterns, denied, .. } = Access::named("configure", scope, None);
    let listed = access::acl("admin", scope);
    if patterns.is_empty() && listed.iter().any(is_named) {
        match access::rule("configure", scope) {
            Some(rule) => out
                .note(rule, "It names no administrators, so the ACL `admin` is not used. Check xmpp.admins."),
            None => {
                out.note_on(
                    "acl admin",
                    "There is no rule `configure`, so its users became administrators. Check xmpp.admins.",
                );
                patterns = listed;
            }
        }
    }

    for Pattern { kind, value, host: own } in patterns.into_iter().filter(is_named) {
        let addresses: Vec<String> = match own.or(host) {
            _ if value.contains('@') => vec![value.to_owned()],
            Some(domain) => vec![format!("{value}@{domain}")],
            None => out.domains.iter().map(|domain| format!("{value}@{domain}")).collect(),
        };
        for address in addresses {
            if BareJid::new(&address).is_ok_and(|admin| denied.iter().any(|denial| denial.may_match(&admin)))
            {
                out.note_on(
                    &format!("administrator {address}"),
                    "The rule `configure` has a denial that may apply to this user. Check xmpp.admins.",
                );
                continue;
            }
            // A domain's scope also has the administrators of the server.
            if !(kind == "user" && out.add_admin(&address, host)) && host.is_none() {
                out.note_on(
                    &format!("acl admin: {kind} {value}"),
                    "Only accounts of this server can be listed in xmpp.admins.",
                );
            }
        }
    }
}

/// A number, or 0 for `infinity`.
fn limit(option: &Node) -> Option<u64> {
    option.convert(|text| if text == "infinity" { Some(0) } else { text.parse().ok() })
}

/// A virtual host.
struct Host<'a> {
    name: String,
    scope: Scope<'a>,
    modules: Scope<'a>,
}

impl<'a> Host<'a> {
    fn module(&self, name: &str) -> Option<Scope<'a>> {
        self.modules.get(name).map(|module| Scope(vec![module]))
    }

    fn access(&self, module: &Scope<'a>, option: &str) -> Access<'a> {
        Access::of(module.get(option), &self.scope, Some(&self.name))
    }

    fn with_host(&self, text: &str) -> String {
        text.replace("@HOST@", &self.name)
    }

    fn translate(&self, out: &mut Translation) {
        for name in BUILT_IN.split(' ') {
            self.module(name);
        }
        // These modules have rules of their own about who can reach whom.
        let filters =
            ["mod_filter", "mod_isolation"].into_iter().filter(|name| self.modules.peek(name).is_some());
        out.unknown_names.extend(filters.map(str::to_owned));

        self.registration(out);
        self.strangers(out);
        self.offline(out);
        self.federation(out);
        self.rooms(out);
        self.upload(out);

        let archive = self.module("mod_mam");
        out.set("archive.enabled", archive.is_some());
        if let Some(archive) = archive {
            let mode = archive.text("default").unwrap_or("never");
            out.set("archive.default", mode);
            let on_request = archive.peek("request_activates_archiving");
            match on_request.filter(|option| option.as_text() == Some("true") && mode != "never") {
                Some(option) => out.record_lost(&self.name, Topic::ArchivedChats, option),
                None => out.record(&self.name, Topic::ArchivedChats, Rule::archiving(mode)),
            }
            out.record(&self.name, Topic::ChatRetention, Rule::Open);
            if self.module("mod_muc").is_some() {
                out.record(&self.name, Topic::RoomRetention, Rule::Open);
            }
        }

        out.set("search.enabled", self.module("mod_vcard").is_some_and(|vcard| vcard.flag("search", false)));
        if let Some(pubsub) = self.service("mod_pubsub", "pubsub", "pubsub.service", out) {
            out.set_creators("pubsub.creators", self.access(&pubsub, "access_createnode").is_unrestricted());
            pubsub.get("plugins").map(Node::settle);
        }

        if let Some(proxy) = self.module("mod_proxy65") {
            let is_open = self.access(&proxy, "access").is_unrestricted();
            out.set("proxy65.enabled", is_open);
            if let Some(rule) = proxy.get("access")
                && !is_open
            {
                out.note(rule, advice::CLOSED_PROXY);
            }
            let ip = proxy.parse("ip").unwrap_or(IpAddr::from([0_u16; 8]));
            let port = proxy.parse("port");
            out.listen("proxy65.listen", SocketAddr::new(ip, port.unwrap_or(7777)));
            proxy.text("hostname").into_iter().for_each(|name| out.set("proxy65.host", self.with_host(name)));
        }

        let contacts = self.module("mod_disco").and_then(|disco| disco.get("server_info"));
        for entry in contacts.into_iter().flat_map(Node::items) {
            let fields = Scope(vec![entry]);
            let role = fields.text("name").unwrap_or_default().trim_end_matches("-addresses");
            match out.add_contacts(role, fields.texts("urls")) {
                true => drop(entry.settle()),
                false => out.note(entry, advice::INVALID),
            }
        }

        self.calls(out);
    }

    /// A module with its own address, if it is enabled. Sets that address, and the flag `key`.
    fn service(&self, module: &str, service: &str, key: &str, out: &mut Translation) -> Option<Scope<'a>> {
        let module = self.module(module);
        out.set(key, module.is_some());
        let module = module?;
        let default = format!("{}.{}", if service == "rooms" { "conference" } else { service }, self.name);
        let names = module.get("hosts").or_else(|| module.get("host"));
        for name in names.into_iter().flat_map(Node::items) {
            let address = name.convert(|text| domain(&self.with_host(text)));
            address.iter().for_each(|address| out.check_service_address(address, &name.place));
            if !out.set_service(&self.name, service, address.as_ref().unwrap_or(&default)) {
                out.note(name, "A domain has only one address for this service, the first one.");
            }
        }
        Some(module)
    }

    /// Applies the `access` of each client listener. A user whom one of them refuses is blocked on all.
    fn restrict_logins(&self, rules: &[Option<&'a Node>], out: &mut Translation) {
        let mut accesses: Vec<Access<'a>> =
            rules.iter().map(|rule| Access::of(*rule, &self.scope, Some(&self.name))).collect();
        if !rules.is_empty() && accesses.iter().all(|access| !access.is_open && access.allowed.is_empty()) {
            out.restricts_logins = true;
            out.block_logins("*", &self.name);
            return out.record(&self.name, Topic::Logins, Rule::Off);
        }

        let mut blocked = BTreeSet::new();
        let mut lost = None;
        for (rule, access) in rules.iter().zip(&mut accesses) {
            access.denied.retain(|pattern| pattern.may_match_on(&self.name));
            let mut is_applied = access.is_open;
            for pattern in &access.denied {
                out.blocked.extend(pattern.account(&self.name).map(|account| account.to_string()));
                let Some(names) = pattern.names() else {
                    is_applied = false;
                    continue;
                };
                blocked.extend(names.iter().filter_map(|name| out.block_logins(name, &self.name)));
                out.set("registration.reserved_names", names);
            }

            let Some(rule) = *rule else { continue };
            if !is_applied {
                // Nobody may get a new account that the rule would refuse.
                out.restricts_logins = true;
                out.note(rule, advice::OPEN_LOGIN);
                lost = Some(rule);
            } else if !access.denied.is_empty() && !access.allowed.is_empty() {
                out.note(
                    rule,
                    "auth.blocked_accounts has its denials, but not the exceptions to them. Check it.",
                );
            }
        }

        match lost {
            Some(rule) => out.record_lost(&self.name, Topic::Logins, rule),
            None => out.record(&self.name, Topic::Logins, Rule::except(blocked)),
        }
    }

    /// The entries of `auth_method`, with `password` for those that use ejabberd's own accounts.
    fn login_methods(&self) -> BTreeSet<&'a str> {
        let methods = self.scope.get("auth_method").map_or(vec!["mnesia"], Node::texts);
        let is_own = |method: &str| ["mnesia", "internal", "sql", "odbc"].contains(&method);
        methods.into_iter().map(|method| if is_own(method) { "password" } else { method }).collect()
    }

    fn accounts(&self, loader: &Loader<'_>, out: &mut Translation) {
        let methods = self.login_methods();
        out.record(&self.name, Topic::LoginMethods, Rule::only(methods.iter().copied()));
        let Some(option) = self.scope.get("auth_method") else { return };
        for method in &methods {
            match *method {
                "password" => {}
                "anonymous" if methods.len() == 1 => out.add("auth.anonymous_hosts", self.name.as_str()),
                "anonymous" => out.note(
                    option,
                    "To keep anonymous logins beside accounts, add the domain to auth.anonymous_hosts.",
                ),
                "jwt" if self.tokens(methods.contains("password"), loader, out) => {}
                _ => out.note(option, advice::EXTERNAL_ACCOUNTS),
            }
        }
    }

    /// Translates `jwt_key`. Returns `false` if there is no readable key.
    fn tokens(&self, has_passwords: bool, loader: &Loader<'_>, out: &mut Translation) -> bool {
        let Some(option) = self.scope.get("jwt_key") else { return false };
        let Some(file) = option.text() else { return false };
        let key = match loader.files.read(&loader.directory.join(file)) {
            Ok(key) => key,
            Err(error) => {
                let advice = format!(
                    "It cannot be read, so tokens do not work: {error}. Supply it, and repeat the command with --replace."
                );
                out.note(option, &advice);
                return false;
            }
        };
        out.add_token_source(&self.name, &key, self.scope.text("jwt_jid_field").unwrap_or("jid"));
        if has_passwords && self.scope.peek("jwt_auth_only_rule").is_none() {
            out.add("sources.tokens_beside_passwords", self.name.as_str());
        } else if has_passwords {
            let advice = "jwt_auth_only_rule cannot be translated, so PASSWORDS DO NOT WORK. List the accounts that may use them in sources.local_accounts, or allow them for all with sources.tokens_beside_passwords.";
            out.note_on(&format!("auth_method of {}", self.name), advice);
        }
        true
    }

    fn strangers(&self, out: &mut Translation) {
        let Some(module) = self.module("mod_block_strangers") else { return };
        let access =
            module.get("access").map(|rule| Access::of(Some(rule), &self.scope, None)).unwrap_or_default();
        let allows_local_users = module.flag("allow_local_users", true);
        // The note of `refuse_strangers` covers it.
        module.get("allow_transports");
        if !module.flag("drop", true) || access.is_unrestricted() {
            return;
        }

        let senders: Option<Vec<String>> = if access.denied.is_empty() {
            access.allowed.iter().map(|pattern| pattern.sender(&self.name)).collect()
        } else {
            None
        };
        if let Some(rule) = module.get("access")
            && senders.is_none()
        {
            out.note(rule, "Its senders are refused like other strangers. Add them to filters.rules.");
        }

        let mut exceptions = BTreeSet::from_iter(senders.unwrap_or_default());
        if allows_local_users {
            exceptions.extend(out.domains.iter().cloned());
        }
        out.record(&self.name, Topic::Strangers, Rule::only(&exceptions));
        out.refuse_strangers(&self.name, exceptions);
    }

    fn offline(&self, out: &mut Translation) {
        let module = self.module("mod_offline");
        out.set("offline.enabled", module.is_some());
        let Some(module) = module else { return };
        let option = module.get("access_max_user_messages");
        let quota = Amounts::of(option, "max_user_offline_messages", &self.scope, &self.name);
        out.record(&self.name, Topic::OfflineRetention, Rule::Open);
        out.record(&self.name, Topic::OfflineQuota, quota.lowest().map_or(Rule::Open, Rule::Limit));

        // Without a rule, ejabberd has no limit.
        let count = quota.common.unwrap_or(MAX_OFFLINE_MESSAGES);
        if count >= OFFLINE_MESSAGES {
            out.set("offline.messages", integer(count));
            // ejabberd counts only messages, so the size must not become the lower limit.
            let bytes = count.saturating_mul(OFFLINE_BYTES) / OFFLINE_MESSAGES;
            out.set("offline.bytes", integer(bytes.min(MAX_OFFLINE_BYTES)));
        } else {
            out.note_on(
                "offline.messages",
                "The old quota was lower. This one also counts the unacknowledged messages of online users, so it keeps its default.",
            );
        }

        // ejabberd has no shares for senders, and in an app without rosters every sender is a stranger.
        if count > STRANGER_MESSAGES {
            out.set("offline.sender_percent", 100);
            out.set("offline.strangers_percent", 100);
            out.note_on("offline.sender_percent and offline.strangers_percent", advice::SHARED_INBOXES);
        }
    }

    fn registration(&self, out: &mut Translation) {
        let module = self.module("mod_register");
        out.set("registration.password_change", module.is_some());
        let may_remove =
            module.as_ref().is_some_and(|module| self.access(module, "access_remove").is_unrestricted());
        out.set("registration.removal", may_remove);
        let Some(module) = module else { return out.set("registration.enabled", false) };

        match self.scope.get("registration_timeout") {
            Some(period) => out.limit_registrations(1, period),
            None => out.set_registration_rate(1, REGISTRATIONS_PER_HOUR),
        }
        let access = self.access(&module, "access");
        let names: Vec<Option<Vec<String>>> = access.denied.iter().map(Pattern::names).collect();
        let is_partial = if access.is_open { names.contains(&None) } else { !access.allowed.is_empty() };
        let restrictions = [
            module.get("access").filter(|_| is_partial),
            module
                .get("ip_access")
                .filter(|rule| !Access::of(Some(rule), &self.scope, None).is_unrestricted()),
            module.get("captcha_protected").filter(|option| option.flag() != Some(false)),
            module.get("redirect_url"),
            module
                .get("allow_modules")
                .filter(|allowed| !allowed.texts().iter().any(|name| ["all", "mod_register"].contains(name))),
        ];
        let has_own_accounts = self.login_methods().iter().all(|method| *method == "password");
        let restriction = restrictions.iter().flatten().next();
        out.set("registration.enabled", access.is_open && has_own_accounts && restriction.is_none());
        match restriction {
            _ if !access.is_open && access.allowed.is_empty() => {}
            Some(option) => out.record_lost(&self.name, Topic::Registration, option),
            None => out.record(&self.name, Topic::Registration, Rule::Open),
        }
        restrictions.into_iter().flatten().for_each(|option| out.note(option, advice::CLOSED_REGISTRATION));
        names.into_iter().flatten().flatten().for_each(|name| out.add("registration.reserved_names", name));
    }

    fn federation(&self, out: &mut Translation) {
        let rule = self.scope.get("s2s_access");
        let mut access = Access::of(rule, &self.scope, None);
        // The rule is matched against domains. Sites share one ACL of blocked users and servers.
        access.denied.retain(|pattern| pattern.kind != "user");
        let server =
            |pattern: &Pattern<'_>| if pattern.kind == "server" { domain(pattern.value) } else { None };
        let denied: Option<Vec<String>> = access.denied.iter().map(server).collect();
        let allowed: Vec<String> =
            if access.is_open { Vec::new() } else { access.allowed.iter().filter_map(server).collect() };

        let is_listening =
            ["federation.listen", "federation.listen_tls"].iter().any(|key| !out.listeners(key).is_empty());
        // Old versions have this option, with exceptions for single domains.
        let policy = self.scope.get("s2s_default_policy").filter(|policy| policy.as_text() != Some("allow"));
        policy.into_iter().for_each(|policy| out.note(policy, advice::CLOSED_FEDERATION));
        out.set(
            "federation.enabled",
            is_listening && policy.is_none() && denied.is_some() && (access.is_open || !allowed.is_empty()),
        );

        self.dialback(is_listening, out);
        let is_partial = denied.is_none() || !access.is_open && allowed.len() < access.allowed.len();
        let partial_rule = if is_partial { rule } else { None };
        if let Some(rule) = partial_rule {
            let advice = if denied.is_none() || allowed.is_empty() {
                advice::CLOSED_FEDERATION
            } else {
                "Only its `server` entries are in federation.allow. Add the domains that the others match."
            };
            out.note(rule, advice);
        }

        match policy.or(partial_rule) {
            _ if !is_listening || !access.is_open && access.allowed.is_empty() => {}
            Some(option) => out.record_lost(&self.name, Topic::Federation, option),
            None => {
                let rule = Rule::federation(&allowed, denied.as_deref().unwrap_or_default());
                out.record(&self.name, Topic::Federation, rule);
            }
        }
        out.restrict_federation(allowed, denied.unwrap_or_default());
    }

    fn dialback(&self, is_listening: bool, out: &mut Translation) {
        let Some(module) = self.module("mod_s2s_dialback") else {
            if is_listening {
                out.note_on("federation.dialback", "It is off, since mod_s2s_dialback is not listed. Remove the key if ejabberd is older than 17.03.");
            }
            return out.set("federation.dialback", false);
        };
        let tls = self.scope.get("s2s_use_starttls");
        if let Some(option) =
            tls.filter(|tls| !matches!(tls.as_text(), Some("required" | "required_trusted")))
        {
            out.note(option, advice::about(&option.name));
        }
        let rule =
            module.get("access").filter(|rule| !Access::of(Some(rule), &self.scope, None).is_unrestricted());
        out.set_dialback(rule.or(tls.filter(|tls| tls.as_text() == Some("required_trusted"))));
    }

    fn rooms(&self, out: &mut Translation) {
        let Some(module) = self.service("mod_muc", "rooms", "rooms.service", out) else { return };

        // ejabberd always behaves like this, and has no options for it.
        out.set("compatibility.unlocked_rooms", true);
        out.set("compatibility.plain_joins", true);
        out.set("compatibility.api_room_defaults", true);
        // Apps with fixed room names recreate a destroyed room by joining it.
        out.set("rooms.tombstone_days", 0);

        out.set_creators("rooms.creators", self.access(&module, "access_create").is_unrestricted());
        for name in ["access", "access_persistent", "access_mam"] {
            if let Some(rule) = module.get(name)
                && !self.access(&module, name).is_unrestricted()
            {
                out.note(rule, advice::about(name));
                out.record_lost(&self.name, Topic::RoomAccess, rule);
            }
        }
        if !Access::of(module.get("access"), &self.scope, None).is_open {
            out.set("rooms.remote_domains", 0);
        }

        module.parse::<i64>("history_size").into_iter().for_each(|count| out.set("rooms.history", count));
        self.room_defaults(module.get("default_room_options"), out);
    }

    fn room_defaults(&self, section: Option<&Node>, out: &mut Translation) {
        let options: Vec<&Node> =
            section.into_iter().flat_map(|section| section.settle().entries()).collect();
        let values: Vec<String> = options.iter().map(|option| option.texts().join(",")).collect();
        let pairs: Vec<(&str, &str)> = options
            .iter()
            .zip(&values)
            .map(|(option, value)| (option.name.as_str(), value.as_str()))
            .collect();
        let defaults = room_options::ejabberd_defaults(&pairs);

        for (key, value) in defaults.settings {
            out.set(key, value);
        }
        for problem in defaults.problems {
            let Some(option) = options.iter().find(|option| option.name == problem.option) else { continue };
            let mut advice = format!("New rooms do not get it: {problem}.");
            if problem.kind != ProblemKind::NoSiteDefault {
                // Back ends tend to repeat the site's defaults in each request.
                out.add("compatibility.ignored_room_options", problem.option.as_str());
                advice +=
                    " It is in compatibility.ignored_room_options, so the API accepts it without effect.";
            }
            if problem.is_restriction() {
                out.record_lost(&self.name, Topic::RoomOptions, option);
                advice.insert_str(0, "LOOSER. ");
            }
            out.note(option, &advice);
        }
    }

    fn upload(&self, out: &mut Translation) {
        let Some(module) = self.service("mod_http_upload", "upload", "upload.enabled", out) else { return };
        out.record(&self.name, Topic::UploadAccess, Rule::Open);
        if let Some(rule) = module.get("access")
            && !self.access(&module, "access").is_unrestricted()
        {
            out.note(rule, advice::about("access"));
            out.record_lost(&self.name, Topic::UploadAccess, rule);
        }

        let mut external = ["external_secret", "service_url"].into_iter().filter_map(|name| module.get(name));
        match external.find(|option| !matches!(option.as_text(), Some("" | "undefined"))) {
            Some(option) => replace_external_uploads(&module, option, out),
            None => self.upload_addresses(&module, out),
        }

        let size = module.get("max_size").map_or(Some(DEFAULT_FILE_BYTES), limit);
        out.record(&self.name, Topic::FileSize, size.map_or(Rule::Unknown, Rule::limit));
        if let Some(bytes) = size {
            out.set("upload.max_file_bytes", if bytes == 0 { 1_000_000_000_000 } else { integer(bytes) });
        }
        self.upload_quota(out);
    }

    /// Althing has one address for uploads and downloads. It keeps `put_url`, because only that is known to lead to the XMPP server.
    fn upload_addresses(&self, module: &Scope<'a>, out: &mut Translation) {
        let put = module.get("put_url");
        let url = self.with_host(put.and_then(Node::text).unwrap_or("https://@HOST@:5443/upload"));
        out.set_upload_url(&url, put.unwrap_or(module.0[0]));
        if let Some(get) = module.get("get_url")
            && get.text().is_some_and(|text| self.with_host(text) != url)
        {
            out.note(get, advice::DOWNLOAD_URL);
        }

        let folder = self.with_host(module.text("docroot").unwrap_or("@HOME@/upload"));
        out.upload_folders.insert(folder.replace("@HOME@", HOME));
    }

    fn upload_quota(&self, out: &mut Translation) {
        let module = self.module("mod_http_upload_quota");
        let days = module.as_ref().and_then(|module| module.get("max_days")).map_or(Some(0), limit);
        out.record(&self.name, Topic::FileRetention, days.map_or(Rule::Unknown, Rule::days));
        out.set("upload.expiry_days", integer(days.unwrap_or(0)));

        let Some(module) = module else { return out.record(&self.name, Topic::UploadQuota, Rule::Open) };
        let quota = |option, default| Amounts::of(module.get(option), default, &self.scope, &self.name);
        let soft = quota("access_soft_quota", "soft_upload_quota");
        let hard = quota("access_hard_quota", "hard_upload_quota");
        // If only one of them is set, ejabberd uses it for both.
        let mebibytes = if hard.lowest().is_some() { hard } else { soft };
        let bytes = |mebibytes: u64| mebibytes.saturating_mul(1 << 20);
        out.record(&self.name, Topic::UploadQuota, Rule::limit(mebibytes.lowest().map_or(0, bytes)));
        if let Some(common) = mebibytes.common {
            out.set("upload.max_bytes_per_user", integer(bytes(common)));
            let advice = "At this quota, Althing refuses new files, whereas ejabberd deleted the oldest.";
            out.note_on("upload.max_bytes_per_user", advice);
        }
        if !mebibytes.exceptions.is_empty() {
            out.note_on(
                "upload.max_bytes_per_user",
                "All users have the same quota, without the old exceptions.",
            );
        }
    }

    /// With a secret, the services are those of a separate TURN server. Without one, they are ejabberd's own.
    fn calls(&self, out: &mut Translation) {
        let Some(module) = self.module("mod_stun_disco") else { return };
        let Some((secret, services)) = module.text("secret").zip(module.get("services")) else {
            return out.note(module.0[0], advice::CALLS);
        };
        for service in services.items() {
            let fields = Scope(vec![service.settle()]);
            let kind = fields.text("type").unwrap_or("stun");
            let (port, transport) = if kind.ends_with('s') { (5349, "tcp") } else { (3478, "udp") };
            let host = self.with_host(fields.text("host").unwrap_or("@HOST@"));
            let port = fields.parse("port").unwrap_or(port);
            let transport = fields.text("transport").unwrap_or(transport);
            out.add_call_service(kind, &host, port, transport, secret);
        }
    }
}
