//! X25519MLKEM768, the post-quantum key exchange of TLS 1.3 (draft-ietf-tls-ecdhe-mlkem §4).
//!
//! It joins ML-KEM-768 (FIPS 203) from the crate `ml-kem` with ring's X25519, and is secure while either of them is.
//! In both key shares and in the shared secret, the ML-KEM part comes first:
//!
//! | value          | ML-KEM-768                      | X25519               |
//! |----------------|---------------------------------|----------------------|
//! | client's share | encapsulation key (1,184 bytes) | public key, 32 bytes |
//! | server's share | ciphertext (1,088 bytes)        | public key, 32 bytes |
//! | shared secret  | 32 bytes                        | 32 bytes             |
//!
//! The server needs ring for SCRAM, tokens and ACME, and `ml-kem` for encrypted backups. The alternative, aws-lc-rs, would add a
//! second cryptography library in C to every build. A published test vector, OpenSSL and Chromium check this file.

use ml_kem::ml_kem_768::{DecapsulationKey, EncapsulationKey};
use ml_kem::{B32, Decapsulate as _, KeyExport as _, Seed, SharedKey, TryKeyInit as _};
use ring::rand::{SecureRandom as _, SystemRandom};
use rustls::crypto::ring::kx_group::X25519;
use rustls::crypto::{ActiveKeyExchange, CompletedKeyExchange, SharedSecret, SupportedKxGroup};
use rustls::ffdhe_groups::FfdheGroup;
use rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};
use zeroize::Zeroizing;

const X25519_KEY_BYTES: usize = 32;

const INVALID_SHARE: Error = Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare);

/// The group, for a provider of rustls.
#[derive(Debug)]
pub(crate) struct X25519MlKem768;

impl SupportedKxGroup for X25519MlKem768 {
    /// The client's side.
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let mut seed = Zeroizing::new(Seed::default());
        fill_randomly(&mut seed)?;
        Ok(Box::new(ClientExchange::start(&seed)?))
    }

    /// The server's side.
    fn start_and_complete(&self, client_share: &[u8]) -> Result<CompletedKeyExchange, Error> {
        let (encapsulation_key, curve_key) = split(client_share)?;
        // This includes the check of FIPS 203 §7.2, which the draft requires.
        let encapsulation_key =
            EncapsulationKey::new_from_slice(encapsulation_key).map_err(|_| INVALID_SHARE)?;
        let curve = X25519.start_and_complete(curve_key)?;

        // The library's own function for this would panic if the system has no random bytes.
        let mut randomness = Zeroizing::new(B32::default());
        fill_randomly(&mut randomness)?;
        let (ciphertext, key) = encapsulation_key.encapsulate_deterministic(&randomness);

        Ok(CompletedKeyExchange {
            group: self.name(),
            pub_key: [ciphertext.as_slice(), &curve.pub_key].concat(),
            secret: join_secrets(key, &curve.secret),
        })
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

/// A client's private keys, until the server's share arrives.
struct ClientExchange {
    decapsulation_key: DecapsulationKey,
    curve: Box<dyn ActiveKeyExchange>,
    share: Vec<u8>,
}

impl ClientExchange {
    fn start(seed: &Seed) -> Result<ClientExchange, Error> {
        let decapsulation_key = DecapsulationKey::from_seed(*seed);
        let curve = X25519.start()?;
        let share = [decapsulation_key.encapsulation_key().to_bytes().as_slice(), curve.pub_key()].concat();
        Ok(ClientExchange { decapsulation_key, curve, share })
    }
}

impl ActiveKeyExchange for ClientExchange {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, curve_key) = split(server_share)?;
        let curve_secret = self.curve.complete(curve_key)?;
        let key = self.decapsulation_key.decapsulate_slice(ciphertext).map_err(|_| INVALID_SHARE)?;
        Ok(join_secrets(key, &curve_secret))
    }

    /// The hello also carries the X25519 key as a share of its own, for servers without the hybrid.
    fn hybrid_component(&self) -> Option<(NamedGroup, &[u8])> {
        Some((self.curve.group(), self.curve.pub_key()))
    }

    fn complete_hybrid_component(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        self.curve.complete(server_share)
    }

    fn pub_key(&self) -> &[u8] {
        &self.share
    }

    fn ffdhe_group(&self) -> Option<FfdheGroup<'static>> {
        None
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

/// The ML-KEM part and the X25519 part of a share. The library checks the length of the first.
fn split(share: &[u8]) -> Result<(&[u8], &[u8; X25519_KEY_BYTES]), Error> {
    share.split_last_chunk().ok_or(INVALID_SHARE)
}

fn join_secrets(key: SharedKey, curve_secret: &SharedSecret) -> SharedSecret {
    let key = Zeroizing::new(key);
    SharedSecret::from([key.as_slice(), curve_secret.secret_bytes()].concat())
}

fn fill_randomly(bytes: &mut [u8]) -> Result<(), Error> {
    SystemRandom::new().fill(bytes).map_err(|_| Error::FailedToGetRandomBytes)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    /// A value of the published test vector.
    fn vector(name: &str) -> Vec<u8> {
        let text = include_str!("hybrid/mlkem768.txt");
        let hex = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(" = ")).unwrap();
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    }

    fn client_of_vector() -> Box<ClientExchange> {
        Box::new(ClientExchange::start(&Seed::try_from(vector("seed").as_slice()).unwrap()).unwrap())
    }

    #[test]
    fn the_client_reproduces_the_published_vector() {
        let client = client_of_vector();
        let (encapsulation_key, curve_key) = client.pub_key().split_at(1184);
        assert_eq!(encapsulation_key, vector("ek"));

        let curve = X25519.start_and_complete(curve_key).unwrap();
        let secret = client.complete(&[vector("c"), curve.pub_key].concat()).unwrap();
        assert_eq!(secret.secret_bytes(), [&vector("K"), curve.secret.secret_bytes()].concat());
    }

    #[test]
    fn the_server_agrees_with_that_client() {
        let client = client_of_vector();
        let server = X25519MlKem768.start_and_complete(client.pub_key()).unwrap();

        assert_eq!(server.pub_key.len(), 1088 + 32);
        assert_eq!(client.complete(&server.pub_key).unwrap().secret_bytes(), server.secret.secret_bytes());
    }

    #[test]
    fn no_part_of_a_share_is_used_twice() {
        let clients = [(); 2].map(|()| X25519MlKem768.start().unwrap().pub_key().to_vec());
        let servers = [(); 2].map(|()| X25519MlKem768.start_and_complete(&clients[0]).unwrap().pub_key);

        for [first, second] in [&clients, &servers] {
            let first = split(first).unwrap();
            let second = split(second).unwrap();
            assert_ne!(first.0, second.0);
            assert_ne!(first.1, second.1);
        }
    }

    #[test]
    fn the_server_refuses_invalid_keys() {
        let valid = client_of_vector().share;
        let coefficient_too_large = [&[0xff, 0xff], &valid[2..]].concat();
        let point_of_small_order = [&valid[..1184], &[0; 32]].concat();

        for share in [coefficient_too_large, point_of_small_order] {
            assert_eq!(X25519MlKem768.start_and_complete(&share).err(), Some(INVALID_SHARE));
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn shares_of_another_length_are_refused(share in vec(any::<u8>(), 0..1300)) {
            if share.len() != 1184 + 32 {
                prop_assert_eq!(X25519MlKem768.start_and_complete(&share).err(), Some(INVALID_SHARE));
            }
            if share.len() != 1088 + 32 {
                prop_assert_eq!(client_of_vector().complete(&share).err(), Some(INVALID_SHARE));
            }
        }
    }
}
