//! PURE: recognizes the files of certificates and keys that the server cannot read, and names the command that converts each.

const JAVA_KEYSTORE: &str = "is a Java keystore, not PEM: convert it with `keytool -importkeystore -srckeystore OLD -destkeystore \
    NEW.p12 -deststoretype pkcs12` and `openssl pkcs12 -in NEW.p12 -nodes -out NEW.pem`";
const PKCS_12: &str = "is a binary file (PKCS #12), not PEM: convert it with `openssl pkcs12 -in OLD -nodes -out NEW`, and add \
    -legacy if an old program has written it";
const PKCS_7: &str = "is a binary file (PKCS #7), not PEM: convert it with `openssl pkcs7 -inform der -in OLD -print_certs -out NEW`";
const DER_CERTIFICATE: &str = "is a binary file (a certificate in DER), not PEM: convert it with `openssl x509 -inform der -in OLD -out NEW`";
const DER_KEY: &str =
    "is a binary file (a key in DER), not PEM: convert it with `openssl pkey -inform der -in OLD -out NEW`";
const PASSPHRASE: &str = "the key has a passphrase, which the server cannot ask for: remove it with `openssl pkey -in OLD -out NEW`";

/// Lines of PEM that show why a file has no usable certificate.
const NOT_CERTIFICATES: &[(&str, &str)] = &[
    ("BEGIN PKCS7", "is in PKCS #7: convert it with `openssl pkcs7 -in OLD -print_certs -out NEW`"),
    ("CERTIFICATE REQUEST-", "is a certificate request: use the certificate that the CA has issued for it"),
];

/// The same for keys. The first two are PKCS #8 (RFC 7468 §11), and the older form of OpenSSL.
const NOT_KEYS: &[(&str, &str)] = &[
    ("BEGIN ENCRYPTED PRIVATE KEY", PASSPHRASE),
    ("Proc-Type: 4,ENCRYPTED", PASSPHRASE),
    (
        "BEGIN DSA PRIVATE KEY",
        "the key is DSA, which is not supported: get a new certificate for an RSA or P-256 key",
    ),
    (
        "BEGIN OPENSSH PRIVATE KEY",
        "is in the format of OpenSSH: convert a copy with `ssh-keygen -p -N '' -m pkcs8 -f COPY`",
    ),
];

/// The advice for a file in a binary format. `None` for any other file.
pub(super) fn explain_binary(content: &[u8]) -> Option<&'static str> {
    match content {
        // JKS and JCEKS.
        [0xfe, 0xed, 0xfe, 0xed, ..] | [0xce, 0xce, 0xce, 0xce, ..] => Some(JAVA_KEYSTORE),
        // The other formats are ASN.1 sequences, which differ in their first field.
        [0x30, length, rest @ ..] if !content.is_ascii() => {
            let length_bytes = usize::from(length.saturating_sub(0x80));
            Some(match rest.get(length_bytes..)? {
                [0x02, 0x01, 0x03, ..] => PKCS_12,
                [0x06, ..] => PKCS_7,
                [0x30, 0x81 | 0x82, ..] => DER_CERTIFICATE,
                _ => DER_KEY,
            })
        }
        _ => None,
    }
}

/// The advice for PEM that has something else in place of a certificate.
pub(super) fn explain_certificate(pem: &[u8]) -> Option<&'static str> {
    explain(pem, NOT_CERTIFICATES)
}

/// The advice for PEM that has a key in a form that cannot be read.
pub(super) fn explain_key(pem: &[u8]) -> Option<&'static str> {
    explain(pem, NOT_KEYS)
}

fn explain(pem: &[u8], causes: &[(&str, &'static str)]) -> Option<&'static str> {
    let text = String::from_utf8_lossy(pem);
    causes.iter().find(|(line, _)| text.contains(line)).map(|(_, advice)| *advice)
}
