//! PURE. `log.filter`: levels, and other levels for some modules.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// The prefixes of the targets of all log lines of this program.
const TARGETS: &[&str] = &["actix_", "althing", "mio", "openraft", "rustls", "sled"];

/// The crate whose paths a filter can use for all crates of a node.
const FACADE: &str = "althing_server";

/// Paths below [`FACADE`], and the targets of their log lines.
const ALIASES: &[(&str, &str)] = &[
    ("::config", "althing_base::config"),
    ("::metrics", "althing_base::metrics"),
    ("::runtime", "althing_base::runtime"),
    ("::rules", "althing_base::rules"),
    ("::core", "althing_engine::core"),
    ("::core::stream_records", "althing_engine::session::stream_management::stream_records"),
    ("::routing", "althing_engine::routing"),
    ("::session", "althing_engine::session"),
    ("::auth", "althing_engine::auth"),
    ("::modules", "althing_modules"),
    ("::net", "althing_net"),
    ("::net::login", "althing_engine::session::bind"),
    ("::net::resume", "althing_engine::session::resume"),
    ("::net::tls", "althing_base::tls"),
    ("::node", "althing_node"),
];

/// The directives of `filter`, without the spaces around them, which the library would take for a part of a name. Those for
/// `althing_server` are also given for the crates behind it.
///
/// # Errors
/// A directive would filter nothing, or cannot be read.
pub fn directives(filter: &str) -> Result<String, String> {
    let directives: Vec<&str> = filter.split(',').map(str::trim).collect();
    if let Some(word) = directives.iter().find(|directive| !has_effect(directive)) {
        return Err(format!("\"{word}\" is neither a level nor module=level"));
    }
    // Of two directives for one target the later counts, so the more general ones come first.
    let mut general_first = directives.clone();
    general_first.sort_by_key(|directive| target_length(directive));
    let mut all: Vec<String> = general_first.into_iter().flat_map(translate).collect();
    all.extend(directives.into_iter().map(str::to_owned));
    let directives = all.join(",");
    EnvFilter::try_new(&directives).map_err(|error| error.to_string())?;
    Ok(directives)
}

fn target_length(directive: &str) -> usize {
    directive.find(['=', '[']).unwrap_or(directive.len())
}

/// The directives that mean the same as one for a path of [`FACADE`].
fn translate(directive: &str) -> Vec<String> {
    let (target, level) = directive.split_at(target_length(directive));
    let Some(path) = target.strip_prefix(FACADE) else { return Vec::new() };
    let translated = |(alias, target): &(&str, &str)| {
        let rest = if alias.starts_with(path) { "" } else { path.strip_prefix(alias)? };
        Some(format!("{target}{rest}{level}"))
    };
    ALIASES.iter().filter_map(translated).collect()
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
