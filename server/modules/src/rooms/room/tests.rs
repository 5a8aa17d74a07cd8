//! Tests of what a room does as time passes, with a store but without a node. `tests/wire/rooms*.wire` have the protocol.

use std::time::Duration;

use althing_base::rules::room_events;
use althing_base::rules::room_events::{Attendance, Occupancy};
use althing_cluster::node_id::{Incarnation, NodeId};
use althing_engine::core::context::NodeContext;
use althing_engine::routing::rooms::requests::{Batch, Request};
use althing_proto::form::{FieldKind, Form};
use althing_storage::{GetRoomHead, ReadRoomRows, RoomPart};

use super::*;
use crate::rooms::operator::{Change, RoomOption};
use crate::rooms::{search, stored};

const ENTER: &str = "<x xmlns='http://jabber.org/protocol/muc'/>";
const MARKER: &str = "<displayed xmlns='urn:xmpp:chat-markers:0' id='1'/>";
const DAY: Duration = Duration::from_hours(24);

/// A room, and the clients that have written to it.
struct Fixture {
    node: Arc<NodeContext>,
    now: Timestamp,
    room: Room,
    is_disk_full: bool,
    clients: HashMap<Jid, (Option<Occupancy>, String)>,
}

fn address() -> BareJid {
    BareJid::new("r@conference.localhost").unwrap()
}

fn client(user: &str) -> Jid {
    Jid::new(&format!("{user}@localhost/r")).unwrap()
}

fn facts(node: &NodeContext, now: Timestamp) -> Facts {
    let config = Arc::clone(&node.config());
    Facts {
        now,
        uptime: now,
        config,
        random: Some([1; 32]),
        blocked: node.blocked(),
        bots: Arc::default(),
        is_node_full: false,
        is_node_half_full: false,
        is_disk_full: false,
        is_creator_at_limit: false,
        stores_removals: true,
    }
}

impl Fixture {
    fn new(change: impl FnOnce(&mut Config)) -> Self {
        let (node, now) = (crate::testing::context(), Timestamp::from_millis(1).after(1_000 * DAY));
        node.configure(change);
        Fixture {
            room: Room::new(address(), Rows::default(), facts(&node, now)),
            node: Arc::new(node),
            now,
            is_disk_full: false,
            clients: HashMap::new(),
        }
    }

    /// A persistent room with its owner in it.
    async fn open(change: impl FnOnce(&mut Config)) -> Self {
        let mut fixture = Fixture::new(change);
        let create = Change::Create { owner: client("owner").to_bare(), options: Vec::new() };
        fixture.step(|room| room.apply_change(create).unwrap()).await;
        fixture.enter("owner").await;
        fixture
    }

    async fn step(&mut self, action: impl FnOnce(&mut Room)) {
        self.room.begin_step(Facts { is_disk_full: self.is_disk_full, ..facts(&self.node, self.now) });
        action(&mut self.room);
        self.room.continue_work();
        let step = self.room.finish_step().unwrap();
        if let Some(commit) = step.commit {
            let deleted = commit.changes.iter().map(|change| match change {
                RoomChange::DeleteMessages(numbers) => numbers.end - numbers.start,
                _ => 1,
            });
            assert!(
                deleted.sum::<u64>() <= 2 * messages::DELETIONS_PER_STEP,
                "a commit would hold the writer for long"
            );
            stored::commit(&self.node, commit, step.tombstone).await.unwrap();
        }
        for (jid, (state, read)) in &mut self.clients {
            for stanza in room_events::apply(state, jid, &step.publication) {
                read.push_str(std::str::from_utf8(&stanza.to_bytes()).unwrap());
            }
        }
    }

    /// Lets time pass, and the room finish its work.
    async fn wait(&mut self, time: Duration) {
        self.now = self.now.after(time);
        self.step(|_| ()).await;
        while self.room.has_work() {
            self.step(|_| ()).await;
        }
    }

    /// Continues with what the store has, as another node would.
    async fn reload(&mut self) {
        self.room = Room::new(
            address(),
            stored::load(&self.node, &address()).await.unwrap(),
            facts(&self.node, self.now),
        );
    }

