//! PURE: how the privacy lists of a user apply to a session, and the effects of their changes.

pub mod pushes;

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use althing_base::rules::delivery_rules::is_of_account;
use althing_base::rules::known_presences;
use althing_base::rules::privacy_rules::{Decision, Rules};
use althing_proto::jid::{BareJid, FullJid, Jid};
use althing_proto::privacy::{BlockDelta, Kinds, Lists, PrivacyChanged};
use althing_proto::roster::Subscription;
use althing_proto::stanza::{PresenceType, Stanza};

use super::SessionState;
use crate::core::effect::{Effect, Hidden, SessionChange};
pub use pushes::block_item;

/// The privacy lists of the user, as a session knows them.
#[derive(Debug, Clone)]
pub(crate) struct Privacy {
    version: u64,
    default: Option<u32>,
    /// The list that this session uses instead of the default list.
    active: Option<u32>,
    /// The rules of the list that applies. `None` if it has no rules.
    rules: Option<Arc<Rules>>,
    /// Whether the default list applies, which contains the block list.
    by_default: bool,
    /// Whether the client has asked for the block list (XEP-0191 §3.2) and therefore gets pushes.
    asked_for_blocks: bool,
}

impl Default for Privacy {
    fn default() -> Self {
        Privacy {
            version: 0,
            default: None,
            active: None,
            rules: None,
            by_default: true,
            asked_for_blocks: false,
        }
    }
}

impl Privacy {
    /// The rules of the list that applies, if it has any.
    pub(crate) fn rules(&self) -> Option<Arc<Rules>> {
        self.rules.clone()
    }

    /// Whether the list that applies has rules for roster groups.
    pub(crate) fn by_group(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| rules.by_group())
    }
}

/// Privacy lists that were read from the store, with the rules of the list that applies.
#[derive(Debug, Clone)]
pub struct LoadedPrivacy {
    /// The version and the heads of the lists, and the complete list that applies.
    pub lists: Lists,
    /// The rules of the list that applies.
    pub rules: Option<Arc<Rules>>,
}

/// Returns the available sessions of an account, on all nodes.
pub type SessionsOf<'a> = &'a dyn Fn(&BareJid) -> Vec<FullJid>;

impl SessionState {
    /// Sets the lists of a new session.
    pub fn set_privacy(&mut self, loaded: LoadedPrivacy) {
        self.privacy.version = loaded.lists.version;
        self.privacy.default = loaded.lists.default;
        self.privacy.rules = loaded.rules;
        self.privacy.by_default = true;
    }

    /// The list that this session uses instead of the default list.
    pub fn active_list(&self) -> Option<u32> {
        self.privacy.active
    }

    /// Whether the client gets pushes for changes of the block list.
    pub(crate) fn asked_for_blocks(&self) -> bool {
        self.privacy.asked_for_blocks
    }

    /// The decision of the list that applies about a stanza of this `kind` to or from `peer`. Stanzas of the user's own resources
    /// and of the server are always allowed (XEP-0016 §2.1, XEP-0191 §5).
    pub fn decide(&self, peer: &Jid, kind: Kinds) -> Decision {
        self.decide_by(self.privacy.rules.as_deref(), peer, kind)
    }

    fn decide_by(&self, rules: Option<&Rules>, peer: &Jid, kind: Kinds) -> Decision {
        let Some(rules) = rules else { return Decision::Allow };
        if is_own(peer, &self.account) {
            return Decision::Allow;
        }
        rules.decide(peer, || self.subscription(&peer.to_bare()), kind)
    }

    /// Whether the privacy list permits `peer` to see the presence of this session.
    pub fn may_be_seen_by(&self, peer: &Jid) -> bool {
        self.decide(peer, Kinds::PRESENCE_OUT) == Decision::Allow
    }

    /// Whether the privacy list permits the presence of at least one resource of `contact`.
    pub(crate) fn wants_to_see(&self, contact: &BareJid) -> bool {
        self.decide(contact, Kinds::PRESENCE_IN) == Decision::Allow
            || self.privacy.rules.as_ref().is_some_and(|rules| rules.names_resources())
    }

    /// Sends `stanza` to all who receive the presence of this session (RFC 6121 §4.2.2, §4.4.2): the contacts that the privacy
    /// list permits, and the account itself.
    pub fn broadcast(&self, stanza: Stanza) -> Effect {
        if self.invisible.is_some() {
            // XEP-0186 §3.1.1 rule 1.
            return Effect::FanOut { stanza, to: Vec::new(), hidden: None };
        }
        let viewers = self.viewers(&self.contacts);
        self.fan_out(stanza, self.contacts_with(&viewers), Some(&self.account))
    }

