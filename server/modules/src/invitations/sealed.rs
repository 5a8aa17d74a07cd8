//! Values that a browser keeps for the server, in a cookie or a URL. They are encrypted and expire. All nodes have the key, so
//! the next request can arrive at any of them.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;
use serde::Serialize;
use serde::de::DeserializeOwned;

use althing_engine::auth::signing_key;
use althing_engine::core::context::NodeContext;

/// Encrypts a value for the purpose `name`. `None` until the node has read the shared secret.
pub fn seal(node: &NodeContext, name: &str, value: &impl Serialize, lifetime: Duration) -> Option<String> {
    seal_bytes(node, name, &serde_json::to_vec(value).ok()?, lifetime)
}

/// Returns `None` if the text is altered, expired, or was sealed under another name.
pub fn open<T: DeserializeOwned>(node: &NodeContext, name: &str, text: &str) -> Option<T> {
    serde_json::from_slice(&open_bytes(node, name, text)?).ok()
}

/// Each name has its own key, so one value cannot stand in for another.
fn key(node: &NodeContext, name: &str) -> Option<LessSafeKey> {
    let key = hmac::sign(&signing_key(node, "cookies")?, name.as_bytes());
    UnboundKey::new(&CHACHA20_POLY1305, key.as_ref()).ok().map(LessSafeKey::new)
}

fn seal_bytes(node: &NodeContext, name: &str, value: &[u8], lifetime: Duration) -> Option<String> {
    let nonce = node.random::<NONCE_LEN>()?;
    let mut bytes = [&node.now().after(lifetime).as_millis().to_be_bytes(), value].concat();
    key(node, name)?
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
        .ok()?;
    Some(URL_SAFE_NO_PAD.encode([nonce.as_slice(), &bytes].concat()))
}

fn open_bytes(node: &NodeContext, name: &str, text: &str) -> Option<Vec<u8>> {
    let mut bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
    let (nonce, sealed) = bytes.split_first_chunk_mut()?;
    let plain =
        key(node, name)?.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed).ok()?;

    let (expires, value) = plain.split_first_chunk()?;
    (u64::from_be_bytes(*expires) > node.now().as_millis()).then(|| value.to_vec())
}
