//! PURE: adds the value to each configuration key that a text names.

use serde_json::Value;

use althing_base::config::Config;

/// The numbers in a node's configuration. Other values may be secret.
pub(super) struct Limits(Value);

impl Limits {
    pub(super) fn of(config: &Config) -> Self {
        Limits(serde_json::to_value(config).unwrap_or_default())
    }

    /// Turns `raise limits.resume_s.` into `raise limits.resume_s (now 300).` A reload may have changed the value since the event.
    pub(super) fn annotate(&self, text: &str) -> String {
        let words: Vec<String> = text.split(' ').map(|word| self.annotate_word(word)).collect();
        words.join(" ")
    }

    fn annotate_word(&self, word: &str) -> String {
        let key = word.trim_matches(['(', ')', ',', ';', ':', '.']);
        match self.value_of(key) {
            Some(value) if word.contains(')') => word.replacen(key, &format!("{key}, now {value}"), 1),
            Some(value) => word.replacen(key, &format!("{key} (now {value})"), 1),
            None => word.to_owned(),
        }
    }

    fn value_of(&self, key: &str) -> Option<u64> {
        let (section, name) = key.split_once('.')?;
        // A domain can have its own upload limits. The error states the one that applied.
        if section == "upload" {
            return None;
        }
        self.0.get(section)?.get(name)?.as_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_numbers_get_a_value() {
        let limits = Limits::of(&Config::default());
        assert_eq!(
            limits.annotate("Too many (offline.messages). See limits.resume_s, node.name or example.org."),
            "Too many (offline.messages, now 1000). See limits.resume_s (now 300), node.name or example.org."
        );
    }
}
