//! PURE: the handlers that a plug-in registers, and the stanzas that they want.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use althing_modules::push::WEB_PUSH;
use althing_modules::rooms::commands::is_command_name;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::xml::Element;
use althing_proto::xml::build::ElementExt;
use althing_storage::{EventKind, EventKinds};

use crate::api::{Catalog, unknown};

/// The stanzas that `before` can hook, each with the types that it can see. Hooks get `unavailable` only if they ask for it, since
/// refusing it leaves ghosts. Errors, IQ results and probes are never hooked.
const STANZAS: [(&str, &[&str]); 3] = [
    ("message", &["chat", "groupchat", "headline", "normal"]),
    ("presence", &["available", "subscribe", "subscribed", "unsubscribe", "unsubscribed", UNAVAILABLE]),
    ("iq", &["get", "set"]),
];
const UNAVAILABLE: &str = "unavailable";
/// IQs that carry passwords, or that an administrator needs.
const PROTECTED: [&str; 4] = [ns::REGISTER, ns::COMMANDS, ns::BIND, ns::SESSION];
const MAX_DESCRIPTION_CHARS: usize = 200;
/// Maximum length of a bot's display name, which leaves space for a number in its nickname.
const MAX_BOT_NAME_BYTES: usize = 100;
const METHODS: [&str; 6] = ["GET", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// An action that `before` can veto.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Veto {
    Register,
    Login,
    RoomCreate,
    RoomJoin,
    Upload,
}

impl Veto {
    const ALL: [Veto; 5] = [Veto::Register, Veto::Login, Veto::RoomCreate, Veto::RoomJoin, Veto::Upload];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Veto::Register => "register",
            Veto::Login => "login",
            Veto::RoomCreate => "room.create",
            Veto::RoomJoin => "room.join",
            Veto::Upload => "upload",
        }
    }
}

/// A registered function.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Handler {
    /// `before` a stanza.
    Stanza(Interest),
    /// `before` an action.
    Veto(Veto),
    /// `handle`. Unless it is for `anyone`, remote senders get the default response.
    Request { interest: Interest, anyone: bool },
    /// `on`, with an event type or the prefix of several.
    Event(String),
    /// `every`.
    Timer { seconds: u64 },
    /// `route`.
    Route { method: String, path: String, scope: Option<String> },
    /// `pushService`, with its name.
    Push(String),
    /// `bot`, with its display name.
    Bot { user: BareJid, name: Option<String> },
    /// `command`.
    Command { name: String, description: String },
}

/// The stanzas that a handler wants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Interest {
    pub(crate) name: String,
    types: Vec<String>,
    /// The name of a child.
    element: Option<String>,
    /// The namespace of that child.
    pub(crate) namespace: Option<String>,
}

/// The arguments of a registration. Each method accepts some of the options.
#[derive(Deserialize)]
struct Registration {
    method: String,
    name: String,
    options: serde_json::Map<String, Value>,
}

impl Registration {
    fn accept(&self, known: &[&str]) -> Result<(), String> {
        let other = self.options.keys().find(|key| !known.contains(&key.as_str()));
        other.map_or(Ok(()), |key| Err(unknown("option", key, known.iter().copied())))
    }

    fn text(&self, key: &str) -> Result<Option<String>, String> {
        let text = |value: &Value| {
            value.as_str().map(str::to_owned).ok_or_else(|| format!("{key} must be a string"))
        };
        self.options.get(key).map(text).transpose()
    }

    fn interest(&self, known: &[&str]) -> Result<Interest, String> {
        let types: Vec<String> = match self.options.get("type") {
            None => {
                known.iter().filter(|kind| **kind != UNAVAILABLE).map(|kind| (*kind).to_owned()).collect()
            }
            Some(Value::String(kind)) => vec![kind.clone()],
            Some(list) => {
                Vec::deserialize(list).map_err(|_| "type must be a string or an array of strings")?
            }
        };
        if let Some(kind) = types.iter().find(|kind| !known.contains(&kind.as_str())) {
            return Err(unknown(&format!("{} type", self.name), kind, known.iter().copied()));
        }
        let namespace = self.text("namespace")?;
        if let Some(namespace) = namespace.as_deref().filter(|it| self.name == "iq" && PROTECTED.contains(it))
        {
            return Err(format!("plug-ins cannot see requests in {namespace}"));
        }
        Ok(Interest { name: self.name.clone(), types, element: self.text("element")?, namespace })
    }
}

