//! PURE: ANONYMOUS (RFC 4505, XEP-0175). A client that logs in without an account gets a random name.

use data_encoding::HEXLOWER;

use crate::entropy::Entropy;

/// Prefix of all these names.
pub const PREFIX: &str = "anonymous-";

/// Number of random octets in a name. They make the name unique and impossible to guess.
const BYTES: usize = 16;

/// Generates a new name.
pub fn name(entropy: &mut Entropy) -> String {
    let mut bytes = [0; BYTES];
    entropy.fill(&mut bytes);
    format!("{PREFIX}{}", HEXLOWER.encode(&bytes))
}

/// Whether a localpart has the form of such a name. No account can be registered with one.
pub fn is_name(local: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_digit() || matches!(byte, b'a'..=b'f');
    local.strip_prefix(PREFIX).is_some_and(|rest| rest.len() == 2 * BYTES && rest.bytes().all(is_digit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_told_from_those_of_accounts() {
        let mut entropy = Entropy::from_seed([7; 32]);
        let one = name(&mut entropy);
        let other = name(&mut entropy);
        assert!(is_name(&one) && is_name(&other) && one != other);
        assert!(!is_name("anonymous-") && !is_name("anonymous-kim") && !is_name(&one.to_uppercase()));
    }
}
