//! The operator's steps after `althing init`: DNS records, ports and commands.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use serde_json::{Value, json};

use althing_base::config::Config;
use althing_check::Finding;
use althing_moving::configuration::Translation;
use althing_net::servers::targets::is_public;

use super::plan::Plan;
use super::previous::Previous;
use crate::cli::node_user::NodeUser;
use crate::cli::{DEFAULT_CONFIG, calls};

/// Stands in for an address that this machine does not know.
const UNKNOWN_ADDRESS: &str = "(the public IPv4 address of this machine)";
/// The folder into which the uploads of ejabberd's domains are copied if each has its own.
const MERGED_UPLOADS: &str = "/var/tmp/ejabberd-uploads";
/// `compose.yaml` sets this variable to the name of the server's service.
const COMPOSE_SERVICE: &str = "ALTHING_COMPOSE_SERVICE";

/// The instructions for the server with the configuration `config` in `file`, which may have replaced another one.
pub(super) fn text(plan: &Plan, config: &Config, file: &Path, is_replaced: bool, has_calls: bool) -> String {
    let name = &plan.dns_name;
    let (call_ports, call_setup) = match has_calls {
        true => (format!("\n   {}\n", calls::firewall_advice()), String::new()),
        false => {
            let commands = match compose_service() {
                Some(_) => "docker compose --profile calls up -d".to_owned(),
                None => format!("apt install coturn\n     althing calls setup{}", config_option(file)),
            };
            (String::new(), format!("\n\n5. For audio and video calls between networks:\n\n     {commands}"))
        }
    };

    // A recovered server may have neither invitations nor the web chat.
    let start = match config.invitations.enabled {
        true => "Start the server, check it, and invite somebody",
        false => "Start the server, and check it",
    };
    let web_chat = if config.web.chat { format!("at https://{name}/chat/ or ") } else { String::new() };
    let retention = describe_retention(config);

    format!(
        "\n1. {}\n\
         2. Open these TCP ports in the firewall:\n\n{}{call_ports}\n\
         3. {start}:\n\n     {}\n\n   \
         Users can then chat {web_chat}with any XMPP app.{retention}\n\n\
         4. `althing console` prints a web console login link. To open it on another computer, first run this there:\n\n     \
         ssh -L 5285:127.0.0.1:5285 {name}{call_setup}",
        dns_step(name, config),
        columns(&ports(config)),
        commands(config, file, is_replaced).join("\n     "),
    )
}

fn dns_step(name: &str, config: &Config) -> String {
    if is_address(name) {
        return "The domain is an IP address, so it needs no DNS records.\n".to_owned();
    }
    format!(
        "Add these DNS records:\n\n{}\n   These are optional. With them, clients and servers connect faster:\n\n{}",
        columns(&address_records(name, &public_addresses())),
        columns(&service_records(name, config)),
    )
}

fn is_address(domain: &str) -> bool {
    domain.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
}

/// A line that says how long files and messages last.
fn describe_retention(config: &Config) -> String {
    if !config.upload.enabled || !config.archive.enabled {
        return String::new();
    }

    let period = |days: u32| match days {
        0 => "forever".to_owned(),
        1 => "for a day".to_owned(),
        365 => "for a year".to_owned(),
        _ => format!("for {days} days"),
    };
    format!(
        "\n   Files are kept {} (upload.expiry_days), and messages {} (archive.retention_days).",
        period(config.upload_days("")),
        period(config.archive.retention_days),
    )
}

