//! The values that domains have instead of the server's settings. The store does not interpret them.

use std::collections::BTreeMap;

use crate::concern::prelude::*;
use crate::keyspace::{Keyspace, RowContent};

/// `0xbd` domain: the domain, and its values by name.
const SETTINGS: Keyspace = Keyspace::of_nobody(0xbd, RowContent::Data);
pub(crate) const ROWS: &[Keyspace] = &[SETTINGS];

type Row = (String, BTreeMap<String, String>);

pub(super) fn settings_key(domain: &str) -> Vec<u8> {
    [&[SETTINGS.kind()], domain.as_bytes()].concat()
}

/// Sets some values of a domain, and removes those that are `None`. Returns whether anything has changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeDomainSettings {
    /// The domain.
    pub domain: String,
    /// The values, by key.
    pub values: BTreeMap<String, Option<String>>,
}

impl Apply for ChangeDomainSettings {
    type Outcome = bool;
    const NEEDED_SPACE: SpaceLevel = SpaceLevel::Routes;

    fn apply(self, rows: &mut Tx<'_, '_>) -> Result<bool, Refusal> {
        let key = settings_key(&self.domain);
        let (_, old) = rows.read::<Row>(&key)?.unwrap_or_default();
        let mut new = old.clone();
        new.retain(|name, _| !self.values.contains_key(name));
        new.extend(self.values.into_iter().filter_map(|(name, value)| Some((name, value?))));
        if new.is_empty() {
            rows.take(key)?;
        } else {
            rows.put(key, &(&self.domain, &new))?;
        }
        Ok(new != old)
    }
}

/// The domains that have values of their own, with those values.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListDomainSettings;

impl Lookup for ListDomainSettings {
    type Answer = Vec<(String, BTreeMap<String, String>)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        rows.scan(&[SETTINGS.kind()], None, usize::MAX, |key, value| decode(&key, &value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Command;
    use crate::tagged::assert_golden;

    #[test]
    fn golden_bytes() {
        let change = ChangeDomainSettings { domain: "a".to_owned(), values: [("b".to_owned(), None)].into() };
        assert_golden!(Command, [("03d4016101016200", Command::from(change))]);
    }
}