impl Handler {
    /// Checks a registration in JSON. The error is for the author.
    pub(crate) fn parse(json: &str, catalog: &Catalog) -> Result<Self, String> {
        let call: Registration =
            serde_json::from_str(json).map_err(|error| format!("invalid arguments: {error}"))?;
        let name = call.name.as_str();
        let [.., (iq, iq_types)] = STANZAS;

        match call.method.as_str() {
            "before" => {
                if let Some((_, types)) = STANZAS.iter().find(|(stanza, _)| *stanza == name) {
                    call.accept(&["type", "element", "namespace"])?;
                    return Ok(Handler::Stanza(call.interest(types)?));
                }
                let hooks = STANZAS.iter().map(|(stanza, _)| *stanza).chain(Veto::ALL.map(Veto::name));
                let veto = Veto::ALL.into_iter().find(|veto| veto.name() == name);
                let veto = veto.ok_or_else(|| unknown("hook", name, hooks))?;
                call.accept(&[]).map(|()| Handler::Veto(veto))
            }
            "handle" if name == iq => {
                call.accept(&["type", "element", "namespace", "anyone"])?;
                let interest = call.interest(iq_types)?;
                if interest.namespace.as_deref().is_none_or(|it| it.is_empty() || it == ns::CLIENT) {
                    return Err(
                        "handle() needs the option namespace, such as \"urn:example:notes\"".to_owned()
                    );
                }
                let anyone = call.options.get("anyone").map_or(Some(false), Value::as_bool);
                Ok(Handler::Request { interest, anyone: anyone.ok_or("anyone must be true or false")? })
            }
            "handle" => Err(unknown("request type", name, [iq])),
            "on" => {
                call.accept(&[])?;
                let handler = Handler::Event(name.to_owned());
                match handler.event_kinds().is_empty() {
                    true => Err(unknown("event type", name, EventKind::ALL.iter().map(|kind| kind.name()))),
                    false => Ok(handler),
                }
            }
            "every" => {
                call.accept(&[])?;
                let wrong =
                    || format!("{name:?} is not an interval such as \"30s\", \"5m\", \"1h\" or \"7d\"");
                Ok(Handler::Timer { seconds: parse_interval(name).ok_or_else(wrong)? })
            }
            "route" => {
                call.accept(&["scope"])?;
                let (method, path) = name.split_once(' ').unwrap_or((name, ""));
                if !METHODS.contains(&method) {
                    return Err(unknown("HTTP method", method, METHODS));
                }
                if !path.starts_with('/') || path.contains(['?', '*', '{']) {
                    return Err(format!("{path:?} is not a path such as \"/count\" or \"/notes/:id\""));
                }
                match call.text("scope")? {
                    Some(scope) if !catalog.scopes.contains(&scope.as_str()) => {
                        Err(unknown("scope", &scope, catalog.scopes.iter().copied()))
                    }
                    scope => Ok(Handler::Route { method: method.to_owned(), path: path.to_owned(), scope }),
                }
            }
            "pushService" => {
                call.accept(&[])?;
                let is_valid = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
                match name {
                    WEB_PUSH => Err(format!("the push service {WEB_PUSH} is built in: choose another name")),
                    _ if name.is_empty() || !name.chars().all(is_valid) => {
                        Err(format!("{name:?} is not a name of lower-case letters, digits and hyphens"))
                    }
                    _ => Ok(Handler::Push(name.to_owned())),
                }
            }
            "command" => {
                call.accept(&["description"])?;
                let description = call.text("description")?.unwrap_or_default();
                if !is_command_name(name) {
                    return Err(format!(
                        "{name:?} is not a command name: use up to 32 lower-case letters, digits, \"-\" and \"_\", but not \"me\""
                    ));
                }
                let is_invalid = |c: char| c.is_control() || matches!(c, '\u{fffe}' | '\u{ffff}');
                if description.chars().count() > MAX_DESCRIPTION_CHARS || description.contains(is_invalid) {
                    return Err(format!(
                        "description must be one line of up to {MAX_DESCRIPTION_CHARS} characters"
                    ));
                }
                Ok(Handler::Command { name: name.to_owned(), description })
            }
            "bot" => {
                call.accept(&["name"])?;
                let user = BareJid::new(name).ok().filter(|user| user.node().is_some());
                let user =
                    user.ok_or_else(|| format!("{name:?} is not an address such as \"helper@example.org\""))?;
                let is_valid = |name: &String| {
                    (1..=MAX_BOT_NAME_BYTES).contains(&name.len())
                        && name.trim() == name
                        && !name.contains(char::is_control)
                };
                match call.text("name")? {
                    Some(name) if !is_valid(&name) => Err(format!(
                        "name must be one line of up to {MAX_BOT_NAME_BYTES} bytes, without spaces around it"
                    )),
                    name => Ok(Handler::Bot { user, name }),
                }
            }
            other => Err(format!("plugin.{other}() does not exist")),
        }
    }

