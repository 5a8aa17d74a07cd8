//! The publish-subscribe service on several nodes.

use althing_base::rules::published_presence::Interests;
use althing_cluster::task::{DeliverStanza, FanOutPresence};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::pubsub::SubscriptionState;
use althing_storage::ChangeSubscriptions;

use super::contacts::befriend;
use super::support::{Client, Node, cluster};

/// The answer to a request to the service, whose `id` ends the search for it.
async fn ask(client: &mut Client, id: &str, content: &str) {
    let pubsub = format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{content}</pubsub>");
    client.send(&format!("<iq type='set' id='{id}' to='pubsub.localhost'>{pubsub}</iq>")).await;
    client.until(&format!("id='{id}'"), 1).await;
    assert!(!client.read.contains("type='error'"), "{}", client.read);
}

/// A publication costs one task for each other node, however many of its users are subscribed.
#[actix_rt::test]
async fn a_publication_to_a_thousand_subscribers_is_one_task_a_node() {
    const SUBSCRIBERS: usize = 1_000;
    let (_log, nodes) = cluster(3).await;
    let mut publisher = nodes[0].bind("a", "r").await;
    ask(&mut publisher, "1", "<create node='news'/>").await;
    let mut subscribers = Vec::new();
    for number in 0..SUBSCRIBERS {
        let node = &nodes[number % nodes.len()];
        let client = node.bind(&format!("s{number}"), "r").await;
        let (jid, index) = (client.session.jid.clone(), client.session.index);
        node.context.routes.set_priority(&jid, index, Some(0)).await.unwrap();
        subscribers.push(client);
    }
    for some in subscribers.chunks(100) {
        let subscribed = some
            .iter()
            .map(|own| (Jid::from(own.session.jid.to_bare()), Some(SubscriptionState::Subscribed)));
        let change = ChangeSubscriptions {
            owner: BareJid::new("pubsub.localhost").unwrap(),
            node: "news".to_owned(),
            seen: 1,
            changes: subscribed.collect(),
            limit: 1_000,
            bytes: u64::MAX,
        };
        assert!(nodes[0].context.storage.run(change).await.unwrap());
    }
    ask(&mut publisher, "2", "<publish node='news'><item id='x'><a xmlns='urn:a'/></item></publish>").await;
    for client in &mut subscribers {
        client.until("<item id='x'>", 1).await;
    }
    let ran = |kind| nodes.iter().map(|node| node.tasks.count(kind)).collect::<Vec<_>>();
    assert_eq!(ran(FanOutPresence::ROW), [0, 1, 1]);
    assert_eq!(ran(DeliverStanza::ROW), [0, 0, 0]);
}

/// The same for what an account publishes to its contacts (XEP-0163). Only clients that ask for it get it.
#[actix_rt::test]
async fn a_publication_to_a_thousand_contacts_is_one_task_a_node() {
    const CONTACTS: usize = 1_000;
    let (_log, nodes) = cluster(3).await;
    let mut contacts = Vec::new();
    for number in 0..CONTACTS {
        let (node, user) = (&nodes[number % nodes.len()], format!("c{number}"));
        befriend(&nodes[0], "a", &user).await;
        let client = node.bind(&user, "r").await;
        let (jid, index) = (client.session.jid.clone(), client.session.index);
        node.context.routes.set_priority(&jid, index, Some(0)).await.unwrap();
        let wanted = if number == 0 { Vec::new() } else { vec!["urn:tune".to_owned()] };
        client.session.shown().set_interests(Interests { nodes: wanted, ..Interests::default() });
        contacts.push(client);
    }
    let mut publisher = nodes[0].bind("a", "r").await;
    let before: Vec<_> = nodes.iter().map(|node| node.tasks.count(FanOutPresence::ROW)).collect();
    let item = "<publish node='urn:tune'><item id='x'><a xmlns='urn:a'/></item></publish>";
    let pubsub = format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{item}</pubsub>");
    publisher.send(&format!("<iq type='set' id='1'>{pubsub}</iq>")).await;
    publisher.until("type='result'", 1).await;
    for client in &mut contacts[1..] {
        client.until("<item id='x'>", 1).await;
    }
    assert!(!contacts[0].read_now().contains("urn:tune"), "it does not ask for this node");
    let ran = nodes.iter().zip(before).map(|(node, before)| node.tasks.count(FanOutPresence::ROW) - before);
    assert_eq!(ran.collect::<Vec<_>>(), [0, 1, 1]);
    assert!(nodes.iter().all(|node| node.tasks.count(DeliverStanza::ROW) == 0));
}