/// The instructions for replacing the previous server, whose DNS records and firewall rules stay.
pub(super) fn after_translation(
    previous: &Previous,
    findings: &[Finding],
    config: &Config,
    file: &Path,
    is_replaced: bool,
) -> String {
    let Translation { server: unit, has_database, upload_folders, .. } = previous.translation();
    let option = config_option(file);
    let (export, source) = match *unit {
        "ejabberd" => {
            ("ejabberdctl dump /var/lib/ejabberd/ejabberd.dump\n     ", "/var/lib/ejabberd/ejabberd.dump")
        }
        _ => ("", "/var/lib/prosody"),
    };
    let folders: Vec<String> = upload_folders.iter().map(|folder| shell_word(Path::new(folder))).collect();
    let (uploads, merge) = match folders.as_slice() {
        [] => (String::new(), String::new()),
        [folder] => (format!(" --uploads {folder}"), String::new()),
        // The import reads one folder, and finds the owners of the files by the names in it.
        _ => {
            let contents: Vec<String> = folders.iter().map(|folder| format!("{folder}/.")).collect();
            let merge =
                format!("mkdir {MERGED_UPLOADS} && cp -a {} {MERGED_UPLOADS}\n     ", contents.join(" "));
            (format!(" --uploads {MERGED_UPLOADS}"), merge)
        }
    };
    let mut imports = vec![format!("{merge}althing import {source}{uploads}{option}")];
    if *has_database {
        imports.push(format!("althing import SQL-DUMP{uploads}{option}    # {unit} also uses SQL; run this first if that has the passwords"));
    }

    let mut commands = commands(config, file, is_replaced);
    // The users have accounts, so nobody needs an invitation.
    commands.retain(|command| !command.contains("althing invite"));

    format!(
        "\n{}\nWhat `althing check` will find, as far as the files show:\n\n{}\n\n\
         1. Stop {unit}, and import its data. For SQL databases and uploaded files, see docs/operators/moving.md.\n\n     \
         {export}systemctl disable --now {unit}\n     {}\n\n\
         2. Start the server, and check it:\n\n     {}\n\n   It uses these TCP ports:\n\n{}",
        previous.notes(),
        findings.iter().map(Finding::lines).collect::<Vec<_>>().join("\n"),
        imports.join("\n     "),
        commands.join("\n     "),
        columns(&ports(config)).trim_end(),
    )
}

/// The DNS records to add, for `--json`.
pub(super) fn records_as_json(plan: &Plan, config: &Config) -> Value {
    if is_address(&plan.dns_name) {
        return json!([]);
    }

    let records =
        [address_records(&plan.dns_name, &public_addresses()), service_records(&plan.dns_name, config)];
    let to_json = |[name, record]: &[String; 2]| {
        let (kind, value) = record.split_once(' ').unwrap_or_default();
        json!({ "name": name, "type": kind, "value": Some(value.trim_start()).filter(|it| *it != UNKNOWN_ADDRESS) })
    };
    records.iter().flatten().map(to_json).collect()
}

/// The TCP ports to open.
pub(super) fn port_numbers(config: &Config) -> BTreeSet<u16> {
    listeners(config).into_iter().flat_map(|(addresses, _)| addresses).map(SocketAddr::port).collect()
}

/// Without these addresses, the records have placeholders.
fn public_addresses() -> Vec<IpAddr> {
    let interfaces = if_addrs::get_if_addrs().unwrap_or_default();
    interfaces.iter().map(if_addrs::Interface::ip).filter(|ip| is_public(*ip)).collect()
}

/// Lines of two columns, indented.
fn columns(rows: &[[String; 2]]) -> String {
    let width = rows.iter().map(|[first, _]| first.len()).max().unwrap_or_default();
    rows.iter().map(|[first, second]| format!("     {first:width$}  {second}\n")).collect()
}

fn address_records(name: &str, addresses: &[IpAddr]) -> Vec<[String; 2]> {
    let first = |is_wanted: fn(&IpAddr) -> bool| addresses.iter().copied().find(is_wanted);
    let v4 = first(IpAddr::is_ipv4).map_or(UNKNOWN_ADDRESS.to_owned(), |ip| ip.to_string());
    let mut records = vec![[format!("{name}."), format!("A      {v4}")]];
    records.extend(first(IpAddr::is_ipv6).map(|ip| [format!("{name}."), format!("AAAA   {ip}")]));
    records.extend(
        ["conference", "pubsub"].map(|service| [format!("{service}.{name}."), format!("CNAME  {name}.")]),
    );
    records
}

