//! Continuous backups: a repository of immutable objects in a folder or a bucket. `docs/contributors/backup-format.md` has the format.
//!
//! A *chain* is a list of *entries*, each of which names the hash of its predecessor. It has a *base* with all rows, and a *piece* with
//! the changes of each minute. A piece ends with a *point*: an entry up to which the chain can be restored. Uploaded files are stored
//! beside the chains, which share them.
//!
//! | file         | content                                                              |
//! |--------------|----------------------------------------------------------------------|
//! | `names`      | PURE: the names of chains, entries and files                         |
//! | `packing`    | PURE: compression and encryption                                     |
//! | `lineage`    | PURE: which entries of a chain can be restored                       |
//! | `objects`    | reads and writes objects in a folder or a bucket                     |
//! | `chain`      | reads and appends entries                                            |
//! | `history`    | whether the chains of one server continue those of another           |
//! | `state`      | the progress that the writer keeps in the store                      |
//! | `shipper`    | the writer, with a file for each of its tasks                        |
//! | `catalog`    | the restorable periods, and the choice of a point                    |
//! | `later`      | the later changes of access, which the restore of a point keeps      |
//! | `overlay`    | sorts the changes of all pieces                                      |
//! | `restorable` | merges them with the base into the format of a single-file backup    |
//!
//! All functions block.

mod catalog;
mod chain;
mod history;
mod later;
mod lineage;
mod names;
mod objects;
mod overlay;
mod packing;
mod restorable;
pub(super) mod shipper;
mod state;
#[cfg(test)]
mod tests;

pub use catalog::{Period, Point, find_point, periods};
pub use later::LaterState;
pub(super) use objects::{Objects, Repository};
pub use restorable::{MissingFile, MissingFiles, Restorable};
pub use state::State;
pub(super) use state::{ForeignChains, Relation};
