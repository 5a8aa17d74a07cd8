//! Tests of slots, uploads and downloads, over HTTP but without sockets.

mod bucket;

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, stream};
use http_body_util::{BodyExt as _, StreamBody};
use hyper::Request;
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use minidom::Element;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex, split};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use althing_base::config::{Config, External};
use althing_base::runtime::web_body::{CONNECTION_SEND_BYTES, SMALL_PIECE_BYTES, SendBudget};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{Stanza, StanzaCondition};
use althing_proto::time::Timestamp;
use althing_storage::{BeginRestore, DeleteAccount, DropUploads, FinishRestore, RecordUpload};

use super::admission::MAX_UPLOADS_PER_USER;
use super::files::{CLAIM_FILE, Files};
use super::service::Service;
use super::{Uploads, answer, cleanup, expiry, imported_file, quota, slot};

/// A node with the account `juliet@localhost`.
struct Site {
    node: Arc<NodeContext>,
    directory: TempDir,
}

/// A slot that a client got.
struct Granted {
    path: String,
    authorization: String,
}

/// An answer to an HTTP request.
struct Answer {
    status: u16,
    head: String,
    body: Vec<u8>,
}

impl Answer {
    fn has(&self, header: &str) -> bool {
        self.head.lines().any(|line| line.eq_ignore_ascii_case(header))
    }
}

/// An upload whose body the test sends piece by piece.
struct Sending {
    body: mpsc::Sender<Bytes>,
    status: JoinHandle<u16>,
}

impl Sending {
    /// Sends a piece, and returns when the server has read it or has refused the upload.
    async fn send(&self, piece: &'static [u8]) {
        if self.body.send(Bytes::from_static(piece)).await.is_ok() {
            let _read_or_refused = self.body.reserve().await;
        }
    }

    async fn finish(self, piece: &'static [u8]) -> u16 {
        self.send(piece).await;
        drop(self.body);
        self.status.await.unwrap()
    }
}

fn budget() -> SendBudget {
    SendBudget::new(CONNECTION_SEND_BYTES)
}

fn juliet() -> BareJid {
    BareJid::new("juliet@localhost").unwrap()
}

impl Site {
    /// When a file that is uploaded now expires.
    fn expiry(&self) -> Timestamp {
        let days = self.node.config().upload_days("localhost");
        self.node.now().after(Duration::from_hours(24) * days)
    }

