//! Openfire's database, with the tables of its plugin Monitoring Service.
//!
//! Times are milliseconds, mostly as text of 15 digits. Users are named without the domain, since a server has only one.

mod archive;
mod groups;
mod passwords;
mod pep;
mod rooms;
mod users;

use althing_proto::time::Timestamp;

use super::output::{Outcome, Output};
use super::sql::{Database, Row};
use super::unknown;
use crate::model::{Coverage, OpenError, Position, Sink, Source, Stopped};

/// The table by which the database is recognized.
pub(super) const USERS: &str = "ofuser";

/// The tables that are imported.
const IMPORTED: &[&str] = &[
    "ofgroup",
    "ofgroupprop",
    "ofgroupuser",
    "ofmessagearchive",
    "ofmucaffiliation",
    "ofmucconversationlog",
    "ofmucmember",
    "ofmucroom",
    "ofoffline",
    "ofprivacylist",
    "ofprivate",
    "ofpubsubaffiliation",
    "ofpubsubitem",
    "ofpubsubnode",
    "ofpubsubnodegroups",
    "ofpubsubsubscription",
    "ofroster",
    "ofrostergroups",
    "ofuser",
    "ofuserflag",
    "ofuserscram",
    "ofvcard",
];
/// The tables with the server's own settings, counters and statistics.
const NOT_NEEDED: &[&str] = &[
    "ofconparticipant",
    "ofconversation",
    "ofid",
    "ofmucservice",
    "ofmucserviceprop",
    "ofpresence",
    "ofproperty",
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

fn time(row: &Row, column: &str) -> Outcome<Timestamp> {
    Ok(Timestamp::from_millis(row.integer(column)?.max(0).cast_unsigned()))
}

impl Openfire {
    /// `domain` is used if the database names none.
    pub(super) fn open(database: Database, domain: Option<&str>) -> Result<Self, OpenError> {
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
        self.database.skip_other_tables(out, |table| IMPORTED.contains(&table) || NOT_NEEDED.contains(&table))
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