    /// Returns what the sender gets.
    async fn send(&mut self, user: &str, xml: &str) -> String {
        let jid = client(user);
        self.clients.entry(jid.clone()).or_default().1.clear();
        let stanza = &Stanza::from_own(xml.as_bytes()).unwrap().with_from(jid.clone());
        let session = Some(BindIndex(1));
        let sender =
            Sender { jid: jid.clone(), user: jid.to_bare(), session, is_operator: false, may_create: true };
        let mut incoming = Incoming {
            stanza,
            sender,
            bytes: xml.len(),
            request: RoomRequestId { node: NodeId::new(1), started: self.now, number: 1 },
            fingerprint: None,
            is_repeated: false,
            found: Found::default(),
        };
        incoming.found = search::find(&self.node, &address(), &self.room, &incoming).await.unwrap();
        self.step(|room| room.receive(&incoming)).await;
        self.clients[&jid].1.clone()
    }

    async fn enter(&mut self, user: &str) -> String {
        self.send(user, &format!("<presence to='{}/{user}'>{ENTER}</presence>", address())).await
    }

    async fn say(&mut self, user: &str, text: &str) -> String {
        self.send(
            user,
            &format!("<message type='groupchat' to='{}'><body>{text}</body></message>", address()),
        )
        .await
    }

    async fn post(&mut self, user: &str, id: &str, content: &str) -> String {
        self.send(
            user,
            &format!("<message type='groupchat' to='{}' id='{id}'>{content}</message>", address()),
        )
        .await
    }

    async fn ask(&mut self, user: &str, kind: &str, payload: &str) -> String {
        self.send(user, &format!("<iq type='{kind}' to='{}' id='q'>{payload}</iq>", address())).await
    }

    async fn configure(&mut self, name: &str, value: &str) {
        let option = RoomOption { name: name.to_owned(), value: value.to_owned() };
        self.step(|room| room.apply_change(Change::Configure(vec![option])).unwrap()).await;
    }

    /// All stored messages.
    async fn archive(&self) -> String {
        let mut xml = String::new();
        let visit = |message: RoomMessage| {
            xml.push_str(std::str::from_utf8(&message.archived.xml).unwrap());
            std::ops::ControlFlow::Continue(())
        };
        let query = althing_storage::ArchiveQuery { limit: 1, ..Default::default() };
        stored::read_pages(&self.node, &address(), query, 100, visit).await.unwrap();
        xml
    }

    async fn head(&self) -> Option<RoomHead> {
        self.node.storage.ask(GetRoomHead { room: address() }).await.unwrap()
    }

    async fn rows(&self, part: RoomPart) -> usize {
        self.node.storage.list(ReadRoomRows::new(&address(), part)).await.unwrap().len()
    }
}

#[tokio::test]
async fn a_user_who_sends_too_fast_is_refused_for_a_while_and_others_are_not() {
    let mut fixture =
        Fixture::open(|config| (config.rooms.messages_per_minute, config.rooms.message_burst) = (60, 20))
            .await;
    fixture.enter("other").await;
    // The join has taken one stanza of the burst, and the room tolerates those that are 80 s early.
    for _ in 0..19 + 80 {
        assert!(fixture.say("owner", "hello").await.contains("hello"));
    }
    assert!(fixture.say("owner", "hello").await.contains("<resource-constraint"));
    assert!(fixture.say("other", "hello").await.contains("hello"));
    fixture.wait(Duration::from_secs(2)).await;
    assert!(fixture.say("owner", "hello").await.contains("hello"));
    assert!(fixture.say("owner", &"long".repeat(2_000)).await.contains("<resource-constraint"));
}

#[tokio::test]
async fn a_room_that_its_owner_does_not_configure_opens_by_itself() {
    let mut fixture = Fixture::new(|_| ());
    assert!(fixture.enter("owner").await.contains("code='201'"));
    assert!(fixture.enter("guest").await.contains("<item-not-found"));
    fixture.wait(Duration::from_mins(5)).await;
    assert!(fixture.enter("guest").await.contains("<subject"));
}

