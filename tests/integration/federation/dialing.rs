//! Finding and verifying other servers, certificates by SNI, and `althing check domain`. No test asks DNS.

use std::time::Duration;

use althing_proto::sasl::{ChannelBinding, Mechanism};
use althing_tests::client::{Client, Security};
use althing_tests::deadline::within_time;
use althing_tests::federation::{NORTH, Network, PEER, PORT, PORT_TLS, REFUSED, SOUTH, Server};
use althing_tests::login::{Account, Binding, Verdict, authenticate, register_at};
use althing_tests::tls::{self, Versions};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tokio::net::TcpStream;

/// Runs `althing check domain`. Runs of spaces in the output become one.
async fn check(server: &Server, domain: &str) -> (i32, String) {
    let (code, text) = server.node(0).run(&["check", "domain", domain]).await.unwrap();
    (code, text.split(' ').filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" "))
}

fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing in:\n{text}");
    }
}

#[tokio::test]
async fn the_check_passes_a_dead_and_a_wrong_target_and_explains_failures() {
    let network = Network::new(&[(NORTH, 1), (SOUTH, 1), (PEER, 1), (REFUSED, 1)]).unwrap();
    let [own, other, dead] = [NORTH, SOUTH, REFUSED].map(|domain| network.addresses(domain).unwrap()[0]);
    // The second target of SOUTH is a port without direct TLS. PEER leads to a server that lacks its certificate.
    let overlay = format!(
        "[federation]\ndialback = false\nblock = ['Blocked.test']\nhosts = ['{NORTH}={own}:{PORT}', \
         '{SOUTH}={dead}:{PORT}', '{SOUTH}=tls://{other}:{PORT}', '{SOUTH}=tls://{other}:{PORT_TLS}', \
         '{REFUSED}={dead}:{PORT}', '{PEER}=tls://{other}:{PORT_TLS}', 'blocked.test={dead}:{PORT}']"
    );
    let (north, south) = tokio::join!(network.start(NORTH, &overlay), network.start(SOUTH, ""));
    let (north, _south) = (north.unwrap(), south.unwrap());

    let (code, text) = check(&north, SOUTH).await;
    assert_eq!(code, 0, "{text}");
    let dead_target = format!("target warning {dead}:{PORT} cannot be reached");
    assert_has(&text, &[&dead_target, "TLS warning", "certificate ok valid for south.test", "SASL EXTERNAL"]);
    assert_has(&text, &["way back ok", "own certificate ok valid for conference.north.test"]);

    for (domain, reason) in [
        (REFUSED, "connection failed no address accepts a connection"),
        (PEER, "the certificate is not for peer.test"),
        ("rooms.blocked.test", "federation.block excludes"),
        (NORTH, "is a domain of this server"),
    ] {
        let (code, text) = check(&north, domain).await;
        assert_eq!(code, 1, "{text}");
        assert_has(&text, &[reason]);
    }
}

#[tokio::test]
async fn each_domain_gets_its_own_certificate_also_after_a_renewal() {
    let network = Network::new(&[(NORTH, 1), (SOUTH, 1)]).unwrap();
    let (certificate, key) =
        ["server.pem", "server.key"].map(|name| network.certificates(SOUTH).join(name)).into();
    let domains = format!("[xmpp]\ndomains = ['{NORTH}', '{SOUTH}']\n");
    let files = format!("certificate = '{}'\nkey = '{}'", certificate.display(), key.display());
    let server = network.start(NORTH, &format!("{domains}[[tls.certificates]]\n{files}")).await.unwrap();
    let (clients, servers) = (server.endpoint(0).c2s_tls, (server.address(0).ip(), PORT_TLS).into());
    let presented = async |address: std::net::SocketAddr, name: &str| {
        let tcp = TcpStream::connect(address).await.unwrap();
        let stream = tls::handshake(tcp, name, &network.authority(), Versions::Any, false).await.unwrap();
        stream.get_ref().1.peer_certificates().unwrap()[0].clone()
    };
    for name in [NORTH, SOUTH, "conference.south.test"] {
        assert_eq!(presented(clients, name).await, presented(servers, name).await);
    }
    // The mechanisms with channel binding have to use the certificate that was presented.
    let mut endpoint = server.endpoint(0);
    endpoint.domain = SOUTH.to_owned();
    let account = Account::fresh("bob");
    register_at(&endpoint, &account).await.unwrap();
    let (mut stream, _) = Client::open(&endpoint, Security::StartTls, Versions::Any).await.unwrap();
    let binding = Binding::Use(ChannelBinding::TlsServerEndPoint);
    let verdict = authenticate(&mut stream, &account, Mechanism::ScramSha256Plus, binding).await;
    assert_eq!(verdict.unwrap(), Verdict::Accepted);

    network.certify(SOUTH, SOUTH, true).unwrap();
    let renewed = CertificateDer::from_pem_file(&certificate).unwrap();
    let taken_up = async {
        while presented(clients, SOUTH).await != renewed {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    };
    within_time(Duration::from_secs(30), "the renewed certificate", taken_up).await.unwrap();

    let (code, text) = server.node(0).run(&["check-config"]).await.unwrap();
    assert!(code == 0 && !text.contains("certificate"), "{text}");
    let without = network.prepare(NORTH, &domains).unwrap();
    let (code, text) = without.node(0).run(&["check-config"]).await.unwrap();
    assert_eq!(code, 0, "{text}");
    assert_has(&text, &["warning: no certificate covers conference.south.test, pubsub.south.test"]);
}

#[tokio::test]
async fn mistakes_in_the_section_are_named() {
    let network = Network::new(&[(NORTH, 1)]).unwrap();
    for (line, words) in [
        ("allow = ['*.example.net']", "federation.allow"),
        ("block = ['spam@example.net']", "federation.block"),
        ("insecure_domains = ['*']", "federation.insecure_domains"),
        ("hosts = ['example.net=192.0.2.1']", "with an IP address and a port"),
        ("private_targets = ['10.0.0.0/33']", "federation.private_targets"),
        ("ca = 'missing.pem'", "missing.pem: cannot be read"),
    ] {
        let server = network.prepare(NORTH, &format!("[federation]\n{line}")).unwrap();
        let (code, text) = server.node(0).run(&["check-config"]).await.unwrap();
        assert_ne!(code, 0, "{line}");
        assert_has(&text, &[words]);
    }
}
