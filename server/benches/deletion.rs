//! Benchmark of deletions: the time to delete an account and to expire its archive, for two sizes, and how long the
//! messages of other users wait meanwhile.
//!
//! `cargo bench -p althing-server --bench deletion`

// The result is printed, and a failed preparation ends the benchmark.
#![allow(clippy::print_stdout, clippy::unwrap_used)]

use std::time::{Duration, Instant};

use futures_util::future::join_all;

use althing_proto::jid::BareJid;
use althing_proto::sasl::Credentials;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_storage::{
    Account, ArchiveDefault, CreateAccount, EmbeddedOptions, MessageName, MessageOwner, Storage,
    StoreMessage, SweepPace, SweepRules,
};

/// The allocator of the program. Freeing a table in memory delays other threads much longer with that of glibc.
#[cfg(feature = "mimalloc")]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const SIZES: [u64; 2] = [10_000, 100_000];

/// Time between two messages of the other users.
const INTERVAL: Duration = Duration::from_millis(1);

fn user(name: &str) -> BareJid {
    BareJid::new(&format!("{name}@example.com")).unwrap()
}

/// A message of about 300 bytes for the archives of both users.
fn message(number: u64, from: &str, to: &str) -> StoreMessage {
    let archive = Some(ArchiveDefault::Always);
    let owner = |owner, peer, outgoing| MessageOwner {
        owner: user(owner),
        peer: user(peer).into(),
        outgoing,
        archive,
        inbox: None,
    };
    StoreMessage {
        name: Some(MessageName::of(&user(to), &number.to_string())),
        id: StanzaId::derived(from.as_bytes(), &[&number.to_be_bytes()]),
        stamp: Timestamp::from_millis(number),
        xml: format!("<message id='{number}'><body>{}</body></message>", "Wherefore art thou? ".repeat(13))
            .into(),
        owners: vec![owner(from, to, true), owner(to, from, false)],
    }
}

/// Runs `work` on a store in which Juliet has `size` archived messages, while two other users chat.
async fn measure(name: &str, size: u64, work: impl AsyncFnOnce(&Storage)) {
    let dir = tempfile::tempdir().unwrap();
    let storage = Storage::open_embedded(dir.path(), EmbeddedOptions::default()).unwrap();
    let credentials = Credentials::derive("secret", 4_096, [0; 16]).unwrap();
    for name in ["juliet", "romeo", "nurse", "peter"] {
        let account = Account { credentials: credentials.clone(), created: Timestamp::from_millis(0) };
        storage.run(CreateAccount { user: user(name), account }).await.unwrap();
    }
    for first in (0..size).step_by(500) {
        let stored =
            (first..first + 500).map(|number| storage.store_message(message(number, "juliet", "romeo")));
        assert!(join_all(stored).await.iter().all(Result::is_ok));
    }
    let (began, mut others) = (Instant::now(), Vec::new());
    let chat = async {
        // The messages do not wait for each other, so a long wait counts for all that arrive during it.
        let mut interval = tokio::time::interval(INTERVAL);
        for number in 0..=u64::MAX {
            let due = interval.tick().await;
            let storing = storage.store_message(message(number, "nurse", "peter"));
            others.push(tokio::spawn(async move { storing.await.map(|_| due.elapsed()) }));
        }
    };
    tokio::select! {
        () = chat => {}
        () = work(&storage) => {}
    }
    let took = began.elapsed();
    let mut waits: Vec<_> = join_all(others).await.into_iter().map(|wait| wait.unwrap().unwrap()).collect();
    waits.sort_unstable();
    println!(
        "{name:<9} {size:>7} messages: {took:>8.2?}, {:>5.1} us each; {:>5} other messages waited p99 {:>8.1?}, max {:.1?}",
        took.as_secs_f64() * 1e6 / size as f64,
        waits.len(),
        waits[waits.len() * 99 / 100],
        waits[waits.len() - 1],
    );
    storage.close().await.unwrap();
}

#[tokio::main]
async fn main() {
    let now = Timestamp::from_millis(1 << 40);
    for size in SIZES {
        let delete =
            async |storage: &Storage| assert!(storage.delete_account(&user("juliet"), now).await.unwrap());
        measure("account", size, delete).await;
    }
    for size in SIZES {
        let rules = SweepRules { now, archive_before: Some(now), archive_bytes: None };
        let expire = async |storage: &Storage| {
            let mut deleted = 0;
            storage
                .sweep_messages(
                    vec![user("juliet")],
                    rules,
                    SweepPace::IMMEDIATE,
                    |_| false,
                    |step| {
                        deleted += u64::from(step.archive);
                        true
                    },
                )
                .await
                .unwrap();
            assert_eq!(deleted, size);
        };
        measure("retention", size, expire).await;
    }
}
