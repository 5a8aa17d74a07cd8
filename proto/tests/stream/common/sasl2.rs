//! Elements that a client sends for a login by SASL2.

use althing_proto::sasl::token::{self, IssuedToken};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::START;

/// The message of PLAIN for juliet with the right password.
pub(crate) const PLAIN_JULIET: &[u8] = b"\0juliet\0r0m30myr0m30";
pub(crate) const AGENT: &str = "<user-agent id='d4565fa7-4d72-4749-b3d3-740edbf87770'/>";
pub(crate) const REQUEST_TOKEN: &str = "<request-token xmlns='urn:xmpp:fast:0' mechanism='HT-SHA-256-NONE'/>";
pub(crate) const RESUME: &str = "<resume xmlns='urn:xmpp:sm:3' previd='old' h='3'/>";
pub(crate) const BIND2: &str =
    "<bind xmlns='urn:xmpp:bind:0'><tag>App</tag><enable xmlns='urn:xmpp:sm:3'/></bind>";

/// `<authenticate/>` with an initial response and further children.
pub(crate) fn authenticate(mechanism: &str, message: &[u8], children: &str) -> String {
    format!(
        "<authenticate xmlns='urn:xmpp:sasl:2' mechanism='{mechanism}'>\
         <initial-response>{}</initial-response>{children}</authenticate>",
        STANDARD.encode(message)
    )
}

/// The message of HT-SHA-256-NONE for juliet, with the token of `secret`.
pub(crate) fn token_message(secret: &[u8; 32]) -> Vec<u8> {
    token::write("juliet", IssuedToken::new(secret, START).token.expose(), &[])
}
