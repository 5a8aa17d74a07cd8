//! PURE: invisible sessions, which still receive stanzas (XEP-0186).

use althing_proto::jid::FullJid;
use althing_proto::stanza::Stanza;

use super::SessionState;
use crate::core::effect::Effect;

impl SessionState {
    /// Set while the session is invisible. The value says whether it asks for the presence of others.
    pub fn invisible(&self) -> Option<bool> {
        self.invisible
    }

    /// The presence that other users have seen.
    pub(crate) fn announced_presence(&self) -> Option<&Stanza> {
        if self.invisible.is_some() { None } else { self.presence.as_ref() }
    }

    /// Makes the session invisible, or visible again with `None`. `others` are the account's other available sessions.
    pub(crate) fn set_invisible(&mut self, invisible: Option<bool>, others: Vec<FullJid>) -> Vec<Effect> {
        match (self.invisible, invisible) {
            (None, Some(_)) => self.hide(invisible, others),
            (Some(asked), Some(asks)) => {
                self.invisible = invisible;
                // The session was invisible without asking for presence, so it asks now.
                (asks && !asked).then(|| self.probes()).flatten().into_iter().collect()
            }
            (Some(_), None) => {
                // §3.2: the session is in the same state as before its initial presence. Only the receivers of directed presence
                // are kept, and notified of its end.
                self.invisible = None;
                self.presence = None;
                self.seen.clear();
                self.forget_remote_presence();
                Vec::new()
            }
            (None, None) => Vec::new(),
        }
    }

    /// §3.1: everybody who has seen the session as available gets unavailable presence.
    fn hide(&mut self, invisible: Option<bool>, others: Vec<FullJid>) -> Vec<Effect> {
        let presence = self.presence.clone();
        let seen = std::mem::take(&mut self.seen);
        let told = presence.is_some() || self.took_over;
        let gone = self.unavailable();
        self.leave(&gone);
        // The session itself stays available and receives stanzas.
        self.presence = presence;
        self.seen = seen;
        self.invisible = invisible;
        let mut effects = self.take_untold();
        for effect in &mut effects {
            if let Effect::FanOut { to, .. } = effect {
                // The client would understand this as the end of its own session.
                to.retain(|account| *account != self.account);
            }
        }
        if told {
            effects.extend(others.into_iter().map(|other| Effect::Route(gone.with_to(other))));
        }
        effects
    }
}
