//! Encryption in the age format (<https://c2sp.org/age>), for X25519 recipients. Comments name the sections of that specification.

use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read, Write};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;
use curve25519_dalek::montgomery::MontgomeryPoint;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::error::Unspecified;
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{hkdf, hmac};

use althing_base::config::age_recipient;

const VERSION_LINE: &str = "age-encryption.org/v1\n";
const STANZA_PREFIX: &str = "-> X25519 ";
const MAX_HEADER_BYTES: u64 = 1 << 20;
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;

type FileKey = [u8; 16];

/// A public key.
#[derive(Debug, Clone, Copy)]
pub struct Recipient([u8; 32]);

impl Recipient {
    /// Parses public keys.
    ///
    /// # Errors
    /// One is invalid. It is not quoted, because it may be a private key.
    pub fn parse_all(texts: &[String]) -> anyhow::Result<Vec<Self>> {
        let keys: Option<Vec<Self>> = texts.iter().map(|text| age_recipient(text).map(Recipient)).collect();
        keys.context(
            "a recipient is invalid: use an X25519 public key from age-keygen, which begins with age1",
        )
    }
}

/// The secrets that can decrypt a file.
#[derive(Default)]
pub struct Keys {
    identities: Vec<[u8; 32]>,
    /// The writer of a file has no private key, and reads it back with this.
    file_key: Option<FileKey>,
}

impl Keys {
    /// Parses an identity file from `age-keygen`.
    ///
    /// # Errors
    /// It has no valid X25519 private key.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let decode = |line: &str| -> Option<[u8; 32]> {
            let (prefix, key) = bech32::decode(line.trim()).ok()?;
            key.try_into().ok().filter(|_| prefix.to_lowercase() == "age-secret-key-")
        };
        let identities: Vec<_> = text.lines().filter_map(decode).collect();
        ensure!(!identities.is_empty(), "it has no valid line that begins with AGE-SECRET-KEY-1");
        Ok(Keys { identities, file_key: None })
    }

    /// `None` unless the two lines are a stanza for one of the identities.
    fn unwrap_file_key(&self, arguments: &str, body: &str) -> Option<FileKey> {
        let share: [u8; 32] = BASE64.decode(arguments.strip_prefix(STANZA_PREFIX)?).ok()?.try_into().ok()?;
        let body: [u8; 32] = BASE64.decode(body).ok()?.try_into().ok()?;
        self.identities.iter().find_map(|&secret| {
            let recipient = MontgomeryPoint::mul_base_clamped(secret).0;
            let key = wrap_key(MontgomeryPoint(share).mul_clamped(secret), share, recipient).ok()?;
            let mut wrapped = body;
            FileKey::try_from(&*key.open_in_place(nonce(0, false), Aad::empty(), &mut wrapped).ok()?).ok()
        })
    }
}

fn failed(_: Unspecified) -> io::Error {
    io::Error::other("a cryptographic operation failed")
}

fn damaged() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the encrypted data is damaged or truncated")
}

fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).map_err(failed)?;
    Ok(bytes)
}

fn derive(secret: &[u8], salt: &[u8], label: &str) -> io::Result<[u8; 32]> {
    let (extracted, mut key) = (hkdf::Salt::new(hkdf::HKDF_SHA256, salt).extract(secret), [0; 32]);
    extracted
        .expand(&[label.as_bytes()], hkdf::HKDF_SHA256)
        .and_then(|output| output.fill(&mut key))
        .map_err(failed)?;
    Ok(key)
}

fn cipher(secret: &[u8], salt: &[u8], label: &str) -> io::Result<LessSafeKey> {
    UnboundKey::new(&CHACHA20_POLY1305, &derive(secret, salt, label)?).map(LessSafeKey::new).map_err(failed)
}

/// "X25519 recipient stanza".
fn wrap_key(shared: MontgomeryPoint, share: [u8; 32], recipient: [u8; 32]) -> io::Result<LessSafeKey> {
    if shared == MontgomeryPoint([0; 32]) {
        return Err(io::Error::other("the public key is a low-order point"));
    }
    cipher(&shared.0, &[share, recipient].concat(), "age-encryption.org/v1/X25519")
}