    async fn new(change: impl FnOnce(&mut Config)) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let mut node = althing_engine::testing::context();
        let files = Files::new(directory.path().to_owned());
        node.add_state(Uploads::new(files, None));
        node.stream_secret.set([1; 32]).unwrap();
        node.has_account(&juliet()).await;
        node.configure(|config| {
            config.listen.web_tls = vec!["127.0.0.1:5281".parse().unwrap()];
            config.storage.reserve_mib = 1;
            change(config);
        });
        Site { node: Arc::new(node), directory }
    }

    /// Sends a request to `upload.localhost` and returns the answer.
    async fn ask(&self, from: &str, request: &str) -> Stanza {
        let service = Service::new(&self.node.config(), "localhost").unwrap();
        let iq = format!(
            "<iq xmlns='jabber:client' type='get' id='1' from='{from}' to='upload.localhost'>{request}</iq>"
        );
        service.answer(&Stanza::parse(iq.parse().unwrap()).unwrap(), &self.node).await.unwrap()
    }

    async fn slot(&self, name: &str, size: usize, media_type: &str) -> Granted {
        self.slot_of("juliet@localhost/balcony", name, size, media_type).await
    }

    async fn slot_of(&self, from: &str, name: &str, size: usize, media_type: &str) -> Granted {
        let request = format!(
            "<request xmlns='urn:xmpp:http:upload:0' filename='{name}' size='{size}' content-type='{media_type}'/>"
        );
        let answer = self.ask(from, &request).await;
        let slot = answer.payload().unwrap();
        let child = |name| slot.get_child(name, ns::UPLOAD).unwrap();
        let (put, get) = (child("put"), child("get"));
        assert_eq!(put.attr("url").unwrap().split('?').next(), get.attr("url"));
        let header = put.get_child("header", ns::UPLOAD).unwrap();
        assert_eq!(header.attr("name"), Some("Authorization"));
        let path = get.attr("url").unwrap().strip_prefix("https://localhost:5281").unwrap().to_owned();
        Granted { path, authorization: header.text() }
    }

    async fn http(&self, head: &str, body: &[u8]) -> Answer {
        let (client, server) = duplex(64 * 1024);
        let node = Arc::clone(&self.node);
        let service = service_fn(move |request: Request<Incoming>| {
            let node = Arc::clone(&node);
            async move { Ok::<_, !>(answer(&node, [127, 0, 0, 1].into(), &budget(), request).await) }
        });
        let serving = tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(server), service));
        let (mut reader, mut writer) = split(client);
        let request = [format!("{head}\r\nHost: a\r\nConnection: close\r\n\r\n").as_bytes(), body].concat();
        let writing = async move {
            // The server may refuse a file before it has read it.
            match writer.write_all(&request).await {
                Err(error) if error.kind() != ErrorKind::BrokenPipe => panic!("{error}"),
                _ => writer,
            }
        };
        let reading = async {
            let mut read = Vec::new();
            reader.read_to_end(&mut read).await.map(|_| read)
        };
        let (_writer, read) = tokio::join!(writing, reading);
        let _closed = serving.await;
        let read = read.unwrap();
        let end = read.windows(4).position(|four| four == b"\r\n\r\n").expect("a head");
        let head = String::from_utf8(read[..end].to_vec()).unwrap();
        Answer { status: head[9..12].parse().unwrap(), head, body: read[end + 4..].to_vec() }
    }

    async fn put(&self, slot: &Granted, more: &str, body: &[u8]) -> u16 {
        let Granted { path, authorization } = slot;
        let length = body.len();
        let head = format!(
            "PUT {path} HTTP/1.1\r\nAuthorization: {authorization}\r\nContent-Length: {length}{more}"
        );
        self.http(&head, body).await.status
    }

    async fn get(&self, slot: &Granted, more: &str) -> Answer {
        self.http(&format!("GET {} HTTP/1.1{more}", slot.path), b"").await
    }

    fn begin_put(&self, slot: &Granted, size: usize) -> Sending {
        let (body, mut pieces) = mpsc::channel::<Bytes>(1);
        let frames = stream::poll_fn(move |cx| {
            pieces.poll_recv(cx).map(|piece| piece.map(|piece| Ok::<_, std::io::Error>(Frame::data(piece))))
        });
        let request = Request::put(&slot.path).header("authorization", &slot.authorization);
        let request = request.header("content-length", size).body(StreamBody::new(frames)).unwrap();
        let node = Arc::clone(&self.node);
        let status = async move { answer(&node, [127, 0, 0, 1].into(), &budget(), request).await.status() };
        Sending { body, status: tokio::spawn(status.map(|status| status.as_u16())) }
    }

    /// Number of complete files.
    fn files(&self) -> usize {
        let entries = std::fs::read_dir(self.directory.path()).unwrap();
        entries.filter(|entry| entry.as_ref().unwrap().path().extension().is_none()).count()
    }
}

