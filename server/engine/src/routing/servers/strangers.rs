//! Limits what the users of another domain can send to people who do not know them.
//!
//! A *first contact* is a subscription request, a join of a room, or the first message or invitation to an account, unless the
//! sender is in the roster of that account. Each node limits their rate for each domain, and remembers the conversations that it
//! has admitted.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::sync::Arc;

use parking_lot::Mutex;
use tracing::debug;

use althing_base::metrics::IncomingEvent;
use althing_base::rules::delivery_rules::policy_of;
use althing_base::rules::published_presence::PublishedPresence;
use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::ns;
use althing_proto::stanza::{Kind, MessageType, PresenceType, Stanza, StanzaCondition, StanzaError};
use althing_storage::{GetRosterItem, LoadRoster};

use crate::core::context::NodeContext;
use crate::core::effect::{Effect, Later};
use crate::core::pipeline::Effects;
use crate::core::why::{Event, Reason};
use crate::routing::{Next, block_lists, rooms};

/// A domain can use the first contacts of this many minutes at once, as when its users join our rooms after a restart.
const BURST_MINUTES: u32 = 5;

/// A domain gets one of this many parts of `limits.pending_subscriptions`.
const PENDING_PARTS: usize = 4;

/// All domains of a [site](site_of) together get this many times the limits of one domain.
const DOMAINS_PER_SITE: u32 = 2;

/// The labels below which the registries of many countries give out names.
const REGISTRY_LABELS: [&str; 8] = ["ac", "co", "com", "edu", "gov", "net", "or", "org"];

/// Number of conversations in each of the two generations that a node remembers.
const MAX_CONVERSATIONS: usize = 100_000;

/// The first contacts that this node has admitted.
#[derive(Debug, Default)]
pub struct Strangers(Mutex<Admitted>);

/// The rates and the conversations, by hashes.
#[derive(Debug, Default)]
struct Admitted {
    domains: Limiter,
    sites: Limiter,
    recent: HashSet<u64>,
    older: HashSet<u64>,
}

impl Admitted {
    /// Whether the conversation is known. If so, it counts as recent again.
    fn recall(&mut self, conversation: u64) -> bool {
        if self.older.remove(&conversation) {
            self.remember(conversation);
        }
        self.recent.contains(&conversation)
    }

    fn remember(&mut self, conversation: u64) {
        if self.recent.len() >= MAX_CONVERSATIONS {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(conversation);
    }

    /// Counts a first contact, unless its domain or its site is above the rate.
    fn admit(&self, domain: u64, site: u64, per_minute: u32) -> bool {
        let rate = |count: u32| Rate::per_hour(count.saturating_mul(60), count.saturating_mul(BURST_MINUTES));
        self.domains.admit(domain, rate(per_minute))
            && self.sites.admit(site, rate(per_minute.saturating_mul(DOMAINS_PER_SITE)))
    }
}

/// The ways in which a stranger can get attention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ContactAttempt {
    Subscription,
    Join,
    Message,
}

/// Checks the stanzas of one stream.
#[derive(Debug, Default)]
pub(super) struct StrangerFilter {
    /// Held while a subscription request is counted and stored, so that simultaneous ones cannot exceed the share of their domain.
    subscriptions: Arc<tokio::sync::Mutex<()>>,
}

