//! XEP-0054: vcard-temp. Each account has one vCard, which is stored as a document. All users can read it, apart from the
//! details that `pubsub::profile_privacy` withholds from strangers.

pub(crate) mod stored;

use std::sync::Arc;

use althing_base::rules::own_xml;
use althing_base::rules::published_presence::Avatar;
use althing_engine::core::context::NodeContext;
use althing_engine::core::effect::{Effect, UserEvent};
use althing_engine::core::pipeline::{At, Effects, Interest, Outcome, Packet, View, refusal};
use althing_engine::routing;
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::stanza::{IqType, Kind, StanzaCondition, StanzaError};
use althing_proto::vcard::Photo;
use althing_proto::xml::{Element, writer};
use althing_storage::{LoadDocument, NewDocument, StorageError};

pub use self::stored::load;
use self::stored::load_replaceable;
use super::pubsub::Request;
use super::pubsub::avatars::{self, PhotoChange};
use super::pubsub::{names, profile_privacy};
use super::roster::storage_failed;
use super::{Feature, Module, Spec, search};

/// The module.
pub(super) const MODULE: Vcard = Vcard;

/// How often [`edit`] tries a change if others change the vCard at the same time.
const EDIT_ATTEMPTS: usize = 10;

pub(super) struct Vcard;

impl Module for Vcard {
    fn spec(&self) -> Spec {
        Spec { name: "vcard", document: "XEP-0054", version: "1.3.0", title: "vcard-temp" }
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            let at = At::OWN_ACCOUNT.or(At::OTHER_ACCOUNT);
            &[Interest::iq_get(ns::VCARD, at), Interest::iq_set(ns::VCARD, at)]
        }
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: ns::VCARD, at: At::SERVER.or(At::OWN_ACCOUNT) }]
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let Some(owner) = packet.account() else { return Outcome::Pass };
        let own = packet.is_from_account(owner);
        let Some(vcard) = packet.stanza.payload().filter(|vcard| vcard.name() == "vCard") else {
            return Outcome::refuse(packet, StanzaCondition::BadRequest);
        };
        match packet.stanza.kind() {
            Kind::Iq(IqType::Get) => get(packet, owner, own, view),
            // The answer is the same if the account does not exist.
            _ if !own => Outcome::refuse(packet, StanzaCondition::Forbidden),
            _ => set(packet, owner, vcard, view),
        }
    }
}

