//! PURE. `log.filter`: levels, and other levels for some modules.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// The prefixes of the targets of all log lines of this program.
const TARGETS: &[&str] = &["actix_", "althing", "mio", "openraft", "rustls", "sled"];

/// Paths below `althing_server`, and the targets of their log lines.
const SERVER_ALIASES: &[(&str, &str)] = &[
    ("::config", "althing_base::config"),
    ("::metrics", "althing_base::metrics"),
    ("::runtime", "althing_base::runtime"),
    ("::rules", "althing_base::rules"),
    ("::core", "althing_engine::core"),
    ("::core::stream_records", "althing_engine::session::stream::records"),
    ("::routing", "althing_engine::routing"),
    ("::session", "althing_engine::session"),
    ("::auth", "althing_engine::auth"),
    ("::auth", "althing_sources"),
    ("::modules", "althing_modules"),
    ("::net", "althing_net"),
    ("::net::login", "althing_engine::session::bind"),
    ("::net::resume", "althing_engine::session::transfer::resume"),
    ("::net::tls", "althing_base::tls"),
    ("::node", "althing_node"),
];

/// The same for `althing_node`.
const NODE_ALIASES: &[(&str, &str)] = &[
    ("", "althing_admin"),
    ("", "althing_services"),
    ("::admin", "althing_admin::control"),
    ("::admin::certificates", "althing_services::acme::report"),
    ("::admin::http", "althing_node::probes"),
    ("::renewal", "althing_services::certificates::renewal"),
];

/// Former modules of `althing_engine`, and where their log lines are now.
const ENGINE_ALIASES: &[(&str, &str)] = &[
    ("::session::actor::attachment", "althing_engine::session::actor::connection"),
    ("::session::actor::handlers", "althing_engine::session::actor::account"),
    ("::session::actor::handlers", "althing_engine::session::actor::start"),
    ("::session::actor::offline_messages", "althing_engine::session::actor::messages"),
    ("::session::actor::order", "althing_engine::session::actor::messages"),
    ("::session::actor::resumption", "althing_engine::session::actor::connection"),
    ("::session::actor::resumption", "althing_engine::session::actor::end"),
    ("::session::actor::sleep", "althing_engine::session::actor::connection"),
    ("::session::handoff", "althing_engine::session::transfer::handoff"),
    ("::session::resume", "althing_engine::session::transfer::resume"),
    ("::session::stream_management", "althing_engine::session::stream"),
    ("::session::stream_management::stream_records", "althing_engine::session::stream::records"),
];

/// The directives of `filter`, without the spaces around them, which the library would take for a part of a name. Those for
/// `althing_server` and `althing_node` also apply to the crates that these re-export.
///
/// # Errors
/// A directive would filter nothing, or cannot be read.
pub fn directives(filter: &str) -> Result<String, String> {
    let directives: Vec<&str> = filter.split(',').map(str::trim).collect();
    if let Some(word) = directives.iter().find(|directive| !has_effect(directive)) {
        return Err(format!("\"{word}\" is neither a level nor module=level"));
    }
    let all = expand(directives.into_iter().map(str::to_owned).collect(), "althing_server", SERVER_ALIASES);
    let all = expand(all, "althing_engine", ENGINE_ALIASES);
    let directives = expand(all, "althing_node", NODE_ALIASES).join(",");
    EnvFilter::try_new(&directives).map_err(|error| error.to_string())?;
    Ok(directives)
}

fn target_length(directive: &str) -> usize {
    directive.find(['=', '[']).unwrap_or(directive.len())
}

