//! Applies the rules of `[filters]` to a message where it enters the server: in its sender's session, in the intake of another
//! server or a component, or where an application submits it. Each of these keeps the order, and delays the acknowledgement.
//!
//! | file | content |
//! |---|---|
//! | `message.rs` | the receivers, kinds and texts of a stanza; rewriting it |
//! | `rules.rs` | the conditions of the rules |
//! | `hook.rs` | the URL of a rule: requests, turns and outages |
//! | `plugins.rs` | the hooks of plug-ins, which follow the rules |

mod hook;
mod message;
pub mod plugins;
mod rules;

use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use serde::Serialize;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tracing::debug;

use althing_base::config::{Config, FilterKind, FilterOutage, FilterRelation};
use althing_base::metrics::{ChatStage, ChatTimer, Dropped, NodeMetrics};
use althing_base::runtime::shares::Holder;
use althing_cluster::boxed;
use althing_cluster::incidents::Incident;
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{Stanza, StanzaCondition, StanzaError};

use super::rooms::sender_check;
use super::rooms::subscription_requests::as_invitation;
use super::servers::strangers;
use crate::core::context::NodeContext;
use crate::core::module::RuleReport;
use crate::core::screening::{FilterVerdict, Screening};
use crate::core::why::{Event, Reason, describe_error};
use hook::{Answer, Hook, HookError};
use message::{Message, Receiver};
use rules::{Action, Rule};
pub use rules::{RuleError, Rules};

const DEFAULT_REASON: &str = "a server rule does not permit this message";
const OUTAGE_REASON: &str = "the server cannot check this message now: try again later";

/// The rules that are in force on a node.
pub struct ActiveRules(ArcSwap<Rules>);

impl ActiveRules {
    pub(crate) fn new(rules: Rules, metrics: &NodeMetrics) -> Self {
        create_counters(&rules, metrics);
        ActiveRules(ArcSwap::from_pointee(rules))
    }

    /// Puts other rules in force. A message that waits for a verdict keeps the old ones.
    pub fn replace(&self, rules: Rules, metrics: &NodeMetrics) {
        create_counters(&rules, metrics);
        self.0.store(Arc::new(rules));
    }
}

fn create_counters(rules: &Rules, metrics: &NodeMetrics) {
    use RuleResult::{Drop, Outage, Pass, Refuse, Report, Rewrite};
    for rule in rules.iter() {
        let results: &[RuleResult] = match rule.action {
            Action::Pass => &[Pass],
            Action::Refuse => &[Refuse],
            Action::Drop => &[Drop],
            Action::Report => &[Report],
            Action::Ask(_) => &[Pass, Refuse, Rewrite, Outage],
        };
        results.iter().for_each(|result| metrics.filters.count(&rule.name, result.name(), 0));
    }
}

/// Where a stanza enters the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Entrance {
    /// The session of its sender.
    Client,
    /// Another server, or a component.
    Peer,
    /// The application with this number.
    Application(u64),
}

impl Entrance {
    /// Whose share of a busy filter a stanza of `from` takes.
    pub fn holder(self, from: &Jid, hasher: &RandomState) -> Holder {
        let group = match self {
            Entrance::Client => None,
            Entrance::Peer => Some(hasher.hash_one(("site", strangers::site_of(from.domain().as_str())))),
            Entrance::Application(number) => Some(hasher.hash_one(("application", number))),
        };
        Holder { sender: hasher.hash_one((from.node(), from.domain())), group }
    }
}

/// What a rule has done with a message that it matches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RuleResult {
    Pass,
    Refuse,
    Drop,
    Report,
    Rewrite,
    Outage,
}

impl RuleResult {
    fn name(self) -> &'static str {
        match self {
            RuleResult::Pass => "pass",
            RuleResult::Refuse => "refuse",
            RuleResult::Drop => "drop",
            RuleResult::Report => "report",
            RuleResult::Rewrite => "rewrite",
            RuleResult::Outage => "outage",
        }
    }
}

/// A rule has matched a message for one of its receivers.
struct Match<'a> {
    rule: &'a Rule,
    message: &'a Message,
    receiver: &'a Receiver,
    result: RuleResult,
    /// How long the message has waited for the URL, if there is one.
    waited: Option<Duration>,
    error: Option<&'a HookError>,
    /// Whether the rule refuses or drops the message.
    is_stopped: bool,
}

impl<'a> Match<'a> {
    /// The event for a message that the rule has stopped. It names only the rule, because a web service may quote the message.
    fn event(&self) -> Event<'a> {
        let reason = match (&self.rule.action, self.error) {
            (_, Some(_)) => Reason::FilterServiceFailed,
            (Action::Ask(_), None) => Reason::FilterServiceRefused,
            (Action::Drop, None) => Reason::FilterDropped,
            (_, None) => Reason::FilterRefused,
        };
        let is_answered = reason != Reason::FilterDropped && !is_copy_of_room(self.receiver);
        let event = Event::stanza(reason, &self.message.stanza).to(&self.receiver.address);
        event.detail(&self.rule.name).answered_if(is_answered)
    }
}

