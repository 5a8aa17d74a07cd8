//! Accounts, their passwords and their devices.

mod add_push;
mod addresses;
mod bindings;
mod check_password;
mod create_reset_link;
mod create_token;
mod delete;
mod erase;
mod export;
pub mod get;
mod get_delivery;
mod get_usage;
mod holds;
pub mod list;
pub mod list_devices;
mod ownership;
mod purge_messages;
pub mod put;
mod release_name;
mod remove_message;
mod remove_push;
mod revoke_devices;
mod test_push;

use althing_proto::jid::BareJid;

use super::{Entry, Error};

pub use add_push::{AddPush, AddedPush};
pub(crate) use addresses::ListAddresses;
pub(crate) use bindings::Identity;
pub(super) use bindings::need_bindings;
pub use bindings::{BoundPerson, UserBinding};
pub use check_password::{CheckPassword, CheckedPassword};
pub use create_reset_link::{CreateResetLink, ResetLink};
pub use create_token::{CreateLoginToken, LoginToken, TokenAccess};
pub use delete::{DeleteUser, UserDeletion};
pub use erase::PreviewErasure;
pub use erase::{EraseUser, UserErasure};
pub use export::{ExportUser, UserExport};
pub use get_delivery::{GetDelivery, PushRegistration, UserDelivery, WaitingMessage};
pub use get_usage::{GetUsage, StoredData, UserUsage};
pub use holds::{ClearedHolds, LinkState, UserHold};
pub use list::display_names;
pub use list_devices::DeviceConnection;
pub use ownership::{GetOwnership, OwnedItem, Ownership, TransferOwnership};
pub use purge_messages::{PurgePendingMessages, PurgedMessages};
pub use put::UserAction;
pub(super) use put::permit;
pub use release_name::{NameRelease, ReleaseName};
pub use remove_message::RemoveUserMessage;
pub use remove_push::{RemovePush, RemovedPush};
pub use revoke_devices::{RevokeDevices, RevokedDevices};
pub use test_push::{PushTest, PushTestOutcome, PushTestResult, TestPush};

pub use crate::compat::users::{
    BoundUser, DescribeUser, DescribedUser, Device, FoundUser, GetBoundUser, GetUser, HeldUserChange,
    ListDevices, ListUsers, ListedUser, MarkedDevice, PutHeldUser, PutUser, User, UserChange, UserDevices,
};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<put::PutUser>(),
    Entry::of::<list::ListUsers>(),
    Entry::of::<get::GetUser>(),
    Entry::of::<DeleteUser>(),
    Entry::of::<ReleaseName>(),
    Entry::of::<EraseUser>(),
    Entry::of::<PreviewErasure>(),
    Entry::of::<ExportUser>(),
    Entry::of::<GetOwnership>(),
    Entry::of::<TransferOwnership>(),
    Entry::of::<CreateLoginToken>(),
    Entry::of::<CreateResetLink>(),
    Entry::of::<CheckPassword>(),
    Entry::of::<list_devices::ListDevices>(),
    Entry::of::<RevokeDevices>(),
    Entry::of::<GetDelivery>(),
    Entry::of::<AddPush>(),
    Entry::of::<RemovePush>(),
    Entry::of::<TestPush>(),
    Entry::of::<GetUsage>(),
    Entry::of::<PurgePendingMessages>(),
    Entry::of::<RemoveUserMessage>(),
];

fn no_account(user: &BareJid) -> Error {
    Error::not_found(format!("{user} has no account"))
}
