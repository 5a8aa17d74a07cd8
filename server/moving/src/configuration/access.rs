//! PURE: summarizes ejabberd's access rules and ACLs.

use std::collections::HashSet;

use althing_proto::jid::BareJid;

use super::translation::domain;
use super::tree::{Node, Scope};

/// Maximum number of patterns in a rule. A rule can name a long ACL many times.
const MAX_PATTERNS: usize = 100_000;
/// Maximum length of a pattern: that of a part of an address (RFC 7622 §3.1).
const MAX_PATTERN_BYTES: usize = 1_023;

/// An entry of an ACL, such as `user: alice@example.org`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Pattern<'a> {
    pub(super) kind: &'a str,
    pub(super) value: &'a str,
    /// The domain in the old form `user: {alice: example.org}`.
    pub(super) host: Option<&'a str>,
}

/// A condition that has no summary.
const OTHER: Pattern<'static> = Pattern { kind: "", value: "", host: None };
const ALL: Pattern<'static> = Pattern { kind: "all", ..OTHER };

/// The effect of a rule.
#[derive(Debug, Default)]
pub(super) struct Access<'a> {
    /// Whether it allows everybody who is not denied.
    pub(super) is_open: bool,
    pub(super) allowed: Vec<Pattern<'a>>,
    pub(super) denied: Vec<Pattern<'a>>,
}

impl<'a> Access<'a> {
    /// Evaluates the value of an option such as `access`; without it, everybody is allowed. If the subjects are the users of `host`, a
    /// condition that all of them meet counts as `all`.
    pub(super) fn of(option: Option<&'a Node>, scope: &Scope<'a>, host: Option<&str>) -> Self {
        let Some(option) = option else { return Access { is_open: true, ..Access::default() } };
        match option.settle().as_text() {
            Some(name) if !matches!(name, "all" | "allow") => Access::named(name, scope, host),
            _ => Access::of_rule(option, scope, host),
        }
    }

    /// An undefined rule denies everybody.
    pub(super) fn named(name: &str, scope: &Scope<'a>, host: Option<&str>) -> Self {
        rule(name, scope).map(|rule| Access::of_rule(rule, scope, host)).unwrap_or_default()
    }

    fn of_rule(rule: &'a Node, scope: &Scope<'a>, host: Option<&str>) -> Self {
        let mut access = Access::default();
        let mut seen = HashSet::new();
        let mut count = 0;
        for step in steps(rule) {
            let name = if std::ptr::eq(step, rule) { "" } else { step.name.as_str() };
            let (verdict, patterns) = match (name, step.as_text()) {
                (verdict @ ("allow" | "deny"), _) => (verdict, condition(step, scope)),
                ("", verdict) => (verdict.unwrap_or_default(), vec![ALL]),
                // Before 16.06, a step was `acl: verdict`.
                (name, verdict) => (verdict.unwrap_or_default(), acl(name, scope)),
            };
            let is_allowed = matches!(verdict, "allow" | "all");
            if patterns.iter().any(|pattern| pattern.matches_all(host)) {
                access.is_open = is_allowed;
                break;
            }

            count += patterns.len();
            if count > MAX_PATTERNS {
                access.denied.push(OTHER);
                break;
            }

            // An earlier denial wins, and a repetition adds nothing.
            let is_new =
                |new: &Pattern<'a>| !seen.contains(&(false, *new)) && seen.insert((is_allowed, *new));
            let list = if is_allowed { &mut access.allowed } else { &mut access.denied };
            list.extend(patterns.into_iter().filter(is_new));
        }
        access
    }

    pub(super) fn is_unrestricted(&self) -> bool {
        self.is_open && self.denied.is_empty()
    }
}

/// The numbers of a rule such as `{5000: admin, 100: all}`. `None` stands for no limit.
#[derive(Debug, Default)]
pub(super) struct Amounts {
    /// The number for users whom no condition singles out.
    pub(super) common: Option<u64>,
    /// The numbers for the others.
    pub(super) exceptions: Vec<Option<u64>>,
}

impl Amounts {
    /// Evaluates `option`, which is a shaper rule or its name, for the users of `host`. Without it, the rule is `default`.
    pub(super) fn of<'a>(option: Option<&'a Node>, default: &str, scope: &Scope<'a>, host: &str) -> Self {
        let named = |name: &str| {
            // Before 16.06, they were among the access rules.
            let sections = [scope.all("shaper_rules"), scope.all("access")].concat();
            sections.iter().find_map(|rules| rules.get(name))
        };
        let rule = match option {
            Some(option) => option.settle().as_text().and_then(named).or(Some(option)),
            None => named(default),
        };

        let mut amounts = Amounts::default();
        for step in rule.into_iter().flat_map(|rule| steps(rule.settle())) {
            let name =
                if rule.is_some_and(|rule| std::ptr::eq(step, rule)) { "" } else { step.name.as_str() };
            let (amount, patterns) = match name {
                "" => (step.as_text().unwrap_or_default(), vec![ALL]),
                _ if name == "infinity" || name.parse::<u64>().is_ok() => (name, condition(step, scope)),
                _ => (step.as_text().unwrap_or_default(), acl(name, scope)),
            };

            if patterns.iter().any(|pattern| pattern.matches_all(Some(host))) {
                amounts.common = amount.parse().ok();
                break;
            }
            if patterns.iter().any(|pattern| pattern.may_match_on(host)) {
                amounts.exceptions.push(amount.parse().ok());
            }
        }
        amounts
    }

    /// The strictest limit of any user.
    pub(super) fn lowest(&self) -> Option<u64> {
        self.exceptions.iter().chain([&self.common]).flatten().min().copied()
    }
}

