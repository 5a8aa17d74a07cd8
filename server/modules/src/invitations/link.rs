//! PURE. The token of an invitation, and the links that contain it.

use std::fmt;

use data_encoding::HEXLOWER;
use ring::digest;

use althing_base::config::Config;
use althing_base::runtime::percent;
use althing_proto::jid::BareJid;
use althing_storage::{Invitation, InvitationHash, InvitationPurpose};

/// Number of characters of a token. Each has five bits; XEP-0379 §5.1 asks for at least 80.
const TOKEN_CHARS: usize = 24;

/// Base 32 without the letters that look like digits, so that a link can be typed.
const ALPHABET: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

/// Number of bytes of the hash by which logs and the operator name an invitation.
pub const ID_BYTES: usize = 5;

/// The secret of an invitation. `Debug` does not show it.
pub struct Token(String);

impl Token {
    /// Creates a token from random bytes.
    pub(super) fn new(random: [u8; TOKEN_CHARS]) -> Self {
        Token(random.iter().map(|byte| char::from(ALPHABET[usize::from(byte % 32)])).collect())
    }

    /// Reads a token. `None` if the text has another form, such as a token that a client has created.
    pub fn parse(text: &str) -> Option<Self> {
        let is_token = text.len() == TOKEN_CHARS && text.bytes().all(|byte| ALPHABET.contains(&byte));
        is_token.then(|| Token(text.to_owned()))
    }

    /// Finds the token in one of the [`Links`]. Punctuation of a sentence around the link is ignored.
    pub fn in_link(link: &str) -> Option<Self> {
        link.rsplit(|c: char| !c.is_ascii_alphanumeric()).find_map(Token::parse)
    }

    /// The secret itself.
    pub(super) fn expose(&self) -> &str {
        &self.0
    }

    /// The hash, by which the store finds the invitation.
    pub fn hash(&self) -> InvitationHash {
        let mut hash = InvitationHash::default();
        hash.copy_from_slice(digest::digest(&digest::SHA256, self.0.as_bytes()).as_ref());
        hash
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The name of an invitation in logs and lists. It does not reveal the token.
pub fn id_of(hash: &InvitationHash) -> String {
    HEXLOWER.encode(&hash[..ID_BYTES])
}

/// The links of an invitation. They are as secret as its token.
pub struct Links {
    /// The `xmpp:` URI, which a client opens (XEP-0445 §2).
    pub uri: String,
    /// The URL of the page, if browsers can reach this server.
    pub page: Option<String>,
}

impl Links {
    pub(super) fn new(config: &Config, invitation: &Invitation, Token(token): &Token) -> Self {
        let uri = match (invitation.purpose, &invitation.contact) {
            (InvitationPurpose::Contact, Some(contact)) => {
                format!("{}?roster;preauth={token}", uri_of(contact))
            }
            (InvitationPurpose::ContactOrAccount, Some(contact)) => {
                format!("{}?roster;preauth={token};ibr=y", uri_of(contact))
            }
            _ => registration_uri(invitation.user.as_ref().unwrap_or(&invitation.domain), token),
        };
        Links { uri, page: page_url(config, invitation.domain.as_str(), token) }
    }

    /// The links that reset the password of `user`.
    pub(super) fn of_reset(config: &Config, user: &BareJid, Token(token): &Token) -> Self {
        Links { uri: registration_uri(user, token), page: page_url(config, user.domain().as_str(), token) }
    }
}

fn registration_uri(target: &BareJid, token: &str) -> String {
    format!("{}?register;preauth={token}", uri_of(target))
}

fn page_url(config: &Config, domain: &str, token: &str) -> Option<String> {
    config.invitation_url(domain).map(|url| format!("{url}/invite/{token}"))
}

/// The URI of an address (RFC 5122 §2.2). It consists of ASCII characters.
fn uri_of(jid: &BareJid) -> String {
    let domain = percent::encode(jid.domain().as_str());
    match jid.node() {
        Some(name) => format!("xmpp:{}@{domain}", percent::encode(name.as_str())),
        None => format!("xmpp:{domain}"),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn an_address_cannot_add_parameters() {
        let jid = BareJid::new("a?b;c#ü@bücher.example").unwrap();
        assert_eq!(uri_of(&jid), "xmpp:a%3Fb%3Bc%23%C3%BC@b%C3%BCcher.example");
    }

    proptest! {
        #[test]
        fn a_token_is_found_in_its_links(random: [u8; TOKEN_CHARS], before in ".*", after in "[.,)/ ]*|;ibr=y") {
            let token = Token::new(random);
            let found = Token::in_link(&format!("{before}/{}{after}", token.0));
            prop_assert_eq!(found.map(|found| found.hash()), Some(token.hash()));
            prop_assert!(Token::parse(&token.0[1..]).is_none());
        }
    }
}
