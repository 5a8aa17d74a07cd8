//! PURE: the state of a session while it moves to the connection that resumes its stream (XEP-0198 §5), on this node or on
//! another.

use std::time::Duration;

use bytes::Bytes;
use ring::digest;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use althing_base::rules::own_xml;
use althing_base::rules::published_presence::{Interests, Rebalanced};
use althing_base::rules::room_events::Occupancy;
use althing_cluster::node_id::NodeId;
use althing_cluster::routes::BindIndex;
use althing_cluster::wire;
use althing_cluster::wire::WireError;
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::sasl::DeviceId;
use althing_proto::stanza::Stanza;
use althing_proto::stanza_id::StanzaId;
use althing_proto::stream::management::{Count, TooHigh};
use althing_proto::time::Timestamp;

use crate::core::rights::Rights;
use crate::session::state::occupants::KnownOccupants;
use crate::session::state::remote::Remote;
use crate::session::state::sent_messages::SentMessages;

/// How long the transfer of a session from another node may take. Longer than the timeout for a change of the route table.
pub(crate) const HANDOVER_TIMEOUT: Duration = Duration::from_secs(28);

/// What is needed to resume a stream, and how long this is possible.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ticket {
    /// The hash of the SM-ID. Only the client has the SM-ID itself.
    pub hash: [u8; 32],
    /// The session ends after this number of seconds without a connection.
    pub seconds: u64,
}

/// A client's request to resume a stream. Nodes exchange this type, so it never changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The hash of the SM-ID.
    pub hash: [u8; 32],
    /// The number of the server's stanzas that the client has handled.
    pub handled: Count,
}

/// A stanza to the client that is not acknowledged, so it may have to be sent again.
#[derive(Debug, Clone)]
pub struct UnacknowledgedStanza {
    /// The bytes of the stanza, in the form that the outbox of a session accepts.
    pub bytes: Bytes,
    /// The time of the first delivery. Set if the stanza has to be delivered elsewhere when the client does not acknowledge it.
    pub elsewhere: Option<Timestamp>,
    /// The id of the message in the store, if the bytes do not contain it. With this id, the message is not stored a second time
    /// when it is delivered elsewhere. For a carbon copy: the id of the copied message.
    pub known: Option<StanzaId>,
    /// The id of the message in the store, if it is still pending there. Another session then reads it from the store, so this
    /// one does not deliver it elsewhere.
    pub pending_id: Option<StanzaId>,
    /// Since when the stanza has been waiting for the client. `None` if an earlier session has already written the time into the
    /// bytes.
    pub since: Option<Instant>,
}

/// Why a session is not transferred.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferError {
    /// There is no session that matches the request.
    Unknown,
    /// The session is about to go: it is already moving to another connection, or is ending because it cannot be resumed.
    Moving,
    /// The session cannot be transferred at the moment.
    Unavailable,
    /// The client acknowledges more stanzas than it was sent.
    TooHigh(TooHigh),
}

/// Creates the SM-ID of a stream: random octets, followed by the resource, with which every node can find the session.
pub(crate) fn sm_id(random: [u8; 16], jid: &FullJid) -> String {
    let mut octets = random.to_vec();
    octets.extend_from_slice(jid.resource().as_str().as_bytes());
    base64::Engine::encode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, octets)
}

/// The session of `user` to which an SM-ID belongs. `None` if the SM-ID cannot be from this server.
pub fn session_of(sm_id: &str, user: &BareJid) -> Option<FullJid> {
    let octets = base64::Engine::decode(&base64::engine::general_purpose::URL_SAFE_NO_PAD, sm_id).ok()?;
    let resource = std::str::from_utf8(octets.get(16..)?).ok()?;
    user.with_resource_str(resource).ok()
}

/// The hash under which the server knows an SM-ID.
pub fn hash(sm_id: &str, jid: &FullJid) -> [u8; 32] {
    let mut context = digest::Context::new(&digest::SHA256);
    context.update(sm_id.as_bytes());
    context.update(&[0]);
    context.update(jid.as_str().as_bytes());
    let mut hash = [0; 32];
    hash.copy_from_slice(context.finish().as_ref());
    hash
}

