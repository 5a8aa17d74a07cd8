//! The upload component of a domain: answers requests for upload slots (§4), and for deletions.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use minidom::Element;

use althing_base::config::{Config, Upload as Settings};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::Effects;
use althing_engine::core::rights::FILE_DELETION;
use althing_engine::routing::components::{Component, Ending, QueuedStanza};
use althing_proto::disco::{Identity, Info};
use althing_proto::form::{Field, Form};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::name;
use althing_storage::{IN_BUCKET, StorageError};

use super::slot::{self, SlotKey, SlotRequest};
use super::{Uploads, deletion, legacy, quota};

/// Maximum number of requests that are answered at the same time.
const MAX_PARALLEL: usize = 32;

/// The component of one domain.
#[derive(PartialEq)]
pub(super) struct Service {
    /// The domain whose users it serves.
    host: String,
    /// Its XMPP address.
    pub(super) address: String,
    settings: Settings,
    /// The maximum file size for those users, as it is announced.
    max_file_bytes: u64,
    /// The URL without a path.
    url: String,
}

impl Service {
    /// The service for the users of `host`. `None` if they cannot upload files.
    pub(super) fn new(config: &Config, host: &str) -> Option<Self> {
        let url = config.upload_url(host)?;
        Some(Service {
            host: host.to_owned(),
            address: config.upload_address(host),
            settings: config.upload.clone(),
            max_file_bytes: config.settings_of(host).upload_max_file_bytes,
            url,
        })
    }

    /// The answer to a stanza. `None` if nobody expects one.
    pub(super) async fn answer(&self, stanza: &Stanza, node: &Arc<NodeContext>) -> Option<Stanza> {
        if matches!(stanza.kind(), Kind::Presence(_)) {
            return None;
        }
        if stanza.kind() == Kind::Iq(IqType::Set)
            && let Some(request) = stanza.payload().filter(|payload| payload.is("delete", FILE_DELETION))
        {
            let deleted = match owner(stanza.from(), node) {
                Some(owner) => Box::pin(deletion::delete(node, &owner, request)).await,
                None => Err(StanzaCondition::Forbidden.into()),
            };
            return match deleted {
                Ok(()) => Some(stanza.result(None)),
                Err(error) => stanza.error(error),
            };
        }

        let payload = if stanza.kind() == Kind::Iq(IqType::Get) { stanza.payload() } else { None };
        let is_legacy = payload.is_some_and(|payload| payload.has_ns(ns::LEGACY_UPLOAD));
        let Some(request) = payload.filter(|payload| is_legacy || payload.has_ns(ns::UPLOAD)) else {
            return stanza.error(StanzaCondition::ServiceUnavailable);
        };

        let granted = match owner(stanza.from(), node) {
            Some(owner) => self.grant(&legacy::current_request(request), owner, node).await,
            None => {
                let text = "only users with an account on this server, and components with upload = true, can upload files";
                Err(StanzaError::new(StanzaCondition::Forbidden, text))
            }
        };
        match granted {
            Ok(slot) if is_legacy => Some(stanza.result(Some(legacy::slot(&slot)))),
            Ok(slot) => Some(stanza.result(Some(slot.to_element()))),
            Err(error) if is_legacy => stanza.error(legacy::error(error)),
            Err(error) => stanza.error(error),
        }
    }

    /// Checks the request of `owner`, and returns the slot.
    ///
    /// # Errors
    /// The error for the client (§6).
    pub(super) async fn grant(
        &self,
        request: &Element,
        owner: BareJid,
        node: &Arc<NodeContext>,
    ) -> Result<Granted, StanzaError> {
        let now = node.now();
        // Users can ask the service of any domain, so the limits are those of their own.
        let max_file_bytes = node.config().settings_of(owner.domain().as_str()).upload_max_file_bytes;
        let expiry_days = Some(node.config().upload_days(owner.domain().as_str()));
        let settings = Settings { max_file_bytes, expiry_days, ..self.settings.clone() };
        let request = SlotRequest::read(request, &settings, now)?;

        let busy = |text: &str| StanzaError::new(StanzaCondition::ResourceConstraint, text);
        let (Some(secret), Some(id)) = (node.stream_secret.get(), node.random()) else {
            return Err(busy("the server has just started: try again soon"));
        };
        let unavailable = |error: &StorageError| {
            tracing::debug!(%error, "upload slot refused: the store is not responding");
            busy("the server cannot check your quota now: try again soon")
        };
        let exceeded = quota::check(node, &owner, request.size, request.is_lasting).await;
        if let Some(limit) = exceeded.map_err(|error| unavailable(&error))? {
            return Err(slot::quota_reached(limit.bytes, limit.retry_at));
        }

        let slot = request.grant(id, owner, now);
        let get = format!("{}{}", self.url, slot::path(&slot.id, &slot.name));
        let Some(bucket) = node.state::<Uploads>().bucket.load_full() else {
            // Some clients ignore a slot's headers. Either the header or the query is sufficient.
            let key = SlotKey::new(secret);
            let query = key.seal(&slot).ok_or(StanzaCondition::InternalServerError)?;
            return Ok(Granted { put: format!("{get}?{query}"), authorization: Some(key.sign(&slot)), get });
        };

        // The server does not see the upload, so the file counts until the cleanup finds that it is missing.
        let put = bucket.upload_url(&slot, now);
        match quota::record(node, &slot, IN_BUCKET).await {
            Ok(_) => Ok(Granted { put, authorization: None, get }),
            Err(StorageError::Full { limit, .. }) => Err(slot::quota_reached(limit, None)),
            Err(error) => Err(unavailable(&error)),
        }
    }
}

