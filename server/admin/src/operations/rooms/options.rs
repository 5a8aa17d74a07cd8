//! PURE: the options of a room as applications read and write them.

use althing_modules::rooms::operator::{Options, PASSWORD_OPTION, RoomOption};
use althing_proto::muc::Role;

use crate::operations::prelude::*;
use crate::operations::values::Password;

/// Who can send private messages to other occupants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the schema stays a plain list of words")]
pub enum PrivateMessageSenders {
    Anyone,
    Participants,
    Moderators,
    Nobody,
}

/// The options of a room.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RoomOptions {
    /// The name that clients show.
    pub name: String,
    /// The description.
    pub description: String,
    /// The language, such as `en`.
    pub language: String,
    /// Whether the room stays when nobody is in it.
    pub persistent: bool,
    /// Whether the room is in the list of public rooms.
    pub public: bool,
    /// Whether only members can join.
    pub members_only: bool,
    /// Whether non-members need permission to post.
    pub moderated: bool,
    /// Whether only moderators can post.
    #[serde(default)]
    pub read_only: bool,
    /// Whether the room archives its messages.
    pub archived: bool,
    /// Whether members can invite others to become members.
    pub members_can_invite: bool,
    /// Whether participants can change the subject, and not only moderators.
    pub participants_can_change_subject: bool,
    /// Whether all occupants see the real addresses of the others, and not only moderators.
    pub shows_addresses: bool,
    /// Who can send private messages.
    pub private_messages: PrivateMessageSenders,
    /// Whether a password is needed to join.
    pub has_password: bool,
    /// The maximum number of occupants; 0 if only the limit of the server applies.
    pub max_occupants: usize,
    /// The maximum number of history messages sent on join. Null if only the server's limit applies.
    pub max_history: Option<usize>,
}

impl From<Options> for RoomOptions {
    fn from(options: Options) -> Self {
        RoomOptions {
            name: options.name,
            description: options.description,
            language: options.language,
            persistent: options.is_persistent,
            public: options.is_public,
            members_only: options.is_members_only,
            moderated: options.is_moderated,
            read_only: options.is_read_only,
            archived: options.is_archived,
            members_can_invite: options.members_invite,
            participants_can_change_subject: options.participants_change_subject,
            shows_addresses: options.is_non_anonymous,
            private_messages: match options.private_messages_from {
                Some(Role::None | Role::Visitor) => PrivateMessageSenders::Anyone,
                Some(Role::Participant) => PrivateMessageSenders::Participants,
                Some(Role::Moderator) => PrivateMessageSenders::Moderators,
                None => PrivateMessageSenders::Nobody,
            },
            has_password: options.password.is_some(),
            max_occupants: options.max_occupants.unwrap_or_default(),
            max_history: options.max_history,
        }
    }
}

/// Options to set. Omitted options keep their values.
#[derive(Debug, Default, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoomOptionChanges {
    /// The name that clients show. Up to 1,024 bytes.
    pub name: Option<String>,
    /// The description. Up to 1,024 bytes.
    pub description: Option<String>,
    /// The language, such as `en`.
    pub language: Option<String>,
    /// Whether the room stays when nobody is in it. For a new room, the default is true.
    pub persistent: Option<bool>,
    /// Whether the room is in the list of public rooms. For a new private room, the default is false.
    pub public: Option<bool>,
    /// Whether only members can join. For a new private room, the default is true.
    pub members_only: Option<bool>,
    /// Whether non-members need permission to post. For a new room, the default is `rooms.default_moderated`.
    pub moderated: Option<bool>,
    /// Whether only moderators, such as owners and admins, can post.
    pub read_only: Option<bool>,
    /// Whether the room archives its messages. For a new room, the default is `rooms.default_archived`.
    pub archived: Option<bool>,
    /// Whether members can invite others to become members. For a new room, the default is `rooms.default_members_invite`.
    pub members_can_invite: Option<bool>,
    /// Whether participants can change the subject, and not only moderators. For a new room, the default is `rooms.default_change_subject`.
    pub participants_can_change_subject: Option<bool>,
    /// Whether all occupants see the real addresses of the others, and not only moderators. For a new private room, the default is true.
    pub shows_addresses: Option<bool>,
    /// Who can send private messages. For a new room, the default is `anyone`.
    pub private_messages: Option<PrivateMessageSenders>,
    /// The room password. An empty string removes it.
    pub password: Option<Password>,
    /// The maximum number of occupants; 0 if only the limit of the server applies.
    #[schemars(range(max = 65_535))]
    pub max_occupants: Option<u16>,
    /// The maximum number of history messages sent on join. The server's limit also applies.
    #[schemars(range(max = 65_535))]
    pub max_history: Option<u16>,
}

impl RoomOptionChanges {
    /// The options with the names and values of the configuration form.
    pub(super) fn into_fields(self) -> Vec<RoomOption> {
        let flag = |value: Option<bool>| value.map(|value| value.to_string());
        let number = |value: Option<u16>| value.map(|value| value.to_string());
        let whois = self.shows_addresses.map(|shows| if shows { "anyone" } else { "moderators" });
        let senders = self.private_messages.map(|senders| match senders {
            PrivateMessageSenders::Anyone => "anyone",
            PrivateMessageSenders::Participants => "participants",
            PrivateMessageSenders::Moderators => "moderators",
            PrivateMessageSenders::Nobody => "none",
        });

        let fields = [
            ("roomname", self.name),
            ("roomdesc", self.description),
            ("lang", self.language),
            ("persistentroom", flag(self.persistent)),
            ("publicroom", flag(self.public)),
            ("membersonly", flag(self.members_only)),
            ("moderatedroom", flag(self.moderated)),
            ("readonly", flag(self.read_only)),
            ("enablearchiving", flag(self.archived)),
            ("allowinvites", flag(self.members_can_invite)),
            ("changesubject", flag(self.participants_can_change_subject)),
            ("whois", whois.map(str::to_owned)),
            ("allowpm", senders.map(str::to_owned)),
            (PASSWORD_OPTION, self.password.map(|Password(password)| password.expose().to_owned())),
            ("maxusers", number(self.max_occupants)),
            ("historylength", number(self.max_history)),
        ];

        let option =
            |(name, value): (&str, Option<String>)| Some(RoomOption { name: name.to_owned(), value: value? });
        fields.into_iter().filter_map(option).collect()
    }
}
