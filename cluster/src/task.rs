//! PURE: the table of all cluster tasks, which are the requests that one node sends to another.
//!
//! A session is an actor on one node, and only that node touches it. To reach a session elsewhere, a node looks up its owner in the
//! route table and sends it a task, such as [`DeliverStanza`]. The task is serialized, travels over a [link](crate::link), and runs
//! on the owning node, in the dispatcher `server/node/src/tasks.rs`. It is never forwarded, so it cannot loop.
//!
//! A row has the task's number in the encoding, its name and fields, the type of its reply, and how it is [run](Run). A task that
//! the oldest supported release lacks ends with its [`Feature`](crate::feature::Feature): `-> u64, InOrder, since Notes;`. Each row
//! becomes a struct, and a variant of the enums [`ClusterTask`] and [`Reply`]. `task/tests.rs` pins their encodings.
//!
//! Nodes of different releases work together, so a number is never reused, and a task's fields and reply never change. Numbers 9 and
//! 12 are retired, and 10 is reserved for a task that clears a cache.

mod load;
mod table;
mod values;

use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::sasl::DeviceId;
use althing_proto::stanza_id::StanzaId;
use bytes::Bytes;

use crate::routes::BindIndex;
use table::task_table;

pub use load::{BalanceObstacle, Balancing, NodeLoad};
pub use table::{Request, Run, TaskRow};
pub use values::{
    Activation, ClockReading, DeviceState, NodeFigure, Reception, SessionDetails, SessionEnding,
    SessionFound, SessionInfo, StreamTaken, TaskAudience, UploadCopy, UploadsFound, WatchBatch,
    WatchDirection, WatchLine,
};