#[tokio::test]
async fn a_file_comes_back_as_it_was_sent() {
    let site = Site::new(|_| ()).await;
    let content: Vec<u8> = (0..300_000_u32).flat_map(u32::to_be_bytes).collect();
    let slot = site.slot("très cool.jpg", content.len(), "image/jpeg").await;
    assert!(slot.path.ends_with("/tr%C3%A8s%20cool.jpg"), "{}", slot.path);
    assert_eq!(site.get(&slot, "").await.status, 404);
    assert_eq!(site.put(&slot, "\r\nContent-Type: image/jpeg", &content).await, 201);
    let whole = site.get(&slot, "").await;
    assert_eq!((whole.status, whole.body == content), (200, true));
    for header in [
        "content-type: image/jpeg",
        "content-length: 1200000",
        "x-content-type-options: nosniff",
        "access-control-allow-origin: *",
        "accept-ranges: bytes",
    ] {
        assert!(whole.has(header), "{header}: {}", whole.head);
    }
    let part = site.get(&slot, "\r\nRange: bytes=1000-1999").await;
    assert_eq!((part.status, &part.body[..]), (206, &content[1_000..2_000]));
    assert!(part.has("content-range: bytes 1000-1999/1200000"), "{}", part.head);
    let behind = site.get(&slot, "\r\nRange: bytes=1200000-").await;
    assert_eq!(behind.status, 416);
    assert!(behind.has("content-range: bytes */1200000"), "{}", behind.head);
    let other = site.get(&slot, "\r\nRange: bytes=0-0\r\nIf-Range: \"x\"").await;
    assert_eq!((other.status, other.body.len()), (200, content.len()));
    let tag = whole.head.lines().find_map(|line| line.strip_prefix("etag: ")).unwrap();
    let same = site.get(&slot, &format!("\r\nIf-None-Match: {tag}")).await;
    assert_eq!((same.status, same.body.len()), (304, 0));
    assert_eq!(site.get(&slot, &format!("\r\nIf-Match: \"x\", {tag}")).await.status, 200);
    for (name, status) in [("If-Match", 200), ("If-None-Match", 304)] {
        assert_eq!(site.get(&slot, &format!("\r\n{name}: \"x\"\r\n{name}: {tag}")).await.status, status);
    }
    assert_eq!(site.get(&slot, &format!("\r\nIf-Match: W/{tag}")).await.status, 412);
    let head = site.http(&format!("HEAD {} HTTP/1.1", slot.path), b"").await;
    assert_eq!((head.status, head.body.len(), head.has("content-length: 1200000")), (200, 0, true));
    let renamed = slot.path.replace("cool", "evil");
    assert_eq!(site.http(&format!("GET {renamed} HTTP/1.1"), b"").await.status, 404);
}

#[tokio::test]
async fn a_slot_is_for_one_file() {
    let site = Site::new(|_| ()).await;
    let slot = site.slot("a.txt", 5, "text/plain").await;
    for (body, more, status) in [
        (&b"four"[..], "", 400),
        (b"longer", "", 413),
        (b"hello", "\r\nContent-Type: text/html", 415),
        (b"hello", "\r\nContent-Type: TEXT/plain; charset=utf-8", 201),
        (b"other", "", 409),
    ] {
        assert_eq!(site.put(&slot, more, body).await, status, "{more}");
    }
    assert_eq!(site.get(&slot, "").await.body, b"hello");
    let other = site.slot("b.txt", 5, "text/plain").await;
    let forged = Granted { path: other.path.clone(), authorization: slot.authorization.clone() };
    assert_eq!(site.put(&forged, "", b"hello").await, 403);
    let chunked = format!(
        "PUT {} HTTP/1.1\r\nAuthorization: {}\r\nTransfer-Encoding: chunked",
        other.path, other.authorization
    );
    assert_eq!(site.http(&chunked, b"5\r\nhello\r\n0\r\n\r\n").await.status, 411);
    let path = &other.path;
    assert_eq!(site.http(&format!("PUT {path} HTTP/1.1\r\nContent-Length: 0"), b"").await.status, 403);
    assert_eq!(site.http(&format!("DELETE {path} HTTP/1.1"), b"").await.status, 405);
    assert_eq!(site.http("GET /upload/x HTTP/1.1", b"").await.status, 404);
    let options = site.http(&format!("OPTIONS {path} HTTP/1.1\r\nOrigin: https://a.example"), b"").await;
    assert_eq!(options.status, 200);
    assert!(options.has("access-control-allow-headers: Authorization, Content-Type, Range, *"));
    assert_eq!(site.files(), 1);
}

