//! Random names, so that test runs do not find data of earlier ones.

use ring::rand::{SecureRandom, SystemRandom};

/// `bytes` random bytes in hexadecimal.
pub fn hex(bytes: usize) -> String {
    let mut buffer = vec![0_u8; bytes];
    // If the system had no random numbers, the TLS handshake would already have failed.
    if SystemRandom::new().fill(&mut buffer).is_err() {
        buffer.fill(0);
    }
    buffer.iter().map(|byte| format!("{byte:02x}")).collect()
}
