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
mod get;
mod get_delivery;
mod get_usage;
mod holds;
mod list;
mod list_devices;
mod ownership;
mod purge_messages;
mod put;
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
pub use bindings::{BoundPerson, UserBinding};
pub use check_password::{CheckPassword, CheckedPassword};
pub use create_reset_link::{CreateResetLink, ResetLink};
pub use create_token::{CreateLoginToken, LoginToken, TokenAccess};
pub use delete::{DeleteUser, UserDeletion};
pub use erase::PreviewErasure;
pub use erase::{EraseUser, UserErasure};
pub use export::{ExportUser, UserExport};
pub use get::{GetUser, User};
pub use get_delivery::{GetDelivery, PushRegistration, UserDelivery, WaitingMessage};
pub use get_usage::{GetUsage, StoredData, UserUsage};
pub use holds::{ClearedHolds, LinkState, UserHold};
pub use list::{ListUsers, ListedUser, display_names};
pub use list_devices::{Device, DeviceConnection, ListDevices, UserDevices, is_device_password};
pub use ownership::{GetOwnership, OwnedItem, Ownership, TransferOwnership};
pub use purge_messages::{PurgePendingMessages, PurgedMessages};
pub(super) use put::permit;
pub use put::{PutUser, UserAction, UserChange};
pub use release_name::{NameRelease, ReleaseName};
pub use remove_message::RemoveUserMessage;
pub use remove_push::{RemovePush, RemovedPush};
pub use revoke_devices::{RevokeDevices, RevokedDevices};
pub use test_push::{PushTest, PushTestOutcome, PushTestResult, TestPush};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<PutUser>(),
    Entry::of::<ListUsers>(),
    Entry::of::<GetUser>(),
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
    Entry::of::<ListDevices>(),
    Entry::of::<RevokeDevices>(),
    Entry::of::<GetDelivery>(),
    Entry::of::<AddPush>(),
    Entry::of::<RemovePush>(),
    Entry::of::<TestPush>(),
    Entry::of::<GetUsage>(),
    Entry::of::<PurgePendingMessages>(),
    Entry::of::<RemoveUserMessage>(),
];

/// The end of the error for a missing account. The command line recognizes it, also from nodes of other releases, so it must not change.
pub(crate) const NO_ACCOUNT: &str = "has no account";

fn no_account(user: &BareJid) -> Error {
    Error::not_found(format!("{user} {NO_ACCOUNT}"))
}
