//! Requests (IQ) that the server itself sends. Each request gets one answer or one timeout (RFC 6120 §8.2.3 rule 3).
//!
//! How to send a request to a client, in a module or elsewhere:
//!
//! ```ignore
//! let asker: Jid = domain.into();                    // the server, or the bare JID of an account
//! let (iq, answer) = node.requests.begin((asker, client_jid), IqType::Get, ping, Duration::from_secs(20))?;
//! answer.then(node, move |outcome| match outcome {   // runs once, in a background task
//!     Ok(result) => Vec::new(),
//!     Err(NoAnswer::Error(error)) => Vec::new(),     // the client is connected, but does not know the request
//!     Err(NoAnswer::TimedOut) => Vec::new(),         // only effects that need no session
//! });
//! vec![Effect::Route(iq)]                            // the caller has to send the request
//! ```
//!
//! Do not await [`Answer::wait`] in an `Outcome::Later` for the client that was asked: its answer would wait behind this future
//! until the timeout. `then` does not have this problem.
//!
//! - An answer counts only if it is from the address that was asked, to the address that asked. So nobody can answer for somebody
//!   else. Late and repeated answers are ignored.
//! - Only the node that sent the request can process the answer. If the answer arrives at another node, because a component is
//!   connected there, it is forwarded ([`Requests::asked_elsewhere`]).
//! - Dropping the [`Answer`] cancels the request.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

use althing_base::metrics::{NodeMetrics, OwnRequest};
use althing_cluster::node_id::NodeId;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{IqType, Kind, Stanza};
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;

/// Maximum number of requests that wait for an answer. At the limit, [`TooMany`] is returned and nothing is sent.
const MAX_PENDING: usize = 100_000;

/// The beginning of the request ids of all nodes.
const PREFIX: &str = "althing-";

/// PURE: the requests that wait for an answer. The caller that removes an entry wakes its `waiter`.
struct Table<W> {
    next: u64,
    pending: HashMap<u64, Pending<W>>,
    most: usize,
}

struct Pending<W> {
    asker: Jid,
    asked: Jid,
    waiter: W,
}

impl<W> Table<W> {
    fn new(most: usize) -> Self {
        Table { next: 0, pending: HashMap::new(), most }
    }

    fn begin(&mut self, asker: Jid, asked: Jid, waiter: W) -> Option<u64> {
        if self.pending.len() >= self.most {
            return None;
        }
        let number = self.next;
        self.next += 1;
        self.pending.insert(number, Pending { asker, asked, waiter });
        Some(number)
    }

    /// Removes the request `number` and returns its waiter, if the addresses of the answer match.
    fn answered(&mut self, number: u64, from: &Jid, to: &str) -> Option<W> {
        let fits = |pending: &Pending<W>| pending.asked == *from && pending.asker.as_str() == to;
        self.pending.get(&number).is_some_and(fits).then(|| self.forget(number))?
    }

    fn forget(&mut self, number: u64) -> Option<W> {
        self.pending.remove(&number).map(|pending| pending.waiter)
    }
}

/// The requests of a node that wait for an answer. All clones share the same requests.
#[derive(Clone)]
pub struct Requests {
    shared: Arc<Shared>,
}

struct Shared {
    table: Mutex<Table<oneshot::Sender<Stanza>>>,
    node: NodeId,
    /// The beginning of the request ids of this node since its start. It differs from those of other nodes and of earlier starts.
    prefix: String,
    metrics: NodeMetrics,
}

/// Too many requests are waiting for an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{MAX_PENDING} server requests are already awaiting a response")]
pub struct TooMany;

/// Why a request has no result.
#[derive(Debug)]
pub enum NoAnswer {
    /// The answer is this error.
    Error(Stanza),
    /// No answer arrived in time.
    TimedOut,
}

impl Requests {
    /// Creates an empty table for the node `node`, which was started at `started`.
    pub fn new(node: NodeId, started: Timestamp, metrics: NodeMetrics) -> Self {
        let prefix = format!("{PREFIX}{:x}-{:x}-", node.get(), started.as_millis());
        let table = Mutex::new(Table::new(MAX_PENDING));
        Requests { shared: Arc::new(Shared { table, node, prefix, metrics }) }
    }

