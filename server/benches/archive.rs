//! Benchmark of a large archive: one user with many messages, pages from all parts of the
//! archive, a backup and its restore. Prints the time and the largest growth of the process for each.
//!
//! `ALTHING_BENCH_MESSAGES=2000000 cargo bench -p althing-server --bench archive`; the default is 100,000 messages.

// The result is printed, and a failed preparation ends the benchmark.
#![allow(clippy::print_stdout, clippy::unwrap_used)]

use std::fs::{self, File};
use std::io::{BufReader, BufWriter};
use std::path::Path;
use std::time::{Duration, Instant};

use althing_proto::jid::{BareJid, Jid};
use althing_proto::sasl::Credentials;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_services::backup::file::{Head, Reader, Writer};
use althing_storage::embedded::backup::FORMAT;
use althing_storage::{
    Account, ArchiveDefault, ArchivePage, ArchiveQuery, BeginRestore, CreateAccount, EmbeddedOptions,
    FinishRestore, MessageOwner, ReadArchive, RestoreRows, Storage, StoreMessage,
};

/// Number of contacts, who write in turn.
const CONTACTS: u64 = 500;
/// One of this many messages comes from a rarely used resource.
const SELDOM: u64 = 100_000;
/// Number of queries for each kind of page, each for another part of the archive.
const REPEATED: u64 = 50;
/// Number of messages that are stored concurrently.
const AT_ONCE: u64 = 1_024;

fn user() -> BareJid {
    BareJid::new("juliet@example.com").unwrap()
}

fn id(number: u64) -> StanzaId {
    StanzaId::derived(b"bench", &[&number.to_be_bytes()])
}

fn stamp(number: u64) -> Timestamp {
    Timestamp::from_millis(number * 1_000)
}

fn contact(number: u64) -> Jid {
    let resource = if number % SELDOM == SELDOM / 2 { "seldom" } else { "phone" };
    Jid::new(&format!("contact{}@example.net/{resource}", number % CONTACTS)).unwrap()
}

/// A chat message of about 300 bytes.
fn message(number: u64) -> StoreMessage {
    let (user, peer) = (user(), contact(number));
    let body = "Wherefore art thou? ".repeat(4);
    let xml = format!(
        "<message xmlns='jabber:client' type='chat' id='{number}' from='{peer}' to='{user}'><body>{body}</body>\
         <origin-id xmlns='urn:xmpp:sid:0' id='{number:032}'/></message>"
    );
    let owner = MessageOwner {
        owner: user,
        peer,
        outgoing: false,
        archive: Some(ArchiveDefault::Always),
        inbox: None,
    };
    StoreMessage { name: None, id: id(number), stamp: stamp(number), xml: xml.into(), owners: vec![owner] }
}

/// A value from the status of this process, in MiB.
fn memory(what: &str) -> f64 {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix(what)).unwrap_or_default();
    line.split_whitespace().nth(1).and_then(|kib| kib.parse::<f64>().ok()).unwrap_or(f64::NAN) / 1024.0
}

/// Measures the growth of this process.
struct Growth(f64);

impl Growth {
    fn begin() -> Self {
        // Resets the peak. If the system does not allow this, the peak is that of the whole run.
        let _ = fs::write("/proc/self/clear_refs", "5");
        Growth(memory("VmRSS"))
    }

    fn summary(&self) -> String {
        format!("{:+.1} MiB at most", memory("VmHWM") - self.0)
    }
}

async fn fill(storage: &Storage, messages: u64) {
    let (start, grown) = (Instant::now(), Growth::begin());
    let mut number = 0;
    while number < messages {
        let some: Vec<_> = (number..messages.min(number + AT_ONCE))
            .map(|each| storage.store_message(message(each)))
            .collect();
        number += AT_ONCE;
        for kept in some {
            kept.await.unwrap();
        }
    }
    let seconds = start.elapsed().as_secs_f64();
    println!(
        "{messages} messages kept in {seconds:.1} s, {:.0}/s, {}",
        messages as f64 / seconds,
        grown.summary()
    );
}

/// Measures queries for one kind of page. `query` gets the number of the repetition.
async fn pages(storage: &Storage, what: &str, query: impl Fn(u64) -> ArchiveQuery) {
    let grown = Growth::begin();
    let (mut all, mut slowest, mut found) = (Duration::ZERO, Duration::ZERO, 0);
    for turn in 0..REPEATED {
        let asked = query(turn);
        let begun = Instant::now();
        found +=
            storage.ask(ReadArchive { user: user(), query: asked }).await.unwrap().unwrap().messages.len();
        let took = begun.elapsed();
        (all, slowest) = (all + took, slowest.max(took));
    }
    let mean = all / u32::try_from(REPEATED).unwrap();
    let found = found as f64 / REPEATED as f64;
    println!(
        "{what:<44} {found:>6.1} messages  mean {mean:>10.1?}  max {slowest:>10.1?}  {}",
        grown.summary()
    );
}

