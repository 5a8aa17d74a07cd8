//! PURE: resources that servers with the rules of RFC 6122 accept. ejabberd, for one, drops each stanza that has another one.

use std::borrow::Cow;

use stringprep::tables::unassigned_code_point;

use super::{ResourcePart, ResourceRef};

impl ResourceRef {
    /// Whether resourceprep accepts the resource. It refuses characters newer than Unicode 3.2, such as most emoji, and text from
    /// right to left that is mixed with other text.
    pub(crate) fn is_portable(&self) -> bool {
        stringprep::resourceprep(self.as_str()).is_ok()
    }

    /// A portable form for the resource of a session: different resources stay different. `None` if it would be too long.
    pub fn to_portable(&self) -> Option<Cow<'_, ResourceRef>> {
        if self.is_portable() {
            return Some(Cow::Borrowed(self));
        }
        let escape = |c: char| if c.is_ascii() { c.to_string() } else { format!("U+{:04X}", u32::from(c)) };
        self.as_str().chars().map(escape).collect::<String>().parse().ok().map(Cow::Owned)
    }

    /// A portable form for a nickname, which people read: without the newer characters. `None` if that does not help.
    pub fn to_portable_nick(&self) -> Option<Cow<'_, ResourceRef>> {
        if self.is_portable() {
            return Some(Cow::Borrowed(self));
        }
        let known: String = self.as_str().chars().filter(|c| !unassigned_code_point(*c)).collect();
        let nick: ResourcePart = known.split_whitespace().collect::<Vec<_>>().join(" ").parse().ok()?;
        nick.is_portable().then_some(Cow::Owned(nick))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_resourceprep_refuses_is_changed() {
        for (text, resource, nick) in [
            ("Zoë ☺", "Zoë ☺", Some("Zoë ☺")),
            ("علي", "علي", Some("علي")),
            ("Kim 🐎 Lee🐎", "Kim U+1F40E LeeU+1F40E", Some("Kim Lee")),
            ("علي🐎", "U+0639U+0644U+064AU+1F40E", Some("علي")),
            ("علي1", "U+0639U+0644U+064A1", None),
            ("🐎", "U+1F40E", None),
        ] {
            let part = ResourcePart::new(text).unwrap();
            assert_eq!(part.to_portable().unwrap().as_str(), resource);
            assert_eq!(part.to_portable_nick().as_deref().map(ResourceRef::as_str), nick);
        }
    }
}
