//! Hides the events of a deleted domain from the next owner of its name.

use std::borrow::Cow;

use althing_engine::core::context::NodeContext;
use althing_storage::{GetEventCutoffs, StorageError};

use super::Filter;

/// For each domain of a filter, the number of the last event that belongs to a previous owner.
pub(super) struct Cutoffs(Vec<u64>);

impl Cutoffs {
    pub(super) async fn read(node: &NodeContext, filter: &Filter) -> Result<Self, StorageError> {
        if filter.domains.is_empty() {
            return Ok(Cutoffs(Vec::new()));
        }
        let mut addresses = Vec::new();
        for domain in &filter.domains {
            addresses.extend([domain.clone(), node.config().rooms_service(domain).unwrap_or_default()]);
        }
        let numbers = node.storage.ask(GetEventCutoffs { addresses }).await?;
        Ok(Cutoffs(numbers.chunks(2).map(|pair| pair.iter().copied().fold(0, u64::max)).collect()))
    }

    /// The filter for the event with this number; `None` if the reader had none of its domains then.
    pub(super) fn narrow<'a>(&self, filter: &'a Filter, number: u64) -> Option<Cow<'a, Filter>> {
        if self.0.iter().all(|cutoff| *cutoff < number) {
            return Some(Cow::Borrowed(filter));
        }
        let owned = filter.domains.iter().zip(&self.0).filter(|(_, cutoff)| **cutoff < number);
        let domains: Vec<String> = owned.map(|(domain, _)| domain.clone()).collect();
        (!domains.is_empty()).then(|| Cow::Owned(Filter { domains, ..filter.clone() }))
    }
}
