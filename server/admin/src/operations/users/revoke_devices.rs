//! Revokes devices of an account.

use althing_engine::auth::devices::{self, Revoked};
use althing_proto::sasl::DeviceId;

use crate::operations::prelude::*;

/// Revoke one or all of a user's devices
///
/// Their tokens become invalid, and their sessions and push registrations end. Without `device`, all of the user's push
/// registrations are removed. A device that has stored the password can log in again.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RevokeDevices {
    /// The address: `name@domain`.
    pub user: String,
    /// Only the device with this id.
    pub device: Option<String>,
}

/// The result of a revocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RevokedDevices {
    /// The number of devices that had a valid token.
    pub devices: u32,
    /// The number of sessions that have ended.
    pub sessions: usize,
    /// The number of sessions whose node did not respond. Retry the request unless it is 0.
    pub unanswered: usize,
}

impl Operation for RevokeDevices {
    type Output = RevokedDevices;

    const SPEC: Spec = Spec::delete("revoke_devices", "/v1/users/{user}/devices", Scope::UsersWrite)
        .example(r#"{"user": "ann@example.org", "device": "0123456789abcdef"}"#);

    async fn run(self, call: &Call<'_>) -> Result<RevokedDevices, Error> {
        let user = call.account_to_change(&self.user).await?;
        let malformed = || Error::invalid("a device id must have 16 hexadecimal digits");
        let device = self.device.map(|id| DeviceId::parse(&id).ok_or_else(malformed)).transpose()?;
        call.name_change(
            device.map_or_else(|| "all devices".to_owned(), |device| format!("device={device}")),
        );
        let Revoked { devices, sessions, unanswered } = devices::revoke(call.node, &user, device).await?;
        tracing::info!(jid = %user, sessions, "devices revoked by {}", call.caller.role);
        Ok(RevokedDevices { devices, sessions, unanswered })
    }
}
