//! Imports the options of pubsub nodes that [`ImportData::Node`] has no field for.

use althing_moving::model::Origin;
use althing_proto::jid::BareJid;
use althing_storage::{AddedNodeOptions, ImportData, ImportNodeOptions, Imported, NodeName};

use super::Loader;

/// The changes that give the nodes among `data` their `options`, which are listed by the node's name.
pub(super) fn changes(
    owner: &BareJid,
    creator: Option<&BareJid>,
    data: &[ImportData],
    options: Vec<(String, AddedNodeOptions)>,
) -> Vec<ImportNodeOptions> {
    let change = |(name, added): (String, AddedNodeOptions)| {
        let access = data.iter().find_map(|data| match data {
            ImportData::Node { node, config, .. } if *node == name => Some(config.access),
            _ => None,
        })?;
        let name = NodeName { owner: owner.clone(), node: name };
        Some(ImportNodeOptions { name, creator: creator.cloned(), access, added })
    };
    options.into_iter().filter_map(change).collect()
}

impl Loader<'_> {
    /// Makes the changes, after their nodes have been queued.
    pub(super) fn import_node_options(
        &mut self,
        origin: &Origin,
        changes: Vec<ImportNodeOptions>,
    ) -> anyhow::Result<()> {
        if changes.is_empty() || self.args.dry_run {
            return Ok(());
        }
        self.flush()?;
        for change in changes {
            if althing_storage::Change::check(&change).is_err() {
                self.report.skip(origin, "options of a pubsub node: larger than this server can store");
            } else if self.store.server.import(change.into())?.contains(&Imported::Conflict) {
                self.report.omit(origin, "options of a pubsub node: this server's existing data is kept");
            }
        }
        Ok(())
    }
}
