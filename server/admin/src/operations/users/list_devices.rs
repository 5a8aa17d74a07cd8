//! Lists the devices of an account.

use althing_engine::auth::devices::{self, DeviceState, ListedDevice};
use althing_proto::sasl::DeviceId;
use althing_proto::time::Timestamp;

use super::no_account;
use crate::operations::prelude::*;

/// List a user's devices
///
/// A device is a client with a device token (XEP-0484) or a device password. Other clients only have sessions.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListDevices {
    /// The address: `name@domain`.
    pub user: String,
}

/// All devices of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserDevices {
    /// The devices, most recent login first.
    pub items: Vec<Device>,
    /// The number of sessions whose node did not respond. Their devices may be shown as offline.
    pub unanswered: usize,
}

/// A device.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Device {
    /// The id by which it is revoked.
    pub id: String,
    /// The device name reported by the client.
    pub name: Option<String>,
    /// The software name reported by the client.
    pub software: Option<String>,
    /// Whether it is connected.
    pub state: DeviceConnection,
    /// The full addresses of its sessions.
    pub sessions: Vec<String>,
    /// When it got its first token.
    pub first_login: Option<Time>,
    /// Its last login, accurate to an hour.
    pub last_login: Option<Time>,
    /// When its token expires. Null if it has no valid one.
    pub expires: Option<Time>,
    /// Whether it logs in with a device password.
    pub device_password: bool,
}

/// Whether a device is connected.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum DeviceConnection {
    /// It has a session with a connection.
    Connected,
    /// It has a session awaiting resumption.
    Detached,
    /// It has no session.
    Offline,
}

impl From<ListedDevice> for Device {
    fn from(device: ListedDevice) -> Self {
        let time = |text: Option<String>| Timestamp::from_xep0082(&text?).map(Time);
        Device {
            device_password: is_device_password(&device.id),
            id: device.id,
            name: device.device,
            software: device.software,
            state: match device.state {
                DeviceState::Connected => DeviceConnection::Connected,
                DeviceState::Detached => DeviceConnection::Detached,
                DeviceState::Offline => DeviceConnection::Offline,
            },
            sessions: device.sessions,
            first_login: time(device.first_login),
            last_login: time(device.last_login),
            expires: time(device.expires),
        }
    }
}

impl Operation for ListDevices {
    type Output = UserDevices;

    const SPEC: Spec = Spec::get("list_devices", "/v1/users/{user}/devices", Scope::UsersRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<UserDevices, Error> {
        let user = call.account(&self.user)?;
        call.provide(&user).await?;
        let list = devices::list(call.node, &user).await?.ok_or_else(|| no_account(&user))?;
        let items = list.devices.into_iter().map(Device::from).collect();
        Ok(UserDevices { items, unanswered: list.unanswered })
    }
}

/// Whether the device with this id logs in with a device password.
pub fn is_device_password(id: &str) -> bool {
    DeviceId::parse(id).is_some_and(DeviceId::is_password)
}