    /// Creates a request `from` an address of this server `to` another address. Returns the stanza to send, with a new id, and
    /// the future answer. The timeout `answer_timeout` starts now.
    ///
    /// # Errors
    /// [`TooMany`]: the request must not be sent.
    pub fn begin(
        &self,
        (from, to): (Jid, Jid),
        kind: IqType,
        payload: Element,
        answer_timeout: Duration,
    ) -> Result<(Stanza, Answer), TooMany> {
        let (waiter, answer) = oneshot::channel();
        let begun = self.shared.table.lock().begin(from.clone(), to.clone(), waiter);
        let Some(number) = begun else {
            self.shared.metrics.own_request(OwnRequest::Refused);
            return Err(TooMany);
        };
        let id = format!("{}{number:x}", self.shared.prefix);
        let iq = Stanza::iq(kind, &id, Some(from), Some(to), payload);
        let pending = PendingGuard { number, shared: Arc::clone(&self.shared) };
        Ok((iq, Answer { answer, pending, deadline: Instant::now() + answer_timeout }))
    }

    /// Processes an IQ of type result or error for the server or an account, and wakes the task that waits for it. R11: late,
    /// repeated and unexpected answers are ignored.
    pub fn answered(&self, stanza: &Stanza) {
        let Some(number) = stanza.id().and_then(|id| id.strip_prefix(&self.shared.prefix)) else { return };
        let (Ok(number), Some(from)) = (u64::from_str_radix(number, 16), stanza.from()) else { return };
        // Without `to`, the answer is for the sender's own account (RFC 6120 §10.3.3).
        let own: BareJid;
        let to = match stanza.to() {
            Some(to) => to.as_str(),
            None => {
                own = from.to_bare();
                own.as_str()
            }
        };
        let waiter = self.shared.table.lock().answered(number, from, to);
        let outcome = match (waiter.map(|waiter| waiter.send(stanza.clone())), stanza.kind()) {
            (Some(Ok(())), Kind::Iq(IqType::Result)) => OwnRequest::Result,
            (Some(Ok(())), _) => OwnRequest::Error,
            _ => OwnRequest::Ignored,
        };
        self.shared.metrics.own_request(outcome);
    }

    /// If the id of the answer shows that another node has sent the request, returns this node.
    pub fn asked_elsewhere(&self, stanza: &Stanza) -> Option<NodeId> {
        let id = stanza.id()?.strip_prefix(PREFIX)?;
        if id.starts_with(self.shared.prefix.strip_prefix(PREFIX)?) {
            return None;
        }
        let node = u64::from_str_radix(id.split_once('-')?.0, 16).ok().map(NodeId::new)?;
        (node != self.shared.node).then_some(node)
    }

    /// The number of requests that wait for an answer.
    pub fn pending(&self) -> usize {
        self.shared.table.lock().pending.len()
    }
}

/// Whether `stanza` is an IQ result or error for a domain, with an id of the form that the requests of all nodes have.
pub fn is_answer_for_domain(stanza: &Stanza) -> bool {
    matches!(stanza.kind(), Kind::Iq(IqType::Result | IqType::Error))
        && stanza.id().is_some_and(|id| id.starts_with(PREFIX))
        && stanza.to().is_some_and(|to| to.as_str() == to.domain().as_str())
}

/// The future answer of a request. Dropping it cancels the request.
pub struct Answer {
    answer: oneshot::Receiver<Stanza>,
    pending: PendingGuard,
    deadline: Instant,
}

/// Removes the request from the table when it is dropped.
struct PendingGuard {
    number: u64,
    shared: Arc<Shared>,
}

impl Drop for PendingGuard {
    fn drop(&mut self) {
        self.shared.table.lock().forget(self.number);
    }
}

