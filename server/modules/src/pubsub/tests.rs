//! What clients of one account get from its nodes.

use std::sync::Arc;
use std::time::Duration;

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, Later};
use althing_engine::core::pipeline::{Packet, Pass};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::pubsub::SubscriptionState;
use althing_proto::stanza::{Stanza, StanzaCondition};
use althing_proto::xml::Element;
use althing_storage::{
    ChangeSubscriptions, GetPrivate, ITEMS_PER_STEP, ListSubscriptions, PublishItem, PubsubChange,
};

use super::{Request, bookmarks, expiry, last_items_for};
use crate::private;

fn owner() -> BareJid {
    BareJid::new("a@localhost").unwrap()
}

async fn node() -> Arc<NodeContext> {
    let node = Arc::new(crate::testing::context());
    node.has_account(&owner()).await;
    node
}

fn request(node: &Arc<NodeContext>, kind: &str, xml: &str) -> Request {
    let iq = format!(
        "<iq xmlns='jabber:client' type='{kind}' id='1' from='a@localhost/r' to='a@localhost'>\
         <pubsub xmlns='http://jabber.org/protocol/pubsub'>{xml}</pubsub></iq>"
    );
    let stanza = Stanza::parse(iq.parse().unwrap()).unwrap();
    let (from, packet) = (Jid::new("a@localhost/r").unwrap(), Packet::new(stanza, Pass::Account(owner())));
    Request { node: Arc::clone(node), packet, owner: owner(), from, audience: None }
}

/// The answer to a request of a client of the account.
async fn ask(node: &Arc<NodeContext>, kind: &str, xml: &str) -> Result<Element, StanzaCondition> {
    let answer = bookmarks::answer(&request(node, kind, xml)).await;
    let payload = answer.map_err(|refused| refused.into_error().condition)?.payload;
    Ok(payload.unwrap_or_else(|| Element::bare("pubsub", ns::PUBSUB)))
}

fn ids(answer: &Element) -> Vec<String> {
    let items = answer.get_child("items", ns::PUBSUB).unwrap();
    items.children().filter_map(|item| item.attr("id").map(str::to_owned)).collect()
}

const BOOKMARKS: &str = "<items node='urn:xmpp:bookmarks:1'/>";

/// An old client stores bookmarks for these rooms, in place of all others.
async fn store_list(node: &Arc<NodeContext>, rooms: &[&str]) {
    let rooms: String = rooms.iter().map(|room| format!("<conference jid='{room}@rooms'/>")).collect();
    let query = format!(
        "<query xmlns='jabber:iq:private'><storage xmlns='storage:bookmarks'>{rooms}</storage></query>"
    );
    private::put(node, &owner(), bookmarks::STORAGE, &query.parse().unwrap()).await.unwrap();
    bookmarks::from_old_client(&request(node, "set", "")).await;
}

/// The rooms that an old client sees.
async fn stored_list(node: &NodeContext) -> Vec<String> {
    let (namespace, key) = (ns::PRIVATE.to_owned(), bookmarks::STORAGE.to_owned());
    let stored = node.storage.ask(GetPrivate { user: owner(), namespace, key }).await.unwrap();
    let stored = stored.map(|xml| Element::from_reader(&*xml).unwrap());
    let query = bookmarks::for_old_client(node, &owner(), stored).await.unwrap().unwrap();
    let list = query.get_child("storage", bookmarks::STORAGE).unwrap();
    list.children().filter_map(|room| room.attr("jid").map(str::to_owned)).collect()
}

/// XEP-0084 §4.2: an avatar can be larger than a row of the store. The client gets it back as it was.
#[actix_rt::test]
async fn large_payloads_are_stored_completely() {
    let node = node().await;
    let data = format!("<data xmlns='urn:xmpp:avatar:data'>{}</data>", "x".repeat(200_000));
    for id in ["old", "new"] {
        let xml = format!("<publish node='urn:xmpp:avatar:data'><item id='{id}'>{data}</item></publish>");
        ask(&node, "set", &xml).await.unwrap();
    }
    let answer = ask(&node, "get", "<items node='urn:xmpp:avatar:data'/>").await.unwrap();
    assert_eq!(ids(&answer), ["new"]);
    let payload: Element = data.parse().unwrap();
    let item = answer.children().next().unwrap().children().next().unwrap();
    assert_eq!(item.children().next(), Some(&payload));
}

