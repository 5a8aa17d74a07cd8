//! Direct services, which the server calls itself: Web Push, and those of plug-ins.
//!
//! Such a registration is addressed to the user's own domain. Its publish options name the service and the device, with the
//! fields that apps also use for MongooseIM. Retries, muting and revocation are the same as for an XMPP service.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use futures_util::future::BoxFuture;
use ring::digest;

use althing_base::rules::own_xml;
use althing_base::rules::push::Failure;
use althing_engine::core::context::NodeContext;
use althing_proto::form::{Field, Form};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::xml::writer;

use super::content::Content;
use super::web::{self, SubscriptionError, WEB_PUSH};
use super::{PUBLISH_OPTIONS, PushService, Pushes};
use crate::pubsub::notify_setting::ClientType;

/// Timeout for the response of any service.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_mins(1);

const SERVICE_FIELD: &str = "service";
const TOKEN_FIELD: &str = "device_id";
/// The name of [`TOKEN_FIELD`] in the Push API of browsers.
const ENDPOINT_FIELD: &str = "endpoint";
const TYPE_FIELD: &str = "FORM_TYPE";

/// A device at a direct service.
#[derive(Clone, PartialEq, Eq)]
pub struct Device {
    /// The name of the service.
    pub service: String,
    /// The device's token there, which is a secret. For Web Push, it is the endpoint.
    pub token: String,
    /// The other fields of the registration.
    pub options: BTreeMap<String, String>,
}

impl Device {
    /// The device in the publish options of a registration. `None` if it is for an XMPP service.
    pub(super) fn of(account: &BareJid, to: &PushService, options: &[u8]) -> Option<Self> {
        if to.jid.as_str() != account.domain().as_str() || options.is_empty() {
            return None;
        }
        let form = Form::parse(&own_xml::read_element(options).ok()?).ok()?;
        let fields = form.fields.into_iter().filter_map(|it| Some((it.var?, it.values.into_iter().next()?)));
        let mut options: BTreeMap<_, _> = fields.filter(|(name, _)| name != TYPE_FIELD).collect();
        let service = options.remove(SERVICE_FIELD)?;
        let token =
            options.remove(TOKEN_FIELD).or_else(|| options.remove(ENDPOINT_FIELD)).unwrap_or_default();
        Some(Device { service, token, options })
    }

    /// The inverse of [`of`](Self::of). The node is derived from the token, so that registering again replaces the row.
    pub(super) fn to_registration(&self, account: &BareJid) -> (PushService, Vec<u8>) {
        let own = [(SERVICE_FIELD, &self.service), (TOKEN_FIELD, &self.token)];
        let fields = self.options.iter().map(|(name, value)| (name.as_str(), value)).chain(own);
        let form = fields.fold(Form::submit().typed(PUBLISH_OPTIONS), |form, (name, value)| {
            form.with(Field::text(name).value(value))
        });
        let mut options = Vec::new();
        writer::write_element(&form.to_element(), ns::CLIENT, &mut options);
        let hash = digest::digest(&digest::SHA256, format!("{}\0{}", self.service, self.token).as_bytes());
        let node = HEXLOWER.encode(&hash.as_ref()[..16]);
        let jid = BareJid::from_parts(None, account.domain()).into();
        (PushService { jid, node: Some(node) }, options)
    }

    /// Whether both would notify the same app.
    pub(super) fn is_same(&self, other: &Device) -> bool {
        self.service == other.service && self.token == other.token
    }

    pub(super) fn client_type(&self) -> ClientType {
        if self.service == WEB_PUSH { ClientType::Browser } else { ClientType::Phone }
    }

    /// Checks a new registration.
    pub(super) fn check(&self, node: &NodeContext, account: &BareJid) -> Result<(), StanzaError> {
        let refuse = |condition, text: String| Err(StanzaError::new(condition, text));
        if self.token.is_empty() {
            return refuse(StanzaCondition::BadRequest, format!("the field {TOKEN_FIELD} is missing"));
        }
        if self.service == WEB_PUSH {
            return web::check(&node.config(), self).or_else(|error| match error {
                SubscriptionError::NotAllowed(_) => refuse(StanzaCondition::NotAllowed, error.to_string()),
                _ => refuse(StanzaCondition::BadRequest, error.to_string()),
            });
        }
        if plugin_services(node).is_some_and(|services| services.has(node, account, &self.service)) {
            return Ok(());
        }
        refuse(
            StanzaCondition::ItemNotFound,
            format!("no plug-in provides the push service {:?}", self.service),
        )
    }
}

/// The result of one notification, with the service's response for an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Delivery {
    /// The service has accepted it.
    Accepted(String),
    /// The service does not know the device, so the registration ends.
    Gone(String),
    /// It has to be retried.
    Failed {
        /// The reason.
        detail: String,
        /// Its type.
        failure: Failure,
    },
}

impl Delivery {
    /// A failure that may be the operator's mistake, and is retried with the usual backoff.
    pub fn failed(reason: impl std::fmt::Display) -> Self {
        Delivery::Failed { detail: reason.to_string(), failure: Failure::Suspect { backoff: Duration::ZERO } }
    }

    pub(super) fn timed_out(limit: Duration) -> Self {
        Delivery::failed(format_args!("no response within {} s", limit.as_secs()))
    }
}

/// The push services of the installed plug-ins.
pub trait PluginServices: Send + Sync {
    /// Whether a plug-in has this service for `account`, even if it is disabled.
    fn has(&self, node: &NodeContext, account: &BareJid, service: &str) -> bool;

    /// Calls the handler of the device's service.
    fn deliver<'a>(
        &'a self,
        node: &'a Arc<NodeContext>,
        account: &'a BareJid,
        device: &'a Device,
        content: &'a Content,
    ) -> BoxFuture<'a, Delivery>;
}

/// Replaces the services of plug-ins.
pub fn provide_services(node: &NodeContext, services: Arc<dyn PluginServices>) {
    *node.state::<Pushes>().plugins.lock() = Some(services);
}

fn plugin_services(node: &NodeContext) -> Option<Arc<dyn PluginServices>> {
    node.state::<Pushes>().plugins.lock().clone()
}

/// Sends one notification.
pub(super) async fn deliver(
    node: &Arc<NodeContext>,
    account: &BareJid,
    device: &Device,
    content: &Content,
) -> Delivery {
    if device.service == WEB_PUSH {
        return Box::pin(web::deliver(node, account, device, content)).await.unwrap_or_else(Delivery::failed);
    }
    match plugin_services(node) {
        Some(services) => services.deliver(node, account, device, content).await,
        None => Delivery::Failed {
            detail: "the plug-ins are not loaded yet".to_owned(),
            failure: Failure::Passing,
        },
    }
}
