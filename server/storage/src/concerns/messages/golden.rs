//! Tests of the permanent encoding of the rows of stored messages.

use althing_cluster::routes::BindIndex;
use althing_cluster::wire;
use althing_proto::jid::BareJid;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use serde::Serialize;

use super::*;

const ID: StanzaId = StanzaId::from_bytes([0xee; 16]);

fn user() -> BareJid {
    BareJid::new("j@d").unwrap()
}

fn at(millis: u64) -> Timestamp {
    Timestamp::from_millis(millis)
}

fn recipient() -> DeliverySession {
    DeliverySession { bind: BindIndex(300), device: Some(DeviceId(4)) }
}

#[test]
fn golden_bytes_of_rows() {
    fn golden<T: Serialize>(value: &T, golden: &str) {
        let bytes = wire::encode(value).unwrap();
        let hex = data_encoding::HEXLOWER.encode(&bytes);
        assert_eq!(hex, golden);
    }
    let head = MailboxTotals {
        next: 300,
        stamp: at(5),
        archived: 2,
        archived_bytes: 400,
        waiting: 1,
        waiting_bytes: 200,
        expires: at(9),
        preferences: PreferencesSummary::Plain(ArchiveDefault::Roster),
        devices: vec![(DeviceId(4), at(5))],
    };
    golden(&head, "fb2c010502fb900101c8090102010405");
    golden(
        &ArchiveRow {
            id: ID,
            stamp: at(5),
            with: user().into(),
            outgoing: true,
            size: 200,
            name: Some(MessageName(7)),
        },
        "eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee05036a406401c80107",
    );
    let waiting = InboxRow {
        id: ID,
        from: user().into(),
        stamp: at(5),
        expires: at(9),
        size: 200,
        sessions: vec![(recipient(), 2)],
        devices: vec![DeviceId(4)],
    };
    golden(&waiting, "eeeeeeeeeeeeeeeeeeeeeeeeeeeeeeee036a40640509c801fb2c010104020104");
}

#[test]
fn head_and_text_come_back_and_damage_is_seen() {
    let user = BareJid::new("j@d").unwrap();
    let head = BodyHead { retracted: true, owners: vec![(user.clone(), 300)] };
    let row = head.join(b"k", b"<m/>").unwrap();
    assert_eq!(row.as_ref(), b"\x00\x09\x01\x01\x03j@d\xfb\x2c\x01<m/>");
    assert_eq!(BodyHead::split(b"k", &row).unwrap(), (head.clone(), &b"<m/>"[..]));
    assert!(BodyHead::split(b"k", &row.slice(..9)).is_err());
    assert!(BodyHead::split(b"k", &row.slice(..1)).is_err());
    assert_eq!((head.seq(&user), head.bit(&user, 300), head.bit(&user, 7)), (Some(300), Some(1), None));
    assert_eq!(head.all(), 1);
    let seq = |user: &str| BodyHead::seq_in_row(b"k", &row, &BareJid::new(user).unwrap()).unwrap();
    assert_eq!((seq("j@d"), seq("r@d")), (Some(300), None));
}
