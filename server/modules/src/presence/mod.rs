//! RFC 6121 §3 and §4: presence and subscriptions.
//!
//! | file                 | content                                                            |
//! |----------------------|--------------------------------------------------------------------|
//! | `update.rs`          | initial presence, changes, unavailable presence (§4.2, §4.4, §4.5) |
//! | `directed.rs`        | presence to one address (§4.6)                                     |
//! | `probe.rs`           | answers to presence probes (§4.3)                                  |
//! | `subscription.rs`    | subscriptions between two accounts (§3)                            |
//! | `former_contacts.rs` | subscriptions that remote servers keep for a deleted account       |

mod directed;
mod former_contacts;
mod probe;
pub(crate) mod subscription;
mod update;

use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, Pass, View};
use althing_proto::ns;
use althing_proto::stanza::{Kind, PresenceType, StanzaCondition, StanzaError};
use althing_proto::xml::Element;

use super::inbox::activity;
use super::pubsub::interests;
use super::{Module, Spec};

/// The module.
pub(super) const MODULE: Presence = Presence;

/// Maximum size of broadcast presence, in bytes. At each login, a client gets the presence of all its contacts at once.
/// A few large ones would exceed the limit of what may wait for a client.
const MAX_BROADCAST_BYTES: usize = 16 * 1024;

pub(super) struct Presence;

impl Module for Presence {
    fn spec(&self) -> Spec {
        Spec {
            name: "presence",
            document: "RFC 6121 §3, §4",
            version: "",
            title: "Presence and subscriptions",
        }
    }

    /// §3.4.1: announces that subscriptions can be approved in advance.
    fn stream_features(&self) -> Vec<Element> {
        vec![Element::bare("sub", ns::PRE_APPROVAL)]
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::presence(At::OUTBOUND.or(At::INBOUND).or(At::OWN_ACCOUNT).or(At::OTHER_ACCOUNT))] }
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let Kind::Presence(presence) = packet.stanza.kind() else { return Outcome::Pass };
        match (&packet.pass, presence) {
            (Pass::Outbound, kind) if kind.is_subscription() => subscription::outbound(packet, kind, view),
            (Pass::Outbound, PresenceType::Available | PresenceType::Unavailable) => {
                let Some(session) = view.session else { return Outcome::Pass };
                if packet.stanza.priority().is_none() {
                    let text = "the priority must be an integer from -128 to 127";
                    return Outcome::refuse(packet, StanzaError::new(StanzaCondition::BadRequest, text));
                }
                if packet.stanza.to().is_none() && packet.stanza.to_bytes().len() > MAX_BROADCAST_BYTES {
                    let text = format!("broadcast presence may have at most {MAX_BROADCAST_BYTES} bytes");
                    return Outcome::refuse(packet, StanzaError::new(StanzaCondition::PolicyViolation, text));
                }

                let Some(to) = packet.stanza.to() else {
                    let effects = update::decide(session, &packet.stanza);
                    let is_available = presence == PresenceType::Available;
                    if !is_available {
                        interests::forget(view.node, session);
                    }
                    let learned = is_available.then(|| interests::learn(view.node, session, &packet.stanza));
                    return match learned.flatten() {
                        Some(learned) => Outcome::First(effects, learned),
                        None => Outcome::Done(effects),
                    };
                };

                if presence == PresenceType::Available
                    && let Err(error) = super::rooms::check_joined_limit(view.node, session, to)
                {
                    return Outcome::refuse(packet, error);
                }
                if activity::is_plain_presence(view.node, &packet.stanza) {
                    return Outcome::Pass;
                }
                Outcome::Done(directed::decide(session, packet, to))
            }

            (Pass::Account(account), kind) if kind.is_subscription() => {
                subscription::inbound(packet, account, kind, view)
            }
            (Pass::Account(account), PresenceType::Error) => subscription::failed(packet, account, view),
            (Pass::Account(account), PresenceType::Probe) => probe::of_account(packet, account, view),
            (Pass::Inbound, PresenceType::Probe) => probe::of_session(packet, view),
            (Pass::Inbound, PresenceType::Available | PresenceType::Unavailable) => {
                former_contacts::inbound(packet, presence, view)
            }
            // Only an inherited subscription could get this probe a response.
            (Pass::Outbound, PresenceType::Probe)
                if packet.stanza.to().is_some_and(|to| former_contacts::may_include(view, to)) =>
            {
                Outcome::Done(Vec::new())
            }
            _ => Outcome::Pass,
        }
    }
}
