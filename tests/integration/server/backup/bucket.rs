//! Backups in a bucket, against a stand-in that answers as S3 does.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard};

use althing_tests::login::{Account, connect, register_at};
use althing_tests::node::TestNode;
use althing_tests::setup::binary;
use althing_tests::upload::{MIB, get, put, slot};

use super::text_of;

const PREFIX: &str = "s3://backups/chat";

/// The content of the stand-in.
#[derive(Default)]
struct Content {
    objects: BTreeMap<String, Vec<u8>>,
    /// The parts of the upload that is open.
    parts: Option<Vec<Vec<u8>>>,
    /// The next request whose first line contains the text gets the status and the error code.
    fault: Option<(&'static str, u16, &'static str)>,
    /// Whether new objects are stored with a flipped bit.
    is_corrupting: bool,
}

impl Content {
    fn answer(&mut self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let line = head.lines().next().unwrap();
        if let Some((_, status, code)) = self.fault.take_if(|fault| line.contains(fault.0)) {
            return (status, format!("<Error><Code>{code}</Code></Error>").into());
        }
        let (method, rest) = line.split_once(" /backups/").unwrap();
        let (key, query) = rest.split_once('?').unwrap();
        let parameter = |name: &str| {
            query.split('&').find_map(|pair| pair.strip_prefix(name)).map(|value| value.replace("%2F", "/"))
        };
        let text = match method {
            "GET" if key.is_empty() => self
                .page(&parameter("prefix=").unwrap(), &parameter("continuation-token=").unwrap_or_default()),
            "GET" => {
                let (first, last) = field(head, "range: bytes=").split_once('-').unwrap();
                return (
                    206,
                    self.objects[key][first.parse::<usize>().unwrap()..=last.parse().unwrap()].to_vec(),
                );
            }
            "POST" if parameter("uploads=").is_some() => {
                self.parts = Some(Vec::new());
                "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>"
                    .to_owned()
            }
            "PUT" => {
                let parts = self.parts.as_mut().unwrap();
                assert!(parts.iter().all(|part| part.len() >= 5 << 20), "only the last part may be small");
                parts.push(body);
                assert_eq!(parameter("partNumber=").unwrap(), parts.len().to_string());
                String::new()
            }
            "POST" => {
                let parts = self.parts.take().unwrap();
                assert_eq!(String::from_utf8(body).unwrap().matches("<ETag>").count(), parts.len());
                let mut object = parts.concat();
                *object.last_mut().unwrap() ^= u8::from(self.is_corrupting);
                self.objects.insert(key.to_owned(), object);
                "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n  <CompleteMultipartUploadResult/>".to_owned()
            }
            _ if parameter("uploadId=").is_some() => self.parts.take().map(|_| String::new()).unwrap(),
            _ => self.objects.remove(key).map(|_| String::new()).unwrap(),
        };
        (200, text.into())
    }

    /// A page of a list, with one object.
    fn page(&self, prefix: &str, after: &str) -> String {
        let is_listed =
            |key: &str| key > after && key.strip_prefix(prefix).is_some_and(|name| !name.contains('/'));
        let entry = self.objects.iter().find(|(key, _)| is_listed(key)).map(|(key, bytes)| {
            let size = bytes.len();
            format!("<Contents><Key>{key}</Key><Size>{size}</Size></Contents><NextContinuationToken>{key}</NextContinuationToken>")
        });
        format!(
            "<ListBucketResult xmlns='http://s3.amazonaws.com/doc/2006-03-01/'>{}</ListBucketResult>",
            entry.unwrap_or_default()
        )
    }
}

fn field<'a>(head: &'a str, name: &str) -> &'a str {
    head.lines().find_map(|line| line.strip_prefix(name)).unwrap()
}

/// Answers one request. Without `Connection: close`, the client's pool would open spare connections that never carry one.
fn serve(mut socket: &TcpStream, content: &Mutex<Content>) {
    let (mut head, mut reader) = (String::new(), BufReader::new(socket));
    while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head).unwrap() > 0 {}
    if head.is_empty() {
        return;
    }
    let mut body = vec![0; field(&head, "content-length: ").parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    let (status, body) = content.lock().unwrap().answer(&head, body);
    let length = body.len();
    let head = format!(
        "HTTP/1.1 {status} X\r\nConnection: close\r\nETag: \"e\"\r\nContent-Length: {length}\r\n\r\n"
    );
    socket.write_all(&[head.as_bytes(), &body].concat()).unwrap();
}

struct Bucket {
    url: String,
    content: Arc<Mutex<Content>>,
}

