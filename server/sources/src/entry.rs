//! PURE. An entry of an LDAP directory, and the user that it describes.

use std::collections::BTreeMap;

use ldap3::SearchEntry;
use ring::digest::{SHA256, digest};

use althing_base::config::LdapSource;
use althing_proto::jid::BareJid;
use althing_proto::time::Timestamp;
use althing_storage::MAX_ENTRY_ID_BYTES;

use super::name::account_named;

/// The attributes by which Active Directory, 389 Directory Server and OpenLDAP's password policy lock an entry.
const ACCOUNT_CONTROL: &str = "userAccountControl";
const ACCOUNT_EXPIRES: &str = "accountExpires";
const ACCOUNT_LOCK: &str = "nsAccountLock";
const LOCKED_TIME: &str = "pwdAccountLockedTime";

/// The attributes that hold the time at which the password was set.
const PASSWORD_TIMES: [&str; 2] = ["pwdChangedTime", "pwdLastSet"];
/// The attributes that change with the password, the most exact first. `entryCSN` also shows two changes within one second.
pub(crate) const PASSWORD_VERSIONS: [&str; 4] =
    [PASSWORD_TIMES[0], PASSWORD_TIMES[1], "entryCSN", "modifyTimestamp"];
/// The attributes by which Active Directory, 389 Directory Server, FreeIPA and OpenLDAP show when the password expires.
pub(crate) const PASSWORD_EXPIRIES: [&str; 4] =
    ["msDS-UserPasswordExpiryTimeComputed", "passwordExpirationTime", "krbPasswordExpiration", "pwdEndTime"];
/// The name of a user's password policy in OpenLDAP, and that policy's lifetime of passwords in seconds.
pub(crate) const POLICY: &str = "pwdPolicySubentry";
pub(crate) const POLICY_MAX_AGE: &str = "pwdMaxAge";

/// The flag `ACCOUNTDISABLE` of `userAccountControl`.
const DISABLED_FLAG: i64 = 2;
/// The value of `pwdAccountLockedTime` for a lock by an administrator. Other locks come from wrong passwords, and pass.
const PERMANENT_LOCK: &str = "000001010000Z";
/// `accountExpires` counts steps of 100 ns since 1601.
const STEPS_PER_MS: u64 = 10_000;
const MS_FROM_1601_TO_1970: u64 = 11_644_473_600_000;

/// An entry. Names of attributes are compared without case.
#[derive(Debug, Clone, Default)]
pub struct Entry {
    /// Its distinguished name.
    pub dn: String,
    /// The values by the name of their attribute, in lower case.
    attributes: BTreeMap<String, Vec<Vec<u8>>>,
}

/// The attributes that [`Entry::accounts`], [`Entry::id`], [`Entry::lock`] and [`Entry::password_time`] read.
pub fn user_attributes(config: &LdapSource) -> Vec<&str> {
    let own = config.id_attributes.iter().chain([&config.name_attribute]).map(String::as_str);
    own.chain([ACCOUNT_CONTROL, ACCOUNT_EXPIRES, ACCOUNT_LOCK, LOCKED_TIME]).chain(PASSWORD_TIMES).collect()
}

/// A time in Active Directory's steps of 100 ns since 1601.
fn to_steps(time: Timestamp) -> u64 {
    time.as_millis().saturating_add(MS_FROM_1601_TO_1970).saturating_mul(STEPS_PER_MS)
}

/// Parses a generalized time with seconds (RFC 4517 §3.3.13), such as `20300131120000Z` or `20300131130000.5+0100`.
fn parse_generalized_time(text: &str) -> Option<Timestamp> {
    let date = format!("{}-{}-{}", text.get(..4)?, text.get(4..6)?, text.get(6..8)?);
    let time = format!("{}:{}:{}", text.get(8..10)?, text.get(10..12)?, text.get(12..14)?);
    let mut rest = text.get(14..)?.to_owned();
    if !rest.ends_with('Z') {
        let (hours, minutes) = rest.split_at_checked(rest.len().checked_sub(2)?)?;
        rest = format!("{hours}:{minutes}");
    }
    Timestamp::from_xep0082(&format!("{date}T{time}{rest}"))
}

