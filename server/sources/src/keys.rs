//! The keys of an issuer of tokens (RFC 7517): how they are read, and when they are read again.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use hyper::{Request, Uri};
use jsonwebtoken::{Algorithm, DecodingKey};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use althing_base::config::{JwtSource, read_pem};
use althing_base::runtime::http_client::{HttpClient, empty};
use althing_cluster::boxed;
use althing_proto::text::decode_pem;

use super::steps::{Step, quote};
use super::{pem, shared_secret, web};

/// Keys of this age are read again, so that a withdrawn key stops working.
const REFRESH_AGE: Duration = Duration::from_mins(5);
/// Keys of this age are not used, even if they cannot be read again.
const MAX_AGE: Duration = Duration::from_hours(24);
/// Minimum time between two reads after a failure or for an unknown key, which everybody can name.
const MIN_READ_INTERVAL: Duration = Duration::from_secs(5);
/// The size of the smallest RSA key (RFC 7518 §3.3), in bytes.
const MIN_RSA_BYTES: usize = 256;
/// The size of the smallest shared secret (RFC 7518 §3.2), in bytes.
const MIN_SECRET_BYTES: usize = 32;

/// A key with the algorithms that it verifies. They are all of its own type (RFC 8725 §3.1).
pub(crate) struct Key {
    pub(crate) id: Option<String>,
    pub(crate) algorithms: Vec<Algorithm>,
    pub(crate) material: DecodingKey,
}

impl Key {
    /// Reads a JWK. Returns `None` for a key that is not for signatures, is too weak, or has an unknown algorithm.
    fn read(jwk: &Value, may_be_secret: bool) -> Option<Key> {
        use Algorithm::{ES256, ES384, EdDSA, HS256, HS384, HS512, PS256, PS384, PS512, RS256, RS384, RS512};

        let text = |name: &str| jwk.get(name).and_then(Value::as_str);
        let encoded = |name: &str| text(name).map(|value| value.trim_end_matches('='));
        let bytes = |name: &str| URL_SAFE_NO_PAD.decode(encoded(name)?).ok();
        let operations = jwk.get("key_ops").and_then(Value::as_array);
        let may_verify = operations.is_none_or(|all| all.iter().any(|one| one.as_str() == Some("verify")));
        if text("use").is_some_and(|purpose| purpose != "sig") || !may_verify {
            return None;
        }
        let (algorithms, material) = match (text("kty")?, text("crv")) {
            ("RSA", _) => {
                // Some issuers write the modulus as a signed number.
                let modulus: Vec<u8> = bytes("n")?.into_iter().skip_while(|byte| *byte == 0).collect();
                let key = DecodingKey::from_rsa_raw_components(&modulus, &bytes("e")?);
                let key = (modulus.len() >= MIN_RSA_BYTES).then_some(key)?;
                (vec![RS256, RS384, RS512, PS256, PS384, PS512], key)
            }
            ("EC", Some(curve @ ("P-256" | "P-384"))) => {
                let key = DecodingKey::from_ec_components(encoded("x")?, encoded("y")?).ok()?;
                (vec![if curve == "P-256" { ES256 } else { ES384 }], key)
            }
            ("OKP", Some("Ed25519")) => (vec![EdDSA], DecodingKey::from_ed_components(encoded("x")?).ok()?),
            ("oct", _) if may_be_secret => {
                let secret = bytes("k").filter(|secret| secret.len() >= MIN_SECRET_BYTES)?;
                (vec![HS256, HS384, HS512], DecodingKey::from_secret(&secret).ok()?)
            }
            _ => return None,
        };
        let algorithms = match text("alg") {
            Some(name) => vec![name.parse::<Algorithm>().ok().filter(|named| algorithms.contains(named))?],
            None => algorithms,
        };
        Some(Key { id: text("kid").map(str::to_owned), algorithms, material })
    }

    /// Whether a token with this `kid` may be signed by the key.
    pub(crate) fn has_id(&self, id: Option<&str>) -> bool {
        id.is_none() || self.id.is_none() || self.id.as_deref() == id
    }
}

