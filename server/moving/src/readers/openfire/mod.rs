//! Openfire's database, with the tables of its plugin Monitoring Service.
//!
//! Times are milliseconds, mostly as text of 15 digits. Users are named without the domain, since a server has only one.

mod archive;
mod groups;
mod passwords;
mod pep;
mod rooms;
mod users;

use std::path::Path;

use althing_proto::time::Timestamp;

use super::output::{Outcome, Output};
use super::sql::{Database, Row};
use super::unknown;
use crate::model::{Coverage, OpenError, Position, Sink, Source, Stopped};

/// The table by which the database is recognized.
pub(super) const USERS: &str = "ofuser";

/// The file of the embedded database, in the folder `embedded-db`.
pub(super) const SCRIPT: &str = "openfire.script";
/// Advice for changes that HSQLDB has only logged. It moves them into the script when it starts or stops.
pub(super) const NEWER_LOG: &str = "openfire.log has changes that are not in openfire.script yet. Stop Openfire \
     (after a crash, start it first), and import its new openfire.script";

/// The tables that are always read. Every version since 3.6 has them.
const REQUIRED: &[&str] = &[
    "ofgroup",
    "ofgroupprop",
    "ofmucconversationlog",
    "ofmucroom",
    "ofmucservice",
    "ofoffline",
    "ofpresence",
    "ofprivacylist",
    "ofproperty",
    "ofpubsubnode",
    "ofroster",
    "ofrostergroups",
    "ofuser",
    "ofuserflag",
    "ofvcard",
];
/// Tables that are only needed if another one has rows.
const DETAILS: &[(&str, &[&str])] = &[
    ("ofgroup", &["ofgroupuser"]),
    ("ofmucroom", &["ofmucaffiliation", "ofmucmember"]),
    ("ofpubsubnode", &["ofpubsubaffiliation", "ofpubsubitem", "ofpubsubnodegroups", "ofpubsubsubscription"]),
];
/// The imported tables of some versions and of the plugin.
const OPTIONAL: &[&str] = &["ofmessagearchive", "ofprivate", "ofuserscram"];
/// The tables with the server's own settings, counters and statistics.
const NOT_NEEDED: &[&str] = &[
    "ofconparticipant",
    "ofconversation",
    "ofid",
    "ofmucserviceprop",
    "ofpubsubdefaultconf",
    "ofpubsubnodejids",
    "ofrrds",
    "ofversion",
];

pub(super) struct Openfire {
    database: Database,
    domain: String,
}

/// The value of a system property, unless it is encrypted: the key for that is not in the database.
fn property(database: &Database, name: &str) -> Outcome<Option<String>> {
    let rows = database.rows("SELECT * FROM ofproperty WHERE name = $1", &[name])?;
    let row = rows.first().filter(|row| !row.flag("encrypted"));
    Ok(row.and_then(|row| row.optional("propvalue")).map(str::to_owned))
}

/// Whether a file that begins with this text is the log of the embedded database, which begins with the number of a connection.
pub(super) fn is_log(start: &[u8]) -> bool {
    matches!(start, [b'/', b'*', b'C', b'0'..=b'9', ..])
}

/// Whether `path` is the script of an embedded database that is open, or was not closed. Closing it removes the log.
pub(super) fn has_newer_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "script")
        && path.with_extension("log").metadata().is_ok_and(|log| log.len() > 0)
}

fn time(row: &Row, column: &str) -> Outcome<Timestamp> {
    Ok(Timestamp::from_millis(row.integer(column)?.max(0).cast_unsigned()))
}

impl Openfire {
    /// `domain` is used if the database names none.
    pub(super) fn open(database: Database, domain: Option<&str>) -> Result<Self, OpenError> {
        database.require_tables("Openfire", REQUIRED)?;
        for (table, details) in DETAILS {
            if !matches!(database.count_table(table), Ok(0)) {
                database.require_tables("Openfire", details)?;
            }
        }
        let Ok(named) = property(&database, "xmpp.domain") else {
            return Err(unknown(
                database.name(),
                "is Openfire's database, but its table ofProperty cannot be read",
            ));
        };
        let domain = named.as_deref().or(domain).map(|domain| domain.trim().to_lowercase());
        match domain.filter(|domain| !domain.is_empty()) {
            Some(domain) => Ok(Openfire { database, domain }),
            None => {
                Err(unknown(database.name(), "has no property xmpp.domain. Specify the domain with --domain"))
            }
        }
    }

    /// The address of a user. Openfire names only those of other servers with a domain.
    fn address(&self, user: &str) -> String {
        if user.contains('@') { user.to_owned() } else { format!("{user}@{}", self.domain) }
    }

    fn read_administrators(&self, out: &mut Output<'_>) -> Outcome {
        let listed = property(&self.database, "admin.authorizedJIDs")?;
        out.each(listed.iter().flat_map(|listed| listed.split(',')), |out, jid| {
            out.warn(&format!("{} was an administrator: add it to xmpp.admins", jid.trim().escape_debug()))
        })
    }

    fn skip_other_tables(&self, out: &mut Output<'_>) -> Outcome {
        if has_newer_log(self.database.name()) {
            out.skip(NEWER_LOG)?;
        }
        let details = DETAILS.iter().map(|(_, details)| *details);
        let known: Vec<&[&str]> = details.chain([REQUIRED, OPTIONAL, NOT_NEEDED]).collect();
        self.database.skip_other_tables(out, |table| known.iter().any(|tables| tables.contains(&table)))
    }
}

impl Source for Openfire {
    fn description(&self) -> String {
        format!("Openfire's database for {}", self.domain)
    }

    fn coverage(&self) -> Coverage {
        Coverage::of_database("openfire")
    }

    fn read(&mut self, sink: &mut dyn Sink) -> Result<(), Stopped> {
        let parts: [fn(&Openfire, &mut Output<'_>) -> Outcome; 5] = [
            Self::read_administrators,
            Self::skip_other_tables,
            Self::read_users,
            Self::read_rooms,
            Self::read_groups,
        ];
        let mut out = Output::new(sink, self.database.name());
        for read in parts {
            out.move_to(self.database.name(), Position::Whole);
            let outcome = read(self, &mut out);
            out.settle(outcome)?;
        }
        Ok(())
    }
}
