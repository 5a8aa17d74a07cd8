//! What a node offers to clients: the settings of their streams, and the service discovery information of the server.
//! Both depend on the configuration and the modules, and are created once for all logins.

use std::sync::Arc;

use arc_swap::ArcSwap;
use ring::hmac;

use althing_proto::disco::Info;
use althing_proto::jid::DomainPart;
use althing_proto::sasl::Hash;
use althing_proto::stream::{StreamConfig, StreamMachine};

use super::capabilities::Capabilities;
use crate::core::context::NodeContext;
use crate::core::pipeline::{At, View};

/// The current offer of a node.
pub(crate) struct Offered {
    offer: ArcSwap<Offer>,
}

struct Offer {
    stream: Arc<StreamConfig>,
    capabilities: Arc<Capabilities>,
}

impl Offered {
    /// Creates an offer without the information of the modules. [`NodeContext::offer`] adds it.
    pub(crate) fn before_modules(stream: StreamConfig) -> Self {
        Offered {
            offer: ArcSwap::from_pointee(Offer { stream: Arc::new(stream), capabilities: Arc::default() }),
        }
    }
}

impl NodeContext {
    /// Returns the settings for new streams.
    pub fn stream_config(&self) -> Arc<StreamConfig> {
        Arc::clone(&self.state::<Offered>().offer.load().stream)
    }

    /// Applies the current limits to an open stream.
    pub fn apply_current_limits(&self, machine: &mut StreamMachine) {
        let offered = self.state::<Offered>().offer.load();
        if !machine.has_config(&offered.stream) {
            machine.set_config(Arc::clone(&offered.stream));
        }
    }

    /// Changes [`StreamConfig::missing_keys`] for new streams.
    pub fn set_missing_keys(&self, missing: &[(DomainPart, Hash)]) {
        if self.stream_config().missing_keys == missing {
            return;
        }
        self.state::<Offered>().offer.rcu(|offer| {
            let stream =
                StreamConfig { missing_keys: missing.to_vec(), ..StreamConfig::clone(&offer.stream) };
            Offer { stream: Arc::new(stream), capabilities: Arc::clone(&offer.capabilities) }
        });
    }

    /// Makes new streams derive the salts of unknown users from the secret in the store, which all nodes share. Must be called
    /// when that secret is known.
    pub fn share_salts(&self) {
        self.state::<Offered>().offer.rcu(|offer| {
            let stream =
                StreamConfig { decoy_secret: self.salt_secret(), ..StreamConfig::clone(&offer.stream) };
            Offer { stream: Arc::new(stream), capabilities: Arc::clone(&offer.capabilities) }
        });
    }

    /// The secret for the salts of unknown users; that of this node until the store has answered.
    fn salt_secret(&self) -> [u8; 32] {
        let mut secret = self.decoy_secret;
        if let Some(shared) = self.stream_secret.get() {
            let key = hmac::Key::new(hmac::HMAC_SHA256, shared);
            secret.copy_from_slice(hmac::sign(&key, b"salts of unknown users").as_ref());
        }
        secret
    }

    /// Returns the service discovery information of the server, and its hashes (XEP-0115, XEP-0390).
    pub fn capabilities(&self) -> Arc<Capabilities> {
        Arc::clone(&self.state::<Offered>().offer.load().capabilities)
    }

    /// Changes the offer for new streams: the settings are those in `stream`, and the modules provide the service
    /// discovery information again. Must be called after each change of the configuration or the modules. Open streams
    /// get the new limits. A login that has already begun continues with the old offer.
    pub fn offer(self: &Arc<Self>, mut stream: StreamConfig) {
        let view = View { node: self, session: None, now: self.now() };
        let capabilities = Capabilities::of(info(At::SERVER, &view));
        stream.features_after_login.extend(capabilities.stream_features());
        let capabilities = Arc::new(capabilities);

        // Other threads may change these two settings meanwhile.
        self.state::<Offered>().offer.rcu(|offer| {
            let missing_keys = offer.stream.missing_keys.clone();
            let stream = StreamConfig { missing_keys, decoy_secret: self.salt_secret(), ..stream.clone() };
            Offer { stream: Arc::new(stream), capabilities: Arc::clone(&capabilities) }
        });
    }
}

/// Collects the service discovery information of all modules on the server or an account.
pub fn info(place: At, view: &View<'_>) -> Info {
    let modules = || view.node.modules.modules();
    let here = |at: &At| at.meets(place);
    let identities = modules().flat_map(|module| module.identities(view)).filter(|(at, _)| here(at));
    let features = modules().flat_map(|module| module.features(view)).filter(|feature| here(&feature.at));
    let forms = modules().flat_map(|module| module.extensions(view)).filter(|(at, _)| here(at));
    Info {
        identities: identities.map(|(_, identity)| identity).collect(),
        features: features.map(|feature| feature.var.to_owned()).collect(),
        forms: forms.map(|(_, form)| form).collect(),
    }
}
