//! Lists the kinds of events, and turns them on and off.

use althing_storage::{EventKind, EventKinds, GetEventSwitch, SwitchEvents};

use crate::operations::prelude::*;

/// An event type.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventKindState {
    /// Its name, which is the `type` of its events.
    pub name: String,
    /// Whether its events are written.
    pub enabled: bool,
    /// When such an event is written.
    pub description: String,
}

/// The event types.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EventKindList {
    /// All kinds.
    pub items: Vec<EventKindState>,
}

impl From<EventKinds> for EventKindList {
    fn from(enabled: EventKinds) -> Self {
        let state = |kind: &EventKind| EventKindState {
            name: kind.name().to_owned(),
            enabled: enabled.contains(*kind),
            description: kind.about().to_owned(),
        };
        EventKindList { items: EventKind::ALL.iter().map(state).collect() }
    }
}

/// List event types
///
/// All types are disabled by default.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListEventKinds {}

impl Operation for ListEventKinds {
    type Output = EventKindList;

    const SPEC: Spec = Spec::get("list_event_kinds", "/v1/event-kinds", Scope::ServerRead);

    async fn run(self, call: &Call<'_>) -> Result<EventKindList, Error> {
        Ok(call.node.storage.ask(GetEventSwitch).await?.into())
    }
}

/// Enable or disable event types
///
/// Takes effect on all nodes by the time of the response. Each list accepts type names, prefixes such as `room`, or
/// `all`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SwitchEventKinds {
    /// The types to enable.
    #[serde(default)]
    pub enable: Vec<String>,
    /// The types to disable, unless also listed in `enable`. Existing events are kept until they expire.
    #[serde(default)]
    pub disable: Vec<String>,
}

impl Operation for SwitchEventKinds {
    type Output = EventKindList;

    const SPEC: Spec = Spec::post("switch_event_kinds", "/v1/event-kinds", Scope::All)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"enable": ["message.stored", "room"]}"#);

    async fn run(self, call: &Call<'_>) -> Result<EventKindList, Error> {
        // Without the kinds of later releases, which would begin while some nodes cannot write them.
        let enable: EventKinds = parse_kinds(&self.enable)?.iter().collect();
        let disable = parse_kinds(&self.disable)?;
        let before = call.node.storage.ask(GetEventSwitch).await?;
        call.node.storage.run(SwitchEvents { enable, disable }).await?;
        if before.contains(EventKind::Audit) {
            call.audit.force();
        }
        self.enable.iter().for_each(|name| call.name_target(format_args!("+{name}")));
        self.disable.iter().for_each(|name| call.name_target(format_args!("-{name}")));
        tracing::info!("enabled event types changed by {}", call.caller.role);
        Ok(before.without(disable).with(enable).into())
    }
}

/// Parses `all`, names of kinds, and the first words of names, such as `room`. Only its full name selects `account.presence`.
///
/// # Errors
/// A name matches no kind.
pub fn parse_kinds<S: AsRef<str>>(names: &[S]) -> Result<EventKinds, Error> {
    let mut kinds = EventKinds::default();
    for name in names.iter().map(AsRef::as_ref) {
        let is_named = |kind: &EventKind| kind.name() == name || kind.name().split('.').next() == Some(name);
        let named = match name {
            "all" => EventKinds::ALL,
            _ => EventKinds::ALL.iter().filter(is_named).chain(EventKind::named(name)).collect(),
        };
        if named.is_empty() {
            let all = Vec::from_iter(EventKind::ALL.iter().map(|kind| kind.name())).join(", ");
            return Err(Error::invalid(format!(
                "\"{name}\" is not an event type; use all, or some of {all}"
            )));
        }
        kinds = kinds.with(named);
    }
    Ok(kinds)
}
