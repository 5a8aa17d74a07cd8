//! PURE: private keys. ring reads fewer forms than OpenSSL, and gives no reason when it refuses one.

use std::sync::Arc;

use p256::elliptic_curve::sec1::ToSec1Point as _;
use rustls::crypto::ring::sign::any_supported_type;
use rustls::pki_types::{PrivateKeyDer, PrivateSec1KeyDer};
use rustls::sign::SigningKey;
use x509_parser::asn1_rs::{Any, FromDer as _, Tag};
use yasna::models::ObjectIdentifier;

/// The object identifiers of RFC 8017 §A.1, RFC 5480 §2.1.1, RFC 3279 §2.3.2 and RFC 8410 §3.
const RSA: &[u64] = &[1, 2, 840, 113_549, 1, 1, 1];
const RSA_PSS: &[u64] = &[1, 2, 840, 113_549, 1, 1, 10];
const ELLIPTIC: &[u64] = &[1, 2, 840, 10_045, 2, 1];
const P_256: &[u64] = &[1, 2, 840, 10_045, 3, 1, 7];
const P_384: &[u64] = &[1, 3, 132, 0, 34];
const P_521: &[u64] = &[1, 3, 132, 0, 35];
const DSA: &[u64] = &[1, 2, 840, 10_040, 4, 1];
const ED448: &[u64] = &[1, 3, 101, 113];

/// Why a private key cannot be used. The text contains no part of the key.
#[derive(Debug, thiserror::Error)]
pub enum UnusableKey {
    /// Its algorithm, curve or size, as a phrase.
    #[error(
        "the key {0}, which is not supported: get a new certificate for a key that is P-256, P-384, Ed25519, or RSA \
         with 2048, 3072 or 4096 bits, such as one from `openssl ecparam -genkey -name prime256v1`"
    )]
    Unsupported(String),
    /// RFC 5480 §2.1.1 forbids this form.
    #[error(
        "the key has its curve's parameters instead of its name: convert it with `openssl ec -in OLD -out NEW \
         -param_enc named_curve`, and get a new certificate if that has them too"
    )]
    ExplicitCurve,
    /// It has a supported type, or none at all.
    #[error(
        "the key is damaged, or has unusual parameters: inspect it with `openssl pkey -in FILE -check -noout`"
    )]
    Invalid,
}

/// A private key that can sign.
pub struct PrivateKey {
    /// The key in a form that rustls accepts.
    pub der: PrivateKeyDer<'static>,
    /// Signs with it.
    pub signing: Arc<dyn SigningKey>,
}

impl PrivateKey {
    /// Reads a key. An elliptic curve key may lack its public half, as those from Java's keystores do.
    ///
    /// # Errors
    /// [`UnusableKey`].
    pub fn new(der: PrivateKeyDer<'static>) -> Result<Self, UnusableKey> {
        if let Ok(signing) = any_supported_type(&der) {
            return Ok(PrivateKey { der, signing });
        }

        let der = rewrite(&der)?;
        let signing = any_supported_type(&der).map_err(|_| UnusableKey::Invalid)?;
        Ok(PrivateKey { der, signing })
    }
}

impl Clone for PrivateKey {
    fn clone(&self) -> Self {
        PrivateKey { der: self.der.clone_key(), signing: Arc::clone(&self.signing) }
    }
}