impl From<SearchEntry> for Entry {
    fn from(SearchEntry { dn, attrs, bin_attrs }: SearchEntry) -> Self {
        // The library takes a binary value for a text if it happens to be UTF-8.
        let as_bytes = |texts: Vec<String>| texts.into_iter().map(String::into_bytes).collect();
        let all = attrs.into_iter().map(|(name, texts)| (name, as_bytes(texts))).chain(bin_attrs);
        Entry { dn, attributes: all.map(|(name, values)| (name.to_ascii_lowercase(), values)).collect() }
    }
}

impl Entry {
    /// The values of an attribute.
    pub fn values(&self, attribute: &str) -> &[Vec<u8>] {
        self.attributes.get(&attribute.to_ascii_lowercase()).map_or(&[], Vec::as_slice)
    }

    /// The values of an attribute that are text.
    pub fn texts(&self, attribute: &str) -> Vec<&str> {
        self.values(attribute).iter().filter_map(|value| str::from_utf8(value).ok()).collect()
    }

    /// The first value of an attribute, if it is text.
    pub fn text(&self, attribute: &str) -> Option<&str> {
        str::from_utf8(self.values(attribute).first()?).ok()
    }

    /// The accounts that the entry names.
    pub fn accounts(&self, config: &LdapSource) -> Vec<BareJid> {
        let account = |name| account_named(name, &config.domain, config.name_pattern.as_deref());
        self.texts(&config.name_attribute).into_iter().filter_map(account).collect()
    }

    /// The value that the entry keeps for life, and that no other entry ever gets. Empty if the directory shows none.
    pub fn id(&self, config: &LdapSource) -> Vec<u8> {
        let id = config.id_attributes.iter().find_map(|attribute| self.values(attribute).first());
        id.into_iter().flatten().copied().take(MAX_ENTRY_ID_BYTES).collect()
    }

    /// A digest that changes with the password, and differs for another entry. `None` if the directory shows no such attribute.
    pub(crate) fn password_version(&self, config: &LdapSource) -> Option<[u8; 8]> {
        let version = PASSWORD_VERSIONS.iter().find_map(|attribute| self.values(attribute).first())?;
        digest(&SHA256, &[version.as_slice(), &[0], &self.id(config)].concat())
            .as_ref()
            .first_chunk()
            .copied()
    }

    /// The value of an attribute as a time, in steps of 100 ns since 1601. Active Directory sends this number.
    fn time(&self, attribute: &str) -> Option<u64> {
        let text = self.text(attribute)?;
        text.parse().ok().or_else(|| parse_generalized_time(text).map(to_steps))
    }

    /// When the password was set, as in [`althing_storage::DirectoryPassword::time`]. Other changes of the entry do not affect it.
    pub fn password_time(&self) -> Option<u64> {
        PASSWORD_TIMES.iter().find_map(|attribute| self.time(attribute))
    }

    /// Whether the password has expired, according to the entry or to its password `policy`.
    pub(crate) fn has_expired_password(&self, policy: Option<&Entry>, now: Timestamp) -> bool {
        let mut ends = Vec::from_iter(PASSWORD_EXPIRIES.iter().filter_map(|attribute| self.time(attribute)));

        // A maximum age of 0 stands for none.
        let max_age_s = policy.and_then(|policy| policy.text(POLICY_MAX_AGE)?.parse::<u64>().ok());
        if let (Some(set), Some(seconds @ 1..)) = (self.password_time(), max_age_s) {
            ends.push(set.saturating_add(seconds.saturating_mul(1_000 * STEPS_PER_MS)));
        }
        ends.into_iter().any(|end| end <= to_steps(now))
    }

