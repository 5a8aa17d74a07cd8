//! PURE: the requests with which owners and admins list, set and lift mutes by address.
//!
//! XEP-0045 §8.4 names a nickname, but the author of a message may have left, and someone else may have that nickname by now.

use std::collections::BTreeSet;

use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::stanza::StanzaCondition;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};

use super::mute::{Mute, VOICE};
use super::{Handled, Room, Sender, bad_request, require};

impl Room {
    fn check_mute_permission(&self, sender: &Sender) -> Handled {
        let is_admin = self.authority(sender) >= Affiliation::Admin;
        require(is_admin, StanzaCondition::Forbidden, "only owners and admins can manage mutes")
    }

    /// The response to `<mutes/>`.
    pub(super) fn list_mutes(&self, sender: &Sender) -> Handled<Element> {
        self.check_mute_permission(sender)?;

        let candidates = self.mutes.keys().chain(&self.subscribers);
        let muted: BTreeSet<_> = candidates.filter(|user| self.is_muted(user)).collect();
        let item = |user: &BareJid| Element::builder("muted", VOICE).set(name!("jid"), user.as_str());
        Ok(Element::builder("mutes", VOICE).append_all(muted.into_iter().map(item)).build())
    }

    /// Handles `<mute/>` and `<unmute/>`. Repeating either is no error.
    pub(super) fn change_mute(&mut self, sender: &Sender, request: &Element) -> Handled {
        self.check_mute_permission(sender)?;
        let text = "users can be muted once all nodes run this release";
        require(self.stores_mutes(), StanzaCondition::NotAllowed, text)?;

        let user = request.attr("jid").and_then(|jid| BareJid::new(jid).ok());
        let Some(user) = user.filter(|user| user.node().is_some()) else {
            return Err(bad_request("'jid' must be an address such as user@domain"));
        };

        match request.name() {
            "mute" => self.mute(Mute { user, until: None }, None)?,
            "unmute" if self.is_muted(&user) => self.end_mute(&user),
            "unmute" => {}
            _ => return Err(bad_request("expected <mute/> or <unmute/>")),
        }
        Ok(())
    }
}
