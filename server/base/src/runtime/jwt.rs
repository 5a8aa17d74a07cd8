//! Signs JSON Web Tokens (RFC 7519) with a private key, as push services and OAuth servers require.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair,
};
use rustls_pki_types::PrivatePkcs8KeyDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::{Map, Value};

/// Why no token can be signed. The text never quotes the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    /// The text has no key in PKCS #8.
    #[error("the key must be in PEM, beginning with -----BEGIN PRIVATE KEY-----")]
    NotPem,
    /// The key is damaged, or of another type.
    #[error("the key must be a P-256 key, or an RSA key of 2,048 to 4,096 bits")]
    UnsupportedKey,
    /// The operating system has provided no random numbers.
    #[error("no random numbers are available")]
    NoRandom,
}

/// A private key. Its type decides the algorithm: `ES256` or `RS256` (RFC 7518 §3.1).
pub struct SigningKey(Pair);

enum Pair {
    P256(EcdsaKeyPair),
    Rsa(RsaKeyPair),
}

impl SigningKey {
    /// Generates a P-256 key in PKCS #8.
    ///
    /// # Errors
    /// [`JwtError::NoRandom`].
    pub fn generate() -> Result<Vec<u8>, JwtError> {
        let key = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &SystemRandom::new());
        key.map(|key| key.as_ref().to_vec()).map_err(|_| JwtError::NoRandom)
    }

    /// Reads a key in PKCS #8.
    ///
    /// # Errors
    /// [`JwtError::UnsupportedKey`].
    pub fn from_der(der: &[u8]) -> Result<Self, JwtError> {
        EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, der, &SystemRandom::new())
            .map(Pair::P256)
            .or_else(|_| RsaKeyPair::from_pkcs8(der).map(Pair::Rsa))
            .map(SigningKey)
            .map_err(|_| JwtError::UnsupportedKey)
    }

    /// Reads the first `PRIVATE KEY` of a PEM text.
    ///
    /// # Errors
    /// [`JwtError::NotPem`] or [`JwtError::UnsupportedKey`].
    pub fn from_pem(pem: &str) -> Result<Self, JwtError> {
        let pem = althing_proto::text::decode_pem(pem.into());
        let key = PrivatePkcs8KeyDer::from_pem_slice(&pem).map_err(|_| JwtError::NotPem)?;
        Self::from_der(key.secret_pkcs8_der())
    }

    /// The public key. For P-256, it is an uncompressed point.
    pub fn public_key(&self) -> &[u8] {
        match &self.0 {
            Pair::P256(pair) => pair.public_key().as_ref(),
            Pair::Rsa(pair) => pair.public_key().as_ref(),
        }
    }

    /// A token with these claims. `header` gets the field `alg`.
    ///
    /// # Errors
    /// [`JwtError::NoRandom`].
    pub fn sign(&self, mut header: Map<String, Value>, claims: &Value) -> Result<String, JwtError> {
        let algorithm = if matches!(self.0, Pair::P256(_)) { "ES256" } else { "RS256" };
        header.insert("alg".to_owned(), algorithm.into());
        let encode = |part: &Value| URL_SAFE_NO_PAD.encode(part.to_string());
        let text = format!("{}.{}", encode(&header.into()), encode(claims));
        let random = SystemRandom::new();
        let signature = match &self.0 {
            Pair::P256(pair) => pair.sign(&random, text.as_bytes()).map(|it| it.as_ref().to_vec()),
            Pair::Rsa(pair) => {
                let mut signature = vec![0; pair.public().modulus_len()];
                pair.sign(&RSA_PKCS1_SHA256, &random, text.as_bytes(), &mut signature).map(|()| signature)
            }
        };
        Ok(format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature.map_err(|_| JwtError::NoRandom)?)))
    }
}
