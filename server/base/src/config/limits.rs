//! Section `[limits]`: limits for clients.

use super::section::section;

section! {
    /// Limits for clients. If a client exceeds a limit, its stream ends with an error, unless the description of the key
    /// says otherwise.
    Limits = "limits" {
        /// Maximum number of client connections, on all listeners together. Further ones are closed immediately.
        connections: usize = 100_000, in 1..=10000000;
        /// Maximum number of client connections from one IP address. Loopback addresses have no limit.
        connections_per_ip: usize = 1_000, in 1..=10000000;
        /// Maximum size of a stanza after login, in bytes.
        stanza_bytes: usize = 262_144, in 10240..=16777216;
        /// Maximum size of an element before login, in bytes. RFC 6120 §13.12 requires at least 10000. With `sources.jwt`, at
        /// least 32768 bytes are permitted, so that tokens fit.
        stanza_bytes_before_login: usize = 10_240, in 10000..=16777216;
        /// Maximum depth of nested elements, including the stanza itself.
        depth: usize = 64, in 8..=1024;
        /// Maximum number of attributes of an element, including namespace declarations.
        attributes: usize = 64, in 16..=4096;
        /// Maximum number of elements in a stanza, on all levels.
        children: usize = 4_096, in 64..=1048576;
        /// Seconds from the connection until a resource is bound, including the TLS handshake. An HTTP connection is closed
        /// if its next request is not complete in this time.
        login_timeout_s: u64 = 30, in 1..=3600;
        /// Seconds until a resource is bound, if the client has requested the registration form (XEP-0077). They begin with
        /// this request, because a person has to fill in the form.
        registration_timeout_s: u64 = 600, in 1..=3600;
        /// Bytes that can wait to be sent to a client. If a client reads so slowly that more are waiting, its connection is
        /// closed. A single answer can be larger, such as a long roster. Bursts from rooms, components and remote servers may use
        /// 16 times as much for one client, and 256 times as much for all clients of a node.
        outbox_bytes: usize = 1_048_576, in 65536..=1073741824;
        /// Bytes of presence and chat states that can wait while a client is inactive (XEP-0352), at most a quarter of
        /// `outbox_bytes`. If there are more, they are sent. 0: they are always sent immediately.
        inactive_bytes: usize = 65_536, in 0..=1073741824;
        /// Seconds after which the connection is closed if data is waiting for a client, but it reads nothing. The same
        /// applies to an HTTP request or answer without progress.
        outbox_stall_s: u64 = 60, in 1..=3600;
        /// Stanzas that the server sends to a client without an acknowledgement (XEP-0198). Further ones wait for the
        /// acknowledgement, up to `outbox_bytes`.
        unacked_stanzas: usize = 250, in 16..=100000;
        /// Bytes of stanzas that the server sends to a client without an acknowledgement. Above this limit, the same
        /// happens as above `unacked_stanzas`.
        unacked_bytes: usize = 1_048_576, in 65536..=1073741824;
        /// Seconds in which a client can resume its stream after its connection has broken (XEP-0198). A client can request
        /// less. 0: streams cannot be resumed.
        resume_s: u64 = 300, in 0..=86400;
        /// Seconds in which a client must answer a request for an acknowledgement (XEP-0198). Otherwise, its stream ends
        /// with `connection-timeout`.
        ack_timeout_s: u64 = 60, in 1..=3600;
        /// Stanzas that can wait to be processed by a session. Above this limit, senders get `resource-constraint`. A
        /// change applies to new sessions.
        mailbox_stanzas: usize = 1_024, in 16..=1048576;
        /// Bytes of stanzas that can wait to be processed by a session. Above this limit, the same happens as above
        /// `mailbox_stanzas`.
        mailbox_bytes: usize = 1_048_576, in 65536..=1073741824;
        /// Maximum number of sessions of an account. At the limit, a login evicts a disconnected session. If all are connected, it
        /// is refused with `resource-constraint`.
        sessions_per_account: usize = 100, in 1..=100000;
        /// Stanzas per second that a node reads from all sessions of an account together. A faster account is slowed down;
        /// nothing is refused. 0: no limit.
        account_stanzas_per_second: u64 = 0, in 0..=1000000;
        /// Bytes per second that a node reads from all sessions of an account together. A faster account is slowed down;
        /// nothing is refused. 0: no limit.
        account_bytes_per_second: u64 = 0, in 0..=1073741824;
        /// After a quiet time, an account can send at once what `account_stanzas_per_second` and `account_bytes_per_second`
        /// permit in this many seconds.
        account_burst_s: u64 = 60, in 1..=3600;
        /// Resources that are bound at the same time. Further clients wait, so that many simultaneous logins do not delay
        /// connected users.
        binds_at_once: usize = 64, in 1..=100000;
        /// Clients that can wait to bind a resource. Further ones are refused with `resource-constraint`.
        binds_waiting: usize = 20_000, in 1..=10000000;
        /// Seconds of silence after which the kernel checks whether the client's host is still reachable (TCP keepalive). A
        /// change applies to new connections.
        tcp_keepalive_s: u64 = 120, in 5..=86400;
        /// Seconds of silence after which the server sends a ping to the client (XEP-0199). 0: no pings. The server
        /// announces this time to clients (XEP-0478). After a change, an open stream first waits for the old time, or for
        /// up to 10 minutes if it was 0.
        client_ping_s: u64 = 180, in 0..=86400;
        /// Seconds in which a client must send something after a ping. Otherwise, its stream ends with
        /// `connection-timeout`.
        client_ping_timeout_s: u64 = 60, in 1..=3600;
        /// Maximum number of contacts in a roster.
        roster_items: usize = 1_000, in 1..=100000;
        /// Subscription requests that can wait for the answer of a user. Further ones are refused with
        /// `resource-constraint`. Components may add `roster_items` more.
        pending_subscriptions: usize = 200, in 1..=100000;
        /// Maximum size of a vCard in bytes, including its photo (XEP-0054). The vCard must also fit into `stanza_bytes`.
        vcard_bytes: usize = 262_144, in 1024..=1048576;
        /// Maximum number of receivers of a stanza that the server sends to several addresses (XEP-0033). If the sender is
        /// not a user of this server, the limit is 21 at most.
        multicast_addresses: usize = 50, in 1..=100;
        /// Maximum number of namespaces in which an account can store private XML (XEP-0049).
        private_namespaces: usize = 100, in 1..=10000;
        /// Maximum size of the private XML of an account in bytes, for all namespaces together. One namespace can have
        /// 65536 bytes at most.
        private_bytes: usize = 262_144, in 1024..=16777216;
        /// Maximum number of pubsub nodes of an account (XEP-0163). Movim creates one for the comments on each post.
        pubsub_nodes: usize = 5_000, in 10..=10000;
        /// Maximum number of items in a pubsub node. With a further one, the oldest is deleted.
        pubsub_items: usize = 1_000, in 1..=10000;
        /// Maximum size of the items in all pubsub nodes of an account, in bytes, with their names and about 200 bytes for each.
        /// The subscriptions to these nodes may use as much again.
        pubsub_bytes: usize = 8_388_608, in 65536..=1073741824;
        /// Addresses that a user can block in each privacy list. Further ones are refused with `resource-constraint`.
        block_entries: usize = 10_000, in 1..=100000;
        /// Maximum size of the blocked addresses in each privacy list, in bytes. A client gets all of them in one stanza.
        block_bytes: usize = 524_288, in 4096..=16777216;
        /// Maximum number of privacy lists of a user. Further ones are refused with `resource-constraint`.
        privacy_lists: usize = 20, in 1..=1000;
        /// Maximum number of rules in a privacy list. Addresses that are blocked completely do not count.
        privacy_items: usize = 500, in 1..=10000;
    }
}

impl Limits {
    /// After how much silence a client is asked whether it is there; `None`: never.
    #[must_use]
    pub fn client_ping(&self) -> Option<std::time::Duration> {
        (self.client_ping_s > 0).then(|| std::time::Duration::from_secs(self.client_ping_s))
    }
}
