//! PURE: keeps the user's name in sync across the legacy vCard (XEP-0054), the vCard4 (XEP-0292) and the nickname (XEP-0172),
//! without revealing it to additional readers.

use althing_proto::ns;
use althing_proto::pubsub::{AccessModel, Affiliation, NodeConfig};
use althing_proto::roster::MAX_TEXT_BYTES;
use althing_proto::xml::Element;

/// XEP-0172 §4.2: the node of the nickname, and the namespace of its payload.
pub(super) const NICK: &str = "http://jabber.org/protocol/nick";
/// XEP-0292 §3: the namespace of a vCard4, which is also the feature (§7).
pub(crate) const VCARD4: &str = "urn:ietf:params:xml:ns:vcard-4.0";
/// XEP-0292 §4.1: the node with the user's own vCard4.
pub(crate) const VCARD4_NODE: &str = "urn:xmpp:vcard4";
/// The id of the only item of these nodes (XEP-0060, "Singleton Nodes").
pub(super) const CURRENT: &str = "current";

/// One of the three formats that hold the user's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Vcard,
    Vcard4,
    Nickname,
}

/// The names in one form. A missing name is empty, and [`Form::Nickname`] has no full name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Names {
    full: String,
    nickname: String,
}

impl Names {
    pub(super) fn is_empty(&self) -> bool {
        self.shown().is_empty()
    }

    /// The display name, for a form that holds only one name.
    fn shown(&self) -> &str {
        if self.nickname.is_empty() { &self.full } else { &self.nickname }
    }
}

/// The audience of a form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Readers {
    Everybody,
    /// Exactly the users who see the owner's presence.
    Contacts,
    /// Any other access model, such as a whitelist.
    Selected,
}

impl Readers {
    pub(super) fn of(config: &NodeConfig, affiliations: impl IntoIterator<Item = Affiliation>) -> Readers {
        let excludes = |it| matches!(it, Affiliation::Outcast | Affiliation::PublishOnly);
        let mut affiliations = affiliations.into_iter();
        match config.access {
            AccessModel::Open if !affiliations.any(excludes) => Readers::Everybody,
            AccessModel::Presence if affiliations.next().is_none() => Readers::Contacts,
            _ => Readers::Selected,
        }
    }

    /// Whether these readers certainly include all of `others`, so that a copy for `others` reveals nothing.
    pub(super) fn include(self, others: Readers) -> bool {
        self == Readers::Everybody || self == Readers::Contacts && others == Readers::Contacts
    }
}

/// A name change in one form, limited to the names that the target form's readers may see.
pub(super) struct Change {
    pub(super) form: Form,
    pub(super) before: Names,
    pub(super) after: Names,
}

impl Change {
    /// Returns the new names of `form`, given its current `names`. An unchanged name is copied only into an empty field, and
    /// removing a name clears only the fields that were equal to it.
    pub(super) fn apply(&self, form: Form, names: &Names) -> Names {
        let before = &self.before;
        let after = &self.after;
        match (self.form, form) {
            // A full name stands in for a missing nickname, but never replaces one that the user has chosen.
            (_, Form::Nickname) if after.nickname.is_empty() => {
                let is_copy = names.nickname.is_empty() || names.nickname == before.shown();
                let nickname = if is_copy { &after.full } else { &names.nickname };
                Names { full: String::new(), nickname: nickname.clone() }
            }
            (_, Form::Nickname) => Names {
                full: String::new(),
                nickname: follow(&names.nickname, &before.nickname, &after.nickname),
            },
            (Form::Nickname, _) if after.nickname == names.shown() => names.clone(),
            // A full name that differs from the nickname was chosen by the user, and is kept.
            (Form::Nickname, _) => {
                let nickname = follow(&names.nickname, &before.nickname, &after.nickname);
                let is_copy =
                    names.full == names.nickname || names.full.is_empty() && nickname != names.nickname;
                Names { full: if is_copy { nickname.clone() } else { names.full.clone() }, nickname }
            }
            _ => Names {
                full: follow(&names.full, &before.full, &after.full),
                nickname: follow(&names.nickname, &before.nickname, &after.nickname),
            },
        }
    }
}

/// The value of a copy after its original has changed from `before` to `after`.
fn follow(copy: &str, before: &str, after: &str) -> String {
    let is_replaced = copy.is_empty() || copy == before || !after.is_empty() && after != before;
    String::from(if is_replaced { after } else { copy })
}

impl Form {
    pub(super) const ALL: [Form; 3] = [Form::Vcard, Form::Vcard4, Form::Nickname];