/// What a client needs for an upload and for its receivers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Granted {
    /// The URL for the upload.
    pub put: String,
    /// The value of the header `Authorization` for the upload, if there is one.
    pub authorization: Option<String>,
    /// The URL for downloads.
    pub get: String,
}

impl Granted {
    /// The id of the file, as in its URL.
    pub fn id(&self) -> &str {
        self.get.rsplit('/').nth(1).unwrap_or_default()
    }

    /// §4.
    fn to_element(&self) -> Element {
        let header = self.authorization.as_ref().map(|authorization| {
            let header = Element::builder("header", ns::UPLOAD).set(name!("name"), "Authorization");
            header.append(authorization.as_str()).build()
        });
        Element::builder("slot", ns::UPLOAD)
            .append(Element::builder("put", ns::UPLOAD).set(name!("url"), &self.put).append_all(header))
            .append(Element::builder("get", ns::UPLOAD).set(name!("url"), &self.get))
            .build()
    }
}

/// To whom the files of a sender belong: to an account of this server, or to a component, whichever of its addresses asks. `None`
/// if the sender gets no slots.
fn owner(from: Option<&Jid>, node: &NodeContext) -> Option<BareJid> {
    let domain = from?.domain().as_str();
    if node.config().is_uploading_component(domain) {
        return BareJid::new(domain).ok();
    }
    let user = from?.to_bare();
    (node.serves(domain) && user.node().is_some() && allows(node, &user, Ability::TransferFiles))
        .then_some(user)
}

impl Component for Service {
    /// §3.
    fn description(&self) -> Option<Info> {
        let limit = Field { kind: None, ..Field::text("max-file-size") };
        let limit = limit.value(self.max_file_bytes.to_string());
        let namespaces = [ns::UPLOAD, ns::LEGACY_UPLOAD];
        Some(Info {
            identities: vec![Identity::new("store", "file").named("HTTP File Upload")],
            features: namespaces
                .map(str::to_owned)
                .into_iter()
                .chain(slot::purposes(&self.settings))
                .collect(),
            forms: namespaces.map(|namespace| Form::result().typed(namespace).with(limit.clone())).into(),
        })
    }

    althing_engine::async_method!(
        fn receive<'a, 'b, 'c>(
            &'a mut self,
            letters: &'b mut VecDeque<QueuedStanza>,
            node: &'c Arc<NodeContext>,
        ) -> Result<Effects, Ending> {
            self.answer_queued(letters, node)
        }
    );

    /// An attached component cannot change its address or description. For that it ends, and a new one starts.
    fn configure(&mut self, config: &Config) -> Result<(), Ending> {
        let has_address = config.upload_host(&self.address) == Some(self.host.as_str());
        *self = Service::new(config, &self.host)
            .filter(|next| has_address && next.address == self.address)
            // Each added domain reconfigures the services of all others, and descriptions are expensive to build.
            .filter(|next| *next == *self || next.description() == self.description())
            .ok_or(Ending::Gone(Bytes::new()))?;
        Ok(())
    }
}

impl Service {
    fn answer_queued<'a>(
        &'a mut self,
        letters: &'a mut VecDeque<QueuedStanza>,
        node: &'a Arc<NodeContext>,
    ) -> BoxFuture<'a, Result<Effects, Ending>> {
        Box::pin(async move {
            let asked = letters.iter().take(MAX_PARALLEL).map(|letter| self.answer(&letter.stanza, node));
            let answers = join_all(asked).await;
            letters.drain(..answers.len());
            Ok(answers.into_iter().flatten().map(Effect::Route).collect())
        })
    }
}