/// Gives a key that ring has refused the form that it expects, or finds out why there is none.
fn rewrite(key: &PrivateKeyDer<'_>) -> Result<PrivateKeyDer<'static>, UnusableKey> {
    match (key, fields(key.secret_der()).as_slice()) {
        (PrivateKeyDer::Pkcs1(_), rsa) => Err(rsa_flaw(rsa)),
        // RFC 5915 §3.
        (PrivateKeyDer::Sec1(_), [_, scalar, parameters, ..]) => {
            with_public_key(values(parameters.data).first(), scalar.data)
        }
        // RFC 5958 §2.
        (PrivateKeyDer::Pkcs8(_), [_, algorithm, content, ..]) => {
            let algorithm = values(algorithm.data);
            match (identifier(algorithm.first()).as_slice(), fields(content.data).as_slice()) {
                (ELLIPTIC, [_, scalar, ..]) => with_public_key(algorithm.get(1), scalar.data),
                (RSA, rsa) => Err(rsa_flaw(rsa)),
                (RSA_PSS, _) => Err(UnusableKey::Unsupported("is restricted to RSA-PSS".to_owned())),
                (DSA, _) => Err(UnusableKey::Unsupported("is DSA".to_owned())),
                (ED448, _) => Err(UnusableKey::Unsupported("is Ed448".to_owned())),
                ([] | ELLIPTIC, _) => Err(UnusableKey::Invalid),
                _ => Err(UnusableKey::Unsupported("has an unknown algorithm".to_owned())),
            }
        }
        _ => Err(UnusableKey::Invalid),
    }
}

/// RFC 8017 §A.1.2: the modulus is the second field.
fn rsa_flaw(fields: &[Any<'_>]) -> UnusableKey {
    let Some(modulus) = fields.get(1) else { return UnusableKey::Invalid };
    match modulus.data.iter().skip_while(|byte| **byte == 0).count() * 8 {
        2048 | 3072 | 4096 => UnusableKey::Invalid,
        bits => UnusableKey::Unsupported(format!("is RSA with {bits} bits")),
    }
}

/// RFC 5915 §3: the key with its uncompressed public point, which is optional there, but which ring requires.
fn with_public_key(curve: Option<&Any<'_>>, scalar: &[u8]) -> Result<PrivateKeyDer<'static>, UnusableKey> {
    if curve.is_some_and(|curve| curve.tag() == Tag::Sequence) {
        return Err(UnusableKey::ExplicitCurve);
    }

    // Some encoders write the scalar as a signed number. `from_slice` restores the zeros that it needs.
    let scalar = scalar.strip_prefix(&[0]).unwrap_or(scalar);
    let curve = identifier(curve);
    match curve.as_slice() {
        P_256 => {
            let key = p256::SecretKey::from_slice(scalar).map_err(|_| UnusableKey::Invalid)?;
            Ok(encode(&curve, &key.to_bytes(), key.public_key().to_sec1_point(false).as_bytes()))
        }
        P_384 => {
            let key = p384::SecretKey::from_slice(scalar).map_err(|_| UnusableKey::Invalid)?;
            Ok(encode(&curve, &key.to_bytes(), key.public_key().to_sec1_point(false).as_bytes()))
        }
        P_521 => Err(UnusableKey::Unsupported("is on the curve P-521".to_owned())),
        [] => Err(UnusableKey::Invalid),
        _ => Err(UnusableKey::Unsupported("is on an uncommon curve".to_owned())),
    }
}

fn encode(curve: &[u64], scalar: &[u8], point: &[u8]) -> PrivateKeyDer<'static> {
    let curve = ObjectIdentifier::from_slice(curve);
    let der = yasna::construct_der(|key| {
        key.write_sequence(|fields| {
            fields.next().write_u8(1);
            fields.next().write_bytes(scalar);
            fields.next().write_tagged(yasna::Tag::context(0), |field| field.write_oid(&curve));
            fields.next().write_tagged(yasna::Tag::context(1), |field| {
                field.write_bitvec_bytes(point, point.len() * 8)
            });
        });
    });
    PrivateSec1KeyDer::from(der).into()
}

/// The fields of an ASN.1 sequence.
fn fields(der: &[u8]) -> Vec<Any<'_>> {
    values(der).first().map_or_default(|sequence| values(sequence.data))
}

/// Consecutive ASN.1 values, up to the first that is damaged.
fn values(mut der: &[u8]) -> Vec<Any<'_>> {
    let mut values = Vec::new();
    while let Ok((rest, value)) = Any::from_der(der) {
        values.push(value);
        der = rest;
    }
    values
}

/// The numbers of an object identifier. Empty for any other value.
fn identifier(value: Option<&Any<'_>>) -> Vec<u64> {
    let Some(Ok(identifier)) = value.map(Any::as_oid) else { return Vec::new() };
    identifier.iter().map_or_default(Iterator::collect)
}
