//! Section `[compatibility]`: habits of other servers that installed apps rely on.

use super::section::section;

section! {
    /// Habits of other servers that their apps and back ends rely on. Each departs from a standard or from Althing's own behaviour.
    /// `althing init --from` sets those of the old server. Keep the section the same on all nodes of a cluster.
    Compatibility = "compatibility" {
        /// Whether rooms that the ejabberd API creates start with the `rooms.default_*` settings, like all others. Otherwise they are public and open, and participants can change the subject. They are always persistent.
        api_room_defaults: bool = true => Kept, Reload;
        /// Whether `change_password` of the ejabberd API keeps the sessions of the old password, for a back end that sets a fresh password at each sign-in.
        /// `althing init --from` never sets it, because a leaked password then stays in use.
        api_password_keeps_sessions: bool = false => Kept, Reload;
        /// Room options that the ejabberd API accepts without effect when Althing cannot apply them, such as `logging`. Otherwise such a request fails.
        /// An ignored restriction, such as `captcha_protected`, leaves the room more open than the back end expects.
        ignored_room_options: Vec<String> = Vec::new() => Kept, Reload;
        /// Whether others can enter a new room before its owner has configured it.
        unlocked_rooms: bool = false => Kept, Reload;
        /// Whether a presence without the MUC element joins a room.
        plain_joins: bool = false => Kept, Reload;
        /// Whether every room's configuration form offers Openfire's `x-muc#roomconfig_*` fields, which apps built on Smack can only set if they are offered.
        /// Otherwise only rooms that use them do. `althing init` turns this off for new servers.
        openfire_room_fields: bool = true => Kept, Reload;
    }
}
