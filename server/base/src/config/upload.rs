//! Section `[upload]`: files that users upload over HTTP (XEP-0363).

use std::path::PathBuf;
use std::time::Duration;

use althing_proto::time::Timestamp;

use super::section::section;
use super::urls::{is_base, is_prefix};
use super::validate::{Finding, finding};
use super::{Backend, Config, DomainService};

section! {
    /// HTTP file upload (XEP-0363). Clients upload and download files over HTTPS, at the ports of `listen.web_tls` and
    /// `listen.web`. Keep this section the same on all nodes of a cluster.
    Upload = "upload" {
        /// Whether clients can upload files. This also requires an address for them, see `url`.
        enabled: bool = true => Kept, Reload;
        /// Public base URL of this service, without a path. It must be routed to `listen.web_tls` or `listen.web`. Defaults
        /// to the domain and the port of `listen.web_tls`. Set it if clients connect through a reverse proxy or another
        /// port.
        url: Option<String> = None, like "\"https://upload.example.org\"" => Machine, Reload;
        /// Maximum size of a file in bytes.
        max_file_bytes: u64 = 104_857_600, in 1..=1000000000000 => Kept, Reload;
        /// Storage quota per user, in bytes. A file counts as at least 64 KiB, and only for 30 days unless `expiry_days` is set.
        /// 0: no limit.
        max_bytes_per_user: u64 = 1_073_741_824, in 0..=1000000000000000 => Kept, Reload;
        /// Storage quota per component with `upload = true`, in bytes. Files count as for users. 0: no limit.
        max_bytes_per_component: u64 = 10_737_418_240, in 0..=1000000000000000 => Kept, Reload;
        /// Days after which a file is deleted. 0: keep it until the account is deleted. Lowering it also applies to existing
        /// files, except those that never expire. If it is not set, a new file lasts for its domain's retention period, and at
        /// least 30 days.
        expiry_days: Option<u32> = None, in 0..=36500, like "30" => Kept, Reload;
        /// Maximum size in bytes of the files that a user publishes, such as avatars and pictures in a blog. They are
        /// kept until the account is deleted. 0: clients cannot upload such files.
        lasting_bytes_per_user: u64 = 67_108_864, in 0..=1000000000000000 => Kept, Reload;
        /// Directory for the files. Defaults to `uploads` in `node.data_dir`.
        directory: Option<PathBuf> = None, like "\"/srv/althing/uploads\"" => Machine, Restart;
        /// URL of an S3-compatible bucket to store new files in instead. Clients upload to it and download from it directly. The
        /// URL may end with a prefix. The bucket or prefix must be used for nothing else.
        bucket_url: Option<String> = None, like "\"https://example-uploads.s3.eu-central-1.amazonaws.com\"" => Machine, Reload;
        /// Region of the bucket.
        bucket_region: String = "us-east-1".to_owned() => Machine, Reload;
        /// Access key ID for the bucket.
        bucket_key_id: Option<String> = None, like "\"AKIAIOSFODNN7EXAMPLE\"" => Secret, Reload;
        /// File containing the secret access key.
        bucket_secret_file: Option<PathBuf> = None, like "\"/etc/althing/bucket.secret\"" => Secret, Reload;
    }
}

impl Upload {
    /// The shortest time for which a file is kept, and the time for which it counts towards the quota, unless `expiry_days` is set.
    pub const MIN_DEFAULT_DAYS: u32 = 30;

    /// When a file that is uploaded at `now` expires by an explicit `expiry_days`. `None`: never, or the key is not set.
    pub fn expires(&self, now: Timestamp) -> Option<Timestamp> {
        const DAY: Duration = Duration::from_hours(24);
        self.expiry_days.filter(|days| *days > 0).map(|days| now.after(DAY * days))
    }
}

impl Config {
    /// The days for which a new file of a user of `domain` is kept. 0: until the account is deleted. Any other address, such as
    /// that of a component, gets the value of the server.
    pub fn upload_days(&self, domain: &str) -> u32 {
        let retention =
            if self.serves(domain) { self.retention_days(domain) } else { self.archive.retention_days };
        let default = if retention == 0 { 0 } else { retention.max(Upload::MIN_DEFAULT_DAYS) };
        self.upload.expiry_days.unwrap_or(default)
    }

    /// The URL without a path at which clients of `domain` upload files. `None` if they cannot.
    pub fn upload_url(&self, domain: &str) -> Option<String> {
        if !self.upload.enabled {
            return None;
        }
        if let Some(url) = &self.upload.url {
            return Some(url.trim_end_matches('/').to_owned());
        }
        self.direct_web_url(domain)
    }

    /// The URL without a path at which clients of `domain` reach `listen.web_tls`, unless they come through a proxy.
    pub(super) fn direct_web_url(&self, domain: &str) -> Option<String> {
        // Clients come to another address than `listen.web_tls`, and nobody knows whether it leads here for other paths too.
        if self.web.websocket_url.is_some() {
            return None;
        }
        let port = self.listen.web_tls.first()?.port();
        let host = idna::domain_to_ascii(domain).ok()?;
        Some(if port == 443 { format!("https://{host}") } else { format!("https://{host}:{port}") })
    }

    /// The XMPP address of the upload service of `domain`.
    pub fn upload_address(&self, domain: &str) -> String {
        self.service_address(DomainService::Upload, domain)
    }

