//! The identity of a node, stored in its data directory: a random id and a secret.

use std::fs;
use std::path::Path;

use anyhow::{Context, bail};

use althing_base::config::{Backend, Config};
use althing_base::runtime::random::random_bytes;
use althing_cluster::members::identity::replace;
use althing_cluster::members::{ClusterIdentity, IdentityFile};

const FILE: &str = "identity";
const BYTES: usize = 8 + 32;

/// The directory below `node.data_dir` that only a member of a cluster has. It contains the Raft logs and the id of the cluster.
pub const CLUSTER_DIRECTORY: &str = "cluster";

/// Refuses to start a single server with the data directory of a cluster member. The other nodes would not get its changes, and
/// this node would keep them when it returns to the cluster.
///
/// # Errors
/// The directory belongs to a cluster, or its cluster id cannot be read.
pub fn ensure_alone(data_dir: &Path) -> anyhow::Result<()> {
    let cluster = IdentityFile::open(&data_dir.join(CLUSTER_DIRECTORY))?.cluster();
    if let Some(cluster) = cluster {
        bail!(
            "{} belongs to a node of cluster {cluster}, but cluster.enabled is false: set cluster.enabled = true, or give \
             this server another node.data_dir",
            data_dir.display()
        );
    }
    Ok(())
}

/// The identity of a node. It is created with the data directory and lost with it.
pub struct Identity {
    /// A random 63-bit number, never the ordinal of a StatefulSet: a node whose disk was wiped is a new node, and must not vote
    /// as the old one.
    pub node_id: u64,
    /// The secret for the invented salts of unknown users. It never leaves the node.
    pub decoy_secret: [u8; 32],
}

impl Identity {
    /// Reads the identity, or creates one at the first start. If the store is in memory, the node gets a new identity at each
    /// start.
    ///
    /// # Errors
    /// The file cannot be read or written, or does not contain an identity.
    pub fn load_or_create(config: &Config) -> anyhow::Result<Self> {
        if config.storage.backend == Backend::Memory {
            return Ok(Identity::from_bytes(&random_bytes::<BYTES>()?));
        }
        let path = config.node.data_dir.join(FILE);
        match fs::read(&path) {
            Ok(bytes) => match <[u8; BYTES]>::try_from(bytes) {
                Ok(bytes) => Ok(Identity::from_bytes(&bytes)),
                Err(bytes) => bail!(
                    "{}: {} bytes, but an identity has {BYTES}: restore the file, or move it away to \
                     generate a new one",
                    path.display(),
                    bytes.len()
                ),
            },
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let bytes = random_bytes::<BYTES>()?;
                replace(&path, &bytes).with_context(|| format!("{}: cannot be written", path.display()))?;
                Ok(Identity::from_bytes(&bytes))
            }
            Err(error) => Err(error).with_context(|| format!("{}: cannot be read", path.display())),
        }
    }

    /// Gives the node a new id. The secret stays.
    ///
    /// # Errors
    /// The file cannot be read or written.
    pub fn renew(config: &Config) -> anyhow::Result<()> {
        let mut bytes = random_bytes::<BYTES>()?;
        let path = config.node.data_dir.join(FILE);
        bytes[8..].copy_from_slice(&Identity::load_or_create(config)?.decoy_secret);
        replace(&path, &bytes).with_context(|| format!("{}: cannot be written", path.display()))
    }

    fn from_bytes(bytes: &[u8; BYTES]) -> Self {
        let mut id = [0; 8];
        let mut decoy_secret = [0; 32];
        id.copy_from_slice(&bytes[..8]);
        decoy_secret.copy_from_slice(&bytes[8..]);
        Identity { node_id: u64::from_be_bytes(id), decoy_secret }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(dir: &Path) -> Config {
        let mut config = Config::default();
        config.node.data_dir = dir.to_owned();
        config
    }

    #[test]
    fn an_identity_is_made_once_and_kept() {
        let dir = tempfile::tempdir().unwrap();
        let first = Identity::load_or_create(&config(dir.path())).unwrap();
        let second = Identity::load_or_create(&config(dir.path())).unwrap();
        assert_eq!((first.node_id, first.decoy_secret), (second.node_id, second.decoy_secret));
    }

    #[test]
    fn a_damaged_identity_is_refused_with_its_path() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join(FILE), b"short").unwrap();
        let error = Identity::load_or_create(&config(dir.path())).err().unwrap().to_string();
        assert!(error.contains("identity: 5 bytes"), "{error}");
    }
}
