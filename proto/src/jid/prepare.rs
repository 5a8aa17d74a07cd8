//! PURE: the normal form of each part of an address.
//!
//! Stringprep only covers the characters of Unicode 3.2. If it accepts a part, its result is the normal form. If it
//! refuses a part, the rules of RFC 7622 apply, with one difference: characters that only join or modify others
//! (variation selectors, joiners, tags) are removed, as in stringprep, and not refused, because emoji contain them.

use core::net::{Ipv4Addr, Ipv6Addr};
use std::borrow::Cow;

use idna::uts46::{AsciiDenyList, DnsLength, Hyphens, Uts46};
use stringprep::tables;
use unicode_bidi::{BidiClass, bidi_class};
use unicode_normalization::UnicodeNormalization;
use unicode_properties::{GeneralCategory, UnicodeGeneralCategory};

use super::{AddressError, Part, stored};

/// Maximum length of a part in bytes (RFC 7622 §3.1).
pub(super) const MAX_PART: usize = 1023;

type Profile = fn(&str) -> Result<Cow<'_, str>, stringprep::Error>;

/// Prepares a localpart by nodeprep, or by UsernameCaseMapped if nodeprep refuses it (RFC 7622 §3.3).
pub(super) fn local(text: &str) -> Result<Cow<'_, str>, AddressError> {
    part(text, Part::Local, stringprep::nodeprep, username)
}

/// Prepares a resource by resourceprep, or by OpaqueString if resourceprep refuses it (RFC 7622 §3.4).
pub(super) fn resource(text: &str) -> Result<Cow<'_, str>, AddressError> {
    part(text, Part::Resource, stringprep::resourceprep, opaque)
}

fn part<'t>(
    text: &'t str,
    part: Part,
    old: Profile,
    new: fn(&str) -> Option<String>,
) -> Result<Cow<'t, str>, AddressError> {
    let prepared = match old(text) {
        Ok(prepared) => prepared,
        Err(_) => {
            let newer = new(text).ok_or(AddressError::Prohibited(part))?;
            // The new profile can return a text that stringprep accepts. Then stringprep's result is the normal form.
            Cow::Owned(old(&newer).map(Cow::into_owned).unwrap_or(newer))
        }
    };

    if prepared.is_empty() {
        return Err(AddressError::Empty(part));
    }
    let prepare_again = |text: &str| old(text).map(Cow::into_owned).ok().or_else(|| new(text));
    let is_stable =
        matches!(prepared, Cow::Borrowed(_)) || prepare_again(&prepared).as_deref() == Some(&*prepared);
    if !is_stable || stored::is_escaped(&prepared, old) {
        return Err(AddressError::Prohibited(part));
    }
    if prepared.len() > MAX_PART || stored::write(&prepared, old).len() > MAX_PART {
        return Err(AddressError::TooLong(part));
    }

    Ok(prepared)
}

/// Prepares a domain: the Unicode form of IDNA, without a final dot (RFC 7622 §3.2).
pub(super) fn domain(text: &str) -> Result<Cow<'_, str>, AddressError> {
    let prepared = domain_once(text)?;
    if matches!(prepared, Cow::Borrowed(_)) || domain_once(&prepared)? == prepared {
        Ok(prepared)
    } else {
        Err(AddressError::Prohibited(Part::Domain))
    }
}

fn domain_once(text: &str) -> Result<Cow<'_, str>, AddressError> {
    let ipv6 = text.strip_circumfix('[', ']');
    if text.parse::<Ipv4Addr>().is_ok() || ipv6.is_some_and(|text| text.parse::<Ipv6Addr>().is_ok()) {
        return Ok(Cow::Borrowed(text));
    }
    let text = text.trim_suffix('.');
    if text.is_empty() {
        return Err(AddressError::Empty(Part::Domain));
    }
    to_ascii(text).ok_or(AddressError::Prohibited(Part::Domain))?;
    let prepared = stringprep::nameprep(text).unwrap_or_else(|_| {
        let label = |label| stringprep::nameprep(label).unwrap_or_else(|_| to_unicode(label));
        Cow::Owned(text.split('.').map(label).collect::<Vec<_>>().join("."))
    });
    if !prepared.contains("xn--") {
        return Ok(prepared);
    }
    // A few labels, for example those with `ß`, are a different domain in nameprep's form. They keep their ASCII form.
    let label = |label| {
        let unicode = to_unicode(label);
        let is_stable = stringprep::nameprep(&unicode).map_or(true, |prepared| prepared == unicode);
        if is_stable { unicode } else { Cow::Borrowed(label) }
    };
    Ok(Cow::Owned(prepared.split('.').map(label).collect::<Vec<_>>().join(".")))
}

