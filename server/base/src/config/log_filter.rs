//! PURE. `log.filter`: levels, and other levels for some modules.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// The prefixes of the targets of all log lines of this program.
const TARGETS: &[&str] = &["actix_", "althing", "mio", "openraft", "rustls", "sled"];

/// The directives of `filter`, without the spaces around them, which the library would take for a part of a name.
///
/// # Errors
/// A directive would filter nothing, or cannot be read.
pub fn directives(filter: &str) -> Result<String, String> {
    let directives: Vec<&str> = filter.split(',').map(str::trim).collect();
    if let Some(word) = directives.iter().find(|directive| !has_effect(directive)) {
        return Err(format!("\"{word}\" is neither a level nor module=level"));
    }
    let directives = directives.join(",");
    EnvFilter::try_new(&directives).map_err(|error| error.to_string())?;
    Ok(directives)
}

/// A single word that is no level is taken for a module, of which all is logged: there must be such a module.
fn has_effect(directive: &str) -> bool {
    let word = directive.trim_suffix('=');
    let is_word = !word.contains(['=', '[']);
    !is_word
        || word.parse::<LevelFilter>().is_ok()
        || TARGETS.iter().any(|target| target.starts_with(word) || word.starts_with(target))
}

#[cfg(test)]
mod tests {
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