/// Reads a JWK Set, a single JWK, public keys in PEM, or a shared secret. Keys that cannot be used are skipped (RFC 7517 §5).
fn parse(text: &[u8], may_be_secret: bool) -> anyhow::Result<Arc<[Key]>> {
    let all = if text.trim_ascii_start().starts_with(b"{") {
        let set: Value = serde_json::from_slice(text).context("the keys are not JSON")?;
        set.get("keys").and_then(Value::as_array).cloned().unwrap_or_else(|| vec![set.clone()])
    } else {
        let found = pem::read_keys(text);
        let has_jwk = text.windows(5).any(|word| word == b"\"kty\"");
        ensure!(!found.is_empty() || !has_jwk, "JSON keys must begin with a brace: remove any comments");
        if found.is_empty() { Vec::from_iter(shared_secret::read_key(text)) } else { found }
    };
    let keys: Arc<[Key]> = all.iter().filter_map(|jwk| Key::read(jwk, may_be_secret)).collect();
    ensure!(
        !keys.is_empty(),
        "there is no JWK, and no public key in PEM, for signatures: RSA of 2048 bits or more, P-256, P-384, Ed25519, or in a file a secret of 32 bytes or more, as a JWK or as text without spaces. A secret that could be a public key, such as 32 bytes in hex or Base64, must be a JWK: see docs/operators/directories.md"
    );
    Ok(keys)
}

enum KeyLocation {
    File {
        path: PathBuf,
        /// Whether it had a secret in plain text when the configuration was loaded.
        has_plain_secret: bool,
    },
    /// A published secret would let everybody sign, so only public keys count here.
    Url(KeyUrl, HttpClient),
}

#[derive(PartialEq, Eq)]
enum KeyUrl {
    Keys(Uri),
    /// The OpenID configuration of this issuer, which has the URL of the keys.
    Discovery {
        url: Uri,
        issuer: String,
    },
}

impl KeyUrl {
    async fn fetch(&self, client: &HttpClient, time_limit: Duration) -> anyhow::Result<Bytes> {
        let deadline = Instant::now() + time_limit;
        let keys = match self {
            KeyUrl::Keys(url) => url.clone(),
            KeyUrl::Discovery { url, issuer } => {
                let answer = web::fetch(client, Request::get(url.clone()).body(empty())?, time_limit).await?;
                url_of_keys(&answer, url, issuer)?
            }
        };
        let time_left = deadline.saturating_duration_since(Instant::now());
        web::fetch(client, Request::get(keys).body(empty())?, time_left).await
    }
}

/// Reads the OpenID configuration that came from `url` (OpenID Connect Discovery §3, §4.3).
fn url_of_keys(json: &[u8], url: &Uri, issuer: &str) -> anyhow::Result<Uri> {
    let configuration: Value =
        serde_json::from_slice(json).context("the response from discovery_url is not JSON")?;
    let text = |name: &str| configuration.get(name).and_then(Value::as_str).unwrap_or_default();
    ensure!(
        text("issuer") == issuer,
        "discovery_url describes another issuer: \"{}\"",
        quote(text("issuer"))
    );
    let keys: Uri =
        text("jwks_uri").parse().context("the response from discovery_url has no valid jwks_uri")?;
    let is_safe = keys.scheme_str() == Some("https") || keys.scheme() == url.scheme();
    ensure!(is_safe, "the jwks_uri in the response from discovery_url does not begin with https://");
    Ok(keys)
}

#[derive(Clone, Default)]
struct Cache {
    /// The keys, and when they were read.
    keys: Option<(Arc<[Key]>, Instant)>,
    /// The keys are not read before this time.
    paused_until: Option<Instant>,
    /// Why the last read has failed.
    failure: Option<Step>,
}

impl Cache {
    fn is_paused(&self) -> bool {
        self.paused_until.is_some_and(|until| Instant::now() < until)
    }

    /// The keys, if they are younger than `age` and one of them has this id.
    fn matching(&self, id: Option<&str>, age: Duration) -> Option<Arc<[Key]>> {
        let (keys, read) = self.keys.as_ref()?;
        (read.elapsed() < age && keys.iter().any(|key| key.has_id(id))).then(|| Arc::clone(keys))
    }
}

/// The keys of one issuer.
pub(crate) struct KeySet {
    location: KeyLocation,
    cache: Mutex<Cache>,
    /// Permits one read at a time.
    reading: tokio::sync::Mutex<()>,
}

impl KeySet {
    /// Reads the files of the source. A URL is read at the first login, so a node starts while the issuer is down.
    pub(crate) fn load(config: &JwtSource) -> anyhow::Result<Self> {
        let mut cache = Cache::default();
        let location = match &config.keys_file {
            Some(file) => {
                let key = || format!("keys_file: {}", file.display());
                let text = read_pem(file).with_context(key)?;
                let keys = parse(&text, true).with_context(key)?;
                cache.keys = Some((keys, Instant::now()));
                KeyLocation::File {
                    path: file.clone(),
                    has_plain_secret: shared_secret::read_key(&text).is_some(),
                }
            }
            None => {
                let url = match &config.keys_url {
                    Some(url) => KeyUrl::Keys(url.parse().context("keys_url")?),
                    None => {
                        let url = config.discovery_url.as_deref().unwrap_or_default();
                        KeyUrl::Discovery {
                            url: url.parse().context("discovery_url")?,
                            issuer: config.issuer.clone(),
                        }
                    }
                };
                KeyLocation::Url(url, web::client(config.ca.as_deref())?)
            }
        };
        Ok(KeySet { location, cache: Mutex::new(cache), reading: tokio::sync::Mutex::new(()) })
    }

