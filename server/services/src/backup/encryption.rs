//! Encrypts and decrypts backups with age (<https://age-encryption.org>).
//!
//! The library's errors are not displayed: a debug build would load their texts from its source folder, and panic without it.

use std::io::{self, BufReader, Cursor, ErrorKind, Read, Write};

use age::stream::StreamWriter;
use age::{DecryptError, Decryptor, Encryptor, Identity, IdentityFile, Recipient};
use anyhow::{anyhow, ensure};

use althing_base::config::AgeRecipients;

/// The first bytes of an encrypted file.
const MAGIC: &[u8] = b"age-encryption.org/";

type PrivateKey = Box<dyn Identity + Send + Sync>;

/// Private keys. An unencrypted backup needs none.
#[derive(Default)]
pub struct Keys(Vec<PrivateKey>);

impl Keys {
    /// Parses an identity file from `age-keygen`.
    ///
    /// # Errors
    /// It has no private key, or an invalid line, which is not quoted.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        // A key that was pasted from a password manager often has surrounding spaces, or a byte order mark from the editor.
        let lines: Vec<&str> = althing_proto::text::lines(text).collect();
        let file = IdentityFile::from_buffer(lines.join("\n").as_bytes())?;
        let keys = file.into_identities().map_err(|error| anyhow!("{error:?}"))?;
        ensure!(!keys.is_empty(), "it contains no key");
        Ok(Keys(keys))
    }
}

/// Returns a writer, whose output is valid only after [`StreamWriter::finish`], and a key that decrypts it.
///
/// The server has none of the recipients' private keys. To verify the backup, it adds a one-time key that stays in memory.
pub(super) fn encrypt<W: Write>(
    out: W,
    recipients: &AgeRecipients,
) -> anyhow::Result<(StreamWriter<W>, Keys)> {
    let (public, private) = generate_key_pair(recipients.is_post_quantum);
    let all = recipients.keys.iter().chain([&public]).map(|key| &**key as &dyn Recipient);
    let encryptor =
        Encryptor::with_recipients(all).map_err(|error| anyhow!("encryption failed: {error:?}"))?;
    Ok((encryptor.wrap_output(out)?, Keys(vec![private])))
}

#[allow(deprecated, reason = "age does not mix X25519 and post-quantum keys")]
fn generate_key_pair(is_post_quantum: bool) -> (Box<dyn Recipient + Send>, PrivateKey) {
    if is_post_quantum {
        let key = age::pq::Identity::generate();
        return (Box::new(key.to_public()), Box::new(key));
    }
    let key = age::x25519::Identity::generate();
    (Box::new(key.to_public()), Box::new(key))
}

/// Returns a buffered reader for the plaintext of `input`, which need not be encrypted.
///
/// # Errors
/// `input` fails. If it cannot be decrypted, here or in later reads, the error is [`ErrorKind::InvalidData`] or
/// [`ErrorKind::UnexpectedEof`].
pub fn plaintext<'a>(input: &'a mut dyn Read, keys: &Keys) -> io::Result<Box<dyn Read + 'a>> {
    let mut input = BufReader::new(input);
    let mut start = Vec::new();
    input.by_ref().take(MAGIC.len() as u64).read_to_end(&mut start)?;
    let is_encrypted = start == MAGIC;
    let input = Cursor::new(start).chain(input);
    if !is_encrypted {
        return Ok(Box::new(input));
    }
    let identities = keys.0.iter().map(|key| &**key as &dyn Identity);
    let why = match Decryptor::new_buffered(input).and_then(|file| file.decrypt(identities)) {
        Ok(reader) => return Ok(Box::new(reader)),
        Err(DecryptError::Io(error)) => return Err(error),
        Err(DecryptError::NoMatchingKeys) if keys.0.is_empty() => {
            "it is encrypted: pass the file with the private key as --identity"
        }
        Err(DecryptError::NoMatchingKeys) => "it was encrypted to a different key, or its header is damaged",
        Err(_) => "its encryption header is damaged; use another backup, or copy it again",
    };
    Err(io::Error::new(ErrorKind::InvalidData, why))
}

#[cfg(test)]
mod tests {
    use age::secrecy::ExposeSecret as _;
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;

    use super::*;

    /// The vector `x25519` of the age test kit (C2SP/CCTV).
    const IDENTITY: &str = "AGE-SECRET-KEY-1EGTZVFFV20835NWYV6270LXYVK2VKNX2MMDKWYKLMGR48UAWX40Q2P2LM0";
    const VECTOR: &str = "YWdlLWVuY3J5cHRpb24ub3JnL3YxCi0+IFgyNTUxOSBURWlGMHlwcXIrYnB2Y3FYTnlDVkpwTDdPdXdQZFZ3UEw3S1FF\
        YkZET0NjCmhqYWJHWHdTTFE5YzNTNkx3MmkrUzJUdTJmaXdRSEhzbGJCTjZCNDFGTEUKLS0tIFd5SnA5Ri85Rk9aaDdnSmRoZXEy\
        V0lKY3dIZ1ljOE5JVmgzZGR3aHJjTmcK7s9ix86RtDMnTmjU8vkTTLdMW/73vqpSyPC8DpksHoMx+2Y";

    fn decrypt(mut bytes: &[u8], keys: &Keys) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        plaintext(&mut bytes, keys)?.read_to_end(&mut text)?;
        Ok(text)
    }

    #[test]
    fn a_pasted_key_decrypts_the_reference_vector() {
        let vector = BASE64.decode(VECTOR).unwrap();
        let keys = Keys::parse(&format!("\u{feff}# saved on Windows\r\n {IDENTITY} \r\n")).unwrap();
        assert_eq!(decrypt(&vector, &keys).unwrap(), b"age");
        assert!(decrypt(&vector[..vector.len() - 1], &keys).is_err());
        let mistyped = Keys::parse(&IDENTITY[..70]).err().unwrap().to_string();
        assert!(mistyped.contains("line 1") && !mistyped.contains(&IDENTITY[20..30]), "{mistyped}");
    }

    #[test]
    fn only_the_recipient_and_the_writer_decrypt() {
        let classic: age::x25519::Identity = IDENTITY.parse().unwrap();
        let hybrid = age::pq::Identity::generate();
        let public = [classic.to_public().to_string(), hybrid.to_public().to_string()];
        let private =
            [classic.to_string(), hybrid.to_string()].map(|key| Keys::parse(key.expose_secret()).unwrap());
        assert!(AgeRecipients::parse(&public).is_none(), "mixed types");
        for (index, key) in public.into_iter().enumerate() {
            let (mut writer, own) =
                encrypt(Vec::<u8>::new(), &AgeRecipients::parse(&[key]).unwrap()).unwrap();
            writer.write_all(b"rows").unwrap();
            let bytes = writer.finish().unwrap();
            assert_eq!(decrypt(&bytes, &own).unwrap(), b"rows");
            assert_eq!(decrypt(&bytes, &private[index]).unwrap(), b"rows");
            assert!(decrypt(&bytes, &private[1 - index]).unwrap_err().to_string().contains("different key"));
        }
    }
}
