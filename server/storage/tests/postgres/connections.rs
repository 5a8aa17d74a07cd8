//! URLs, passwords and TLS.

use althing_storage::postgres::{DatabaseError, Postgres, PostgresOptions, inspect};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use crate::database::{Node, identity, is_installed, options, until};
use crate::server::Server;

#[test]
fn connection_strings_are_read_as_libpq_reads_them() {
    for (url, described) in [
        ("postgresql://u:secret@a,b:6,[::1]:7/d?sslmode=verify-full", "u@a:5432,b:6,[::1]:7/d"),
        ("postgres://u%40x:se@cret@%2Frun%2Fpg/d", "u@x@/run/pg:5432/d"),
        ("postgresql:///d?host=/run/pg&port=6", "/run/pg:6/d"),
        (
            "host=a,b port = 6 user='u v' password='se\\'cret' dbname=d target_session_attrs=read-write",
            "u v@a:6,b:6/d",
        ),
        (
            "postgresql://u@a/d?ssl=true&gssencmode=disable&client_encoding=utf8&keepalives_count=3",
            "u@a:5432/d",
        ),
        ("host=a dbname=d fallback_application_name=x ssl_min_protocol_version=TLSv1.3", "a:5432/d"),
        ("dbname=d", "/var/run/postgresql:5432/d"),
    ] {
        assert_eq!(PostgresOptions::new(url).describe(), described);
    }
}

#[test]
fn errors_never_quote_the_password() {
    for url in [
        "",
        "mysql://u:secret@a/d",
        "postgresql://u:1/secret@a/d",
        "postgresql://u:1?secret@a/d",
        "postgresql://u:1?secret@a/d?sslmode=require",
        "postgresql://u:secret@a:port/d",
        "postgresql://u:secret@a/d?sslmode=secret",
        "postgresql://u:secret@a/d?colour=secret",
        "postgresql://u:secret@a/d?sslmode=verify-ca",
        "postgresql://u:secret@a/d?target_session_attrs=standby",
        "host=a,b port=1,2,3 password=secret",
        "host=a password='secret",
        "host=a sslpassword=secret",
        "host=a sslcrl=secret",
        "host=a gssencmode=require password=secret",
        "host=a dbname=postgresql://u:secret@a/d",
        "host=a dbname= password=secret",
    ] {
        let options = PostgresOptions::new(url);
        let text = format!("{} {options:?}", options.check().unwrap_err());
        assert!(text.starts_with("storage.url: ") && !text.contains("secret"), "{text}");
    }
}

#[test]
fn no_connection_string_panics() {
    let pieces: Vec<_> = "postgresql:// host port sslmode a 1 é % %2 %ff @ : / ? & = , [ ] ' \\"
        .split(' ')
        .chain([" "])
        .collect();
    let mut random = crate::random::Random(1);
    for _ in 0..3_000 {
        let text: String = (0..random.below(12)).map(|_| random.pick(&pieces)).collect();
        for url in [format!("postgresql://{text}"), text] {
            let options = PostgresOptions::new(url);
            assert_eq!(options.check().is_ok(), options.describe() != "an invalid URL");
        }
    }
}

fn authority(name: &str) -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

#[tokio::test]
async fn certificates_and_passwords_are_checked() {
    if !is_installed() {
        return;
    }
    let (server, files) = (Server::start(&["fsync = off"]), tempfile::tempdir().unwrap());
    let file = |name: &str, content: &str| {
        std::fs::write(files.path().join(name), content).unwrap();
        Some(files.path().join(name))
    };
    let (known, key) = (authority("known"), KeyPair::generate().unwrap());
    let certificate =
        CertificateParams::new(["db.example".to_owned()]).unwrap().signed_by(&key, &known).unwrap();
    let (ca, other_ca) = (file("ca", &known.pem()), file("other", &authority("other").pem()));
    let password_file = file("password", "it's secret\n");
    let of = |rest: &str, ca: &Option<std::path::PathBuf>| PostgresOptions {
        ca: ca.clone(),
        password_file: password_file.clone(),
        ..options(&format!(
            "hostaddr=127.0.0.1 port={} user=chat dbname=chat connect_timeout=20 {rest}",
            server.port()
        ))
    };
    let first = async |options: PostgresOptions| inspect(&options).await.unwrap().remove(0).result;
    server.sql("postgres", "CREATE USER chat PASSWORD 'it''s secret'");
    server.sql("postgres", "CREATE DATABASE chat OWNER chat");
    assert!(!first(of("", &None)).await.unwrap().is_encrypted);
    assert!(matches!(first(of("sslmode=require", &None)).await, Err(DatabaseError::Tls(_))));

    server.write("server.crt", &certificate.pem());
    server.write("server.key", &key.serialize_pem());
    server.write(
        "pg_hba.conf",
        "host all althing 127.0.0.1/32 trust\nhostssl all chat 127.0.0.1/32 scram-sha-256\n",
    );
    server.sql("postgres", "ALTER SYSTEM SET ssl = on");
    server.sql("postgres", "SELECT pg_reload_conf()");
    until(async || first(of("", &None)).await.is_ok_and(|report| report.is_encrypted)).await;
    assert!(first(of("host=other.example sslmode=verify-ca", &ca)).await.unwrap().can_create_tables);
    for refused in
        [of("host=other.example", &ca), of("host=db.example", &other_ca), of("sslmode=require", &other_ca)]
    {
        assert!(matches!(first(refused).await, Err(DatabaseError::Tls(_))));
    }
    assert!(matches!(first(of("dbname=none", &None)).await, Err(DatabaseError::NoDatabase(_))));

    let node = Node::start(of("host=db.example channel_binding=require", &ca));
    file("password", "wrong");
    assert!(matches!(node.database.attach(identity(1)).await, Err(DatabaseError::Login(_))));
    file("password", "it's secret");
    assert_eq!(node.create("juliet").await, Ok(true), "a new password needs no restart");
    assert!(node.database.status().bytes > 0);
    let missing = PostgresOptions { password_file: Some(files.path().join("none")), ..of("", &None) };
    assert!(matches!(Postgres::start(missing), Err(DatabaseError::Settings(_))));
}