/// XEP-0411 §5: the node is for the owner only and keeps all bookmarks, however a client has created it.
#[actix_rt::test]
async fn bookmarks_of_old_clients_are_complete_and_private() {
    let publish = "<publish node='urn:xmpp:bookmarks:1'><item id='x@rooms'>\
         <conference xmlns='urn:xmpp:bookmarks:1'/></item></publish>";
    let open = "<create node='urn:xmpp:bookmarks:1'/><configure><x xmlns='jabber:x:data' type='submit'>\
         <field var='pubsub#access_model'><value>open</value></field>\
         <field var='pubsub#max_items'><value>1</value></field></x></configure>";
    for (first, is_private) in [(publish, true), (open, false)] {
        let node = node().await;
        ask(&node, "set", first).await.unwrap();
        let access = async || request(&node, "get", "").find(bookmarks::NODE).await.unwrap().config.access;
        assert_eq!(access().await.name() == "whitelist", is_private);
        store_list(&node, &["a", "b", "c"]).await;
        assert_eq!(access().await.name(), "whitelist");
        assert_eq!(ids(&ask(&node, "get", BOOKMARKS).await.unwrap()), ["a@rooms", "b@rooms", "c@rooms"]);
    }
}

/// If not all bookmarks can be published, none is lost, and the next request publishes the rest.
#[actix_rt::test]
async fn bookmarks_survive_a_copy_that_fails() {
    let all = ["a@rooms", "b@rooms", "c@rooms"];
    for (items, bytes) in [(1000, 60), (2, 1 << 20)] {
        let node = node().await;
        let limits = node.config().limits.clone();
        node.configure(|config| (config.limits.pubsub_items, config.limits.pubsub_bytes) = (items, bytes));
        store_list(&node, &["a", "b", "c"]).await;
        assert_eq!(stored_list(&node).await, all);
        assert_ne!(ask(&node, "get", BOOKMARKS).await, Err(StanzaCondition::ResourceConstraint));
        let retract = "<retract node='urn:xmpp:bookmarks:1'><item id='a@rooms'/></retract>";
        assert_eq!(ask(&node, "set", retract).await, Err(StanzaCondition::ResourceConstraint));
        node.configure(|config| config.limits = limits);
        assert_eq!(ids(&ask(&node, "get", BOOKMARKS).await.unwrap()), all);
    }
}

#[actix_rt::test]
async fn deleted_bookmarks_do_not_come_back() {
    let node = node().await;
    store_list(&node, &["a", "b"]).await;
    let retract = "<retract node='urn:xmpp:bookmarks:1'><item id='a@rooms'/></retract>";
    ask(&node, "set", retract).await.unwrap();
    assert_eq!(stored_list(&node).await, ["b@rooms"]);
    let delete = "<iq xmlns='jabber:client' type='set' id='1' from='a@localhost/r' to='a@localhost'>\
         <pubsub xmlns='http://jabber.org/protocol/pubsub#owner'><delete node='urn:xmpp:bookmarks:1'/></pubsub></iq>";
    let stanza = Stanza::parse(delete.parse().unwrap()).unwrap();
    let delete = Request { packet: Packet::new(stanza, Pass::Account(owner())), ..request(&node, "set", "") };
    assert!(bookmarks::answer(&delete).await.is_ok());
    assert!(stored_list(&node).await.is_empty());
    assert!(ids(&ask(&node, "get", BOOKMARKS).await.unwrap()).is_empty());
}

/// XEP-0060 §7.1.5: the options are compared with what the owner has chosen, not with the limits of the server.
#[actix_rt::test]
async fn a_new_limit_of_items_does_not_stop_publishing() {
    let node = node().await;
    let publish = async |id: u32, max_items: &str| {
        let xml = format!(
            "<publish node='urn:x'><item id='{id}'/></publish><publish-options><x xmlns='jabber:x:data' type='submit'>\
             <field var='FORM_TYPE'><value>http://jabber.org/protocol/pubsub#publish-options</value></field>\
             <field var='pubsub#access_model'><value>whitelist</value></field>{max_items}</x></publish-options>"
        );
        ask(&node, "set", &xml).await.map(|_| ())
    };
    let most = "<field var='pubsub#max_items'><value>max</value></field>";
    for (id, limit) in (1..).zip([4, 4, 4, 2, 3]) {
        node.configure(|config| config.limits.pubsub_items = limit);
        assert_eq!(publish(id, most).await, Ok(()), "{id}");
        assert_eq!(publish(id, "").await, Ok(()), "{id}");
    }
    assert_eq!(ids(&ask(&node, "get", "<items node='urn:x'/>").await.unwrap()), ["3", "4", "5"]);
    let other = "<field var='pubsub#max_items'><value>3</value></field>";
    assert_eq!(publish(6, other).await, Err(StanzaCondition::Conflict));
}

