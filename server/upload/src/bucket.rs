//! Files in a bucket with the interface of Amazon S3. Clients upload and download them there, with URLs that the server has signed,
//! so their bytes do not pass the server.

use std::time::Duration;

use anyhow::Context as _;
use hyper::header::RANGE;
use hyper::http::request::Builder;
use hyper::{Method, Request, StatusCode};
use tracing::warn;

use althing_base::config::{Hidden, Upload as Settings};
use althing_base::runtime::http_client::{HttpClient, HttpError, empty};
use althing_base::runtime::s3::{ErrorResponse, Location, REQUEST_VALIDITY, Signed, Signer};
use althing_proto::time::Timestamp;
use althing_storage::{Upload, UploadId};

use super::slot::Slot;
use super::{headers, media_type, slot};

/// The validity of a URL for a download. It is used at once.
const DOWNLOAD_VALIDITY: Duration = Duration::from_mins(5);

/// The timeout for a request of the server to the bucket.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum size of a listing with one key.
const MAX_LISTING_BYTES: usize = 64 << 10;

/// Why a request to the bucket has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum BucketError {
    /// There is no answer.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// The response is an error.
    #[error("the response is {}", .0.with_advice(advice(.0)))]
    Refused(ErrorResponse),
}

/// PURE: the settings that an error concerns, if that is known.
fn advice(response: &ErrorResponse) -> &'static str {
    match response.code.as_str() {
        "" if matches!(response.status.as_u16(), 300..=399 | 404 | 405) => "check upload.bucket_url",
        "NoSuchBucket" => "create the bucket, or correct upload.bucket_url",
        "AccessDenied" => "the key needs the permissions PutObject, GetObject, DeleteObject and ListBucket",
        "InvalidAccessKeyId" | "SignatureDoesNotMatch" => {
            "check upload.bucket_key_id and upload.bucket_secret_file"
        }
        "AuthorizationQueryParametersError" | "PermanentRedirect" => {
            "check upload.bucket_region and upload.bucket_url"
        }
        _ => "",
    }
}

/// A bucket, and the key to it.
#[derive(Debug)]
pub(super) struct Bucket {
    signer: Signer,
    client: HttpClient,
}

impl Bucket {
    /// Reads the bucket from the configuration, and its secret from the file. `None` if there is no bucket.
    ///
    /// # Errors
    /// The file cannot be read.
    pub(super) fn read(settings: &Settings) -> anyhow::Result<Option<Self>> {
        let (Some(url), Some(key_id)) = (&settings.bucket_url, &settings.bucket_key_id) else {
            return Ok(None);
        };
        let secret = Hidden::read(None, settings.bucket_secret_file.as_deref());
        let secret = secret.context("upload.bucket_secret_file")?;
        let secret = secret.context("upload.bucket_secret_file is not set")?;
        let location = Location::parse(url).context("upload.bucket_url is not a valid URL")?;
        let client = HttpClient::new(None).context("the system's CA certificates cannot be read")?;
        if location.is_https() && !client.has_authorities() {
            warn!(
                "this system has no CA certificates, so files in the bucket cannot be deleted: install \
                 them, or set SSL_CERT_FILE"
            );
        }
        let region = settings.bucket_region.clone();
        let key_id = key_id.clone();
        Ok(Some(Bucket { signer: Signer { location, region, key_id, secret, session_token: None }, client }))
    }

    /// The URL for the upload of a file of exactly its size. The type is not signed, because HTTP libraries change its spelling
    /// and add parameters (RFC 9110 §8.3.1). Downloads have the type of the slot, whichever one the upload had.
    pub(super) fn upload_url(&self, slot: &Slot, now: Timestamp) -> String {
        let headers = vec![("content-length", slot.size.to_string())];
        let signed = Signed { headers, query: Vec::new() };
        self.signer.sign(&Method::PUT, &slot::id_text(&slot.id), &signed, now, slot.valid_until.since(now))
    }

    /// The URL for the download of a file.
    pub(super) fn download_url(
        &self,
        method: &Method,
        id: &UploadId,
        file: &Upload,
        now: Timestamp,
    ) -> String {
        let query = vec![
            ("response-content-disposition", headers::disposition(file)),
            ("response-content-type", media_type::served(&file.media_type)),
        ];
        let signed = Signed { headers: Vec::new(), query };
        // §5.3: a file is not available after it has expired. A bucket refuses a validity of 0.
        let valid = file.expires.map_or(DOWNLOAD_VALIDITY, |expires| expires.since(now));
        self.signer.sign(
            method,
            &slot::id_text(id),
            &signed,
            now,
            valid.clamp(Duration::from_secs(1), DOWNLOAD_VALIDITY),
        )
    }

    /// Deletes a file if it exists.
    ///
    /// # Errors
    /// The bucket does not answer or refuses the request.
    pub(super) async fn delete(&self, id: UploadId, now: Timestamp) -> Result<(), BucketError> {
        let url =
            self.signer.sign(&Method::DELETE, &slot::id_text(&id), &Signed::default(), now, REQUEST_VALIDITY);
        self.send(Request::delete(url)).await.map(|_existed| ())
    }

