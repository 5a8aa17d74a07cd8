//! What operators and applications do with registrations: add a device, and test the services of an account.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::timeout;

use althing_base::rules::push::{Notice, Urgency};
use althing_engine::core::context::NodeContext;
use althing_proto::jid::BareJid;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_storage::{PushOrigin, PushServiceId, StorageError};

use super::content::Content;
use super::direct::{self, Delivery, Device};
use super::enabling::register;
use super::registrations::{PushState, Registered, Registrations};
use super::{MAX_OPTIONS, Registration, xmpp};

/// Shorter than the time limit of an operation.
const TEST_TIMEOUT: Duration = Duration::from_secs(25);

/// Why a device is not registered.
#[derive(Debug)]
pub enum RegisterError {
    /// The error that a client would get.
    Refused(StanzaError),
    /// The store has failed, or the account has too many registrations.
    Storage(StorageError),
}

/// Registers a device on behalf of its user. It ends with the API key `key`, and is not notified while `resource` is connected.
///
/// # Errors
/// See [`RegisterError`].
pub async fn register_device(
    node: &Arc<NodeContext>,
    account: &BareJid,
    device: &Device,
    resource: Option<String>,
    key: Option<u64>,
) -> Result<PushServiceId, RegisterError> {
    let refuse =
        |text: &str| RegisterError::Refused(StanzaError::new(StanzaCondition::BadRequest, text.to_owned()));
    device.check(node, account).map_err(RegisterError::Refused)?;
    let (to, options) = device.to_registration(account);
    if options.len() > MAX_OPTIONS {
        return Err(refuse("the device id and the options are too long"));
    }
    if Device::of(account, &to, &options).as_ref() != Some(device) {
        return Err(refuse("an option is empty, has a reserved name, or contains control characters"));
    }
    let registration = Registration { resource, options, origin: PushOrigin { device: None, key } };
    register(node, account, &to, registration, None).await.map_err(RegisterError::Storage)
}

/// Sends an alert to each service of an account, also to connected devices. The results change no registration.
///
/// # Errors
/// The store has failed.
pub async fn send_test(
    node: &Arc<NodeContext>,
    account: &BareJid,
) -> Result<Vec<(PushState, Delivery)>, StorageError> {
    let Registrations { services, pending, .. } = Registrations::read(node, account).await?;
    let tests: Vec<_> =
        services.iter().map(|it| timeout(TEST_TIMEOUT, Box::pin(test(node, account, it, pending)))).collect();
    let late = |_| Delivery::timed_out(TEST_TIMEOUT);
    let deliveries = join_all(tests).await.into_iter().map(|delivery| delivery.unwrap_or_else(late));
    Ok(services.into_iter().map(PushState::of).zip(deliveries).collect())
}

async fn test(node: &Arc<NodeContext>, account: &BareJid, registered: &Registered, pending: u32) -> Delivery {
    if let Some(device) = &registered.device {
        return direct::deliver(node, account, device, &Content { pending, ..Content::of_test() }).await;
    }
    let summary = xmpp::summary(&node.config().push, pending, &Notice::generic(Urgency::Alert), false);
    xmpp::deliver(node, account, registered, &summary).await
}