/// RFC 6120 §3.2.1 and XEP-0368 §3. Direct TLS has the better priority, since it saves round trips.
fn service_records(name: &str, config: &Config) -> Vec<[String; 2]> {
    let services = [
        ("_xmpps-client", 0, &config.listen.c2s_tls),
        ("_xmpp-client", 5, &config.listen.c2s),
        ("_xmpps-server", 0, &config.federation.listen_tls),
        ("_xmpp-server", 5, &config.federation.listen),
    ];
    let record = |(service, priority, addresses): (&str, u16, &Vec<SocketAddr>)| {
        Some([
            format!("{service}._tcp.{name}."),
            format!("SRV  {priority} 0 {} {name}.", addresses.first()?.port()),
        ])
    };
    let services = services
        .into_iter()
        .filter(|(service, ..)| config.federation.enabled || service.ends_with("-client"));
    services.filter_map(record).collect()
}

/// The public listeners, with their purposes.
fn listeners(config: &Config) -> [(Vec<&SocketAddr>, &'static str); 5] {
    let Config { acme, listen, federation, proxy65, .. } = config;
    [
        (acme.listen.iter().filter(|_| acme.enabled).collect::<Vec<_>>(), "the certificate authority"),
        (listen.web_tls.iter().collect(), "pictures and files, invitations, web clients"),
        (listen.c2s.iter().chain(&listen.c2s_tls).collect(), "clients"),
        (
            federation.listen.iter().chain(&federation.listen_tls).filter(|_| federation.enabled).collect(),
            "other servers",
        ),
        (proxy65.listen.iter().filter(|_| proxy65.enabled).collect(), "large files between clients"),
    ]
}

fn ports(config: &Config) -> Vec<[String; 2]> {
    let row = |(addresses, purpose): (Vec<&SocketAddr>, &str)| {
        let ports: Vec<String> = addresses.iter().map(|address| address.port().to_string()).collect();
        (!ports.is_empty()).then(|| [ports.join(", "), purpose.to_owned()])
    };
    listeners(config).into_iter().filter_map(row).collect()
}

/// The systemd unit reads the default file, and can write to the default data directory only.
fn commands(config: &Config, file: &Path, is_replaced: bool) -> Vec<String> {
    let option = config_option(file);
    let has_unit = file == Path::new(DEFAULT_CONFIG)
        && config.node.data_dir == Config::default().node.data_dir
        && NodeUser::of_service().is_some()
        && sd_notify::booted().unwrap_or(false);
    let start = match (has_unit, is_replaced) {
        (true, false) => "systemctl enable --now althing".to_owned(),
        (true, true) => "systemctl restart althing".to_owned(),
        (false, _) => format!("althing run{option}"),
    };
    let mut commands = Vec::new();
    // It waits for the first orders.
    commands.extend(config.acme.enabled.then(|| format!("althing cert renew{option}")));
    commands.push(format!("althing check{option}"));
    commands.extend(config.invitations.enabled.then(|| format!("althing invite{option}")));
    match compose_service() {
        Some(service) => {
            let inside = commands.iter().map(|command| format!("docker compose exec {service} {command}"));
            std::iter::once("docker compose up -d".to_owned()).chain(inside).collect()
        }
        None => std::iter::once(start).chain(commands).collect(),
    }
}

fn compose_service() -> Option<String> {
    std::env::var(COMPOSE_SERVICE).ok()
}

fn config_option(file: &Path) -> String {
    if file == Path::new(DEFAULT_CONFIG) { String::new() } else { format!(" --config {}", shell_word(file)) }
}

pub(super) fn shell_word(path: &Path) -> String {
    let text = path.to_string_lossy();
    match text.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c)) {
        true => text.into_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_have_the_first_address_of_each_kind() {
        let addresses = ["2001:db8::1", "192.0.2.1", "192.0.2.2"].map(|text| text.parse().unwrap());
        let records = address_records("example.org", &addresses);
        assert_eq!([&records[0][1], &records[1][1]], ["A      192.0.2.1", "AAAA   2001:db8::1"]);
        assert!(!columns(&address_records("example.org", &[])).contains("AAAA"));
    }
}
