//! PURE. Whether a name from a source is that of an account.

use althing_proto::jid::BareJid;

/// Whether `name` is the user name or the JID of `user`. Only capital letters may differ.
///
/// Directories match loosely, and the preparation of JIDs maps further characters, such as the Kelvin sign to `k`. A source
/// may hold two users whose names differ only so, and one of them must not get the account of the other.
pub(super) fn is_name_of(name: &str, user: &BareJid) -> bool {
    let own = if name.contains('@') { user.as_str() } else { local_part(user) };
    let is_same = |(given, own): (char, char)| given == own || own.to_uppercase().eq([given]);
    let jid = if name.contains('@') { name.to_owned() } else { format!("{name}@{}", user.domain().as_str()) };
    name.chars().count() == own.chars().count()
        && name.chars().zip(own.chars()).all(is_same)
        && BareJid::new(&jid).is_ok_and(|jid| jid == *user)
}

/// The user name of an account.
pub(super) fn local_part(user: &BareJid) -> &str {
    user.node().map_or("", |node| node.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_capital_letters_may_differ() {
        let user = BareJid::new("k\u{e4}i@example.org").unwrap();
        for name in ["k\u{e4}i", "K\u{c4}I", "K\u{e4}i@Example.org"] {
            assert!(is_name_of(name, &user), "{name}");
        }
        for name in ["", "kai", " k\u{e4}i", "\u{212a}\u{e4}i", "\u{ff4b}\u{e4}i", "k\u{e4}i@example.com"] {
            assert!(!is_name_of(name, &user), "{name}");
        }
        // The capital letter of the dotless i is the name of another account.
        assert!(!is_name_of("I", &BareJid::new("\u{131}@example.org").unwrap()));
    }
}
