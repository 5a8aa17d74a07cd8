//! The released operations on accounts and their devices.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use althing_engine::auth::devices::ListedDevice;
use althing_proto::jid::FullJid;

use super::convert_page;
use crate::operations::users::list_devices::{self, DeviceConnection, is_device_password};
use crate::operations::users::{
    BoundPerson, ClearedHolds, Identity, LinkState, UserAction, UserBinding, UserHold, get, list, put,
};
use crate::operations::values::{Limit, Page, Password, Time};
use crate::operations::{Call, Error, Operation, Spec};

/// Get a user
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetUser {
    /// The address: `name@domain`.
    pub user: String,
}

impl Operation for GetUser {
    type Output = User;

    const SPEC: Spec = get::GetUser::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<User, Error> {
        Ok(get::GetUser { user: self.user }.run(call).await?.into())
    }
}

/// A user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct User {
    /// The address.
    pub user: String,
    /// Whether the account is disabled, which blocks logins.
    pub disabled: bool,
    /// When the user was created.
    pub created: Time,
    /// The last login. This can lag by a second or two.
    pub last_login: Option<Time>,
    /// When the user last went offline. While `sessions` is not 0, the user is connected again.
    pub last_seen: Option<Time>,
    /// The user's status text on going offline.
    pub last_status: Option<String>,
    /// The number of sessions on all nodes.
    pub sessions: usize,
    /// The number of contacts.
    pub contacts: u32,
    /// The names of the user's shared groups.
    pub groups: Vec<String>,
}

impl From<get::User> for User {
    fn from(user: get::User) -> Self {
        User {
            user: user.user,
            disabled: user.disabled,
            created: user.created,
            last_login: user.last_login,
            last_seen: user.last_seen,
            last_status: user.last_status,
            sessions: user.sessions,
            contacts: user.contacts,
            groups: user.groups,
        }
    }
}

/// Get a user
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetBoundUser {
    /// The address: `name@domain`.
    pub user: String,
}

impl Operation for GetBoundUser {
    type Output = BoundUser;

    const SPEC: Spec = get::GetUser::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<BoundUser, Error> {
        Ok(DescribeUser { user: self.user }.run(call).await?.bound)
    }
}

/// A user.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct BoundUser {
    #[serde(flatten)]
    pub account: User,
    /// The binding for single sign-on.
    pub sign_on: Option<UserBinding>,
    /// The person whose tokens `sources.jwt` accepts for this account.
    pub token_holder: Option<BoundPerson>,
    /// Whether the account was imported, or restored with `althing restore --user`. If its source had no date, `created` is
    /// the time of the import.
    #[serde(default)]
    pub imported: bool,
}

impl BoundUser {
    /// The bindings as labels and texts.
    pub fn binding_facts(&self) -> Vec<(&'static str, String)> {
        let identity = Identity {
            sign_on: self.sign_on.as_ref(),
            token_holder: self.token_holder.as_ref(),
            ..Identity::default()
        };
        identity.facts()
    }
}

/// Get a user
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct DescribeUser {
    /// The address: `name@domain`.
    pub user: String,
}

impl Operation for DescribeUser {
    type Output = DescribedUser;

    const SPEC: Spec = get::GetUser::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<DescribedUser, Error> {
        let mut user = get::GetUser { user: self.user }.run(call).await?;
        Ok(DescribedUser {
            holds: std::mem::take(&mut user.holds),
            link: user.link,
            external_id: user.external_id.take(),
            bound: BoundUser {
                sign_on: user.sign_on.take(),
                token_holder: user.token_holder.take(),
                imported: user.imported,
                account: user.into(),
            },
        })
    }
}

/// A user.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "User")]
#[non_exhaustive]
pub struct DescribedUser {
    #[serde(flatten)]
    pub bound: BoundUser,
    /// The holds that block the account. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<UserHold>,
    /// Omitted if the account cannot use single sign-on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LinkState>,
    /// The person's id at the provider, as SCIM has sent it. Omitted if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_id: Option<String>,
}

impl DescribedUser {
    /// The link, SCIM's id and the bindings, as labels and texts.
    pub fn facts(&self) -> Vec<(&'static str, String)> {
        self.identity().facts()
    }

    /// Whether SCIM has the id with which the account's person has logged in.
    pub fn is_identified(&self) -> bool {
        self.identity().is_identified()
    }

    fn identity(&self) -> Identity<'_> {
        Identity {
            link: self.link,
            external_id: self.external_id.as_deref(),
            sign_on: self.bound.sign_on.as_ref(),
            token_holder: self.bound.token_holder.as_ref(),
        }
    }
}

/// Create or change a user
///
/// Omitted fields keep their values. Repeating a request changes nothing. A user from an external account source has no
/// password here, and must be known to the directory or web service.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PutUser {
    /// The address: `name@domain`.
    pub user: String,
    /// The password. A user who is created without one can log in only with a login token. A different password invalidates the
    /// user's tokens and ends the sessions of the user's devices.
    pub password: Option<Password>,
    /// Whether the account is disabled, which blocks logins. Disabling sets the operator's hold, ends all sessions, and
    /// keeps all data. Enabling clears that hold, and with the scope `users:provision` also the directory's and SCIM's. It is a
    /// conflict if one of these remains; the other changes are made even then.
    pub disabled: Option<bool>,
    /// With `create`, a user who exists stays unchanged, and `created` is false. With `change`, a missing user is an error.
    pub only: Option<UserAction>,
    /// The session that makes the request. A new password does not end it.
    #[serde(skip)]
    pub own_session: Option<FullJid>,
}

