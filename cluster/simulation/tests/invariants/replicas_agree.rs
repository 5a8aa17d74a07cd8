//! Once the clients are idle, all serving replicas have the same rows, whichever disks were restored.

use crate::host::Site;

pub(crate) fn check(site: &Site) {
    let replicas =
        site.servers().filter(|server| server.is_serving() && server.cluster.store_log().is_replica());
    let replicas: Vec<_> = replicas.collect();
    for pair in replicas.windows(2) {
        let one = &pair[0];
        let other = &pair[1];
        require!(
            one.store.rows().has_content_of(&other.store.rows()),
            "{} and {} differ",
            one.name,
            other.name
        );
    }
}
