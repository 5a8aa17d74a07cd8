//! Tests of the encoding of tasks and replies.

use std::collections::HashSet;
use std::time::Duration;

use althing_proto::stream::Framing;
use althing_proto::time::Timestamp;

use super::*;
use crate::wire::WireError;

fn tasks() -> Vec<(&'static str, ClusterTask)> {
    let jid = || FullJid::new("j@d/r").unwrap();
    let xml = || Bytes::from_static(b"<a/>");
    let (owner, by) = (BindIndex(7), BindIndex(300));
    vec![
        ("0001056a40642f7207043c612f3e", DeliverStanza { to: jid(), owner, xml: xml() }.into()),
        (
            "000201056a40642f72fb2c01043c612f3e",
            FanOutPresence { recipients: vec![(jid(), by)], xml: xml() }.into(),
        ),
        ("0003043c612f3e", BroadcastLocal { xml: xml() }.into()),
        ("0004056a40642f7207fb2c01", ReplaceSession { jid: jid(), owner, by }.into()),
        ("0005056a40642f72", DescribeSession { jid: jid() }.into()),
        ("0006036a4064043c612f3e", PushRosterItem { account: jid().to_bare(), item: xml() }.into()),
        (
            "0007056a40642f7207043c612f3efb2c01",
            TakeStream { jid: jid(), owner, token: xml(), handled: 300 }.into(),
        ),
        ("0087", ReloadBans {}.into()),
        ("00a5", ReloadWebhooks {}.into()),
        ("00d7", EndKeySessions {}.into()),
        ("00bf", ReloadDomains {}.into()),
        ("010e", ReloadPlugins {}.into()),
        ("010f010161", DescribePlugins { log_of: Some("a".into()) }.into()),
        ("008c036a4064", FindDeviceSessions { account: jid().to_bare() }.into()),
        ("00d8056a40642f7207", EndTokenSession { jid: jid(), owner }.into()),
        ("008d056a40642f7207", EndRevokedSession { jid: jid(), owner }.into()),
        (
            "009107017301043c612f3e",
            ForwardBoshRequest { id: 7, sid: "s".into(), is_encrypted: true, body: xml() }.into(),
        ),
        ("009207c8043c612f3e", AnswerBoshRequest { id: 7, status: 200, body: xml() }.into()),
        ("00e6056a40642f720708043c612f3e", AttachStream { jid: jid(), owner, id: 8, request: xml() }.into()),
        ("00e70802043c612f3e", RelayBytes { id: 8, offset: 2, bytes: xml() }.into()),
        ("00e80802", ConfirmRelay { id: 8, offset: 2 }.into()),
        ("0104", ReadClock {}.into()),
        ("00ea", CanTakeSleepers {}.into()),
        ("00e908", EndRelay { id: 8 }.into()),
        ("0093070173", AbandonBoshRequest { id: 7, sid: "s".into() }.into()),
        ("00940107", FindBoshSessions { sessions: vec![owner] }.into()),
        ("0070010700", CountReceivedMessages { sessions: vec![owner], messages: Vec::new() }.into()),
        ("00950107", DescribePresences { sessions: vec![owner] }.into()),
        ("000b043c612f3e", ReadStore { query: xml() }.into()),
        (
            "000d036a406403624063",
            ProbeAccount { account: jid().to_bare(), from: Jid::new("b@c").unwrap() }.into(),
        ),
        (
            "000e036a406401043c612f3e",
            DeliverToAccount { account: jid().to_bare(), audience: TaskAudience::Interested, xml: xml() }
                .into(),
        ),
        (
            "000f056a40642f720702fb2c0107",
            ProbeSessions { from: jid(), asker: owner, sessions: vec![by, owner] }.into(),
        ),
        ("0010056a40642f720701043c612f3e", ShowPresence { to: jid(), owner, presences: vec![xml()] }.into()),
        (
            "0014036a40640701026162",
            ShowAvatar { account: jid().to_bare(), revision: 7, hash: Some("ab".to_owned()) }.into(),
        ),
        ("0015036a4064", EndAccount { account: jid().to_bare() }.into()),
        (
            "0018056a40642f720700",
            EndSession { jid: jid(), owner, ending: SessionEnding::Administrator }.into(),
        ),
        ("0018056a40642f720701", EndSession { jid: jid(), owner, ending: SessionEnding::Disabled }.into()),
        ("0019", NodeFigures {}.into()),
        ("001e036a4064043c612f3e", PushPrivacyChange { account: jid().to_bare(), change: xml() }.into()),
        ("0028036a4064", DrainInbox { account: jid().to_bare() }.into()),
        ("00bb036a4064", ReadGroups { account: jid().to_bare() }.into()),
        ("0036036a4064", ReadPreferences { account: jid().to_bare() }.into()),
        ("001f036240630107", CountShown { to: Jid::new("b@c").unwrap(), sessions: vec![owner] }.into()),
        ("0008043c612f3e", AnswerIq { xml: xml() }.into()),
        ("00300107", CountFetching { sessions: vec![owner] }.into()),
        ("003e0107", FindUsed { sessions: vec![owner] }.into()),
        ("00460107", DescribeSessions { sessions: vec![owner] }.into()),
        (
            "0048036a4064050909090909090909090909090909090900010107043c612f3e",
            NotifyMessage {
                account: jid().to_bare(),
                number: 5,
                id: StanzaId::from_bytes([9; 16]),
                sent: false,
                is_pending: true,
                owed: vec![owner],
                xml: xml(),
            }
            .into(),
        ),
        ("0047056a40642f7207016d", EndSessionWithReason { jid: jid(), owner, reason: "m".to_owned() }.into()),
        (
            "0023056a40642f7207043c612f3efb2c0102",
            DeliverCopy { to: jid(), owner, xml: xml(), number: 300, here: 2 }.into(),
        ),
        (
            "005a02020202020202020202020202020202fb2c0105",
            ReadUpload { id: [2; 16], from: 300, length: 5 }.into(),
        ),
        ("005b0202020202020202020202020202020205", CopyUpload { id: [2; 16], size: 5 }.into()),
        ("005c010202020202020202020202020202020205", FindUploads { files: vec![([2; 16], 5)] }.into()),
        (
            "009b0202020202020202020202020202020202020202036a4064",
            ActivateBytestream { hash: [2; 20], user: jid().to_bare() }.into(),
        ),
        ("005d07", BeginBackup { id: 7 }.into()),
        ("005e07", ReadBackup { id: 7 }.into()),
        ("005f07", EndBackup { id: 7 }.into()),
        ("0066043c612f3e", SendToServer { batch: xml() }.into()),
        ("0067", ListServerLinks {}.into()),
        ("03ca01010101010101010101010101010101", DeleteUpload { id: [1; 16] }.into()),
        ("03cb", CountServerTraffic {}.into()),
        ("03cc", ReadUploadExpiry {}.into()),
        ("00b6", ReadUsage {}.into()),
        ("00b4", ReadHistory {}.into()),
        ("00fa01043c612f3e", ExchangeHealth { poll: Some(xml()) }.into()),
        ("00fb", ReadHealthHistory {}.into()),
        ("00b5016101", DrainFor { name: "a".to_owned(), is_administrator: true }.into()),
        ("0064043c612f3e", AskRoom { requests: xml() }.into()),
        (
            "006a01610162",
            FlushServerStreams { local: BareJid::new("a").unwrap(), remote: BareJid::new("b").unwrap() }
                .into(),
        ),
        (
            "006e036a4064036a406401",
            ReportReachability { local: jid().into_bare(), remote: jid().into_bare(), is_reachable: true }
                .into(),
        ),
        ("006f0707", CheckAnnouncement { owner, first_bind: owner }.into()),
        ("0065043c612f3e", PublishRoomEvents { events: xml() }.into()),
        ("0029056a40642f720702043c612f3e", GiveStream { jid: jid(), owner, sent: 2, session: xml() }.into()),
        ("00c80107", CheckReception { sessions: vec![BindIndex(7)] }.into()),
        ("00c901610162", ReportTrialLogin { id: "a".into(), report: "b".into() }.into()),
        ("00dc01056a40642f72", WakeDevices { sessions: vec![FullJid::new("j@d/r").unwrap()] }.into()),
        ("00dd0161", ExpireMessages { share: "a".into() }.into()),
        ("00de0161", ResumeOutboxes { share: "a".into() }.into()),
        ("03840161", RecallRecords { query: "a".into() }.into()),
        ("0385036a4064", ForgetRecords { account: BareJid::new("j@d").unwrap() }.into()),
        ("00f0", ReadRelease {}.into()),
        ("00f1010161", ReloadTables { names: vec!["a".into()] }.into()),
        ("039807", ReadBusiest { since_s: 7 }.into()),
        ("03b6", ReportLoad {}.into()),
        ("03ac", ReadObjectives {}.into()),
        (
            "038e07036a40640500",
            StartWatching { id: 7, target: "j@d".into(), duration: Duration::from_secs(5) }.into(),
        ),
        ("038f0703", ReadWatchLines { id: 7, from: 3 }.into()),
    ]
}

