//! PURE. Reads a person's identity, account name and groups from a provider's claims.

use std::collections::BTreeSet;

use serde_json::Value;

use althing_base::config::OidcSource;
use althing_proto::jid::BareJid;
use althing_proto::sasl::oauth::claimed_name;
use althing_storage::Person;

use super::metadata::GOOGLE;
use crate::jwt::{Claims, EXPIRY, LEEWAY_S, check_time, describe, is_email_unverified};
use crate::name::{self, local_part};
use crate::steps::{Step, quote};

/// Core §2.
const MAX_ID_BYTES: usize = 255;

/// A member that is a string, and not empty.
pub(super) fn text<'a>(object: &'a Claims, name: &str) -> Option<&'a str> {
    object.get(name)?.as_str().filter(|text| !text.is_empty())
}

/// The values of a claim, or of a path such as `realm_access.roles`. Names that are URLs contain dots too, so they come first.
fn values(claims: &Claims, path: &str) -> Option<Vec<String>> {
    let scalar = |value: &Value| match value {
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        _ => value.as_str().map(str::to_owned),
    };
    match claims.get(path) {
        Some(Value::Array(items)) => Some(items.iter().filter_map(scalar).collect()),
        // Zitadel has an object for each role.
        Some(Value::Object(roles)) => {
            Some(roles.iter().filter(|(_, it)| it.is_object()).map(|(name, _)| name.clone()).collect())
        }
        Some(value) => Some(vec![scalar(value)?]),
        None => claims.iter().find_map(|(name, inner)| {
            values(inner.as_object()?, path.strip_prefix(name.as_str())?.strip_prefix('.')?)
        }),
    }
}

/// The rest of Core §3.1.3.7, for a token with a valid signature. A refreshed token needs no nonce (§12.2). `now` is in seconds.
pub(super) fn check_id_token(
    config: &OidcSource,
    claims: &Claims,
    nonce: Option<&str>,
    now: u64,
) -> Result<(), Step> {
    let refuse = |step, claim, cure| Err(Step::refused(step, describe(claims, claim), cure));
    if text(claims, "iss") != Some(&config.issuer) {
        return refuse("issuer", "iss", "It must equal issuer in sources.oidc.");
    }

    let has_other_audience =
        values(claims, "aud").is_none_or(|all| all.iter().any(|one| *one != config.client_id));
    if (has_other_audience || claims.contains_key("azp")) && text(claims, "azp") != Some(&config.client_id) {
        return refuse(
            "audience",
            "azp",
            "The provider must name client_id as `azp`, or as the only audience.",
        );
    }

    if nonce.is_some() && text(claims, "nonce") != nonce {
        let cure = "Start the login again. The provider must copy the nonce into its ID token.";
        return Err(Step::refused("nonce", "the ID token belongs to another login", cure));
    }
    if claims.get("iat").and_then(Value::as_f64).is_none_or(|at| at > now.saturating_add(LEEWAY_S) as f64) {
        return refuse(EXPIRY, "iat", "Check the clocks of this node and the provider.");
    }
    check_time(claims, now)
}

/// At Entra ID, `sub` changes with the app registration. Elsewhere, `oid` can be an organization.
pub(super) fn person(config: &OidcSource, claims: &Claims, is_entra: bool) -> Result<Person, Step> {
    let claim = if is_entra { "oid" } else { "sub" };
    let is_valid = |id: &String| (1..=MAX_ID_BYTES).contains(&id.len()) && !id.contains(char::is_control);
    let id = claimed_name(claims, claim).filter(is_valid).ok_or_else(|| {
        let cure = "The provider must identify the person in its ID token. Entra ID needs the scope `profile` for that.";
        Step::refused("person", describe(claims, claim), cure)
    })?;
    Ok(Person { issuer: config.issuer.clone(), id })
}

/// Adds the claims that the ID token lacks (Core §5.3.2).
pub(super) fn merge(claims: &mut Claims, userinfo: Claims) -> Result<(), Step> {
    if claimed_name(&userinfo, "sub") != claimed_name(claims, "sub") {
        let cure = "The provider must send the same `sub` in ID tokens and in userinfo.";
        return Err(Step::refused("userinfo", "the userinfo response describes another person", cure));
    }
    if is_email_unverified(&userinfo) {
        claims.remove("email_verified");
    }
    for (name, value) in userinfo {
        claims.entry(name).or_insert(value);
    }
    Ok(())
}

fn main_mail_domain(config: &OidcSource) -> &str {
    config.name_pattern.as_deref().and_then(|pattern| pattern.rsplit('@').next()).unwrap_or(&config.domain)
}

/// All domains whose addresses name accounts, in lowercase.
fn mail_domains(config: &OidcSource) -> Vec<String> {
    let additional = config.mail_domains.iter().map(String::as_str);
    [main_mail_domain(config)].into_iter().chain(additional).map(str::to_ascii_lowercase).collect()
}

/// The claims in the configuration for which `claims` has values.
pub(super) fn present(config: &OidcSource, claims: &Claims) -> Vec<String> {
    let names = config.required_claims.keys().chain([&config.groups_claim]);
    names.filter(|name| values(claims, name).is_some()).cloned().collect()
}

