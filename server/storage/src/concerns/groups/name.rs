//! PURE: the name of a group, and the domain that it belongs to.

use std::fmt;

/// Encloses the domain in a key. Names and domains contain no control characters.
const SEPARATOR: char = '\u{1f}';

/// Identifies a group. Rows, changes and queries hold its [key](Self::key) wherever they name a group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupName<'a> {
    /// The domain of all members; `None` for a server-wide group.
    pub domain: Option<&'a str>,
    /// The name that rosters show.
    pub name: &'a str,
}

impl<'a> GroupName<'a> {
    /// The inverse of [`key`](Self::key).
    pub fn from_key(key: &'a str) -> Self {
        match key.strip_prefix(SEPARATOR).and_then(|rest| rest.split_once(SEPARATOR)) {
            Some((domain, name)) => GroupName { domain: Some(domain), name },
            None => GroupName { domain: None, name: key },
        }
    }

    /// The stored form, which is not for display. A domain's groups sort together, and before the server-wide groups.
    pub fn key(self) -> String {
        match self.domain {
            Some(domain) => format!("{SEPARATOR}{domain}{SEPARATOR}{}", self.name),
            None => self.name.to_owned(),
        }
    }
}

impl fmt::Display for GroupName<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.domain {
            Some(domain) => write!(f, "{} ({domain})", self.name),
            None => f.write_str(self.name),
        }
    }
}