#[tokio::test]
async fn history_and_archive_keep_their_limits() {
    let mut fixture =
        Fixture::open(|config| (config.rooms.history, config.rooms.archive_messages) = (2, 3)).await;
    for text in ["one", "two", "three", "four", "five"] {
        fixture.say("owner", text).await;
    }
    fixture.reload().await;
    let history = fixture.enter("guest").await;
    assert!(history.contains("four") && history.contains("five") && !history.contains("three"), "{history}");
    let head = fixture.head().await.unwrap();
    assert_eq!((head.messages, head.deleted_messages), (2..5, 2));
}

#[tokio::test]
async fn events_from_a_clock_that_was_ahead_get_the_usual_retention() {
    let mut fixture = Fixture::open(|_| ()).await;
    let right = fixture.now;
    fixture.wait(20 * DAY).await;
    fixture.say("owner", "meanwhile").await;
    fixture.now = right;
    fixture.step(|_| ()).await;
    assert_ne!(fixture.rows(RoomPart::EventsAfter(0)).await, 0);
    fixture.wait(DAY).await;
    assert_eq!(fixture.rows(RoomPart::EventsAfter(0)).await, 0);
}

#[tokio::test]
async fn messages_expire_and_so_do_events() {
    let mut fixture = Fixture::open(|config| config.archive.retention_days = 10).await;
    fixture.say("owner", "ancient").await;
    fixture.wait(5 * DAY).await;
    fixture.say("owner", "recent").await;
    assert_eq!(fixture.room.overdue_expiry(fixture.now), None);
    fixture.wait(7 * DAY).await;
    let expiry = fixture.room.overdue_expiry(fixture.now).unwrap();
    let last = stored::last_message_before(&fixture.node, &address(), expiry).await.unwrap();
    fixture.step(|room| room.expire_messages(last, expiry)).await;
    assert_eq!(fixture.rows(RoomPart::EventsAfter(0)).await, 0);
    fixture.reload().await;
    let history = fixture.enter("guest").await;
    assert!(history.contains("recent") && !history.contains("ancient"), "{history}");
    assert_eq!(fixture.room.overdue_expiry(fixture.now), None);
}

#[tokio::test]
async fn another_node_completes_the_destruction_of_a_large_room_and_no_row_is_left() {
    let mut fixture = Fixture::open(|config| config.rooms.broadcast_occupants = 1).await;
    for number in 0..400 {
        fixture.enter(&format!("u{number}")).await;
    }
    fixture.say("owner", "last words").await;
    fixture
        .step(|room| room.apply_change(Change::Destroy { alternative: None, reason: None }).unwrap())
        .await;
    assert!(fixture.room.has_work(), "the destruction should need several steps");
    fixture.reload().await;
    for _ in 0..3 {
        fixture.wait(Duration::from_secs(10)).await;
    }
    assert!(
        fixture
            .clients
            .values()
            .all(|(state, read)| state.is_none() && read.matches("<destroy").count() == 1)
    );
    assert_eq!(fixture.head().await, None);
    for part in [RoomPart::Settings, RoomPart::Affiliations, RoomPart::Occupants, RoomPart::EventsAfter(0)] {
        assert_eq!(fixture.rows(part).await, 0, "{part:?}");
    }
}

#[tokio::test]
async fn a_room_that_replaces_another_at_once_has_its_own_creation_time() {
    let mut fixture = Fixture::open(|_| ()).await;
    fixture.wait(DAY).await;
    fixture
        .step(|room| room.apply_change(Change::Destroy { alternative: None, reason: None }).unwrap())
        .await;
    fixture.wait(Duration::from_secs(1)).await;
    assert!(fixture.head().await.is_some(), "the first room's head should still be stored");

    let create = Change::Create { owner: client("other").to_bare(), options: Vec::new() };
    fixture.step(|room| room.apply_change(create).unwrap()).await;
    let room = crate::rooms::operator::incarnation(&fixture.node, &address()).await.unwrap();
    assert_eq!(room.created, fixture.now);
}

#[tokio::test]
async fn occupants_are_told_when_the_service_is_turned_off() {
    let mut fixture = Fixture::open(|_| ()).await;
    fixture.node.configure(|config| config.rooms.service = false);
    fixture.step(|room| room.check_sessions(|_, _| Some(BindIndex(1)))).await;
    assert!(fixture.clients[&client("owner")].1.contains("code='332'"));
    assert_eq!(fixture.rows(RoomPart::Settings).await, 1, "a persistent room stays");
}