#[tokio::test]
async fn a_file_that_does_not_arrive_leaves_nothing() {
    let site = Site::new(|_| ()).await;
    let slot = site.slot("a.txt", 100, "text/plain").await;
    let request = Request::builder()
        .method("PUT")
        .uri(&slot.path)
        .header("authorization", &slot.authorization)
        .header("content-length", "100")
        .body(http_body_util::Full::new(Bytes::from_static(b"the beginning")))
        .unwrap();
    let refused = answer(&site.node, [127, 0, 0, 1].into(), &budget(), request).await;
    assert_eq!(refused.status(), 400);
    while std::fs::read_dir(site.directory.path()).unwrap().count() > 0 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert_eq!(site.put(&slot, "", &[b'a'; 100]).await, 201, "the client can try again");
}

#[tokio::test]
async fn only_users_of_this_server_get_slots() {
    let site = Site::new(|_| ()).await;
    let request = "<request xmlns='urn:xmpp:http:upload:0' filename='a' size='1'/>";
    for from in ["romeo@montague.lit/orchard", "localhost", "gateway.localhost"] {
        let refused = site.ask(from, request).await;
        assert_eq!(refused.error_condition(), Some(StanzaCondition::Forbidden), "{from}");
    }
    let unknown = site.ask("juliet@localhost/balcony", "<query xmlns='jabber:iq:version'/>").await;
    assert_eq!(unknown.error_condition(), Some(StanzaCondition::ServiceUnavailable));
}

#[tokio::test]
async fn a_quota_says_when_there_is_room_again() {
    let site = Site::new(|config| {
        config.upload.max_bytes_per_user = 200_000;
        config.upload.max_file_bytes = 200_000;
    })
    .await;
    let late = site.slot("late", 100_000, "a/b").await;
    let slot = site.slot("a", 150_000, "a/b").await;
    assert_eq!(site.put(&slot, "", &vec![0; 150_000]).await, 201);
    let request = "<request xmlns='urn:xmpp:http:upload:0' filename='a' size='100000'/>";
    let refused = site.ask("juliet@localhost/balcony", request).await;
    assert_eq!(refused.error_condition(), Some(StanzaCondition::ResourceConstraint));
    let error: &Element = refused.element().get_child("error", ns::CLIENT).unwrap();
    assert!(error.get_child("retry", ns::UPLOAD).unwrap().attr("stamp").is_some());
    // The slot is older than the file that has used up the quota.
    assert_eq!(site.put(&late, "", &vec![0; 100_000]).await, 507);
    assert_eq!(site.files(), 1);
}

#[tokio::test]
async fn a_file_counts_towards_the_quota_for_30_days_unless_its_expiry_is_set() {
    let site = Site::new(|config| config.upload.max_bytes_per_user = 150_000).await;
    let month_ago = Timestamp::from_millis(site.node.now().as_millis() - 31 * 24 * 3_600_000);
    let upload = imported_file("old", None, 150_000, month_ago, None);
    let old = RecordUpload { owner: juliet(), id: [7; 16], upload, limit_bytes: None, slot: None };
    site.node.storage.run(old).await.unwrap();

    let slot = site.slot("a", 70_000, "a/b").await;
    assert_eq!(site.put(&slot, "", &vec![0; 70_000]).await, 201);
    let fits = async |size| quota::check(&site.node, &juliet(), size, false).await.unwrap().is_none();
    assert!(fits(80_000).await && !fits(80_001).await);

    site.node.configure(|config| config.upload.expiry_days = Some(365));
    assert!(!fits(1).await);
}

