//! PURE: the state of a session that is preserved when its stream is resumed on another connection (XEP-0198 §5).

use bytes::Bytes;

use althing_proto::stanza::Stanza;

use super::SessionState;
use crate::core::effect::{Effect, SessionChange};
use crate::session::transfer::handover::{Carried, presence};

impl SessionState {
    /// The state to preserve.
    pub fn carried(&self) -> Carried {
        let xml = |presence: &Stanza| Bytes::from(presence.to_standalone());
        Carried {
            presence: self.presence.as_ref().map(xml),
            said: self.client_presence.as_ref().map(xml),
            directed: self.directed.iter().cloned().collect(),
            roster: self.pushes.has(),
            took_over: self.took_over,
            active_list: self.active_list(),
            asked_for_blocks: self.asked_for_blocks(),
            invisible: self.invisible,
            seen: self.seen.iter().collect(),
            carbons: self.wants_carbons(),
            arrived: Vec::new(),
            fetches: self.fetches(),
            receipts: self.gives_receipts(),
            recent: Vec::new(),
        }
    }

    /// Restores the preserved state in a session that has loaded its data like a new one. Returns the effects to perform first.
    /// Other users get no presence, because for them the session has never ended.
    pub fn carry(&mut self, carried: Carried) -> Vec<Effect> {
        self.presence = presence(carried.presence.as_ref());
        self.client_presence = presence(carried.said.as_ref());
        carried.directed.into_iter().for_each(|target| self.directed.insert(target));
        self.took_over = carried.took_over;
        self.invisible = carried.invisible;
        self.set_carbons(carried.carbons);

        if carried.fetches {
            self.set_fetches();
        }
        if carried.receipts {
            self.set_gives_receipts();
        }
        for hash in carried.seen {
            if !self.seen.available(hash) {
                break;
            }
        }
        if carried.asked_for_blocks {
            self.ask_for_blocks();
        }

        let mut effects = Vec::new();
        if carried.active_list.is_some() {
            effects.push(Effect::Session(SessionChange::ActiveList(carried.active_list)));
        }
        if let Some(version) = carried.roster {
            // XEP-0198 §5: the client gets the roster changes that it has missed.
            effects.push(Effect::Session(SessionChange::Interested { version }));
        }
        effects
    }
}