#[tokio::test]
async fn a_full_disk_refuses_messages_but_lets_occupants_leave() {
    let mut fixture = Fixture::open(|_| ()).await;
    fixture.is_disk_full = true;
    assert!(fixture.say("owner", "hello").await.contains("no free disk space"));
    let exit = format!("<presence to='{}/owner' type='unavailable'/>", address());
    assert!(fixture.send("owner", &exit).await.contains("code='110'"));
}

#[tokio::test]
async fn markers_and_requests_have_limits_of_their_own() {
    let mut fixture =
        Fixture::open(|config| (config.rooms.messages_per_minute, config.rooms.message_burst) = (1, 20))
            .await;
    fixture.enter("other").await;
    let request =
        format!("<iq type='get' id='v' to='{}/other'><query xmlns='jabber:iq:version'/></iq>", address());
    // The burst, and the tolerance of 80 s.
    for _ in 0..200 + 13 {
        assert!(fixture.post("owner", "m", MARKER).await.contains("<displayed"));
        assert_eq!(fixture.send("owner", &request).await, "");
    }
    assert!(fixture.post("owner", "m", MARKER).await.contains("<resource-constraint"));
    assert!(fixture.send("owner", &request).await.contains("<resource-constraint"));
    assert!(fixture.say("owner", "hello").await.contains("hello"));
}

#[tokio::test]
async fn the_history_outlasts_markers_a_move_a_lower_limit_and_the_end_of_the_archive() {
    let mut fixture = Fixture::open(|config| config.rooms.messages_per_minute = 0).await;
    for text in ["first", "second"] {
        fixture.say("owner", text).await;
        for _ in 0..600 {
            fixture.post("owner", "m", MARKER).await;
        }
    }
    fixture.configure("historylength", "1").await;
    fixture.reload().await;
    assert!(!fixture.enter("a").await.contains("first"));
    fixture.configure("historylength", "").await;
    fixture.configure("enablearchiving", "false").await;
    for guest in ["b", "c"] {
        let history = fixture.enter(guest).await;
        assert!(history.contains("first") && history.contains("second"), "{history}");
        fixture.reload().await;
    }
}

#[tokio::test]
async fn a_retraction_of_any_version_removes_all_versions_and_nothing_else() {
    let correction = |text: &str, id: &str| {
        format!("<body>{text}</body><replace xmlns='urn:xmpp:message-correct:0' id='{id}'/>")
    };
    for retracted in ["b", "c", "d"] {
        let mut fixture = Fixture::open(|config| config.rooms.messages_per_minute = 0).await;
        fixture.enter("other").await;
        fixture.post("owner", "a", "<body>kept earlier use of the id</body>").await;
        fixture.post("owner", "a", "<body>secret</body><origin-id xmlns='urn:xmpp:sid:0' id='b'/>").await;
        fixture.post("other", "x", &correction("kept text of another user", "a")).await;
        fixture.post("owner", "c", &correction("secret", "a")).await;
        // More tombstones than one step has room for.
        for number in 0..300 {
            fixture.post("owner", &format!("n{number}"), &correction("secret", "a")).await;
        }
        fixture.post("owner", "d", &correction("secret", "c")).await;
        fixture.post("owner", "a", "<body>kept later use of the id</body>").await;
        fixture.post("owner", "e", &correction("kept correction of it", "a")).await;
        fixture
            .post("owner", "r", &format!("<retract xmlns='urn:xmpp:message-retract:1' id='{retracted}'/>"))
            .await;
        assert!(!fixture.enter("guest").await.contains("secret"), "{retracted}");
        fixture.wait(Duration::ZERO).await;
        let archive = fixture.archive().await;
        assert_eq!(
            (archive.matches("secret").count(), archive.matches("kept").count()),
            (0, 4),
            "{retracted}"
        );
    }
}

