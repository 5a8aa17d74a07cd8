//! PURE: downgrade protection for SCRAM (XEP-0474). The challenge contains a hash of what the server has offered. The proofs cover
//! the challenge, so a client notices if an attacker has removed a mechanism or a type of channel binding from the offer.

use super::binding::ChannelBinding;
use super::mechanism::{Hash, Mechanism};

/// The hash of the offered mechanisms and types of channel binding (§6.1).
pub(crate) fn offer_hash(hash: Hash, mechanisms: &[Mechanism], bindings: &[ChannelBinding]) -> Vec<u8> {
    let mut text = sorted(mechanisms.iter().map(|mechanism| mechanism.name()).collect());
    if !bindings.is_empty() {
        text.push('\x1f');
        text.push_str(&sorted(bindings.iter().map(|binding| binding.name()).collect()));
    }
    hash.digest(text.as_bytes())
}

fn sorted(mut names: Vec<&str>) -> String {
    names.sort_unstable();
    names.join("\x1e")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sasl::scram::encode;

    #[test]
    fn the_example_of_xep_0474() {
        let mechanisms = [Mechanism::ScramSha1Plus, Mechanism::ScramSha1];
        let bindings = [ChannelBinding::TlsServerEndPoint, ChannelBinding::TlsExporter];
        assert_eq!(encode(&offer_hash(Hash::Sha1, &mechanisms, &bindings)), "G6k/rBLDqgOhRRaCuuatSDFkJ08=");
    }
}
