//! The profile and the avatar of a user: a part of the vCard (XEP-0054), and their copies in personal eventing (XEP-0163).

mod get;
mod get_avatar;
mod put;
mod put_avatar;
mod remove_avatar;
mod vcard;

use althing_modules::pubsub::profile::PublishError;
use althing_proto::stanza::StanzaCondition;

use super::{Entry, Error};

pub use get::{GetProfile, Profile};
pub use get_avatar::{Avatar, GetAvatar};
pub use put::PutProfile;
pub use put_avatar::PutAvatar;
pub use remove_avatar::RemoveAvatar;
pub(crate) use vcard::{GetVcardField, PutVcardField};

pub(super) const TABLE: &[Entry] = &[
    Entry::of::<GetProfile>(),
    Entry::of::<PutProfile>(),
    Entry::of::<GetAvatar>(),
    Entry::of::<PutAvatar>(),
    Entry::of::<RemoveAvatar>(),
];

impl From<PublishError> for Error {
    fn from(error: PublishError) -> Self {
        match error {
            PublishError::Storage(error) => error.into(),
            PublishError::Refused(ref refusal)
                if refusal.condition == StanzaCondition::ResourceConstraint =>
            {
                Error::unavailable(error)
            }
            PublishError::Refused(_) => Error::conflict(error),
        }
    }
}