fn replies() -> Vec<(&'static str, Reply)> {
    let info = SessionInfo {
        owner: BindIndex(7),
        since: Timestamp::from_millis(5),
        priority: Some(-1),
        address: Some("a".to_owned()),
        waiting: 2,
    };
    let details = SessionDetails {
        owner: BindIndex(7),
        since: Timestamp::from_millis(5),
        address: Some("a".to_owned()),
        is_websocket: false,
        is_encrypted: true,
        is_detached: false,
    };
    vec![
        ("000100", Reply::DeliverStanza(SessionFound::Done)),
        ("00010109", Reply::DeliverStanza(SessionFound::NoSession { applied: 9 })),
        ("000102", Reply::DeliverStanza(SessionFound::Slowly)),
        ("000103", Reply::DeliverStanza(SessionFound::Congested)),
        ("000203", Reply::FanOutPresence(3)),
        ("000303", Reply::BroadcastLocal(3)),
        ("000400", Reply::ReplaceSession(SessionFound::Done)),
        ("000500", Reply::DescribeSession(None)),
        ("000501070501ff01016102", Reply::DescribeSession(Some(info))),
        ("000603", Reply::PushRosterItem(3)),
        ("0007000178", Reply::TakeStream(StreamTaken::Taken(Bytes::from_static(b"x")))),
        ("000701", Reply::TakeStream(StreamTaken::Unknown)),
        ("000702", Reply::TakeStream(StreamTaken::Unavailable)),
        ("0007030504", Reply::TakeStream(StreamTaken::TooHigh { handled: 5, sent: 4 })),
        ("000b0178", Reply::ReadStore(Bytes::from_static(b"x"))),
        ("000d03", Reply::ProbeAccount(3)),
        ("000e03", Reply::DeliverToAccount(3)),
        ("000f03", Reply::ProbeSessions(3)),
        ("001003", Reply::ShowPresence(3)),
        ("001403", Reply::ShowAvatar(3)),
        ("001503", Reply::EndAccount(3)),
        ("001800", Reply::EndSession(SessionFound::Done)),
        (
            "00190101610162fb2c01",
            Reply::NodeFigures(vec![NodeFigure { name: "a".into(), units: "b".into(), value: 300 }]),
        ),
        ("001e03", Reply::PushPrivacyChange(3)),
        ("002803", Reply::DrainInbox(3)),
        ("00bb03", Reply::ReadGroups(3)),
        ("003603", Reply::ReadPreferences(3)),
        ("001f03", Reply::CountShown(3)),
        ("003003", Reply::CountFetching(3)),
        ("003e0107", Reply::FindUsed(vec![BindIndex(7)])),
        ("0046010705010161000100", Reply::DescribeSessions(vec![details])),
        ("004700", Reply::EndSessionWithReason(SessionFound::Done)),
        ("004802", Reply::NotifyMessage(SessionFound::Slowly)),
        ("002300", Reply::DeliverCopy(SessionFound::Done)),
        ("002901", Reply::GiveStream(true)),
        ("005a00", Reply::ReadUpload(None)),
        ("005a010178", Reply::ReadUpload(Some(Bytes::from_static(b"x")))),
        (
            "005b000202020202020202020202020202020202020202020202020202020202020202",
            Reply::CopyUpload(UploadCopy::Stored { digest: [2; 32] }),
        ),
        ("005b01", Reply::CopyUpload(UploadCopy::Pending)),
        ("005b02", Reply::CopyUpload(UploadCopy::NoRoom)),
        ("005b030178", Reply::CopyUpload(UploadCopy::Failed("x".to_owned()))),
        ("005c02000101", Reply::FindUploads(UploadsFound { has: vec![false, true], is_replica: true })),
        ("005d000178", Reply::BeginBackup(Ok("x".to_owned()))),
        ("005e00010178", Reply::ReadBackup(Ok(Some(Bytes::from_static(b"x"))))),
        ("005e010178", Reply::ReadBackup(Err("x".to_owned()))),
        ("009b00", Reply::ActivateBytestream(Activation::Activated)),
        ("009b01", Reply::ActivateBytestream(Activation::Unknown)),
        ("009b02", Reply::ActivateBytestream(Activation::OneParty)),
        ("009b03", Reply::ActivateBytestream(Activation::TooMany)),
        ("005f", Reply::EndBackup(())),
        ("00640101070178", Reply::AskRoom(Some(vec![(7, "x".to_owned())]))),
        ("006601", Reply::SendToServer(true)),
        ("0067043c612f3e", Reply::ListServerLinks(Bytes::from_static(b"<a/>"))),
        ("03ca", Reply::DeleteUpload(())),
        ("03cb010161010203", Reply::CountServerTraffic(vec![("a".to_owned(), [1, 2, 3])])),
        ("03cc1e", Reply::ReadUploadExpiry(30)),
        ("006a", Reply::FlushServerStreams(())),
        ("006e", Reply::ReportReachability(())),
        ("00870007", Reply::ReloadBans(Ok(7))),
        ("00a5", Reply::ReloadWebhooks(())),
        ("00d700", Reply::EndKeySessions(Ok(()))),
        ("00bf00", Reply::ReloadDomains(Ok(()))),
        ("010e00", Reply::ReloadPlugins(Ok(()))),
        ("010f0161", Reply::DescribePlugins(Bytes::from_static(b"a"))),
        ("00b60161", Reply::ReadUsage(Bytes::from_static(b"a"))),
        ("00b40161", Reply::ReadHistory(Bytes::from_static(b"a"))),
        ("00fa0161", Reply::ExchangeHealth(Bytes::from_static(b"a"))),
        ("00fb0161", Reply::ReadHealthHistory(Bytes::from_static(b"a"))),
        ("00b50000", Reply::DrainFor(Ok(None))),
        ("008c01070101010101010101", Reply::FindDeviceSessions(vec![(BindIndex(7), DeviceId([1; 8]))])),
        ("00d801", Reply::EndTokenSession(true)),
        ("008d00", Reply::EndRevokedSession(SessionFound::Done)),
        ("0091", Reply::ForwardBoshRequest(())),
        ("0092", Reply::AnswerBoshRequest(())),
        ("00e60102", Reply::AttachStream(Some(2))),
        ("00e701", Reply::RelayBytes(true)),
        ("00e8", Reply::ConfirmRelay(())),
        (
            "010407080109",
            Reply::ReadClock(ClockReading {
                system: Timestamp::from_millis(7),
                now: Timestamp::from_millis(8),
                expiry: Some(Timestamp::from_millis(9)),
            }),
        ),
        ("00ea01", Reply::CanTakeSleepers(true)),
        ("00e9", Reply::EndRelay(())),
        ("0093", Reply::AbandonBoshRequest(())),
        ("00940107", Reply::FindBoshSessions(vec![BindIndex(7)])),
        ("009501070278610173", Reply::DescribePresences(vec![(BindIndex(7), "xa".into(), "s".into())])),
        ("0070010702", Reply::CountReceivedMessages(vec![(BindIndex(7), 2)])),
        ("006f", Reply::CheckAnnouncement(())),
        ("0065", Reply::PublishRoomEvents(())),
        ("0008", Reply::AnswerIq(())),
        (
            "00c801010105000000",
            Reply::CheckReception(vec![Reception {
                state: DeviceState::Silent,
                unconfirmed: Some(Duration::from_secs(5)),
                quiet: None,
                idle: None,
            }]),
        ),
        ("00c901", Reply::ReportTrialLogin(true)),
        ("00dc", Reply::WakeDevices(())),
        ("00dd0162", Reply::ExpireMessages("b".into())),
        ("00de", Reply::ResumeOutboxes(())),
        ("03840162", Reply::RecallRecords("b".into())),
        ("0385", Reply::ForgetRecords(())),
        ("00f00161", Reply::ReadRelease("a".into())),
        ("00f100", Reply::ReloadTables(Ok(()))),
        ("03980161", Reply::ReadBusiest("a".into())),
        (
            "03b601020304050301",
            Reply::ReportLoad(NodeLoad {
                used: 1,
                idle: 2,
                sleeping: 3,
                rooms: 4,
                work: 5,
                balancing: Balancing::Blocked(BalanceObstacle::ClientsDoNotResume),
            }),
        ),
        ("03ac0161", Reply::ReadObjectives("a".into())),
        ("038e00", Reply::StartWatching(Ok(()))),
        (
            "038f01036a406405000300010102007f0000010000010161",
            Reply::ReadWatchLines(Some(WatchBatch {
                target: "j@d".into(),
                time_left: Duration::from_secs(5),
                first: 3,
                has_more: false,
                lines: vec![WatchLine {
                    time_ms: 1,
                    connection: 2,
                    address: [127, 0, 0, 1].into(),
                    framing: Framing::Tcp,
                    jid: None,
                    direction: WatchDirection::Out,
                    text: "a".into(),
                }],
            })),
        ),
    ]
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Nodes of two releases must read each other's tasks.
#[test]
fn golden_bytes() {
    for (golden, task) in tasks() {
        let bytes = task.encode().unwrap();
        assert_eq!(hex(&bytes), golden, "{}", task.row().label);
        assert_eq!(ClusterTask::decode(&bytes).as_ref(), Ok(&task));
    }

    for (golden, reply) in replies() {
        let bytes = reply.encode().unwrap();
        assert_eq!(hex(&bytes), golden, "{}", reply.row().label);
        assert_eq!(Reply::decode(&bytes).as_ref(), Ok(&reply));
    }
}

#[test]
fn every_kind_has_golden_bytes_and_a_number_of_its_own() {
    let all: HashSet<&str> = ClusterTask::ROWS.iter().map(|row| row.label).collect();
    assert_eq!(tasks().iter().map(|(_, task)| task.row().label).collect::<HashSet<_>>(), all);
    assert_eq!(replies().iter().map(|(_, reply)| reply.row().label).collect::<HashSet<_>>(), all);
    let numbers: HashSet<u16> = ClusterTask::ROWS.iter().map(|row| row.tag).collect();
    assert_eq!(numbers.len(), ClusterTask::ROWS.len());
}

#[test]
fn unknown_and_damaged_tasks_are_refused() {
    assert!(ClusterTask::decode(b"\0").is_err());
    assert_eq!(ClusterTask::decode(&[0xff, 0xff, 0]), Err(WireError::UnknownKind(0xffff)));
    for (_, task) in tasks() {
        let bytes = task.encode().unwrap();
        assert!(ClusterTask::decode(&bytes[..bytes.len() - 1]).is_err());
        assert!(ClusterTask::decode(&[&bytes[..], &[0]].concat()).is_err());
    }
}