impl Bucket {
    fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (url, content) = (format!("http://{}", listener.local_addr().unwrap()), Arc::default());
        let served = Arc::clone(&content);
        std::thread::spawn(move || listener.incoming().for_each(|socket| serve(&socket.unwrap(), &served)));
        Bucket { url, content }
    }

    fn content(&self) -> MutexGuard<'_, Content> {
        self.content.lock().unwrap()
    }

    fn keys(&self) -> Vec<String> {
        self.content().objects.keys().cloned().collect()
    }

    /// Runs `althing`, checks its exit code, and returns its output.
    async fn run(&self, node: &TestNode, arguments: &[&str], code: i32) -> String {
        let mut command = tokio::process::Command::new(binary().unwrap());
        command.args(arguments).arg("--config").arg(node.setup().file()).env_clear();
        command
            .env("AWS_ENDPOINT_URL", &self.url)
            .env("AWS_ACCESS_KEY_ID", "id")
            .env("AWS_SECRET_ACCESS_KEY", "secret");
        let output = command.output().await.unwrap();
        assert_eq!(output.status.code(), Some(code), "{}", text_of(&output));
        text_of(&output)
    }
}

#[tokio::test]
async fn a_backup_of_several_parts_is_restored_from_a_bucket() {
    let (bucket, node) = (Bucket::start(), TestNode::start("").await.unwrap());
    let (alice, size) = (Account::fresh("alice"), 9 * MIB);
    register_at(&node.endpoint(), &alice).await.unwrap();
    // A failed backup leaves neither an object nor parts, even if the error comes with the status 200.
    for fault in [("partNumber=1", 403, "AccessDenied"), ("SignedHeaders=host&uploadId=", 200, "InvalidPart")]
    {
        bucket.content().fault = Some(fault);
        assert!(bucket.run(&node, &["backup", PREFIX], 1).await.contains(fault.2));
        assert!(bucket.keys().is_empty() && bucket.content().parts.is_none());
    }
    let film = slot(&mut connect(&node.endpoint(), &alice, "phone").await.unwrap(), size).await;
    assert_eq!(put(&node.endpoint(), &film, size, || ()).await, 201);
    bucket.content().fault = Some(("partNumber=2", 503, "SlowDown"));
    bucket.run(&node, &["backup", PREFIX], 0).await;
    let url = format!("s3://backups/{}", bucket.keys()[0]);

    let mut new = TestNode::start("").await.unwrap();
    for wrong in [PREFIX, "s3://backups/chat/", "s3://backups/chat/other"] {
        assert!(bucket.run(&new, &["restore", wrong], 1).await.contains(&url));
    }
    let flip = || bucket.content().objects.values_mut().for_each(|bytes| bytes[5 << 20] ^= 1);
    flip();
    assert!(bucket.run(&new, &["restore", &url], 1).await.contains("nothing was changed"));
    flip();
    bucket.run(&new, &["restore", &url], 0).await;
    new.until_ready().await.unwrap();
    connect(&new.endpoint(), &alice, "phone").await.unwrap();
    assert_eq!(get(&new.endpoint(), &film).await, (200, Some(size)));
}

#[tokio::test]
async fn a_bucket_keeps_the_last_backups_and_everything_else() {
    let (bucket, node) = (Bucket::start(), TestNode::start("").await.unwrap());
    bucket.run(&node, &["backup", "--no-files", PREFIX], 0).await;
    let (_, without_files) = bucket.content().objects.pop_first().unwrap();
    bucket.run(&node, &["backup", PREFIX], 0).await;
    let (_, backup) = bucket.content().objects.pop_first().unwrap();
    let day = |day: u8| format!("chat/althing-2000010{day}T000000Z.backup");
    bucket.content().objects.extend([
        (day(1), without_files),
        (day(2), b"no backup".to_vec()),
        (day(3), backup.clone()),
        (day(4), backup.clone()),
        (day(5), backup.clone()),
        ("chat/before-upgrade.backup".to_owned(), backup.clone()),
        (day(3).replace("chat", "chat2"), backup),
    ]);
    let before = bucket.keys();
    bucket.run(&node, &["backup", "--keep", "2", PREFIX], 0).await;
    let after = bucket.keys();
    assert_eq!(Vec::from_iter(before.into_iter().filter(|key| !after.contains(key))), [day(3), day(4)]);
    assert_eq!(after.len(), 6);

    bucket.content().is_corrupting = true;
    assert!(bucket.run(&node, &["backup", "--keep", "1", PREFIX], 1).await.contains("failed verification"));
    assert_eq!(bucket.keys(), after);

    // The oldest backup is locked, and the one after it is still replaced.
    bucket.content().is_corrupting = false;
    bucket.content().fault = Some(("DELETE ", 403, "AccessDenied"));
    assert!(bucket.run(&node, &["backup", "--keep", "1", PREFIX], 1).await.contains(&day(5)));
    assert_eq!(bucket.keys().len(), after.len());
}