/// Uploads a file under each of the settings, lowers the setting to one day, and returns the number of files after two days.
async fn files_after_lowering(settings: &[u32], is_recorded: bool) -> usize {
    let site = Site::new(|_| ()).await;
    for days in settings {
        site.node.configure(|config| config.upload.expiry_days = Some(*days));
        if is_recorded {
            expiry::record_setting(&site.node).await.unwrap();
        }
        let slot = site.slot("a", 5, "a/b").await;
        assert_eq!(site.put(&slot, "", b"hello").await, 201);
    }
    site.node.configure(|config| config.upload.expiry_days = Some(1));
    expiry::record_setting(&site.node).await.unwrap();
    assert_eq!(cleanup::round(&site.node, site.node.now(), Duration::ZERO).await.unwrap(), 0);
    let later = site.node.now().after(Duration::from_hours(2 * 24));
    cleanup::round(&site.node, later, Duration::ZERO).await.unwrap();
    site.files()
}

#[tokio::test]
async fn a_lowered_expiry_deletes_existing_files_unless_they_never_expire() {
    assert_eq!(files_after_lowering(&[30], true).await, 0);
    assert_eq!(files_after_lowering(&[0, 30], true).await, 1);
}

#[tokio::test]
async fn an_expiry_that_was_lowered_before_the_upgrade_deletes_nothing() {
    assert_eq!(files_after_lowering(&[30], false).await, 1);
}

#[tokio::test]
async fn files_go_with_their_account() {
    let site = Site::new(|_| ()).await;
    let slot = site.slot("a", 5, "a/b").await;
    assert_eq!(site.put(&slot, "", b"hello").await, 201);
    assert_eq!(cleanup::round(&site.node, site.node.now(), Duration::ZERO).await.unwrap(), 0);
    site.node.storage.run(DeleteAccount { user: juliet() }).await.unwrap();
    assert_eq!(site.get(&slot, "").await.status, 404);
    assert_eq!(cleanup::round(&site.node, site.node.now(), Duration::from_secs(60)).await.unwrap(), 0);
    assert_eq!(cleanup::round(&site.node, site.node.now(), Duration::ZERO).await.unwrap(), 1);
    assert_eq!(site.files(), 0);
    let unused = site.slot("b", 5, "a/b").await;
    assert_eq!(site.put(&unused, "", b"hello").await, 403, "the account is gone");
}

/// A file of another store, or one that a crash has left without a record.
fn stray_file(site: &Site, byte: u8) -> std::path::PathBuf {
    let path = site.directory.path().join(slot::id_text(&[byte; 16]));
    std::fs::write(&path, "a picture").unwrap();
    path
}

/// Promise 34.
#[tokio::test]
async fn a_restored_store_keeps_unknown_files_and_still_expires_its_own() {
    let site = Site::new(|_| ()).await;
    let storage = &site.node.storage;
    let round = async |now| cleanup::round(&site.node, now, Duration::ZERO).await.unwrap();
    let unknown = || super::unknown_files(&site.node).map(|files| files.count);
    storage.run(DeleteAccount { user: juliet() }).await.unwrap();
    while !storage.run(BeginRestore { id: 1 }).await.unwrap() {}
    storage.run(FinishRestore { id: 1 }).await.unwrap();
    site.node.has_account(&juliet()).await;

    let after_backup = stray_file(&site, 1);
    let slot = site.slot("a", 5, "a/b").await;
    assert_eq!(site.put(&slot, "", b"hello").await, 201);
    let expired = site.expiry();
    assert_eq!(round(expired).await, 1);
    assert_eq!((site.files(), after_backup.exists(), unknown()), (1, true, Some(1)));

    stray_file(&site, 2);
    assert_eq!(round(expired).await, 1, "the directory now belongs to this store");
    assert!(after_backup.exists());

    std::fs::remove_file(after_backup).unwrap();
    round(expired).await;
    assert_eq!(unknown(), None);
}

