//! PURE: occupant ids (XEP-0421), which tell the authors of a room apart, also the successive holders of one address.

use std::collections::BTreeSet;

use althing_base::rules::own_xml;
use althing_cluster::routes::BindIndex;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{AccountId, RoomMessage};

use super::{Room, Settings};
use crate::archive::results::archived_id;

/// The occupant ids that one room gives to the holders of one address.
///
/// The id of an account is a keyed hash of its [`AccountId`], together with a signature of that hash. An erasure can thus recognize
/// the id after the account is gone, while users without the room's secret cannot link it to anything.
pub struct OccupantIds {
    secret: [u8; 32],
    user: BareJid,
}

impl OccupantIds {
    /// The ids of `user` in the room with this secret.
    pub fn new(secret: [u8; 32], user: &BareJid) -> Self {
        OccupantIds { secret, user: user.clone() }
    }

    /// Whether an import has attributed the message to this address, and it belongs to the current holder. The import knew no
    /// account, so the message does unless it is from before the last deletion of the name.
    pub fn has_imported(&self, message: &RoomMessage, deleted_at: Option<Timestamp>) -> bool {
        message.author.as_ref() == Some(&self.user)
            && deleted_at.is_none_or(|deleted_at| message.archived.stamp > deleted_at)
            && is_imported(message)
            && author_id(message) == Some(self.of(AccountId::default()).to_string())
    }

    /// The id of one account. Remote users, and accounts of earlier releases, have the default account id.
    pub(crate) fn of(&self, account: AccountId) -> StanzaId {
        let user = self.user.as_str().as_bytes();
        match account {
            AccountId(0) => StanzaId::derived(&self.secret, &[b"occupant", user]),
            AccountId(id) => {
                self.sign(StanzaId::derived(&self.secret, &[b"account", user, &id.to_be_bytes()]).tag())
            }
        }
    }

    fn sign(&self, hash: u64) -> StanzaId {
        let signature =
            StanzaId::derived(&self.secret, &[b"holder", self.user.as_str().as_bytes(), &hash.to_be_bytes()]);
        StanzaId::from_bytes(((u128::from(signature.tag()) << 64) | u128::from(hash)).to_be_bytes())
    }

    /// Whether `id` belongs to any holder of the address.
    pub fn contains(&self, id: &str) -> bool {
        id.parse::<StanzaId>()
            .is_ok_and(|id| id == self.sign(id.tag()) || id == self.of(AccountId::default()))
    }

    /// The `<occupant-id/>` of one account.
    pub(super) fn element(&self, account: AccountId) -> Element {
        Element::builder("occupant-id", ns::OCCUPANT_ID)
            .set(name!("id"), self.of(account).to_string())
            .build()
    }
}

/// The account that holds a local address.
pub(super) struct Holder {
    account: AccountId,
    /// The session for which it was read. A later session can belong to the next holder.
    session: Option<BindIndex>,
}

/// The occupant id in a stored message.
pub(crate) fn author_id(message: &RoomMessage) -> Option<String> {
    let stanza = own_xml::read_stanza(&message.archived.xml)?;
    Some(stanza.element().get_child("occupant-id", ns::OCCUPANT_ID)?.attr("id")?.to_owned())
}

/// Whether a stored message has the id that it had on another server.
pub(crate) fn is_imported(message: &RoomMessage) -> bool {
    let stanza = own_xml::read_stanza(&message.archived.xml);
    archived_id(message.archived.id, stanza.as_ref().map(|stanza| stanza.element()))
        != message.archived.id.to_string()
}

impl Settings {
    pub(crate) fn occupant_ids(&self, user: &BareJid) -> OccupantIds {
        OccupantIds::new(self.secret, user)
    }
}

impl Room {
    /// Whether the room knows the account to which this session of `user` belongs.
    pub(crate) fn knows_account(&self, user: &BareJid, session: Option<BindIndex>) -> bool {
        self.holders.get(user).is_some_and(|holder| holder.session >= session)
    }

    /// Records the account of `user`, as read from the store after `session` began.
    pub(crate) fn set_account(&mut self, user: BareJid, session: Option<BindIndex>, account: AccountId) {
        self.holders.insert(user, Holder { account, session });
    }

    /// The users who are in the room.
    pub(crate) fn occupant_users(&self) -> BTreeSet<BareJid> {
        self.occupants.values().map(|occupant| occupant.user.clone()).collect()
    }

    /// Forgets the accounts of users who are not in the room.
    pub(crate) fn forget_absent_accounts(&mut self) {
        let present = self.occupant_users();
        self.holders.retain(|user, _| present.contains(user));
    }

    pub(super) fn account_of(&self, user: &BareJid) -> AccountId {
        self.holders.get(user).map(|holder| holder.account).unwrap_or_default()
    }

    /// Identifies a user in this room, whatever the nickname, and nowhere else.
    pub(super) fn occupant_id(&self, user: &BareJid) -> Element {
        self.settings.occupant_ids(user).element(self.account_of(user))
    }

    /// Whether `user`, and not an earlier holder of the address, has written the message.
    pub(super) fn is_author(&self, user: &BareJid, message: &RoomMessage) -> bool {
        let own = self.settings.occupant_ids(user).of(self.account_of(user)).to_string();
        message.author.as_ref() == Some(user) && author_id(message).is_none_or(|id| id == own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids(secret: u8, user: &str) -> OccupantIds {
        OccupantIds { secret: [secret; 32], user: BareJid::new(user).unwrap() }
    }

    #[test]
    fn each_holder_has_its_own_id_which_only_its_room_and_address_recognize() {
        let all = [0, 1, 2].map(|account| ids(1, "ann@a").of(AccountId(account)).to_string());
        assert!(all[0] != all[1] && all[1] != all[2]);
        assert_eq!(all[0], StanzaId::derived(&[1; 32], &[b"occupant", b"ann@a"]).to_string());
        for id in &all {
            assert!(ids(1, "ann@a").contains(id));
            assert!(!ids(1, "ben@a").contains(id) && !ids(2, "ann@a").contains(id));
        }
    }
}
