//! Records who has started, answered, declined or cancelled a call (XEP-0353, XEP-0482).

use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::xml::Element;

use super::reasons::Reason;
use super::record::{Event, bare};
use crate::core::context::NodeContext;

const JINGLE_MESSAGE: &str = "urn:xmpp:jingle-message:0";
const CALL_INVITES: &str = "urn:xmpp:call-invites:0";
const JINGLE: &str = "urn:xmpp:jingle:1";

impl NodeContext {
    /// Records the step of a call that `stanza` contains, if any.
    pub(crate) fn record_call(&self, stanza: &Stanza) {
        if !matches!(stanza.kind(), Kind::Message(MessageType::Chat | MessageType::Normal)) {
            return;
        }
        let Some((reason, detail)) = stanza.element().children().find_map(step_of) else { return };

        // Some apps repeat their response to their own account, so that its other devices stop ringing.
        if let (Some(from), Some(to)) = (stanza.from(), stanza.to())
            && bare(from) != bare(to)
        {
            self.record(Event::of(reason, from).to(to).detail(detail));
        }
    }
}

/// The reason and the detail for a child of a message.
fn step_of(child: &Element) -> Option<(Reason, &'static str)> {
    let reason = match child.name() {
        "propose" | "invite" => Reason::CallStarted,
        "proceed" | "accept" => Reason::CallAnswered,
        "reject" => Reason::CallDeclined,
        "retract" => Reason::CallCancelled,
        _ => return None,
    };
    if !child.has_ns(JINGLE_MESSAGE) && !child.has_ns(CALL_INVITES) {
        return None;
    }

    // The reason's own text is the user's.
    let is_busy = child.get_child("reason", JINGLE).is_some_and(|reason| reason.has_child("busy", JINGLE));
    let detail = match reason {
        Reason::CallStarted | Reason::CallAnswered => "",
        _ if child.has_child("tie-break", JINGLE_MESSAGE) => "both users were calling each other",
        Reason::CallDeclined if is_busy => "the user was busy or had declined",
        Reason::CallDeclined => "the user or the app had declined",
        _ => "the caller had hung up or given up waiting",
    };
    Some((reason, detail))
}