/// Adds the directives that mean the same as those for paths below `facade`.
fn expand(directives: Vec<String>, facade: &str, aliases: &[(&str, &str)]) -> Vec<String> {
    // Of two directives for one target the later counts, so the more general ones come first.
    let mut general_first = Vec::from_iter(&directives);
    general_first.sort_by_key(|directive| target_length(directive));
    let mut all = Vec::new();
    for directive in general_first {
        let (target, level) = directive.split_at(target_length(directive));
        let Some(path) = target.strip_prefix(facade) else { continue };
        let mut targets = vec![target.to_owned()];
        for (alias, target) in aliases {
            let rest = if alias.starts_with(path) { Some("") } else { path.strip_prefix(alias) };
            // A needlessly specific directive would override the operator's own.
            if let Some(rest) =
                rest.filter(|_| !targets.iter().any(|known| target.starts_with(known.as_str())))
            {
                targets.push(format!("{target}{rest}"));
            }
        }
        all.extend(targets.iter().skip(1).map(|target| format!("{target}{level}")));
    }
    all.extend(directives);
    all
}

/// A single word that is no level is taken for a module, of which all is logged: there must be such a module.
fn has_effect(directive: &str) -> bool {
    let word = directive.strip_suffix('=').unwrap_or(directive);
    let is_word = !word.contains(['=', '[']);
    !is_word
        || word.parse::<LevelFilter>().is_ok()
        || TARGETS.iter().any(|target| target.starts_with(word) || word.starts_with(target))
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::filter::Targets;

    use super::*;

    #[test]
    fn levels_and_modules_are_taken() {
        for filter in [
            "",
            "info",
            "WARN",
            "off",
            "3",
            "info,actix_server=warn",
            "info,althing_engine::routing=debug,",
            "althing_net",
            "info,openraft",
            "warn,[session]=trace",
            "info,althing_engine[session{jid=alice@localhost}]=trace",
        ] {
            assert_eq!(directives(filter).as_deref(), Ok(filter));
        }
        assert_eq!(directives(" info, althing_net=debug ").unwrap(), "info,althing_net=debug");
    }

    #[test]
    fn paths_of_the_facade_select_the_crates_behind_it() {
        let is_logged = |filter: &str, target: &str| {
            let targets: Targets = directives(filter).unwrap().parse().unwrap();
            targets.would_enable(target, &tracing::Level::DEBUG)
        };
        assert!(is_logged("info,althing_server=debug", "althing_engine::routing::router"));
        assert!(!is_logged("info,althing_server=debug", "althing_cluster::raft"));
        let upload = "info,althing_server::modules::upload=debug";
        assert!(is_logged(upload, "althing_modules::upload::repair"));
        assert!(!is_logged(upload, "althing_modules::rooms"));
        let all_but_net = "althing_server::net=warn,althing_server=debug";
        assert!(is_logged(all_but_net, "althing_node::admin"));
        assert!(!is_logged(all_but_net, "althing_net::web"));
        assert!(is_logged(all_but_net, "althing_services::webhooks"));
        assert!(is_logged("althing_node=debug", "althing_admin::operations::users"));
        assert!(is_logged("althing_server::node::acme=debug", "althing_services::acme::order"));
        assert!(is_logged("althing_node::admin::socket=debug", "althing_admin::control::socket"));
        let moved = "althing_engine::session::transfer::resume";
        assert!(is_logged("info,althing_engine::session::resume=debug", moved));
        assert!(is_logged("info,althing_server::session::resume=debug", moved));
        assert!(!is_logged("info,althing_engine::session::handoff=debug", moved));
        assert!(!is_logged("althing_node::acme=debug", "althing_services::webhooks"));
        assert!(!is_logged("althing_node=warn,althing_server=debug", "althing_admin::api"));
        assert!(!is_logged("althing_admin=warn,althing_node=debug", "althing_admin::control"));
    }

    #[test]
    fn a_word_that_would_log_nothing_is_named() {
        for (filter, word) in [
            ("verbose", "verbose"),
            ("info,debg", "debg"),
            ("warning", "warning"),
            ("info,router=", "router="),
        ] {
            assert_eq!(directives(filter), Err(format!("\"{word}\" is neither a level nor module=level")));
        }
        assert!(directives("info,althing_server=loud").is_err());
    }
}