/// §3.1, §3.3: answers with the vCard. For other users, an account without a vCard looks like an unknown account, and
/// an empty vCard counts as none.
fn get(packet: &Packet, owner: &BareJid, own: bool, view: &View<'_>) -> Outcome {
    let request = Request::new(packet, owner, view);
    let packet = packet.clone();
    Outcome::background(async move {
        match Box::pin(names::vcard_for_sender(&request)).await {
            Ok(Some(vcard)) if own || vcard.children().next().is_some() => {
                vec![Effect::Route(packet.stanza.result(Some(vcard)))]
            }
            // §3.1 also permits an error, but clients are written against servers that return an empty vCard.
            Ok(_) if own => {
                vec![Effect::Route(packet.stanza.result(Some(Element::bare("vCard", ns::VCARD))))]
            }
            Ok(_) => refusal(&packet, StanzaCondition::ServiceUnavailable),
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// §3.2: replaces the vCard.
fn set(packet: &Packet, owner: &BareJid, vcard: &Element, view: &View<'_>) -> Outcome {
    let mut content = Vec::new();
    writer::write_element(vcard, ns::CLIENT, &mut content);
    let limit = view.node.config().limits.vcard_bytes;
    if content.len() > limit {
        let text = format!("a vCard may have at most {limit} bytes, this one has {}", content.len());
        return Outcome::refuse(packet, StanzaError::new(StanzaCondition::PolicyViolation, text));
    }
    let request = Request::new(packet, owner, view);
    let node = Arc::clone(view.node);
    let owner = owner.clone();
    let mut vcard = vcard.clone();
    let packet = packet.clone();
    Outcome::background(async move {
        let _lock = names::lock(&request).await;
        let before = match load_replaceable(&node.storage, &owner).await {
            Ok(before) => before,
            Err(error) => return storage_failed(&packet, &error),
        };
        profile_privacy::inherit_author(&mut vcard, before.as_ref());

        match store(&node, &owner, &vcard).await {
            Ok(mut effects) => {
                effects.insert(0, Effect::Route(packet.stanza.result(None)));
                if let Some(change) = photo_change(before.as_ref(), &vcard) {
                    effects.extend(avatars::from_vcard(&request, change).await);
                }
                effects.extend(Box::pin(names::from_vcard(&request, before.as_ref(), &vcard)).await);
                effects
            }
            Err(error) => storage_failed(&packet, &error),
        }
    })
}

/// The change of the photo by the new `vcard` of an account. `None` if neither it nor the one before has a photo.
fn photo_change(before: Option<&Element>, vcard: &Element) -> Option<PhotoChange> {
    Photo::find(vcard)
        .map(PhotoChange::Set)
        .or_else(|| before.and_then(Photo::find).map(PhotoChange::Removed))
}

/// The document for a vCard. Its note is the hash of the photo.
pub fn document(owner: &BareJid, vcard: &Element) -> NewDocument {
    let note = Photo::find(vcard).map(|photo| photo.hash()).unwrap_or_default().into();
    let (words, shown) = search::listing(owner, vcard);
    NewDocument { content: writer::to_string(vcard, ns::CLIENT).into(), note, words, shown }
}

/// Stores the vCard of an account. The returned effect notifies its sessions: their presence then contains the new photo (XEP-0398).
pub(super) async fn store(
    node: &NodeContext,
    owner: &BareJid,
    vcard: &Element,
) -> Result<Effects, StorageError> {
    let new = document(owner, vcard);
    let note = new.note.clone();
    let revision = node.storage.store_document(owner, ns::VCARD, new).await?;
    Ok(stored_effects(owner, revision, &note))
}

fn stored_effects(owner: &BareJid, revision: u64, note: &[u8]) -> Effects {
    let hash = (!note.is_empty()).then(|| String::from_utf8_lossy(note).into_owned());
    vec![Effect::Notify { account: owner.clone(), event: UserEvent::Avatar(Avatar { revision, hash }) }]
}

/// Changes a part of the vCard of an account, also if others change it at the same time, and notifies the sessions. The vCard4 gets
/// the new names. Returns whether the vCard is different afterwards.
///
/// # Errors
/// [`StorageError::TooLarge`] if it would grow beyond `limits.vcard_bytes`; [`StorageError::Busy`] if it changes too often.
pub async fn edit(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    change: impl Fn(&mut Element),
) -> Result<bool, StorageError> {
    let Some(Edit { before, after }) = edit_document(node, owner, change).await? else { return Ok(false) };
    names::from_application(Request::of_owner(node, owner), before, after).await;
    Ok(true)
}

/// As [`edit`], for a directory, a provider or the API. From now on, strangers get only the names and the photo of this profile.
///
/// # Errors
/// See [`edit`].
pub async fn manage(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    change: impl Fn(&mut Element),
) -> Result<bool, StorageError> {
    let change_and_mark = |vcard: &mut Element| {
        change(vcard);
        profile_privacy::mark_as_managed(vcard);
    };
    let Some(Edit { mut before, after }) = edit_document(node, owner, change_and_mark).await? else {
        return Ok(false);
    };

    // The mark alone is not a change that the caller could see.
    profile_privacy::mark_as_managed(&mut before);
    let is_changed = writer::to_string(&before, ns::CLIENT) != writer::to_string(&after, ns::CLIENT);
    names::from_application(Request::of_owner(node, owner), before, after).await;
    Ok(is_changed)
}

/// A vCard before and after a change.
pub(super) struct Edit {
    before: Element,
    after: Element,
}

/// As [`edit`], but the vCard4 stays as it is. Returns `None` if the vCard does too.
pub(super) async fn edit_document(
    node: &Arc<NodeContext>,
    owner: &BareJid,
    change: impl Fn(&mut Element),
) -> Result<Option<Edit>, StorageError> {
    for _ in 0..EDIT_ATTEMPTS {
        let old =
            node.storage.ask(LoadDocument { user: owner.clone(), document: ns::VCARD.to_owned() }).await?;
        // Damage is reported, and it must be possible to replace such a vCard.
        let vcard = old.as_ref().and_then(|old| own_xml::read_element(&old.content).ok());
        let before = vcard.unwrap_or_else(|| Element::bare("vCard", ns::VCARD));
        let mut after = before.clone();
        change(&mut after);

        let old_xml = writer::to_string(&before, ns::CLIENT);
        let new = document(owner, &after);
        if new.content == old_xml.as_bytes() {
            return Ok(None);
        }
        let size = new.content.len();
        let limit = node.config().limits.vcard_bytes;
        if size > limit.max(old_xml.len()) {
            return Err(StorageError::TooLarge { what: "vCard", size, limit });
        }

        let note = new.note.clone();
        let seen = old.map_or(0, |old| old.head.revision);
        if let Some(revision) = node.storage.replace_document(owner, ns::VCARD, new, seen).await? {
            // After the barrier, the route table has each session that may have loaded the old photo.
            let _ = node.routes.barrier().await;
            Box::pin(routing::drive(node, stored_effects(owner, revision, &note))).await;
            return Ok(Some(Edit { before, after }));
        }
    }
    Err(StorageError::Busy)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use althing_engine::core::pipeline::Pass;
    use althing_proto::stanza::Stanza;

    use super::*;

    #[actix_rt::test]
    async fn a_vcard_is_bounded_by_the_configuration() {
        let node = crate::testing::context();
        node.configure(|config| config.limits.vcard_bytes = 1_024);
        let node = Arc::new(node);
        let account = BareJid::new("a@localhost").unwrap();
        node.has_account(&account).await;
        let view = View { node: &node, session: None, now: node.now() };
        let mut answers = Vec::new();
        for size in [900, 1_024] {
            let xml = format!(
                "<iq xmlns='jabber:client' type='set' id='v' from='a@localhost/x'><vCard xmlns='vcard-temp'>\
                 <DESC>{}</DESC></vCard></iq>",
                "x".repeat(size)
            );
            let stanza = Stanza::parse(xml.parse().unwrap()).unwrap();
            let effects = match Vcard.process(&Packet::new(stanza, Pass::Account(account.clone())), &view) {
                Outcome::Later(future) | Outcome::Background(future) => future.await,
                Outcome::Done(effects) => effects,
                _ => Vec::new(),
            };
            match effects.first() {
                Some(Effect::Route(answer)) => answers.push(answer.error_condition()),
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(answers, [None, Some(StanzaCondition::PolicyViolation)]);
    }
}
