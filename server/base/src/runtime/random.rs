//! Random bytes from the operating system, for code that runs without a node.

use anyhow::anyhow;
use data_encoding::HEXLOWER;
use ring::rand::{SecureRandom as _, SystemRandom};

/// Returns `N` random bytes that are fit for secrets.
///
/// # Errors
/// The system's generator has failed.
pub fn random_bytes<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| anyhow!("the system's random number generator failed"))?;
    Ok(bytes)
}

/// Returns 128 random bits as hexadecimal digits.
///
/// # Errors
/// As [`random_bytes`].
pub fn random_text() -> anyhow::Result<String> {
    Ok(HEXLOWER.encode(&random_bytes::<16>()?))
}