/// The ASCII form of a domain, as in DNS; `None` if the text is not a valid domain.
pub(super) fn to_ascii(domain: &str) -> Option<Cow<'_, str>> {
    Uts46::new().to_ascii(domain.as_bytes(), AsciiDenyList::URL, Hyphens::Check, DnsLength::Verify).ok()
}

/// The Unicode form of a label that [`to_ascii`] accepts.
fn to_unicode(label: &str) -> Cow<'_, str> {
    Uts46::new().to_unicode(label.as_bytes(), AsciiDenyList::URL, Hyphens::Check).0
}

/// Whether a character only joins or modifies its neighbours.
fn is_ignored(c: char) -> bool {
    tables::commonly_mapped_to_nothing(c)
        || matches!(c, '\u{180f}' | '\u{e0020}'..='\u{e007f}' | '\u{e0100}'..='\u{e01ef}')
}

/// Whether a character is an invisible letter or an old Hangul jamo (RFC 8264 §9.9, §9.13).
fn is_hidden(c: char) -> bool {
    matches!(c,
        '\u{1100}'..='\u{11ff}' | '\u{a960}'..='\u{a97c}' | '\u{d7b0}'..='\u{d7fb}'
        | '\u{3164}' | '\u{ffa0}' | '\u{17b4}' | '\u{17b5}')
}

/// Applies OpaqueString (RFC 8265 §4.2.2): replaces all spaces with U+0020 and normalises to NFC. `None` if the text
/// contains characters that are not allowed, such as control, format or unassigned characters.
pub(crate) fn opaque(text: &str) -> Option<String> {
    use GeneralCategory as G;
    let space = |c: char| if c.general_category() == G::SpaceSeparator { ' ' } else { c };
    let text: String = text.chars().filter(|c| !is_ignored(*c)).map(space).nfc().collect();
    let is_allowed = |c: char| {
        !is_hidden(c)
            && !matches!(
                c.general_category(),
                G::Control
                    | G::Format
                    | G::Surrogate
                    | G::PrivateUse
                    | G::Unassigned
                    | G::LineSeparator
                    | G::ParagraphSeparator
            )
    };
    text.chars().all(is_allowed).then_some(text)
}

/// Applies UsernameCaseMapped (RFC 8265 §3.3.2): lower case, and only letters, digits and ASCII symbols.
fn username(text: &str) -> Option<String> {
    let width = |c: char| match c {
        '\u{3000}' | '\u{ff00}'..='\u{ffef}' => c.nfkc().collect(),
        _ => String::from(c),
    };
    let wide: String = text.chars().filter(|c| !is_ignored(*c)).map(width).collect();
    let text: String = wide.chars().flat_map(char::to_lowercase).nfc().collect();
    (text.chars().all(is_identifier) && keeps_bidi_rule(&text)).then_some(text)
}

/// Whether a character belongs to the IdentifierClass (RFC 8264 §4.2) and does not separate the parts of an address.
fn is_identifier(c: char) -> bool {
    use GeneralCategory as G;
    if c.is_ascii() {
        return c.is_ascii_graphic() && !matches!(c, '"' | '&' | '\'' | '/' | ':' | '<' | '>' | '@');
    }
    let is_letter_or_digit = matches!(
        c.general_category(),
        G::LowercaseLetter
            | G::UppercaseLetter
            | G::OtherLetter
            | G::DecimalNumber
            | G::ModifierLetter
            | G::NonspacingMark
            | G::SpacingMark
    );
    // The exceptions of RFC 5892 §2.6.
    let is_excepted =
        matches!(c, '\u{640}' | '\u{7fa}' | '\u{302e}' | '\u{302f}' | '\u{3031}'..='\u{3035}' | '\u{303b}');
    is_letter_or_digit && !is_excepted && !is_hidden(c) && c.nfkc().eq([c])
}

/// Whether the text follows the rule for scripts that are written from right to left (RFC 5893 §2).
fn keeps_bidi_rule(text: &str) -> bool {
    use BidiClass::{AL, AN, BN, CS, EN, ES, ET, NSM, ON, R};
    let has = |class| text.chars().any(|c| bidi_class(c) == class);
    if !(has(R) || has(AL) || has(AN)) {
        return true;
    }
    let last = text.chars().map(bidi_class).rfind(|class| *class != NSM);
    text.chars().next().is_some_and(|c| matches!(bidi_class(c), R | AL))
        && last.is_some_and(|class| matches!(class, R | AL | EN | AN))
        && text.chars().all(|c| matches!(bidi_class(c), R | AL | AN | EN | ES | CS | ET | ON | BN | NSM))
        && !(has(EN) && has(AN))
}
