//! Tests of files in a bucket, against a stand-in that answers as S3 does.

use std::collections::HashSet;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use parking_lot::Mutex;

use althing_proto::time::Timestamp;

use super::super::bucket::tests::bucket;
use super::super::cleanup::ROUND_INTERVAL;
use super::super::quota::{CLOSED_AFTER, UNUSED_AFTER};
use super::*;

const FILE_BYTES: u64 = 1_000_000;

/// The content of the stand-in.
#[derive(Default)]
struct Objects {
    keys: HashSet<String>,
    /// Keys that cannot be deleted.
    locked: HashSet<String>,
    /// The status and the code of the answer to all requests.
    error: Option<(u16, &'static str)>,
    /// Whether a missing file gets 403, as it can with a key that is limited to a prefix.
    hides_missing: bool,
}

impl Objects {
    fn answer(&mut self, method: &str, key: &str) -> (u16, &'static str) {
        match method {
            _ if self.error.is_some() => self.error.unwrap(),
            "GET" if self.keys.contains(key) => (206, ""),
            "DELETE" if self.locked.contains(key) => (403, "AccessDenied"),
            "DELETE" if self.keys.remove(key) => (200, ""),
            "GET" if self.hides_missing => (403, "AccessDenied"),
            _ => (404, "NoSuchKey"),
        }
    }

    /// The response, if `request` asks for a listing.
    fn listing(&self, request: &str) -> Option<String> {
        let key = request.split_once("&prefix=")?.1.split_once('&')?.0;
        let entry = if self.keys.contains(key) { "<Contents/>" } else { "" };
        self.hides_missing.then(|| format!("<ListBucketResult><Name>files</Name>{entry}</ListBucketResult>"))
    }
}

/// A site whose files go to a bucket. Juliet has space for three of them.
struct BucketSite {
    site: Site,
    url: String,
    objects: Arc<Mutex<Objects>>,
}

/// The addresses of a file.
struct BucketSlot {
    put: String,
    path: String,
    key: String,
}

impl BucketSite {
    async fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/files", listener.local_addr().unwrap());
        let objects = Arc::<Mutex<Objects>>::default();
        let served = Arc::clone(&objects);
        std::thread::spawn(move || {
            while let Ok((mut socket, _)) = listener.accept() {
                let (mut head, mut reader) = (String::new(), BufReader::new(&socket));
                while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).unwrap() > 0 {}
                if head.is_empty() {
                    continue;
                }
                let (method, rest) = head.split_once(" /").unwrap();
                let rest = rest.trim_start_matches("files/");
                let (status, code) = served.lock().answer(method, rest.split_once('?').unwrap().0);
                let body = format!("<Error><Code>{code}</Code></Error>");
                let (status, body) = served.lock().listing(rest).map_or((status, body), |page| (200, page));
                let headers = format!("Connection: close\r\nContent-Length: {}", body.len());
                write!(socket, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{body}").unwrap();
            }
        });
        let site =
            Site::new(|config| config.upload.max_bytes_per_user = 3 * FILE_BYTES + FILE_BYTES / 2).await;
        site.node.state::<Uploads>().bucket.store(Some(Arc::new(bucket(&url))));
        BucketSite { site, url, objects }
    }

    /// A slot, or the time that its refusal names.
    async fn slot(&self) -> Result<BucketSlot, Timestamp> {
        let request = format!(
            "<request xmlns='urn:xmpp:http:upload:0' filename='a.png' size='{FILE_BYTES}' \
             content-type='image/png;a=b,text/html'/>"
        );
        let answer = self.site.ask("juliet@localhost/balcony", &request).await;
        if let Some(error) = answer.element().get_child("error", ns::CLIENT) {
            let stamp = error.get_child("retry", ns::UPLOAD).unwrap().attr("stamp").unwrap();
            return Err(Timestamp::from_xep0082(stamp).unwrap());
        }
        let child = |name| answer.payload().unwrap().get_child(name, ns::UPLOAD).unwrap();
        assert_eq!(child("put").children().count(), 0);
        let path = child("get").attr("url").unwrap().strip_prefix("https://localhost:5281").unwrap();
        let key = path.split('/').nth(2).unwrap().to_owned();
        Ok(BucketSlot { put: child("put").attr("url").unwrap().to_owned(), path: path.to_owned(), key })
    }

    async fn upload(&self) -> BucketSlot {
        let slot = self.slot().await.unwrap();
        self.objects.lock().keys.insert(slot.key.clone());
        slot
    }

    async fn get(&self, slot: &BucketSlot) -> Answer {
        self.site.http(&format!("GET {} HTTP/1.1", slot.path), b"").await
    }

    async fn round_after(&self, delay: Duration) -> Result<usize, String> {
        let node = &self.site.node;
        cleanup::round(node, node.now().after(delay), Duration::ZERO).await.map_err(|error| error.to_string())
    }
}

#[tokio::test]
async fn a_bucket_has_the_files_and_the_server_signs_their_urls() {
    let site = BucketSite::new().await;
    let slot = site.upload().await;
    assert!(slot.put.starts_with(&site.url), "{}", slot.put);
    assert!(slot.put.contains("SignedHeaders=content-length%3Bhost&"), "{}", slot.put);
    let found = site.get(&slot).await;
    assert_eq!(found.status, 302);
    assert!(found.head.contains(&format!("location: {}/{}?", site.url, slot.key)), "{}", found.head);
    assert!(found.head.contains("response-content-type=image%2Fpng&"), "{}", found.head);
    site.round_after(UNUSED_AFTER).await.unwrap();
    site.site.node.storage.run(DeleteAccount { user: juliet() }).await.unwrap();
    site.round_after(Duration::ZERO).await.unwrap();
    assert!(site.objects.lock().keys.is_empty());
}