/// What the rules need of a node. [`try_rules`] has none.
trait Environment: Sync {
    fn is_stranger(&self, account: &BareJid, sender: &BareJid) -> impl Future<Output = bool> + Send;
    fn record(&self, found: &Match<'_>);
}

impl Environment for Arc<NodeContext> {
    fn is_stranger(&self, account: &BareJid, sender: &BareJid) -> impl Future<Output = bool> + Send {
        Box::pin(strangers::is_stranger(self, account, sender))
    }

    fn record(&self, found: &Match<'_>) {
        let Match { rule, message, receiver, result, waited, .. } = found;
        let from = &message.from;
        let to = &receiver.address;
        debug!(rule = rule.name, %from, %to, reason = result.name(), "filter rule matches");
        self.metrics.filters.count(&rule.name, result.name(), 1);
        if found.is_stopped {
            NodeContext::record(self, found.event());
        }

        if let Some(waited) = waited {
            self.metrics.filters.record_question(*waited);
            self.incidents().update(
                Incident::FilterUrl,
                &rule.name,
                (*result == RuleResult::Outage).then_some(""),
            );
        }
        if *result == RuleResult::Report {
            let rule = rule.name.clone();
            let text = message.texts.join("\n");
            let report = RuleReport { rule, from: from.clone(), to: to.clone(), text };
            self.modules.modules().for_each(|module| module.on_rule_report(self, &report));
        }
    }
}

/// Whether the node has any rule.
pub(crate) fn has_rules(node: &NodeContext) -> bool {
    !node.config().filters.rules.is_empty()
}

/// Begins to apply the rules, and then the hooks of plug-ins, to a stanza whose `from` is checked.
pub(crate) fn screen(node: &Arc<NodeContext>, stanza: &Stanza, entrance: Entrance) -> Screening {
    screen_permitted(node, stanza, entrance, false)
}

/// As [`screen`]. Before the hooks of a message to a room, the room is asked about the sender, unless that `is_permitted`.
pub(crate) fn screen_permitted(
    node: &Arc<NodeContext>,
    stanza: &Stanza,
    entrance: Entrance,
    is_permitted: bool,
) -> Screening {
    let hooks = plugins::interested_in(node, stanza.element());
    let invitation = as_invitation(&node.config(), stanza);
    let judged = invitation.as_ref().unwrap_or(stanza);
    let receivers = if has_rules(node) { message::receivers(&node.config(), judged) } else { Vec::new() };
    if receivers.is_empty() && hooks.is_none() {
        return Screening::PASS;
    }

    let rules = node.state::<ActiveRules>().0.load_full();
    let node = Arc::clone(node);
    let stanza = stanza.clone();
    let (turn, has_turn) = oneshot::channel();
    let verdict = Box::pin(async move {
        let verdict = if receivers.is_empty() {
            FilterVerdict::Pass
        } else {
            let is_request = invitation.is_some();
            let judged = invitation.unwrap_or_else(|| stanza.clone());
            let timer = start_timer(&node, &stanza, entrance, ChatStage::Filters);
            let verdict = judge(&rules, judged, &receivers, entrance, &node).await;
            stop_timer(timer, &verdict);
            if is_request { for_subscription_request(verdict) } else { verdict }
        };

        let (hooks, stanza) = match (hooks, &verdict) {
            (Some(hooks), FilterVerdict::Pass) => (hooks, stanza),
            (Some(hooks), FilterVerdict::Rewrite(rewritten)) => (hooks, rewritten.clone()),
            _ => return verdict,
        };
        if !is_permitted
            && let Some(room) = sender_check::room_of(&node, &stanza)
            && let Some(error) = Box::pin(sender_check::final_refusal(&node, &room, &stanza, has_turn)).await
        {
            let detail = describe_error(&error);
            NodeContext::record(
                &node,
                Event::stanza(Reason::RoomRefused, &stanza).detail(&detail).answered(),
            );
            return FilterVerdict::Refuse(error);
        }

        let timer = start_timer(&node, &stanza, entrance, ChatStage::Plugins);
        let plugin_verdict = hooks.screen(node, stanza, entrance).await;
        stop_timer(timer, &plugin_verdict);
        match plugin_verdict {
            FilterVerdict::Pass => verdict,
            other => other,
        }
    });
    Screening::start(verdict, turn)
}

/// An application can have any number of requests, which then wait for its own share. So its messages are not timed.
fn start_timer(node: &NodeContext, stanza: &Stanza, entrance: Entrance, stage: ChatStage) -> ChatTimer {
    match entrance {
        Entrance::Client | Entrance::Peer => node.metrics.chats.begin(stanza, stage),
        Entrance::Application(_) => ChatTimer::default(),
    }
}

fn stop_timer(timer: ChatTimer, verdict: &FilterVerdict) {
    match verdict {
        FilterVerdict::Pass | FilterVerdict::Rewrite(_) => timer.pause(),
        FilterVerdict::Refuse(_) | FilterVerdict::Drop => timer.discard(),
    }
}

/// The verdict on a request to subscribe another user, from that on its [invitation](as_invitation).
fn for_subscription_request(verdict: FilterVerdict) -> FilterVerdict {
    match verdict {
        // The request has no text to replace.
        FilterVerdict::Pass | FilterVerdict::Rewrite(_) => FilterVerdict::Pass,
        // RFC 6120 §8.2.3: a request needs a response.
        FilterVerdict::Drop => FilterVerdict::Refuse(violation(None)),
        FilterVerdict::Refuse(error) => FilterVerdict::Refuse(error),
    }
}

/// Performs a verdict on `stanza`. Returns the stanza that continues; or else the error for its sender, if it gets one.
pub(crate) fn enforce(
    node: &NodeContext,
    stanza: Stanza,
    screening: Screening,
) -> Result<Stanza, Option<Stanza>> {
    match screening.into_verdict() {
        FilterVerdict::Pass => Ok(stanza),
        FilterVerdict::Rewrite(rewritten) => Ok(rewritten.with_original(stanza)),
        FilterVerdict::Refuse(error) => Err(stanza.error(error)),
        FilterVerdict::Drop => {
            node.metrics.dropped(Dropped::Filter);
            Err(None)
        }
    }
}

/// The verdict on a message. With several receivers, the strictest one holds for all.
async fn judge(
    rules: &Rules,
    stanza: Stanza,
    receivers: &[Receiver],
    entrance: Entrance,
    environment: &impl Environment,
) -> FilterVerdict {
    let Some(message) = Message::read(stanza) else { return FilterVerdict::Pass };
    let case = Case { rules, message: &message, text_matches: OnceLock::new(), entrance, environment };
    let verdicts = join_all(receivers.iter().map(|receiver| case.judge_for(receiver))).await;
    let leniency = |verdict: &FilterVerdict| match verdict {
        FilterVerdict::Drop => 0,
        FilterVerdict::Refuse(_) => 1,
        FilterVerdict::Rewrite(_) => 2,
        FilterVerdict::Pass => 3,
    };
    verdicts.into_iter().min_by_key(leniency).unwrap_or(FilterVerdict::Pass)
}

/// One message before the rules.
struct Case<'a, E> {
    rules: &'a Rules,
    message: &'a Message,
    /// The rules whose `text` occurs in the message. It is searched once, when the first rule needs it.
    text_matches: OnceLock<Vec<usize>>,
    entrance: Entrance,
    environment: &'a E,
}

