//! PURE. The comparison of distinguished names (RFC 4514). A group need not spell a name as the entry does.

/// The characters that separate the parts of a name, unless they are escaped.
const SEPARATORS: &[u8] = b",+=";

/// A form that is equal for all usual spellings of a name: without capital letters, spaces around separators, and needless escapes.
pub(super) fn normalize(dn: &str) -> String {
    let mut normal = String::new();
    let mut part = Vec::new();
    let mut rest = dn.as_bytes();
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        if SEPARATORS.contains(&byte) {
            push_part(&mut normal, &std::mem::take(&mut part));
            normal.push(char::from(byte));
        } else if byte != b'\\' {
            part.push(byte);
        } else if let Some((escaped, after)) = read_escape(rest) {
            part.push(escaped);
            rest = after;
        }
    }
    push_part(&mut normal, &part);
    normal
}

/// Reads two hexadecimal digits or one character after a backslash (§3). Returns the byte and the rest.
fn read_escape(text: &[u8]) -> Option<(u8, &[u8])> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    if let [high, low, rest @ ..] = text
        && let Some((high, low)) = digit(high).zip(digit(low))
    {
        return Some((u8::try_from(high * 16 + low).ok()?, rest));
    }
    text.split_first().map(|(byte, rest)| (*byte, rest))
}

fn push_part(normal: &mut String, part: &[u8]) {
    for character in String::from_utf8_lossy(part).trim_matches(' ').to_lowercase().chars() {
        if u8::try_from(character).is_ok_and(|byte| byte == b'\\' || SEPARATORS.contains(&byte)) {
            normal.push('\\');
        }
        normal.push(character);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn spellings_of_a_name_are_equal_and_other_names_are_not() {
        let name = normalize("cn=Doe\\, Jos\u{e9},dc=example");
        for spelling in ["CN=doe\\2C JOS\u{c9}, DC=Example", "cn = Doe\\2c Jos\\C3\\A9 ,dc=example"] {
            assert_eq!(normalize(spelling), name, "{spelling}");
        }
        for other in ["cn=Doe, Jos\u{e9},dc=example", "cn=Doe\\, Jos\u{e9}\\,dc=example"] {
            assert_ne!(normalize(other), name, "{other}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(4514), ..ProptestConfig::default() })]

        #[test]
        fn the_normal_form_is_its_own(dn in "[a-cA-C2\u{c9} ,+=\\\\]{0,24}") {
            let normal = normalize(&dn);
            prop_assert_eq!(normalize(&normal), normal);
        }
    }
}
