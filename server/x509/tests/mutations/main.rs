//! The verifier refuses flawed and altered certificate chains.
#![cfg(test)]

mod properties;

use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;

use properties::{VALID, check};

#[test]
fn only_the_valid_seeds_are_accepted() {
    let seeds = concat!(env!("CARGO_MANIFEST_DIR"), "/../../proto/fuzz/seeds/x509_chain");
    for seed in std::fs::read_dir(seeds).unwrap() {
        let path = seed.unwrap().path();
        println!("{}", path.display());
        check(&std::fs::read(path).unwrap());
    }
}

/// The signature does not cover the end of a certificate, which names its algorithm and its number of unused bits.
#[test]
fn an_altered_signature_field_is_refused() {
    const UNSIGNED_BYTES: usize = 90;
    for valid in VALID {
        for index in valid.len() - UNSIGNED_BYTES..valid.len() {
            let mut chain = valid.to_vec();
            chain[index] ^= 1;
            check(&chain);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(509), ..ProptestConfig::default() })]
    #[test]
    fn an_altered_chain_is_refused(valid in select(VALID.to_vec()), place in any::<Index>(), bits in 1..=u8::MAX) {
        let mut chain = valid.to_vec();
        *place.get_mut(&mut chain) ^= bits;
        check(&chain);
    }
}
