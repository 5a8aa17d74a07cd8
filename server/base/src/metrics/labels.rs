//! Labels with a fixed set of values, and counters that are found by index instead of by hash.

use std::marker::PhantomData;
use std::sync::Arc;

use althing_proto::stanza::{Kind, StanzaCondition};
use althing_proto::stream::error::StreamCondition;
use prometheus::{Histogram, HistogramVec, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Result};

use super::factory::{Create, Factory};

/// A label whose values are known at compile time.
pub(super) trait Label: Copy + 'static {
    /// All values, in the order of their indices.
    const ALL: &'static [Self];
    /// The position of the value in [`Label::ALL`].
    fn index(self) -> usize;
    /// The name of the value in Prometheus.
    fn word(self) -> &'static str;
}

macro_rules! labels {
    ($( $(#[doc = $about:literal])+ $vis:vis $name:ident { $( $(#[doc = $text:literal])+ $variant:ident = $word:literal, )+ } )+) => {
        $(
            $(#[doc = $about])+
            #[derive(Debug, Clone, Copy, PartialEq, Eq)]
            $vis enum $name { $( $(#[doc = $text])+ $variant, )+ }

            impl $name {
                /// The name of each value in Prometheus, and its meaning.
                pub(super) const VALUES: &'static [(&'static str, &'static str)] =
                    &[$(($word, concat!($($text),+))),+];
            }

            impl Label for $name {
                const ALL: &'static [Self] = &[$($name::$variant),+];
                fn index(self) -> usize { self as usize }
                fn word(self) -> &'static str { match self { $($name::$variant => $word),+ } }
            }
        )+
    };
}

labels! {
    /// A listener for streams.
    pub Listener {
        /// `listen.c2s`: streams with STARTTLS.
        C2s = "c2s",
        /// `listen.c2s_tls`: streams over direct TLS.
        C2sTls = "c2s_tls",
        /// `listen.web`: WebSockets and other HTTP requests.
        Web = "web",
        /// `listen.web_tls`: the same over TLS.
        WebTls = "web_tls",
        /// `listen.api`: the HTTP API.
        Api = "api",
        /// `listen.api_tls`: the same over TLS.
        ApiTls = "api_tls",
        /// `components.listen`: external components (XEP-0114).
        Component = "component",
        /// `components.listen_tls`: external components over direct TLS.
        ComponentTls = "component_tls",
        /// `federation.listen`: remote servers, with STARTTLS.
        Server = "s2s",
        /// `federation.listen_tls`: remote servers over direct TLS.
        ServerTls = "s2s_tls",
        /// `acme.listen`: ACME challenge requests.
        Acme = "acme",
        /// `proxy65.listen`: file transfers between clients.
        Proxy65 = "proxy65",
    }
    /// The result of a connection to the proxy for file transfers.
    pub ProxyConnection {
        /// The connection was paired with the other party's.
        Activated = "activated",
        /// The handshake was invalid, or the bytestream already had two connections.
        Refused = "refused",
        /// The client disconnected before activation.
        Closed = "closed",
        /// There was no activation within `proxy65.activation_timeout_s`.
        Timeout = "timeout",
        /// `proxy65.waiting` or `proxy65.waiting_per_ip` was reached.
        Limit = "limit",
    }
    /// The treatment of a login after too many wrong passwords.
    pub Slowed {
        /// The client got the result after a delay.
        Delayed = "delayed",
        /// The delay would have been too long, so the client got the stream error `policy-violation`.
        Refused = "refused",
    }
    /// An event on a stream from another server.
    pub IncomingEvent {
        /// The remote server authenticated with its certificate.
        Certificate = "certificate",
        /// The remote server authenticated by dialback.
        Dialback = "dialback",
        /// Authentication failed.
        NotAuthenticated = "not_authenticated",
        /// The TLS handshake failed.
        TlsFailed = "tls_failed",
        /// A valid stanza was received.
        Stanza = "stanza",
        /// A stanza violated RFC 6120 §8, and was refused or dropped.
        Malformed = "malformed",
        /// A stanza was refused because of the limits for strangers.
        StrangerRefused = "stranger_refused",
        /// The stream was throttled by `federation.bytes_per_second`.
        Paused = "paused",
    }
    /// Why a connection was closed right after it was accepted.
    pub Rejection {
        /// `limits.connections` was reached, or `components.connections` for a component.
        Limit = "limit",
        /// `limits.connections_per_ip` was reached.
        PerIpLimit = "per_ip_limit",
        /// A connection from a network of `listen.proxy_protocol` did not begin with a valid header in time.
        ProxyHeader = "proxy_header",
        /// The address of the client is banned.
        Banned = "banned",
    }
    /// The stage at which a stanza waits before it is routed.
    pub AdmissionStage {
        /// The lookup of a recipient who has never logged in, in a directory or another source of accounts.
        Lookup = "lookup",
        /// Earlier stanzas of the same sender, or the record of its stream.
        Order = "order",
        /// Fair queuing among senders who already have a message in flight.
        Fairness = "fairness",
        /// The limit on messages that the node stores concurrently.
        Capacity = "capacity",
    }
    /// What a chat waits for, between its sender's stream and the sessions of its recipient.
    pub ChatStage {
        /// The rules of `[filters]`, and their URLs.
        Filters = "filters",
        /// The hooks of plug-ins.
        Plugins = "plugins",
        /// The lookup of a new recipient, the record of the sender's stream, and the capacity of the store.
        Admission = "admission",
        /// The commit in the store or the database. For a message to a room, also the room's work.
        Commit = "commit",
        /// The nodes of the recipient's sessions, until they have confirmed it.
        Handover = "handover",
    }
    /// The result of storing a message.
    pub StoreResult {
        /// The message was stored according to the sender's and the recipient's settings.
        Stored = "kept",
        /// The store did not accept the message, because it has no space or is not available. The sender gets an error, or its
/// stream ends.
Refused = "refused",
        /// The stream of the sender had already ended, so its client sends the message again.
        Closed = "closed",
    }
    /// Why a resource was not bound.
    pub BindRefused {
        /// `limits.sessions_per_account` was reached.
        Sessions = "sessions_per_account",
        /// `limits.binds_waiting` was reached.
        Waiting = "binds_waiting",
        /// The node was suspended, or the route table did not respond in time.
        Unavailable = "unavailable",
    }
    /// The answer to an HTTP request of a client.
    pub WebAnswer {
        /// A WebSocket was opened.
        WebSocket = "websocket",
        /// This node served a BOSH request.
        Bosh = "bosh",
        /// A request was for a BOSH session of another node.
        BoshForwarded = "bosh_forwarded",
        /// The client must retry a BOSH request (status 503).
        BoshBusy = "bosh_busy",
        /// The request for host-meta (XEP-0156) was answered.
        HostMeta = "host_meta",
        /// An invitation page was served.
        Invitation = "invitation",
        /// A file of the web chat or its library was served.
        Chat = "chat",
        /// An ACME challenge response was served.
        AcmeChallenge = "acme_challenge",
        /// Refused, because `web.allowed_origins` does not contain the origin of the web page.
        Origin = "origin",
        /// Refused for another reason, such as an unknown path or method.
        Refused = "refused",
    }
    /// The answer to an HTTP request for a file of `web.sites`.
    pub SiteAnswer {
        /// A file or a redirect to a directory's page was sent, or the client had the file already.
        Served = "served",
        /// The file does not exist, or is hidden.
        Missing = "missing",
        /// Refused, for example because of the method, a service worker, or a link out of the directory.
        Refused = "refused",
        /// The server could not read the file.
        Failed = "failed",
    }
    /// The answer to an HTTP request for an uploaded file.
    pub FileRequest {
        /// A file was uploaded.
        Uploaded = "uploaded",
        /// A file or a part of it was sent to a client, or the client had it already.
        Downloaded = "downloaded",
        /// A HEAD or OPTIONS request was served.
        Asked = "asked",
        /// The request was refused.
        Refused = "refused",
    }
    /// The result of an attempt to resume a stream.
    pub Resumed {
        /// The session was on the same node.
        Here = "here",
        /// The session was on another node.
        Elsewhere = "elsewhere",
        /// The stream was not resumed.
        Failed = "failed",
    }
    /// The result of a configuration reload.
    pub Reload {
        /// The new configuration is in use, except for keys that need a restart.
        Success = "success",
        /// The new configuration was refused, and nothing has changed.
        Failure = "failure",
    }
    /// The result of an attempt to get a certificate by ACME.
    pub AcmeOrder {
        /// The certificate is in the store.
        Issued = "issued",
        /// The CA rejected the request or could not validate the name.
        Refused = "refused",
        /// The CA was unreachable, failed, or asked the server to retry later.
        Failed = "failed",
    }
    /// The kind of a source of accounts.
    pub SourceKind {
        /// `sources.ldap`.
        Ldap = "ldap",
        /// `sources.jwt`.
        Jwt = "jwt",
        /// `sources.http`.
        Http = "http",
    }
    /// The result of a request to a source of accounts.
    pub SourceAnswer {
        /// The password or token is correct, or the recipient exists.
        Accepted = "accepted",
        /// The user is unknown, or the password or token is wrong.
        Refused = "refused",
        /// The source gave no usable response in time.
        Unavailable = "unavailable",
    }
    /// The result of a TLS handshake.
    pub Handshake {
        /// TLS 1.2.
        Tls12 = "1.2",
        /// TLS 1.3.
        Tls13 = "1.3",
        /// The handshake failed or took too long.
        Failed = "failed",
    }
    /// The result of a login.
    pub Login {
        /// The client has logged in.
        Success = "success",
        /// The password was wrong, the user unknown, or the SASL exchange invalid.
        Failure = "failure",
        /// The server could not check the login.
        Unavailable = "unavailable",
    }
    /// The result of an attempt to create an account (XEP-0077).
    pub Registration {
        /// The account was created.
        Created = "created",
        /// The name is already taken.
        Conflict = "conflict",
        /// Too many accounts were created from this IP address.
        RateLimited = "rate_limited",
        /// The request was malformed or not permitted.
        Refused = "refused",
    }
    /// The result of a push notification (XEP-0357).
    pub Pushed {
        /// The notification was sent to the push service.
        Sent = "sent",
        /// The notification was not sent now, because too many were queued or the store did not respond.
        Dropped = "dropped",
        /// The push service timed out or returned an error. The notification is retried.
        Failed = "failed",
        /// The registration was removed: its service does not know the device, or has failed for a week.
        Disabled = "disabled",
    }
    /// The result of a report of abuse (XEP-0377).
    pub Report {
        /// A spam report was accepted.
        Spam = "spam",
        /// A report of other abuse was accepted.
        Abuse = "abuse",
        /// A report with a reason that this server does not know was accepted.
        Other = "other",
        /// A report from a filter rule was accepted.
        Rule = "rule",
        /// The report was refused, because it had no reason or was about the reporter's own account.
        Malformed = "malformed",
        /// The report was refused, because the account or the rules have filed too many.
        RateLimited = "rate_limited",
        /// An accepted report, also counted above, was not stored: the queue is full, or the store has failed.
        NotKept = "not_kept",
    }
    /// The kinds of stanzas (RFC 6120 §8.2).
    pub(super) Name {
        /// `<message/>`.
        Message = "message",
        /// `<presence/>`.
        Presence = "presence",
        /// `<iq/>`.
        Iq = "iq",
    }
    /// The direction of a stanza, from the server's point of view.
    pub Direction {
        /// From the client or component.
        In = "in",
        /// To the client or component.
        Out = "out",
    }
    /// The result of routing a stanza.
    pub Delivery {
        /// The stanza was put into the mailbox of a session. It is counted once for each session.
        Delivered = "delivered",
        /// The server has handled the stanza, for itself or for an account.
        Handled = "handled",
        /// The message was stored because its recipient was offline.
        Pending = "kept",
        /// The stanza could not be delivered, and its sender got an error.
        Bounced = "bounced",
    }
    /// Why a stanza was dropped.
    pub Dropped {
        /// The delivery rules require the stanza to be ignored (RFC 6121 §8.5).
        Rule = "rule",
        /// The recipient or the sender has blocked the other, and an error is not permitted.
        Blocked = "blocked",
        /// A module's filter stopped the stanza.
        Filter = "filter",
        /// The stanza violated RFC 6120 §8 and was itself a response, so an error is not permitted.
        Malformed = "malformed",
        /// The stanza could not be delivered, and an error is not permitted.
        Undeliverable = "undeliverable",
        /// The mailbox of the receiving session was full, and an error is not permitted. If the stanza was presence, the stream is closed.
        MailboxFull = "mailbox_full",
        /// The presence of an occupant was discarded, because too much of it was waiting for the client.
        OccupantsFull = "occupants_full",
        /// The message was a duplicate that reached the session by a second path.
        Twice = "twice",
        /// A pubsub notification was overtaken by a later one about the same item or node.
        Outdated = "outdated",
        /// The acknowledgement of a stored message was discarded, because too many were waiting. The message is delivered again.
        AcksFull = "settles_full",
        /// A presence was discarded, because the queue of the component was full.
        InboxFull = "inbox_full",
        /// A presence or roster change was discarded, because the connection to another node was full for a long time.
        LinkFull = "link_full",
        /// The queue of a module was full, and the stanza was neither a request nor a message.
        ModuleFull = "module_full",
        /// The session ended before it had processed the stanza.
        SessionGone = "session_gone",
        /// The end of a session was not recorded, because too many records were waiting for the store.
        LogoutsFull = "logouts_full",
        /// The message was pending for longer than `offline.expiry_days`.
        Expired = "expired",
        /// The stanza was part of a response loop, which is a bug in this server.
        Loop = "loop",
    }
    /// The result of a request that the server itself has sent.
    pub OwnRequest {
        /// The response was a result.
        Result = "result",
        /// The response was an error.
        Error = "error",
        /// The request timed out.
        TimedOut = "timed_out",
        /// A response was ignored because it was late, a duplicate, or from the wrong address.
        Ignored = "ignored",
        /// The request was not sent because too many were in flight.
        Refused = "refused",
    }
    /// The result of the handshake of an external component (XEP-0114 §3).
    pub Attachment {
        /// The component is connected.
        Attached = "attached",
        /// The secret was wrong.
        NotAuthorized = "not_authorized",
        /// The domain is not configured, an exclusive component was already connected, or the stream was invalid.
        Refused = "refused",
    }
    /// An operation of the store.
    pub StoreOp {
        /// Reads.
        Read = "read",
        /// Writes, from the queue until the data is on the disk.
        Write = "write",
    }
}

impl Listener {
    /// The name of the listener in the log and the metrics.
    pub fn name(self) -> &'static str {
        self.word()
    }
}

impl WebAnswer {
    /// The name of the answer in the log and the metrics.
    pub fn name(self) -> &'static str {
        self.word()
    }
}

impl From<Kind> for Name {
    fn from(kind: Kind) -> Self {
        match kind {
            Kind::Message(_) => Name::Message,
            Kind::Presence(_) => Name::Presence,
            Kind::Iq(_) => Name::Iq,
        }
    }
}

impl Label for StanzaCondition {
    const ALL: &'static [Self] = StanzaCondition::ALL;
    fn index(self) -> usize {
        self as usize
    }
    fn word(self) -> &'static str {
        self.name()
    }
}

impl Label for StreamCondition {
    const ALL: &'static [Self] = StreamCondition::ALL;
    fn index(self) -> usize {
        self as usize
    }
    fn word(self) -> &'static str {
        self.name()
    }
}

/// One counter for each label value. All series exist from the start, with zero.
#[derive(Debug, Clone)]
pub(super) struct Counters<L> {
    counters: Arc<[IntCounter]>,
    label: PhantomData<L>,
}

impl<L: Label> Create for Counters<L> {
    fn create(factory: &mut Factory, name: &str) -> Result<Self> {
        Ok(Counters::new(&factory.make::<IntCounterVec>(name)?, &[]))
    }
}

impl<L: Label> Counters<L> {
    pub(super) fn new(vec: &IntCounterVec, before: &[&str]) -> Self {
        let counter = |value: &L| vec.with_label_values(&with(before, value.word()));
        Counters { counters: L::ALL.iter().map(counter).collect(), label: PhantomData }
    }

    /// Adds one.
    pub(super) fn inc(&self, value: L) {
        self.add(value, 1);
    }

    /// Counts `number`.
    pub(super) fn add(&self, value: L, number: u64) {
        if let Some(counter) = self.counters.get(value.index()) {
            counter.inc_by(number);
        }
    }

    /// Returns the current value.
    pub(super) fn get(&self, value: L) -> u64 {
        self.counters.get(value.index()).map_or(0, IntCounter::get)
    }
}

/// One counter for each pair of label values.
#[derive(Debug, Clone)]
pub(super) struct CounterMatrix<A, B> {
    rows: Vec<Counters<B>>,
    label: PhantomData<A>,
}

impl<A: Label, B: Label> Create for CounterMatrix<A, B> {
    fn create(factory: &mut Factory, name: &str) -> Result<Self> {
        let vec: IntCounterVec = factory.make(name)?;
        let row = |value: &A| Counters::new(&vec, &[value.word()]);
        Ok(CounterMatrix { rows: A::ALL.iter().map(row).collect(), label: PhantomData })
    }
}

impl<A: Label, B: Label> CounterMatrix<A, B> {
    /// Adds one.
    pub(super) fn inc(&self, first: A, second: B) {
        if let Some(row) = self.rows.get(first.index()) {
            row.inc(second);
        }
    }

    /// Returns the current value.
    pub(super) fn get(&self, first: A, second: B) -> u64 {
        self.rows.get(first.index()).map_or(0, |row| row.get(second))
    }
}

/// One gauge for each label value.
#[derive(Debug, Clone)]
pub(super) struct Gauges<L> {
    gauges: Vec<IntGauge>,
    label: PhantomData<L>,
}

impl<L: Label> Create for Gauges<L> {
    fn create(factory: &mut Factory, name: &str) -> Result<Self> {
        let vec: IntGaugeVec = factory.make(name)?;
        let gauge = |value: &L| vec.with_label_values(&[value.word()]);
        Ok(Gauges { gauges: L::ALL.iter().map(gauge).collect(), label: PhantomData })
    }
}

impl<L: Label> Gauges<L> {
    /// Adds `number`, which may be negative.
    pub(super) fn add(&self, value: L, number: i64) {
        if let Some(gauge) = self.gauges.get(value.index()) {
            gauge.add(number);
        }
    }
}

/// One histogram for each label value.
#[derive(Debug, Clone)]
pub(super) struct Histograms<L>(Vec<Histogram>, PhantomData<L>);

impl<L: Label> Create for Histograms<L> {
    fn create(factory: &mut Factory, name: &str) -> Result<Self> {
        let vec: HistogramVec = factory.make(name)?;
        Ok(Histograms(
            L::ALL.iter().map(|value| vec.with_label_values(&[value.word()])).collect(),
            PhantomData,
        ))
    }
}

impl<L: Label> Histograms<L> {
    pub(super) fn get(&self, value: L) -> Option<&Histogram> {
        self.0.get(value.index())
    }
}

fn with<'a>(before: &[&'a str], last: &'a str) -> Vec<&'a str> {
    before.iter().copied().chain([last]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_value_is_at_its_own_index() {
        fn check<L: Label>() {
            for (place, value) in L::ALL.iter().enumerate() {
                assert_eq!(value.index(), place, "{}", value.word());
            }
        }
        check::<StreamCondition>();
        check::<Name>();
        check::<StanzaCondition>();
        check::<Delivery>();
        check::<Dropped>();
        check::<Resumed>();
    }
}