async fn walk(storage: &Storage, messages: u64) {
    let (start, grown) = (Instant::now(), Growth::begin());
    let (mut pages, mut seen, mut slowest) = (0_u32, 0, Duration::ZERO);
    let mut query = ArchiveQuery { limit: 250, ..ArchiveQuery::default() };
    loop {
        let begun = Instant::now();
        let page: ArchivePage =
            storage.ask(ReadArchive { user: user(), query: query.clone() }).await.unwrap().unwrap();
        slowest = slowest.max(begun.elapsed());
        (pages, seen) = (pages + 1, seen + page.messages.len() as u64);
        match page.messages.last() {
            Some(last) if !page.complete => query.after = vec![last.id],
            _ => break,
        }
    }
    assert_eq!(seen, messages);
    let mean = start.elapsed() / pages;
    println!("all of it, {pages} pages of 250: mean {mean:.1?}, max {slowest:.1?}, {}", grown.summary());
}

async fn back_up(storage: &Storage, file: &Path) {
    let (start, grown) = (Instant::now(), Growth::begin());
    let mut reader = storage.engine.read_rows().await.unwrap();
    let head = Head { made: Timestamp::from_millis(0).to_xep0082(), format: FORMAT, ..Head::default() };
    let mut writer = Writer::begin(BufWriter::new(File::create(file).unwrap()), &head.into(), false).unwrap();
    while let Some(rows) = reader.next().await.unwrap() {
        writer.rows(&rows).unwrap();
    }
    let (out, totals) = writer.finish().unwrap();
    out.into_inner().unwrap().sync_all().unwrap();
    let (took, mib) = (start.elapsed(), totals.bytes >> 20);
    println!("backup of {} rows, {mib} MiB: {took:.1?}, {}", totals.rows, grown.summary());
}

async fn restore(storage: &Storage, file: &Path) {
    let (start, grown) = (Instant::now(), Growth::begin());
    while !storage.run(BeginRestore { id: 1 }).await.unwrap() {}
    let mut reader = Reader::open(BufReader::new(File::open(file).unwrap())).unwrap();
    while let Some(parts) = reader.next_rows().unwrap() {
        for rows in parts {
            storage.run(RestoreRows { id: 1, rows }).await.unwrap();
        }
    }
    storage.run(FinishRestore { id: 1 }).await.unwrap();
    println!("restored in {:.1?}, {}", start.elapsed(), grown.summary());
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() {
    let messages = std::env::var("ALTHING_BENCH_MESSAGES").ok().map_or(100_000, |text| text.parse().unwrap());
    // Below the target directory, because a temporary directory may be in memory, where a flush costs nothing.
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let storage = Storage::open_embedded(&dir.path().join("one"), EmbeddedOptions::default()).unwrap();
    let credentials = Credentials::derive("secret", 4096, [7; 16]).unwrap();
    let account = Account { credentials, created: Timestamp::from_millis(0) };
    storage.run(CreateAccount { user: user(), account }).await.unwrap();
    fill(&storage, messages).await;

    let all = || ArchiveQuery { limit: 50, ..ArchiveQuery::default() };
    let somewhere = |turn: u64| messages / REPEATED * turn + messages / REPEATED / 2;
    pages(&storage, "the first page of 50", |_| all()).await;
    pages(&storage, "the last one", |_| ArchiveQuery { backwards: true, ..all() }).await;
    pages(&storage, "from a time on", |turn| ArchiveQuery { start: Some(stamp(somewhere(turn))), ..all() })
        .await;
    pages(&storage, "the last one until a time", |turn| ArchiveQuery {
        end: Some(stamp(somewhere(turn))),
        backwards: true,
        ..all()
    })
    .await;
    pages(&storage, "behind a message", |turn| ArchiveQuery { after: vec![id(somewhere(turn))], ..all() })
        .await;
    pages(&storage, "before a message", |turn| ArchiveQuery {
        before: vec![id(somewhere(turn))],
        backwards: true,
        ..all()
    })
    .await;
    let with = |turn: u64| Some(contact(turn).to_bare().into());
    pages(&storage, "with a contact", |turn| ArchiveQuery { with: with(turn), ..all() }).await;
    pages(&storage, "the last one with a contact until a time", |turn| ArchiveQuery {
        with: with(turn),
        end: Some(stamp(somewhere(turn))),
        backwards: true,
        ..all()
    })
    .await;
    pages(&storage, "with a resource that is seldom there", |_| ArchiveQuery {
        with: Some(contact(SELDOM / 2)),
        ..all()
    })
    .await;
    pages(&storage, "with one that never was", |turn| ArchiveQuery {
        with: Some(Jid::new(&format!("contact{turn}@example.net/never")).unwrap()),
        ..all()
    })
    .await;
    walk(&storage, messages).await;

    let file = dir.path().join("backup");
    // The first backup fills the cache, so only the second one shows the growth that a backup causes.
    for _ in 0..2 {
        back_up(&storage, &file).await;
    }
    println!("{} MiB on disk", storage.engine.size_on_disk().await.unwrap() >> 20);
    storage.close().await.unwrap();
    let other = Storage::open_embedded(&dir.path().join("other"), EmbeddedOptions::default()).unwrap();
    restore(&other, &file).await;
    println!("{} MiB on disk", other.engine.size_on_disk().await.unwrap() >> 20);
    walk(&other, messages).await;
    other.close().await.unwrap();
}