    /// The form's PEP node, if it has one.
    pub(super) fn node(self) -> Option<&'static str> {
        match self {
            Form::Vcard => None,
            Form::Vcard4 => Some(VCARD4_NODE),
            Form::Nickname => Some(NICK),
        }
    }

    /// An empty payload of this form.
    pub(super) fn empty(self) -> Element {
        match self {
            Form::Vcard => Element::bare("vCard", ns::VCARD),
            Form::Vcard4 => Element::bare("vcard", VCARD4),
            Form::Nickname => Element::bare("nick", NICK),
        }
    }

    /// The names in `payload`. A name that is too long for a roster item is treated as missing.
    pub(super) fn read(self, payload: &Element) -> Names {
        let text = |element: Option<&Element>| {
            let text = element.map(Element::text).unwrap_or_default();
            if text.len() > MAX_TEXT_BYTES { String::new() } else { text.trim().to_owned() }
        };
        let legacy = |name| text(payload.get_child(name, ns::VCARD));
        let property =
            |name| text(payload.get_child(name, VCARD4).and_then(|it| it.get_child("text", VCARD4)));
        match self {
            Form::Vcard => Names { full: legacy("FN"), nickname: legacy("NICKNAME") },
            Form::Vcard4 => Names { full: property("fn"), nickname: property("nickname") },
            Form::Nickname => {
                Names { full: String::new(), nickname: text(Some(payload).filter(|it| it.is("nick", NICK))) }
            }
        }
    }

    /// Applies another form's name change to `payload`, preserving its other fields. Returns whether `payload` changed.
    pub(super) fn update(self, payload: &mut Element, change: &Change) -> bool {
        let old = self.read(payload);
        let new = change.apply(self, &old);
        if new == old {
            return false;
        }

        let (full, nickname, namespace) = match self {
            Form::Vcard => ("FN", "NICKNAME", ns::VCARD),
            Form::Vcard4 => ("fn", "nickname", VCARD4),
            Form::Nickname => {
                *payload = Element::builder("nick", NICK).append(new.nickname).build();
                return true;
            }
        };

        for (name, old, new) in [(full, old.full, new.full), (nickname, old.nickname, new.nickname)] {
            let field = Element::builder(name, namespace);
            let field = match self {
                Form::Vcard4 => field.append(Element::builder("text", VCARD4).append(new.as_str()).build()),
                _ => field.append(new.as_str()),
            };
            if new == old {
                continue;
            } else if new.is_empty() {
                payload.remove_child(name, namespace);
            } else if let Some(existing) = payload.get_child_mut(name, namespace) {
                *existing = field.build();
            } else {
                payload.append_child(field.build());
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::Form::{Nickname, Vcard, Vcard4};
    use super::*;

    /// `full/nickname`.
    fn names(text: &str) -> Names {
        let (full, nickname) = text.split_once('/').unwrap();
        Names { full: full.to_owned(), nickname: nickname.to_owned() }
    }

    #[test]
    fn a_form_follows_a_change_and_keeps_what_is_its_own() {
        for (source, before, after, target, old, expected) in [
            (Vcard, "/", "Ann/", Vcard4, "/", "Ann/"),
            (Vcard, "Ann/a", "Ann/b", Vcard4, "Other/a", "Other/b"),
            (Vcard4, "Ann/a", "/", Vcard, "Ann/own", "/own"),
            (Vcard, "Ann/", "Ann/", Nickname, "/", "/Ann"),
            (Vcard, "Ann/", "Anne/", Nickname, "/Ann", "/Anne"),
            (Vcard, "Ann/", "Anne/", Nickname, "/own", "/own"),
            (Vcard, "Ann/a", "Ann/b", Nickname, "/own", "/b"),
            (Vcard, "Ann/a", "Ann/a", Nickname, "/own", "/own"),
            (Vcard, "Ann/a", "Ann/", Nickname, "/a", "/Ann"),
            (Nickname, "/", "/a", Vcard, "/", "a/a"),
            (Nickname, "/a", "/b", Vcard, "a/a", "b/b"),
            (Nickname, "/Ann", "/b", Vcard, "Ann/", "Ann/b"),
            (Nickname, "/", "/Ann", Vcard, "Ann/", "Ann/"),
            (Nickname, "/a", "/", Vcard4, "a/a", "/"),
            (Nickname, "/a", "/", Vcard4, "Ann/a", "Ann/"),
            (Nickname, "/", "/", Vcard, "/own", "/own"),
        ] {
            let change = Change { form: source, before: names(before), after: names(after) };
            let case = format!("{source:?} from {before} to {after}, {target:?} with {old}");
            assert_eq!(change.apply(target, &names(old)), names(expected), "{case}");
        }
    }

    #[test]
    fn a_node_with_exceptions_is_neither_public_nor_for_all_contacts() {
        for (access, affiliation, expected) in [
            (AccessModel::Open, Some(Affiliation::Member), Readers::Everybody),
            (AccessModel::Open, Some(Affiliation::Outcast), Readers::Selected),
            (AccessModel::Presence, None, Readers::Contacts),
            (AccessModel::Presence, Some(Affiliation::Member), Readers::Selected),
            (AccessModel::Roster, None, Readers::Selected),
        ] {
            assert_eq!(
                Readers::of(&NodeConfig { access, ..NodeConfig::of_account() }, affiliation),
                expected
            );
        }
        assert!(!Readers::Selected.include(Readers::Selected));
    }
}