    /// The attribute by which the entry is disabled or has expired, if any.
    pub fn lock(&self, now: Timestamp) -> Option<&'static str> {
        let number = |attribute| self.text(attribute)?.parse::<i64>().ok();
        // 0 stands for never, and so does the largest number.
        let expires = number(ACCOUNT_EXPIRES).filter(|steps| *steps > 0).map(i64::unsigned_abs);
        let now_ms = now.as_millis().saturating_add(MS_FROM_1601_TO_1970);
        let locks = [
            (ACCOUNT_CONTROL, number(ACCOUNT_CONTROL).is_some_and(|flags| flags & DISABLED_FLAG != 0)),
            (ACCOUNT_EXPIRES, expires.is_some_and(|steps| steps / STEPS_PER_MS <= now_ms)),
            (ACCOUNT_LOCK, self.text(ACCOUNT_LOCK).is_some_and(|lock| lock.eq_ignore_ascii_case("true"))),
            (LOCKED_TIME, self.text(LOCKED_TIME) == Some(PERMANENT_LOCK)),
        ];
        locks.into_iter().find_map(|(attribute, is_locked)| is_locked.then_some(attribute))
    }

    /// Adds the values of `part`. Active Directory sends a long attribute in ranges, such as `member;range=0-1499`, of which the
    /// last ends with `*` (MS-ADTS §3.1.1.3.1.3.3). Returns the ranges that have to be requested next.
    pub(crate) fn add_ranges(&mut self, part: Entry) -> Vec<String> {
        let mut missing = Vec::new();
        for (name, values) in part.attributes {
            let (attribute, range) = name.split_once(";range=").unwrap_or((&name, ""));
            if let Some(last) = range.split_once('-').and_then(|(_, last)| last.parse::<u32>().ok()) {
                missing.push(format!("{attribute};range={}-*", u64::from(last) + 1));
            }
            self.attributes.entry(attribute.to_owned()).or_default().extend(values);
        }
        self.dn = part.dn;
        missing
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(attribute: &str, value: &str) -> Entry {
        let attrs = [(attribute.to_owned(), vec![value.to_owned()])].into();
        SearchEntry { dn: "cn=a".to_owned(), attrs, bin_attrs: Default::default() }.into()
    }

    #[test]
    fn only_lasting_locks_count() {
        for (attribute, value, is_locked) in [
            (ACCOUNT_CONTROL, "512", false),
            (ACCOUNT_CONTROL, "66050", true),
            (ACCOUNT_EXPIRES, "0", false),
            (ACCOUNT_EXPIRES, "9223372036854775807", false),
            (ACCOUNT_EXPIRES, "116444736000000000", true),
            (ACCOUNT_EXPIRES, "116444736020000000", false),
            (ACCOUNT_LOCK, "TRUE", true),
            (LOCKED_TIME, "20300131120000Z", false),
            (LOCKED_TIME, PERMANENT_LOCK, true),
        ] {
            let lock = entry(attribute, value).lock(Timestamp::from_millis(1_000));
            assert_eq!(lock, is_locked.then_some(attribute), "{value}");
        }
    }

    #[test]
    fn a_password_expires_at_the_time_that_the_entry_shows() {
        let [active_directory, generalized, ..] = PASSWORD_EXPIRIES;
        for (attribute, value, has_expired) in [
            (active_directory, "0", true),
            (active_directory, "116444736010000000", true),
            (active_directory, "116444736020000000", false),
            (active_directory, "9223372036854775807", false),
            (generalized, "19700101000001Z", true),
            (generalized, "19700101000001.5Z", false),
            (generalized, "19700101010001+0100", true),
            (generalized, "19700101000001-0100", false),
            (generalized, "1970é101000001Z", false),
        ] {
            let found = entry(attribute, value).has_expired_password(None, Timestamp::from_millis(1_000));
            assert_eq!(found, has_expired, "{value}");
        }
    }

    #[test]
    fn ranges_are_joined() {
        let mut whole = Entry::default();
        assert_eq!(whole.add_ranges(entry("member;Range=0-0", "a")), ["member;range=1-*"]);
        assert!(whole.add_ranges(entry("member;range=1-*", "b")).is_empty());
        assert_eq!(whole.texts("Member"), ["a", "b"]);
    }
}
