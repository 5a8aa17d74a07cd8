//! One small source of each format, with the user Ann and her password.

use althing_proto::time::Timestamp;

use super::*;
use crate::model::{Origin, Record, Sink, Stopped};

const ANN: [&str; 2] = ["ann@example.org", "password pw"];

/// A line for each account, password and problem.
struct Lines(Vec<String>);

impl Sink for Lines {
    fn record(&mut self, _: &Origin, record: Record) -> Result<(), Stopped> {
        self.0.push(match record {
            Record::User { name, host } => format!("{name}@{host}"),
            Record::Password(password) => format!("password {}", password.expose()),
            Record::Disabled => "disabled".to_owned(),
            _ => return Ok(()),
        });
        Ok(())
    }

    fn broken(&mut self, _: &Origin, problem: &str) {
        self.0.push(format!("broken: {problem}"));
    }

    fn skipped(&mut self, _: &Origin, _: u64, reason: &str) {
        self.0.push(format!("skipped: {reason}"));
    }

    fn archive_start(&mut self) -> Timestamp {
        Timestamp::from_millis(0)
    }

    fn omitted(&mut self, _: &Origin, _: u64, _: &str) {}
    fn warn(&mut self, _: &str) {}
    fn progress(&mut self, _: u64, _: u64) {}
}

/// Reads the source that `create` puts at a path.
fn read(create: &dyn Fn(&Path)) -> Result<Vec<String>, OpenError> {
    let folder = tempfile::tempdir().unwrap();
    let (path, mut lines) = (folder.path().join("source"), Lines(Vec::new()));
    create(&path);
    let options = Options { domain: Some("example.org".to_owned()), uploads: None };
    assert!(open(&path, &options, &mut |_, _| {})?.read(&mut lines).is_ok(), "{:?}", lines.0);
    Ok(lines.0)
}

fn read_file(text: &str) -> Result<Vec<String>, OpenError> {
    read(&|path| fs::write(path, text).unwrap())
}

/// `tables` has a line for each table, with its columns in parentheses.
fn read_database(tables: &str, rows: &str) -> Vec<String> {
    let schema: String = tables.lines().map(|table| ["CREATE TABLE ", table, ";"].concat()).collect();
    let sql = format!("BEGIN; {schema} {rows}; COMMIT");
    read(&|path| rusqlite::Connection::open(path).unwrap().execute_batch(&sql).unwrap()).unwrap()
}

fn read_user(xml: &str) -> Vec<String> {
    read_file(&format!(
        "<server-data xmlns='urn:xmpp:pie:0'><host jid='example.org'>{xml}</host></server-data>"
    ))
    .unwrap()
}

#[test]
fn xep_0227_is_read() {
    assert_eq!(read_user("<user name='ann' password='pw'/>"), ANN);
}

#[test]
fn althings_extensions_are_read() {
    let user = "<user name='ann'><account xmlns='urn:althing:export:0' disabled='true'/></user>";
    assert_eq!(read_user(user), [ANN[0], "disabled"]);
}

#[test]
fn tigases_passwords_are_read_or_reported() {
    let user = "<user name='ann'><plain-credentials xmlns='tigase:xep-0227:sasl:0#plain'>\
                <password>cHc=</password></plain-credentials></user>";
    assert_eq!(read_user(user), ANN);
    assert!(read_user(&user.replace("cHc=", "!"))[1].starts_with("broken: the password"));
}

#[test]
fn prosodys_folder_is_read() {
    let lines = read(&|path| {
        let accounts = path.join("example%2eorg/accounts");
        fs::create_dir_all(&accounts).unwrap();
        fs::write(accounts.join("ann.dat"), r#"return { ["password"] = "pw"; };"#).unwrap();
    });
    assert_eq!(lines.unwrap(), ANN);
}

#[test]
fn prosodys_database_is_read_from_sqlite_and_from_a_mysql_dump() {
    let table = "`prosody` (`host` text, `user` text, `store` text, `key` text, `type` text, `value` text)";
    let row = "INSERT INTO `prosody` VALUES ('example.org','ann','accounts','password','string','pw')";
    assert_eq!(read_database(table, row), ANN);
    let dump = format!("-- MySQL dump\nCREATE TABLE {table};\n{row};\n-- Dump completed\n");
    assert_eq!(read_file(&dump).unwrap(), ANN);
}

#[test]
fn ejabberds_dump_is_read() {
    let dump = "{tables,[{passwd,[{record_name,passwd},{attributes,[us,password]}]}]}.\n\
                {passwd,{<<\"ann\">>,<<\"example.org\">>},<<\"pw\">>}.\n";
    assert_eq!(read_file(dump).unwrap(), ANN);
}

#[test]
fn ejabberds_database_is_read() {
    let tables = "archive (username, timestamp, bare_peer, xml, id, nick)
        archive_prefs (username)
        muc_room (name, host, opts)
        privacy_default_list (username, name)
        privacy_list (username, name, id)
        privacy_list_data (id, value, ord)
        private_storage (username, data)
        pubsub_item (nodeid, itemid, publisher, modification, payload)
        pubsub_node (host, node, nodeid)
        pubsub_node_option (nodeid, name, val)
        pubsub_state (nodeid, jid, affiliation, subscriptions, stateid)
        rostergroups (username, jid, grp)
        rosterusers (username, jid, nick, askmessage)
        spool (username, xml, seq)
        sr_group (name, opts)
        sr_user (jid, grp)
        users (username, password)
        vcard (username, vcard)";
    assert_eq!(read_database(tables, "INSERT INTO users (username, password) VALUES ('ann', 'pw')"), ANN);
}

#[test]
fn openfires_database_is_read() {
    let tables = "ofUser (username, plainPassword, encryptedPassword, name, email, creationDate)
        ofUserScram (username)
        ofUserFlag (username, name, startTime, endTime)
        ofUserProp (username, name, propValue)
        ofPresence (username)
        ofProperty (name, propValue)
        ofRoster (rosterID, username, jid, stanza)
        ofRosterGroups (rosterID, rank, groupName)
        ofVCard (username, vcard)
        ofOffline (username, messageID, creationDate, stanza)
        ofPrivacyList (username, name, isDefault, list)
        ofGroup (groupName)
        ofGroupProp (groupName, name, propValue)
        ofGroupUser (groupName, username)
        ofPubsubNode (serviceID, nodeID, leaf, name)
        ofPubsubNodeGroups (serviceID, nodeID, rosterGroup)
        ofPubsubAffiliation (serviceID, nodeID, jid, affiliation)
        ofPubsubSubscription (serviceID, nodeID, jid, state)
        ofPubsubItem (serviceID, nodeID, id, jid, creationDate, payload)
        ofMucService (serviceID, subdomain)
        ofMucRoom (serviceID, roomID, name, creationDate, subject)
        ofMucAffiliation (roomID, jid, affiliation)
        ofMucMember (roomID, jid, nickname)
        ofMucConversationLog (roomID, messageID, sender, nickname, logTime, subject, body, stanza)
        ofMessageArchive (messageID, fromJID, toJID, toJIDResource, sentDate, body, stanza)";
    assert_eq!(
        read_database(tables, "INSERT INTO ofUser (username, plainPassword) VALUES ('ann', 'pw')"),
        ANN
    );
}

#[test]
fn another_file_is_refused_with_advice() {
    for (text, advice) in [("PK\x03\x04", "Unpack it"), ("return {}", "data directory"), ("", "is empty")] {
        let error = read_file(text).unwrap_err().to_string();
        assert!(error.contains(advice), "{error}");
    }
}
