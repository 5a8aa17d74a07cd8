//! Section `[limits]`: limits for clients.

use super::section::section;

section! {
    /// Limits for clients. If a client exceeds a limit, its stream ends with an error, unless the description of the key
    /// says otherwise.
    Limits = "limits" {
        /// Maximum number of client connections across all listeners. Excess connections are closed immediately.
        connections: usize = 100_000, in 1..=10000000 => Kept, Reload;
        /// Maximum number of client connections from one IP address. Loopback addresses have no limit.
        connections_per_ip: usize = 1_000, in 1..=10000000 => Kept, Reload;
        /// Maximum size of a stanza after login, in bytes.
        stanza_bytes: usize = 262_144, in 10240..=16777216 => Kept, Reload;
        /// Maximum size of an element before login, in bytes. RFC 6120 §13.12 requires at least 10000. With `sources.jwt`, at
        /// least 32768 bytes are permitted, so that tokens fit.
        stanza_bytes_before_login: usize = 10_240, in 10000..=16777216 => Kept, Reload;
        /// Maximum nesting depth, including the stanza itself.
        depth: usize = 64, in 8..=1024 => Kept, Reload;
        /// Maximum number of attributes of an element, including namespace declarations.
        attributes: usize = 64, in 16..=4096 => Kept, Reload;
        /// Maximum number of elements in a stanza, at any depth.
        children: usize = 4_096, in 64..=1048576 => Kept, Reload;
        /// Login timeout in seconds, from connecting until resource binding, including the TLS handshake. An HTTP
        /// connection is closed if its next request is not complete in this time.
        login_timeout_s: u64 = 30, in 1..=3600 => Kept, Reload;
        /// Login timeout in seconds for a client that requests the registration form (XEP-0077). It starts at that request,
        /// to give the user time to fill in the form.
        registration_timeout_s: u64 = 600, in 1..=3600 => Kept, Reload;
        /// Size of a client's send buffer, in bytes. A slow client that overflows it is disconnected. A single response can be
        /// larger, such as a long roster. Bursts may use 16 times as much for one client, and 256 times as much for all clients
        /// of a node. Unstored stanzas from strangers are dropped before they reach these limits.
        outbox_bytes: usize = 1_048_576, in 65536..=1073741824 => Kept, Reload;
        /// Bytes of presence and chat states buffered for an inactive client (XEP-0352), at most a quarter of
        /// `outbox_bytes`. A full buffer is flushed. 0: no buffering.
        inactive_bytes: usize = 65_536, in 0..=1073741824 => Kept, Reload;
        /// Seconds before a client that has data waiting but reads nothing is disconnected. Also applies to stalled
        /// HTTP requests and responses.
        outbox_stall_s: u64 = 60, in 1..=3600 => Kept, Reload;
        /// Maximum number of unacknowledged stanzas per client (XEP-0198). Additional stanzas are buffered, up to
        /// `outbox_bytes`.
        unacked_stanzas: usize = 250, in 16..=100000 => Kept, Reload;
        /// Maximum size of the unacknowledged stanzas per client, in bytes. Overflow is handled as for
        /// `unacked_stanzas`.
        unacked_bytes: usize = 1_048_576, in 65536..=1073741824 => Kept, Reload;
        /// Stream resumption timeout in seconds (XEP-0198). A client can request less. 0: streams cannot be resumed.
        resume_s: u64 = 300, in 0..=86400 => Kept, Reload;
        /// Timeout for acknowledgement requests (XEP-0198), in seconds. When it expires, the stream ends with
        /// `connection-timeout`.
        ack_timeout_s: u64 = 60, in 1..=3600 => Kept, Reload;
        /// Maximum number of stanzas queued for a session. Above this limit, senders get `resource-constraint`. A
        /// change applies to new sessions.
        mailbox_stanzas: usize = 1_024, in 16..=1048576 => Kept, Reload;
        /// Maximum number of bytes queued for a session. Overflow is handled as for `mailbox_stanzas`.
        mailbox_bytes: usize = 1_048_576, in 65536..=1073741824 => Kept, Reload;
        /// Maximum number of sessions per account. At the limit, a login evicts a disconnected session. If all are connected, it
        /// is refused with `resource-constraint`.
        sessions_per_account: usize = 100, in 1..=100000 => Kept, Reload;
        /// Rate limit in stanzas per second, across an account's sessions on one node. Excess traffic is throttled, not
        /// rejected. 0: no limit.
        account_stanzas_per_second: u64 = 100, in 0..=1000000 => Kept, Reload;
        /// Rate limit in bytes per second, across an account's sessions on one node. Excess traffic is throttled, not
        /// rejected. 0: no limit.
        account_bytes_per_second: u64 = 131_072, in 0..=1073741824 => Kept, Reload;
        /// Burst size for `account_stanzas_per_second` and `account_bytes_per_second`, in seconds' worth of traffic.
        account_burst_s: u64 = 60, in 1..=3600 => Kept, Reload;
        /// Maximum number of concurrent resource bindings. Additional clients wait, so that a login storm does not delay
        /// connected users.
        binds_at_once: usize = 64, in 1..=100000 => Kept, Restart;
        /// Maximum number of clients waiting to bind a resource. Additional clients get `resource-constraint`.
        binds_waiting: usize = 20_000, in 1..=10000000 => Kept, Restart;
        /// Idle time in seconds before the kernel sends TCP keepalive probes. A
        /// change applies to new connections.
        tcp_keepalive_s: u64 = 120, in 5..=86400 => Kept, Reload;
        /// Idle time in seconds before the server pings the client (XEP-0199). 0: no pings. The server
        /// announces this time to clients (XEP-0478). A change reaches an open stream after the old interval, or
        /// within 10 minutes if that was 0.
        client_ping_s: u64 = 180, in 0..=86400 => Kept, Reload;
        /// Ping timeout in seconds. If the client sends nothing in this time, its stream ends with
        /// `connection-timeout`.
        client_ping_timeout_s: u64 = 60, in 1..=3600 => Kept, Reload;
        /// Maximum number of contacts in a roster.
        roster_items: usize = 1_000, in 1..=100000 => Kept, Reload;
        /// Maximum number of pending subscription requests per user. Excess requests are rejected with
        /// `resource-constraint`. Components may add `roster_items` more.
        pending_subscriptions: usize = 200, in 1..=100000 => Kept, Reload;
        /// Maximum size of a vCard in bytes, including its photo (XEP-0054). The vCard must also fit into `stanza_bytes`.
        vcard_bytes: usize = 262_144, in 1024..=1048576 => Kept, Reload;
        /// Maximum number of recipients of a multicast stanza (XEP-0033). If the sender is not a user of this server, the
        /// limit is 21 at most.
        multicast_addresses: usize = 50, in 1..=100 => Kept, Reload;
        /// Maximum number of namespaces in which an account can store private XML (XEP-0049).
        private_namespaces: usize = 100, in 1..=10000 => Kept, Reload;
        /// Maximum size of an account's private XML in bytes, across all namespaces. One namespace can have 65536 bytes
        /// at most.
        private_bytes: usize = 262_144, in 1024..=16777216 => Kept, Reload;
        /// Maximum number of pubsub nodes per account (XEP-0163). Movim creates one for the comments on each post.
        pubsub_nodes: usize = 5_000, in 10..=10000 => Kept, Reload;
        /// Maximum number of items in a pubsub node. Publishing more deletes the oldest.
        pubsub_items: usize = 1_000, in 1..=10000 => Kept, Reload;
        /// Maximum size of the items in all pubsub nodes of an account, in bytes, including their names and about 200 bytes of overhead each.
        /// The subscriptions to these nodes may use as much again.
        pubsub_bytes: usize = 8_388_608, in 65536..=1073741824 => Kept, Reload;
        /// Maximum number of blocked addresses per privacy list. Adding more fails with `resource-constraint`.
        block_entries: usize = 10_000, in 1..=100000 => Kept, Reload;
        /// Maximum size of the blocked addresses in each privacy list, in bytes. A client gets all of them in one stanza.
        block_bytes: usize = 524_288, in 4096..=16777216 => Kept, Reload;
        /// Maximum number of privacy lists per user. Adding more fails with `resource-constraint`.
        privacy_lists: usize = 20, in 1..=1000 => Kept, Reload;
        /// Maximum number of rules in a privacy list. Addresses that are blocked completely do not count.
        privacy_items: usize = 500, in 1..=10000 => Kept, Reload;
    }
}

impl Limits {
    /// After how much silence a client is asked whether it is there; `None`: never.
    pub fn client_ping(&self) -> Option<std::time::Duration> {
        (self.client_ping_s > 0).then(|| std::time::Duration::from_secs(self.client_ping_s))
    }
}
