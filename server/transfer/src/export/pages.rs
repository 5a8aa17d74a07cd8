//! The personal export in pages, for the API. No state is kept between them, so any node can write the next one.

use std::io::Write as _;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::BoxFuture;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use serde::{Deserialize, Serialize};

use althing_base::runtime::random::random_bytes;
use althing_cluster::wire;
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_storage::{GetAccountStatus, ListDeletions, StorageError};

use super::{ARCHIVE, EXTENSION, Export, PAGE_BYTES, PIE, Stage};
use crate::observer::Observer;
use crate::server::LocalStore;
use crate::settings::ImportSettings;
use crate::store::{Holder, Store};

/// How long a page is filled. Searching many rooms may find nothing for longer than a request can last.
const PAGE_TIME: Duration = Duration::from_secs(2);

/// A part of the document.
pub struct PersonalPage {
    /// Its text, which continues the previous page.
    pub xml: String,
    /// The cursor of the next page, unless this is the last.
    pub next: Option<String>,
}

/// The cursor was not issued for this account.
#[derive(Debug, thiserror::Error)]
#[error("`after` is not a `next` cursor from an export of this account: start again without it")]
pub struct InvalidCursor;

/// The state between two pages. It is encrypted, because it can name a hidden room or a room of another domain.
#[derive(Serialize, Deserialize)]
struct Cursor {
    user: BareJid,
    holder: Holder,
    stage: Stage,
    /// The number of open elements.
    depth: usize,
}

impl Cursor {
    fn seal(&self, key: &LessSafeKey) -> anyhow::Result<String> {
        let nonce = random_bytes()?;
        let mut bytes = wire::encode(self)?;
        key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes)
            .map_err(anyhow::Error::msg)?;
        Ok(URL_SAFE_NO_PAD.encode([&nonce[..], &bytes].concat()))
    }

    fn open(text: &str, key: &LessSafeKey) -> Option<Self> {
        let mut bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut()?;
        let plain = key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed).ok()?;
        wire::decode(plain).ok()
    }
}

/// Reads a page of a user's personal export from a running node. It fails with [`InvalidCursor`], with a [`StorageError`], or
/// because stored data is damaged. The values of plug-ins can include what a user must not know, such as a verification code.
pub fn personal_page(
    node: &NodeContext,
    user: BareJid,
    after: Option<String>,
    with_plugin_values: bool,
) -> BoxFuture<'_, anyhow::Result<PersonalPage>> {
    Box::pin(async move {
        let secret = *node.stream_secret.get().ok_or(StorageError::Busy)?;
        let storage = node.storage.clone();
        let runtime = node.runtime.clone();
        let server = Box::new(LocalStore { storage, settings: ImportSettings::of_node(node), runtime });
        let task = node.runtime.spawn_blocking(move || {
            let mut store = Store::new(server, Observer::default())?;
            store.plugins = (!with_plugin_values).then(Vec::new);
            write_page(&mut store, &secret, &user, after.as_deref(), PAGE_TIME)
        });
        task.await?
    })
}

/// Writes at least one stage, and more for `time`. `secret` is the same on all nodes.
pub(crate) fn write_page(
    store: &mut Store,
    secret: &[u8],
    user: &BareJid,
    after: Option<&str>,
    time: Duration,
) -> anyhow::Result<PersonalPage> {
    // A release that changes `Cursor` or `Stage` must change this label.
    let key = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret), b"export cursors 2");
    let key = UnboundKey::new(&CHACHA20_POLY1305, key.as_ref()).map_err(anyhow::Error::msg)?;
    let key = LessSafeKey::new(key);

    let began = Instant::now();
    let mut xml = Vec::new();
    let unknown = || StorageError::UnknownUser { user: user.clone() };
    let holder = store.holder(user)?.ok_or_else(unknown)?;

    let mut export = Export { is_personal: true, ..Export::new(store, &mut xml) };
    let mut stage = if let Some(text) = after {
        let cursor = Cursor::open(text, &key).filter(|it| it.user == *user && it.holder == holder);
        let Cursor { stage, depth, .. } = cursor.ok_or(InvalidCursor)?;
        export.out.open = open_elements(&stage, depth);
        export.continue_user(user, stage)?
    } else {
        let status = export.store.ask(GetAccountStatus { user: user.clone() })?.ok_or_else(unknown)?;
        export.out.begin_document()?;
        export.out.start("host", PIE, &[("jid", user.domain().as_str())])?;
        export.begin_user(user, &status)?
    };

    while !matches!(stage, Stage::Done) && export.out.bytes < PAGE_BYTES && began.elapsed() < time {
        stage = export.continue_user(user, stage)?;
    }

    // A deletion has removed data meanwhile, so the document must not look complete.
    if export.store.ask(ListDeletions)?.contains(user) || export.store.holder(user)?.as_ref() != Some(&holder)
    {
        return Err(unknown().into());
    }

    let depth = export.out.open.len();
    let next = if matches!(stage, Stage::Done) {
        (0..depth).try_for_each(|_| export.out.end())?;
        None
    } else {
        Some(Cursor { user: user.clone(), holder, stage, depth }.seal(&key)?)
    };
    export.out.file.flush()?;
    drop(export);
    Ok(PersonalPage { xml: String::from_utf8(xml)?, next })
}

/// The first `depth` of the elements that can be open before a stage.
fn open_elements(stage: &Stage, depth: usize) -> Vec<(&'static str, &'static str)> {
    let inner: &[_] = match stage {
        Stage::Waiting { .. } => &[("offline-messages", PIE)],
        Stage::Archive { .. } => &[("archive", ARCHIVE)],
        Stage::Room { .. } => &[("room", EXTENSION), ("archive", ARCHIVE)],
        Stage::NextRoom { .. } | Stage::Files { .. } | Stage::Done => &[],
    };
    [("server-data", PIE), ("host", PIE), ("user", PIE)].iter().chain(inner).take(depth).copied().collect()
}
