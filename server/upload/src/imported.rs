//! PURE: files from another server. Messages have their old URLs, so their ids are derived from the end of these: `/SECRET/NAME`.

use percent_encoding::percent_decode_str;

use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::{Upload, UploadId};

use super::{media_type, slot};

/// The value of [`Upload::node`], which is that of no node and of no bucket.
const NO_NODE: u64 = u64::MAX;

/// The id of the file whose URL has ended with `/SECRET/NAME`. Nobody can find it without the secret.
pub fn imported_id(secret: &str, name: &str) -> UploadId {
    *StanzaId::derived(b"imported file", &[secret.as_bytes(), name.as_bytes()]).as_bytes()
}

/// The record of such a file, whose name and type are cleaned as those in the request for a slot.
pub fn imported_file(
    name: &str,
    media_type: Option<&str>,
    size: u64,
    stored: Timestamp,
    expires: Option<Timestamp>,
) -> Upload {
    let media_type = media_type.filter(|text| media_type::is_valid(text)).unwrap_or(media_type::UNKNOWN);
    let name = slot::file_name(name);
    let media_type = media_type::served(media_type);
    Upload { size, name, media_type, node: NO_NODE, stored, expires, is_lasting: false }
}

/// The id that a file with this path has if it was imported.
pub(super) fn read_path(path: &str) -> Option<UploadId> {
    let mut segments = path.rsplit('/').map(|segment| percent_decode_str(segment).decode_utf8().ok());
    let name = segments.next()??;
    let secret = segments.next()??;
    Some(imported_id(&secret, &name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_needs_the_secret_and_the_name() {
        let id = Some(imported_id("s3cret", "Köln 1.jpg"));
        assert_eq!(read_path("/upload/0beec7b5/s3cret/K%C3%B6ln%201.jpg"), id);
        assert_eq!(read_path("/file_share/s3cret/K%c3%b6ln%201.jpg"), id);
        for other in ["/upload/other/K%C3%B6ln%201.jpg", "/upload/s3cret/", "/upload/s3cret/%FF", ""] {
            assert_ne!(read_path(other), id);
        }
    }
}
