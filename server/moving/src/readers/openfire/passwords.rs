//! Openfire's passwords. An account can have keys of SCRAM, and the password itself: plain, or encrypted with the property
//! `passwordKey`. Openfire prefers the encrypted password to the plain one, and both to the keys.

use althing_proto::sasl::{Mechanism, Secret};

use blowfish::Blowfish;
use blowfish::cipher::{BlockCipherDecrypt, KeyInit};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::property;
use crate::model::Record;
use crate::readers::elements::{EncodedKeys, from_hex};
use crate::readers::output::{Outcome, Output};
use crate::readers::sql::{Database, Row};

const BLOCK_BYTES: usize = 8;
/// The classes that check passwords in Openfire's own table, or can do so.
const OWN_PROVIDERS: [&str; 3] = ["DefaultAuthProvider", "HybridAuthProvider", "MappedAuthProvider"];

pub(super) struct Passwords {
    /// With LDAP, the table still has the passwords from before, such as that of the installation.
    are_valid: bool,
    cipher: Option<Blowfish>,
}

impl Passwords {
    pub(super) fn new(database: &Database) -> Outcome<Self> {
        let provider = property(database, "provider.auth.className")?;
        let are_valid =
            provider.is_none_or(|class| OWN_PROVIDERS.iter().any(|own| class.trim().ends_with(own)));
        // Openfire 5.1 can derive the key with a salt that is not in the database. A wrong key gives a valid padding for one
        // password in 65,536, so two have to confirm it, unless there are hardly more.
        let sample = database
            .rows("SELECT encryptedpassword FROM ofuser WHERE encryptedpassword > '' LIMIT 20", &[])?;
        let cipher = property(database, "passwordKey")?.and_then(|key| cipher(&key)).filter(|cipher| {
            let texts = sample.iter().filter_map(|row| row.optional("encryptedpassword"));
            texts.filter_map(|text| decrypt(cipher, text)).count() >= sample.len().div_ceil(2).min(2)
        });
        Ok(Passwords { are_valid, cipher })
    }

    /// Reads a row of `ofUser`. `names` are the spellings of its name.
    pub(super) fn read(
        &self,
        database: &Database,
        user: &Row,
        names: &[&str],
        out: &mut Output<'_>,
    ) -> Outcome {
        if !self.are_valid {
            return Ok(());
        }

        // Until version 38 of the schema, the keys are columns of the user.
        let mut others = Vec::new();
        if database.has_table("ofuserscram") {
            for &name in names {
                others.extend(database.rows("SELECT * FROM ofuserscram WHERE username = $1", &[name])?);
            }
        }
        let keys: Vec<&Row> =
            [user].into_iter().chain(&others).filter(|row| row.optional("storedkey").is_some()).collect();
        out.each(keys.iter().copied(), read_keys)?;

        let password = match user.optional("encryptedpassword") {
            Some(text) => match self.cipher.as_ref().and_then(|cipher| decrypt(cipher, text)) {
                None if keys.is_empty() => {
                    let name = user.text("username")?.escape_debug();
                    return Err(format!(
                        "the password of {name} cannot be decrypted with the property passwordKey"
                    )
                    .into());
                }
                password => password,
            },
            None => user.optional("plainpassword").map(str::to_owned),
        };
        out.put_all(password.filter(|text| !text.is_empty()).map(Secret::new).map(Record::Password))
    }
}

fn read_keys(out: &mut Output<'_>, row: &Row) -> Outcome {
    let mechanism = row.optional("mechanism").unwrap_or("SCRAM-SHA-1");
    let Some(hash) = Mechanism::from_name(mechanism).and_then(Mechanism::hash) else {
        return out.skip("keys for mechanisms other than SCRAM-SHA-1, -256 and -512 are not imported");
    };
    let keys = EncodedKeys {
        hash,
        iterations: u32::try_from(row.integer("iterations")?).ok(),
        salt: row.text("salt")?,
        stored_key: row.text("storedkey")?,
        server_key: row.text("serverkey")?,
    };
    out.put(keys.to_record()?)
}

fn cipher(key: &str) -> Option<Blowfish> {
    Blowfish::new_from_slice(digest(&SHA1_FOR_LEGACY_USE_ONLY, key.as_bytes()).as_ref()).ok()
}

/// `text` is hexadecimal: the initial vector, and then the password in UTF-16, padded by PKCS #5 and encrypted in the mode CBC.
fn decrypt(cipher: &Blowfish, text: &str) -> Option<String> {
    let bytes = from_hex(text.trim())?;
    let (blocks, []) = bytes.as_chunks::<BLOCK_BYTES>() else { return None };
    let mut plain = Vec::new();
    for (previous, block) in blocks.iter().zip(blocks.get(1..)?) {
        let mut block = (*block).into();
        cipher.decrypt_block(&mut block);
        plain.extend(block.iter().zip(previous).map(|(byte, mask)| byte ^ mask));
    }
    let padding = plain.last().copied().filter(|length| (1..=BLOCK_BYTES).contains(&usize::from(*length)))?;
    String::from_utf16be(plain.strip_suffix(&*vec![padding; padding.into()])?).ok()
}
