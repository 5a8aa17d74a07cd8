//! The pipeline: each stanza passes the stages preprocess, process, postprocess and filter. Modules (`core/module.rs`) take part
//! in these stages and return effects, but perform none.
//!
//! A stanza passes the pipeline twice: for its sender, and for its receiver (a session, an account, or the server).

pub(super) mod packet;

use std::cell::Cell;
use std::sync::Arc;
use std::thread::LocalKey;
use std::time::Instant;

use futures_util::future::BoxFuture;
use tracing::debug;

use althing_base::metrics::{ModuleMetrics, SAMPLED};
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, Stanza, StanzaCondition};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::ElementExt;

use super::background::{Job, Queue};
use super::context::NodeContext;
use super::effect::{Effect, Later, Resumed};
use super::module::{Module, Stage};
use crate::session::state::SessionState;
pub use packet::{At, Packet, Pass};

/// The effects that a stage returns, in the order in which they have to be performed.
pub type Effects = Vec<Effect>;

/// The decision of a module in the stage `preprocess`.
pub enum Verdict {
    /// The packet continues.
    Pass,
    /// The packet is discarded. These effects replace it, for example an error to the sender.
    Block(Effects),
    /// The decision follows when the store has answered. Later packets of the same sender wait.
    Later(BoxFuture<'static, Verdict>),
}

impl Verdict {
    /// The effects of the decision, once it is made. `passed` returns them if the packet continues.
    pub fn into_effects(self, passed: impl FnOnce() -> Effects + Send + 'static) -> Effects {
        let mut verdict = match self {
            Verdict::Pass => return passed(),
            Verdict::Block(effects) => return effects,
            Verdict::Later(verdict) => verdict,
        };
        vec![Effect::Later(Later(Box::pin(async move {
            loop {
                match verdict.await {
                    Verdict::Pass => return passed(),
                    Verdict::Block(effects) => return effects,
                    Verdict::Later(next) => verdict = next,
                }
            }
        })))]
    }
}

impl std::fmt::Debug for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Verdict::Pass => f.write_str("Pass"),
            Verdict::Block(effects) => f.debug_tuple("Block").field(effects).finish(),
            Verdict::Later(_) => f.write_str("Later"),
        }
    }
}