/// XEP-0059 §2.2: the next page begins where the last one ended, even if that item has changed since.
#[actix_rt::test]
async fn pages_of_items_are_complete_while_items_change() {
    let node = node().await;
    let most = "<configure><x xmlns='jabber:x:data' type='submit'><field var='pubsub#max_items'>\
         <value>max</value></field></x></configure>";
    ask(&node, "set", &format!("<create node='urn:x'/>{most}")).await.unwrap();
    let publish = async |id: &str| {
        let xml = format!("<publish node='urn:x'><item id='{id}'/></publish>");
        ask(&node, "set", &xml).await.unwrap();
    };
    for id in ["a", "b", "c", "d", "e", "f"] {
        publish(id).await;
    }
    let page = async |set: &str| {
        let set = format!("<set xmlns='http://jabber.org/protocol/rsm'><max>2</max>{set}</set>");
        let answer = ask(&node, "get", &format!("<items node='urn:x'/>{set}")).await?;
        let last = answer.get_child("set", ns::RSM).and_then(|set| set.get_child("last", ns::RSM));
        Ok::<_, StanzaCondition>((ids(&answer), last.map(Element::text).unwrap_or_default()))
    };
    let (first, end) = page("").await.unwrap();
    assert_eq!(first, ["a", "b"]);
    publish("b").await;
    let (second, end) = page(&format!("<after>{end}</after>")).await.unwrap();
    assert_eq!(second, ["c", "d"]);
    ask(&node, "set", "<retract node='urn:x'><item id='d'/></retract>").await.unwrap();
    let (third, _) = page(&format!("<after>{end}</after>")).await.unwrap();
    assert_eq!(third, ["e", "f"]);
    assert_eq!(page(&format!("<before>{end}</before>")).await.unwrap().0, ["a", "c"]);
    assert_eq!(page("<index>2</index>").await, Err(StanzaCondition::FeatureNotImplemented));
    assert_eq!(page("<after>x</after>").await, Err(StanzaCondition::ItemNotFound));
}

/// Creates the node `name` with these options, each without `pubsub#`.
async fn create(node: &Arc<NodeContext>, name: &str, options: &[(&str, &str)]) {
    let field =
        |(var, value): &(&str, &str)| format!("<field var='pubsub#{var}'><value>{value}</value></field>");
    let fields: String = options.iter().map(field).collect();
    let form = format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>");
    ask(node, "set", &format!("<create node='{name}'/><configure>{form}</configure>")).await.unwrap();
}

async fn publish_text(node: &Arc<NodeContext>, name: &str, id: &str, bytes: usize) {
    let payload = format!("<a xmlns='urn:a'>{}</a>", "x".repeat(bytes));
    ask(node, "set", &format!("<publish node='{name}'><item id='{id}'>{payload}</item></publish>"))
        .await
        .unwrap();
}

/// XEP-0060 §6.5.4, §6.5.7, §6.5.8. The smaller items are rows of the store, the larger ones documents.
#[actix_rt::test]
async fn an_answer_that_does_not_fit_says_so() {
    for (count, bytes) in [(30, 40_000), (5, 240_000)] {
        let node = node().await;
        create(&node, "n", &[("max_items", "max")]).await;
        let all: Vec<String> = (0..count).map(|number| number.to_string()).collect();
        for id in &all {
            publish_text(&node, "n", id, bytes).await;
        }
        let last_page = "<items node='n'/><set xmlns='http://jabber.org/protocol/rsm'><before/></set>";
        for xml in ["<items node='n' max_items='99'/>", last_page] {
            let answer = ask(&node, "get", xml).await.unwrap();
            let found = ids(&answer);
            assert!(!found.is_empty() && found.len() < count && all.ends_with(&found), "{xml}: {found:?}");
            assert!(answer.has_child("set", ns::RSM), "{xml}");
        }
        let by_ids = async |ids: &[String]| {
            let items: String = ids.iter().map(|id| format!("<item id='{id}'/>")).collect();
            ask(&node, "get", &format!("<items node='n'>{items}</items>")).await
        };
        assert_eq!(by_ids(&all).await, Err(StanzaCondition::PolicyViolation));
        let missing = (0..300).map(|number| format!("missing{number}"));
        let late: Vec<String> = missing.chain(all[..4].iter().cloned()).collect();
        assert_eq!(ids(&by_ids(&late).await.unwrap()), all[..4]);
    }
}

