//! Tests of the features before the login, and of the time limits.

use std::time::Duration;

use althing_proto::sasl::TlsInfo;
use althing_proto::stream::{StreamConfig, Transport};

use crate::common::{BIND, HEADER, START, Shell, config, tls};

/// Clients that use certain libraries send a newline after `<starttls/>`, although RFC 6120 §5.3.3 forbids it.
#[test]
fn whitespace_behind_starttls_is_dropped() {
    let mut shell = Shell::new(config(), Transport::Plain);
    assert!(
        shell
            .feed(format!("{HEADER}<starttls xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>\n"))
            .ends_with("<proceed xmlns='urn:ietf:params:xml:ns:xmpp-tls'/>")
    );
    assert!(!shell.ended && shell.feed(HEADER).contains("<mechanisms"));
}

/// XEP-0077 §3.1.1: a person has to fill in the form. Later requests do not grant the long time again.
#[test]
fn whoever_has_the_registration_form_has_more_time() {
    let config = StreamConfig { registration: true, ..config() };
    let mut shell = Shell::new(config, Transport::DirectTls(tls()));
    shell.feed(HEADER);
    let form = "<iq type='get' id='1'><query xmlns='jabber:iq:register'/></iq>";
    shell.feed(form);
    let end = START.after(Duration::from_secs(600));
    assert_eq!(shell.machine.deadline(), Some(end));
    shell.now = START.after(Duration::from_secs(590));
    shell.feed(form);
    assert_eq!(shell.machine.deadline(), Some(end.after(Duration::from_secs(20))));
}

/// RFC 5802 §6.1: on TLS 1.2, clients only know the channel binding `tls-unique`, which the server does not support.
#[test]
fn channel_binding_is_offered_on_tls_1_3_only() {
    let old = TlsInfo { exporter: None, ..tls() };
    let features = Shell::new(config(), Transport::DirectTls(old)).feed(HEADER);
    assert!(features.contains("SCRAM-SHA-256<") && !features.contains("-PLUS"), "{features}");
    assert!(!features.contains("sasl-channel-binding"), "{features}");
    assert!(Shell::new(config(), Transport::DirectTls(tls())).feed(HEADER).contains("SCRAM-SHA-256-PLUS<"));
}

/// XEP-0175: only the domain that permits it accepts logins without an account. The client gets a unique name.
#[test]
fn people_without_an_account_get_a_random_name() {
    let anonymous = config().domains[..1].to_vec();
    let shell =
        || Shell::new(StreamConfig { anonymous: anonymous.clone(), ..config() }, Transport::DirectTls(tls()));
    let auth = "<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='ANONYMOUS'/>";
    let mut host = shell();
    assert!(host.feed(HEADER).contains("<mechanism>ANONYMOUS</mechanism></mechanisms>"));
    assert!(host.feed(auth).starts_with("<success"));
    host.feed(HEADER);
    let bound = host.feed(BIND);
    let name = bound.split_once("<jid>").unwrap().1.split_once('@').unwrap().0;
    assert!(althing_proto::sasl::anonymous::is_name(name), "{bound}");

    let mut other = shell();
    assert!(!other.feed(HEADER.replace("example.com", "example.net")).contains("ANONYMOUS"));
    assert!(other.feed(auth).contains("<invalid-mechanism/>"));
}

/// RFC 6120 §4.7.2: the header of the server is addressed to the bare JID of the client, also before an error.
#[test]
fn the_header_is_addressed_to_the_account_that_the_client_names() {
    let answer = |attributes: &str| {
        let header = format!(
            "<stream:stream xmlns='jabber:client' xmlns:stream='http://etherx.jabber.org/streams' {attributes}>"
        );
        Shell::new(config(), Transport::Plain).feed(header)
    };
    for rest in ["version='1.0'", "version='0.9'", "version='1.0' to='unknown.example'"] {
        for from in ["Nurse@example.com", "nurse@example.com/kitchen"] {
            let answer = answer(&format!("from='{from}' {rest}"));
            assert!(answer.contains(" to='nurse@example.com' "), "{answer}");
            assert_eq!(answer.matches("<stream:stream").count(), 1, "{answer}");
        }
        assert!(!answer(&format!("from='a@b@c' {rest}")).contains(" to="));
        assert!(!answer(rest).contains(" to="));
    }
}
