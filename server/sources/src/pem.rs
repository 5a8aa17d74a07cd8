//! PURE. Public keys and certificates in PEM (RFC 7468), as JWKs (RFC 7518 §6, RFC 8037 §2).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};
use x509_parser::pem::Pem;
use x509_parser::prelude::{FromDer as _, SubjectPublicKeyInfo};
use x509_parser::public_key::RSAPublicKey;

/// The object identifiers of RFC 8017 §A.1, RFC 5480 §2.1.1 and RFC 8410 §3.
const RSA: &str = "1.2.840.113549.1.1.1";
const ELLIPTIC: &str = "1.2.840.10045.2.1";
const P_256: &str = "1.2.840.10045.3.1.7";
const P_384: &str = "1.3.132.0.34";
const ED25519: &str = "1.3.101.112";

/// The keys in `text`. Blocks of other kinds are skipped. Of a certificate, only the key counts.
pub(crate) fn read_keys(text: &[u8]) -> Vec<Value> {
    Pem::iter_from_buffer(text).map_while(Result::ok).filter_map(|block| key_of(&block)).collect()
}

fn key_of(block: &Pem) -> Option<Value> {
    let der = block.contents.as_slice();
    if let Ok(certificate) = block.parse_x509() {
        return public_key(certificate.public_key());
    }
    match SubjectPublicKeyInfo::from_der(der) {
        Ok((_, info)) => public_key(&info),
        Err(_) => rsa_key(der),
    }
}

fn public_key(info: &SubjectPublicKeyInfo<'_>) -> Option<Value> {
    let key: &[u8] = &info.subject_public_key.data;
    match info.algorithm.algorithm.to_id_string().as_str() {
        RSA => rsa_key(key),
        ELLIPTIC => {
            let curve = match info.algorithm.parameters.as_ref()?.as_oid().ok()?.to_id_string().as_str() {
                P_256 => "P-256",
                P_384 => "P-384",
                _ => return None,
            };
            // RFC 5480 §2.2: an uncompressed point.
            let point = key.strip_prefix(&[4])?;
            let (x, y) = point.split_at(point.len() / 2);
            Some(json!({"kty": "EC", "crv": curve, "x": encode(x), "y": encode(y)}))
        }
        ED25519 => Some(json!({"kty": "OKP", "crv": "Ed25519", "x": encode(key)})),
        _ => None,
    }
}

fn rsa_key(der: &[u8]) -> Option<Value> {
    let (_, key) = RSAPublicKey::from_der(der).ok()?;
    Some(json!({"kty": "RSA", "n": encode(key.modulus), "e": encode(key.exponent)}))
}

fn encode(bytes: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}
