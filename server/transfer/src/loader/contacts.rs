//! Repairs the subscriptions of accounts that return after their deletion, which has ended them in the rosters of their contacts.

use althing_moving::model::Origin;
use althing_proto::jid::BareJid;
use althing_proto::privacy::Kinds;
use althing_proto::roster::{RosterItem, Subscription};
use althing_storage::{CheckPeer, GetAccount, LoadUngroupedRoster};

use super::{Loader, digest_of};
use crate::report::{Effect, Kind};
use crate::server::Action;

impl Loader<'_> {
    /// Makes the rosters of the returning accounts agree with those of local contacts. This has to precede the groups, whose
    /// subscriptions hide the missing ones. It compares the stored rosters, so repeating it undoes no later change.
    pub(super) fn repair_subscriptions(&mut self) -> anyhow::Result<()> {
        let returning = std::mem::take(&mut self.returning);
        if returning.is_empty() || self.args.dry_run {
            return Ok(());
        }
        self.flush()?;
        for (user, origin) in &returning {
            let roster = self.store.ask(LoadUngroupedRoster { owner: user.clone() })?;
            for item in roster.items.into_values() {
                (self.progress)(&|| format!("checking the subscriptions of {user}"));
                if item.subscription != Subscription::None
                    && self.is_local(&item.jid)
                    && !returning.contains_key(&item.jid)
                {
                    self.repair_subscription(user, origin, &item)?;
                }
            }
        }
        Ok(())
    }

    /// Gives the contact its side of the subscription back, or else ends the user's side.
    fn repair_subscription(
        &mut self,
        user: &BareJid,
        origin: &Origin,
        item: &RosterItem,
    ) -> anyhow::Result<()> {
        let contact = &item.jid;
        let policy = self.store.ask(CheckPeer { owner: contact.clone(), peer: user.clone().into() })?;
        let other_side = policy.item.filter(|item| item.listed).map(|item| item.subscription);
        if other_side.is_some_and(|subscription| subscription != Subscription::None) {
            return Ok(());
        }

        let is_restore = self.restoration.is_some();
        let is_requested = self.args.only.contains(user);
        // A customer's file must not obtain the presence of users in other domains.
        let is_in_scope =
            is_restore || self.is_selected(contact) || (is_requested && contact.domain() == user.domain());
        let set = |to, is_one_sided| Action::SetSubscription { user, contact, to, is_one_sided };
        let refusal = if self.namesakes.contains(&digest_of(contact)) {
            "this contact's account was deleted, or belongs to someone else now"
        } else if policy.denied.meets(Kinds::OTHER) {
            "this contact blocks the user"
        } else if other_side.is_none() {
            "this contact does not have the user in their roster"
        } else if !is_in_scope {
            "--only excludes this contact's domain"
        } else {
            match self.store.server.perform(set(item.subscription, false)) {
                Ok(_) => self.report.count(Kind::RepairedSubscriptions, Effect::New),
                Err(error) => self.report_subscription(contact, origin, &error),
            }
            return Ok(());
        };

        // In a migration, the contact's own data may come with a later import.
        if is_restore || (is_requested && self.is_in_use(contact)?) {
            match self.store.server.perform(set(Subscription::None, true)) {
                Ok(_) => self.report.warn_of(Some(contact), &format!("no subscription, because {refusal}")),
                Err(error) => self.report_subscription(contact, origin, &error),
            }
        }
        Ok(())
    }

    fn is_in_use(&mut self, user: &BareJid) -> anyhow::Result<bool> {
        Ok(self.store.ask(GetAccount { user: user.clone() })?.is_some() && !self.is_unused(user)?)
    }

    /// If the node has failed, so does the next request.
    fn report_subscription(&mut self, contact: &BareJid, origin: &Origin, error: &anyhow::Error) {
        self.report.skip_of(Some(contact), origin, 1, &format!("a subscription was not repaired: {error}"));
    }
}
