//! Code asks the account policy what an account may do and whether it is privileged, so that each such decision has one owner.
//!
//! The check reads the text, so it finds the usual forms of the mistake, but not an `Option` that passes through a variable.

use super::checks::without_comment;
use super::table::CODE;
use super::{Finding, Tree};

/// Functions that test an account's kind or privilege.
const PREDICATES: &[&str] = &[
    "is_anonymous(",
    "anonymous::is_name(",
    "has_guest_name(",
    "is_bot(",
    "bots::is_bot",
    ".manages(",
    "local_accounts.iter(",
    "local_accounts.contains(",
    "is_domain_admin(",
    "console_roles(",
    "role_groups(",
];
/// Functions whose result may be used, but not merely tested for presence.
const LOOKUPS: &[&str] = &["oidc_of(", "source_of("];

/// Finds the predicates in the product, outside of tests and of their `owners`.
pub fn raw_predicates(tree: &Tree, owners: &[(&str, &str, &str)], findings: &mut Vec<Finding>) {
    for (path, text) in tree.rust() {
        if !CODE.iter().any(|folder| path.starts_with(folder)) || path.contains("/tests") {
            continue;
        }
        let is_owned = |predicate: &str| {
            owners.iter().any(|(prefix, own, _)| path.starts_with(prefix) && predicate.starts_with(own))
        };
        let code = text.lines().take_while(|line| *line != "mod tests {");
        let lines = Vec::from_iter(code.map(|line| without_comment(line).trim()));
        for (index, line) in lines.iter().enumerate() {
            let next = lines.get(index + 1).copied().unwrap_or_default();
            if predicates_in(line, next).any(|predicate| !is_owned(predicate)) {
                let what = "a raw account predicate: call `allows` or `privilege_of` of `auth::policy`";
                findings.push(Finding::new(format!("{path}:{}", index + 1), what));
            }
        }
    }
}

/// The predicates that `line` calls or imports. A method chain can continue on the `next` line.
fn predicates_in(line: &str, next: &str) -> impl Iterator<Item = &'static str> {
    let is_used = move |name: &&str| line.contains(name) && !line.contains(&format!("fn {name}"));
    let is_tested = move |name: &&str| {
        let Some((_, arguments)) = line.split_once(name) else { return false };
        let rest = after_arguments(arguments).map(|rest| if rest.is_empty() { next } else { rest });
        rest.is_some_and(|rest| rest.starts_with(".is_some()") || rest.starts_with(".is_none()"))
    };
    PREDICATES.iter().copied().filter(is_used).chain(LOOKUPS.iter().copied().filter(is_tested))
}

/// The text after the parenthesis that closes an open call.
fn after_arguments(text: &str) -> Option<&str> {
    let mut depth = 0_usize;
    for (index, letter) in text.char_indices() {
        match letter {
            '(' => depth += 1,
            ')' if depth == 0 => return Some(&text[index + 1..]),
            ')' => depth -= 1,
            _ => {}
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_found(path: &str, code: &str) -> bool {
        let mut findings = Vec::new();
        let owners = [("server/admin/src/roles.rs", "console_roles(", "")];
        raw_predicates(&Tree::of(&[(path, code)]), &owners, &mut findings);
        !findings.is_empty()
    }

    #[test]
    fn settings_may_be_read_but_an_account_may_not_be_classified() {
        let is_raw = |code| is_found("server/admin/src/a.rs", code);
        assert!(is_raw("if is_bot(node, user) {"));
        assert!(is_raw("config.oidc_of(&jid.to_bare()).is_none()"));
        assert!(is_raw("source_of(node, user)\n    .is_some()"));
        assert!(!is_raw("config.oidc_of(user).is_some_and(|it| it.passwords_until.is_some())"));
        assert!(!is_raw("pub fn is_bot(node: &NodeContext) -> bool {"));
        assert!(!is_raw("mod tests {\n    is_bot(node, user)"));
    }

    #[test]
    fn an_owner_may_use_only_its_own_predicate() {
        assert!(!is_found("server/admin/src/roles.rs", "config.console_roles(user, groups)"));
        assert!(is_found("server/admin/src/roles.rs", "config.is_domain_admin(user)"));
    }
}
