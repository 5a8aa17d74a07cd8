//! PURE: what to do about the options and modules that have no corresponding key.

pub(super) const CODE: &str = "This is Lua code, which is never run. Replace it with plain values in a copy, and repeat the command with --replace.";
pub(super) const INVALID: &str = "The value cannot be used. Set the corresponding key yourself.";
pub(super) const NEEDS_TLS: &str = "Althing requires TLS. Clients that connect without it must turn it on.";
pub(super) const OPEN_LOGIN: &str = "Althing does not apply this, so the users whom it kept from logging in CAN LOG IN. Add them to auth.blocked_accounts.";
pub(super) const STRANGERS: &str = "filters.rules now refuses them. Users of gateways, and private messages from remote rooms, also count as strangers: see docs/developers/filters.md.";
pub(super) const CLOSED_DIALBACK: &str =
    "Dialback is off, so all remote servers need valid certificates. See federation.dialback.";
pub(super) const VERIFIED_SERVERS: &str = "The old server accepted remote servers without a valid certificate. Althing refuses them unless this key lists them; `althing servers` names each one.";
pub(super) const INSECURE_DOMAINS: &str =
    "The list applies to all your domains, and also covers the subdomains of its entries.";
pub(super) const LOST_EXCEPTIONS: &str =
    "These servers now need valid certificates. See federation.insecure_domains.";
pub(super) const CLOSED_PROXY: &str =
    "Althing cannot restrict the proxy to some users, so it is off. See proxy65.enabled.";
pub(super) const ERLANG_TERMS: &str = "convert this format first, with `ejabberdctl convert_to_yaml`";
pub(super) const CLOSED_REGISTRATION: &str = "Althing cannot apply this restriction, so registration is off. Use `althing invite`, or set registration.enabled.";
pub(super) const CLOSED_FEDERATION: &str = "Althing cannot apply this restriction, so federation is off. Set federation.allow or federation.block, and federation.enabled.";
pub(super) const EXTERNAL_ACCOUNTS: &str = "Configure this account source in [sources]: see docs/operators/directories.md. Until then, only imported passwords work, even those that the old server ignored.";
pub(super) const WEB_PATH: &str = "Have a reverse proxy forward this path to /http-bind (BOSH) or /xmpp-websocket, or change it in the clients.";
pub(super) const DOWNLOAD_URL: &str = "New files are uploaded and downloaded at upload.url, which comes from put_url. For old links, keep serving this address.";
pub(super) const EXTERNAL_UPLOADS: &str = "Althing stores new files itself, and does not use the external upload server. For old links, keep that server running.";
pub(super) const CALLS: &str =
    "Run `althing calls setup`, which configures coturn, or list your TURN server in services.external.";
pub(super) const SHARED_INBOXES: &str = "Both are 100, so that one sender can fill a user's whole offline quota, as on ejabberd. If your users have rosters, remove both keys to keep room for their contacts.";
pub(super) const UNLIMITED_STANZAS: &str = "A client listener had no max_stanza_size. Althing limits the size of stanzas: raise this key if your apps send files inside messages.";
const UNKNOWN: &str = "Althing has no such option or module. If you rely on it, search `althing reference config`, or see docs/operators/plugins.md.";

/// The advice for names that contain one of these words. The first row that matches applies.
const BY_WORD: &[(&str, &str)] = &[
    ("ldap extauth pam_ jwt auth_opts", EXTERNAL_ACCOUNTS),
    (
        "sql db_type default_db default_ram_db storage data_path redis docroot",
        "Althing has its own store. Copy the data with `althing import`.",
    ),
    ("stun turn external_services extdisco", CALLS),
    (
        "proxy_protocol net_proxy",
        "List your load balancers in listen.proxy_protocol. Until then, their connections fail.",
    ),
    (
        "cipher dhfile dhparam protocol curve tls_compression sasl_mech auth_password_format auth_scram starttls require_encryption",
        "Althing requires TLS with modern ciphers, and stores SCRAM hashes. See tls.min_version and auth.mechanisms.",
    ),
    ("acme", "To order certificates automatically, see docs/operators/certificates.md."),
    ("cafile ca_file", "Set federation.ca if you need CAs in addition to the system's."),
    (
        "mod_muc_log muc_log_http http_muc_log",
        "Althing has no public room logs. Occupants read the archive with their clients.",
    ),
    ("muc_log log_all_rooms assume_mam_usage", "See [archive] and rooms.default_archived."),
    ("access_admin admins_as", "The accounts in xmpp.admins can administer all rooms."),
    (
        "force_node_config omemo_all_access",
        "Althing does not override the options of PEP nodes. Apps must ask for open OMEMO keys, and for privacy on their own nodes.",
    ),
    (
        "versioning send_pings resend_on_timeout show_os plugin_paths plugin_server use_libevent",
        "Nothing to do: Althing needs no such setting.",
    ),
    (
        "log loglevel pidfile daemonize",
        "Althing runs in the foreground and logs to standard error; see [log].",
    ),
    ("web_admin admin_web", "Use the web console: `althing console`."),
    (
        "mod_http_api api_permissions",
        "Althing has a compatible API at listen.api. Point your back end there, with an API key: see docs/developers/api-ejabberd.md.",
    ),
    (
        "api oauth xmlrpc rest commands",
        "Scripts use API keys, with Althing's own HTTP API (docs/reference/api.md) or the one that is compatible with ejabberd's (docs/developers/api-ejabberd.md).",
    ),
    ("captcha", "Althing has no CAPTCHA. Invitations and the limits in [registration] protect against bots."),
    ("regist", "See [registration] and [invitations]."),
    (
        "firewall spam antispam filter rtbl",
        "See docs/operators/moderation.md, [filters] and moderation.block_lists.",
    ),
    ("delegation", "Althing has no namespace delegation."),
    ("privilege", "Grant the component `privileges` in components.external."),
    ("welcome motd", "See the bundled plug-ins in docs/operators/plugins.md, and `althing announce`."),
    ("groups", "Create shared roster groups with `althing group`."),
    ("conversejs", "Set web.chat = true for the built-in web chat, or see docs/operators/websites.md."),
    ("http_files http_fileserver", "Serve your own files with web.sites: docs/operators/websites.md."),
    ("prometheus statistics openmetrics measure", "Prometheus metrics are served at listen.http."),
    ("mqtt sip matrix irc", "Althing speaks only XMPP. Run a separate server or gateway for this protocol."),
    (
        "access",
        "Althing has no access rules. Check whether this one protects something, and see [filters] and docs/operators/access.md.",
    ),
    (
        "shaper limit max_ quota timeout interval backlog cache queue hibernat",
        "Althing's own limits apply. Compare them with yours in docs/operators/accounts.md#rate-limit.",
    ),
    ("headers cors cross_domain consider_", "See web.allowed_origins and web.trusted_proxies."),
];

pub(super) fn about(name: &str) -> &'static str {
    // A word has to begin a part of the name, and a short one has to fill it: `rest` is not in `restrict`.
    let has = |word: &str| {
        name.match_indices(word).any(|(at, _)| {
            let is_boundary =
                |letter: Option<char>| letter.is_none_or(|letter| !letter.is_ascii_alphabetic());
            is_boundary(name[..at].chars().next_back())
                && (word.len() > 4
                    || word.ends_with('_')
                    || is_boundary(name[at + word.len()..].chars().next()))
        })
    };
    BY_WORD.iter().find(|(words, _)| words.split(' ').any(has)).map_or(UNKNOWN, |(_, advice)| advice)
}