/// "Header MAC".
fn mac_key(file_key: &FileKey) -> io::Result<hmac::Key> {
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &derive(file_key, &[], "header")?))
}

/// "Payload": the nonce protects the order of the chunks and the end of the file. A wrap key is used once, with all zeros.
fn nonce(index: u64, is_last: bool) -> Nonce {
    let mut bytes = [0; 12];
    bytes[3..11].copy_from_slice(&index.to_be_bytes());
    bytes[11] = u8::from(is_last);
    Nonce::assume_unique_for_key(bytes)
}

/// Encrypts a stream, which is valid only after [`Encryptor::finish`].
pub(super) struct Encryptor<'a> {
    out: &'a mut dyn Write,
    file_key: FileKey,
    cipher: LessSafeKey,
    index: u64,
    chunk: Vec<u8>,
}

impl<'a> Encryptor<'a> {
    /// Writes the header.
    pub(super) fn begin(out: &'a mut dyn Write, recipients: &[Recipient]) -> io::Result<Self> {
        let (file_key, salt) = (random::<16>()?, random::<16>()?);
        let mut header = VERSION_LINE.to_owned();
        for &Recipient(recipient) in recipients {
            let (secret, mut body) = (random::<32>()?, file_key.to_vec());
            let share = MontgomeryPoint::mul_base_clamped(secret).0;
            let key = wrap_key(MontgomeryPoint(recipient).mul_clamped(secret), share, recipient)?;
            key.seal_in_place_append_tag(nonce(0, false), Aad::empty(), &mut body).map_err(failed)?;
            header += &format!("{STANZA_PREFIX}{}\n{}\n", BASE64.encode(share), BASE64.encode(body));
        }
        header += "---";
        let mac = hmac::sign(&mac_key(&file_key)?, header.as_bytes());
        writeln!(out, "{header} {}", BASE64.encode(mac))?;
        out.write_all(&salt)?;
        Ok(Encryptor {
            out,
            file_key,
            cipher: cipher(&file_key, &salt, "payload")?,
            index: 0,
            chunk: Vec::new(),
        })
    }

    fn seal(&mut self, is_last: bool) -> io::Result<()> {
        let (nonce, mut chunk) = (nonce(self.index, is_last), std::mem::take(&mut self.chunk));
        self.index += 1;
        self.cipher.seal_in_place_append_tag(nonce, Aad::empty(), &mut chunk).map_err(failed)?;
        self.out.write_all(&chunk)
    }

    /// Writes the last chunk, and returns the key that decrypts this stream only.
    pub(super) fn finish(mut self) -> io::Result<Keys> {
        self.seal(true)?;
        self.out.flush()?;
        Ok(Keys { identities: Vec::new(), file_key: Some(self.file_key) })
    }
}

impl Write for Encryptor<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // "Payload": the last chunk must not be empty, so a full one waits for more data.
        if self.chunk.len() == CHUNK_BYTES && !bytes.is_empty() {
            self.seal(false)?;
        }
        let space = CHUNK_BYTES - self.chunk.len();
        self.chunk.reserve_exact(space + TAG_BYTES);
        self.chunk.write(&bytes[..bytes.len().min(space)])
    }

    /// Writes nothing, because only the last chunk may be short.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Returns a buffered reader for the plaintext of `input`, which need not be encrypted.
///
/// # Errors
/// No key fits, or `input` fails. Damage is [`ErrorKind::InvalidData`], here and in later reads.
pub fn plaintext<'a>(input: &'a mut dyn Read, keys: &Keys) -> io::Result<Box<dyn Read + 'a>> {
    let (mut input, mut start) = (BufReader::new(input), Vec::new());
    input.by_ref().take(VERSION_LINE.len() as u64).read_to_end(&mut start)?;
    if start != VERSION_LINE.as_bytes() {
        return Ok(Box::new(Cursor::new(start).chain(input)));
    }
    let (file_key, mut salt) = (read_header(&mut input.by_ref().take(MAX_HEADER_BYTES), keys)?, [0; 16]);
    input.read_exact(&mut salt)?;
    let cipher = cipher(&file_key, &salt, "payload")?;
    Ok(Box::new(Decryptor { input, cipher, index: 0, chunk: Cursor::default(), is_last: false }))
}

