//! The permission that each form needs, so that a role is offered only what its operations would accept.

/// No role lists this permission, so only an administrator of the whole server has it.
pub(crate) const ALL: &str = "all";
/// For the pages that show the state of the whole server, partly read from the node without an operation.
pub(crate) const READ_SERVER: &str = "get_cluster";

/// PURE: the permission for the form with this path and this field `task`.
pub(crate) fn of_form(path: &str, task: &str) -> &'static str {
    match (path.trim_start_matches("/console/"), task) {
        ("users", "create") | ("user", "enable") => "put_user",
        ("user", "disable") => "disable_user",
        ("user", "reset") => "create_reset_link",
        ("user", "delete" | "delete-owner") => "delete_user",
        ("user", "kick") => "end_sessions",
        ("user", "revoke") => "revoke_devices",
        ("user", "remove-push") => "remove_push",
        ("user", "test-push") => "test_push",

        ("rooms", "create") | ("room", "options") => "put_room",
        ("room", "destroy") => "destroy_room",
        ("room", "kick") => "kick_occupant",
        ("room", "mute") => "mute_room_user",
        ("room", "unmute") => "unmute_room_user",
        ("room", "affiliate") => "ban_from_room",
        ("room", "remove") => "remove_room_member",
        ("room", "purge") => "purge_room_messages",

        ("invitations", "create") => "create_invitation",
        ("invitations", "revoke") => "revoke_invitation",
        ("groups", "create") => "create_group",
        ("groups", "delete") => "delete_group",
        ("groups", "add") => "add_group_member",
        ("groups", "remove") => "remove_group_member",

        ("report", "remove-post") => "remove_room_message",
        ("report", "remove-private") => "remove_user_message",
        ("moderation", "close") => "close_report",
        ("moderation", "ban") => "add_ban",
        ("moderation", "unban") => "remove_ban",
        ("spam", "block") => "block_server",
        ("spam", "unblock") => "unblock_server",
        _ => ALL,
    }
}
