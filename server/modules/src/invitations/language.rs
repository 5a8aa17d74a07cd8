//! PURE. Chooses the language of a page, and fills the placeholders of its texts.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use maud::{Html, ToHtml as _};
use serde_json::Value;

use super::texts::Text;
use crate::CATALOGUES;

/// The parsed catalogues by language tag. The tests reject a malformed one.
static TRANSLATIONS: LazyLock<BTreeMap<&str, Value>> = LazyLock::new(|| {
    CATALOGUES.iter().map(|(tag, json)| (*tag, serde_json::from_str(json).unwrap_or_default())).collect()
});

/// A language in which the pages exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Language(&'static str);

impl Language {
    /// The language of the source texts.
    pub const ENGLISH: Language = Language("en");

    fn all() -> impl Iterator<Item = Language> {
        CATALOGUES.iter().map(|&(tag, _)| Language(tag)).chain([Language::ENGLISH])
    }

    /// The language tag (RFC 5646).
    pub fn tag(self) -> &'static str {
        self.0
    }

    /// The translation of a text, or else the text itself.
    pub fn translate(self, english: &str) -> &str {
        TRANSLATIONS.get(self.0).and_then(|texts| texts.get(english)?.as_str()).unwrap_or(english)
    }

    /// The language with the highest weight in the lines of the header `Accept-Language` (RFC 9110 §12.5.4), or else English.
    /// Of equal ones the first wins. Regions and malformed entries are ignored.
    pub fn preferred<'a>(lines: impl Iterator<Item = &'a str>) -> Self {
        let mut best = Language::ENGLISH;
        let mut best_weight = 0.0;
        for (language, weight) in lines.flat_map(|line| line.split(',')).filter_map(parse_entry) {
            if weight > best_weight {
                (best, best_weight) = (language, weight);
            }
        }
        best
    }

    /// A text in which each `{name}` is replaced by its value. Placeholders within values stay as they are.
    pub(super) fn fill(self, text: Text, values: &[(&str, Html)]) -> Html {
        self.fill_english(text.english(), values)
    }

    /// As `fill`, for the English text of another page.
    pub fn fill_english(self, english: &str, values: &[(&str, Html)]) -> Html {
        let mut filled = String::new();
        let mut rest = self.translate(english);
        while let Some((before, after)) = rest.split_once('{')
            && let Some((name, after)) = after.split_once('}')
        {
            filled.push_str(&before.to_html().into_string());
            let value = values.iter().find(|(known, _)| *known == name);
            debug_assert!(value.is_some(), "{english:?} needs {name}");
            filled.extend(value.map(|(_, value)| value.clone().into_string()));
            rest = after;
        }
        filled.push_str(&rest.to_html().into_string());
        Html::from_already_escaped(filled)
    }
}

/// Reads an entry such as `de-CH;q=0.8`. `None` if the pages do not have its language.
fn parse_entry(entry: &str) -> Option<(Language, f32)> {
    let (range, weight) = entry.split_once(';').unwrap_or((entry, "q=1"));
    let weight = weight.trim().strip_prefix(['q', 'Q'])?.strip_prefix('=')?.parse::<f32>().ok()?;
    let language = match range.trim().split('-').next()? {
        "*" => Language::ENGLISH,
        tag => Language::all().find(|language| language.tag().eq_ignore_ascii_case(tag))?,
    };
    (0.0..=1.0).contains(&weight).then_some((language, weight))
}

#[cfg(test)]
mod tests {
    use maud::html;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_language_with_the_highest_weight_is_chosen() {
        for (header, tag) in [
            ("", "en"),
            ("de-CH,de;q=0.9,en;q=0.8", "de"),
            ("ja, ES-419 ; Q=0.5, en;q=0.4", "es"),
            ("en;q=0.2,fr;q=0.7,de;q=0.7", "fr"),
            ("de;q=0", "en"),
            ("*,fr;q=0.5", "en"),
            ("den,de;q=NaN,es;q=2,es;x,fr;q=0.001", "fr"),
        ] {
            assert_eq!(Language::preferred([header].into_iter()).tag(), tag, "{header}");
        }
    }

    #[test]
    fn a_value_stays_text() {
        let filled = Language::ENGLISH.fill(Text::InvitedBy, &[("name", html! { "<{name}>" })]);
        assert_eq!(filled.into_string(), "&lt;{name}&gt; invites you to chat");
    }

    #[test]
    fn each_language_has_its_own_twelve_months() {
        for language in Language::all() {
            let months = Text::Months.translation(language);
            assert_eq!(months.split(' ').count(), 12, "{language:?}");
            assert_eq!(months.starts_with("January February"), language == Language::ENGLISH);
        }
    }

    proptest! {
        #[test]
        fn no_later_entry_beats_a_first_one_with_full_weight(rest in "(de|en|q=|[-;,.* 019]|.)*") {
            let header = format!("fr,{rest}");
            prop_assert_eq!(Language::preferred([header.as_str()].into_iter()), Language("fr"));
        }
    }
}