    /// The domain whose upload service has this XMPP address, if it is one.
    pub fn upload_host<'a>(&'a self, address: &'a str) -> Option<&'a str> {
        self.service_host(DomainService::Upload, address)
    }

    /// Why `domain` cannot have an upload service although there may be a URL. `None` if it can.
    pub fn upload_obstacle(&self, domain: &str) -> Option<Finding> {
        let address = self.upload_address(domain);
        let taken = |key| {
            let what = format!("has {address}, so the upload service of this server is off for {domain}");
            Some(finding(key, what, "another domain, or upload.enabled = false"))
        };
        if self.components.external.iter().any(|external| external.domain == address) {
            taken("components.external")
        } else if self.xmpp.domains.contains(&address) {
            taken("xmpp.domains")
        } else if self.storage.backend == Backend::Memory && self.upload.directory.is_none() {
            let what =
                "is not set, and an in-memory store has no data directory, so users cannot upload files";
            Some(finding("upload.directory", what, "the path of a directory"))
        } else {
            None
        }
    }

    /// Whether the component with this domain gets upload slots.
    pub fn is_uploading_component(&self, domain: &str) -> bool {
        self.components.external.iter().any(|external| external.upload && external.domain == domain)
    }

    /// The directory for uploaded files.
    pub fn upload_directory(&self) -> PathBuf {
        self.upload.directory.clone().unwrap_or_else(|| self.node.data_dir.join("uploads"))
    }

    pub(super) fn check_upload(&self, found: &mut Vec<Finding>) {
        let upload = &self.upload;
        if let Some(url) = &upload.url
            && !is_base(url)
        {
            let allowed = "https://, a host and an optional port, such as \"https://upload.example.org\"";
            found.push(finding("upload.url", format!("\"{url}\" cannot be used"), allowed));
        }
        if let Some(url) = upload.bucket_url.as_deref().filter(|url| !is_prefix(url)) {
            let allowed = "the URL of a bucket, such as \"https://s3.example.org/uploads\"";
            found.push(finding("upload.bucket_url", format!("\"{url}\" cannot be used"), allowed));
        }
        let given = [upload.bucket_key_id.is_some(), upload.bucket_secret_file.is_some()];
        if given.into_iter().any(|given| given != upload.bucket_url.is_some()) {
            let allowed = "bucket_url with bucket_key_id and bucket_secret_file, or none of them";
            found.push(finding("upload.bucket_url", "the bucket settings are incomplete", allowed));
        }
        if (1..upload.max_file_bytes).contains(&upload.max_bytes_per_user) {
            let allowed = format!("0, or at least upload.max_file_bytes, which is {}", upload.max_file_bytes);
            found.push(finding("upload.max_bytes_per_user", "is less than the maximum file size", allowed));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_is_the_configured_one_or_the_domain_with_the_port() {
        let mut config = Config::default();
        assert_eq!(config.upload_url("a.example"), None);
        config.listen.web_tls = vec!["0.0.0.0:5281".parse().unwrap()];
        assert_eq!(config.upload_url("a.example").unwrap(), "https://a.example:5281");
        assert_eq!(config.upload_url("bücher.example").unwrap(), "https://xn--bcher-kva.example:5281");
        config.listen.web_tls = vec!["0.0.0.0:443".parse().unwrap()];
        assert_eq!(config.upload_url("a.example").unwrap(), "https://a.example");
        config.web.websocket_url = Some("wss://chat.example/ws".into());
        assert_eq!(config.upload_url("a.example"), None);
        config.upload.url = Some("https://files.example/".into());
        assert_eq!(config.upload_url("a.example").unwrap(), "https://files.example");
        config.upload.enabled = false;
        assert_eq!(config.upload_url("a.example"), None);
    }

    #[test]
    fn what_cannot_be_used_is_found() {
        for (url, is_good) in [
            ("https://a.example", true),
            ("https://a.example:8443/", true),
            ("https://[2001:db8::1]:8443", true),
            ("http://127.0.0.1:5282", true),
            ("http://[::1]", true),
            ("http://127.example.org", false),
            ("https://a.example:84433", false),
            ("http://a.example", false),
            ("https://a.example/files", false),
            ("https://", false),
            ("a.example", false),
            ("https://a b", false),
        ] {
            let mut config = Config::default();
            config.upload.url = Some(url.into());
            let mut found = Vec::new();
            config.check_upload(&mut found);
            assert_eq!(found.is_empty(), is_good, "{url}");
        }
        for (url, key_id, is_good) in [
            (Some("https://s3.example/uploads"), Some("a"), true),
            (Some("https://s3.example/up loads"), Some("a"), false),
            (Some("s3.example"), Some("a"), false),
            (Some("https://s3.example"), None, false),
            (None, Some("a"), false),
        ] {
            let mut config = Config::default();
            config.upload.bucket_url = url.map(str::to_owned);
            config.upload.bucket_key_id = key_id.map(str::to_owned);
            config.upload.bucket_secret_file = key_id.map(PathBuf::from);
            let mut found = Vec::new();
            config.check_upload(&mut found);
            assert_eq!(found.is_empty(), is_good, "{url:?}");
        }
        let mut config = Config::default();
        config.upload.max_bytes_per_user = config.upload.max_file_bytes - 1;
        let mut found = Vec::new();
        config.check_upload(&mut found);
        assert_eq!(found[0].key, "upload.max_bytes_per_user");
        config.upload.max_bytes_per_user = 0;
        found.clear();
        config.check_upload(&mut found);
        assert!(found.is_empty());
    }
}