/// A message that a URL has rewritten.
struct Rewritten {
    message: Message,
    text_matches: OnceLock<Vec<usize>>,
}

impl<E: Environment> Case<'_, E> {
    async fn judge_for(&self, receiver: &Receiver) -> FilterVerdict {
        let mut rewritten = None::<Rewritten>;
        let mut relation = None;
        for (number, rule) in self.rules.iter().enumerate() {
            let (message, text_matches) = match &rewritten {
                Some(Rewritten { message, text_matches }) => (message, text_matches),
                None => (self.message, &self.text_matches),
            };
            let has_text =
                || text_matches.get_or_init(|| self.rules.search(&message.texts)).contains(&number);
            if !rule.matches_envelope(&message.from, receiver) || rule.has_text() && !has_text() {
                continue;
            }
            if let Some(wanted) = rule.relation {
                if relation.is_none() {
                    relation = self.relation_to(receiver).await;
                }
                if relation != Some(wanted) {
                    continue;
                }
            }

            let record = |result| {
                self.environment.record(&Match {
                    rule,
                    message,
                    receiver,
                    result,
                    waited: None,
                    error: None,
                    is_stopped: matches!(result, RuleResult::Refuse | RuleResult::Drop),
                });
            };
            match &rule.action {
                Action::Pass => {
                    record(RuleResult::Pass);
                    break;
                }
                Action::Refuse => {
                    record(RuleResult::Refuse);
                    return refusal(receiver, violation(rule.reason.as_deref()));
                }
                Action::Drop => {
                    record(RuleResult::Drop);
                    return FilterVerdict::Drop;
                }
                Action::Report => record(RuleResult::Report),
                Action::Ask(hook) => {
                    let verdict = boxed::future(self.ask(rule, hook, message, receiver)).await;
                    match verdict {
                        FilterVerdict::Pass => {}
                        FilterVerdict::Rewrite(stanza) => {
                            rewritten = Message::read(stanza)
                                .map(|message| Rewritten { message, text_matches: OnceLock::new() });
                        }
                        FilterVerdict::Refuse(_) | FilterVerdict::Drop => return verdict,
                    }
                }
            }
        }

        rewritten.map_or(FilterVerdict::Pass, |rewritten| FilterVerdict::Rewrite(rewritten.message.stanza))
    }

    /// `None` unless a user of this server is written to in person.
    async fn relation_to(&self, receiver: &Receiver) -> Option<FilterRelation> {
        if !receiver.is_account || is_copy_of_room(receiver) {
            return None;
        }
        let account = receiver.address.to_bare();
        let sender = self.message.from.to_bare();
        let is_stranger = self.environment.is_stranger(&account, &sender).await;
        Some(if is_stranger { FilterRelation::Stranger } else { FilterRelation::Contact })
    }

    async fn ask(&self, rule: &Rule, hook: &Hook, message: &Message, receiver: &Receiver) -> FilterVerdict {
        let began = Instant::now();
        let answer = hook.ask(&rule.name, message, receiver, self.entrance).await;
        let unchecked =
            || refusal(receiver, StanzaError::new(StanzaCondition::ResourceConstraint, OUTAGE_REASON));
        let (result, verdict) = match &answer {
            Ok(Answer::Pass) => (RuleResult::Pass, FilterVerdict::Pass),
            Ok(Answer::Rewrite(stanza)) => (RuleResult::Rewrite, FilterVerdict::Rewrite(stanza.clone())),
            Ok(Answer::Refuse(reason)) => {
                let reason = reason.as_deref().or(rule.reason.as_deref());
                (RuleResult::Refuse, refusal(receiver, violation(reason)))
            }
            Err(HookError::Declined(_)) => (RuleResult::Refuse, unchecked()),
            Err(_) if hook.outage == FilterOutage::Pass => (RuleResult::Outage, FilterVerdict::Pass),
            Err(_) => (RuleResult::Outage, unchecked()),
        };
        let waited = Some(began.elapsed());
        let error = answer.as_ref().err();
        let is_stopped = matches!(verdict, FilterVerdict::Refuse(_) | FilterVerdict::Drop);
        self.environment.record(&Match { rule, message, receiver, result, waited, error, is_stopped });
        verdict
    }
}

