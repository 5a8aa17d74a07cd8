//! Earlier names of public items.

use althing_cluster::disk::SpaceLevel;

use crate::space::{DiskSpace, FreeSpace};
use crate::{
    AccountStatus, CheckUploadSpace, Command, DeviceStatus, Engine, GetAccountStatus, GetRosterUpdates,
    StorageError, UploadSpace,
};

/// The earlier name of [`CheckUploadSpace`].
#[deprecated(since = "0.4.0", note = "renamed to `CheckUploadSpace`")]
pub type CheckUploadRoom = CheckUploadSpace;

/// The earlier name of [`UploadSpace`].
#[deprecated(since = "0.4.0", note = "renamed to `UploadSpace`")]
pub type UploadRoom = UploadSpace;

/// The earlier name of [`GetAccountStatus`].
#[deprecated(since = "0.4.0", note = "renamed to `GetAccountStatus`")]
pub type GetStanding = GetAccountStatus;

/// The earlier name of [`AccountStatus`].
#[deprecated(since = "0.4.0", note = "renamed to `AccountStatus`")]
pub type Standing = AccountStatus;

/// The earlier name of [`DeviceStatus`].
#[deprecated(since = "0.4.0", note = "renamed to `DeviceStatus`")]
pub type DeviceStanding = DeviceStatus;

/// The earlier name of [`GetRosterUpdates`].
#[deprecated(since = "0.4.0", note = "renamed to `GetRosterUpdates`")]
pub type GetRosterNews = GetRosterUpdates;

impl Command {
    /// The earlier name of [`Self::needed_space`].
    #[deprecated(since = "0.4.0", note = "renamed to `needed_space`")]
    pub fn room(&self) -> SpaceLevel {
        self.needed_space()
    }
}

impl DiskSpace {
    /// The earlier name of [`Self::check`].
    ///
    /// # Errors
    /// The same.
    #[deprecated(since = "0.4.0", note = "renamed to `check`")]
    pub fn look(&self) -> Result<FreeSpace, StorageError> {
        self.check()
    }
}

impl Engine {
    /// The earlier name of [`Self::free_space`].
    ///
    /// # Errors
    /// The same.
    #[deprecated(since = "0.4.0", note = "renamed to `free_space`")]
    pub async fn room(&self) -> Result<Option<FreeSpace>, StorageError> {
        self.free_space().await
    }
}

impl StorageError {
    /// The earlier name of [`Self::is_transient`].
    #[deprecated(since = "0.4.0", note = "renamed to `is_transient`")]
    pub fn is_passing(&self) -> bool {
        self.is_transient()
    }
}