/// Reads and authenticates the header after its version line. Stanzas of other types are skipped.
fn read_header(input: &mut dyn BufRead, keys: &Keys) -> io::Result<FileKey> {
    let mut header = VERSION_LINE.to_owned();
    let mac = loop {
        let mut line = String::new();
        input.read_line(&mut line)?;
        if let Some(mac) = line.strip_suffix('\n').ok_or_else(damaged)?.strip_prefix("--- ") {
            break BASE64.decode(mac).map_err(|_| damaged())?;
        }
        header += &line;
    };
    header += "---";
    let mut stanzas = header.lines().zip(header.lines().skip(1));
    let unwrapped = stanzas.find_map(|(arguments, body)| keys.unwrap_file_key(arguments, body));
    let Some(file_key) = keys.file_key.or(unwrapped) else {
        return Err(io::Error::other(match keys.identities.is_empty() {
            true => "it is encrypted: pass the file with the private key as --identity",
            false => "it is not encrypted to any key in the --identity file",
        }));
    };
    hmac::verify(&mac_key(&file_key)?, header.as_bytes(), &mac).map_err(|_| damaged())?;
    Ok(file_key)
}

struct Decryptor<'a> {
    input: BufReader<&'a mut dyn Read>,
    cipher: LessSafeKey,
    index: u64,
    /// Authenticated plaintext.
    chunk: Cursor<Vec<u8>>,
    is_last: bool,
}

impl Read for Decryptor<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.fill_buf()?.is_empty() && !self.is_last {
            let mut chunk = Vec::with_capacity(CHUNK_BYTES + TAG_BYTES);
            self.input.by_ref().take((CHUNK_BYTES + TAG_BYTES) as u64).read_to_end(&mut chunk)?;
            let is_last = self.input.fill_buf()?.is_empty();
            let opened = self.cipher.open_in_place(nonce(self.index, is_last), Aad::empty(), &mut chunk);
            let length = opened.map_err(|_| damaged())?.len();
            if length == 0 && self.index > 0 {
                return Err(damaged());
            }
            chunk.truncate(length);
            (self.chunk, self.index, self.is_last) = (Cursor::new(chunk), self.index + 1, is_last);
        }
        self.chunk.read(buffer)
    }
}

#[cfg(test)]
mod tests {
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
    fn the_reference_vector_is_decrypted_and_any_damage_is_found() {
        let vector = BASE64.decode(VECTOR).unwrap();
        let keys = Keys::parse(&format!("# saved on Windows\r\n{IDENTITY}\r\n")).unwrap();
        assert_eq!(decrypt(&vector, &keys).unwrap(), b"age");
        let keys = Keys { file_key: Some(*b"YELLOW SUBMARINE"), ..Keys::default() };
        assert!(decrypt(&vector, &keys).is_ok());
        for at in VERSION_LINE.len()..vector.len() {
            let mut flipped = vector.clone();
            flipped[at] ^= 1;
            assert!(decrypt(&flipped, &keys).is_err() && decrypt(&vector[..at], &keys).is_err(), "{at}");
        }
    }

    #[test]
    fn each_recipient_decrypts_at_chunk_boundaries() {
        let identity = |byte: u8| Keys { identities: vec![[byte; 32]], file_key: None };
        let recipients = [1, 2].map(|byte| Recipient(MontgomeryPoint::mul_base_clamped([byte; 32]).0));
        for length in [0, CHUNK_BYTES, CHUNK_BYTES + 1] {
            let (text, mut bytes) = (vec![7; length], Vec::<u8>::new());
            let mut encryptor = Encryptor::begin(&mut bytes, &recipients).unwrap();
            encryptor.write_all(&text).unwrap();
            let own = encryptor.finish().unwrap();
            for keys in [&own, &identity(1), &identity(2)] {
                assert_eq!(decrypt(&bytes, keys).unwrap(), text);
            }
            assert!(decrypt(&bytes, &identity(3)).is_err());
            assert!(decrypt(&bytes[..bytes.len() - TAG_BYTES - 1], &own).is_err());
        }
        assert!(Encryptor::begin(&mut io::sink(), &[Recipient([0; 32])]).is_err());
    }
}