/// The state of a session that a resumption preserves, except for its stream.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Carried {
    /// The presence that others have received, as a standalone XML document.
    pub presence: Option<Bytes>,
    /// The last presence that the client has broadcast.
    pub said: Option<Bytes>,
    /// The receivers of directed presence.
    pub directed: Vec<Jid>,
    /// The version of the roster that the client has, if it has asked for one.
    pub roster: Option<u64>,
    /// Whether contacts may still see an earlier session with this address as available.
    pub took_over: bool,
    /// The privacy list that applies instead of the default list.
    pub active_list: Option<u32>,
    /// Whether the client gets pushes for changes of the block list.
    pub asked_for_blocks: bool,
    /// Set if the session is invisible. The value says whether it asks for the presence of others (XEP-0186).
    pub invisible: Option<bool>,
    /// The addresses whose available presence the client has received, as hashes. Other nodes cannot use them, because each node
    /// has its own hash keys.
    pub seen: Vec<u64>,
    /// Whether the client has enabled carbon copies (XEP-0280).
    pub carbons: bool,
    /// Messages that the client has acknowledged, but that are not deleted from the store yet.
    pub arrived: Vec<StanzaId>,
    /// Whether the client fetches pending messages itself (XEP-0013).
    pub fetches: bool,
    /// Whether the client sends a receipt for each message.
    pub receipts: bool,
    /// The ids of the last messages that the client was sent. Each could arrive a second time by another way.
    pub recent: Vec<StanzaId>,
}

/// A stanza that has to be sent to the client, possibly again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Unsent {
    bytes: Bytes,
    elsewhere: Option<Timestamp>,
    known: Option<StanzaId>,
    pending_id: Option<StanzaId>,
}

/// Fields that are encoded after those of [`TransferredSession`]. This type never changes: later additions need another type
/// after it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaterFields {
    /// The number of the last message of the account that the session has processed. `None` if it is unknown.
    pub last: Option<u64>,
    /// What the client wants to be notified of.
    pub interests: Interests,
}

/// The state of a sleeping session in a transfer. This type never changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SleepFields {
    /// The longest wait that the client has asked for, in seconds.
    pub client_max_s: Option<u64>,
    /// How long the session has been without a connection, if it moves without its client.
    pub waited: Option<Duration>,
    /// The occupants of rooms that the client sees.
    pub occupants: KnownOccupants,
}

/// A complete session on its way to another connection. The route table already names its new owner.
///
/// The encoded fields never change, because nodes of different releases exchange them. An incompatible change needs another type,
/// with its own task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferredSession {
    /// The bind to which the session belongs from now on.
    pub index: BindIndex,
    /// The node that the session comes from.
    pub from: NodeId,
    /// When the session began.
    pub since: Timestamp,
    hash: [u8; 32],
    seconds: u64,
    /// The number of the client's stanzas that are handled. The client sends all later ones again.
    pub handled: Count,
    /// The number of the server's stanzas that the client has handled.
    pub acknowledged: Count,
    unsent: Vec<Unsent>,
    /// How many of the unsent stanzas the client may already have. Needed if a stopping node transfers the session before the
    /// client has said this itself. It is transferred separately.
    #[serde(skip)]
    pub sent: usize,
    /// The last processed message, and the client's interests.
    #[serde(skip)]
    pub more: LaterFields,
    /// The chat rooms that the session is in.
    #[serde(skip)]
    pub rooms: Vec<Occupancy>,
    /// Receivers, contacts and rooms on other servers.
    #[serde(skip)]
    pub remote: Remote,
    /// Stanzas from other servers that have waited behind stored messages, as standalone documents.
    #[serde(skip)]
    pub queued: Vec<Bytes>,
    /// The device with tokens (XEP-0484) that the session belongs to.
    #[serde(skip)]
    pub device: Option<DeviceId>,
    /// `None` if the sender runs 0.9.0, and did not know this node's protocol version yet.
    #[serde(skip)]
    pub sleep: Option<SleepFields>,
    /// The rights of the session.
    #[serde(skip)]
    pub rights: Rights,
    /// The client's last messages with an origin-id.
    #[serde(skip)]
    pub(crate) sent_messages: SentMessages,
    /// The last move as a used session, which limits the next one.
    #[serde(skip)]
    pub(crate) rebalanced: Option<Rebalanced>,
    /// The rest.
    pub carried: Carried,
}

