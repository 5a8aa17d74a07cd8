//! PURE: reads and writes the notification setting in the bookmark of a room (XEP-0492).

use althing_proto::xml::Element;

/// XEP-0492 0.2 and 0.1.
const VERSIONS: [&str; 2] = ["urn:xmpp:notification-settings:1", "urn:xmpp:notification-settings:0"];

/// The texts of a room that a user wants an alert for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Setting {
    /// All texts.
    Always,
    /// Those that mention the user.
    OnMention,
    /// None.
    Never,
}

/// The types of clients that get push notifications. Each can have its own [`Setting`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientType {
    Phone,
    Browser,
}

/// The clients that an element of `<notify/>` is for. The more specific scope is greater, and takes precedence (§3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Fallback,
    AllClients,
    OneType,
}

impl Scope {
    /// `None` if the element is no setting, or does not apply to this type of client.
    fn of(element: &Element, client: ClientType) -> Option<Scope> {
        Setting::named(element.name())?;
        match ["identity-category", "identity-type", "client-type"].map(|name| element.attr(name)) {
            [Some("client"), Some("phone"), _] | [None, None, Some("phone" | "mobile")]
                if client == ClientType::Phone =>
            {
                Some(Scope::OneType)
            }
            [Some("client"), Some("web"), _] | [None, None, Some("web")] if client == ClientType::Browser => {
                Some(Scope::OneType)
            }
            [Some("client"), None, _] => Some(Scope::AllClients),
            [None, None, None] => Some(Scope::Fallback),
            _ => None,
        }
    }
}

impl Setting {
    /// The name of its element (§2.1).
    pub fn name(self) -> &'static str {
        match self {
            Setting::Always => "always",
            Setting::OnMention => "on-mention",
            Setting::Never => "never",
        }
    }

    /// The inverse of [`name`](Self::name).
    pub(super) fn named(name: &str) -> Option<Setting> {
        [Setting::Always, Setting::OnMention, Setting::Never].into_iter().find(|it| it.name() == name)
    }

    /// §3: the setting that is most specific to a type of client.
    pub(crate) fn of_bookmark(bookmark: &Element, client: ClientType) -> Option<Setting> {
        let extensions = bookmark.get_child("extensions", bookmark.ns().as_str())?;
        let notify = VERSIONS.iter().find_map(|version| extensions.get_child("notify", *version))?;

        let applicable = notify.children().filter_map(|child| Some((Scope::of(child, client)?, child)));
        let (_, most_specific) = applicable.max_by_key(|(scope, _)| *scope)?;
        Setting::named(most_specific.name())
    }

    /// Makes this the general setting, which also applies to browsers. Settings for other types of clients stay, and so does each
    /// `<advanced/>` (§3).
    pub(super) fn write_to(self, bookmark: &mut Element) {
        let namespace = bookmark.ns();
        let mut extensions = take_child(bookmark, "extensions", &namespace);
        let stored_version = VERSIONS.into_iter().find(|version| extensions.has_child("notify", *version));
        let version = stored_version.unwrap_or(VERSIONS[0]);
        let mut notify = take_child(&mut extensions, "notify", version);

        let mut has_fallback = false;
        for child in notify.children_mut() {
            let Some(scope) = Scope::of(child, ClientType::Browser) else { continue };
            has_fallback |= scope == Scope::Fallback;
            rename(child, self.name());
        }
        if !has_fallback {
            notify.append_child(Element::bare(self.name(), version));
        }

        extensions.append_child(notify);
        bookmark.append_child(extensions);
    }
}

/// Removes a child and returns it, or an empty one if there is none.
fn take_child(parent: &mut Element, name: &str, namespace: &str) -> Element {
    parent.remove_child(name, namespace).unwrap_or_else(|| Element::bare(name, namespace))
}

fn rename(element: &mut Element, name: &str) {
    let mut renamed = Element::bare(name, element.ns());
    renamed.attrs_mut().clone_from(element.attrs());
    for node in element.take_nodes() {
        renamed.append_node(node);
    }
    *element = renamed;
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOOKMARKS: &str = "urn:xmpp:bookmarks:1";

    #[test]
    fn the_setting_for_phones_wins() {
        for (version, settings, expected) in [
            (1, "", None),
            (1, "<never/>", Some(Setting::Never)),
            (1, "<never identity-category='client' identity-type='pc'/>", None),
            (1, "<never identity-category='gateway'/><always/>", Some(Setting::Always)),
            (1, "<on-mention identity-category='client'/><always/>", Some(Setting::OnMention)),
            (
                1,
                "<never identity-category='client' identity-type='phone'/><always identity-category='client'/>",
                Some(Setting::Never),
            ),
            (
                0,
                "<never client-type='pc'/><on-mention client-type='mobile'/><always/>",
                Some(Setting::OnMention),
            ),
        ] {
            let bookmark = format!(
                "<conference xmlns='{BOOKMARKS}'><extensions><notify \
                 xmlns='urn:xmpp:notification-settings:{version}'>{settings}</notify></extensions></conference>"
            );
            assert_eq!(
                Setting::of_bookmark(&bookmark.parse().unwrap(), ClientType::Phone),
                expected,
                "{settings}"
            );
        }
    }
}
