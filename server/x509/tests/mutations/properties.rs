//! The properties of the verifier for any input, shared with the fuzz target `x509_chain`.
//!
//! The input is a chain as concatenated DER, with the server's certificate first. `make-seeds.sh` has discarded the CAs' keys, so the
//! chains in [`VALID`] are the only valid ones that can exist.

use std::sync::Arc;
use std::time::Duration;

use althing_x509::{Authorities, Verifier, explain_refusal};
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, UnixTime};
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::certificate::X509Certificate;

const ROOT: &[u8] = include_bytes!("../../../../proto/fuzz/seeds/x509_chain/root");
/// The valid chains for `db.example.org`. Only the first has the form that public CAs issue.
pub(crate) const VALID: [&[u8]; 3] = [
    include_bytes!("../../../../proto/fuzz/seeds/x509_chain/valid"),
    include_bytes!("../../../../proto/fuzz/seeds/x509_chain/valid_version_1"),
    include_bytes!("../../../../proto/fuzz/seeds/x509_chain/valid_wildcard_ca"),
];
/// The age of the root at verification. The seeds do not depend on the real clock, so they never need renewal.
const AGE: Duration = Duration::from_hours(10 * 24);

/// Returns at least one certificate. Bytes that are not DER become the last one.
fn split(mut bytes: &[u8]) -> Vec<CertificateDer<'_>> {
    let mut chain = Vec::new();
    while let Ok((rest @ [_, ..], _)) = Any::from_der(bytes) {
        chain.push(bytes[..bytes.len() - rest.len()].into());
        bytes = rest;
    }
    chain.push(bytes.into());
    chain
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

/// Whether the content, algorithm and signature are unchanged. Like OpenSSL, the verifier tolerates other framing around them.
fn is_same(sent: &[u8], issued: &[u8]) -> bool {
    parse(sent).zip(parse(issued)).is_some_and(|(sent, issued)| {
        sent.tbs_certificate.as_ref() == issued.tbs_certificate.as_ref()
            && sent.signature_algorithm == issued.signature_algorithm
            && sent.signature_value == issued.signature_value
    })
}

/// Whether `sent` has the leaf and all intermediates of `valid`. Additional certificates are allowed (RFC 8446 §4.4.2).
fn includes(sent: &[CertificateDer<'_>], valid: &[u8]) -> bool {
    let valid = split(valid);
    is_same(&sent[0], &valid[0]) && valid.iter().all(|issued| sent.iter().any(|it| is_same(it, issued)))
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Trusts a certificate from the operator's configuration, if it is readable.
fn private(trusted: &[u8]) -> Option<Authorities> {
    let mut authorities = Authorities::new(Vec::new());
    authorities.add(trusted.to_vec().into()).ok().map(|()| authorities)
}

/// Panics if the verifier makes a wrong decision about `input`.
pub(crate) fn check(input: &[u8]) {
    let (root, chain) = (parse(ROOT).unwrap(), split(input));
    let issued = Duration::from_secs(root.validity().not_before.timestamp().unsigned_abs());
    let (now, host) = (UnixTime::since_unix_epoch(issued + AGE), "db.example.org".try_into().unwrap());
    let accepts = |authorities: Authorities, chain: &[CertificateDer<'_>]| {
        Verifier::new(Some(Arc::new(authorities)), true)
            .verify_server_cert(&chain[0], &chain[1..], &host, &[], now)
            .inspect_err(|error| assert!(!explain_refusal(error).is_empty()))
            .is_ok()
    };

    let public = Authorities::new(vec![ROOT.into()]);
    for (authorities, valid) in [(public, &VALID[..1]), (private(ROOT).unwrap(), &VALID[..])] {
        if accepts(authorities, &chain) {
            assert!(valid.iter().any(|valid| includes(&chain, valid)), "an invalid chain is accepted");
        } else {
            assert!(!valid.contains(&input), "a valid chain is refused");
        }
    }

    // The signature of a trusted certificate is not verified, so here mutations reach the checks of names and extensions.
    let trusted = &chain[0];
    if private(trusted).is_some_and(|pinned| accepts(pinned, &chain[..1])) {
        let text = trusted.to_ascii_lowercase();
        assert!(contains(&text, b"db.example.org") || contains(&text, b"*.example.org"), "wrong host");
        let dates = parse(trusted).unwrap().validity().clone();
        let seconds = i64::try_from(now.as_secs()).unwrap();
        assert!(
            (dates.not_before.timestamp()..=dates.not_after.timestamp()).contains(&seconds),
            "wrong dates"
        );
    }
    if trusted[..] != *VALID[1] && private(trusted).is_some_and(|issuer| accepts(issuer, &split(VALID[1]))) {
        assert!(contains(trusted, &root.public_key().subject_public_key.data), "the CA has another key");
    }
}