/// The steps of a rule, which is a map, a list or a single value.
fn steps(rule: &Node) -> impl Iterator<Item = &Node> {
    rule.items().iter().flat_map(|item| match item.as_text() {
        Some(_) => std::slice::from_ref(item),
        None => item.children(),
    })
}

/// The definition of a rule.
pub(super) fn rule<'a>(name: &str, scope: &Scope<'a>) -> Option<&'a Node> {
    let sections = [scope.all("access_rules"), scope.all("access")].concat();
    sections.iter().find_map(|rules| rules.settle().get(name))
}

/// The alternatives of a step's condition.
fn condition<'a>(step: &'a Node, scope: &Scope<'a>) -> Vec<Pattern<'a>> {
    let of_term = |term: &'a Node| match term.as_text() {
        Some(name)
            if std::ptr::eq(term, step) || matches!(term.name.as_str(), "" | "acl" | "allow" | "deny") =>
        {
            acl(name, scope)
        }
        _ if term.name == "acl" => vec![OTHER],
        _ => patterns(term),
    };
    let terms: Vec<&Node> = match step.items() {
        [only] if only.as_text().is_some() => vec![only],
        items if items.iter().any(|item| item.as_text().is_some()) => Vec::new(),
        _ => step.entries().collect(),
    };
    // Several terms must all match.
    if let [only] = terms[..] { of_term(only) } else { vec![OTHER] }
}

/// The entries of an ACL. An undefined one matches nobody.
pub(super) fn acl<'a>(name: &str, scope: &Scope<'a>) -> Vec<Pattern<'a>> {
    if name == "all" {
        return vec![ALL];
    }
    let sections = scope.all("acl");
    let definitions = sections.iter().flat_map(|acls| acls.settle().entries()).filter(|acl| acl.name == name);
    let of_definition = |acl: &'a Node| match acl.as_text() {
        Some("all") => vec![ALL],
        _ => acl.entries().flat_map(patterns).collect(),
    };
    definitions.flat_map(of_definition).collect()
}

fn patterns(entry: &Node) -> Vec<Pattern<'_>> {
    let kind = entry.name.as_str();
    let mut found = Vec::new();
    for item in entry.items() {
        found.extend(item.as_text().map(|value| Pattern { kind, value, host: None }));
        found.extend(item.entries().map(|pair| Pattern { kind, value: &pair.name, host: pair.as_text() }));
    }
    let length =
        |pattern: &Pattern<'_>| kind.len().max(pattern.value.len() + pattern.host.map_or(0, str::len));
    found
        .into_iter()
        .map(|pattern| if length(&pattern) > MAX_PATTERN_BYTES { OTHER } else { pattern })
        .collect()
}

impl Pattern<'_> {
    fn matches_all(&self, host: Option<&str>) -> bool {
        match (self.kind, self.value) {
            ("all", _) => true,
            ("user_regexp", "" | ".*") | ("user_glob", "*") => host.is_some() && self.host.is_none(),
            ("server", server) => host == Some(server),
            _ => false,
        }
    }

    /// The account that a `user` pattern names. A name without a domain stands for the account on `host`.
    pub(super) fn account(&self, host: &str) -> Option<BareJid> {
        if self.kind != "user" {
            return None;
        }

        let address = match self.value.contains('@') {
            true => self.value.to_owned(),
            false => format!("{}@{}", self.value, self.host.unwrap_or(host)),
        };
        BareJid::new(&address).ok()
    }

    /// Whether it can match a user of `host`. A condition that cannot be evaluated here can.
    pub(super) fn may_match_on(&self, host: &str) -> bool {
        match self.kind {
            "user" => self.account(host).is_some_and(|account| account.domain().as_str() == host),
            "server" => domain(self.value).as_deref() == Some(host),
            _ => true,
        }
    }

    /// As [`Self::may_match_on`], for one account.
    pub(super) fn may_match(&self, account: &BareJid) -> bool {
        let host = account.domain().as_str();
        self.may_match_on(host) && self.account(host).is_none_or(|named| named == *account)
    }

    /// The entry of a filter rule's `from` that matches the same senders, if the rule is for `host`.
    pub(super) fn sender(&self, host: &str) -> Option<String> {
        match self.kind {
            "server" => domain(self.value),
            _ => {
                self.account(host).map(|account| account.to_string()).filter(|account| !account.contains('*'))
            }
        }
    }

    /// The entries of `registration.reserved_names` that match the same accounts.
    pub(super) fn names(&self) -> Option<Vec<String>> {
        let names = match self.kind {
            "user" | "user_glob" if !self.value.contains(['[', '\\']) => vec![self.value.to_owned()],
            "user_regexp" => wildcards(self.value)?,
            _ => return None,
        };
        let host = self.host.map(|host| format!("@{host}")).unwrap_or_default();
        Some(names.into_iter().filter(|name| !name.is_empty()).map(|name| name + &host).collect())
    }
}

/// Converts a regular expression of the forms `^admin`, `^..?$` and `^(root|www.*)$`.
fn wildcards(expression: &str) -> Option<Vec<String>> {
    let (start, rest) = expression.strip_prefix('^').map_or(("*", expression), |rest| ("", rest));
    let (end, rest) = rest.strip_suffix('$').map_or(("*", rest), |rest| ("", rest));
    let alternatives = match rest.strip_circumfix('(', ')') {
        Some(group) => group.split('|').collect(),
        None if rest == "..?" => vec![".", ".."],
        None => vec![rest],
    };
    let convert = |text: &str| {
        let is_plain = |letter: char| letter.is_alphanumeric() || "-_.".contains(letter);
        let is_simple = text.replace(".*", "").chars().all(is_plain);
        is_simple.then(|| format!("{start}{}{end}", text.replace(".*", "*").replace('.', "?")))
    };
    alternatives.into_iter().map(convert).collect()
}
