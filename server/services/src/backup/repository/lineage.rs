//! PURE: what the listing of a chain says about it.
//!
//! Entries form a tree, because a writer may fail, or be replaced, before the store has made its entries the head. Such a side branch has
//! at most one point, which is as true as any other. A longer one means that two stores have extended the chain.
//!
//! The listing reports such a fork, and a writer that finds it takes a new server number. So does a writer that finds a chain
//! with its number that is not older than the last one that its store has begun, and is not that chain.

use std::collections::HashMap;

use super::names::{Entry, Hash, Kind};
use crate::backup::destination::Entry as Object;

/// An entry in a listing.
#[derive(Debug)]
struct Listed {
    entry: Entry,
    /// The size of its object.
    size: u64,
    parent: Option<usize>,
    /// Whether it and all its ancestors are there, with their sizes.
    is_whole: bool,
}

/// The entries of a chain.
#[derive(Debug, Default)]
pub(super) struct Lineage {
    /// Sorted, so a parent precedes its children.
    listed: Vec<Listed>,
    /// The names of the objects that are no entries.
    pub(super) strangers: Vec<String>,
}

/// The reason why an entry cannot be restored. The text names objects relative to the folder of the chain.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Gap {
    #[error("{0} is missing")]
    Missing(Entry),
    #[error("{:08}-*-{}-* is missing, or {} belongs to another chain", .0.number.saturating_sub(1), .0.previous, .0)]
    Before(Entry),
    #[error("{0} has {1} bytes instead of {size}", size = .0.size)]
    Resized(Entry, u64),
}

impl Lineage {
    pub(super) fn new(objects: Vec<Object>) -> Self {
        let mut lineage = Lineage::default();
        for Object { name, size } in objects {
            match Entry::parse(&name) {
                Some(entry) => lineage.listed.push(Listed { entry, size, parent: None, is_whole: false }),
                None => lineage.strangers.push(name),
            }
        }
        lineage.listed.sort_unstable_by_key(|listed| listed.entry);
        let mut places: HashMap<(u64, Hash), usize> = HashMap::new();
        for place in 0..lineage.listed.len() {
            let Listed { entry, size, .. } = lineage.listed[place];
            let parent = entry.number.checked_sub(1).and_then(|number| places.get(&(number, entry.previous)));
            let parent = parent.copied();
            let is_rooted = parent.map_or(is_start(&entry), |parent| lineage.listed[parent].is_whole);
            lineage.listed[place] = Listed { entry, size, parent, is_whole: is_rooted && size == entry.size };
            places.insert((entry.number, entry.hash), place);
        }
        lineage
    }

    /// All entries, including those of side branches and those behind a gap.
    pub(super) fn entries(&self) -> impl DoubleEndedIterator<Item = Entry> {
        self.listed.iter().map(|listed| listed.entry)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.listed.is_empty() && self.strangers.is_empty()
    }

    /// The points, each with whether it is whole.
    pub(super) fn points(&self) -> impl Iterator<Item = (Entry, bool)> {
        let points = self.listed.iter().filter(|listed| listed.entry.kind == Kind::Point);
        points.map(|listed| (listed.entry, listed.is_whole))
    }

    /// The points that can be restored.
    pub(super) fn whole_points(&self) -> impl Iterator<Item = Entry> {
        self.points().filter_map(|(point, is_whole)| is_whole.then_some(point))
    }

    /// The places of `entry` and its ancestors, as far as they are there.
    fn ancestors(&self, entry: &Entry) -> impl Iterator<Item = usize> + use<'_> {
        let place = self.listed.binary_search_by_key(entry, |listed| listed.entry).ok();
        std::iter::successors(place, |place| self.listed[*place].parent)
    }

    /// The entries from the start to `entry`, or the earliest gap that can be reached from it.
    pub(super) fn path_to(&self, entry: &Entry) -> Result<Vec<Entry>, Gap> {
        let mut path: Vec<&Listed> = self.ancestors(entry).map(|place| &self.listed[place]).collect();
        path.reverse();
        let first = path.first().ok_or(Gap::Missing(*entry))?;
        if !is_start(&first.entry) {
            return Err(Gap::Before(first.entry));
        }
        match path.iter().find(|listed| listed.size != listed.entry.size) {
            Some(listed) => Err(Gap::Resized(listed.entry, listed.size)),
            None => Ok(path.into_iter().map(|listed| listed.entry).collect()),
        }
    }

    /// The reason why the newest point cannot be restored, if there is one.
    pub(super) fn gap(&self) -> Option<Gap> {
        let (newest, _) = self.points().max_by_key(|(point, _)| point.time)?;
        self.path_to(&newest).err()
    }

    /// A point that proves that another store than the one whose head is `head` has extended the chain.
    pub(super) fn fork_of(&self, head: &Entry) -> Option<Entry> {
        let mut is_own = vec![false; self.listed.len()];
        for place in self.ancestors(head) {
            is_own[place] = true;
        }
        let mut side_points = vec![0_u32; self.listed.len()];
        for (place, listed) in self.listed.iter().enumerate() {
            if listed.is_whole && !is_own[place] {
                let earlier = listed.parent.map_or(0, |parent| side_points[parent]);
                side_points[place] = earlier + u32::from(listed.entry.kind == Kind::Point);
                if side_points[place] > 1 {
                    return Some(listed.entry);
                }
            }
        }
        None
    }

    /// The fork that competes with the newest whole point.
    pub(super) fn fork(&self) -> Option<Entry> {
        self.fork_of(&self.whole_points().max_by_key(|point| point.time)?)
    }
}

fn is_start(entry: &Entry) -> bool {
    entry.number == 0 && entry.kind == Kind::Start
}