impl PutUser {
    fn to_live(&self) -> put::PutUser {
        put::PutUser {
            user: self.user.clone(),
            password: self.password.as_ref().map(|Password(secret)| Password(secret.clone())),
            disabled: self.disabled,
            only: self.only,
            own_session: self.own_session.clone(),
            ..put::PutUser::default()
        }
    }
}

impl Operation for PutUser {
    type Output = UserChange;

    const SPEC: Spec = put::PutUser::SPEC;

    fn permission(&self) -> &'static str {
        self.to_live().permission()
    }

    async fn run(self, call: &Call<'_>) -> Result<UserChange, Error> {
        Ok(PutHeldUser::from(self).run(call).await?.change)
    }
}

/// The result of creating or changing a user.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserChange {
    /// Whether this request created the user.
    pub created: bool,
    /// False if nothing needed to change.
    pub changed: bool,
}

/// [`PutUser`] with the holds in its output.
#[derive(Debug, Deserialize)]
#[serde(from = "PutUser")]
pub struct PutHeldUser {
    pub put: PutUser,
    /// See [`put::PutUser::is_administrator`].
    pub is_administrator: bool,
}

impl From<PutUser> for PutHeldUser {
    fn from(put: PutUser) -> Self {
        PutHeldUser { put, is_administrator: false }
    }
}

impl JsonSchema for PutHeldUser {
    fn schema_name() -> Cow<'static, str> {
        PutUser::schema_name()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        PutUser::json_schema(generator)
    }
}

impl PutHeldUser {
    fn to_live(&self) -> put::PutUser {
        put::PutUser { is_administrator: self.is_administrator, ..self.put.to_live() }
    }
}

impl Operation for PutHeldUser {
    type Output = HeldUserChange;

    const SPEC: Spec = put::PutUser::SPEC;

    fn permission(&self) -> &'static str {
        self.to_live().permission()
    }

    async fn run(self, call: &Call<'_>) -> Result<HeldUserChange, Error> {
        let put::UserChange { created, changed, holds, .. } = self.to_live().run(call).await?;
        Ok(HeldUserChange { change: UserChange { created, changed }, holds })
    }
}

/// The result of creating or changing a user.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UserChange")]
pub struct HeldUserChange {
    #[serde(flatten)]
    pub change: UserChange,
    #[serde(flatten)]
    pub holds: ClearedHolds,
}

/// List the users
///
/// Results are grouped by domain and sorted by name.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListUsers {
    /// Only the users of this domain.
    pub domain: Option<String>,
    /// Only the users whose name, the part before the `@`, begins with this. Case does not matter. Names with characters
    /// that stringprep (RFC 3454) does not know are found only in full.
    pub prefix: Option<String>,
    /// Only the users who are disabled, or only those who are not.
    pub disabled: Option<bool>,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListUsers {
    type Output = Page<ListedUser>;

    const SPEC: Spec = list::ListUsers::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<Page<ListedUser>, Error> {
        let ListUsers { domain, prefix, disabled, after, limit } = self;
        let list = list::ListUsers { domain, prefix, disabled, after, limit, ..list::ListUsers::default() };
        Ok(convert_page(list.run(call).await?))
    }
}

/// A user in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ListedUser {
    /// The address.
    pub user: String,
    /// Whether the account is disabled, which blocks logins.
    pub disabled: bool,
    /// The number of sessions on all nodes.
    pub sessions: usize,
}

impl From<list::ListedUser> for ListedUser {
    fn from(user: list::ListedUser) -> Self {
        ListedUser { user: user.user, disabled: user.disabled, sessions: user.sessions }
    }
}

/// A user in a list.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ListedUser")]
pub struct FoundUser {
    #[serde(flatten)]
    pub account: ListedUser,
    /// The holds that block the account. Omitted if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub holds: Vec<UserHold>,
    /// Omitted if the account cannot use single sign-on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub link: Option<LinkState>,
}

impl From<list::ListedUser> for FoundUser {
    fn from(mut user: list::ListedUser) -> Self {
        FoundUser { holds: std::mem::take(&mut user.holds), link: user.link, account: user.into() }
    }
}

/// List a user's devices
///
/// A device is a client that has exchanged the password for a device token (XEP-0484). Other clients only have sessions.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListDevices {
    /// The address: `name@domain`.
    pub user: String,
}

impl Operation for ListDevices {
    type Output = UserDevices;

    const SPEC: Spec = list_devices::ListDevices::SPEC;

    async fn run(self, call: &Call<'_>) -> Result<UserDevices, Error> {
        let list = list_devices::ListDevices { user: self.user }.run(call).await?;
        Ok(UserDevices {
            items: list.items.into_iter().map(Device::from).collect(),
            unanswered: list.unanswered,
        })
    }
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
}

impl From<list_devices::Device> for Device {
    fn from(device: list_devices::Device) -> Self {
        Device {
            id: device.id,
            name: device.name,
            software: device.software,
            state: device.state,
            sessions: device.sessions,
            first_login: device.first_login,
            last_login: device.last_login,
            expires: device.expires,
        }
    }
}

impl From<ListedDevice> for Device {
    fn from(device: ListedDevice) -> Self {
        list_devices::Device::from(device).into()
    }
}

impl Device {
    /// Whether it logs in with a device password.
    pub fn is_password(&self) -> bool {
        is_device_password(&self.id)
    }
}

/// A device.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Device")]
pub struct MarkedDevice<T> {
    #[serde(flatten)]
    pub device: T,
    /// Whether it logs in with a device password.
    pub device_password: bool,
}

impl<T> MarkedDevice<T> {
    pub fn new(id: &str, device: T) -> Self {
        MarkedDevice { device, device_password: is_device_password(id) }
    }
}