#[tokio::test]
async fn the_first_file_goes_with_its_account_before_the_directory_is_claimed() {
    for claim in [None, Some("# store another\n")] {
        let site = Site::new(|_| ()).await;
        let round = async |grace| cleanup::round(&site.node, site.node.now(), grace).await.unwrap();
        let foreign = claim.map(|claim| {
            std::fs::write(site.directory.path().join(CLAIM_FILE), claim).unwrap();
            stray_file(&site, 1)
        });
        round(Duration::ZERO).await;

        let slot = site.slot("a", 5, "a/b").await;
        assert_eq!(site.put(&slot, "", b"hello").await, 201);
        site.node.storage.run(DeleteAccount { user: juliet() }).await.unwrap();

        assert_eq!(round(Duration::from_secs(3600)).await, 0);
        assert_eq!(round(Duration::ZERO).await, 1, "{claim:?}");
        assert_eq!(super::unknown_files(&site.node).map(|files| files.count), claim.map(|_| 1));
        assert!(foreign.is_none_or(|path| path.exists()));
    }
}

#[tokio::test]
async fn an_upgraded_store_deletes_unrecorded_files_unless_another_store_has_claimed_them() {
    for (claim, deleted) in [(None, 1), (Some("# store another\n"), 0)] {
        let site = Site::new(|_| ()).await;
        stray_file(&site, 1);
        if let Some(claim) = claim {
            std::fs::write(site.directory.path().join(CLAIM_FILE), claim).unwrap();
        }

        assert_eq!(cleanup::round(&site.node, site.node.now(), Duration::ZERO).await.unwrap(), deleted);
    }
}

#[tokio::test]
async fn many_files_at_once_all_arrive() {
    let site = Site::new(|_| ()).await;
    let mut running = Vec::new();
    for _ in 0..MAX_UPLOADS_PER_USER {
        let upload = site.begin_put(&site.slot("a", 5, "a/b").await, 5);
        upload.send(b"he").await;
        running.push(upload);
    }
    let mut waiting = Vec::new();
    for _ in 0..MAX_UPLOADS_PER_USER {
        waiting.push(site.begin_put(&site.slot("a", 5, "a/b").await, 5));
    }
    let too_many = site.begin_put(&site.slot("a", 5, "a/b").await, 5);
    assert_eq!(too_many.finish(b"hello").await, 503);
    site.node.has_account(&BareJid::new("romeo@localhost").unwrap()).await;
    let of_another = site.slot_of("romeo@localhost/orchard", "a", 5, "a/b").await;
    assert_eq!(site.put(&of_another, "", b"hello").await, 201);
    for upload in running {
        assert_eq!(upload.finish(b"llo").await, 201);
    }
    for upload in waiting {
        assert_eq!(upload.finish(b"hello").await, 201);
    }
}

#[tokio::test]
async fn a_repeated_request_replaces_a_silent_one() {
    // The quota has space for one of the two.
    let site = Site::new(|config| config.upload.max_bytes_per_user = 100_000).await;
    let slot = site.slot("a", 5, "a/b").await;
    let silent = site.begin_put(&slot, 5);
    silent.send(b"xx").await;
    assert_eq!(site.put(&slot, "", b"hello").await, 201);
    assert_eq!(silent.finish(b"xxx").await, 409);
    assert_eq!(site.get(&slot, "").await.body, b"hello");
}

#[tokio::test]
async fn a_request_whose_answer_was_lost_can_be_repeated() {
    let site = Site::new(|_| ()).await;
    let mut content: Vec<u8> = (0..50_000_u32).flat_map(u32::to_be_bytes).collect();
    let slot = site.slot("a", content.len(), "a/b").await;
    for _ in 0..2 {
        assert_eq!(site.put(&slot, "", &content).await, 201);
    }
    // As if the store had not answered the first time.
    let (id, _) = slot::read_path(&slot.path).unwrap();
    site.node.storage.run(DropUploads { ids: vec![id] }).await.unwrap();
    assert_eq!(site.put(&slot, "", &content).await, 201);
    assert_eq!(site.get(&slot, "").await.body, content);
    *content.last_mut().unwrap() ^= 1;
    assert_eq!(site.put(&slot, "", &content).await, 409);
}