/// The result of a module in the stages `process` and `postprocess`.
pub enum Outcome {
    /// The module has not handled the packet. Other modules may do so.
    Pass,
    /// The packet is handled, with these effects.
    Done(Effects),
    /// The packet is handled when the store or the network has answered. Later packets of the same sender wait, because they
    /// depend on the result.
    Later(BoxFuture<'static, Effects>),
    /// The packet is handled by a background job of the module, when the store or the network has answered. Later packets of the
    /// same sender do not wait, except those that the same module handles in a background job for the same receiver.
    Background(BoxFuture<'static, Effects>),
    /// These effects at once, and the rest in a background job. Later packets of the sender depend on the first part only.
    First(Effects, BoxFuture<'static, Effects>),
}

impl Outcome {
    /// The packet is handled: `stanza` is routed.
    pub fn reply(stanza: althing_proto::stanza::Stanza) -> Outcome {
        Outcome::Done(vec![Effect::Route(stanza)])
    }

    /// The packet is refused: the sender gets an error, if the stanza permits one.
    pub fn refuse(packet: &Packet, error: impl Into<althing_proto::stanza::StanzaError>) -> Outcome {
        Outcome::Done(refusal(packet, error))
    }

    /// The packet is handled when `future` is complete. Later packets of the same sender wait.
    pub fn later(future: impl Future<Output = Effects> + Send + 'static) -> Outcome {
        Outcome::Later(Box::pin(future))
    }

    /// The packet is handled when `future` is complete, in a background job.
    pub fn background(future: impl Future<Output = Effects> + Send + 'static) -> Outcome {
        Outcome::Background(Box::pin(future))
    }
}

/// The effects of a refusal: an error to the sender, if the stanza permits one.
pub fn refusal(packet: &Packet, error: impl Into<althing_proto::stanza::StanzaError>) -> Effects {
    packet.stanza.error(error).map(Effect::Route).into_iter().collect()
}

/// Runs the stages preprocess, process and postprocess. The fourth stage, [`filter`], runs for each effect just before it is
/// performed. So it also covers the effects of [`Outcome::Later`] and [`Outcome::Background`].
pub fn run(registry: &Registry, packet: &Packet, view: &View<'_>) -> Effects {
    debug!(stop = "pipeline", pass = packet.pass.word());
    run_from(registry, packet, view, 0)
}

/// Continues with a packet after a preprocessor had to wait and has let it pass.
pub fn resume(registry: &Registry, resumed: &Resumed, view: &View<'_>) -> Effects {
    debug!(stop = "pipeline", pass = resumed.packet.pass.word(), "resumed");
    run_from(registry, &resumed.packet, view, resumed.asked)
}

fn run_from(registry: &Registry, packet: &Packet, view: &View<'_>, asked: usize) -> Effects {
    match preprocess_from(registry, packet, view, asked) {
        (_, Verdict::Pass) => {}
        (asked, verdict) => {
            let packet = packet.clone();
            return verdict.into_effects(move || vec![Effect::Resume(Box::new(Resumed { packet, asked }))]);
        }
    }
    match process(registry, packet, view) {
        Some(effects) => effects,
        None => postprocess(registry, packet, view),
    }
}

/// The service of this server that the stanza is for.
pub(crate) fn service(node: &NodeContext, stanza: &Stanza) -> Option<Pass> {
    let to = stanza.to().filter(|to| to.node().is_none())?;
    let config = node.config();
    let domain = to.domain().as_str();
    let pubsub = config.pubsub_host(domain).map(|_| Pass::Service(to.to_bare()));
    pubsub.or_else(|| config.rooms_host(domain).map(|_| Pass::RoomService))
}

/// What a module can read while it decides.
pub struct View<'a> {
    /// The context of the node: configuration, store, routes.
    pub node: &'a Arc<NodeContext>,
    /// The session that processes the packet, if any. It is the sender's session in the outbound pass and for packets to the
    /// server and to accounts, and the receiver's session in the inbound pass.
    pub session: Option<&'a SessionState>,
    /// The current time of the wall clock.
    pub now: Timestamp,
}

/// The kind of stanza that a module wants to process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wanted {
    /// An IQ of type get with a child in that namespace.
    IqGet(&'static str),
    /// An IQ of type set with a child in that namespace.
    IqSet(&'static str),
    /// Every presence.
    Presence,
    /// Every message.
    Message,
}

/// An entry in the interests of a module: which stanzas it processes, and where.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interest {
    /// Which stanzas.
    pub wanted: Wanted,
    /// The places where it processes them.
    pub at: At,
}

impl Interest {
    /// IQs of type get with a child in `namespace`.
    pub const fn iq_get(namespace: &'static str, at: At) -> Self {
        Interest { wanted: Wanted::IqGet(namespace), at }
    }

    /// IQs of type set with a child in `namespace`.
    pub const fn iq_set(namespace: &'static str, at: At) -> Self {
        Interest { wanted: Wanted::IqSet(namespace), at }
    }

    /// Every presence.
    pub const fn presence(at: At) -> Self {
        Interest { wanted: Wanted::Presence, at }
    }

    /// Every message.
    pub const fn message(at: At) -> Self {
        Interest { wanted: Wanted::Message, at }
    }

    /// Whether the entry matches the stanza at this place.
    pub fn matches(&self, stanza: &Stanza, at: At) -> bool {
        use althing_proto::xml::build::ElementExt;

        let payload_in = |namespace| stanza.payload().is_some_and(|payload| payload.is_ns(namespace));
        self.at.meets(at)
            && match (self.wanted, stanza.kind()) {
                (Wanted::IqGet(namespace), Kind::Iq(IqType::Get))
                | (Wanted::IqSet(namespace), Kind::Iq(IqType::Set)) => payload_in(namespace),
                (Wanted::Presence, Kind::Presence(_)) | (Wanted::Message, Kind::Message(_)) => true,
                _ => false,
            }
    }
}

/// A registered module.
pub struct Member {
    /// The module.
    pub module: &'static dyn Module,
    /// The name of the module.
    pub name: &'static str,
    /// The metrics of the module.
    pub counts: ModuleMetrics,
    /// The background jobs of the module.
    pub queue: Arc<Queue>,
}

/// The modules of a node.
#[derive(Default)]
pub struct Registry {
    members: Vec<Member>,
    /// For each stage except [`Module::process`], the indexes of the modules that take part in it, in registry order.
    preprocessors: Vec<usize>,
    postprocessors: Vec<usize>,
    filters: Vec<usize>,
    /// For each kind of stanza, the interests with the index of their module, in registry order.
    iq: Vec<(Interest, usize)>,
    presence: Vec<(Interest, usize)>,
    message: Vec<(Interest, usize)>,
}

impl Registry {
    /// Registers `modules`. Their order applies in each stage. Their metrics are counted but not exported.
    pub fn new(modules: impl IntoIterator<Item = &'static dyn Module>) -> Self {
        Self::counted(modules, |_| ModuleMetrics::default())
    }

    /// Registers `modules`. `counts` returns the metrics for the name of a module.
    pub fn counted(
        modules: impl IntoIterator<Item = &'static dyn Module>,
        counts: impl Fn(&str) -> ModuleMetrics,
    ) -> Self {
        let members = modules.into_iter().map(|module| {
            let name = module.spec().name;
            let counts = counts(name);
            let queue = Arc::new(Queue::new(name, module.capacity(), counts.clone()));
            Member { module, name, counts, queue }
        });
        let mut registry = Registry { members: members.collect(), ..Registry::default() };

        for (index, member) in registry.members.iter().enumerate() {
            for stage in member.module.stages() {
                match stage {
                    Stage::Preprocess => registry.preprocessors.push(index),
                    Stage::Postprocess => registry.postprocessors.push(index),
                    Stage::Filter => registry.filters.push(index),
                }
            }

            for interest in member.module.interests() {
                let list = match interest.wanted {
                    Wanted::IqGet(_) | Wanted::IqSet(_) => &mut registry.iq,
                    Wanted::Presence => &mut registry.presence,
                    Wanted::Message => &mut registry.message,
                };
                list.push((*interest, index));
            }
        }
        registry
    }

    /// All registered modules, in order.
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// The modules that take part in a stage, in order.
    fn in_stage(&self, stage: Stage) -> impl Iterator<Item = &Member> {
        let members = match stage {
            Stage::Preprocess => &self.preprocessors,
            Stage::Postprocess => &self.postprocessors,
            Stage::Filter => &self.filters,
        };
        members.iter().filter_map(|at| self.members.get(*at))
    }

    /// All modules, in order.
    pub fn modules(&self) -> impl Iterator<Item = &'static dyn Module> + '_ {
        self.members.iter().map(|member| member.module)
    }

    /// The modules that process `stanza` at this place, each once, in order.
    pub fn interested<'a>(&'a self, stanza: &'a Stanza, at: At) -> impl Iterator<Item = &'a Member> + 'a {
        let list = match stanza.kind() {
            Kind::Iq(_) => &self.iq,
            Kind::Presence(_) => &self.presence,
            Kind::Message(_) => &self.message,
        };
        let mut last = None;
        list.iter().filter_map(move |(interest, module)| {
            if last == Some(*module) || !interest.matches(stanza, at) {
                return None;
            }
            last = Some(*module);
            self.members.get(*module)
        })
    }
}

thread_local! {
    static PREPROCESSED: Cell<u32> = const { Cell::new(0) };
    static PROCESSED: Cell<u32> = const { Cell::new(0) };
    static POSTPROCESSED: Cell<u32> = const { Cell::new(0) };
}

/// Whether the calls of this pass are timed. One pass in [`SAMPLED`] is.
struct CallTimer(bool);

impl CallTimer {
    fn of(stage: &'static LocalKey<Cell<u32>>) -> Self {
        let passed = stage.get() + 1;
        stage.set(passed % SAMPLED);
        CallTimer(passed == SAMPLED)
    }