#[actix_rt::test]
async fn a_new_contact_gets_all_last_items() {
    let node = node().await;
    for number in 0..6 {
        let name = format!("n{number}");
        create(&node, &name, &[("access_model", "open")]).await;
        publish_text(&node, &name, "x", 200_000).await;
    }
    let contact = BareJid::new("c@localhost").unwrap();
    let (mut effects, mut sizes) = (last_items_for(&node, &owner(), &contact).await, Vec::new());
    assert!(effects.len() < 6, "all at once would overflow the mailbox");
    while !effects.is_empty() {
        match effects.remove(0) {
            Effect::FanOut { stanza, .. } => sizes.push(stanza.to_bytes().len() / 100_000),
            Effect::Later(Later(rest)) => effects.extend(rest.await),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!(sizes, [2; 6]);
}

/// Stores an item of the node `n` that was published `age` ago.
async fn publish_earlier(node: &Arc<NodeContext>, id: &str, age: Duration) {
    let mut item = super::publish::new_item(&request(node, "set", ""), id.to_owned(), None);
    item.stamp = althing_proto::time::Timestamp::from_millis(item.stamp.as_millis() - age.as_secs() * 1_000);
    let (name, limit, most_items) = ("n".to_owned(), u64::MAX, u32::MAX);
    let change = PublishItem { owner: owner(), node: name, seen: 1, item, upload: None, limit, most_items };
    assert!(super::store::change(node, PubsubChange::Publish(change)).await.unwrap().is_done);
}

#[actix_rt::test]
async fn expired_items_are_not_given_out_and_are_deleted_unread() {
    let node = node().await;
    create(&node, "n", &[("max_items", "max"), ("item_expire", "3600"), ("access_model", "open")]).await;
    let hours = Duration::from_hours;
    publish_earlier(&node, "old", hours(2)).await;
    assert!(last_items_for(&node, &owner(), &BareJid::new("c@localhost").unwrap()).await.is_empty());
    publish_earlier(&node, "new", hours(0)).await;
    let answer = ask(&node, "get", "<items node='n'/>").await.unwrap();
    assert_eq!((ids(&answer), answer.has_child("set", ns::RSM)), (vec!["new".to_owned()], false));
    for (later, left) in [(0, 1), (2, 0)] {
        expiry::delete_expired(&node, node.now().after(hours(later))).await.unwrap();
        assert_eq!(request(&node, "get", "").find("n").await.unwrap().items, left);
    }
}

#[actix_rt::test]
async fn work_that_takes_several_steps_is_completed() {
    let node = node().await;
    let count = 2 * ITEMS_PER_STEP + 50;
    create(&node, "n", &[("max_items", "max")]).await;
    let fill = async || {
        for number in 0..count {
            publish_earlier(&node, &number.to_string(), Duration::ZERO).await;
        }
    };
    let own = request(&node, "set", "");
    fill().await;
    let items: String = (1..count).map(|number| format!("<item id='{number}'/>")).collect();
    ask(&node, "set", &format!("<retract node='n'>{items}</retract>")).await.unwrap();
    assert_eq!(ids(&ask(&node, "get", "<items node='n'/>").await.unwrap()), ["0"]);
    fill().await;
    node.configure(|config| config.limits.pubsub_items = 1);
    publish_text(&node, "n", "last", 1).await;
    assert_eq!(ids(&ask(&node, "get", "<items node='n'/>").await.unwrap()), ["last"]);
    fill().await;
    for group in 0..3 {
        let subscriber = |number| Jid::new(&format!("s{group}-{number}@localhost")).unwrap();
        let changes =
            (0..100).map(|number| (subscriber(number), Some(SubscriptionState::Subscribed))).collect();
        let (name, limit, bytes) = ("n".to_owned(), u32::MAX, u64::MAX);
        let subscribe = ChangeSubscriptions { owner: owner(), node: name, seen: 1, changes, limit, bytes };
        assert_eq!(node.storage.run(subscribe).await, Ok(true));
    }
    assert!(own.stored("n").delete(&own.find("n").await.unwrap()).await.unwrap().is_done);
    assert_eq!(node.storage.list(ListSubscriptions::of(&owner(), "n")).await, Ok(vec![]));
    create(&node, "n", &[]).await;
    publish_text(&node, "n", "first", 1).await;
    assert_eq!(ids(&ask(&node, "get", "<items node='n'/>").await.unwrap()), ["first"]);
}

/// Old clients see all bookmarks, also beyond one page of items, and a full node refuses a bookmark instead of deleting another.
#[actix_rt::test]
async fn no_bookmark_is_cut_off() {
    let node = node().await;
    node.configure(|config| config.limits.pubsub_items = 6);
    let publish = async |room: usize| {
        let extension = format!("<extensions><x xmlns='urn:x'>{}</x></extensions>", "x".repeat(200_000));
        let item = format!(
            "<item id='{room}@rooms'><conference xmlns='urn:xmpp:bookmarks:1'>{extension}</conference></item>"
        );
        ask(&node, "set", &format!("<publish node='urn:xmpp:bookmarks:1'>{item}</publish>")).await.map(|_| ())
    };
    for room in [0, 1, 2, 3, 4, 5, 0] {
        assert_eq!(publish(room).await, Ok(()));
    }
    assert_eq!(publish(6).await, Err(StanzaCondition::Conflict));
    assert_eq!(stored_list(&node).await.len(), 6);
}
