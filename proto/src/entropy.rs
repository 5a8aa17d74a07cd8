//! Unpredictable bytes, derived from a seed.
//!
//! This crate does not generate random numbers. The caller gives each stream a random seed, and all values that must be
//! unpredictable (stream ids, nonces, resources) are derived from it. The same seed gives the same values, as tests and
//! simulations need.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::hmac;

/// A stream of bytes: HMAC-SHA-256 of a counter, with the seed as its key. Without the seed, the bytes cannot be
/// distinguished from random ones, and no part allows conclusions about another.
pub struct Entropy {
    key: hmac::Key,
    counter: u64,
}

impl Entropy {
    /// Creates a stream of bytes. The seed must be random, and is only used once.
    pub fn from_seed(seed: [u8; 32]) -> Self {
        Entropy { key: hmac::Key::new(hmac::HMAC_SHA256, &seed), counter: 0 }
    }

    /// Fills `out`. Each call begins a new block; the rest of the previous one is not used.
    pub fn fill(&mut self, out: &mut [u8]) {
        for chunk in out.chunks_mut(32) {
            let block = hmac::sign(&self.key, &self.counter.to_be_bytes());
            // The counter never reaches 2^64; an overflow would only repeat bytes.
            self.counter = self.counter.wrapping_add(1);
            for (to, from) in chunk.iter_mut().zip(block.as_ref()) {
                *to = *from;
            }
        }
    }

    /// Returns `n_bytes` bytes as base64url text without padding. This text is valid in XML, in a resource and in SCRAM.
    pub fn token(&mut self, n_bytes: usize) -> String {
        let mut bytes = vec![0; n_bytes];
        self.fill(&mut bytes);
        URL_SAFE_NO_PAD.encode(bytes)
    }
}

// Does not show the key, because it must not be logged.
impl std::fmt::Debug for Entropy {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Entropy").field("counter", &self.counter).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_same_bytes_and_no_repeats() {
        let mut one = Entropy::from_seed([7; 32]);
        let mut two = Entropy::from_seed([7; 32]);
        let mut other = Entropy::from_seed([8; 32]);
        let tokens: Vec<String> = (0..100).map(|_| one.token(18)).collect();
        assert!(tokens.iter().all(|token| *token == two.token(18)));
        assert!(tokens.iter().all(|token| token.len() == 24 && *token != other.token(18)));
        let distinct: std::collections::HashSet<&String> = tokens.iter().collect();
        assert_eq!(distinct.len(), tokens.len());
    }

    #[test]
    fn long_fills_do_not_repeat_their_blocks() {
        let mut bytes = [0; 100];
        Entropy::from_seed([1; 32]).fill(&mut bytes);
        assert_ne!(bytes[..32], bytes[32..64]);
        assert!(bytes[96..].iter().any(|byte| *byte != 0));
    }
}
