//! PURE: shared roster groups. Their items are not stored, so a session finds their changes by comparing the lists of members.

use std::sync::Arc;

use bytes::Bytes;

use althing_base::rules::contacts::{Contacts, Groups};
use althing_proto::jid::BareJid;
use althing_proto::roster::Subscription;
use althing_storage::OwnRoster;

use super::SessionState;
use super::roster_pushes::{connect_again, versioned_push};
use crate::core::effect::{Effect, SessionChange, UserEvent};

impl SessionState {
    /// The shared roster groups of the account; `None` if it has never been in one.
    pub fn groups(&self) -> Option<&Groups> {
        self.has_groups.then(|| self.contacts.groups())
    }

    /// The online users who receive the account's presence through a visible group, and whom `contacts` does not list.
    pub(super) fn viewers(&self, contacts: &Contacts) -> Vec<BareJid> {
        let Some(online) = &self.online else { return Vec::new() };
        if !contacts.groups().is_visible(&self.account) {
            return Vec::new();
        }

        let mut users = online.list(&|domain| domain == self.account.domain().as_str());
        users.retain(|user| contacts.is_unlisted_viewer(user));
        users
    }

    /// The contacts and the [`viewers`](Self::viewers), with their subscriptions.
    pub(super) fn contacts_with<'a>(
        &'a self,
        viewers: &'a [BareJid],
    ) -> impl Iterator<Item = (&'a BareJid, Subscription)> {
        let contacts = self.contacts.iter().map(|(contact, subscription)| (contact, *subscription));
        contacts.chain(viewers.iter().map(|viewer| (viewer, Subscription::From)))
    }

    /// Replaces the contacts and the subscription requests. Returns the previous contacts.
    pub fn set_groups(&mut self, roster: &OwnRoster, groups: &Groups) -> Arc<Contacts> {
        let mut contacts = Contacts::of_groups(&self.account, groups.clone());
        self.pending.clear();
        for contact in roster.stored_contacts() {
            let item = roster.item(contact, &groups.0);
            contacts.set(contact.clone(), item.as_ref().map(|item| item.subscription).unwrap_or_default());
            if let Some(request) = item.and_then(|item| item.pending_in) {
                self.pending.insert(contact.clone(), Bytes::from(request));
            }
        }
        self.has_groups = true;
        self.loaded_version = roster.version;
        std::mem::replace(&mut self.contacts, Arc::new(contacts))
    }

    /// The client was sent a roster with these groups. If they have changed while it was read, the client gets the difference.
    pub fn groups_sent(&mut self, sent: Groups) -> Vec<Effect> {
        if sent.version() == self.contacts.groups().version() {
            return Vec::new();
        }
        self.outdated_groups = Some(sent);
        vec![Effect::Notify { account: self.account.clone(), event: UserEvent::Groups }]
    }

    /// Processes groups that were read again: sends roster pushes, and presence to contacts who may see it now or no longer. If more
    /// than `max_pushes` contacts have changed, the client has to connect again, and gets the whole roster.
    pub(crate) fn on_groups(
        &mut self,
        roster: &OwnRoster,
        groups: &Groups,
        max_pushes: usize,
    ) -> Vec<Effect> {
        let Some(mut effects) = self.group_pushes(roster, groups, max_pushes) else {
            return vec![connect_again("too many contacts of shared groups have changed: connect again")];
        };
        let before = self.set_groups(roster, groups);
        if self.privacy.by_group() {
            // XEP-0016 §2.2 rule 9.
            effects.push(Effect::Session(SessionChange::ReloadPrivacy));
        }
        effects.extend(self.subscription_changes(&before));
        effects
    }

    fn group_pushes(
        &mut self,
        roster: &OwnRoster,
        groups: &Groups,
        max_pushes: usize,
    ) -> Option<Vec<Effect>> {
        let before = self.outdated_groups.take().unwrap_or_else(|| self.contacts.groups().clone());
        let mut pushes = Vec::new();
        let is_wanted = |contact: &&BareJid| self.pushes.is_interested() && **contact != self.account;
        let mut changed = groups.changed_members(&before);
        // The subscription of every contact in the domain depends on the account's own visibility.
        let is_toggled = groups.is_visible(&self.account) != before.is_visible(&self.account);
        let items = if is_toggled { roster.items(&groups.0) } else { Vec::new() };
        let local = items.iter().filter(|item| item.listed && item.jid.domain() == self.account.domain());
        changed.extend(local.map(|item| &item.jid));

        for contact in changed.into_iter().filter(is_wanted) {
            let item = roster.item(contact, &groups.0);
            // The changes of stored items have their own pushes.
            if !is_toggled && !before.has_member(contact) && item == roster.item(contact, &[]) {
                continue;
            }
            if pushes.len() == max_pushes {
                return None;
            }
            // No roster has this version, so the next login gets the whole roster.
            let version = format!("{}-{:x}-{}", roster.version, groups.version(), pushes.len());
            pushes.push(Effect::Deliver(
                versioned_push(contact, item.as_ref(), &version).with_to(self.jid.clone()),
            ));
        }
        Some(pushes)
    }

    /// RFC 6121 §3.1.5, §3.2.2: the presence for the subscriptions that have begun or ended since `before`.
    fn subscription_changes(&self, before: &Contacts) -> Vec<Effect> {
        let mut gained = Vec::new();
        let mut lost = Vec::new();
        let mut targets = Vec::new();
        let mut viewers = Vec::new();
        let mut changed = self.contacts.changed(before);
        if self.contacts.groups().is_visible(&self.account) != before.groups().is_visible(&self.account) {
            viewers.extend(self.viewers(before).into_iter().chain(self.viewers(&self.contacts)));
            changed.extend(self.contacts_with(&viewers).map(|(contact, _)| contact));
        }

        for contact in changed {
            let old = before.subscription(contact);
            let new = self.subscription(contact);
            match (old.is_from(), new.is_from()) {
                (false, true) => gained.push((contact, new)),
                (true, false) => lost.push((contact, old)),
                _ => {}
            }
            // The presence of the contact may have arrived before the push, and clients may ignore that of strangers.
            if new.is_to() && !old.is_to() && self.wants_to_see(contact) {
                targets.push(contact.clone());
            }
        }

        let mut effects = Vec::new();
        if let Some(presence) = self.announced_presence() {
            for (stanza, contacts) in [(presence.clone(), gained), (self.unavailable(), lost)] {
                if !contacts.is_empty() {
                    effects.push(self.fan_out(stanza, contacts.into_iter(), None));
                }
            }
        }
        if !targets.is_empty() && self.presence.is_some() && self.invisible != Some(false) {
            effects.push(Effect::Probe {
                from: self.jid.clone(),
                asker: self.index,
                targets,
                here: Vec::new(),
            });
        }
        effects
    }
}
