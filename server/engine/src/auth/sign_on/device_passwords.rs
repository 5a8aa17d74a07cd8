//! Random passwords for apps that cannot log in at a provider, one for each device.
//!
//! SCRAM sends one salt before the server knows which password the client has. So all passwords of an account share their salts,
//! and the proof is tried against each.

use std::sync::Arc;

use althing_proto::jid::BareJid;
use althing_proto::sasl::{Credentials, DeviceId, Hash, Secret, UserAgent, decoy};
use althing_storage::{
    AddDevicePassword, DevicePassword, GetAccess, Identity, ListDevicePasswords, MAX_DEVICE_PASSWORDS,
    StorageError, TokenBasis,
};

use crate::auth::{PasswordCheck, on_blocking_pool};
use crate::core::context::NodeContext;

/// A password is this prefix and five groups of four characters: 100 bits. It is recognized by its form, so that it is never
/// forwarded to a directory, even after its revocation.
const PREFIX: &str = "chat";
const GROUPS: usize = 5;
const GROUP_CHARS: usize = 4;
/// Without the characters that are confused with each other: 0, o, 1 and l.
const ALPHABET: &[u8; 32] = b"abcdefghijkmnpqrstuvwxyz23456789";

/// Why no device password was issued.
#[derive(Debug, thiserror::Error)]
pub enum IssueError {
    /// The device has no name.
    #[error("enter a name for the device")]
    NoName,
    /// The account has the maximum number of device passwords.
    #[error("an account can have at most {MAX_DEVICE_PASSWORDS} device passwords: revoke one first")]
    TooMany,
    /// The login that asks for it has been revoked.
    #[error("this login has been revoked: log in again")]
    Revoked,
    /// The server cannot generate a password now.
    #[error("the server cannot generate a password now: try again later")]
    Unavailable,
    /// The store has failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Issues a password for the device `name`. Only call this for a person who has just logged in at the provider, and saw `identity`.
pub async fn issue(
    node: &Arc<NodeContext>,
    user: &BareJid,
    identity: Identity,
    name: &str,
) -> Result<Secret, IssueError> {
    let agent = UserAgent::new(PREFIX, "", name)
        .filter(|agent| !agent.device.is_empty())
        .ok_or(IssueError::NoName)?;

    let queries = (GetAccess { user: user.clone() }, ListDevicePasswords { user: user.clone() });
    let (access, others) = node.storage.ask(queries).await?;
    let own = access.ok_or(IssueError::Revoked)?.account.credentials;
    if others.len() >= MAX_DEVICE_PASSWORDS {
        return Err(IssueError::TooMany);
    }

    let mut template = template(node, user, &others);
    for hash in Hash::ALL.into_iter().filter(|hash| others.is_empty() && own.has(*hash)) {
        template.keys_mut(hash).clone_from(own.keys(hash));
    }
    let (id, random) = node.random().zip(node.random()).ok_or(IssueError::Unavailable)?;
    let secret = spell(random);
    let text = secret.clone();
    let derived = on_blocking_pool(node, move || template.with_password(text.expose(), &Hash::ALL));
    let credentials = derived.await.flatten().ok_or(IssueError::Unavailable)?;

    let agent = UserAgent { id: DeviceId::of_password(id), ..agent };
    let password = Box::new(DevicePassword { agent, credentials, created: node.now() });
    if !node.storage.run(AddDevicePassword { user: user.clone(), identity, password }).await? {
        return Err(IssueError::Revoked);
    }

    tracing::info!(jid = %user, "device password issued");
    Ok(secret)
}

/// The salts of an account's device passwords. The first one keeps those that strangers have seen so far.
fn template(node: &NodeContext, user: &BareJid, passwords: &[DevicePassword]) -> Credentials {
    let stream = node.stream_config();
    let fake = || decoy(&stream.decoy_secret, user.as_str(), stream.scram_iterations);
    passwords.first().map_or_else(fake, |password| password.credentials.clone())
}

fn spell(random: [u8; GROUPS * GROUP_CHARS]) -> Secret {
    let mut text = PREFIX.to_owned();
    for group in random.chunks(GROUP_CHARS) {
        text.push('-');
        text.extend(group.iter().map(|byte| char::from(ALPHABET[usize::from(*byte) % ALPHABET.len()])));
    }
    Secret::new(text)
}

/// Whether `secret` is a device password, or a mistyped one.
pub(in crate::auth) fn has_form(secret: &Secret) -> bool {
    let mut parts = secret.expose().trim().split('-');
    parts.next().is_some_and(|prefix| prefix.eq_ignore_ascii_case(PREFIX))
        && parts.map(str::len).eq([GROUP_CHARS; GROUPS])
}

/// Checks a device password that was sent by PLAIN. It costs one derivation, however many passwords the account has.
pub(in crate::auth) async fn check(
    node: &Arc<NodeContext>,
    user: &BareJid,
    secret: Secret,
) -> Result<PasswordCheck, StorageError> {
    let queries = (GetAccess { user: user.clone() }, ListDevicePasswords { user: user.clone() });
    let (access, passwords) = node.storage.ask(queries).await?;
    let template = template(node, user, &passwords);
    let derived = on_blocking_pool(node, move || template.with_password(secret.expose(), &[Hash::Sha256]));
    let stamp = derived.await.ok_or(StorageError::Unknown)?.and_then(|keys| keys.stamp());
    let found =
        passwords.iter().find(|password| stamp.is_some_and(|stamp| password.credentials.has_stamp(stamp)));
    Ok(super::checked(access.as_deref(), found.map(|password| TokenBasis::DevicePassword(password.agent.id))))
}
