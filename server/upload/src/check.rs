//! Slots for `althing check`, which tests the way of a file as a client would use it.

use std::sync::Arc;
use std::time::Duration;

use minidom::Element;

use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::name;
use althing_storage::ListAccounts;

use super::service::{Granted, Service};

/// How long the files of a test exist.
const LIFETIME: Duration = Duration::from_mins(5);

/// Number of accounts that are read to find one for the test. Anonymous users cannot upload files.
const ACCOUNTS: usize = 50;

/// The names of the temporary accounts of `althing check` begin with this.
pub const CHECK_USER_PREFIX: &str = "althing-check-";

/// A slot for a test, in the name of an account of the domain.
///
/// # Errors
/// The reason why clients get no slot, for the operator.
pub async fn test_slot(node: &Arc<NodeContext>, domain: &str, size: u64) -> Result<Granted, String> {
    let service = Service::new(&node.config(), domain).ok_or(
        "users cannot upload files: upload.enabled is false, or there is no address for them: set upload.url, \
         or listen.web_tls without web.websocket_url",
    )?;
    let users = node.storage.list(ListAccounts::of(domain, None, ACCOUNTS)).await;
    let users: Vec<BareJid> = users.map_err(|error| error.to_string())?;
    // A temporary account is the last choice: it may belong to another check, which deletes it with its files.
    let users = users.into_iter().filter(|user| allows(node, user, Ability::TransferFiles));
    let user = users.min_by_key(|user| user.as_str().starts_with(CHECK_USER_PREFIX));
    let user = user.ok_or("the domain has no account for the test: `althing user add` creates one")?;
    let until = node.now().after(LIFETIME).to_xep0082();
    let request = Element::builder("request", ns::UPLOAD)
        .set(name!("filename"), "althing-check.txt")
        .set(name!("size"), size.to_string())
        .set(name!("content-type"), "text/plain")
        .append(Element::builder("ephemeral", ns::UPLOAD_PURPOSE).set(name!("expire-before"), until))
        .build();
    service.grant(&request, user, node).await.map_err(|error| error.to_string())
}
