//! `plugin.handle`: IQ requests to the server or an account that no module has handled.

use std::collections::BTreeSet;
use std::sync::Arc;

use parking_lot::Mutex;

use althing_base::config::Config;
use althing_engine::core::background::Capacity;
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::module::{Feature, LifeCycleHook, Module, Spec, Stage};
use althing_engine::core::pipeline::{At, Effects, Outcome, Packet, Pass, View};
use althing_engine::routing::filters::Entrance;
use althing_modules::rooms::commands::CommandSource;
use althing_proto::jid::Jid;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition, StanzaError};

use crate::handler::Handler;
use crate::plugin::{Invocation, Plugin};
use crate::registry::{self, Plugins};
use crate::runtime::Failure;
use crate::stanzas::{self, Returned, Verdict};
use crate::{bots, commands};

/// The module that passes requests to plug-ins.
pub const MODULE: &dyn Module = &Requests;

struct Requests;

impl Module for Requests {
    fn spec(&self) -> Spec {
        Spec {
            name: "plugins",
            document: "RFC 6120 §8.2.3",
            version: "",
            title: "IQ requests that plug-ins handle",
        }
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(Plugins::default());
        state.add(CommandSource(commands::of_room));
        Ok(())
    }

    fn life_cycle_hooks(&self) -> &'static [Option<LifeCycleHook>] {
        &[Some(bots::on_life_cycle)]
    }

    fn stages(&self) -> &'static [Stage] {
        &[Stage::Postprocess]
    }

    /// Each plug-in limits its own calls. Fewer workers would let a slow one delay the others.
    fn capacity(&self) -> Capacity {
        let jobs = Capacity::default().jobs;
        Capacity { jobs, workers: jobs }
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let plugins = registry::installed(view.node);
        let feature = |namespace| Feature { var: intern(namespace), at: At::SERVER.or(At::OWN_ACCOUNT) };
        plugins.namespaces().into_iter().map(feature).collect()
    }

    fn postprocess(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let Packet { stanza, pass } = packet;
        let is_request = matches!(stanza.kind(), Kind::Iq(IqType::Get | IqType::Set));
        if !is_request || !matches!(pass, Pass::Server | Pass::Account(_)) {
            return Outcome::Pass;
        }
        let Some(from) = stanza.from() else { return Outcome::Pass };

        let node = view.node;
        let config = node.config();
        let plugins = registry::installed(node);
        for plugin in plugins.active().filter(|plugin| plugin.covers(&config, stanza.to().unwrap_or(from))) {
            let is_own = config.is_own_domain(from.domain().as_str()) && plugin.covers(&config, from);
            let is_handled = |(_, handler): &(usize, &Handler)| matches!(handler, Handler::Request { interest, anyone } if (is_own || *anyone) && interest.matches(stanza.element()));
            if let Some((position, _)) = plugin.handlers().find(is_handled) {
                return Outcome::background(respond(
                    Arc::clone(node),
                    Arc::clone(plugin),
                    position,
                    stanza.clone(),
                    from.clone(),
                ));
            }
        }
        Outcome::Pass
    }
}

/// Features are static. Only an operator can add a namespace, so few are leaked.
fn intern(namespace: &str) -> &'static str {
    static KNOWN: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());
    let mut known = KNOWN.lock();
    let interned: &'static str = known.get(namespace).copied().unwrap_or_else(|| namespace.to_owned().leak());
    known.insert(interned);
    interned
}

async fn respond(
    node: Arc<NodeContext>,
    plugin: Arc<Plugin>,
    position: usize,
    request: Stanza,
    from: Jid,
) -> Effects {
    let config = Arc::clone(&node.config());
    let entrance = if config.serves(from.domain().as_str()) { Entrance::Client } else { Entrance::Peer };
    let holder = Some(entrance.holder(&from, &node.seen_keys));
    let invocation = Invocation { holder, ..Invocation::of_stanza(&config, &request, &from) };

    let interpret = |returned: Returned| match returned.verdict {
        Verdict::Pass => {
            let payload = returned.xml.map(|xml| stanzas::parse(&config, &xml)).transpose()?;
            Ok((Some(request.result(payload)), "ok"))
        }
        Verdict::Refuse => Ok((request.error(returned.refusal(StanzaCondition::Forbidden)?), "refuse")),
        // RFC 6120 §8.2.3.
        Verdict::Drop | Verdict::Disable => {
            Err("a request needs a response: return plugin.refuse()".to_owned())
        }
    };

    let response = plugin.call(&node, position, invocation, interpret).await.unwrap_or_else(|failure| {
        let is_bug = matches!(failure, Failure::Threw(_) | Failure::Invalid(_));
        let condition =
            if is_bug { StanzaCondition::InternalServerError } else { StanzaCondition::ResourceConstraint };
        request.error(StanzaError::new(condition, "the server cannot handle this request now"))
    });
    response.map(Effect::Route).into_iter().collect()
}
