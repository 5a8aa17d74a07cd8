//! Lets jsonwebtoken verify signatures with ring (RFC 7518 §3), so that the binary has only one cryptography library.

use jsonwebtoken::Algorithm::{
    self, ES256, ES384, EdDSA, HS256, HS384, HS512, PS256, PS384, PS512, RS256, RS384, RS512,
};
use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::signature::{Error, Verifier};
use jsonwebtoken::{DecodingKey, DecodingKeyKind};
use ring::error::Unspecified;
use ring::hmac;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::InvalidAlgorithm.into()),
    // RFC 8725 §3.1: a public key must never serve as a shared secret.
    verifier_factory: |algorithm, key| match key.family() == algorithm.family() {
        true => Ok(Box::new(RingVerifier { algorithm: *algorithm, key: key.clone() })),
        false => Err(ErrorKind::InvalidAlgorithm.into()),
    },
    key_utils: KeyUtils::new_unimplemented(),
};

/// The provider is process-wide, so a program that embeds these crates and has its own keeps it.
pub(crate) fn install() {
    if CryptoProvider::try_get_default().is_none() {
        // This fails only if another thread was first.
        let _ = RING.install_default();
    }
}

struct RingVerifier {
    algorithm: Algorithm,
    key: DecodingKey,
}

impl JwtVerifier for RingVerifier {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for RingVerifier {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> Result<(), Error> {
        let bytes = || self.key.try_get_as_bytes().map_err(|_| Unspecified);
        let secret = |hash| hmac::verify(&hmac::Key::new(hash, bytes()?), message, signed);
        let curve = |curve: &'static dyn VerificationAlgorithm| {
            UnparsedPublicKey::new(curve, bytes()?).verify(message, signed)
        };
        let rsa = |padding| match self.key.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                RsaPublicKeyComponents { n, e }.verify(padding, message, signed)
            }
            DecodingKeyKind::SecretOrDer(_) => Err(Unspecified),
        };

        let result = match self.algorithm {
            HS256 => secret(hmac::HMAC_SHA256),
            HS384 => secret(hmac::HMAC_SHA384),
            HS512 => secret(hmac::HMAC_SHA512),
            ES256 => curve(&signature::ECDSA_P256_SHA256_FIXED),
            ES384 => curve(&signature::ECDSA_P384_SHA384_FIXED),
            EdDSA => curve(&signature::ED25519),
            RS256 => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            RS384 => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            RS512 => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            PS256 => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            PS384 => rsa(&signature::RSA_PSS_2048_8192_SHA384),
            PS512 => rsa(&signature::RSA_PSS_2048_8192_SHA512),
            _ => Err(Unspecified),
        };
        result.map_err(|Unspecified| Error::new())
    }
}
