//! The rules of the configuration in the form in which they are applied, and their conditions.

use std::collections::HashSet;

use regex::{Regex, RegexSet, RegexSetBuilder};
use regex_syntax::hir::{Capture, Hir, HirKind};
use unicode_normalization::UnicodeNormalization;
use unicode_properties::{GeneralCategory, UnicodeGeneralCategory};

use althing_base::config::{AddressPattern, Config, FilterAction, FilterKind, FilterRelation, FilterRule};
use althing_proto::jid::Jid;

use super::hook::{Hook, LoadError};
use super::message::Receiver;

/// The memory for the expressions of all rules, and for the states that a thread keeps of the search for them, in bytes.
const MAX_SET_BYTES: usize = 64 << 20;
const MAX_STATE_BYTES: usize = 16 << 20;

/// Why the rules cannot be used.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "each has the name of the rule, and the cause")]
pub enum RuleError {
    #[error("filters.rules: \"{0}\": text is not a valid regular expression")]
    Text(String, #[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("filters.rules: \"{0}\" cannot call its URL")]
    Hook(String, #[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("filters.rules: the combined patterns of all rules are too large")]
    TooLarge(#[source] regex::Error),
}

/// All rules, in their order.
pub struct Rules {
    rules: Vec<Rule>,
    /// For each rule with a `text`, an expression that matches at least the same. So one pass over a text finds the few rules
    /// that may match.
    candidates: RegexSet,
    /// The number of the rule for each expression in `candidates`.
    numbers: Vec<usize>,
}

pub(super) struct Rule {
    pub(super) name: String,
    from: Option<Addresses>,
    to: Option<Addresses>,
    kinds: Option<Vec<FilterKind>>,
    pub(super) relation: Option<FilterRelation>,
    text: Option<Regex>,
    pub(super) action: Action,
    pub(super) reason: Option<String>,
}

pub(super) enum Action {
    Pass,
    Refuse,
    Drop,
    Report,
    Ask(Box<Hook>),
}

impl Rules {
    /// Compiles the rules of a valid configuration, and reads their files.
    ///
    /// # Errors
    /// The first rule that cannot be used.
    pub fn load(config: &Config) -> Result<Self, RuleError> {
        let mut rules = Vec::new();
        let mut wider = Vec::new();
        let mut numbers = Vec::new();
        for (number, rule) in config.filters.rules.iter().enumerate() {
            rules.push(Rule::load(rule)?);
            if let Some(text) = &rule.text {
                let parsed = regex_syntax::parse(text)
                    .map_err(|error| RuleError::Text(rule.name.clone(), error.into()))?;
                wider.push(without_assertions(&parsed).to_string());
                numbers.push(number);
            }
        }
        let candidates =
            RegexSetBuilder::new(wider).size_limit(MAX_SET_BYTES).dfa_size_limit(MAX_STATE_BYTES).build();
        Ok(Rules { rules, candidates: candidates.map_err(RuleError::TooLarge)?, numbers })
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Rule> {
        self.rules.iter()
    }

    /// The numbers of the rules whose `text` occurs in one of `texts`, as it is or [as it looks](as_it_looks).
    pub(super) fn search(&self, texts: &[String]) -> Vec<usize> {
        let mut found = Vec::new();
        for text in texts {
            for text in std::iter::once(text).chain(&as_it_looks(text)) {
                for number in self.candidates.matches(text).iter().filter_map(|at| self.numbers.get(at)) {
                    let expression = self.rules.get(*number).and_then(|rule| rule.text.as_ref());
                    if !found.contains(number)
                        && expression.is_some_and(|expression| expression.is_match(text))
                    {
                        found.push(*number);
                    }
                }
            }
        }
        found
    }
}

/// The expression without `\b`, `^` and the like. With `\b`, a set would be searched a hundred times slower in text beyond ASCII.
fn without_assertions(expression: &Hir) -> Hir {
    match expression.kind() {
        HirKind::Look(_) => Hir::empty(),
        HirKind::Capture(capture) => without_assertions(&capture.sub),
        HirKind::Repetition(repetition) => {
            // Without a group, `(a+)?` would be printed as `a+?`.
            let sub = Box::new(without_assertions(&repetition.sub));
            Hir::repetition(repetition.with(Hir::capture(Capture { index: 1, name: None, sub })))
        }
        HirKind::Concat(parts) => Hir::concat(parts.iter().map(without_assertions).collect()),
        HirKind::Alternation(parts) => Hir::alternation(parts.iter().map(without_assertions).collect()),
        HirKind::Empty | HirKind::Literal(_) | HirKind::Class(_) => expression.clone(),
    }
}

/// The text without invisible characters, and with plain letters for wide or decorated ones (NFKC). `None` if that is the same.
fn as_it_looks(text: &str) -> Option<String> {
    if text.is_ascii() {
        return None;
    }
    let is_invisible = |c: char| {
        // The grapheme joiner, the variation selectors and the fillers have other categories.
        let is_mark = matches!(c, '\u{34f}' | '\u{17b4}' | '\u{17b5}' | '\u{180b}'..='\u{180f}' | '\u{fe00}'..='\u{fe0f}' | '\u{e0100}'..='\u{e01ef}');
        let is_filler = matches!(c, '\u{115f}' | '\u{1160}' | '\u{3164}' | '\u{ffa0}');
        is_mark || is_filler || !c.is_ascii() && c.general_category() == GeneralCategory::Format
    };
    let plain: String = text.chars().filter(|c| !is_invisible(*c)).nfkc().collect();
    (plain != text).then_some(plain)
}

impl Rule {
    fn load(rule: &FilterRule) -> Result<Self, RuleError> {
        let name = rule.name.clone();
        let text = rule.text.as_deref().map(Regex::new).transpose();
        let failed = |error: LoadError| RuleError::Hook(name.clone(), error.into());
        Ok(Rule {
            from: rule.from.as_deref().map(Addresses::new),
            to: rule.to.as_deref().map(Addresses::new),
            kinds: rule.kinds.clone(),
            relation: rule.relation,
            text: text.map_err(|error| RuleError::Text(name.clone(), error.into()))?,
            action: match rule.action {
                FilterAction::Pass => Action::Pass,
                FilterAction::Refuse => Action::Refuse,
                FilterAction::Drop => Action::Drop,
                FilterAction::Report => Action::Report,
                FilterAction::Ask => Action::Ask(Box::new(Hook::load(rule).map_err(failed)?)),
            },
            reason: rule.reason.clone(),
            name,
        })
    }

    pub(super) fn has_text(&self) -> bool {
        self.text.is_some()
    }

    /// Whether the conditions `from`, `to` and `kinds` hold.
    pub(super) fn matches_envelope(&self, from: &Jid, receiver: &Receiver) -> bool {
        self.kinds.as_ref().is_none_or(|kinds| receiver.kinds.iter().any(|kind| kinds.contains(kind)))
            && self.from.as_ref().is_none_or(|senders| senders.contains(from))
            && self.to.as_ref().is_none_or(|receivers| receivers.contains(&receiver.address))
    }
}

/// The entries of `from` or `to`. A long list costs no more than a short one.
#[derive(Default)]
struct Addresses {
    /// Bare addresses and domains.
    exact: HashSet<String, foldhash::fast::RandomState>,
    parents: HashSet<String, foldhash::fast::RandomState>,
}

impl Addresses {
    fn new(patterns: &[String]) -> Self {
        let mut addresses = Addresses::default();
        for pattern in patterns.iter().filter_map(|text| AddressPattern::parse(text)) {
            match pattern {
                AddressPattern::Address(address) => addresses.exact.insert(address.as_str().to_owned()),
                AddressPattern::Subdomains(parent) => addresses.parents.insert(parent.as_str().to_owned()),
            };
        }
        addresses
    }

    fn contains(&self, jid: &Jid) -> bool {
        let text = jid.as_str();
        let domain = jid.domain().as_str();
        let bare = text.split_once('/').map_or(text, |(bare, _)| bare);
        let mut parents = domain.match_indices('.').filter_map(|(dot, _)| domain.get(dot + 1..));
        self.exact.contains(bare)
            || self.exact.contains(domain)
            || !self.parents.is_empty() && parents.any(|parent| self.parents.contains(parent))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const PIECES: &[&str] = &[
        "a",
        "ä+",
        r"\b",
        r"\B",
        "^",
        "$",
        "|",
        "(a|b )",
        "(?:b+)?",
        "(a{2}){1,2}",
        "[^a]*",
        "(?i)Ä",
        r"(\b)+",
        r"\.",
    ];

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(44), ..ProptestConfig::default() })]

        #[test]
        fn the_first_search_loses_no_match(
            pieces in prop::collection::vec(prop::sample::select(PIECES), 1..6),
            texts in prop::collection::vec("[abä .]{0,6}", 20),
        ) {
            let pattern = pieces.concat();
            let wider = without_assertions(&regex_syntax::parse(&pattern).unwrap()).to_string();
            let exact = Regex::new(&pattern).unwrap();
            let wider = RegexSet::new([wider]).unwrap();
            for text in texts {
                prop_assert!(!exact.is_match(&text) || wider.is_match(&text), "{} in {}", pattern, text);
            }
        }
    }
}
