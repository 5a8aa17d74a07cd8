//! Single-use tickets. After a login at the provider, the web chat sends one in place of a password, and gets a device token.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::{digest, hmac};

use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_storage::{AddLoginTicket, GetAccess, Identity, StorageError, TokenBasis, UseLoginTicket};

use crate::auth::PasswordCheck;
use crate::core::context::NodeContext;

const PREFIX: &str = "althing-ticket.";
const RANDOM_BYTES: usize = 32;

/// Long enough to load the web chat on a slow line.
pub const LIFETIME: Duration = Duration::from_mins(2);

/// Issues a ticket. Returns `None` if the login with `identity` has been revoked, or the node is not ready.
pub async fn issue(
    node: &NodeContext,
    user: &BareJid,
    identity: Identity,
) -> Result<Option<Secret>, StorageError> {
    let Some((random, key)) = node.random::<RANDOM_BYTES>().zip(key(node)) else { return Ok(None) };
    let bytes = [&random, hmac::sign(&key, &random).as_ref()].concat();
    let ticket = Secret::new(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)));
    let change = AddLoginTicket {
        user: user.clone(),
        identity,
        hash: hash(&ticket),
        expires: node.now().after(LIFETIME),
    };
    Ok(node.storage.run(change).await?.then_some(ticket))
}

pub(in crate::auth) fn has_form(secret: &Secret) -> bool {
    secret.expose().starts_with(PREFIX)
}

/// Checks a ticket, and uses it up.
pub(in crate::auth) async fn check(
    node: &NodeContext,
    user: &BareJid,
    ticket: Secret,
) -> Result<PasswordCheck, StorageError> {
    let access = node.storage.ask(GetAccess { user: user.clone() }).await?;
    let change = UseLoginTicket { user: user.clone(), hash: hash(&ticket), now: node.now() };
    let is_valid = is_signed(node, &ticket) && node.storage.run(change).await?;
    let basis = match &access {
        Some(access) if is_valid => Some(TokenBasis::Ticket(access.identity.generation)),
        _ => None,
    };
    Ok(super::checked(access.as_deref(), basis))
}

/// Tickets are signed so that a stranger's guess costs no commit.
fn is_signed(node: &NodeContext, ticket: &Secret) -> bool {
    let bytes = URL_SAFE_NO_PAD.decode(ticket.expose().trim_start_matches(PREFIX)).unwrap_or_default();
    let parts = bytes.split_at_checked(RANDOM_BYTES).zip(key(node));
    parts.is_some_and(|((random, signature), key)| hmac::verify(&key, random, signature).is_ok())
}

fn key(node: &NodeContext) -> Option<hmac::Key> {
    crate::auth::signing_key(node, "login tickets")
}

fn hash(ticket: &Secret) -> [u8; 32] {
    digest::digest(&digest::SHA256, ticket.expose().as_bytes()).as_ref().try_into().unwrap_or_default()
}