    /// Whether the bucket has a file.
    ///
    /// # Errors
    /// The bucket does not answer or refuses the request.
    pub(super) async fn exists(&self, id: UploadId, now: Timestamp) -> Result<bool, BucketError> {
        // The answer to `HEAD` has no body, so it would not say whether the file or the bucket is missing.
        let url =
            self.signer.sign(&Method::GET, &slot::id_text(&id), &Signed::default(), now, REQUEST_VALIDITY);
        let result = self.send(Request::get(url).header(RANGE, "bytes=0-0")).await;
        // Some providers report a missing file only to a key that may list the whole bucket.
        let is_denied =
            matches!(&result, Err(BucketError::Refused(response)) if response.code == "AccessDenied");
        if is_denied && self.is_unlisted(id, now).await? { Ok(false) } else { result }
    }

    /// Whether a listing proves that the file is missing. A denial alone does not: the key may have lost its permissions.
    async fn is_unlisted(&self, id: UploadId, now: Timestamp) -> Result<bool, HttpError> {
        for listing in self.signer.key_listings(&slot::id_text(&id), now) {
            let request = Request::get(&listing.url).body(empty())?;
            let response = self.client.fetch(request, TIMEOUT, MAX_LISTING_BYTES).await?;
            if let Some(has_key) = listing.has_key(response.body()) {
                return Ok(!has_key);
            }
        }
        Ok(false)
    }

    /// Sends a request for a file. Returns `false` if the bucket says that it has no such file. The status 404 alone does not say
    /// so: a wrong name of the bucket and a proxy have it too.
    async fn send(&self, request: Builder) -> Result<bool, BucketError> {
        let answer = self.client.send(request.body(empty()).map_err(HttpError::Request)?, TIMEOUT).await?;
        let status = answer.status();
        if status.is_success() {
            return Ok(true);
        }
        let response = ErrorResponse::read(answer, TIMEOUT).await?;
        match response.code.as_str() {
            "NoSuchKey" if status == StatusCode::NOT_FOUND => Ok(false),
            _ => Err(BucketError::Refused(response)),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::io::Write as _;

    use super::*;

    /// A bucket at `url` with the key of the examples of AWS.
    pub(crate) fn bucket(url: &str) -> Bucket {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        writeln!(file, "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY").unwrap();
        let settings = Settings {
            bucket_url: Some(url.to_owned()),
            bucket_key_id: Some("AKIAIOSFODNN7EXAMPLE".to_owned()),
            bucket_secret_file: Some(file.path().to_owned()),
            ..Settings::default()
        };
        Bucket::read(&settings).unwrap().unwrap()
    }

    /// The example of the documentation of S3 ("Authenticating Requests: Using Query Parameters").
    #[test]
    fn the_signature_is_that_of_the_documentation() {
        let bucket = bucket("https://examplebucket.s3.amazonaws.com/");
        let now = Timestamp::from_xep0082("2013-05-24T00:00:00Z").unwrap();
        let url = bucket.signer.sign(
            &Method::GET,
            "test.txt",
            &Signed::default(),
            now,
            Duration::from_secs(86_400),
        );
        assert_eq!(
            url,
            "https://examplebucket.s3.amazonaws.com/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=\
             AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request&X-Amz-Date=20130524T000000Z&\
             X-Amz-Expires=86400&X-Amz-SignedHeaders=host&X-Amz-Signature=\
             aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"
        );
    }

    #[test]
    fn the_url_is_signed_as_clients_send_it() {
        let signed = |url| {
            bucket(url).signer.sign(&Method::PUT, "a", &Signed::default(), Timestamp::from_millis(0), TIMEOUT)
        };
        for (configured, sent) in [
            ("https://S3.Example:443/Files/", "https://s3.example/Files"),
            ("http://s3.example:80", "http://s3.example"),
            ("https://s3.example:/x/.././files", "https://s3.example/files"),
            ("https://s3.example:080", "https://s3.example:80"),
            ("https://[2001:DB8::1]:443/files", "https://[2001:db8::1]/files"),
        ] {
            assert_eq!(signed(configured), signed(sent));
            assert!(signed(configured).starts_with(&format!("{sent}/a?")), "{configured}");
        }
        assert!(
            signed("https://s3.example/tenant:files").starts_with("https://s3.example/tenant%3Afiles/a?")
        );
    }

    #[test]
    fn a_prefix_is_listed_in_path_style_and_virtual_hosted_style() {
        let listings = bucket("https://s3.example/a/b").signer.key_listings("c", Timestamp::from_millis(0));
        let path_style = &listings[0];
        let hosted = &listings[1];
        assert!(
            path_style.url.starts_with("https://s3.example/a/?") && path_style.url.contains("&prefix=b%2Fc&")
        );
        assert!(hosted.url.starts_with("https://s3.example/?") && hosted.url.contains("&prefix=a%2Fb%2Fc&"));
        let empty = b"<ListBucketResult><Name>s3</Name></ListBucketResult>";
        assert_eq!((path_style.has_key(empty), hosted.has_key(empty)), (None, Some(false)));
        assert_eq!(hosted.has_key(b"<ListAllMyBucketsResult/>"), None);
    }

    #[test]
    fn a_bucket_can_be_a_part_of_the_path() {
        let bucket = bucket("https://minio.example:9000/files");
        let url =
            bucket.signer.sign(&Method::GET, "a", &Signed::default(), Timestamp::from_millis(0), TIMEOUT);
        assert!(url.starts_with("https://minio.example:9000/files/a?X-Amz-Algorithm="), "{url}");
        assert!(!format!("{bucket:?}").contains("EXAMPLEKEY"));
    }
}
