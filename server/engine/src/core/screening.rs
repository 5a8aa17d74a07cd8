//! The verdict of the operator's filters (`routing/filters/`) on one stanza, which may not be known yet.

use futures_util::future::{BoxFuture, FutureExt, Shared};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};

/// What happens to a stanza.
#[derive(Debug, Clone)]
pub enum FilterVerdict {
    /// It continues as it is.
    Pass,
    /// This stanza continues in its place.
    Rewrite(Stanza),
    /// Its sender gets this error.
    Refuse(StanzaError),
    /// It is discarded.
    Drop,
}

/// A verdict, or the task that finds it. The task is cancelled when nothing waits for it any more.
#[derive(Debug)]
pub enum Screening {
    /// The verdict was known at once.
    Done(FilterVerdict),
    /// The verdict needs the store or a URL.
    Started(Shared<BoxFuture<'static, FilterVerdict>>),
}

struct AbortOnDrop(JoinHandle<FilterVerdict>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl Screening {
    /// No filter applies.
    pub(crate) const PASS: Screening = Screening::Done(FilterVerdict::Pass);

    /// Runs `verdict` until it has to wait, and the rest in a task. So the stanzas of a sender are screened side by side.
    /// `turn` is dropped when the stanza is the next one, which is when its verdict is first [asked for](Self::pending).
    pub(crate) fn start(mut verdict: BoxFuture<'static, FilterVerdict>, turn: oneshot::Sender<()>) -> Self {
        if let Some(verdict) = (&mut verdict).now_or_never() {
            return Screening::Done(verdict);
        }
        let task = AbortOnDrop(tokio::spawn(verdict));
        let result = async move {
            drop(turn);
            let mut task = task;
            (&mut task.0).await.unwrap_or_else(|_| failed())
        };
        Screening::Started(result.boxed().shared())
    }

    /// A future that ends when the verdict is known. `None` if it is known already.
    pub(crate) fn pending(&self) -> Option<BoxFuture<'static, ()>> {
        match self {
            Screening::Started(task) if task.clone().now_or_never().is_none() => {
                Some(task.clone().map(drop).boxed())
            }
            _ => None,
        }
    }

    /// The verdict. Nothing may be [`pending`](Self::pending).
    pub(crate) fn into_verdict(self) -> FilterVerdict {
        match self {
            Screening::Done(verdict) => verdict,
            Screening::Started(task) => task.peek().cloned().unwrap_or_else(failed),
        }
    }
}

fn failed() -> FilterVerdict {
    FilterVerdict::Refuse(StanzaCondition::InternalServerError.into())
}
