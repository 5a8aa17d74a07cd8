//! Message expiry on several nodes.

use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_services::retention::round_if_due;
use althing_storage::{ArchiveDefault, FindDue, MessageOwner, StoreMessage};

use super::support::cluster;

const ACCOUNTS: usize = 90;

#[actix_rt::test]
async fn one_node_lists_the_accounts_for_all() {
    let (_log, nodes) = cluster(3).await;
    let first = &nodes[0].context;
    for number in 0..ACCOUNTS {
        let owner = BareJid::new(&format!("user{number}@localhost")).unwrap();
        first.has_account(&owner).await;
        let (peer, archive) = (owner.clone().into(), Some(ArchiveDefault::Always));
        let message = StoreMessage {
            name: None,
            id: StanzaId::derived(b"test", &[&number.to_be_bytes()]),
            stamp: Timestamp::from_millis(1),
            xml: "<message/>".into(),
            owners: vec![MessageOwner { owner, peer, outgoing: true, archive, inbox: None }],
        };
        first.storage.store_message(message).await.unwrap();
    }
    let now = Timestamp::from_millis(1 << 40);
    let rules = first.config().sweep_rules("localhost", now);
    let lister = nodes.iter().min_by_key(|node| node.context.node_id).unwrap();
    round_if_due(&lister.context, now, &mut None).await.unwrap();
    let query = FindDue { domain: "localhost".to_owned(), after: None, rules, look: 1_000 };
    assert!(first.storage.ask(query).await.unwrap().users.is_empty());
}
