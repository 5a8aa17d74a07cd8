//! Encrypts a message for one browser (RFC 8291), as a single record of `aes128gcm` (RFC 8188).

use base64::Engine as _;
use base64::alphabet::URL_SAFE;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::agreement::{ECDH_P256, EphemeralPrivateKey, UnparsedPublicKey, agree_ephemeral};
use ring::error::Unspecified;
use ring::hmac;
use ring::rand::{SystemRandom, generate};

/// Browsers omit the padding, and some libraries add it.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &URL_SAFE,
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent),
);

/// The size of an uncompressed point on P-256.
const PUBLIC_KEY_BYTES: u8 = 65;
const RECORD_BYTES: u32 = 4_096;
/// RFC 8188 §2: ends the content of the last record.
const LAST_RECORD: u8 = 2;

/// The keys of a subscription.
pub(super) struct BrowserKeys {
    public: [u8; PUBLIC_KEY_BYTES as usize],
    auth: [u8; 16],
}

impl BrowserKeys {
    /// Decodes `p256dh` and `auth` of the Push API. The point is checked by [`encrypt`](Self::encrypt).
    pub(super) fn decode(p256dh: &str, auth: &str) -> Option<Self> {
        let decode = |text: &str| BASE64.decode(text.replace('+', "-").replace('/', "_")).ok();
        Some(BrowserKeys { public: decode(p256dh)?.try_into().ok()?, auth: decode(auth)?.try_into().ok()? })
    }

    /// A value that is the same for the same `text`, and tells the push service nothing about it.
    pub(super) fn disguise(&self, text: &str) -> hmac::Tag {
        mac(&self.auth, &[b"topic\0", text.as_bytes()])
    }

    /// The body of a request with this content.
    pub(super) fn encrypt(&self, content: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let random = SystemRandom::new();
        let private = EphemeralPrivateKey::generate(&ECDH_P256, &random)?;
        let public = private.compute_public_key()?;
        let salt = generate::<[u8; 16]>(&random)?.expose();
        let browser = UnparsedPublicKey::new(&ECDH_P256, &self.public);
        agree_ephemeral(private, &browser, |secret| self.seal(secret, public.as_ref(), salt, content))?
    }

    /// PURE: §3.4. Each output of HKDF fits into one block, so it is one HMAC.
    fn seal(
        &self,
        secret: &[u8],
        sender: &[u8],
        salt: [u8; 16],
        content: &[u8],
    ) -> Result<Vec<u8>, Unspecified> {
        let combined = mac(&self.auth, &[secret]);
        let material = mac(combined.as_ref(), &[b"WebPush: info\0", &self.public, sender, &[1]]);
        let root = mac(&salt, &[material.as_ref()]);
        let key = mac(root.as_ref(), &[b"Content-Encoding: aes128gcm\0\x01"]);
        let nonce = mac(root.as_ref(), &[b"Content-Encoding: nonce\0\x01"]);
        let key = LessSafeKey::new(UnboundKey::new(&AES_128_GCM, &key.as_ref()[..16])?);
        let mut record = [content, &[LAST_RECORD]].concat();
        let nonce = Nonce::try_assume_unique_for_key(&nonce.as_ref()[..12])?;
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut record)?;
        Ok([&salt[..], &RECORD_BYTES.to_be_bytes(), &[PUBLIC_KEY_BYTES], sender, &record].concat())
    }
}

fn mac(key: &[u8], parts: &[&[u8]]) -> hmac::Tag {
    hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), &parts.concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    const BROWSER: &str =
        "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
    const AUTH: &str = "BTBZMqHH6r4Tts7J_aSIgg";

    /// RFC 8291 §5 and appendix A.
    #[test]
    fn the_example_of_the_rfc_is_reproduced() {
        let [secret, sender, salt, body] = [
            "kyrL1jIIOHEzg3sM2ZWRHDRB62YACZhhSlknJ672kSs",
            "BP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A8",
            "DGv6ra1nlYgDCS1FRnbzlw",
            "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A_\
             yl95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN",
        ]
        .map(|text| BASE64.decode(text).unwrap());
        let keys = BrowserKeys::decode(BROWSER, AUTH).unwrap();
        let content = b"When I grow up, I want to be a watermelon";
        assert_eq!(keys.seal(&secret, &sender, salt.try_into().unwrap(), content), Ok(body));
    }

    #[test]
    fn keys_may_have_padding_but_must_be_on_the_curve() {
        let padded = BrowserKeys::decode(&format!("{BROWSER}="), &format!("{}==", AUTH.replace('_', "/")));
        assert!(padded.unwrap().encrypt(b"").is_ok());
        assert!(BrowserKeys::decode(&BROWSER.replace("BCVx", "BCVy"), AUTH).unwrap().encrypt(b"").is_err());
        assert!(BrowserKeys::decode(AUTH, AUTH).is_none());
    }
}