    fn time<R>(&self, member: &Member, call: impl FnOnce() -> R) -> R {
        if !self.0 {
            return call();
        }
        let began = Instant::now();
        let result = call();
        member.counts.computed(began.elapsed().as_secs_f64());
        result
    }
}

/// Stage 1: the modules that declare it check every packet and may block it.
pub fn preprocess(registry: &Registry, packet: &Packet, view: &View<'_>) -> Verdict {
    preprocess_from(registry, packet, view, 0).1
}

/// As [`preprocess`], but skips the first `asked` modules. Returns the number of modules called so far, and the decision.
pub fn preprocess_from(
    registry: &Registry,
    packet: &Packet,
    view: &View<'_>,
    mut asked: usize,
) -> (usize, Verdict) {
    let watch = CallTimer::of(&PREPROCESSED);
    for member in registry.in_stage(Stage::Preprocess).skip(asked) {
        asked += 1;
        let verdict = watch.time(member, || member.module.preprocess(packet, view));
        if !matches!(verdict, Verdict::Pass) {
            debug!(stop = "pipeline.preprocess", module = member.name);
            return (asked, verdict);
        }
    }
    (asked, Verdict::Pass)
}

/// Stage 2: calls every interested module. Returns `None` if no module has handled the packet. Effects that are available at once
/// do not wait for those of other modules.
pub fn process(registry: &Registry, packet: &Packet, view: &View<'_>) -> Option<Effects> {
    let mut handled = None;
    let mut waiting = None;
    let watch = CallTimer::of(&PROCESSED);
    for member in registry.interested(&packet.stanza, packet.at()) {
        let outcome = watch.time(member, || member.module.process(packet, view));
        let Some(effects) = immediate_effects(member, packet, outcome, &mut waiting) else { continue };
        debug!(stop = "pipeline.process", module = member.name);
        match &mut handled {
            None => handled = Some(effects),
            Some(handled) => handled.extend(effects),
        }
    }
    if let Some(future) = waiting {
        handled.get_or_insert_default().push(Effect::Later(Later(future)));
    }
    handled
}

/// Returns the immediate effects of a module's outcome, or `None` if it has not handled the packet. A future of the outcome is
/// added to `waiting`.
fn immediate_effects(
    member: &Member,
    packet: &Packet,
    outcome: Outcome,
    waiting: &mut Option<BoxFuture<'static, Effects>>,
) -> Option<Effects> {
    let in_background =
        |future| Effect::Background(Job::new(Arc::clone(&member.queue), packet.clone(), future));
    let effects = match outcome {
        Outcome::Pass => return None,
        Outcome::Done(effects) => effects,
        Outcome::First(mut effects, future) => {
            effects.push(in_background(future));
            effects
        }
        Outcome::Later(future) => {
            let counts = member.counts.clone();
            let began = Instant::now();
            let timed = async move {
                let effects = future.await;
                counts.waited(began.elapsed().as_secs_f64());
                effects
            };
            *waiting = Some(match waiting.take() {
                None => Box::pin(timed),
                Some(first) => Box::pin(async move {
                    let (mut effects, more) = futures_util::future::join(first, timed).await;
                    effects.extend(more);
                    effects
                }),
            });
            Vec::new()
        }
        Outcome::Background(future) => vec![in_background(future)],
    };

    member.counts.handled();
    Some(effects)
}

/// Stage 3: for packets that no module has handled. By default, the sender's packet is routed and the receiver's packet is
/// delivered. An unknown request to the server or an account is refused with `service-unavailable` (RFC 6120 §8.4, RFC 6121
/// §8.5.1).
pub fn postprocess(registry: &Registry, packet: &Packet, view: &View<'_>) -> Effects {
    let timer = CallTimer::of(&POSTPROCESSED);
    for member in registry.in_stage(Stage::Postprocess) {
        let outcome = timer.time(member, || member.module.postprocess(packet, view));
        let mut waiting = None;
        if let Some(mut effects) = immediate_effects(member, packet, outcome, &mut waiting) {
            debug!(stop = "pipeline.postprocess", module = member.name);
            effects.extend(waiting.map(|future| Effect::Later(Later(future))));
            return effects;
        }
    }

    match (&packet.pass, packet.stanza.kind()) {
        (Pass::Outbound, _) => vec![Effect::Route(packet.stanza.clone())],
        (Pass::Inbound, _) => vec![Effect::Deliver(packet.stanza.clone())],
        (_, Kind::Iq(IqType::Get | IqType::Set)) => {
            // R13: the child of the request has no namespace of its own, so its meaning is undefined (RFC 6120 §8.4).
            let lacks_namespace =
                packet.stanza.payload().is_none_or(|child| child.is_ns(ns::CLIENT) || child.is_ns(""));
            let condition = if lacks_namespace {
                StanzaCondition::BadRequest
            } else {
                StanzaCondition::ServiceUnavailable
            };
            refusal(packet, condition)
        }
        // RFC 6120 §8.2.3 rule 4: an unexpected answer gets no reply.
        (_, Kind::Iq(_)) => Vec::new(),
        // Nobody reads messages to the server itself, and presence to it has no meaning.
        (_, Kind::Message(_)) => refusal(packet, StanzaCondition::ServiceUnavailable),
        (_, Kind::Presence(_)) => Vec::new(),
    }
}

/// Stage 4: every resulting stanza passes all filters. One `false` discards the effect.
pub fn filter(registry: &Registry, effect: &Effect, view: &View<'_>) -> bool {
    if registry.filters.is_empty() {
        return true;
    }
    let stanzas = match effect {
        Effect::Route(stanza) | Effect::Deliver(stanza) => std::slice::from_ref(stanza),
        Effect::Copies(stanzas) => stanzas,
        _ => return true,
    };
    registry.in_stage(Stage::Filter).all(|member| {
        let is_allowed = stanzas.iter().all(|stanza| member.module.filter(stanza, view));
        if !is_allowed {
            debug!(stop = "pipeline.filter", module = member.name);
        }
        is_allowed
    })
}

#[cfg(test)]
pub(crate) mod tests;