#[tokio::test]
async fn running_uploads_share_the_disk() {
    let site = Site::new(|config| {
        (config.upload.max_file_bytes, config.upload.max_bytes_per_user) = (u64::MAX, 0);
    })
    .await;
    // Only announced, so the test needs no small disk.
    let size = usize::try_from(site.node.state::<Uploads>().files.free().await.unwrap() / 3 * 2).unwrap();
    let (one, other) = (site.slot("a", size, "a/b").await, site.slot("b", size, "a/b").await);
    let first = site.begin_put(&one, size);
    first.send(b"x").await;
    assert_eq!(site.begin_put(&other, size).finish(b"x").await, 507);
    assert_eq!(first.finish(b"x").await, 400);
    assert_eq!(site.begin_put(&other, size).finish(b"x").await, 400, "it is admitted, and ends early");
}

#[tokio::test]
async fn running_uploads_share_the_quota() {
    let site = Site::new(|config| config.upload.max_bytes_per_user = 200_000).await;
    let (one, other) = (site.slot("a", 150_000, "a/b").await, site.slot("b", 150_000, "a/b").await);
    let first = site.begin_put(&one, 150_000);
    first.send(b"x").await;
    assert_eq!(site.begin_put(&other, 150_000).finish(b"x").await, 507);
}

#[tokio::test]
async fn paused_downloads_take_little_memory_and_do_not_stop_the_others() {
    let site = Site::new(|_| ()).await;
    let content: Vec<u8> = (0..100_000_u32).flat_map(u32::to_be_bytes).collect();
    let slot = site.slot("a", content.len(), "a/b").await;
    assert_eq!(site.put(&slot, "", &content).await, 201);
    let budget = budget();
    let download = async || {
        let request = Request::get(&slot.path).body(http_body_util::Empty::<Bytes>::new()).unwrap();
        answer(&site.node, [127, 0, 0, 1].into(), &budget, request).await.into_body()
    };
    let first_piece = async || download().await.frame().await.unwrap().unwrap().into_data().unwrap();
    let mut unsent = Vec::new();
    for _ in 0..32 {
        unsent.push(first_piece().await);
    }
    let small = SMALL_PIECE_BYTES as usize;
    assert!(unsent.iter().map(Bytes::len).sum::<usize>() <= CONNECTION_SEND_BYTES + 32 * small);
    assert_eq!(download().await.collect().await.unwrap().to_bytes(), content);
    drop(unsent);
    assert!(first_piece().await.len() > small);
}

#[tokio::test]
async fn a_named_component_has_one_quota_for_all_its_addresses() {
    let site = Site::new(|config| {
        let component =
            |domain: &str, upload| External { domain: domain.into(), upload, ..External::default() };
        config.components.external =
            vec![component("irc.localhost", true), component("bot.localhost", false)];
        config.upload.max_bytes_per_component = 150_000;
    })
    .await;
    for from in ["irc.localhost", "nick@irc.localhost/x"] {
        let slot = site.slot_of(from, "a", 5, "a/b").await;
        assert_eq!(site.put(&slot, "", b"hello").await, 201);
        cleanup::round(&site.node, site.node.now(), Duration::ZERO).await.unwrap();
        assert_eq!(site.get(&slot, "").await.body, b"hello");
    }
    let request = "<request xmlns='urn:xmpp:http:upload:0' filename='a' size='1'/>";
    let refusal = async |from| site.ask(from, request).await.error_condition();
    assert_eq!(refusal("other@irc.localhost").await, Some(StanzaCondition::ResourceConstraint));
    assert_eq!(refusal("bot.localhost").await, Some(StanzaCondition::Forbidden));
    let expired = site.expiry();
    assert_eq!(cleanup::round(&site.node, expired, Duration::ZERO).await.unwrap(), 2);
    assert_eq!(refusal("other@irc.localhost").await, None);
}
