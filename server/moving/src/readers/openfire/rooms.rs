//! Openfire's persistent rooms, with their affiliations and subjects.

use std::collections::BTreeMap;

use althing_proto::ns;
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;

use super::{Openfire, property, time};
use crate::model::Record;
use crate::readers::elements::{RoomConfig, flag, into_client, setting};
use crate::readers::index::{normal_address, normal_name};
use crate::readers::output::{Outcome, Output};
use crate::readers::sql::Row;

/// The affiliations and their numbers. Of several that a user has through groups, the earlier one counts.
const AFFILIATIONS: [(&str, i64); 4] = [("owner", 10), ("admin", 20), ("outcast", 40), ("member", 30)];
/// The values of `allowpm`, from 0.
const SENDERS: [&str; 4] = ["anyone", "participants", "moderators", "none"];
/// The bits of `rolesToBroadcast`.
const ROLES: [(&str, i64); 3] = [("moderator", 4), ("participant", 2), ("visitor", 1)];

/// The affiliation of a user.
struct Affiliation {
    /// The index in `AFFILIATIONS`.
    rank: usize,
    nick: Option<String>,
}

impl Openfire {
    pub(super) fn read_rooms(&self, out: &mut Output<'_>) -> Outcome {
        let archives_all = property(&self.database, "conversation.roomArchiving")?.as_deref() == Some("true");
        // Of rooms whose names differ only in case, the loader takes the first.
        let query = "SELECT r.*, r.roomid AS id, s.subdomain FROM ofmucroom r LEFT JOIN ofmucservice s USING (serviceid) \
                     ORDER BY r.name <> lower(r.name), r.roomid";
        self.database
            .each_row(out, "ofmucroom", query, &[], |out, row| self.read_room(row, archives_all, out))
    }

    fn read_room(&self, row: &Row, archives_all: bool, out: &mut Output<'_>) -> Outcome {
        let Some(subdomain) = row.optional("subdomain") else {
            return out.skip("rooms of a deleted service are not imported");
        };
        let name = row.text("name")?;
        let host = format!("{}.{}", subdomain.to_lowercase(), self.domain);
        let jid = format!("{}@{host}", normal_name(name));
        let id = row.text("roomid")?;
        let created = time(row, "creationdate")?;
        let is_locked = row.integer("lockeddate")? > 0;
        let mut config = config(row)?;
        config.set_flag("membersonly", is_locked || row.flag("membersonly"));
        config.set_flag("enablearchiving", archives_all || row.flag("logenabled"));
        out.put(Record::Room { name: name.to_owned(), host, config: config.0 })?;
        if is_locked {
            out.warn(&format!("{} was locked, and is for members only here", jid.escape_debug()))?;
        }
        if row.flag("fmucenabled") {
            out.skip("this server has no federated rooms (XEP-0289)")?;
        }
        out.each(row.optional("subject"), |out, text| out.put(subject(text, row)?))?;
        self.read_stored_vcard(&jid, out)?;
        self.read_affiliations(id, out)?;
        self.read_room_archive(id, &jid, created, out)
    }

    fn read_affiliations(&self, room: &str, out: &mut Output<'_>) -> Outcome {
        let query = "SELECT jid, affiliation, NULL AS nickname FROM ofmucaffiliation WHERE roomid = $1 \
                     UNION ALL SELECT jid, 30, nickname FROM ofmucmember WHERE roomid = $1";
        let mut by_user = BTreeMap::<String, Affiliation>::new();
        self.database.each_row(out, "ofmucaffiliation", query, &[room], |out, row| {
            let jid = row.text("jid")?;
            let number = row.integer("affiliation")?;
            let rank = AFFILIATIONS.iter().position(|(_, known)| *known == number);
            let rank = rank.ok_or("the affiliation is not 10, 20, 30 or 40")?;
            let (users, nick) = match jid.split_once('/') {
                Some((_, hash)) => (self.members_by_hash(hash, out)?, None),
                None => (vec![jid.to_owned()], row.optional("nickname")),
            };
            for user in users {
                let entry = by_user.entry(normal_address(&user)).or_insert(Affiliation { rank, nick: None });
                entry.rank = entry.rank.min(rank);
                entry.nick = nick.map(str::to_owned).or(entry.nick.take());
            }
            Ok(())
        })?;

        out.put_all(by_user.into_iter().map(|(jid, Affiliation { rank, nick })| Record::RoomAffiliation {
            jid,
            affiliation: AFFILIATIONS[rank].0.to_owned(),
            nick,
        }))
    }

    /// A group can have an affiliation. The resource of its address is the MD5 hash of its name.
    fn members_by_hash(&self, hash: &str, out: &mut Output<'_>) -> Outcome<Vec<String>> {
        let groups = self.database.rows("SELECT groupname FROM ofgroup", &[])?;
        let mut names = groups.iter().filter_map(|group| group.optional("groupname"));
        match names.find(|name| format!("{:x}", md5::compute(name)) == hash) {
            Some(name) => self.members(name),
            None => out
                .skip("affiliations of groups that are not in the database are not imported")
                .map(|()| Vec::new()),
        }
    }
}

fn config(row: &Row) -> Outcome<RoomConfig> {
    let mut config = RoomConfig::default();
    config.set("roomname", row.optional("naturalname"));
    config.set("roomdesc", row.optional("description"));
    for (name, column) in [
        ("publicroom", "publicroom"),
        ("moderatedroom", "moderated"),
        ("changesubject", "canchangesubject"),
        ("allowinvites", "caninvite"),
    ] {
        config.set_flag(name, row.flag(column));
    }

    config.set_password(row.optional("roompassword"));
    config.set("whois", [if row.flag("candiscoverjid") { "anyone" } else { "moderators" }]);
    config.set("maxusers", Some(row.integer("maxusers")?).filter(|max| *max > 0).map(|max| max.to_string()));
    let senders = row.optional("allowpm").and_then(|index| SENDERS.get(index.parse::<usize>().ok()?));
    config.set("allowpm", senders.copied());
    let roles = row.integer("rolestobroadcast")?;
    config.set(
        "presencebroadcast",
        ROLES.into_iter().filter(|(_, bit)| roles & bit != 0).map(|(role, _)| role),
    );

    for (name, column, restricting) in [
        ("reservednick", "usereservednick", true),
        ("canchangenick", "canchangenick", false),
        ("registration", "canregister", false),
    ] {
        if row.optional(column).is_some() && row.flag(column) == restricting {
            config.0.push(setting(format!("x-muc#roomconfig_{name}"), [flag(restricting)]));
        }
    }
    Ok(config)
}

/// Newer versions store the message that has set the subject, older ones its text.
fn subject(text: &str, room: &Row) -> Outcome<Record> {
    let changed = Some(time(room, "modificationdate")?);
    if !text.trim_start().starts_with("<message ") {
        return Ok(Record::Subject { text: text.to_owned(), nick: None, stamp: changed });
    }
    let message = into_client(room.element("subject")?, &[]);
    let delay = message.get_child("delay", ns::DELAY).and_then(|delay| delay.attr("stamp"));
    Ok(Record::Subject {
        text: message.get_child("subject", ns::CLIENT).map(Element::text).unwrap_or_default(),
        nick: message.attr("from").and_then(|from| Some(from.split_once('/')?.1.to_owned())),
        stamp: delay.and_then(Timestamp::from_xep0082).or(changed),
    })
}
