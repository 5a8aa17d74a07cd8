//! Decides whether an account in the source and the one with its name here belong to the same person.

use althing_base::runtime::clock;
use althing_proto::jid::BareJid;
use althing_storage::{
    CopiedProfile, EntryLink, ExtendedAction, GetAccount, GetBindings, GetEntryLink, ImportAction,
    ImportBindings, ImportPlace, ImportProvisioned, ImportState, Imported, ImportedIdentity,
    SummarizeAccounts,
};

use super::{Loader, Note, OTHER_SOURCE, Owner, SkipReason, digest_of};
use crate::report::{Effect, Kind};

impl Loader<'_> {
    /// Queues the creation of the account, unless that is done. Returns `false` if the account is skipped. `identity` is `None` if
    /// it is unreadable.
    pub(super) fn begin_account(
        &mut self,
        owner: &mut Owner,
        identity: Option<ImportedIdentity>,
    ) -> anyhow::Result<bool> {
        let Some(state) = owner.undecided.take() else { return Ok(true) };
        let Some(mut identity) = identity else {
            return Ok(self.skip_account(owner, &SkipReason::UnreadableIdentity));
        };

        let here = match owner.exists {
            true => self.store.ask(GetEntryLink { user: owner.jid.clone() })?,
            false => None,
        };
        let mut merges = self.args.merge;
        if let Some((link, here)) = identity.link.as_ref().zip(here.as_ref()) {
            if !link.excludes(&here.entry) {
                merges |= !link.entry.is_empty() && link.entry == here.entry;
            } else if merges && self.is_named(&owner.jid) {
                identity.link = None;
            } else {
                return Ok(self.skip_account(owner, &SkipReason::OtherEntry));
            }
        }

        match self.compare_people(owner)? {
            Ok(is_same) => merges |= is_same,
            Err(reason) => return Ok(self.skip_account(owner, &reason)),
        }
        let is_unused = here.is_some() && self.is_unused(&owner.jid)?;
        if state == ImportState::Other && !merges && !is_unused {
            self.report.skip(&owner.origin, &SkipReason::AccountExists.to_string());
            return Ok(false);
        }

        owner.overwrites = is_unused;
        owner.link = match (identity.link.take(), here) {
            // The next synchronization copies the directory's values into the imported profile.
            (None, Some(here)) if owner.overwrites => {
                Some(EntryLink { profile: CopiedProfile::default(), ..here })
            }
            (Some(link), Some(here)) if !owner.overwrites => {
                Some(EntryLink { profile: here.profile, ..link })
            }
            (link, _) => link,
        };

        if state == ImportState::Imported {
            self.continue_account(owner);
            return self.bind_account(owner);
        }

        // Rooms recognize authors by this id. An account that is in use keeps its own.
        if !owner.exists || is_unused {
            identity.id.get_or_insert_default();
        } else if identity.id.take().is_some() {
            self.report.warn(
                "the account does not get its former id, so it cannot retract its earlier messages in rooms",
            );
        }
        identity.link.clone_from(&owner.link);

        let now = clock::now();
        let merges = merges || is_unused;
        let recreates = self.is_named(&owner.jid);
        let action = ImportAction::Extended(ExtendedAction::Account { now, merges, recreates, identity });
        let effect = if owner.exists { Effect::Known } else { Effect::New };
        self.queue(
            &owner.jid,
            action,
            Note { origin: owner.origin.clone(), kind: Some(Kind::Accounts), effect },
        )?;
        self.bind_account(owner)
    }

    /// Returns whether the bindings prove that the account here has the same person, or the reason to skip the account.
    fn compare_people(&mut self, owner: &mut Owner) -> anyhow::Result<Result<bool, SkipReason>> {
        let Some(bindings) = &owner.bindings else { return Ok(Ok(false)) };
        let here = self.store.ask(GetBindings { user: owner.jid.clone() })?;
        let is_same = bindings.has_same_person(&here);
        if is_same == Some(false) {
            owner.bindings = None;
            owner.provisioned = None;
            let is_forced = self.args.merge && self.is_named(&owner.jid);
            return Ok(if is_forced { Ok(false) } else { Err(SkipReason::OtherPerson) });
        }
        if let Some(other) = self.store.other_account(&owner.jid, bindings)? {
            return Ok(Err(SkipReason::OtherAccount(other)));
        }
        Ok(Ok(is_same.is_some()))
    }

    /// Binds the account before it gets any data. Returns `false` if another person's login was faster.
    fn bind_account(&mut self, owner: &Owner) -> anyhow::Result<bool> {
        if self.args.dry_run || (owner.bindings.is_none() && owner.provisioned.is_none()) {
            return Ok(true);
        }
        self.flush()?;
        let user = &owner.jid;
        if let Some(bindings) = owner.bindings.clone() {
            let outcomes =
                self.store.server.import(ImportBindings { user: user.clone(), bindings }.into())?;
            if outcomes.contains(&Imported::Conflict) {
                return Ok(self.skip_account(owner, &SkipReason::OtherPerson));
            }
        }
        if let Some(state) = owner.provisioned.clone() {
            self.store.server.import(ImportProvisioned { user: user.clone(), state }.into())?;
        }
        Ok(true)
    }

    /// Queues the directory link after the other data, because it refers to the profile and to the time of disabling.
    pub(super) fn update_link(&mut self, owner: &mut Owner) -> anyhow::Result<()> {
        let Some(link) = owner.link.take() else { return Ok(()) };
        let identity = ImportedIdentity { id: None, link: Some(link) };
        let action = ExtendedAction::Account { now: clock::now(), merges: false, recreates: false, identity };
        let note = Note { origin: owner.origin.clone(), kind: None, effect: Effect::Known };
        self.queue(&owner.jid, ImportAction::Extended(action), note)
    }

    /// Leaves out an account together with its memberships, and returns `false`.
    fn skip_account(&mut self, owner: &Owner, reason: &SkipReason) -> bool {
        self.report.skip(&owner.origin, &reason.to_string());
        self.namesakes.insert(digest_of(&owner.jid));
        false
    }

    /// Whether the account has no password and has never logged in, like one that only a directory synchronization has created.
    pub(super) fn is_unused(&mut self, user: &BareJid) -> anyhow::Result<bool> {
        let summary = self.store.ask(SummarizeAccounts { users: vec![user.clone()] })?.pop().flatten();
        Ok(summary.is_some_and(|summary| summary.last_login.is_none())
            && self.store.ask(GetAccount { user: user.clone() })?.is_some_and(|it| it.credentials.is_empty()))
    }

    fn continue_account(&mut self, owner: &Owner) {
        let domain = owner.jid.domain().as_str();
        self.report.count(Kind::Accounts, Effect::Known);
        if owner.earlier.own(&ImportPlace::Keys).is_none() {
            if owner.earlier.has(&ImportPlace::Keys) {
                self.report.warn(OTHER_SOURCE);
            }
        } else if self.continued.iter().all(|(known, _)| known != domain) {
            self.continued.push((domain.to_owned(), owner.origin.clone()));
        }
    }
}
