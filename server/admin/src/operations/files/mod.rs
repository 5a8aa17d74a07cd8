//! Uploads and deletes files on behalf of users.

mod takedown;

use althing_engine::routing::filters::plugins::{Action, Decision, decide};
use althing_proto::stanza::StanzaCondition;
use althing_upload::{FileError, delete_file, grant_slot};

use super::values::check_text;
use crate::operations::prelude::*;

pub use takedown::{ListFiles, TakeDownFile, UploadedFile};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<CreateFile>(),
    Entry::of::<DeleteFile>(),
    Entry::of::<ListFiles>(),
    Entry::of::<TakeDownFile>(),
];

impl From<FileError> for Error {
    fn from(error: FileError) -> Self {
        let kind = match &error {
            FileError::Storage(error) => return error.clone().into(),
            FileError::Disabled => ErrorKind::Conflict,
            FileError::Quota(_) => ErrorKind::Full,
            FileError::Bucket(_) => ErrorKind::Unavailable,
            FileError::Refused(error) => match error.condition {
                StanzaCondition::BadRequest => ErrorKind::Invalid,
                StanzaCondition::NotAcceptable => ErrorKind::TooLarge,
                _ => ErrorKind::Unavailable,
            },
        };
        Error::new(kind, error)
    }
}

/// Begin a file upload
///
/// Send the content to `upload_url` with `PUT` within five minutes. That needs no API key, so a browser can do it. The file counts
/// against the user's quota, and expires like a client's upload.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CreateFile {
    /// The address of the user who owns the file.
    pub user: String,
    /// The file name.
    pub name: String,
    /// The exact size in bytes.
    pub size: u64,
    /// The media type, such as `image/png`. The upload must have the same `Content-Type`.
    pub content_type: Option<String>,
}

/// The permission to upload one file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct FileSlot {
    /// The id of the file.
    pub id: String,
    /// The download URL. Anyone who knows it can read the file.
    pub url: String,
    /// The URL for the `PUT` request.
    pub upload_url: String,
    /// The `Authorization` header of that request. Null if it must have none.
    pub authorization: Option<String>,
}

impl Operation for CreateFile {
    type Output = FileSlot;

    const SPEC: Spec = Spec::post("create_file", "/v1/users/{user}/files", Scope::MessagesSend)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(
            r#"{"user": "ann@example.org", "name": "map.png", "size": 5120, "content_type": "image/png"}"#,
        );

    async fn run(self, call: &Call<'_>) -> Result<FileSlot, Error> {
        let user = call.account_to_change(&self.user).await?;
        check_text(&self.name)?;
        call.need_existing(&user).await?;
        let name = self.name.clone();
        let content_type = self.content_type.clone();
        let upload = Action::Upload { user: user.clone(), name, size: self.size, content_type };
        if let Decision::Refuse(error) = Box::pin(decide(call.node, upload)).await {
            let is_temporary = error.condition == StanzaCondition::ResourceConstraint;
            let kind = if is_temporary { ErrorKind::Unavailable } else { ErrorKind::Forbidden };
            return Err(Error::new(kind, error.text.as_deref().unwrap_or("a plug-in has refused the file")));
        }
        let slot = grant_slot(call.node, user, &self.name, self.size, self.content_type.as_deref()).await?;
        Ok(FileSlot {
            id: slot.id().to_owned(),
            url: slot.get,
            upload_url: slot.put,
            authorization: slot.authorization,
        })
    }
}

/// Delete a file
///
/// Its URL stops working immediately, and the user's quota is freed. This also works for files that a client has uploaded.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DeleteFile {
    /// The address of the user who owns the file.
    pub user: String,
    /// The id of the file, which follows `/upload/` in its URL.
    pub id: String,
}

impl Operation for DeleteFile {
    type Output = Changed;

    const IS_AUDITED: bool = true;
    const SPEC: Spec = Spec::delete("delete_file", "/v1/users/{user}/files/{id}", Scope::MessagesSend)
        .example(r#"{"user": "ann@example.org", "id": "5f0c6e1d9a7b4c3e8d2f1a0b9c8d7e6f"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Changed, Error> {
        let user = call.account_to_change(&self.user).await?;
        let changed = Box::pin(delete_file(call.node, &user, &self.id)).await?;
        if changed {
            tracing::info!(jid = %user, "uploaded file deleted by {}", call.caller.role);
        }
        Ok(Changed { changed })
    }
}
