//! Keeps the user's name the same in the legacy vCard, the vCard4 and the nickname, because most clients know only one of them.
//!
//! A name is copied only to a form whose readers can already read it. Most clients publish the nickname for contacts only, so it
//! cannot be stored in the legacy vCard, which is public. Instead, it is added to the response for each user who may read it.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use futures_util::future::{BoxFuture, try_join3};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;
use tracing::warn;

use althing_engine::core::pipeline::Effects;
use althing_engine::routing;
use althing_proto::jid::BareJid;
use althing_proto::stanza::{IqType, Kind};
use althing_proto::xml::Element;
use althing_storage::{ItemChoice, PubsubNode, StorageError};

use super::items::{payload_of, read_items};
use super::name_forms::{CURRENT, Change, Form, Names, Readers};
use super::publish::{new_item, publish_item};
use super::{Answer, Refused, Request, avatars, profile_privacy};
use crate::vcard;

/// The accounts whose profile a client of this node is changing. Some clients send all three forms at once, and the copy of one must
/// not overwrite another.
#[derive(Default)]
pub(super) struct ProfileLocks(Mutex<HashMap<BareJid, Weak<tokio::sync::Mutex<()>>>>);

/// Waits until no other client of this node changes the profile.
pub(crate) async fn lock(request: &Request) -> OwnedMutexGuard<()> {
    let lock = {
        let mut locks = request.node.state::<ProfileLocks>().0.lock();
        locks.retain(|_, lock| lock.strong_count() > 0);
        let lock = locks.get(&request.owner).and_then(Weak::upgrade).unwrap_or_default();
        locks.insert(request.owner.clone(), Arc::downgrade(&lock));
        lock
    };
    lock.lock_owned().await
}

/// One form of the profile as it is stored.
struct Stored {
    form: Form,
    payload: Element,
    /// The id of its item.
    id: Option<String>,
    readers: Readers,
}

impl Stored {
    fn vcard(vcard: Option<Element>) -> Stored {
        let payload = vcard.unwrap_or_else(|| Form::Vcard.empty());
        Stored { form: Form::Vcard, payload, id: None, readers: Readers::Everybody }
    }

    async fn read(request: &Request, form: Form) -> Result<Stored, StorageError> {
        let Some(name) = form.node() else {
            return Ok(Stored::vcard(
                vcard::stored::load_replaceable(&request.node.storage, &request.owner).await?,
            ));
        };
        match request.stored(name).find().await? {
            Some(state) => Stored::read_item(request, form, name, &state).await,
            None => {
                let readers = Readers::of(&request.default_config(Some(name)), []);
                Ok(Stored { form, payload: form.empty(), id: None, readers })
            }
        }
    }

    /// A published form, if the sender of the request may read it.
    async fn read_as_sender(request: &Request, form: Form) -> Result<Option<Stored>, StorageError> {
        let Some(name) = form.node() else { return Ok(None) };
        match request.find_with_requester(name).await? {
            Some((requester, state)) if requester.check_read(&state).is_ok() => {
                Stored::read_item(request, form, name, &state).await.map(Some)
            }
            _ => Ok(None),
        }
    }

    async fn read_item(
        request: &Request,
        form: Form,
        name: &str,
        state: &PubsubNode,
    ) -> Result<Stored, StorageError> {
        let item = read_items(request.stored(name), ItemChoice::Last { before: None, limit: 1 }).await?.pop();
        // Damage is reported, and the item counts as empty.
        let payload = item.as_ref().and_then(|item| payload_of(item).ok().flatten());
        let affiliations = state.affiliations.iter().map(|(_, affiliation)| *affiliation);
        Ok(Stored {
            form,
            payload: payload.unwrap_or_else(|| form.empty()),
            id: item.map(|item| item.id),
            readers: Readers::of(&state.config, affiliations),
        })
    }

    /// Its names, as far as all of these readers may see them.
    fn names_for(&self, readers: Readers) -> Names {
        if self.readers.include(readers) { self.form.read(&self.payload) } else { Names::default() }
    }
}

