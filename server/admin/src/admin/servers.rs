//! The request of `althing servers`.

use crate::operations::server::ListServers;
pub use crate::operations::server::NodeLinks;
pub use crate::operations::server::{Link, LinkStream, ServersReport};
use crate::operations::{Caller, Error, Operations};

/// Asks all nodes and the store. `domain` selects one other server with its subdomains.
pub(super) async fn report(operations: &Operations, domain: Option<String>) -> Result<ServersReport, Error> {
    operations.run(&Caller::operator(), ListServers { domain }).await
}