/// Sends a request to the nodes of the account `a`, and waits for its result.
async fn ask_account(client: &mut Client, id: &str, content: &str) {
    let pubsub = format!("<pubsub xmlns='http://jabber.org/protocol/pubsub'>{content}</pubsub>");
    client.send(&format!("<iq type='set' id='{id}' to='a@localhost'>{pubsub}</iq>")).await;
    client.until(&format!("id='{id}'"), 1).await;
    assert!(!client.read.contains("type='error'"), "{}", client.read);
}

fn publication(node: &str, id: &str, text: &str) -> String {
    format!("<publish node='{node}'><item id='{id}'><a xmlns='urn:a'>{text}</a></item></publish>")
}

/// The texts of the payloads that a client has read.
fn payloads(client: &Client) -> Vec<&str> {
    client.read.split("<a xmlns='urn:a'>").skip(1).filter_map(|rest| rest.split('<').next()).collect()
}

/// A contact, a phone and a laptop, each on a node of its own. The contact is subscribed to the node `n`, which keeps `max_items`.
async fn subscriber_and_two_devices(nodes: &[Node], max_items: u32) -> [Client; 3] {
    befriend(&nodes[0], "a", "c").await;
    let mut contact = nodes[0].bind("c", "r").await;
    let (mut phone, laptop) = (nodes[1].bind("a", "phone").await, nodes[2].bind("a", "laptop").await);
    let field = format!("<field var='pubsub#max_items'><value>{max_items}</value></field>");
    let create = format!(
        "<create node='n'/><configure><x xmlns='jabber:x:data' type='submit'>{field}</x></configure>"
    );
    ask_account(&mut phone, "create", &create).await;
    ask_account(&mut contact, "subscribe", "<subscribe node='n' jid='c@localhost/r'/>").await;
    [contact, phone, laptop]
}

/// Lets the delayed stanzas of the phone arrive, and waits for them.
async fn release(nodes: &[Node], phone: &Client, contact: &mut Client) {
    nodes[0].tasks.hold(None);
    phone.send("<message type='headline' id='end' to='c@localhost/r'/>").await;
    contact.until("id='end'", 1).await;
    assert!(!contact.read.contains("urn:althing"), "{}", contact.read);
}

/// A notification that another has overtaken comes only if it is about an item that the later one has not replaced.
#[actix_rt::test]
async fn an_overtaken_notification_does_not_undo_a_later_one() {
    for (max_items, later_id, expected) in
        [(1, "x", &["new"][..]), (1, "y", &["new"]), (9, "x", &["new"]), (9, "y", &["new", "old"])]
    {
        let (_log, nodes) = cluster(3).await;
        let [mut contact, mut phone, mut laptop] = subscriber_and_two_devices(&nodes, max_items).await;
        nodes[0].tasks.hold(Some(nodes[1].context.node_id));
        ask_account(&mut phone, "1", &publication("n", "x", "old")).await;
        ask_account(&mut laptop, "2", &publication("n", later_id, "new")).await;
        contact.until(">new<", 1).await;
        release(&nodes, &phone, &mut contact).await;
        assert_eq!(payloads(&contact), expected, "{max_items} {later_id}");
    }
}