#[tokio::test]
async fn hidden_occupants_are_shown_when_the_room_is_small_again() {
    let mut fixture = Fixture::open(|config| config.rooms.broadcast_occupants = 2).await;
    let sees = |fixture: &Fixture, nick| {
        fixture.clients[&client("owner")].1.contains(&format!("{}/{nick}'", address()))
    };
    for user in ["early", "late", "later"] {
        fixture.enter(user).await;
    }
    let exit = |nick| format!("<presence to='{}/{nick}' type='unavailable'/>", address());
    fixture.send("later", &exit("later")).await;
    assert!(!sees(&fixture, "late"));
    fixture.send("early", &exit("early")).await;
    assert!(sees(&fixture, "late"));

    fixture.enter("last").await;
    assert!(!sees(&fixture, "last"));
    fixture.node.configure(|config| config.rooms.broadcast_occupants = 3);
    fixture.step(|room| room.check_sessions(|_, _| Some(BindIndex(1)))).await;
    assert!(sees(&fixture, "last"));
}

#[tokio::test]
async fn a_tombstone_outlasts_the_rows_of_its_room_and_then_expires() {
    let mut fixture = Fixture::open(|config| config.rooms.messages_per_minute = 0).await;
    for _ in 0..3 * messages::DELETIONS_PER_STEP {
        fixture.say("owner", "hello").await;
    }
    let alternative = Some(BareJid::new("#new@conference.localhost").unwrap());
    fixture.step(|room| room.apply_change(Change::Destroy { alternative, reason: None }).unwrap()).await;
    fixture.wait(DAY).await;
    fixture.wait(28 * DAY).await;
    assert_eq!(fixture.head().await, None);
    fixture.reload().await;
    assert!(fixture.enter("owner").await.contains(">xmpp:%23new@conference.localhost?join</gone>"));
    fixture.wait(DAY).await;
    assert!(fixture.enter("guest").await.contains("code='201'"));
}

/// XEP-0045 §16.5, XEP-0313 §4.1 and XEP-0486. Libraries discard a form in which a field has another type than they know.
#[tokio::test]
async fn all_fields_of_all_forms_have_their_registered_types() {
    const TYPES: [(&str, &str); 9] = [
        ("hidden", "FORM_TYPE"),
        (
            "boolean",
            "allowinvites changesubject membersonly moderatedroom passwordprotectedroom persistentroom publicroom readonly \
                     muc#register_allow muc#request_allow enablearchiving include-groupchat allow_subscription enablelogging \
                     x-muc#roomconfig_reservednick x-muc#roomconfig_canchangenick x-muc#roomconfig_registration",
        ),
        (
            "text-single",
            "roomname roomdesc lang historylength muc#maxhistoryfetch muc#roominfo_description muc#roominfo_lang \
                         muc#roominfo_occupants muc#roominfo_subject muc#register_roomnick muc#roomnick start end before-id after-id \
                         {urn:xmpp:fulltext:0}fulltext",
        ),
        ("text-multi", "muc#roominfo_avatarhash"),
        ("text-private", "roomsecret"),
        ("list-single", "maxusers whois allowpm muc#role"),
        ("list-multi", "presencebroadcast ids"),
        ("jid-multi", "roomadmins roomowners"),
        ("jid-single", "muc#jid with"),
    ];
    let mut fixture = Fixture::open(|_| ()).await;
    fixture.configure("moderatedroom", "true").await;
    fixture.configure("maxusers", "77").await;
    fixture.post("owner", "s", "<subject>s</subject>").await;
    fixture
        .ask(
            "owner",
            "set",
            "<vCard xmlns='vcard-temp'><PHOTO><TYPE>image/png</TYPE><BINVAL>AAAA</BINVAL></PHOTO></vCard>",
        )
        .await;
    let mut read = fixture.enter("guest").await;
    for namespace in [ns::MUC_OWNER, ns::DISCO_INFO, ns::REGISTER, ns::MAM] {
        read += &fixture.ask("owner", "get", &format!("<query xmlns='{namespace}'/>")).await;
    }
    let form = |kind: &str, field: &str| {
        format!(
            "<x xmlns='jabber:x:data' type='submit'><field var='FORM_TYPE'><value>{}#{kind}</value></field>{field}</x>",
            ns::MUC
        )
    };
    fixture.clients.get_mut(&client("owner")).unwrap().1.clear();
    fixture.send("guest", &format!("<message to='{}'>{}</message>", address(), form("request", ""))).await;
    let registration = form("register", "<field var='muc#register_roomnick'><value>g</value></field>");
    fixture.ask("guest", "set", &format!("<query xmlns='{}'>{registration}</query>", ns::REGISTER)).await;
    read += &fixture.clients[&client("owner")].1;

    let stanzas: Element = format!("<all xmlns='jabber:client'>{read}</all>").parse().unwrap();
    let parents = stanzas.children().flat_map(|stanza| stanza.children().chain([stanza]));
    let forms: Vec<Form> = parents.filter_map(|parent| Form::find(parent).unwrap()).collect();
    assert_eq!(forms.len(), 6, "{read}");
    for field in forms.iter().flat_map(|form| &form.fields) {
        let var = field.var.as_deref().unwrap();
        let name = var.trim_prefix("muc#roomconfig_");
        let registered = TYPES.iter().find(|(_, names)| names.split_whitespace().any(|other| other == name));
        assert_eq!(field.kind.map(FieldKind::name), registered.map(|(kind, _)| *kind), "{var}");
        let is_offered = |value| field.options.iter().any(|(_, option)| option == value);
        assert!(field.options.is_empty() || field.values.iter().all(is_offered), "{var}");
    }
}