    /// Sends `stanza` to those of `contacts` whom their subscription and the privacy list permit the presence, and to `own`.
    pub(super) fn fan_out<'a>(
        &self,
        stanza: Stanza,
        contacts: impl Iterator<Item = (&'a BareJid, Subscription)>,
        own: Option<&BareJid>,
    ) -> Effect {
        let rules = self.privacy.rules.as_ref();
        let resource_rules = rules.filter(|rules| rules.names_resources());
        let may_see = |contact: &BareJid, subscription: Subscription| {
            rules.is_none_or(|rules| {
                is_own(contact, &self.account)
                    || rules.decide(contact, || subscription, Kinds::PRESENCE_OUT) == Decision::Allow
            })
        };
        let viewers = contacts.filter(|(contact, subscription)| {
            subscription.is_from() && (resource_rules.is_some() || may_see(contact, *subscription))
        });

        let mut to = Vec::new();
        let mut subscriptions = Vec::new();
        for (contact, subscription) in viewers {
            to.push(contact.clone());
            if resource_rules.is_some() {
                subscriptions.push(subscription);
            }
        }
        to.extend(own.cloned());
        let hidden = resource_rules.map(|rules| Box::new(Hidden { rules: Arc::clone(rules), subscriptions }));
        Effect::FanOut { stanza, to, hidden }
    }

    /// Selects the list that this session uses, or the default list. The caller then has to read it.
    pub(crate) fn set_active_list(&mut self, active: Option<u32>) {
        self.privacy.active = active;
    }

    /// Processes a change of the lists. If the change directly follows the known version and is complete, it is applied.
    /// Otherwise, the lists are read again.
    pub(crate) fn on_privacy(
        &mut self,
        change: &PrivacyChanged,
        keys: &RandomState,
        sessions_of: SessionsOf<'_>,
    ) -> Vec<Effect> {
        let known = self.privacy.version;
        if change.version <= known {
            return Vec::new();
        }

        let mut effects: Vec<Effect> =
            change.edited.iter().map(|name| self.list_push(name, change.version)).collect();
        if change.version > known + 1 {
            effects.push(Effect::Session(SessionChange::ReloadPrivacy));
            return effects;
        }

        let default_changed = self.privacy.default != change.default;
        self.privacy.version = change.version;
        self.privacy.default = change.default;
        let applied = self.privacy.active.or(change.default);
        let applies = applied == Some(change.list);
        let before = self.privacy.rules.clone();

        if applies && change.blocks != BlockDelta::None {
            let mut rules = before.clone().unwrap_or_else(|| Arc::new(Rules::empty(keys)));
            // Copied before the change, because the old rules are compared with the new ones.
            let changed = Arc::make_mut(&mut rules);
            match &change.blocks {
                BlockDelta::Blocked(jids) => changed.block(jids),
                BlockDelta::Unblocked(jids) => changed.unblock(jids),
                BlockDelta::None => {}
            }
            self.privacy.rules = Some(rules);
            effects.extend(self.presence_changes(before.as_deref(), keys, sessions_of));
        }

        if self.privacy.asked_for_blocks {
            effects.extend(self.block_push(&change.blocks));
            let affects_default = default_changed || change.default == Some(change.list);
            if affects_default && change.blocks == BlockDelta::None && applied != change.default {
                // This session does not use the changed list, so it does not know its previous content.
                effects.push(Effect::Session(SessionChange::ReloadBlocks));
            }
        }
        if change.reload && (applies || default_changed) {
            effects.push(Effect::Session(SessionChange::ReloadPrivacy));
        }
        effects
    }

    /// Processes lists that were read again.
    pub(crate) fn on_privacy_loaded(
        &mut self,
        loaded: LoadedPrivacy,
        keys: &RandomState,
        sessions_of: SessionsOf<'_>,
    ) -> Vec<Effect> {
        let LoadedPrivacy { lists, rules } = loaded;
        let known = self.privacy.version;
        if lists.version < known {
            // The lists are older than those that the session has.
            return Vec::new();
        }

        let number = lists.list.as_ref().map(|list| list.number);
        let before = std::mem::replace(&mut self.privacy.rules, rules);
        let was_by_default = std::mem::replace(&mut self.privacy.by_default, number == lists.default);
        self.privacy.version = lists.version;
        self.privacy.default = lists.default;
        self.privacy.active = self.privacy.active.filter(|active| Some(*active) == number);

        // Changes for which the client has not got a push.
        let missed = lists.heads.iter().filter(|head| head.changed > known);
        let mut effects: Vec<Effect> = missed.map(|head| self.list_push(&head.name, head.changed)).collect();
        effects.extend(self.presence_changes(before.as_deref(), keys, sessions_of));

        if self.privacy.asked_for_blocks {
            match (was_by_default, self.privacy.by_default) {
                (true, true) => effects.extend(self.compared(before.as_deref(), &lists)),
                _ if lists.version == known => {}
                (false, true) => effects.extend(self.whole_block_list(&lists)),
                (_, false) => effects.push(Effect::Session(SessionChange::ReloadBlocks)),
            }
        }
        effects
    }

