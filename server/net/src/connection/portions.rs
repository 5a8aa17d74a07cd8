//! Divides what a client has sent into the portions that its session processes at once, with the pauses that its account owes.

use std::collections::VecDeque;

use minidom::Element;
use tokio::time::Instant;

use althing_engine::core::context::NodeContext;
use althing_engine::session::account_rates::{AccountLimit, AccountRate, Volume};
use althing_engine::session::handle::Work;
use althing_engine::session::workload::{Pace, is_large};

/// Maximum number of costly stanzas in a portion. Other sessions of the thread run in between, also those that receive them.
const MAX_COSTLY_STANZAS: u64 = 16;

/// The next work of a session.
pub(super) struct Portion {
    /// The end of the pause that comes first, if there is one.
    pub(super) pause_until: Option<Instant>,
    pub(super) work: Work,
}

impl Portion {
    /// Takes the first elements. Charges the account for them, and for `bytes` that were read.
    pub(super) fn take(
        node: &NodeContext,
        rate: &AccountRate,
        elements: &mut VecDeque<Element>,
        bytes: usize,
    ) -> Self {
        let now = Instant::now();
        let (costly, for_work) = match rate.begin_work(node.state(), now) {
            Pace::Light => (MAX_COSTLY_STANZAS, None),
            Pace::Heavy { pause_until } if elements.front().is_some_and(is_costly) => (1, pause_until),
            Pace::Heavy { .. } => (0, None),
        };
        let end = end_after(elements, costly, is_costly);
        let stanzas = elements.range(..end).filter(|element| is_stanza(element)).count() as u64;
        let received = Volume { stanzas, bytes: bytes as u64 };
        let grant = rate.charge(received, AccountLimit::of(&node.config().limits), now);
        let elements = match end_after(elements, grant.stanzas, is_stanza) {
            end if end == elements.len() => std::mem::take(elements),
            end => elements.drain(..end).collect(),
        };
        Portion { pause_until: grant.pause_until.max(for_work), work: Work { elements, ..Work::default() } }
    }
}

fn is_stanza(element: &Element) -> bool {
    matches!(element.name(), "message" | "presence" | "iq")
}

/// Whether a stanza is large, or can have many receivers or results. Other messages take turns at the store.
fn is_costly(element: &Element) -> bool {
    is_stanza(element)
        && (element.name() != "message" || element.attr("type") == Some("groupchat") || is_large(element))
}

/// The length of the longest beginning with at most `count` elements of a kind.
fn end_after(elements: &VecDeque<Element>, count: u64, is_counted: fn(&Element) -> bool) -> usize {
    let mut counted = elements.iter().enumerate().filter(|(_, element)| is_counted(element));
    counted.nth(usize::try_from(count).unwrap_or(usize::MAX)).map_or(elements.len(), |(next, _)| next)
}
