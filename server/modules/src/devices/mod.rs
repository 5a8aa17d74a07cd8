//! XEP-0494: Client Access Management. Users list the clients that have access to their account, and revoke their tokens.
//! Ad-hoc commands, which more clients support, offer the same.

use std::sync::Arc;

use althing_engine::auth::devices;
use althing_engine::auth::devices::{DeviceList, DeviceState, ListedDevice};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, View, refusal};
use althing_proto::jid::BareJid;
use althing_proto::sasl::DeviceId;
use althing_proto::stanza::{IqType, Kind, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::StorageError;

use super::roster::storage_failed;
use super::{Feature, Module, Spec};

/// XEP-0494 §3.
const CAM: &str = "urn:xmpp:cam:0";

/// The id of a client without a token is this text and its resource.
const SESSION_ID_PREFIX: &str = "session/";

/// The module.
pub(super) const MODULE: Devices = Devices;

pub(super) struct Devices;

impl Module for Devices {
    fn spec(&self) -> Spec {
        Spec { name: "devices", document: "XEP-0494", version: "0.1.0", title: "Client Access Management" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(CAM, At::OWN_ACCOUNT), Interest::iq_set(CAM, At::OWN_ACCOUNT)] }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: CAM, at: At::OWN_ACCOUNT }]
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let (Some(user), Some(payload)) = (packet.account(), packet.stanza.payload()) else {
            return Outcome::Pass;
        };
        if !allows(view.node, user, Ability::ManageAccount) {
            return Outcome::refuse(packet, StanzaCondition::NotAllowed);
        }

        let revoked = match (packet.stanza.kind(), payload.name(), payload.attr("id")) {
            (Kind::Iq(IqType::Get), "list", _) => None,
            (Kind::Iq(IqType::Set), "revoke", Some(id)) => Some(id.to_owned()),
            _ => return Outcome::refuse(packet, StanzaCondition::BadRequest),
        };
        // A stolen phone must not lock out its owner's other apps.
        let own = view.session.and_then(|state| view.node.sessions.get(state.index())?.device);
        if own
            .zip(revoked.as_deref())
            .is_some_and(|(own, id)| own.is_password() && DeviceId::parse(id) != Some(own))
        {
            let text = "a device password can only revoke itself: use the account page";
            return Outcome::refuse(packet, StanzaError::new(StanzaCondition::Forbidden, text));
        }

        let node = Arc::clone(view.node);
        let user = user.clone();
        let packet = packet.clone();
        Outcome::background(async move {
            let answered = answer(&node, &user, revoked.as_deref(), &packet).await;
            answered.unwrap_or_else(|error| storage_failed(&packet, &error))
        })
    }
}

/// Lists the clients (§3.1), or revokes the one with the id `revoked` (§3.2).
async fn answer(
    node: &Arc<NodeContext>,
    user: &BareJid,
    revoked: Option<&str>,
    packet: &Packet,
) -> Result<Effects, StorageError> {
    let list = devices::list(node, user).await?.unwrap_or_default();
    let Some(id) = revoked else {
        return Ok(vec![Effect::Route(packet.stanza.result(Some(clients(&list))))]);
    };

    let is_resource = |resource: &str| list.other_resources.iter().any(|other| other == resource);
    let is_listed = list.devices.iter().any(|device| device.id == id);
    let text = match DeviceId::parse(id) {
        Some(device) if is_listed => {
            let revoked = revoke(node, user, Some(device)).await?;
            tracing::info!(jid = %user, sessions = revoked.sessions, "devices revoked by their user");
            if device.is_password() {
                return Ok(vec![Effect::Route(packet.stanza.result(None))]);
            }
            "the tokens of this client are revoked, but it may have stored the password"
        }
        _ if id.strip_prefix(SESSION_ID_PREFIX).is_some_and(is_resource) => "this client uses the password",
        _ => return Ok(refusal(packet, StanzaCondition::ItemNotFound)),
    };

    // §3.2: every client has shown the password once.
    let application = Some(Box::new(Element::bare("password-reset-required", CAM)));
    Ok(refusal(
        packet,
        StanzaError { application, ..StanzaError::new(StanzaCondition::ServiceUnavailable, text) },
    ))
}

/// Revokes in a task of its own, because the session that asks may be among those that end.
pub async fn revoke(
    node: &Arc<NodeContext>,
    user: &BareJid,
    device: Option<DeviceId>,
) -> Result<devices::Revoked, StorageError> {
    let own = Arc::clone(node);
    let user = user.clone();
    let task = node.runtime.spawn(async move { devices::revoke(&own, &user, device).await });
    task.await.unwrap_or(Err(StorageError::Closed))
}

fn clients(list: &DeviceList) -> Element {
    let others = list.other_resources.iter().map(|resource| {
        let client = client(&format!("{SESSION_ID_PREFIX}{resource}"), true, &["password"]);
        client.append(Element::bare("user-agent", CAM)).build()
    });
    Element::builder("clients", CAM).append_all(list.devices.iter().map(device)).append_all(others).build()
}

fn device(device: &ListedDevice) -> Element {
    let text = |name: &str, text: &Option<String>| {
        text.as_deref().map(|text| Element::builder(name, CAM).append(text).build())
    };
    let methods: &[&str] = if device.expires.is_some() { &["password", "fast"] } else { &["password"] };
    let agent = Element::builder("user-agent", CAM)
        .append_all(text("software", &device.software))
        .append_all(text("device", &device.device));
    client(&device.id, device.state != DeviceState::Offline, methods)
        .append_all(text("first-seen", &device.first_login))
        .append_all(text("last-seen", &device.last_login))
        .append(agent)
        .build()
}

fn client(id: &str, is_connected: bool, methods: &[&str]) -> minidom::ElementBuilder {
    let methods = methods.iter().map(|method| Element::bare(*method, CAM));
    Element::builder("client", CAM)
        .set(name!("connected"), if is_connected { "true" } else { "false" })
        .set(name!("id"), id)
        .set(name!("type"), "session")
        .append(Element::builder("auth", CAM).append_all(methods))
        .append(Element::builder("permission", CAM).set(name!("status"), "unrestricted"))
}
