//! Registers a device for push notifications.

use std::collections::BTreeMap;

use althing_modules::push::{self, Device, RegisterError};
use althing_proto::jid::BareJid;
use althing_proto::stanza::StanzaCondition;
use althing_storage::GetAccountStatus;

use super::no_account;
use crate::operations::prelude::*;

/// Register a device for push notifications
///
/// Registering the same device again replaces its registration. The registration ends when this key is revoked, or when the
/// user's password is changed.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct AddPush {
    /// The address: `name@domain`.
    pub user: String,
    /// The name of a plug-in's push service, such as `fcm` or `apns`, or `webpush`.
    pub service: String,
    /// The device's token at that service. For `webpush`, the subscription's endpoint.
    pub device_id: String,
    /// Options for the service. `webpush` needs the subscription's `p256dh` and `auth`.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
    /// The resource that the app binds. With it, the device is not notified while it is connected.
    pub resource: Option<String>,
}

/// A new registration for push notifications.
#[derive(Debug, Serialize, JsonSchema)]
pub struct AddedPush {
    /// The id by which it is removed.
    pub id: String,
}

impl Operation for AddPush {
    type Output = AddedPush;

    // Notifications show messages, so this is as powerful as logging in.
    const SPEC: Spec = Spec::post("add_push", "/v1/users/{user}/push", Scope::UsersLogin)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org", "service": "fcm", "device_id": "the-registration-token"}"#);

    async fn run(self, call: &Call<'_>) -> Result<AddedPush, Error> {
        let AddPush { user, service, device_id, options, resource } = self;
        let user = call.account_to_change(&user).await?;
        let session = resource.map(|resource| user.with_resource_str(&resource)).transpose();
        let session = session.map_err(|error| Error::invalid(format!("the resource is invalid: {error}")))?;
        call.provide(&user).await?;
        need_push(call, &user).await?;
        let resource = session.map(|session| session.resource().as_str().to_owned());
        let device = Device { service, token: device_id, options };
        let id = match push::register_device(call.node, &user, &device, resource, call.caller.key()).await {
            Ok(id) => id,
            Err(RegisterError::Storage(error)) => return Err(error.into()),
            Err(RegisterError::Refused(error)) => {
                let text = error.text.as_deref().unwrap_or_default();
                return Err(match error.condition {
                    StanzaCondition::ResourceConstraint => Error::unavailable(text),
                    StanzaCondition::BadRequest => Error::invalid(text),
                    _ => Error::conflict(text),
                });
            }
        };
        tracing::info!(jid = %user, "push registration added by {}", call.caller.role);
        Ok(AddedPush { id: format!("{:016x}", id.0) })
    }
}

/// Fails unless `user` can be notified.
pub(super) async fn need_push(call: &Call<'_>, user: &BareJid) -> Result<(), Error> {
    if !call.node.config().push.enabled {
        return Err(Error::conflict("push notifications are turned off: set push.enabled = true"));
    }
    let status = call.node.storage.ask(GetAccountStatus { user: user.clone() }).await?;
    match status.ok_or_else(|| no_account(user))?.disabled {
        Some(_) => Err(Error::conflict(format!("{user} is disabled"))),
        None => Ok(()),
    }
}
