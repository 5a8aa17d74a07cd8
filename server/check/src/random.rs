//! Random names, passwords and nonces.

use anyhow::ensure;
use data_encoding::HEXLOWER;
use ring::rand::{SecureRandom as _, SystemRandom};

pub(super) fn random_bytes<const N: usize>() -> anyhow::Result<[u8; N]> {
    let mut bytes = [0; N];
    ensure!(SystemRandom::new().fill(&mut bytes).is_ok(), "the system's random number generator failed");
    Ok(bytes)
}

/// 128 random bits as hexadecimal digits.
pub(super) fn random_text() -> anyhow::Result<String> {
    Ok(HEXLOWER.encode(&random_bytes::<16>()?))
}