    /// The value of the label `hook` in metrics.
    pub(crate) fn metric_label(&self) -> &str {
        match self {
            Handler::Stanza(interest) => &interest.name,
            Handler::Veto(veto) => veto.name(),
            Handler::Request { .. } => "handle",
            Handler::Event(_) => "on",
            Handler::Timer { .. } => "every",
            Handler::Route { .. } => "route",
            Handler::Push(_) => "push",
            Handler::Bot { .. } => "bot",
            Handler::Command { .. } => "command",
        }
    }

    /// Whether a stanza or an action waits for it.
    pub(crate) fn is_hook(&self) -> bool {
        matches!(self, Handler::Stanza(_) | Handler::Veto(_))
    }

    pub(crate) fn event_kinds(&self) -> EventKinds {
        let Handler::Event(name) = self else { return EventKinds::default() };
        let is_named =
            |kind: &EventKind| kind.name() == name || kind.name().split('.').next() == Some(name.as_str());
        EventKinds::ALL.iter().filter(is_named).chain(EventKind::named(name)).collect()
    }
}

impl fmt::Display for Handler {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Handler::Stanza(_) | Handler::Veto(_) => write!(f, "before {}", self.metric_label()),
            Handler::Request { interest, .. } => {
                write!(f, "handle {}", interest.namespace.as_deref().unwrap_or_default())
            }
            Handler::Event(name) => write!(f, "on {name}"),
            Handler::Timer { seconds } => write!(f, "every {seconds}s"),
            Handler::Route { method, path, .. } => write!(f, "route {method} {path}"),
            Handler::Push(name) => write!(f, "pushService {name}"),
            Handler::Bot { user, .. } => write!(f, "bot {user}"),
            Handler::Command { name, .. } => write!(f, "command /{name}"),
        }
    }
}

fn parse_interval(text: &str) -> Option<u64> {
    let units = [('s', 1), ('m', 60), ('h', 3_600), ('d', 86_400)];
    let (number, unit) =
        units.into_iter().find_map(|(suffix, unit)| Some((text.strip_suffix(suffix)?, unit)))?;
    number.parse::<u32>().ok().filter(|number| *number > 0).map(|number| u64::from(number) * unit)
}

/// The type of a stanza, with the defaults of RFC 6121 §4.7.1 and §5.2.2.
pub(crate) fn type_of(stanza: &Element) -> &str {
    match (stanza.name(), stanza.attr("type")) {
        ("message", Some(kind @ ("chat" | "groupchat" | "headline" | "error"))) => kind,
        ("message", _) => "normal",
        (_, kind) => kind.unwrap_or("available"),
    }
}

impl Interest {
    pub(crate) fn matches(&self, stanza: &Element) -> bool {
        if stanza.name() != self.name || !self.types.iter().any(|kind| kind == type_of(stanza)) {
            return false;
        }
        let is_protected = |child: &Element| PROTECTED.iter().any(|namespace| child.is_ns(namespace));
        if self.name == "iq" && stanza.children().any(is_protected) {
            return false;
        }
        let is_wanted = |child: &Element| {
            self.element.as_deref().is_none_or(|name| child.name() == name)
                && self.namespace.as_deref().is_none_or(|namespace| child.is_ns(namespace))
        };
        (self.element.is_none() && self.namespace.is_none()) || stanza.children().any(is_wanted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wants(name: &str, options: &str, stanza: &str) -> bool {
        let json = format!(r#"{{"method": "before", "name": "{name}", "options": {options}}}"#);
        let Ok(Handler::Stanza(interest)) = Handler::parse(&json, &Catalog::default()) else {
            panic!("{json}")
        };
        let parent: Element = format!("<s xmlns='jabber:client'>{stanza}</s>").parse().unwrap();
        interest.matches(parent.children().next().unwrap())
    }

    #[test]
    fn a_hook_sees_what_it_asks_for_and_no_secrets() {
        for (name, options, stanza, expected) in [
            ("message", "{}", "<message/>", true),
            ("message", "{}", "<message type='error'/>", false),
            ("message", r#"{"type": "normal"}"#, "<message type='made-up'/>", true),
            ("message", r#"{"element": "body"}"#, "<message><subject/></message>", false),
            (
                "message",
                r#"{"element": "x", "namespace": "a"}"#,
                "<message><x xmlns='b'/><y xmlns='a'/></message>",
                false,
            ),
            ("presence", "{}", "<presence/>", true),
            ("presence", "{}", "<presence type='unavailable'/>", false),
            ("presence", r#"{"type": ["unavailable"]}"#, "<presence type='unavailable'/>", true),
            ("iq", "{}", "<iq type='get'><q xmlns='a'/></iq>", true),
            ("iq", "{}", "<iq type='result'/>", false),
            ("iq", "{}", "<iq type='set'><query xmlns='jabber:iq:register'/></iq>", false),
        ] {
            assert_eq!(wants(name, options, stanza), expected, "{options} {stanza}");
        }
    }
}