/// Stored rooms and nodes of other releases depend on these encodings.
#[test]
fn golden_bytes() {
    fn assert_stable<T: serde::Serialize + serde::de::DeserializeOwned>(bytes: &[u8]) -> T {
        let value = wire::decode(bytes).unwrap();
        assert_eq!(wire::encode(&value).unwrap(), bytes);
        value
    }
    let member: Membership = assert_stable(b"\x03u@d\x03\x01\x01n\x01\x01r\x01\x01u\x01t");
    assert_eq!(
        (member.affiliation.name(), member.nick.as_deref(), &*member.hats[0].title),
        ("admin", Some("n"), "t")
    );
    let occupant: Occupant = assert_stable(b"\x05r@d/n\x03u@d\x02\x01\x01\x05u@d/r\x01\x07\x01p");
    assert_eq!((occupant.nick(), occupant.role.name()), ("n", "participant"));
    let state: Occupancy = assert_stable(b"\x05r@d/n\x01\x09");
    assert_eq!(state.position, 9);
    let events =
        b"\x03\x00\x01s\x01\x01m\x01\x01e\x01\x01t\x01\x01\x07\x05r@d/n\x00\x01\x01s\x01\x00\x01\x01t\x06\x00";
    let stored: StoredEvents = assert_stable(&[b"\x09\x05", &events[..], b"\x00"].concat());
    assert!(matches!(stored.events[2], Event::Direct { notice: Notice::Unknown, .. }));
    let publication: Publication = assert_stable(&[b"\x03r@d\x09\x08\x07\x01", &events[..]].concat());
    assert_eq!((publication.number, publication.previous, publication.required), (9, 8, 7));
    let batch: Batch = assert_stable(
        b"\x03r@d\x01\x02\x03\x04\x04\x00\x01s\x01\x07\x00\x05\x01\x01j\x07\x02\x06\x02\x01c\x07\x03",
    );
    assert_eq!((batch.node, batch.incarnation), (NodeId::new(1), Incarnation(2)));
    assert!(matches!(batch.requests[1], (5, Request::Attendance { attendance: Attendance::Absent, .. })));
    let settings =
        r#"{"phase":"Open","options":{"is_members_only":true,"password":"p","of_a_later_release":1}}"#;
    let Settings { phase, options, .. } = serde_json::from_str(settings).unwrap();
    assert!(phase == Phase::Open && options.is_members_only && options.password.is_some());
}

/// A scene with federation, and `count` clients on each of `domains` other servers.
async fn with_remote_clients(domains: usize, count: usize) -> Fixture {
    let mut fixture = Fixture::open(|config| config.federation.enabled = true).await;
    for (domain, user) in (0..domains).flat_map(|domain| (0..count).map(move |user| (domain, user))) {
        let entry = format!("<presence to='{}/{user}.{domain}'>{ENTER}</presence>", address());
        fixture.step(|room| receive_remote(room, &format!("u{user}@d{domain}/r"), &entry)).await;
    }
    fixture
}