    /// The keys that the OpenID configuration at `url` names.
    pub(crate) fn discovered(url: Uri, issuer: String, client: HttpClient) -> Self {
        let location = KeyLocation::Url(KeyUrl::Discovery { url, issuer }, client);
        KeySet { location, cache: Mutex::default(), reading: tokio::sync::Mutex::new(()) }
    }

    /// Takes over the keys from the same URL, so that logins go on if a reload happens while the issuer is down.
    pub(crate) fn inherit(&self, old: &KeySet) {
        if matches!((&self.location, &old.location), (KeyLocation::Url(new, _), KeyLocation::Url(old, _)) if new == old)
        {
            let keys = old.cache.lock().keys.clone();
            self.cache.lock().keys = keys;
        }
    }

    fn cached(&self) -> Cache {
        self.cache.lock().clone()
    }

    /// Returns the keys if one of them has the id of a token, and `None` if the issuer has no such key.
    pub(crate) async fn find(
        &self,
        id: Option<&str>,
        time_limit: Duration,
        steps: &mut Vec<Step>,
    ) -> Result<Option<Arc<[Key]>>, Step> {
        let before = self.cached();
        if let Some(keys) = before.matching(id, REFRESH_AGE) {
            return Ok(Some(keys));
        }

        let _guard = match (self.reading.try_lock(), before.matching(id, MAX_AGE)) {
            (Ok(guard), _) => guard,
            // Only one login with a known key waits for a slow issuer.
            (Err(_), Some(keys)) => return Ok(Some(keys)),
            (Err(_), None) => self.reading.lock().await,
        };

        let now = self.cached();
        let mut failure = None;
        if !now.is_paused() && now.matching(id, REFRESH_AGE).is_none() {
            failure = self.refresh(id, time_limit).await;
        }

        let after = self.cached();
        match (after.matching(id, MAX_AGE), after.failure) {
            (Some(keys), _) => {
                steps.extend(failure);
                Ok(Some(keys))
            }
            (None, Some(failure)) => Err(failure),
            (None, None) => Ok(None),
        }
    }

    /// Returns keys that were read after the `old` ones, which do not verify a token. Everybody can send such a token, so the reads
    /// are as rare as for an unknown key.
    pub(crate) async fn find_newer(
        &self,
        old: &Arc<[Key]>,
        time_limit: Duration,
        steps: &mut Vec<Step>,
    ) -> Option<Arc<[Key]>> {
        let newer = |cache: Cache| cache.matching(None, MAX_AGE).filter(|keys| !Arc::ptr_eq(keys, old));
        let _turn = self.reading.lock().await;
        if !self.cached().is_paused() && newer(self.cached()).is_none() {
            steps.extend(self.refresh(None, time_limit).await);
            self.cache.lock().paused_until = Some(Instant::now() + MIN_READ_INTERVAL);
        }
        newer(self.cached())
    }

    /// Reads the keys into the cache. Returns the failure, if there is one.
    async fn refresh(&self, id: Option<&str>, time_limit: Duration) -> Option<Step> {
        let read = self.read(time_limit).await;
        let mut cache = self.cache.lock();
        cache.failure = match read {
            Ok(keys) => {
                cache.keys = Some((keys, Instant::now()));
                None
            }
            Err(error) => {
                let cure = "Check keys_url or discovery_url and ca, or keys_file, in sources.jwt.";
                Some(Step::unavailable("keys", error.to_string(), cure))
            }
        };
        if cache.failure.is_some() || cache.matching(id, REFRESH_AGE).is_none() {
            cache.paused_until = Some(Instant::now() + MIN_READ_INTERVAL);
        }
        cache.failure.clone()
    }

    async fn read(&self, time_limit: Duration) -> anyhow::Result<Arc<[Key]>> {
        match &self.location {
            KeyLocation::File { path, has_plain_secret } => {
                let text = decode_pem(timeout(time_limit, tokio::fs::read(path)).await??);
                // A failed download of public keys must not become a secret that others know.
                ensure!(
                    *has_plain_secret || shared_secret::read_key(&text).is_none(),
                    "the keys in the file were replaced by plain text: if it is a secret, run `althing reload`"
                );
                parse(&text, true)
            }
            KeyLocation::Url(url, client) => {
                parse(&boxed::future(url.fetch(client, time_limit)).await?, false)
            }
        }
    }
}