/// Answers a request for the nodes of an account. If it changes the vCard4, the nickname or their readers, the other forms follow.
pub(super) async fn answer(request: &Request) -> Result<Answer, Refused> {
    let stanza = &request.packet.stanza;
    let changed_form = |wanted: &Element| {
        let is_change = matches!(
            wanted.name(),
            "publish" | "retract" | "purge" | "delete" | "configure" | "affiliations"
        );
        if !is_change {
            return None;
        }
        let node = wanted.attr("node")?;
        Form::ALL.into_iter().find(|form| form.node() == Some(node))
    };
    let is_owner_change = stanza.kind() == Kind::Iq(IqType::Set) && request.is_from_owner();
    let pubsub = if is_owner_change { stanza.payload() } else { None };
    let Some(form) = pubsub.and_then(|pubsub| pubsub.children().find_map(changed_form)) else {
        return Box::pin(avatars::answer(request)).await;
    };

    let _lock = lock(request).await;
    let before = Stored::read(request, form).await?;
    let mut answer = Box::pin(request.answer()).await?;
    match Stored::read(request, form).await {
        Ok(after) => answer.effects.extend(copy(request, &before, &after, &Form::ALL).await),
        Err(error) => report(request, &error.into()),
    }
    Ok(answer)
}

/// Copies the names of a legacy vCard that a client has stored in place of `before`. The caller holds the [`lock`].
pub(crate) async fn from_vcard(request: &Request, before: Option<&Element>, after: &Element) -> Effects {
    copy(request, &Stored::vcard(before.cloned()), &Stored::vcard(Some(after.clone())), &Form::ALL).await
}

/// Copies the names of a legacy vCard that an application or a directory has changed. These set the nickname themselves.
pub(crate) fn from_application(request: Request, before: Element, after: Element) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let before = Stored::vcard(Some(before));
        let after = Stored::vcard(Some(after));
        let effects = copy(&request, &before, &after, &[Form::Vcard4]).await;
        routing::drive(&request.node, effects).await;
    })
}

/// Makes the `targets` follow a change of one form, and returns the notifications. The change itself stands if that fails.
async fn copy(request: &Request, before: &Stored, after: &Stored, targets: &[Form]) -> Effects {
    let mut effects = Effects::new();
    if [before, after].iter().all(|it| it.form.read(&it.payload).is_empty()) {
        return effects;
    }
    for &target in targets {
        if target == after.form {
            continue;
        }
        match Box::pin(copy_to(request, before, after, target)).await {
            Ok(notifications) => effects.extend(notifications),
            Err(error) => report(request, &error),
        }
    }
    effects
}

async fn copy_to(
    request: &Request,
    before: &Stored,
    after: &Stored,
    target: Form,
) -> Result<Effects, Refused> {
    let Stored { mut payload, id, readers, .. } = Stored::read(request, target).await?;
    let change =
        Change { form: after.form, before: before.names_for(readers), after: after.names_for(readers) };
    if !target.update(&mut payload, &change) {
        return Ok(Effects::new());
    }
    let Some(name) = target.node() else {
        vcard::edit_document(&request.node, &request.owner, |vcard| _ = target.update(vcard, &change))
            .await?;
        return Ok(Effects::new());
    };
    let item = new_item(request, id.unwrap_or_else(|| CURRENT.to_owned()), Some(&payload));
    publish_item(request, name, Some(&item), None, &request.default_config(Some(name))).await
}

fn report(request: &Request, error: &Refused) {
    warn!(jid = %request.owner, ?error, "cannot copy a name within a profile: some clients may show the old name");
}

/// The legacy vCard as the sender of the request gets it: with the published names that this user may read. Its owner gets only the
/// public ones, because a client stores the vCard again with everything that it has received.
pub(crate) async fn vcard_for_sender(request: &Request) -> Result<Option<Element>, StorageError> {
    let (stored, vcard4, nickname) = try_join3(
        vcard::load(&request.node.storage, &request.owner),
        Box::pin(Stored::read_as_sender(request, Form::Vcard4)),
        Box::pin(Stored::read_as_sender(request, Form::Nickname)),
    )
    .await?;
    let mut exists = stored.is_some();
    let mut vcard = Stored::vcard(stored).payload;
    Box::pin(profile_privacy::filter_vcard(&request.node, &request.owner, &request.from, &mut vcard)).await?;

    for Stored { form, payload, readers, .. } in [vcard4, nickname].into_iter().flatten() {
        let after = form.read(&payload);
        let before = match readers {
            // Changes of a public form are copied already. An older one, or an imported one, only fills gaps.
            Readers::Everybody => after.clone(),
            _ if request.is_from_owner() => continue,
            _ => Names::default(),
        };
        exists |= Form::Vcard.update(&mut vcard, &Change { form, before, after });
    }
    Ok(exists.then_some(vcard))
}
