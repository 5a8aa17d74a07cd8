//! Finds and deletes the files of any owner.

use althing_storage::{IN_BUCKET, UploadId};
use althing_upload::{FilePage, OwnedFile, delete_file, find_file, list_files};

use crate::operations::parse_address;
use crate::operations::prelude::*;

/// List uploaded files
///
/// The files are sorted by id. Their URLs give access to their contents.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListFiles {
    /// Only the files of this user, or of the component with this domain.
    pub owner: Option<String>,
    /// Only the file with this URL or id.
    pub url: Option<String>,
    /// Only files of at least this many bytes.
    pub min_size: Option<u64>,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

/// An uploaded file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UploadedFile {
    /// The id.
    pub id: String,
    /// The user, or the domain of a component.
    pub owner: String,
    /// The download URL. It is only a path while uploads are disabled.
    pub url: String,
    /// The file name.
    pub name: String,
    /// The media type.
    pub content_type: String,
    /// The size in bytes.
    pub size: u64,
    /// When it was uploaded.
    pub uploaded: Time,
    /// When it expires. Null if it never does.
    pub expires: Option<Time>,
    /// Whether it is stored in the bucket.
    pub in_bucket: bool,
}

impl From<OwnedFile> for UploadedFile {
    fn from(OwnedFile { id, owner, url, upload }: OwnedFile) -> Self {
        UploadedFile {
            id,
            owner: owner.to_string(),
            url,
            name: upload.name,
            content_type: upload.media_type,
            size: upload.size,
            uploaded: Time(upload.stored),
            expires: upload.expires.map(Time),
            in_bucket: upload.node == IN_BUCKET,
        }
    }
}

impl Operation for ListFiles {
    type Output = Page<UploadedFile>;

    // It needs every scope, because the owners include the administrators.
    const SPEC: Spec = Spec::get("list_files", "/v1/files", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"owner": "ben@example.org", "min_size": 1000000}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<UploadedFile>, Error> {
        let owner = self.owner.as_deref().map(parse_address).transpose()?.map(|owner| owner.into_bare());
        let after = self.after.as_deref().map(parse_cursor).transpose()?;
        let FilePage { mut files, next } = match &self.url {
            Some(url) => FilePage { files: Vec::from_iter(find_file(call.node, url).await?), next: None },
            None => list_files(call.node, owner.clone(), after).await?,
        };
        let min_size = self.min_size.unwrap_or(0);
        files
            .retain(|file| file.upload.size >= min_size && owner.as_ref().is_none_or(|it| *it == file.owner));
        let next = self.limit.truncate(&mut files).map(|last| last.id.clone()).or(next);
        Ok(Page { items: files.into_iter().map(UploadedFile::from).collect(), next })
    }
}

/// Delete a file by its URL
///
/// The file is deleted from all nodes or from the bucket, whoever owns it. The result describes the deleted file.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TakeDownFile {
    /// The URL or the id of the file.
    pub url: String,
}

impl Operation for TakeDownFile {
    type Output = UploadedFile;

    const SPEC: Spec = Spec::delete("take_down_file", "/v1/files", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"url": "https://example.org/upload/5f0c6e1d9a7b4c3e8d2f1a0b9c8d7e6f/map.png"}"#);

    async fn run(self, call: &Call<'_>) -> Result<UploadedFile, Error> {
        let file = find_file(call.node, &self.url).await?.ok_or_else(|| {
            Error::not_found("no file has this URL or id: it may have expired, or be on another server")
        })?;
        // The id gives access to the file, which may outlast a failed call.
        call.name_target(&file.owner);
        Box::pin(delete_file(call.node, &file.owner, &file.id)).await?;
        tracing::info!(jid = %file.owner, "uploaded file deleted by {}", call.caller.role);
        Ok(file.into())
    }
}

fn parse_cursor(after: &str) -> Result<UploadId, Error> {
    let id = u128::from_str_radix(after, 16).map(u128::to_be_bytes);
    id.map_err(|_| Error::invalid("`after` is not a `next` cursor from this operation"))
}