fn receive_remote(room: &mut Room, from: &str, xml: &str) {
    let jid = Jid::new(from).unwrap();
    room.receive(&Incoming {
        stanza: &Stanza::from_own(xml.as_bytes()).unwrap().with_from(jid.clone()),
        sender: Sender { user: jid.to_bare(), jid, session: None, is_operator: false, may_create: false },
        bytes: xml.len(),
        request: RoomRequestId { node: NodeId::new(1), started: room.facts.now, number: 1 },
        fingerprint: None,
        is_repeated: false,
        found: Found::default(),
    });
}

/// Lets time pass. Returns the number of pings that the room sends then.
async fn pings_after(fixture: &mut Fixture, time: Duration) -> usize {
    let mut pings = 0;
    fixture.now = fixture.now.after(time);
    let check = |room: &mut Room| {
        room.check_remote_clients();
        pings = room.draft.routed.len();
    };
    fixture.step(check).await;
    pings
}

#[tokio::test]
async fn a_silent_remote_client_gets_few_pings_and_stays_for_days() {
    let mut fixture = with_remote_clients(1, 1).await;
    fixture.reload().await;
    let mut pings = 0;
    for _ in 0..72 {
        pings += pings_after(&mut fixture, DAY / 24).await;
    }
    assert_eq!((pings, fixture.room.occupant_count()), (7, 2));
    pings_after(&mut fixture, DAY).await;
    assert_eq!(fixture.room.occupant_count(), 1);
}

#[tokio::test]
async fn a_room_that_misses_the_loss_of_a_server_notices_it_by_its_pings() {
    let mut fixture = with_remote_clients(1, 1).await;
    let timeout = format!(
        "<iq type='error' id='room-ping-1' to='{}'><error type='wait'><remote-server-timeout xmlns='{}'/></error></iq>",
        address(),
        ns::STANZA_ERRORS
    );
    for occupants in [2, 1] {
        fixture.step(|room| receive_remote(room, "u0@d0/r", &timeout)).await;
        assert_eq!(fixture.room.occupant_count(), occupants);
        assert_eq!(pings_after(&mut fixture, Duration::from_secs(180)).await, occupants - 1);
    }
}

#[tokio::test]
async fn other_servers_fill_only_a_part_of_a_room_and_of_a_node() {
    let mut fixture = with_remote_clients(2, 1).await;
    fixture.node.configure(|config| config.rooms.remote_domains = 2);
    let entry = |nick: &str| format!("<presence to='{}/{nick}'>{ENTER}</presence>", address());
    for (from, occupants) in [("x@d2/r", 3), ("y@d1/r", 4)] {
        fixture.step(|room| receive_remote(room, from, &entry(&from[..1]))).await;
        assert_eq!(fixture.room.occupant_count(), occupants);
    }
    fixture.send("owner", &format!("<presence to='{}/owner' type='unavailable'/>", address())).await;
    fixture.step(|room| ["d0", "d1"].into_iter().for_each(|domain| room.remove_domain(domain))).await;
    for (is_node_half_full, occupants) in [(true, 0), (false, 1)] {
        let enter = |room: &mut Room| {
            room.facts.is_node_half_full = is_node_half_full;
            receive_remote(room, "z@d0/r", &entry("z"));
        };
        fixture.step(enter).await;
        assert_eq!(fixture.room.occupant_count(), occupants);
    }
}

#[tokio::test]
async fn many_servers_make_the_steps_of_a_room_smaller() {
    let mut fixture = with_remote_clients(100, 1).await;
    assert!(fixture.say("owner", &"x".repeat(50_000)).await.contains("policy-violation"));
    let mut steps = 1;
    fixture.step(|room| (0..100).for_each(|domain| room.remove_domain(&format!("d{domain}")))).await;
    while fixture.room.has_work() {
        steps += 1;
        fixture.step(|_| ()).await;
    }
    // The presences are 5,000 rows.
    assert!(steps >= 9 && fixture.room.occupant_count() == 1, "{steps}");
    assert!(!fixture.say("owner", &"x".repeat(50_000)).await.contains("policy-violation"));
}
