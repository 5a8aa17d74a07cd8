//! PURE: pushes to the client about changed privacy lists and block lists.

use althing_base::rules::privacy_rules::Rules;
use althing_proto::jid::Jid;
use althing_proto::ns;
use althing_proto::privacy::{BlockDelta, Lists};
use althing_proto::stanza::{IqType, Stanza};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::SessionState;
use crate::core::effect::Effect;

impl SessionState {
    /// The client has asked for the block list and gets pushes from now on.
    pub(crate) fn ask_for_blocks(&mut self) {
        self.privacy.asked_for_blocks = true;
    }

    /// The pushes after the block list was read again. `before` are the previous rules.
    pub(crate) fn compared(&self, before: Option<&Rules>, lists: &Lists) -> Vec<Effect> {
        let mut now: Vec<&Jid> = lists.list.iter().flat_map(|list| list.blocked()).collect();
        now.sort();
        now.dedup();
        let new = |jid: &&Jid| before.is_none_or(|before| !before.shows(jid));
        let added: Vec<Jid> = now.iter().copied().filter(|jid| new(jid)).cloned().collect();
        let kept = now.len() - added.len();
        if before.is_some_and(|before| before.shown() > kept) {
            // The removed addresses are unknown, because only their hashes are stored. So the client gets the whole list again.
            return self.whole_block_list(lists);
        }
        self.block_push(&BlockDelta::Blocked(added)).into_iter().collect()
    }

    /// The pushes that send the whole block list: one unblocks everybody, and one blocks the current addresses. Used if the
    /// removed addresses are unknown.
    pub(crate) fn whole_block_list(&self, lists: &Lists) -> Vec<Effect> {
        let mut all: Vec<Jid> = lists.list.iter().flat_map(|list| list.blocked()).cloned().collect();
        all.sort();
        all.dedup();
        let pushes = [BlockDelta::Unblocked(Vec::new()), BlockDelta::Blocked(all)];
        pushes.iter().flat_map(|push| self.block_push(push)).collect()
    }

    /// XEP-0191 §3.3, §3.4: the push for a client that has asked for the block list.
    pub(crate) fn block_push(&self, delta: &BlockDelta) -> Option<Effect> {
        let (word, jids) = match delta {
            BlockDelta::Blocked(jids) if !jids.is_empty() => ("block", jids),
            BlockDelta::Unblocked(jids) => ("unblock", jids),
            BlockDelta::Blocked(_) | BlockDelta::None => return None,
        };
        let items = jids.iter().map(block_item);
        let payload = Element::builder(word, ns::BLOCKING).append_all(items);
        Some(self.push(&format!("{word}-{}", self.privacy.version), payload.build()))
    }

    /// XEP-0016 §2.2 rule 10: the push for a privacy list that was changed in this version.
    pub(crate) fn list_push(&self, list: &str, version: u64) -> Effect {
        let list = Element::builder("list", ns::PRIVACY).set(name!("name"), list);
        let payload = Element::builder("query", ns::PRIVACY).append(list);
        self.push(&format!("list-{version}"), payload.build())
    }

    fn push(&self, id: &str, payload: Element) -> Effect {
        Effect::Deliver(Stanza::iq(IqType::Set, id, None, Some(self.jid().clone().into()), payload))
    }
}

/// An address in a block list or a push (XEP-0191 §3.2).
pub fn block_item(jid: &Jid) -> Element {
    Element::builder("item", ns::BLOCKING).set(name!("jid"), jid.as_str()).build()
}