/// Checks `required_claims`. A refresh may bring fewer claims than a login, so it needs only those in `expected_at_refresh`.
pub(super) fn check_required(
    config: &OidcSource,
    claims: &Claims,
    expected_at_refresh: Option<&BTreeSet<String>>,
) -> Result<(), Step> {
    let mut required = config.required_claims.clone();
    // Anybody can have a Google account, even with a company's address. Only `hd` proves membership.
    if config.issuer == GOOGLE {
        let listed =
            mail_domains(config).into_iter().find(|domain| text(claims, "hd") == Some(domain.as_str()));
        let domain = listed.unwrap_or_else(|| main_mail_domain(config).to_ascii_lowercase());
        required.entry("hd".to_owned()).or_insert(domain);
    }

    for (claim, value) in &required {
        let text = match values(claims, claim) {
            Some(found) if !found.contains(value) => {
                format!("the claim {claim} lacks the required value \"{value}\"")
            }
            None if is_withheld(claims, claim) => return Err(overage(claim)),
            None if expected_at_refresh.is_none_or(|expected| expected.contains(claim)) => {
                format!("the required claim {claim} is missing")
            }
            _ => continue,
        };
        let cure = "If this person should have access, change the claim at the provider, or required_claims in sources.oidc.";
        return Err(Step::refused("required claims", text, cure));
    }
    Ok(())
}

/// Whether the provider only refers to the claim (Core §5.6.2), as Entra ID does above 200 groups.
pub(super) fn is_withheld(claims: &Claims, claim: &str) -> bool {
    claims.get("_claim_names").is_some_and(|names| names.get(claim).is_some())
        || (claim == "groups" && claims.contains_key("hasgroups"))
}

fn overage(claim: &str) -> Step {
    let cure = "Configure the provider to send only the groups that are assigned to the application.";
    Step::refused(
        "groups",
        format!("the provider left out the claim {claim}, because it has too many values"),
        cure,
    )
}

/// `None` if this response does not tell the groups. Providers omit an empty list, so complete claims without it mean no groups.
/// So does a withheld claim: it would never report that the person has left a group.
pub(super) fn groups(config: &OidcSource, claims: &Claims, is_complete: bool) -> Option<Vec<String>> {
    let claim = &config.groups_claim;
    values(claims, claim).or_else(|| (is_complete || is_withheld(claims, claim)).then(Vec::new))
}

pub(super) fn full_name(claims: &Claims) -> Option<String> {
    let parts = || ["given_name", "family_name"].map(|part| text(claims, part).unwrap_or_default()).join(" ");
    let name = quote(&text(claims, "name").map_or_else(parts, str::to_owned));
    Some(name.trim().to_owned()).filter(|name| !name.is_empty())
}

/// The account for a user name or an address from the provider.
///
/// An apostrophe is escaped (XEP-0106). Names with a backslash are refused, so no other name in the same mail domain leads to
/// the same account. Namesakes in different `mail_domains` do: [`is_same_name`] tells them apart.
pub fn account_named(config: &OidcSource, name: &str) -> Option<BareJid> {
    if name.contains('\\') {
        return None;
    }
    let name = name.replace('\'', "\\27");
    let account = |pattern: Option<&str>| name::account_named(&name, &config.domain, pattern);
    account(config.name_pattern.as_deref())
        .or_else(|| config.mail_domains.iter().find_map(|domain| account(Some(&name::pattern_for(domain)))))
}

/// Whether two names from the provider lead to the same account, and have the same mail domain. A name without a domain belongs to
/// the accounts' own.
pub fn is_same_name(config: &OidcSource, one: &str, other: &str) -> bool {
    let domain_of =
        |name: &str| name.split_once('@').map_or(config.domain.as_str(), |(_, domain)| domain).to_lowercase();
    let account = account_named(config, one);
    account.is_some() && account == account_named(config, other) && domain_of(one) == domain_of(other)
}

/// The account for a first login. `sub` precedes `preferred_username`, which users of Canaille can edit.
pub(super) fn user(config: &OidcSource, claims: &Claims) -> Result<BareJid, Step> {
    let unverified = if is_email_unverified(claims) { text(claims, "email") } else { None };
    let candidates =
        config.user_claim.as_deref().map_or(vec!["email", "sub", "preferred_username"], |claim| vec![claim]);

    let account = |claim: &&str| {
        let name = claimed_name(claims, claim)?;
        let user = account_named(config, &name)?;
        let is_unverified = unverified.is_some_and(|address| address.eq_ignore_ascii_case(&name));
        let is_usable = match config.user_claim {
            Some(_) => *claim != "email" || !is_unverified,
            None => {
                !is_unverified && !is_hex_id(local_part(&user)) && (*claim != "sub" || is_user_name(&name))
            }
        };
        is_usable.then_some(user)
    };

    candidates.iter().find_map(account).ok_or_else(|| {
        let shown = candidates.iter().copied().chain(unverified.map(|_| "email_verified"));
        let found: Vec<_> = shown.map(|claim| describe(claims, claim)).collect();
        let text = format!("the provider sent no user name or verified address for {}: {}", mail_domains(config).join(" or "), found.join(", "));
        let cure = "In sources.oidc, set user_claim to a claim with the user name, or name_pattern or mail_domains for addresses of other domains. An unverified address must be confirmed at the provider.";
        Step::refused("name", text, cure)
    })
}

/// Whether `name` is a UUID, a hash or a long number.
fn is_hex_id(name: &str) -> bool {
    name.len() >= 16 && name.chars().all(|c| c.is_ascii_hexdigit() || c == '-')
}

/// Whether a `sub` consists of words and a few final digits, as in `Mary.Major2`. Generated ids mix digits and capitals.
fn is_user_name(sub: &str) -> bool {
    let name = sub.split('@').next().unwrap_or_default();
    let words = name.trim_end_matches(|c: char| c.is_ascii_digit());
    let is_word = |word: &str| {
        word.starts_with(char::is_alphabetic)
            && word.chars().skip(1).all(char::is_lowercase)
            && word.chars().count() < 20
    };
    name.len() - words.len() <= 4 && words.split(['.', '-', '_', '\'']).all(is_word)
}
