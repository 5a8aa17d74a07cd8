//! Uploads and downloads files (XEP-0363).

#![allow(clippy::unwrap_used, clippy::panic, reason = "a broken connection fails the test that calls")]

use std::path::PathBuf;
use std::time::Duration;

use althing_proto::xml::Element;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::client::Client;
use crate::endpoint::Endpoint;
use crate::node::TestNode;
use crate::websocket::connect;

/// The namespace.
pub const UPLOAD: &str = "urn:xmpp:http:upload:0";
/// One MiB in bytes.
pub const MIB: u64 = 1 << 20;

/// Size of the pieces in which the test sends and reads a file.
const PIECE: usize = 64 * 1024;

/// The permission to upload a file.
pub struct Slot {
    /// The path of the file in its URL.
    pub path: String,
    /// The value of the header `Authorization`.
    pub authorization: String,
}

impl Slot {
    /// The slot in an answer. `None` if it is an error.
    pub fn read(answer: &Element) -> Option<Slot> {
        let slot = answer.get_child("slot", UPLOAD)?;
        let child = |name| slot.get_child(name, UPLOAD).unwrap();
        let url = child("get").attr("url").unwrap();
        let path = url.split_once("/upload/").unwrap().1;
        let authorization = child("put").children().next().map(Element::text).unwrap();
        Some(Slot { path: format!("/upload/{path}"), authorization })
    }

    /// Where `node` keeps its copy of the file.
    pub fn copy_at(&self, node: &TestNode) -> PathBuf {
        node.setup().data().join("uploads").join(self.path.split('/').nth(2).unwrap())
    }
}

/// The content of all test files from the position `from` on. A byte is its position modulo a prime, so a piece in the wrong
/// place is noticed.
pub fn piece(from: u64, length: usize) -> Vec<u8> {
    const PERIOD: u8 = 251;
    let mut period: Vec<u8> = (0..PERIOD).collect();
    period.rotate_left((from % u64::from(PERIOD)) as usize);
    let mut piece = period.repeat(length.div_ceil(period.len()));
    piece.truncate(length);
    piece
}

/// Asks for a slot, until the service has started.
pub async fn slot(client: &mut Client, size: u64) -> Slot {
    let service = format!("upload.{}", client.domain());
    let request = format!("<request xmlns='{UPLOAD}' filename='film.mp4' size='{size}'/>");
    let began = std::time::Instant::now();
    while began.elapsed() < crate::deadline::step() {
        let answer = client.iq("get", Some(&service), &request).await.unwrap();
        match Slot::read(&answer) {
            Some(slot) => return slot,
            None => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    panic!("no slot")
}

/// Uploads a file over TLS. Returns the status of the answer. `during` is called now and then.
pub async fn put(endpoint: &Endpoint, slot: &Slot, size: u64, mut during: impl FnMut()) -> u16 {
    let mut socket = connect(endpoint, true).await.unwrap();
    let Slot { path, authorization } = slot;
    let head = format!(
        "PUT {path} HTTP/1.1\r\nHost: a\r\nAuthorization: {authorization}\r\nContent-Length: {size}\r\n\r\n"
    );
    socket.write_all(head.as_bytes()).await.unwrap();
    for (number, from) in (0..size).step_by(PIECE).enumerate() {
        let length = usize::try_from(size - from).unwrap().min(PIECE);
        socket.write_all(&piece(from, length)).await.unwrap();
        if number % 64 == 0 {
            during();
        }
    }
    socket.flush().await.unwrap();
    let mut start = [0; 12];
    socket.read_exact(&mut start).await.unwrap();
    std::str::from_utf8(&start[9..]).unwrap().parse().unwrap()
}

/// Downloads a file over TLS. Returns the status, and the size if the content is right.
pub async fn get(endpoint: &Endpoint, slot: &Slot) -> (u16, Option<u64>) {
    get_during(endpoint, slot, || ()).await
}

/// As [`get`]. `during` is called between the head of the answer and its body.
pub async fn get_during(endpoint: &Endpoint, slot: &Slot, during: impl FnOnce()) -> (u16, Option<u64>) {
    let mut socket = connect(endpoint, true).await.unwrap();
    let request = format!("GET {} HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n", slot.path);
    socket.write_all(request.as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(socket.read_u8().await.unwrap());
    }
    let status = std::str::from_utf8(&head[9..12]).unwrap().parse().unwrap();
    during();
    let (mut size, mut is_right, mut read) = (0_u64, true, vec![0; PIECE]);
    loop {
        let count = socket.read(&mut read).await.unwrap();
        if count == 0 {
            return (status, is_right.then_some(size));
        }
        is_right &= read[..count] == piece(size, count);
        size += count as u64;
    }
}