    /// The presence to send and to request after the rules have changed from `before`. Contacts see the session disappear or
    /// appear (XEP-0191 §3.3, §3.4; XEP-0016 §2.11), and its client sees the same of contacts (XEP-0016 §2.10).
    fn presence_changes(
        &mut self,
        before: Option<&Rules>,
        keys: &RandomState,
        sessions_of: SessionsOf<'_>,
    ) -> Vec<Effect> {
        let after = self.privacy.rules.clone();
        let after = after.as_deref();
        let names_resources = |rules: Option<&Rules>| rules.is_some_and(Rules::names_resources);
        let is_per_resource = names_resources(before) || names_resources(after);
        let allows =
            |rules: Option<&Rules>, peer: &Jid, kind| self.decide_by(rules, peer, kind) == Decision::Allow;
        let change = |peer: &Jid, kind| match (allows(before, peer, kind), allows(after, peer, kind)) {
            (true, false) => Some(false),
            (false, true) => Some(true),
            _ => None,
        };

        let mut effects = Vec::new();
        let viewers = self.viewers(&self.contacts);
        for (contact, subscription) in self.contacts_with(&viewers) {
            if subscription.is_from()
                && let Some(presence) = self.announced_presence()
            {
                let mut update_peer = |peer: Jid| match change(&peer, Kinds::PRESENCE_OUT) {
                    Some(true) => effects.push(Effect::Route(presence.with_to(peer))),
                    Some(false) => effects.push(Effect::Route(self.unavailable().with_to(peer))),
                    None => {}
                };
                let sessions = if is_per_resource { sessions_of(contact) } else { Vec::new() };
                // The resources of a contact on another server are unknown here, so the rule for its account applies.
                if sessions.is_empty() && (!is_per_resource || contact.domain() != self.account.domain()) {
                    update_peer(contact.clone().into());
                }
                sessions.into_iter().for_each(|jid| update_peer(jid.into()));
            }
            if subscription.is_to() {
                effects.extend(self.contact_presence_changes(contact, &change, keys, sessions_of));
            }
        }

        // Receivers of directed presence who got no broadcast.
        let got_broadcast =
            |peer: &Jid| self.announced_presence().is_some() && self.subscription(&peer.to_bare()).is_from();
        let gone = |peer: &&Jid| change(peer, Kinds::PRESENCE_OUT) == Some(false);
        let gone: Vec<Jid> = self.directed.iter().filter(gone).cloned().collect();
        let unnotified = gone.iter().filter(|peer| !got_broadcast(peer));
        effects.extend(unnotified.map(|peer| Effect::Route(self.unavailable().with_to(peer.clone()))));
        for peer in gone {
            self.directed.remove(&peer);
        }
        effects
    }

    /// The presence that the client must get if the rules now deny or permit the presence of a contact.
    fn contact_presence_changes(
        &self,
        contact: &BareJid,
        change: &dyn Fn(&Jid, Kinds) -> Option<bool>,
        keys: &RandomState,
        sessions_of: SessionsOf<'_>,
    ) -> Vec<Effect> {
        if self.presence.is_none() {
            return Vec::new();
        }
        if change(contact, Kinds::PRESENCE_IN) == Some(true) {
            return vec![Effect::Route(probe(&self.jid, contact))];
        }

        if change(contact, Kinds::PRESENCE_IN).is_some()
            || self.privacy.rules.as_ref().is_some_and(|rules| rules.names_resources())
        {
            let mut remote = self.remote.seen_of(contact);
            remote.retain(|jid| change(jid, Kinds::PRESENCE_IN) == Some(false));
            if !remote.is_empty() {
                let gone = |jid: &Jid| super::remote::presence(PresenceType::Unavailable, jid, &self.account);
                return remote.iter().map(|jid| Effect::Deliver(gone(jid))).collect();
            }
        }

        if self.seen.is_empty() {
            return Vec::new();
        }
        let hidden = sessions_of(contact).into_iter().filter(|jid| {
            change(jid, Kinds::PRESENCE_IN) == Some(false) && self.seen.contains(keys.hash_one(jid.as_str()))
        });
        hidden.map(|jid| Effect::Deliver(known_presences::unavailable(&jid, self.account.clone()))).collect()
    }
}

/// Whether `peer` is the account, one of its resources, or its server.
pub(crate) fn is_own(peer: &Jid, account: &BareJid) -> bool {
    is_of_account(peer, account) || (peer.node().is_none() && peer.domain() == account.domain())
}

/// A probe for the presence of an account. Only the session `from` gets the answer (RFC 6121 §4.3.1).
pub fn probe(from: &FullJid, to: &BareJid) -> Stanza {
    super::remote::presence(PresenceType::Probe, from, to)
}

#[cfg(test)]
mod tests;