impl StrangerFilter {
    /// Returns the effects that route the stanza, or those that refuse it.
    pub(super) fn check(&self, node: &Arc<NodeContext>, stanza: Stanza) -> Next {
        if block_lists::is_from_listed_sender(node, &stanza) {
            let node = Arc::clone(node);
            return Next::Wait(Box::pin(async move {
                let refusal = block_lists::refusal(&node, &stanza).await;
                refusal.unwrap_or_else(|| vec![Effect::Route(stanza)])
            }));
        }

        let invitation = rooms::subscription_requests::as_invitation(&node.config(), &stanza);
        let contact = invitation.as_ref().unwrap_or(&stanza);
        let (Some(attempt), Some(from), Some(to)) =
            (contact_attempt_of(node, contact), contact.from(), contact.to())
        else {
            return Next::Effects(vec![Effect::Route(stanza)]);
        };

        let conversation = node.seen_keys.hash_one((from.node(), from.domain(), to.node(), to.domain()));
        if attempt != ContactAttempt::Subscription && node.state::<Strangers>().0.lock().recall(conversation)
        {
            return Next::Effects(vec![Effect::Route(stanza)]);
        }

        let node = Arc::clone(node);
        let sender = from.to_bare();
        let receiver = to.to_bare();
        let subscriptions = Arc::clone(&self.subscriptions);
        Next::Wait(Box::pin(async move {
            let is_contact = attempt != ContactAttempt::Join && is_in_roster(&node, &receiver, &sender).await;
            if !is_contact && !admit(&node, sender.domain().as_str()) {
                return refuse(
                    &node,
                    &stanza,
                    "federation.strangers_per_minute",
                    "too many users of your domain are messaging strangers: try again later",
                );
            }

            if attempt != ContactAttempt::Subscription {
                node.state::<Strangers>().0.lock().remember(conversation);
            } else if !is_contact {
                let turn = subscriptions.lock_owned().await;
                if !has_capacity_for_request(&node, &receiver, &sender).await {
                    return refuse(
                        &node,
                        &stanza,
                        "limits.pending_subscriptions",
                        "too many requests from your domain are awaiting a response",
                    );
                }
                let end_turn = Later(Box::pin(async move {
                    drop(turn);
                    Effects::new()
                }));
                return vec![Effect::Route(stanza), Effect::Later(end_turn)];
            }
            vec![Effect::Route(stanza)]
        }))
    }
}

/// Whether a stanza is a message, an invitation or a subscription request that a user of this server would see.
pub(crate) fn seeks_attention_of_account(node: &NodeContext, stanza: &Stanza) -> bool {
    contact_attempt_of(node, stanza).is_some_and(|attempt| attempt != ContactAttempt::Join)
}

fn contact_attempt_of(node: &NodeContext, stanza: &Stanza) -> Option<ContactAttempt> {
    let to = stanza.to().filter(|to| to.node().is_some())?;
    let element = stanza.element();
    let is_account = || node.serves(to.domain().as_str());
    match stanza.kind() {
        Kind::Presence(PresenceType::Subscribe) => is_account().then_some(ContactAttempt::Subscription),
        Kind::Presence(PresenceType::Available) => {
            let may_join = element.has_child("x", ns::MUC) || node.config().compatibility.plain_joins;
            (may_join && rooms::is_room(node, to)).then_some(ContactAttempt::Join)
        }
        Kind::Message(MessageType::Chat | MessageType::Normal | MessageType::Headline) if is_account() => {
            let is_shown = element.has_child("body", ns::CLIENT)
                || element.has_child("x", ns::DIRECT_INVITATION)
                || element.get_child("x", ns::MUC_USER).is_some_and(|x| x.has_child("invite", ns::MUC_USER));
            (is_shown || policy_of(stanza).is_pending).then_some(ContactAttempt::Message)
        }
        _ => None,
    }
}

/// Whether `sender` is neither in the roster of `account`, nor that account, nor its server.
pub async fn is_stranger(node: &NodeContext, account: &BareJid, sender: &BareJid) -> bool {
    !is_always_known(account, sender) && !is_in_roster(node, account, sender).await
}

/// Whether `sender` is `account` or its server.
pub(crate) fn is_always_known(account: &BareJid, sender: &BareJid) -> bool {
    sender == account || sender.node().is_none() && sender.domain() == account.domain()
}

/// Whether `account` has `contact` in its roster. If the store does not answer, the sender counts as a stranger.
async fn is_in_roster(node: &NodeContext, account: &BareJid, contact: &BareJid) -> bool {
    let item = node.storage.ask(GetRosterItem { owner: account.clone(), contact: contact.clone() }).await;
    item.is_ok_and(|item| item.is_some_and(|item| item.listed))
}

fn admit(node: &NodeContext, domain: &str) -> bool {
    let per_minute = node.config().federation.strangers_per_minute;
    let [domain, site] = [domain, site_of(domain)].map(|name| node.seen_keys.hash_one(name));
    per_minute == 0 || node.state::<Strangers>().0.lock().admit(domain, site, per_minute)
}