task_table! {
    /// Delivers a stanza to one session.
    1 DeliverStanza {
        /// The full JID of the session.
        to: FullJid,
        /// The bind index of the session in the sender's route table. A later owner of the JID is another session.
        owner: BindIndex,
        /// The complete stanza with all its namespaces.
        xml: Bytes,
    } -> SessionFound, InOrder;

    /// Delivers one presence stanza to many sessions. The reply is the number of sessions that were found.
    2 FanOutPresence {
        /// The sessions, each with its bind index.
        recipients: Vec<(FullJid, BindIndex)>,
        /// The stanza without `to`.
        xml: Bytes,
    } -> u64, InOrder;

    /// Delivers a stanza to all sessions of the node. The reply is their number.
    3 BroadcastLocal {
        /// The stanza without `to`.
        xml: Bytes,
    } -> u64, InOrder;

    /// Ends a session that a later bind has displaced, with the stream error `conflict`.
    4 ReplaceSession {
        /// The full JID of both sessions.
        jid: FullJid,
        /// The bind index of the displaced session.
        owner: BindIndex,
        /// The bind index of the new session.
        by: BindIndex,
    } -> SessionFound, InOrder;

    /// Requests information about a session. The reply is `None` if the session is not there.
    5 DescribeSession {
        /// The full JID of the session.
        jid: FullJid,
    } -> Option<SessionInfo>, Aside;

    /// Notifies the account's sessions on the node of a changed roster item. The reply is the number of sessions.
    6 PushRosterItem {
        /// The account.
        account: BareJid,
        /// The change, in the server's own encoding.
        item: Bytes,
    } -> u64, InOrder;

    /// Takes over the session of a client that resumes its stream on the sending node (XEP-0198). The session ends on
    /// the receiving node.
    7 TakeStream {
        /// The full JID of the session.
        jid: FullJid,
        /// Its bind index.
        owner: BindIndex,
        /// The hash of the token that the client has sent to resume the stream.
        token: Bytes,
        /// The number of stanzas that the client has handled (`h`).
        handled: u32,
    } -> StreamTaken, Aside;

    /// Reads from the store on a node that has a copy of it. Query and reply are in the store's own encoding.
    11 ReadStore {
        /// The encoded query.
        query: Bytes,
    } -> Bytes, Aside;

    /// Requests presence from the account's sessions on the node. The reply is the number of sessions.
    13 ProbeAccount {
        /// The account.
        account: BareJid,
        /// The address that requests the presence.
        from: Jid,
    } -> u64, InOrder;

    /// Delivers a stanza to some of the account's sessions on the node. The reply is the number of sessions.
    14 DeliverToAccount {
        /// The account.
        account: BareJid,
        /// Selects the sessions.
        audience: TaskAudience,
        /// The complete stanza with all its namespaces.
        xml: Bytes,
    } -> u64, InOrder;

    /// Requests the presence of sessions on the node, for a session that has become available. The presence follows
    /// in one or more [`ShowPresence`] tasks. The reply is the number of presence stanzas.
    15 ProbeSessions {
        /// The full JID of the requesting session.
        from: FullJid,
        /// Its bind index.
        asker: BindIndex,
        /// The bind indices of the sessions whose presence is requested.
        sessions: Vec<BindIndex>,
    } -> u64, InOrder;

    /// Delivers the presence that a session has requested. The reply is the number of presence stanzas.
    16 ShowPresence {
        /// The full JID of the requesting session.
        to: FullJid,
        /// Its bind index.
        owner: BindIndex,
        /// The complete presence stanzas with all their namespaces, but without `to`.
        presences: Vec<Bytes>,
    } -> u64, InOrder;

    /// Notifies the account's sessions on the node of its avatar. The reply is the number of sessions.
    20 ShowAvatar {
        /// The account.
        account: BareJid,
        /// The revision of the avatar. A session that knows a later revision ignores the task.
        revision: u64,
        /// The hash of the image; `None` if there is no avatar.
        hash: Option<String>,
    } -> u64, InOrder;

    /// Ends the account's sessions on the node, because the account was removed. The reply is the number of sessions.
    21 EndAccount {
        /// The account.
        account: BareJid,
    } -> u64, InOrder;

    /// Ends a session for a reason that does not come from its client.
    24 EndSession {
        /// The full JID of the session.
        jid: FullJid,
        /// Its bind index.
        owner: BindIndex,
        /// The reason.
        ending: SessionEnding,
    } -> SessionFound, Aside;

    /// Requests details about sessions on the node. The reply contains those that were found.
    70 DescribeSessions {
        /// The bind indices of the sessions.
        sessions: Vec<BindIndex>,
    } -> Vec<SessionDetails>, Aside;

    /// Ends a session on request of an administrator, and tells its client the reason.
    71 EndSessionWithReason {
        /// The full JID of the session.
        jid: FullJid,
        /// Its bind index.
        owner: BindIndex,
        /// The text of the stream error.
        reason: String,
    } -> SessionFound, Aside;

    /// Requests the clocks of a voter.
    260 ReadClock {} -> ClockReading, Aside;

    /// Requests the metrics of the node.
    25 NodeFigures {} -> Vec<NodeFigure>, Aside;

    /// Notifies the account's sessions on the node of changed privacy lists. The reply is the number of sessions.
    30 PushPrivacyChange {
        /// The account.
        account: BareJid,
        /// The change, in the server's own encoding.
        change: Bytes,
    } -> u64, InOrder;

    /// Notifies the account's sessions on the node that messages are waiting for them. The reply is the number of
    /// sessions.
    40 DrainInbox {
        /// The account.
        account: BareJid,
    } -> u64, InOrder;

    /// Makes the account's sessions on the node read the archiving preferences again. The reply is the number of
    /// sessions.
    54 ReadPreferences {
        /// The account.
        account: BareJid,
    } -> u64, InOrder;

    /// Counts the sessions that show their presence to an address. Nothing is sent to the address.
    31 CountShown {
        /// The address that would see the presence.
        to: Jid,
        /// The bind indices of the sessions.
        sessions: Vec<BindIndex>,
    } -> u64, Aside;

    /// Counts the sessions whose clients fetch waiting messages by themselves.
    48 CountFetching {
        /// The bind indices of the sessions.
        sessions: Vec<BindIndex>,
    } -> u64, Aside;

    /// Selects the sessions whose clients are being used now. The reply contains their bind indices.
    62 FindUsed {
        /// The bind indices of the sessions.
        sessions: Vec<BindIndex>,
    } -> Vec<BindIndex>, Aside;

    /// Delivers a copy of a stanza to one session, while other sessions of the account get copies too.
    35 DeliverCopy {
        /// The full JID of the session.
        to: FullJid,
        /// The bind index of the session in the sender's route table. A later owner of the JID is another session.
        owner: BindIndex,
        /// The complete stanza with all its namespaces.
        xml: Bytes,
        /// The number of the stanza, which is the same for all copies.
        number: u64,
        /// The number of copies on this node, if no other node has any. Then this node routes the stanza again if all
        /// the sessions end before they have received it. Otherwise 0.
        here: u32,
    } -> SessionFound, InOrder;

    /// Notifies the account's sessions on the node of a message. The reply tells whether a recipient of the message
    /// was among them.
    72 NotifyMessage {
        /// The account.
        account: BareJid,
        /// The number of the message in the account; 0 if it is not stored there.
        number: u64,
        /// The stanza ID of the message.
        id: StanzaId,
        /// Whether the account has sent the message to another account.
        sent: bool,
        /// Whether the message stays pending in the store until a session has received it.
        is_pending: bool,
        /// The sessions that receive the message itself. Others may get a carbon copy.
        owed: Vec<BindIndex>,
        /// The message with all its namespaces; empty if no session there needs it.
        xml: Bytes,
    } -> SessionFound, InOrder;

    /// Forwards the answer to an IQ request of the server itself to the node that has sent the request.
    8 AnswerIq {
        /// The complete answer with all its namespaces.
        xml: Bytes,
    } -> (), Aside;

    /// Hands a session without a connection to another node, because the sending node stops (XEP-0198). The route
    /// names the receiving node already. The reply tells whether that node has accepted the session.
    41 GiveStream {
        /// The full JID of the session.
        jid: FullJid,
        /// Its new bind index.
        owner: BindIndex,
        /// How many of the session's stanzas were sent to the client and may have arrived.
        sent: u32,
        /// The session, in the server's own encoding.
        session: Bytes,
    } -> bool, Aside;

    /// Attaches a connection of the sending node to a session, whose client resumes its stream (XEP-0198). The reply is the number
    /// of the client's stanzas that are handled, or `None` if the sender has to use [`TakeStream`].
    230 AttachStream {
        /// The full JID of the session.
        jid: FullJid,
        /// Its bind index.
        owner: BindIndex,
        /// Identifies the relayed connection on both nodes.
        id: u64,
        /// The client's claim and its connection, in the server's own encoding.
        request: Bytes,
    } -> Option<u32>, InOrder;

    /// Carries bytes of a relayed connection, in either direction. The reply is `false` if the connection has ended.
    231 RelayBytes {
        /// The connection.
        id: u64,
        /// The number of earlier bytes in this direction.
        offset: u64,
        /// The bytes, without TLS.
        bytes: Bytes,
    } -> bool, InOrder;

    /// Grants credit for more [`RelayBytes`].
    232 ConfirmRelay {
        /// The connection.
        id: u64,
        /// The total of the bytes that the sending node has passed on.
        offset: u64,
    } -> (), InOrder;

    /// Follows the sending node's last [`RelayBytes`].
    233 EndRelay {
        /// The connection.
        id: u64,
    } -> (), InOrder;

    /// Asks whether the node can take disconnected sessions now: it is not stopping, has memory for them, and reaches the store.
    234 CanTakeSleepers {} -> bool, Aside;

    /// Reads a piece of an uploaded file on the node's disk. The reply is `None` if the file is not there,
    /// and shorter than requested at its end.
    90 ReadUpload {
        /// The id of the file.
        id: [u8; 16],
        /// The position of the first byte.
        from: u64,
        /// Maximum number of bytes.
        length: u32,
    } -> Option<Bytes>, Aside;

    /// Makes the node copy an uploaded file from the sender. The copy goes on after the reply, and the sender repeats
    /// the task to learn its result.
    91 CopyUpload {
        /// The id of the file.
        id: [u8; 16],
        /// Its size in bytes.
        size: u64,
    } -> UploadCopy, Aside;

    /// Asks which of some uploaded files are on the node's disk.
    92 FindUploads {
        /// The id and the size of each file.
        files: Vec<([u8; 16], u64)>,
    } -> UploadsFound, Aside;

    /// Deletes the node's copy of an uploaded file whose record is deleted.
    970 DeleteUpload {
        /// The id of the file.
        id: [u8; 16],
    } -> (), Aside;

    /// Requests the node's `upload.expiry_days`. The reply is `u32::MAX` if its files never expire.
    972 ReadUploadExpiry {} -> u32, Aside;

    /// Begins a backup for a node without a replica. The reply is its header as JSON, or the reason for a refusal.
    93 BeginBackup {
        /// The number of the backup.
        id: u64,
    } -> Result<String, String>, Aside;

    /// Reads the next rows of a backup. The reply is `None` after the last ones, or the reason why it has ended.
    94 ReadBackup {
        /// The number of the backup.
        id: u64,
    } -> Result<Option<Bytes>, String>, Aside;

    /// Abandons a backup.
    95 EndBackup {
        /// The number of the backup.
        id: u64,
    } -> (), Aside;

    /// Hands stanzas to the node that sends to another server. The reply is `false` if they have to be sent again.
    102 SendToServer {
        /// The domains and the stanzas, in the server's own encoding.
        batch: Bytes,
    } -> bool, InOrder;

    /// Requests the node's streams to and from other servers. The reply is in the server's own encoding.
    103 ListServerLinks {} -> Bytes, Aside;

    /// Requests what each remote domain has sent to the node in the last day: the numbers of messages to users, of messages to
    /// rooms, and of subscription requests.
    971 CountServerTraffic {} -> Vec<(String, [u64; 3])>, Aside;

    /// Waits until the node has handled the stanzas that have arrived on its streams from another server.
    106 FlushServerStreams {
        /// The domain of this server.
        local: BareJid,
        /// The domain of the other server.
        remote: BareJid,
    } -> (), Aside;

    /// Notifies the sessions and rooms of the node that another server is lost, or has returned.
    110 ReportReachability {
        /// The domain of this server.
        local: BareJid,
        /// The domain of the other server.
        remote: BareJid,
        /// Whether the other server has returned.
        is_reachable: bool,
    } -> (), InOrder;

    /// Tells a session that the store lists receivers on other servers for its address, under another bind.
    111 CheckAnnouncement {
        /// The bind index of the session.
        owner: BindIndex,
        /// The bind index that identifies the row in the store.
        first_bind: BindIndex,
    } -> (), InOrder;

    /// Asks how far connected sessions have received some messages of a room. For each, the reply has the number of messages
    /// before the first one that its client has yet to acknowledge (XEP-0198).
    112 CountReceivedMessages {
        /// The bind indices of the sessions.
        sessions: Vec<BindIndex>,
        /// The stanza IDs of the messages, in the order of the room.
        messages: Vec<StanzaId>,
    } -> Vec<(BindIndex, u64)>, Aside;

    /// Activates a transfer of the proxy (XEP-0065) if the node has both of its connections.
    155 ActivateBytestream {
        /// The SHA-1 hash that names the bytestream.
        hash: [u8; 20],
        /// The account that activates it.
        user: BareJid,
    } -> Activation, Aside;

    /// Makes the node read the bans from the store and end the sessions of banned addresses. The reply is their number, or the
    /// error of the store.
    135 ReloadBans {} -> Result<u64, String>, Aside;

    /// Makes the account's sessions on the node read their shared roster groups again. The reply is the number of sessions.
    187 ReadGroups {
        /// The account.
        account: BareJid,
    } -> u64, InOrder;

    /// Makes the node read the webhooks from the store soon.
    165 ReloadWebhooks {} -> (), Aside;

    /// Makes the node read the added domains from the store, and serve them. The reply is the error of the store, if any.
    191 ReloadDomains {} -> Result<(), String>, Aside;

    /// Makes the node read the plug-ins from the store, and run them. The reply is the error of the store, if any.
    270 ReloadPlugins {} -> Result<(), String>, Aside;

    /// Requests the state of the node's plug-ins, as JSON.
    271 DescribePlugins {
        /// The plug-in whose log is requested too.
        log_of: Option<String>,
    } -> Bytes, Aside;

    /// Requests those of the account's sessions on the node that belong to a device with tokens (XEP-0484).
    140 FindDeviceSessions {
        /// The account.
        account: BareJid,
    } -> Vec<(BindIndex, DeviceId)>, Aside;

    /// Makes the node end the sessions of revoked API keys. The reply is the error of the store, if any.
    215 EndKeySessions {} -> Result<(), String>, Aside;

    /// Ends a session because the tokens of its device were revoked.
    141 EndRevokedSession {
        /// The full JID of the session.
        jid: FullJid,
        /// Its bind index.
        owner: BindIndex,
    } -> SessionFound, Aside;

    /// Ends a session if it has logged in with a login token, because the account's credentials were revoked. The reply is whether
    /// it has ended.
    216 EndTokenSession {
        /// The full JID of the session.
        jid: FullJid,
        /// Its bind index.
        owner: BindIndex,
    } -> bool, Aside;

    /// Passes an HTTP request to a BOSH session of the node (XEP-0124). Its answer follows in [`AnswerBoshRequest`].
    145 ForwardBoshRequest {
        /// The number of the request on the sending node.
        id: u64,
        /// The session.
        sid: String,
        /// Whether the client has sent the request with TLS.
        is_encrypted: bool,
        /// The body of the request.
        body: Bytes,
    } -> (), InOrder;

    /// Answers a request that the node has forwarded.
    146 AnswerBoshRequest {
        /// The number of the request.
        id: u64,
        /// The HTTP status.
        status: u16,
        /// The body of the answer.
        body: Bytes,
    } -> (), InOrder;

    /// Tells a BOSH session of the node that nobody waits for the answer to a forwarded request.
    147 AbandonBoshRequest {
        /// The number of the request.
        id: u64,
        /// The session.
        sid: String,
    } -> (), InOrder;

    /// Selects the sessions whose clients use BOSH. The reply contains their bind indices.
    148 FindBoshSessions {
        /// The bind indices of the sessions.
        sessions: Vec<BindIndex>,
    } -> Vec<BindIndex>, Aside;

    /// Requests `<show/>` and `<status/>` of those of the sessions that publish a presence. A missing element is empty.
    149 DescribePresences {
        /// The bind indices of the sessions.
        sessions: Vec<BindIndex>,
    } -> Vec<(BindIndex, String, String)>, Aside;

    /// Requests the node's recent samples for the charts of the console. The reply is in the server's own encoding.
    180 ReadHistory {} -> Bytes, Aside;

    /// Requests the node's disk use and a day of history for the console. The reply is in the server's own encoding.
    182 ReadUsage {} -> Bytes, Aside;

    /// Requests the node's health conditions, in the server's own encoding. Neither node needs a lease.
    250 ExchangeHealth {
        /// The sender's claim to send the notifications, and its record of them. `None` if it only reads.
        poll: Option<Bytes>,
    } -> Bytes, Aside;

    /// Requests the node's journal of past health conditions, in the server's own encoding. Neither node needs a lease.
    251 ReadHealthHistory {} -> Bytes, Aside, since HealthHistory;

    /// Has the node drain itself for a user of the console. The reply says what the drain waits for, or why it is refused.
    181 DrainFor {
        /// The user's name in the audit log.
        name: String,
        /// Whether it is one of `xmpp.admins`, and not an operator.
        is_administrator: bool,
    } -> Result<Option<String>, String>, Aside;

    /// Hands requests to a chat room that the node runs. The reply follows when they are committed, and has the numbers of those
    /// that were refused, with the reasons. It is `None` if the requests have to be sent again.
    100 AskRoom {
        /// The room and the requests, in the server's own encoding.
        requests: Bytes,
    } -> Option<Vec<(u64, String)>>, InOrder;

    /// Passes events of a chat room to the sessions on the node that are in the room.
    101 PublishRoomEvents {
        /// The room and the events, in the server's own encoding.
        events: Bytes,
    } -> (), InOrder;

    /// Asks whether the devices of these sessions have received their alerts. The reply has one entry per session.
    200 CheckReception {
        /// The bind indices of the sessions.
        sessions: Vec<BindIndex>,
    } -> Vec<Reception>, Aside;

    /// Delivers the result of a trial login to the node at which `althing check sso` is waiting. The reply is whether it still is.
    201 ReportTrialLogin {
        /// The id of the check.
        id: String,
        /// The claims and the steps, in JSON.
        report: String,
    } -> bool, InOrder;

    /// Wakes the devices of ended sessions.
    220 WakeDevices {
        /// The addresses of the sessions.
        sessions: Vec<FullJid>,
    } -> (), Aside;

    /// Deletes expired messages for a limited time. The reply has the encoded numbers of deleted messages.
    221 ExpireMessages {
        /// The encoded accounts, limits and pace.
        share: Bytes,
    } -> Bytes, Aside;

    /// Starts the senders of stored outboxes.
    222 ResumeOutboxes {
        /// The encoded outboxes.
        share: Bytes,
    } -> (), Aside;

    /// Requests the node's records for `althing why`. The reply is in JSON.
    900 RecallRecords {
        /// The subject, the filters and the caller's rights, in JSON.
        query: Bytes,
    } -> Bytes, Aside;

    /// Removes the node's records of a deleted account.
    901 ForgetRecords {
        /// The account.
        account: BareJid,
    } -> (), Aside;

    /// Requests the release of the node, such as `0.7.0`.
    240 ReadRelease {} -> String, Aside;

    /// Makes the node reload cached tables from the store. The reply follows when they are in force.
    241 ReloadTables {
        /// The names of the tables. Unknown names are ignored.
        names: Vec<String>,
    } -> Result<(), String>, Aside;

    /// Requests the node's busiest accounts and rooms, in the server's own encoding.
    920 ReadBusiest {
        /// How many seconds to look back.
        since_s: u64,
    } -> Bytes, Aside;

    /// Requests the node's latest load, and the state of its balancing.
    950 ReportLoad {} -> NodeLoad, Aside;

    /// Requests the node's last hour of the two objectives, for the console. The reply is in the server's own encoding.
    940 ReadObjectives {} -> Bytes, Aside;

    /// Makes the node collect the outlines of some connections' elements. The error is the reason why it does not.
    910 StartWatching {
        /// The id of the watch.
        id: u64,
        /// A bare JID or an IP address.
        target: String,
        /// For how long.
        duration: std::time::Duration,
    } -> Result<(), String>, Aside;

    /// Requests the next lines of a watch. The reply is `None` if the node does not have that watch.
    911 ReadWatchLines {
        /// The id of the watch.
        id: u64,
        /// The number of the first line that is wanted. The node forgets those before it.
        from: u64,
    } -> Option<WatchBatch>, Aside;
}

#[cfg(test)]
mod tests;