#[tokio::test]
async fn unused_slots_give_the_quota_back_and_a_slow_upload_is_not_lost() {
    let site = BucketSite::new().await;
    let used = site.upload().await;
    let (slow, unused) = (site.slot().await.unwrap(), site.slot().await.unwrap());
    let retry = site.slot().await.err().unwrap();
    assert!(retry <= site.site.node.now().after(UNUSED_AFTER + ROUND_INTERVAL));
    site.round_after(UNUSED_AFTER).await.unwrap();
    site.upload().await;
    site.objects.lock().keys.insert(slow.key.clone());
    site.round_after(CLOSED_AFTER).await.unwrap();
    for (slot, status) in [(&used, 302), (&slow, 302), (&unused, 404)] {
        assert_eq!(site.get(slot).await.status, status);
    }
    let retry = site.slot().await.err().expect("the slow file counts again");
    assert!(retry > site.site.node.now().after(CLOSED_AFTER));
}

#[tokio::test]
async fn a_file_that_arrives_after_its_account_was_deleted_is_deleted_too() {
    let site = BucketSite::new().await;
    let slot = site.slot().await.unwrap();
    site.site.node.storage.run(DeleteAccount { user: juliet() }).await.unwrap();
    site.round_after(Duration::ZERO).await.unwrap();
    site.objects.lock().keys.insert(slot.key);
    site.round_after(CLOSED_AFTER).await.unwrap();
    assert!(site.objects.lock().keys.is_empty());
}

#[tokio::test]
async fn a_file_that_its_owner_deletes_and_uploads_again_does_not_stay_in_the_bucket() {
    let site = BucketSite::new().await;
    let slot = site.upload().await;
    let node = &site.site.node;
    let request = format!("<delete xmlns='urn:althing:upload:0' url='{}'/>", slot.path);
    let request: Element = request.parse().unwrap();

    super::super::deletion::delete(node, &juliet(), &request).await.unwrap();
    assert!(site.objects.lock().keys.is_empty());
    assert_eq!(site.get(&slot).await.status, 404);

    site.round_after(UNUSED_AFTER).await.unwrap();
    site.objects.lock().keys.insert(slot.key.clone());
    assert_eq!(site.get(&slot).await.status, 404);
    site.round_after(CLOSED_AFTER).await.unwrap();
    assert!(site.objects.lock().keys.is_empty());
}

#[tokio::test]
async fn a_file_that_cannot_be_deleted_does_not_keep_the_others() {
    let site = BucketSite::new().await;
    let mut keys = [site.upload().await.key, site.upload().await.key, site.upload().await.key];
    keys.sort();
    site.objects.lock().locked.insert(keys[0].clone());
    std::fs::write(site.site.directory.path().join("ab".repeat(16)), "has no record").unwrap();
    // A store without any account would keep that file.
    site.site.node.has_account(&althing_proto::jid::BareJid::new("romeo@localhost").unwrap()).await;
    site.site.node.storage.run(DeleteAccount { user: juliet() }).await.unwrap();
    let error = site.round_after(CLOSED_AFTER).await.unwrap_err();
    assert!(error.contains("AccessDenied") && error.contains("DeleteObject"), "{error}");
    assert_eq!(site.objects.lock().keys, HashSet::from([keys[0].clone()]));
    assert_eq!(site.site.files(), 0);
    site.objects.lock().locked.clear();
    site.round_after(CLOSED_AFTER).await.unwrap();
    assert!(site.objects.lock().keys.is_empty());
}

#[tokio::test]
async fn a_wrong_bucket_says_nothing_about_a_file() {
    let site = BucketSite::new().await;
    let slot = site.upload().await;
    let errors = [(404, "NoSuchBucket"), (404, ""), (403, "AccessDenied")];
    for error in errors {
        site.objects.lock().error = Some(error);
        assert!(site.round_after(CLOSED_AFTER).await.unwrap_err().contains(error.1));
        assert_eq!(site.get(&slot).await.status, 302, "{error:?}");
    }
    site.site.node.storage.run(DeleteAccount { user: juliet() }).await.unwrap();
    for error in errors {
        site.objects.lock().error = Some(error);
        site.round_after(CLOSED_AFTER).await.unwrap_err();
    }
    site.objects.lock().error = None;
    site.round_after(CLOSED_AFTER).await.unwrap();
    assert!(site.objects.lock().keys.is_empty());
}

#[tokio::test]
async fn a_listing_tells_a_missing_file_from_a_forbidden_one() {
    let site = BucketSite::new().await;
    let (used, unused) = (site.upload().await, site.slot().await.unwrap());
    site.objects.lock().hides_missing = true;
    site.objects.lock().error = Some((403, "AccessDenied"));
    site.round_after(CLOSED_AFTER).await.unwrap_err();
    site.objects.lock().error = None;
    site.round_after(CLOSED_AFTER).await.unwrap();
    assert_eq!((site.get(&used).await.status, site.get(&unused).await.status), (302, 404));
}
