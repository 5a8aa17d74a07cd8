//! PURE: compares the data of an account or a room with the marks of earlier imports.

use std::collections::{BTreeMap, HashSet};

use althing_proto::stanza_id::StanzaId;
use althing_storage::{ImportData, ImportMark, ImportPlace};

use crate::report::Effect;

/// The marks of one owner.
pub(super) struct Earlier {
    /// The kind of the source that is being read.
    source: u64,
    /// By the hashes of their places. Those of earlier releases have no value.
    marks: BTreeMap<StanzaId, Option<ImportMark>>,
    /// The places that the source has now.
    seen: HashSet<StanzaId>,
}

impl Earlier {
    pub(super) fn new(source: u64, marks: Vec<(StanzaId, Option<ImportMark>)>) -> Self {
        Earlier { source, marks: marks.into_iter().collect(), seen: HashSet::new() }
    }

    /// Whether any import has brought data for this place.
    pub(super) fn has(&self, place: &ImportPlace) -> bool {
        self.marks.contains_key(&place.hash())
    }

    /// The mark of a place, if it is from this kind of source.
    pub(super) fn own(&self, place: &ImportPlace) -> Option<&ImportMark> {
        self.marks.get(&place.hash())?.as_ref().filter(|mark| mark.source == self.source)
    }

    /// The effect that the data has in the store. Of several pieces for one place, the first counts.
    pub(super) fn compare(&mut self, data: &ImportData) -> Effect {
        let Some(place) = data.place() else { return Effect::New };
        let hash = place.hash();
        if !self.seen.insert(hash) {
            return Effect::Known;
        }
        let Some(mark) = self.marks.get(&hash) else { return Effect::New };
        let is_changed = match mark {
            Some(mark) if mark.source == self.source => mark.digest != data.digest(),
            // Any source can disable an account.
            _ => {
                place == ImportPlace::Standing && data.digest() > mark.as_ref().map_or(0, |mark| mark.digest)
            }
        };
        if is_changed { Effect::Changed } else { Effect::Known }
    }

    /// The places that this source has filled earlier, and that are neither compared nor among the `rest` of its data.
    pub(super) fn gone(&self, rest: &[ImportData]) -> Vec<ImportPlace> {
        if self.marks.is_empty() {
            return Vec::new();
        }
        let rest: HashSet<StanzaId> = rest.iter().filter_map(|data| Some(data.place()?.hash())).collect();
        let unseen = self.marks.iter().filter(|(hash, _)| !self.seen.contains(hash) && !rest.contains(hash));
        let own = unseen
            .filter_map(|(_, mark)| mark.as_ref())
            .filter(|mark| mark.source == self.source && mark.is_stored);
        let mut places: Vec<_> =
            own.map(|mark| mark.place.clone()).filter(ImportPlace::is_removable).collect();
        // A list cannot be removed while it is the default.
        places.sort_by_key(|place| *place != ImportPlace::DefaultList);
        places
    }
}
