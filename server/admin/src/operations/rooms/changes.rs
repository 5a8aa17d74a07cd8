//! PURE: what the audit log says about a change to a room.

use althing_modules::rooms::operator::{Change, PASSWORD_OPTION, RoomOption};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;

/// The entries for [`Call::name_change`](crate::operations::Call::name_change). Call it after the room has accepted the change,
/// because the name of an unknown option can be any text.
pub(super) fn describe(change: &Change) -> Vec<String> {
    let mut entries = Vec::new();
    match change {
        Change::Create { owner, options } => {
            entries.push("created".to_owned());
            entries.push(describe_member(owner, Affiliation::Owner));
            entries.extend(options.iter().map(describe_option));
        }
        Change::Configure(options) => entries.extend(options.iter().map(describe_option)),
        Change::Affiliate { user, affiliation, .. } => entries.push(describe_member(user, *affiliation)),
        Change::Update(update) | Change::UpdateWithNick(update, _) => {
            if update.creates {
                entries.push("created".to_owned());
            }
            entries.extend(update.options.iter().map(describe_option));
            let members = update.affiliations.iter();
            entries.extend(members.map(|(user, affiliation)| describe_member(user, *affiliation)));
        }
        // The operation's name and targets say it all.
        _ => {}
    }
    entries
}

fn describe_member(user: &BareJid, affiliation: Affiliation) -> String {
    format!("{user}={}", affiliation.name())
}

/// Only a switch appears with its value. Other values can be secret, or a user's text.
fn describe_option(RoomOption { name, value }: &RoomOption) -> String {
    match value.as_str() {
        _ if [PASSWORD_OPTION, "roomname", "roomdesc"].contains(&name.as_str()) => name.clone(),
        "true" | "false" | "1" | "0" => format!("{name}={value}"),
        _ => name.clone(),
    }
}