impl Answer {
    /// Waits for the result.
    ///
    /// # Errors
    /// [`NoAnswer`].
    pub async fn wait(self) -> Result<Stanza, NoAnswer> {
        match tokio::time::timeout_at(self.deadline, self.answer).await {
            Ok(Ok(answer)) if answer.kind() == Kind::Iq(IqType::Result) => Ok(answer),
            Ok(Ok(error)) => Err(NoAnswer::Error(error)),
            // The sender is not dropped during the wait, because `pending` keeps its table entry.
            Ok(Err(_)) | Err(_) => {
                self.pending.shared.metrics.own_request(OwnRequest::TimedOut);
                Err(NoAnswer::TimedOut)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus::Registry;

    use althing_proto::ns;

    use super::*;
    use crate::core::pipeline::Effects;
    use crate::routing;
    use crate::routing::router::Origin;

    const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);

    fn jid(text: &str) -> Jid {
        Jid::new(text).unwrap()
    }

    fn requests() -> Requests {
        let metrics = NodeMetrics::register(&Registry::new(), "test").unwrap();
        Requests::new(NodeId::new(7), Timestamp::from_millis(1), metrics)
    }

    fn ask(requests: &Requests) -> (Stanza, Answer) {
        let ping = Element::bare("ping", ns::PING);
        requests.begin((jid("d"), jid("a@d/r")), IqType::Get, ping, ANSWER_TIMEOUT).unwrap()
    }

    /// R11: an answer wakes the waiting task once. A second answer is ignored.
    #[tokio::test]
    async fn r11_a_request_is_answered_once() {
        let requests = requests();
        let (iq, answer) = ask(&requests);
        assert_eq!(requests.pending(), 1);
        requests.answered(&iq.result(None));
        requests.answered(&iq.result(None));
        assert_eq!(answer.wait().await.unwrap().id(), iq.id());
        assert_eq!(requests.pending(), 0);
        requests.answered(&iq.result(None));
    }

    /// R11: an error is an answer too.
    #[tokio::test]
    async fn r11_an_error_is_an_answer() {
        let requests = requests();
        let (iq, answer) = ask(&requests);
        requests.answered(&iq.error(althing_proto::stanza::StanzaCondition::ServiceUnavailable).unwrap());
        assert!(matches!(answer.wait().await, Err(NoAnswer::Error(_))));
    }

    /// R11: a request times out once. A later answer is ignored.
    #[tokio::test]
    async fn r11_the_time_runs_out_once_and_a_late_answer_is_ignored() {
        let requests = requests();
        let ping = Element::bare("ping", ns::PING);
        let soon = Duration::from_millis(20);
        let (iq, answer) = requests.begin((jid("d"), jid("a@d/r")), IqType::Get, ping, soon).unwrap();
        assert!(matches!(answer.wait().await, Err(NoAnswer::TimedOut)));
        assert_eq!(requests.pending(), 0);
        requests.answered(&iq.result(None));
        assert_eq!(requests.pending(), 0);
    }

    /// R11: only the address that was asked can answer, and only to the address that asked.
    #[tokio::test]
    async fn r11_nobody_answers_for_somebody_else() {
        let requests = requests();
        let (iq, answer) = ask(&requests);
        let good = iq.result(None);
        for (from, to) in [("a@d/other", "d"), ("a@d", "d"), ("mallory@d/r", "d"), ("a@d/r", "a@d")] {
            requests.answered(&good.with_from(jid(from)).with_to(jid(to)));
        }
        assert_eq!(requests.pending(), 1);
        requests.answered(&good);
        assert!(answer.wait().await.is_ok());
    }

    /// The answer to a request of an account has no `to` (RFC 6120 §8.1.2.1).
    #[tokio::test]
    async fn an_answer_without_a_recipient_is_for_the_account() {
        let requests = requests();
        let ping = Element::bare("ping", ns::PING);
        let (iq, answer) =
            requests.begin((jid("a@d"), jid("a@d/r")), IqType::Get, ping, ANSWER_TIMEOUT).unwrap();
        let element = iq.result(None).element().clone();
        requests.answered(&Stanza::from_parts(Kind::Iq(IqType::Result), Some(jid("a@d/r")), None, element));
        assert!(answer.wait().await.is_ok());
    }

    #[tokio::test]
    async fn who_waits_no_more_leaves_nothing_behind() {
        let requests = requests();
        let (_, answer) = ask(&requests);
        drop(answer);
        assert_eq!(requests.pending(), 0);
    }

    /// R11: the router passes the answer to the waiting task once, and sends no reply to it (RFC 6120 §8.2.3 rule 4).
    #[actix_rt::test]
    async fn r11_the_router_brings_the_answer() {
        let node = Arc::new(crate::testing::context());
        let ping = Element::bare("ping", ns::PING);
        let addresses = (jid("localhost"), jid("a@localhost/r"));
        let (iq, answer) = node.requests.begin(addresses, IqType::Get, ping, ANSWER_TIMEOUT).unwrap();
        let (told, outcome) = oneshot::channel();
        answer.then(&node, move |outcome| {
            let _ = told.send(outcome.is_ok());
            Vec::new()
        });
        for _ in 0..2 {
            assert!(Effects::from(routing::route(&node, iq.result(None), Origin::Elsewhere)).is_empty());
        }
        assert_eq!(outcome.await, Ok(true));
        assert_eq!(node.requests.pending(), 0);
    }

    #[test]
    fn the_table_is_bounded() {
        let mut table = Table::new(2);
        let mut begin = |waiter| table.begin(jid("d"), jid("a@d/r"), waiter);
        assert_eq!((begin("a"), begin("b"), begin("c")), (Some(0), Some(1), None));
        assert_eq!(table.forget(0), Some("a"));
        assert_eq!(table.begin(jid("d"), jid("a@d/r"), "d"), Some(2));
    }
}