/// Whether the message is the copy that a room of another server or a component sends to one of its occupants.
fn is_copy_of_room(receiver: &Receiver) -> bool {
    receiver.is_account && receiver.kinds == [FilterKind::Groupchat]
}

fn violation(reason: Option<&str>) -> StanzaError {
    StanzaError::new(StanzaCondition::PolicyViolation, reason.unwrap_or(DEFAULT_REASON))
}

/// A room gets no error, because it would remove the occupant (XEP-0045 §18.1.2).
fn refusal(receiver: &Receiver, error: StanzaError) -> FilterVerdict {
    if is_copy_of_room(receiver) { FilterVerdict::Drop } else { FilterVerdict::Refuse(error) }
}

/// A rule that has matched in [`try_rules`].
#[derive(Debug, Serialize)]
pub struct TrialStep {
    /// The name of the rule.
    pub rule: String,
    /// The receiver for which it has matched.
    pub to: Jid,
    /// As in `althing_filter_matches_total`.
    pub result: &'static str,
    /// Why the URL has given no valid answer.
    pub error: Option<String>,
}

struct Trial {
    is_stranger: bool,
    steps: parking_lot::Mutex<Vec<TrialStep>>,
}

impl Environment for Trial {
    fn is_stranger(&self, account: &BareJid, sender: &BareJid) -> impl Future<Output = bool> + Send {
        std::future::ready(self.is_stranger && !strangers::is_always_known(account, sender))
    }

    fn record(&self, Match { rule, receiver, result, error, .. }: &Match<'_>) {
        self.steps.lock().push(TrialStep {
            rule: rule.name.clone(),
            to: receiver.address.clone(),
            result: result.name(),
            error: error.map(ToString::to_string),
        });
    }
}

/// Applies the rules of `config` to a stanza, without a node. URLs are asked, but nothing is reported or counted.
///
/// # Errors
/// A rule cannot be loaded.
pub async fn try_rules(
    config: &Config,
    stanza: Stanza,
    relation: FilterRelation,
) -> Result<(Vec<TrialStep>, FilterVerdict), RuleError> {
    let rules = Rules::load(config)?;
    let receivers = message::receivers(config, &stanza);
    let trial = Trial { is_stranger: relation == FilterRelation::Stranger, steps: Default::default() };
    let verdict = judge(&rules, stanza, &receivers, Entrance::Client, &trial).await;
    Ok((trial.steps.into_inner(), verdict))
}
