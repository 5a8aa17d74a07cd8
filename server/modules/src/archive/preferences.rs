//! XEP-0441: the preferences of a user for the archive. They are applied when a message is stored.

use std::sync::Arc;

use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, UserEvent};
use althing_engine::core::pipeline::{Outcome, Packet};
use althing_engine::session::state::SessionState;
use althing_proto::jid::Jid;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_proto::{jid, ns};
use althing_storage::{ArchiveDefault, ArchivePreferences, GetArchivePreferences, SetArchivePreferences};

use super::query::namespace_of;
use super::{failed, storage_failed};

/// §2.1: answers with the preferences of the user, or with the default of the operator if the user has set none.
pub(super) fn get(
    packet: &Packet,
    request: &Element,
    session: &SessionState,
    node: &Arc<NodeContext>,
) -> Outcome {
    let namespace = namespace_of(request);
    let default: ArchiveDefault = node.config().archive.default.into();
    let storage = node.storage.clone();
    let account = session.account().clone();
    let packet = packet.clone();
    Outcome::background(async move {
        match storage.ask(GetArchivePreferences { user: account.clone() }).await {
            Ok(preferences) => {
                let nothing = || ArchivePreferences { default, always: Vec::new(), never: Vec::new() };
                let payload = written_in(namespace, &preferences.unwrap_or_else(nothing));
                vec![Effect::Route(packet.stanza.result(Some(payload)))]
            }
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// §2.1: replaces all preferences, and answers with the new ones.
pub(super) fn set(
    packet: &Packet,
    payload: &Element,
    session: &SessionState,
    node: &Arc<NodeContext>,
) -> Outcome {
    let preferences = match read(payload) {
        Ok(preferences) => preferences,
        Err(error) => return Outcome::refuse(packet, error),
    };

    let node = Arc::clone(node);
    let account = session.account().clone();
    let packet = packet.clone();
    let applied = written_in(namespace_of(payload), &preferences);
    // Later stanzas of the client wait, because the new preferences apply to them.
    Outcome::later(async move {
        if let Err(error) =
            node.storage.run(SetArchivePreferences { user: account.clone(), preferences }).await
        {
            return failed(&packet, &error);
        }

        // Sessions that were bound before the change may have loaded the old preferences. After the barrier, the route
        // table contains all of them. If it fails, only the sessions that are known here are notified.
        let _ = node.routes.barrier().await;
        vec![
            // All sessions reload the preferences. With these, they decide whether a message keeps its stanza-id of the archive.
            Effect::Notify { account, event: UserEvent::Archive },
            Effect::Route(packet.stanza.result(Some(applied))),
        ]
    })
}

/// Parses `<prefs/>`.
pub fn read(payload: &Element) -> Result<ArchivePreferences, StanzaError> {
    let default = match payload.attr("default") {
        Some("always") => ArchiveDefault::Always,
        Some("never") => ArchiveDefault::Never,
        Some("roster") => ArchiveDefault::Roster,
        _ => {
            let text = "'default' is \"always\", \"never\" or \"roster\"";
            return Err(StanzaError::new(StanzaCondition::BadRequest, text));
        }
    };
    let list = |name| -> Result<Vec<Jid>, StanzaError> {
        let Some(list) = payload.get_child(name, ns::ANY_MAM) else { return Ok(Vec::new()) };
        let jids = list.children().filter(|child| child.is("jid", ns::ANY_MAM));
        let mut jids: Vec<Jid> = jids
            .map(|child| jid::parse(child.text().trim()))
            .collect::<Result<_, _>>()
            .map_err(|_| StanzaError::new(StanzaCondition::JidMalformed, "a <jid/> has no address"))?;
        jids.sort();
        jids.dedup();
        Ok(jids)
    };
    Ok(ArchivePreferences { default, always: list("always")?, never: list("never")? })
}

/// The `<prefs/>` element.
pub fn written(preferences: &ArchivePreferences) -> Element {
    written_in(ns::MAM, preferences)
}

fn written_in(namespace: &str, preferences: &ArchivePreferences) -> Element {
    let default = match preferences.default {
        ArchiveDefault::Always => "always",
        ArchiveDefault::Never => "never",
        ArchiveDefault::Roster => "roster",
    };
    let list = |name: &str, jids: &[Jid]| {
        let jids = jids.iter().map(|jid| Element::builder("jid", namespace).append(jid.as_str()).build());
        Element::builder(name, namespace).append_all(jids).build()
    };
    Element::builder("prefs", namespace)
        .set(name!("default"), default)
        .append(list("always", &preferences.always))
        .append(list("never", &preferences.never))
        .build()
}

#[cfg(test)]
mod tests {
    use StanzaCondition::{BadRequest, JidMalformed};

    use super::*;

    fn parsed(xml: &str) -> Result<ArchivePreferences, StanzaCondition> {
        read(&xml.replacen("prefs", "prefs xmlns='urn:xmpp:mam:2'", 1).parse().unwrap())
            .map_err(|error| error.condition)
    }

    #[test]
    fn preferences_are_written_as_they_were_read() {
        let requested = parsed(
            "<prefs default='roster'><never><jid>b@c</jid><jid>a@c/r</jid><jid>b@c</jid></never></prefs>",
        );
        let requested = requested.unwrap();
        assert_eq!(
            (requested.default, requested.always.len(), requested.never.len()),
            (ArchiveDefault::Roster, 0, 2)
        );
        assert_eq!(read(&written(&requested)).map_err(|error| error.condition), Ok(requested));
    }

    #[test]
    fn what_is_wrong_is_told() {
        for none in ["<prefs><never/></prefs>", "<prefs default='perhaps'><never/></prefs>"] {
            assert_eq!(parsed(none), Err(BadRequest), "{none}");
        }
        assert_eq!(parsed("<prefs default='never'><always><jid>@</jid></always></prefs>"), Err(JidMalformed));
    }
}