/// Whether the domain of `sender` has not used up its share of the requests that wait for an answer of `account`.
async fn has_capacity_for_request(node: &NodeContext, account: &BareJid, sender: &BareJid) -> bool {
    // Without the store, the request itself fails.
    let Ok(roster) = node.storage.ask(LoadRoster { owner: account.clone() }).await else { return true };
    let others = || roster.items.iter().filter(|item| !item.listed && item.jid != *sender);
    let domain = sender.domain().as_str();
    let share = node.config().limits.pending_subscriptions.div_ceil(PENDING_PARTS);
    let of_domain = others().filter(|item| item.jid.domain().as_str() == domain).count();
    let of_site = others().filter(|item| site_of(item.jid.domain().as_str()) == site_of(domain)).count();
    of_domain < share && of_site < share * DOMAINS_PER_SITE as usize
}

/// The part of a domain that its owner has registered: two labels, or three below a suffix such as `co.uk`. Subdomains cost nothing,
/// so they must not multiply the limits. The Public Suffix List is not used, because it also has services with free subdomains.
pub fn site_of(domain: &str) -> &str {
    let mut labels = domain.rsplit('.');
    let is_country = labels.next().is_some_and(|top| top.len() == 2);
    let is_shared = is_country && labels.next().is_some_and(|second| REGISTRY_LABELS.contains(&second));
    let dot = domain.rmatch_indices('.').nth(if is_shared { 2 } else { 1 });
    dot.and_then(|(dot, _)| domain.get(dot + 1..)).unwrap_or(domain)
}

/// Whether `stanza` is presence from another server, and its sender is neither a contact of the session nor has got its directed
/// presence, as a room has. Such presence is dropped before it can end the session.
pub(crate) fn is_unsolicited_presence(
    node: &NodeContext,
    session: &PublishedPresence,
    stanza: &Stanza,
) -> bool {
    let (Kind::Presence(_), Some(from)) = (stanza.kind(), stanza.from()) else { return false };
    node.is_remote(from) && {
        let sender = from.to_bare();
        !session.has_contact(&sender)
            && !session.addressed().contains(node.seen_keys.hash_one(sender.as_str()))
    }
}

/// `limit` is the configuration key.
fn refuse(node: &NodeContext, stanza: &Stanza, limit: &str, text: &'static str) -> Effects {
    debug!(from = stanza.from().map(Jid::as_str), reason = text, "stanza from a stranger refused");
    node.record(Event::stanza(Reason::StrangerLimit, stanza).detail(limit).answered());
    node.metrics.incoming.count(IncomingEvent::StrangerRefused);
    let error = StanzaError::new(StanzaCondition::ResourceConstraint, text);
    stanza.error(error).map(Effect::Route).into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subdomains_share_the_rate_of_their_site() {
        assert_eq!(
            ["a.b.example.net", "example.net", "net"].map(site_of),
            ["example.net", "example.net", "net"]
        );
        assert_eq!(
            ["a.example.co.uk", "example.com.br", "co.uk", "a.example.uk", "a.co.example"].map(site_of),
            ["example.co.uk", "example.com.br", "co.uk", "example.uk", "co.example"]
        );
        let strangers = Strangers::default();
        let admitted = &mut *strangers.0.lock();
        let passed = |domain, site| (0..20).filter(|_| admitted.admit(domain, site, 1)).count();
        assert_eq!([passed(1, 1), passed(2, 1), passed(3, 1), passed(4, 4)], [5, 5, 0, 5]);
    }

    #[test]
    fn only_conversations_that_continue_are_remembered() {
        let strangers = Strangers::default();
        let admitted = &mut *strangers.0.lock();
        for conversation in 0..3 * MAX_CONVERSATIONS as u64 {
            admitted.remember(conversation);
            assert!(admitted.recall(0));
        }
        assert!(!admitted.recall(1));
        assert!(admitted.recent.len() + admitted.older.len() <= 2 * MAX_CONVERSATIONS);
    }
}