#[actix_rt::test]
async fn an_overtaken_notification_does_not_bring_back_a_retracted_item() {
    let (_log, nodes) = cluster(3).await;
    let [mut contact, mut phone, mut laptop] = subscriber_and_two_devices(&nodes, 9).await;
    nodes[0].tasks.hold(Some(nodes[1].context.node_id));
    ask_account(&mut phone, "1", &publication("n", "x", "old")).await;
    ask_account(&mut laptop, "2", "<retract node='n'><item id='x'/></retract>").await;
    contact.until("<retract id='x'/>", 1).await;
    release(&nodes, &phone, &mut contact).await;
    assert!(payloads(&contact).is_empty(), "{}", contact.read);
}

/// Sends presence with capabilities that ask for these nodes, and answers the question for them.
async fn ask_for_notifications(client: &mut Client, nodes: &[String]) {
    client
        .send("<presence ><c xmlns='http://jabber.org/protocol/caps' node='urn:client' ver='1'/></presence>")
        .await;
    client.until("node='urn:client#1'", 1).await;
    let (_, question) = client.read.rsplit_once("<iq ").unwrap();
    let id = question.split_once("id='").unwrap().1.split_once('\'').unwrap().0;
    let features: String = nodes.iter().map(|node| format!("<feature var='{node}+notify'/>")).collect();
    let query = format!("<query xmlns='http://jabber.org/protocol/disco#info'>{features}</query>");
    client.send(&format!("<iq type='result' id='{id}' to='localhost'>{query}</iq>")).await;
}

#[actix_rt::test]
async fn an_overtaken_notification_does_not_undo_the_last_item_of_a_login() {
    let (_log, nodes) = cluster(3).await;
    befriend(&nodes[0], "c", "a").await;
    let [mut contact, mut phone, mut laptop] = subscriber_and_two_devices(&nodes, 1).await;
    nodes[0].tasks.hold(Some(nodes[1].context.node_id));
    ask_account(&mut phone, "1", &publication("n", "x", "old")).await;
    ask_account(&mut contact, "2", "<unsubscribe node='n' jid='c@localhost/r'/>").await;
    ask_account(&mut laptop, "3", &publication("n", "x", "new")).await;
    ask_for_notifications(&mut contact, &["n".to_owned()]).await;
    contact.until(">new<", 1).await;
    release(&nodes, &phone, &mut contact).await;
    assert!(!payloads(&contact).contains(&"old"), "{}", contact.read);
}

/// XEP-0163 §4.3.4: also if they are more than one answer of the store and than the client's outbox, and if one is a document.
#[actix_rt::test]
async fn a_client_that_comes_online_gets_all_last_items() {
    let (_log, nodes) = cluster(1).await;
    let names: Vec<String> = (0..30).map(|number| format!("n{number}")).collect();
    let mut publisher = nodes[0].bind("a", "publisher").await;
    let size = |name: &str| if name == "n7" { 60_000 } else { 40_000 };
    for name in &names {
        ask_account(&mut publisher, name, &publication(name, "x", &"x".repeat(size(name)))).await;
    }
    let mut client = nodes[0].bind_with("a", "r", 256 << 10).await;
    ask_for_notifications(&mut client, &names).await;
    client.until("</message>", names.len()).await;
    let expected: usize = names.iter().map(|name| size(name)).sum();
    assert_eq!(payloads(&client).concat().len(), expected);
}

/// The publisher's node can learn of a contact's presence later than the contact has got the last items.
#[actix_rt::test]
async fn a_notification_does_not_wait_for_the_route_table() {
    let (_log, nodes) = cluster(2).await;
    befriend(&nodes[0], "a", "c").await;
    let mut contact = nodes[0].bind("c", "r").await;
    contact.session.shown().set_interests(Interests { nodes: vec!["n".to_owned()], ..Interests::default() });
    let mut publisher = nodes[1].bind("a", "r").await;
    ask_account(&mut publisher, "1", &publication("n", "x", "new")).await;
    contact.until(">new<", 1).await;
}
