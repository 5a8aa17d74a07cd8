//! Lists and finds files for operators.

use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_storage::{GetUploads, ListUploadOwners, ListUploadsOf, StorageError, Upload, UploadId};

use super::{expiry, http, slot};

/// A file with its owner.
#[derive(Debug)]
pub struct OwnedFile {
    /// The id, as in the URL.
    pub id: String,
    /// The user, or the domain of a component.
    pub owner: BareJid,
    /// The download URL. It is only a path while uploads are unavailable.
    pub url: String,
    /// The record, with the expiry time under the current setting.
    pub upload: Upload,
}

impl OwnedFile {
    pub(super) fn new(node: &NodeContext, id: &UploadId, owner: BareJid, upload: Upload) -> Self {
        let config = node.config();
        let domain = owner.domain().as_str();
        // Every domain serves every file, so any of them will do for a component.
        let host = if config.serves(domain) {
            Some(domain)
        } else {
            config.xmpp.domains.first().map(String::as_str)
        };
        let base = host.and_then(|host| config.upload_url(host)).unwrap_or_default();
        let url = format!("{base}{}", slot::path(id, &upload.name));
        let expires = expiry::of_file(node, &upload);
        OwnedFile { id: slot::id_text(id), owner, url, upload: Upload { expires, ..upload } }
    }
}

/// Files in the order of their ids.
#[derive(Debug)]
pub struct FilePage {
    /// The files. There may be none, although more follow.
    pub files: Vec<OwnedFile>,
    /// The id after which the next page begins; `None` for the last page.
    pub next: Option<String>,
}

/// The next files of `owner`, or of everybody.
///
/// # Errors
/// The store is unavailable.
pub async fn list_files(
    node: &NodeContext,
    owner: Option<BareJid>,
    after: Option<UploadId>,
) -> Result<FilePage, StorageError> {
    let Some(owner) = owner else { return read_page(node, after, u64::MAX).await };
    let page = node.storage.ask(ListUploadsOf { user: owner.clone(), after }).await?;
    let next = if page.more { page.rows.last().map(|(id, _)| slot::id_text(id)) } else { None };
    let files = page.rows.into_iter().map(|(id, upload)| OwnedFile::new(node, &id, owner.clone(), upload));
    Ok(FilePage { files: files.collect(), next })
}

async fn read_page(
    node: &NodeContext,
    after: Option<UploadId>,
    limit: u64,
) -> Result<FilePage, StorageError> {
    let page = node.storage.ask(ListUploadOwners { after, limit }).await?;
    let next = if page.more { page.rows.last().map(|(id, _)| slot::id_text(id)) } else { None };
    let ids: Vec<UploadId> = page.rows.iter().map(|(id, _)| *id).collect();
    let uploads = node.storage.ask(GetUploads { ids }).await?;
    let rows = page.rows.into_iter().zip(uploads);
    let files = rows.filter_map(|((id, owner), upload)| Some(OwnedFile::new(node, &id, owner, upload?)));
    Ok(FilePage { files: files.collect(), next })
}

/// The file with this URL or id. An imported file is also found by its old URL.
///
/// # Errors
/// The store is unavailable.
pub async fn find_file(node: &NodeContext, url: &str) -> Result<Option<OwnedFile>, StorageError> {
    let id = match slot::read_id(url) {
        Some(id) => Some(id),
        None => http::find_by_path(node, path_of(url)).await?.map(|(id, _)| id),
    };
    let Some(id) = id else { return Ok(None) };
    let before = u128::from_be_bytes(id).checked_sub(1).map(u128::to_be_bytes);
    Ok(read_page(node, before, 1).await?.files.pop().filter(|file| file.id == slot::id_text(&id)))
}

/// PURE: the path of a URL with any scheme. That of an encrypted file is `aesgcm`, and its fragment is the key (XEP-0454).
pub(super) fn path_of(url: &str) -> &str {
    let url = url.split(['?', '#']).next().unwrap_or(url);
    let Some((_, rest)) = url.split_once("://") else { return url };
    rest.find('/').map_or("", |slash| &rest[slash..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_accepted_as_users_paste_it() {
        for url in [
            "https://example.org:5281/upload/1/a%20b",
            "aesgcm://example.org/upload/1/a%20b#00ff",
            "https://example.org/upload/1/a%20b?from=https://example.net/",
            "/upload/1/a%20b",
        ] {
            assert_eq!(path_of(url), "/upload/1/a%20b", "{url}");
        }
        assert_eq!(path_of("https://example.org"), "");
    }
}
