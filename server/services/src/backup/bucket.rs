//! Backups in an S3 bucket: objects with dated names below a prefix.

use std::io::{Read, Seek};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};

use althing_base::runtime::clock;

use super::note;
use super::s3_client::{Client, Object, PART_BYTES, Upload};
use super::target::{Kind, dated_name, is_dated};

/// The size of the range that is read for the head of a backup.
const HEAD_BYTES: usize = 16 * 1024;

/// The parts of `s3://BUCKET/PATH`.
#[derive(Debug, PartialEq, Eq)]
struct Address {
    bucket: String,
    /// The key of an object, or a prefix. It has no slash at either end, and may be empty.
    path: String,
}

impl Address {
    /// PURE: parses what follows `s3://`.
    fn parse(text: &str) -> anyhow::Result<Self> {
        let (bucket, path) = text.split_once('/').unwrap_or((text, ""));
        let is_name = bucket.starts_with(|c: char| c.is_ascii_alphanumeric())
            && bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        ensure!(is_name, "s3:// must be followed by the name of a bucket, as in s3://backups/althing");
        let path = path.trim_end_matches('/');
        // Servers and proxies normalize such paths, and then the signature does not fit.
        ensure!(
            path.is_empty() || path.split('/').all(|part| !["", ".", ".."].contains(&part)),
            "the path in a bucket cannot have \"//\", or a part \".\" or \"..\""
        );
        Ok(Address { bucket: bucket.to_owned(), path: path.to_owned() })
    }
}

/// PURE: the beginning of the keys below `path`.
fn folder(path: &str) -> String {
    if path.is_empty() { String::new() } else { format!("{path}/") }
}

/// A backup or a prefix in a bucket.
pub(in crate::cli) struct BucketLocation {
    address: Address,
    client: Client,
}

impl BucketLocation {
    /// `None` if the argument of the command does not begin with `s3://`.
    pub(in crate::cli) fn open(argument: &Path) -> anyhow::Result<Option<Self>> {
        let Some(text) = argument.to_str().and_then(|text| text.strip_prefix("s3://")) else {
            return Ok(None);
        };
        let address = Address::parse(text)?;
        Ok(Some(BucketLocation { client: Client::from_environment(&address.bucket)?, address }))
    }

    /// The argument that names the object `key`.
    pub(super) fn url(&self, key: &str) -> String {
        format!("s3://{}/{key}", self.address.bucket)
    }

    /// The objects with dated names directly below `path`, the oldest first.
    fn backups(&self, path: &str) -> anyhow::Result<Vec<Object>> {
        let folder = folder(path);
        let mut objects = self.client.list(&folder)?;
        objects.retain(|object| object.key.strip_prefix(&folder).is_some_and(is_dated));
        Ok(objects)
    }

    /// Begins an object with a dated name below the prefix.
    pub(super) fn begin_backup(&self) -> anyhow::Result<Upload<'_>> {
        let earlier = self.backups(&self.address.path)?;
        loop {
            let key = format!("{}{}", folder(&self.address.path), dated_name(clock::now()));
            if earlier.iter().all(|object| object.key != key) {
                return self.client.upload(key);
            }
            // The previous backup began in the same second.
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Deletes the oldest backups below the prefix, so that `keep` of the kind of `new` stay. `new` stays whatever the clock says.
    pub(super) fn delete_old(&self, new: &Object, keep: usize) -> anyhow::Result<()> {
        let kind_of = |object: &Object| Kind::read(self.client.download(object.clone(), HEAD_BYTES));
        let kind = kind_of(new).context("the new backup")?;
        let mut old = self.backups(&self.address.path)?;
        old.retain(|object| {
            let is_same_kind = || {
                let found = kind_of(object)
                    .map_err(|error| note(format_args!("kept {}: {error}", self.url(&object.key))));
                found.is_ok_and(|found| found == kind)
            };
            object.key != new.key && is_same_kind()
        });
        old.truncate((old.len() + 1).saturating_sub(keep));
        for object in old {
            self.client.delete(&object.key)?;
            note(format_args!("deleted {}", self.url(&object.key)));
        }
        Ok(())
    }

    /// Opens the object for reading. If there is none, the error lists the backups that may be meant.
    pub(in crate::cli) fn open_backup(&self) -> anyhow::Result<impl Read + Seek> {
        let path = self.address.path.as_str();
        if let Some(object) = self.client.list(path)?.into_iter().find(|object| object.key == path) {
            return Ok(self.client.download(object, PART_BYTES));
        }
        let mut backups = self.backups(path)?;
        if backups.is_empty() {
            backups = self.backups(path.rsplit_once('/').map_or("", |(parent, _)| parent))?;
        }
        ensure!(!backups.is_empty(), "there is no such object, and no backup below this prefix");
        let lines = backups
            .iter()
            .map(|object| format!("{}  {} MiB", self.url(&object.key), object.size.div_ceil(1 << 20)));
        bail!(
            "there is no such object. Name one of these backups; the newest is the last:\n{}",
            Vec::from_iter(lines).join("\n")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_a_bucket_and_may_have_a_path() {
        for (text, path) in [("b", ""), ("b/", ""), ("b/a c/d/", "a c/d")] {
            assert_eq!(
                Address::parse(text).unwrap(),
                Address { bucket: "b".to_owned(), path: path.to_owned() }
            );
        }
        for wrong in ["", "/a", "../a", "host:9000/b", "key@b", "b//a", "b/a/../c"] {
            assert!(Address::parse(wrong).is_err(), "{wrong}");
        }
    }
}
