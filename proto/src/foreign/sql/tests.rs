//! Tests of the parser with the syntax that the options and versions of the dump tools produce.

use std::io::{BufReader, Read};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::{Column, Damage, Dialect, Dump, Item, TableName, decode_bytea};

const WHOLE: &str = r"/*M!999999\- enable the sandbox mode */
-- MariaDB dump 10.19, for the server's owner
--
/*!40101 SET NAMES utf8mb4 */;
/*!40101 SET @OLD_SQL_MODE=@@SQL_MODE, SQL_MODE='NO_AUTO_VALUE_ON_ZERO' */;
SET @@GLOBAL.GTID_PURGED=/*!80000 '+'*/ '3e11fa47:1-5';
CREATE DATABASE /*!32312 IF NOT EXISTS*/ `Chat` /*!40100 DEFAULT CHARACTER SET latin1 */;
USE `Chat`;
DROP TABLE IF EXISTS `ofUser`;
CREATE TABLE `ofUser` (
  `key` varchar(64) CHARACTER SET latin1 DEFAULT ',' COMMENT 'it''s; (odd',
  `n` decimal(10,0) NOT NULL,
  PRIMARY KEY (`key`(3),`n`),
  CONSTRAINT `c` FOREIGN KEY (`n`) REFERENCES `t` (`n`) ON DELETE CASCADE
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4
/*!50100 PARTITION BY RANGE (`n`) (PARTITION a VALUES LESS THAN (5), PARTITION b VALUES LESS THAN MAXVALUE) */;
LOCK TABLES `ofUser` WRITE;
INSERT INTO `ofUser` VALUES
('🎉 -- /* ; */ ),(',-1),
('NULL',NULL);
INSERT  IGNORE INTO `ofUser` (`n`, `key`) VALUES (1.5e-3,0x00FF);
UNLOCK TABLES;
/*!80002 ANALYZE TABLE `ofUser` UPDATE HISTOGRAM ON `n` WITH 8 BUCKETS */;
DELIMITER ;;
/*!50003 CREATE*/ /*!50017 DEFINER=`root`@`localhost`*/ /*!50003 TRIGGER t AFTER INSERT ON ofUser FOR EACH ROW BEGIN
DO 1; # it's a comment
INSERT INTO ofUser VALUES ('of a trigger', 1);
END */;;
DELIMITER ;
/*!50001 CREATE VIEW `v` AS SELECT count(*) AS `n` FROM `ofUser` */;
/*!40101 SET SQL_MODE=@OLD_SQL_MODE */;
";

const POSTGRES: &str = "--\n-- PostgreSQL database dump\n--\n\n\\restrict k3y\n
SET client_encoding = 'UTF8';
\\connect chat
CREATE FUNCTION f(a text) RETURNS void AS $_$ BEGIN; INSERT INTO t VALUES ($1, $$'`$$); END $_$;
CREATE FUNCTION g() RETURNS void LANGUAGE sql BEGIN ATOMIC SELECT 1; INSERT INTO t VALUES (1); END;
CREATE RULE r AS ON UPDATE TO t DO (SELECT 1; INSERT INTO t VALUES (1););
COMMENT ON SCHEMA xmpp IS 'ends in \\';
CREATE TABLE xmpp.\"T\" (key text DEFAULT ''::text, CONSTRAINT c CHECK ((key <> ')')));
COPY xmpp.\"T\" (key) FROM stdin;
-- it's\\t\\\\N\t\\N\t\t\\101\\x42\\xg
\\.
SET search_path = other, pg_catalog;
INSERT INTO t OVERRIDING SYSTEM VALUE VALUES ('a\\', E'\\n\\'', true, DEFAULT) ON CONFLICT DO NOTHING;
-- PostgreSQL database dump complete";

const HSQLDB: &str = r"SET DATABASE GC 0
CREATE MEMORY TABLE PUBLIC.T(A VARCHAR(9) NOT NULL,CONSTRAINT T_PK PRIMARY KEY(A))
GRANT DBA TO SA
SET SCHEMA PUBLIC
INSERT INTO T VALUES('it''s\u000a\ud83c\udf89;--','\u005cu0041 \\u00e9\','\ud83c',-1.5E0,TRUE)
";

fn read_as(text: impl Read, dialect: Dialect) -> Result<Vec<Item>, Damage> {
    let mut dump = Dump::new(BufReader::with_capacity(7, text), dialect);
    std::iter::from_fn(|| dump.next_item().transpose()).collect()
}

fn read(text: impl Read) -> Result<Vec<Item>, Damage> {
    read_as(text, Dialect::Mysql)
}

/// `name` may begin with a schema.
fn table_name(name: &str) -> TableName {
    let (schema, table) = name.split_once('.').unwrap_or(("public", name));
    TableName { schema: schema.to_owned(), table: table.to_owned() }
}

fn row(values: &[Option<&[u8]>]) -> Item {
    Item::Row(values.iter().map(|value| value.map(<[u8]>::to_vec)).collect())
}

fn insert(table: &str, columns: &[&str]) -> Item {
    Item::Insert { name: table_name(table), columns: columns.iter().map(|name| (*name).to_owned()).collect() }
}

#[test]
fn a_dump_gives_its_tables_and_rows_and_nothing_else() {
    let column = |name: &str, type_name: &str, charset: &str| Column {
        name: name.to_owned(),
        type_name: type_name.to_owned(),
        charset: Some(charset.to_owned()),
    };
    let columns = vec![column("key", "varchar", "latin1"), column("n", "decimal", "utf8mb4")];
    let expected = vec![
        Item::Charset("utf8mb4".to_owned()),
        Item::Database("chat".to_owned()),
        Item::Table { name: table_name("ofuser"), columns },
        insert("ofuser", &[]),
        row(&[Some("🎉 -- /* ; */ ),(".as_bytes()), Some(b"-1")]),
        row(&[Some(b"NULL"), None]),
        insert("ofuser", &["n", "key"]),
        row(&[Some(b"1.5e-3"), Some(b"\0\xFF")]),
    ];
    let variants = [
        WHOLE.to_owned(),
        WHOLE.replace("/*M!", "/*!"),
        WHOLE.replace('\n', "\r\n"),
        WHOLE.replace('`', "\""),
        WHOLE.replace("INSERT  IGNORE", "REPLACE"),
        format!("\u{FEFF}{WHOLE}"),
        format!("mysqldump: [Warning] It's insecure.\nEnter password: {WHOLE}"),
        format!("/usr/bin/mysqldump: Error: 'Access denied' when trying to dump tablespaces\n{WHOLE}"),
        format!("# It's Sequel Pro\n/*\nNavicat\n*/\nSTART TRANSACTION;\n{WHOLE}COMMIT;"),
        WHOLE
            .replace("0x00FF", "UNHEX('00FF')")
            .replace("LOCK TABLES `ofUser` WRITE", "DELETE FROM `ofUser`"),
        WHOLE.replace("0x00FF)", "X'00ff') ON DUPLICATE KEY UPDATE `n` = VALUES(`n`)"),
        WHOLE.replace("INTO `", "INTO `Chat`.`").replace("CREATE TABLE", "CREATE TABLE IF NOT EXISTS"),
    ];
    for text in variants {
        assert_eq!(Dialect::of(text.as_bytes()), Some(Dialect::Mysql), "{text}");
        assert_eq!(read(text.as_bytes()).unwrap(), expected, "{text}");
    }
}

#[test]
fn postgres_and_hsqldb_have_their_own_statements_and_escapes() {
    let table = |name, column: &str, type_name: &str| Item::Table {
        name: table_name(name),
        columns: vec![Column { name: column.to_owned(), type_name: type_name.to_owned(), charset: None }],
    };
    let postgres = vec![
        Item::Database("chat".to_owned()),
        table("xmpp.t", "key", "text"),
        insert("xmpp.t", &["key"]),
        row(&[Some(b"-- it's\t\\N"), None, Some(b""), Some(b"ABxg")]),
        insert("other.t", &[]),
        row(&[Some(b"a\\"), Some(b"\n'"), Some(b"true"), None]),
    ];
    let values = ["it's\n🎉;--".as_bytes(), r"\u0041 \é\".as_bytes(), b"\xED\xA0\xBC", b"-1.5E0", b"true"];
    let hsqldb = vec![table("t", "a", "varchar"), insert("t", &[]), row(&values.map(Some))];
    for (text, dialect, expected) in
        [(POSTGRES, Dialect::Postgres, postgres), (HSQLDB, Dialect::Hsqldb, hsqldb)]
    {
        for text in [text.to_owned(), text.replace('\n', "\r\n"), format!("\u{FEFF}{}", text.trim_end())] {
            assert_eq!(Dialect::of(text.as_bytes()), Some(dialect));
            assert_eq!(read_as(text.as_bytes(), dialect).unwrap(), expected);
        }
    }
    assert_eq!(decode_bytea(br"\x00ff"), decode_bytea(br"\000\377"));
    let cached = read_as(b"SET TABLE PUBLIC.T INDEX '2 0 1'\n".as_slice(), Dialect::Hsqldb).unwrap_err();
    assert!(cached.problem.contains("CACHED"));
}

#[test]
fn other_files_have_no_dialect() {
    for text in
        ["", "-- a comment\n", "hosts:\n  - a\n", "Set it up", "-- Lua\nadmins = { };", "<a>SET a;</a>"]
    {
        assert_eq!(Dialect::of(text.as_bytes()), None, "{text}");
    }
}

#[test]
fn a_dump_that_is_cut_anywhere_between_header_and_footer_is_truncated() {
    let (header, footer) = (WHOLE.find("SET @OLD").unwrap(), WHOLE.rfind(';').unwrap());
    for end in header + 1..=footer {
        let damage = read(&WHOLE.as_bytes()[..end]).unwrap_err();
        assert!(damage.problem.contains("truncated"), "{end}: {damage}");
    }
    let inside_lines = (1..HSQLDB.len() - 1).filter(|end| !HSQLDB[..*end].ends_with('\n'));
    let cuts = (30..POSTGRES.len()).map(|end| (&POSTGRES[..end], Dialect::Postgres));
    let open = ("START TRANSACTION;\nINSERT INTO t VALUES (1);\n", Dialect::Mysql);
    for (text, dialect) in cuts.chain(inside_lines.map(|end| (&HSQLDB[..end], Dialect::Hsqldb))).chain([open])
    {
        let damage = read_as(text.as_bytes(), dialect).unwrap_err();
        assert!(damage.problem.contains("truncated"), "{text}: {damage}");
    }
}

#[test]
fn damage_is_reported_with_its_line_and_without_its_text() {
    for damaged in [
        "mysqldump: [Warning] The secret is insecure\n",
        "INSERT INTO t VALUES ('secret' 'b');\n",
        "INSERT INTO t VALUES (secret);\n",
        "INSERT INTO t VALUES (0x123);\n",
        "INSERT INTO t SET a = 'secret'; INSERT INTO t VALUES (1);\n",
        "UPDATE t SET a = 'secret';\n",
    ] {
        let damage = read(format!("INSERT INTO t VALUES ('a\nb');\n{damaged}").as_bytes()).unwrap_err();
        assert_eq!(damage.line, 3, "{damaged}");
        assert!(damage.problem.starts_with("expected") && !damage.problem.contains("secret"), "{damage}");
    }
}

#[test]
fn an_endless_value_needs_bounded_memory() {
    for (start, dialect) in [
        ("INSERT INTO t VALUES ('", Dialect::Mysql),
        ("COPY t FROM stdin;\n", Dialect::Postgres),
        ("DO $$", Dialect::Postgres),
    ] {
        let mut dump = Dump::new(BufReader::new(start.as_bytes().chain(std::io::repeat(b'a'))), dialect);
        let damage = std::iter::repeat_with(|| dump.next_item()).find_map(Result::err).unwrap();
        assert!(damage.problem.contains("more than 64 MiB"));
    }
}

/// A value in one of the three forms that `mysqldump` writes.
fn literal(bytes: &[u8], form: u8) -> Vec<u8> {
    let mut text = match form {
        0 => b"'".to_vec(),
        1 => b"_binary '".to_vec(),
        _ => return bytes.iter().fold("0x".to_owned(), |hex, byte| format!("{hex}{byte:02X}")).into_bytes(),
    };
    for &byte in bytes {
        match byte {
            0 => text.extend(b"\\0"),
            b'\n' => text.extend(b"\\n"),
            b'\r' => text.extend(b"\\r"),
            0x1A => text.extend(b"\\Z"),
            b'\'' if form == 0 => text.extend(b"''"),
            b'\'' | b'"' | b'\\' => text.extend([b'\\', byte]),
            _ => text.push(byte),
        }
    }
    text.push(b'\'');
    text
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..20),
        "[n0%_'\"`\\\\\n\r(),;/*-]{0,12}".prop_map(String::into_bytes)
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(3306),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn values_are_read_again_unchanged(values in proptest::collection::vec((bytes(), 0..3_u8), 1..6)) {
        let literals: Vec<Vec<u8>> = values.iter().map(|(value, form)| literal(value, *form)).collect();
        let mut text = b"INSERT INTO `t` VALUES (".to_vec();
        text.extend(literals.join(&b','));
        text.extend(b");");
        let expected = Item::Row(values.into_iter().map(|(value, _)| Some(value)).collect());
        prop_assert_eq!(read(text.as_slice()), Ok(vec![insert("t", &[]), expected]));
    }

    #[test]
    fn text_is_read_again_unchanged_in_the_other_dialects(value in r"([\\u0-9N.'$\t\r\n;-]|\PC){0,16}") {
        let quoted = value.replace('\'', "''");
        let copied = value.replace('\\', r"\\").replace('\t', r"\t").replace('\r', r"\r").replace('\n', r"\n");
        let units = quoted.replace(r"\u", r"\u005cu").encode_utf16().fold(String::new(), |text, unit| {
            match u8::try_from(unit) {
                Ok(byte @ 0x20..0x80) => format!("{text}{}", char::from(byte)),
                _ => format!(r"{text}\u{unit:04x}"),
            }
        });
        for (text, dialect) in [
            (format!("INSERT INTO t VALUES ('{quoted}');"), Dialect::Postgres),
            (format!("COPY t FROM stdin;\n{copied}\n\\.\n"), Dialect::Postgres),
            (format!("INSERT INTO T VALUES('{units}')\n"), Dialect::Hsqldb),
        ] {
            let expected = vec![insert("t", &[]), row(&[Some(value.as_bytes())])];
            prop_assert_eq!(read_as(text.as_bytes(), dialect), Ok(expected));
        }
    }

    #[test]
    fn a_changed_dump_is_read_alike_with_any_buffer(
        whole in proptest::sample::select(vec![WHOLE, POSTGRES, HSQLDB]),
        changes in proptest::collection::vec((any::<proptest::sample::Index>(), bytes()), 1..4),
    ) {
        let mut text = whole.as_bytes().to_vec();
        for (index, inserted) in changes {
            let position = index.index(text.len());
            text.splice(position..=position, inserted);
        }
        let dialect = Dialect::of(&text).unwrap_or(Dialect::Postgres);
        let mut dump = Dump::new(text.as_slice(), dialect);
        let items: Result<Vec<Item>, Damage> = std::iter::from_fn(|| dump.next_item().transpose()).collect();
        prop_assert_eq!(read_as(text.as_slice(), dialect), items);
    }
}
