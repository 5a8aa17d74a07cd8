//! Reports that the ejabberd API creates rooms that are more open than the site's defaults.

use std::sync::atomic::{AtomicBool, Ordering};

use althing_base::config::Config;
use althing_engine::core::context::NodeContext;
use althing_services::conditions::{Condition, Severity, Topic};

/// Whether this node has created such a room since it started.
#[derive(Default)]
pub(crate) struct OpenApiRooms(AtomicBool);

/// A default that restricts new rooms, and that the API ignores without `compatibility.api_room_defaults`.
struct IgnoredDefault {
    key: &'static str,
    /// Its field in the configuration form.
    field: &'static str,
}

/// Leaves out `rooms.default_change_subject`, which is off on most sites without anybody having chosen that.
fn ignored_defaults(config: &Config) -> Vec<IgnoredDefault> {
    if config.compatibility.api_room_defaults {
        return Vec::new();
    }
    let rooms = &config.rooms;
    let all = [
        (!rooms.default_public, "rooms.default_public", "publicroom"),
        (rooms.default_members_only, "rooms.default_members_only", "membersonly"),
        (rooms.default_moderated, "rooms.default_moderated", "moderatedroom"),
        (!rooms.default_archived, "rooms.default_archived", "enablearchiving"),
    ];
    all.into_iter()
        .filter(|(is_strict, ..)| *is_strict)
        .map(|(_, key, field)| IgnoredDefault { key, field })
        .collect()
}

/// Records that the ejabberd API has created a room. The request has chosen the values of the fields `chosen`.
pub(crate) fn record_api_room(node: &NodeContext, chosen: &[String]) {
    if ignored_defaults(&node.config())
        .iter()
        .any(|default| chosen.iter().all(|field| field != default.field))
    {
        node.state::<OpenApiRooms>().0.store(true, Ordering::Relaxed);
    }
}

/// The warning, until the configuration is corrected.
pub(super) fn condition(node: &NodeContext) -> Option<Condition> {
    let keys: Vec<_> = ignored_defaults(&node.config()).iter().map(|default| default.key).collect();
    if keys.is_empty() || !node.state::<OpenApiRooms>().0.load(Ordering::Relaxed) {
        return None;
    }
    let summary = format!(
        "A back end creates rooms with ejabberd's create_room, and they are more open than these settings ask for: {}.",
        keys.join(", ")
    );
    let fix = "Set compatibility.api_room_defaults = true and run `althing reload`. Existing rooms keep their options: \
               review them with `althing room list`.";
    Some(Condition::new(Topic::Configuration, Severity::Warning, summary, fix).about("api_room_defaults"))
}
