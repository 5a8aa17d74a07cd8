//! PURE. The rule for a password that a person chooses on a page or at a prompt.
//!
//! It does not apply to passwords from programs and imports, which may be in use elsewhere already.

/// Minimum number of characters. `server/web/page/account.js` repeats it.
pub const MIN_PASSWORD_CHARS: usize = 8;

/// A password has fewer than [`MIN_PASSWORD_CHARS`] characters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the password is too short: choose one of at least {MIN_PASSWORD_CHARS} characters")]
pub struct PasswordTooShort;

/// Checks a password that a person has chosen.
///
/// # Errors
/// [`PasswordTooShort`].
pub fn check_length(password: &str) -> Result<(), PasswordTooShort> {
    if password.chars().count() < MIN_PASSWORD_CHARS { Err(PasswordTooShort) } else { Ok(()) }
}