impl TransferredSession {
    /// A session whose stream continues after `handled` stanzas of the client and `acknowledged` stanzas of the server.
    pub fn new(
        (from, since): (NodeId, Timestamp),
        ticket: Ticket,
        (handled, acknowledged): (Count, Count),
        unsent: Vec<UnacknowledgedStanza>,
        carried: Carried,
    ) -> Self {
        let unsent =
            unsent.into_iter().map(|UnacknowledgedStanza { bytes, elsewhere, known, pending_id, .. }| {
                Unsent { bytes, elsewhere, known, pending_id }
            });

        TransferredSession {
            index: BindIndex(0),
            from,
            since,
            hash: ticket.hash,
            seconds: ticket.seconds,
            handled,
            acknowledged,
            unsent: unsent.collect(),
            sent: 0,
            more: LaterFields::default(),
            rooms: Vec::new(),
            remote: Remote::default(),
            queued: Vec::new(),
            device: None,
            sleep: None,
            rights: Rights::default(),
            sent_messages: SentMessages::default(),
            rebalanced: None,
            carried,
        }
    }

    /// What is needed to resume the stream the next time.
    pub fn ticket(&self) -> Ticket {
        Ticket { hash: self.hash, seconds: self.seconds }
    }

    /// Removes and returns the stanzas that have to be sent to the client, in order.
    pub(crate) fn take_unsent(&mut self) -> Vec<UnacknowledgedStanza> {
        let unsent = std::mem::take(&mut self.unsent).into_iter();
        unsent
            .map(|Unsent { bytes, elsewhere, known, pending_id }| UnacknowledgedStanza {
                bytes,
                elsewhere,
                known,
                pending_id,
                since: None,
            })
            .collect()
    }

    /// Encodes the session for another node.
    ///
    /// # Errors
    /// As [`wire::encode`].
    pub fn encode(&self) -> Result<Bytes, WireError> {
        let mut bytes = wire::encode(self)?;
        bytes.extend(wire::encode(&self.more)?);
        bytes.extend(wire::encode(&self.rooms)?);

        let has_more = self.remote != Remote::default() || !self.queued.is_empty() || self.device.is_some();
        if has_more || self.sleep.is_some() {
            bytes.extend(wire::encode(&(&self.remote, &self.queued, self.device))?);
        }

        if let Some(sleep) = &self.sleep {
            bytes.extend(wire::encode(sleep)?);
            bytes.extend(wire::encode(&self.rights)?);
            bytes.extend(wire::encode(&self.sent_messages)?);
            bytes.extend(wire::encode(&self.rebalanced)?);
        }
        Ok(bytes.into())
    }

    /// Decodes the result of [`encode`](Self::encode). A node of 0.9.0 omits the last parts while it does not know this node's
    /// protocol version.
    ///
    /// # Errors
    /// [`WireError`] if the data is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Self, WireError> {
        let (handed, rest) = wire::decode_first::<Self>(bytes)?;
        let (more, rest) = if rest.is_empty() { Default::default() } else { wire::decode_first(rest)? };
        let (rooms, rest) = if rest.is_empty() { Default::default() } else { wire::decode_first(rest)? };
        let ((remote, queued, device), rest): ((Remote, Vec<Bytes>, Option<DeviceId>), _) =
            if rest.is_empty() { Default::default() } else { wire::decode_first(rest)? };
        let (sleep, rest) = match rest.is_empty() {
            true => (None, rest),
            false => wire::decode_first::<SleepFields>(rest).map(|(sleep, rest)| (Some(sleep), rest))?,
        };
        let (rights, rest) = if rest.is_empty() { Default::default() } else { wire::decode_first(rest)? };
        let (sent_messages, rest) =
            if rest.is_empty() { Default::default() } else { wire::decode_first(rest)? };
        let rebalanced = if rest.is_empty() { None } else { wire::decode(rest)? };

        Ok(TransferredSession {
            more,
            rooms,
            remote,
            queued,
            device,
            sleep,
            rights,
            sent_messages,
            rebalanced,
            ..handed
        })
    }
}

/// Decodes a presence of [`Carried`].
pub fn presence(carried: Option<&Bytes>) -> Option<Stanza> {
    carried.and_then(|xml| own_xml::read_stanza(xml))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::rights::Access;
    use crate::session::state::occupants::OccupantHash;

    fn jid(text: &str) -> FullJid {
        FullJid::new(text).unwrap()
    }

    #[test]
    fn an_sm_id_finds_its_session_and_that_of_nobody_else() {
        let id = sm_id([7; 16], &jid("a@b/\u{e6} c"));
        assert_eq!(session_of(&id, &BareJid::new("a@b").unwrap()), Some(jid("a@b/\u{e6} c")));
        assert_eq!(session_of(&id, &BareJid::new("d@b").unwrap()), Some(jid("d@b/\u{e6} c")));
        assert_ne!(hash(&id, &jid("a@b/\u{e6} c")), hash(&id, &jid("d@b/\u{e6} c")));
        for none in ["", "x", "some'id", &id[..21], &sm_id([7; 16], &jid("a@b/c"))[..22]] {
            assert_eq!(session_of(none, &BareJid::new("a@b").unwrap()), None, "{none}");
        }
    }

    /// Nodes of different releases must be able to exchange sessions.
    #[test]
    fn golden_bytes() {
        let carried = Carried {
            presence: Some(Bytes::from_static(b"<p/>")),
            said: None,
            directed: vec![Jid::new("a@b").unwrap()],
            roster: Some(300),
            took_over: true,
            active_list: Some(2),
            asked_for_blocks: false,
            invisible: Some(true),
            seen: vec![9],
            carbons: true,
            arrived: vec![StanzaId::from_bytes([8; 16])],
            fetches: true,
            receipts: true,
            recent: vec![StanzaId::from_bytes([7; 16])],
        };
        let elsewhere = Some(Timestamp::from_millis(6));
        let bytes = Bytes::from_static(b"<m/>");
        let unsent = UnacknowledgedStanza { bytes, elsewhere, known: None, pending_id: None, since: None };
        let ticket = Ticket { hash: [1; 32], seconds: 300 };
        let mut handed = TransferredSession::new(
            (NodeId::new(5), Timestamp::from_millis(4)),
            ticket,
            (Count(2), Count(3)),
            vec![unsent],
            carried,
        );
        handed.index = BindIndex(7);
        let bytes = wire::encode(&handed).unwrap();
        let hex = data_encoding::HEXLOWER.encode(&bytes);
        let golden = format!(
            "070504{}fb2c01020301043c6d2f3e0106000001043c702f3e00010361406201fb2c0101010200010101090101{}010101{}",
            "01".repeat(32),
            "08".repeat(16),
            "07".repeat(16)
        );
        assert_eq!(hex, golden);
        let mut back = TransferredSession::decode(&bytes).unwrap();
        assert_eq!(back, handed);
        assert_eq!((back.ticket(), back.take_unsent().len()), (ticket, 1));
        assert!(TransferredSession::decode(&bytes[..bytes.len() - 1]).is_err());
        let interests = Interests { capabilities: "c".to_owned(), nodes: vec!["n".to_owned()] };
        let handed = TransferredSession { more: LaterFields { last: Some(300), interests }, ..back };
        let longer = handed.encode().unwrap();
        assert_eq!(longer.len(), wire::encode(&handed).unwrap().len() + 10, "the later fields, and no rooms");
        assert_eq!(TransferredSession::decode(&longer).as_ref(), Ok(&handed));
        let mut occupants = KnownOccupants::default();
        occupants.insert(OccupantHash { room: 1, nickname: 2 });
        let sleep = SleepFields { client_max_s: Some(3), waited: Some(Duration::from_secs(4)), occupants };
        let mut handed = TransferredSession { sleep: Some(sleep), ..handed };

        // Each part is appended to the previous ones, and a session can end after any of them.
        let mut expected = longer.to_vec();
        expected.extend(wire::encode(&(&handed.remote, &handed.queued, handed.device)).unwrap());
        expected.extend([1, 3, 1, 4, 0, 1, 1, 1, 2, 1, 0]);
        assert_eq!(TransferredSession::decode(&expected).as_ref(), Ok(&handed));

        handed.rights = Rights { access: Access::Token, key: Some(9) };
        expected.extend([1, 1, 9]);
        assert_eq!(TransferredSession::decode(&expected).as_ref(), Ok(&handed));

        handed.sent_messages.record(StanzaId::from_bytes([0; 16]), Some(Count(3)), Timestamp::from_millis(4));
        expected.extend([1, 0, 1, 1, 3, 4, 0]);
        assert_eq!(TransferredSession::decode(&expected).as_ref(), Ok(&handed));

        handed.rebalanced =
            Some(Rebalanced { at: Timestamp::from_millis(5), last_active: Timestamp::from_millis(6) });
        expected.extend([1, 5, 6]);
        assert_eq!(handed.encode().unwrap(), expected);
        assert_eq!(TransferredSession::decode(&expected), Ok(handed));
    }
}
