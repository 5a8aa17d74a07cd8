//! PURE: checks the records of a room, and converts them for the store.

use std::collections::HashSet;

use althing_modules::rooms::operator::Mute;
use althing_modules::rooms::subscriptions::{Node, Subscription};
use althing_modules::rooms::{ImportedRoom, RoomImportError};
use althing_moving::model::{Record, RoomSubscription, Setting};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;
use althing_proto::time::Timestamp;
use althing_storage::ImportData;

use crate::account::{Context, fields};
use crate::messages::{Message, SameTime, Unusable, address};

/// Maximum number of affiliations, and of mutes: the highest value of `rooms.affiliations`.
const MAX_AFFILIATIONS: usize = 100_000;
/// Maximum number of subscribers: the highest value of `rooms.subscribers`.
const MAX_SUBSCRIBERS: usize = 10_000;
/// Maximum size of the reason and the hats of one member, in bytes.
const MAX_DETAILS_BYTES: usize = 16 << 10;

/// A room that is being read.
pub(super) struct Room {
    jid: BareJid,
    pub(super) rows: ImportedRoom,
    /// Whether it is created although it was destroyed after an earlier import.
    recreates: bool,
    /// Whether all but the messages was returned.
    is_begun: bool,
    affiliated: HashSet<BareJid>,
    subscribers: usize,
    messages: u64,
    last_stamp: Timestamp,
    same_time: SameTime,
}

impl From<RoomImportError> for Unusable {
    fn from(error: RoomImportError) -> Self {
        Unusable::Broken(error.to_string())
    }
}

impl Room {
    /// `secret` is random.
    pub(super) fn new(
        jid: BareJid,
        config: Vec<Setting>,
        secret: [u8; 32],
        recreates: bool,
        context: &mut Context<'_>,
    ) -> Self {
        let (rows, unused) = ImportedRoom::new(jid.clone(), fields(config), secret);
        context.report_options(unused);
        let last_stamp = Timestamp::from_millis(0);
        let same_time = SameTime::default();
        Room {
            jid,
            rows,
            recreates,
            is_begun: false,
            affiliated: HashSet::new(),
            subscribers: 0,
            messages: 0,
            last_stamp,
            same_time,
        }
    }

    /// Takes a record. Returns it if it is a message, which is stored after the data of [`Room::begin`].
    pub(super) fn add(
        &mut self,
        record: Record,
        context: &mut Context<'_>,
    ) -> Result<Option<ImportData>, Unusable> {
        match record {
            Record::Archived { id, stamp, author, message } => {
                let message = Message::read(message, &self.jid, id)?;
                let author =
                    author.map(|jid| address(&jid, "the author")).transpose()?.map(|jid| jid.into_bare());
                let id = message.id(&self.jid, stamp, self.same_time.count(stamp));
                // The times in the archive of a room never decrease.
                self.last_stamp = self.last_stamp.max(stamp);

                if self.messages == context.settings.room_messages {
                    context.report.warn(
                        "the room will lose its oldest messages when the next one is posted: raise \
                         rooms.archive_messages",
                    );
                }
                if self.messages == 0 && !self.rows.is_archived() {
                    context.report.warn(
                        "the room's archive is off: turn it on before the next message, or only the history stays",
                    );
                }

                self.messages += 1;
                return Ok(Some(ImportData::Room(self.rows.message(
                    &message.stanza,
                    id,
                    self.last_stamp,
                    author,
                ))));
            }

            _ if self.is_begun => return Err("this data of a room comes after its messages".into()),
            Record::RoomAffiliation { .. } if self.affiliated.len() >= MAX_AFFILIATIONS => {
                return Err(Unusable::Skipped(format!(
                    "a room can have at most {MAX_AFFILIATIONS} affiliations"
                )));
            }
            Record::RoomAffiliation { jid, affiliation, nick } => {
                let affiliation =
                    Affiliation::from_name(&affiliation).ok_or("the affiliation is not one of XEP-0045")?;
                let user = address(&jid, "the affiliated")?.into_bare();
                if affiliation != Affiliation::None
                    && (self.affiliated.insert(user.clone()) || context.replaces_duplicate(&jid, &user))
                {
                    self.rows.affiliate(user, affiliation, nick.as_deref())?;
                }
            }

            Record::RoomMute { .. } if self.rows.mute_count() >= MAX_AFFILIATIONS => {
                return Err(Unusable::Skipped(format!("a room can have at most {MAX_AFFILIATIONS} mutes")));
            }
            Record::RoomMute { jid, until } => {
                self.rows.mute(Mute { user: address(&jid, "the muted user")?.into_bare(), until });
            }

            Record::Subject { text, nick, stamp } => {
                self.rows.set_subject(text, nick.as_deref(), stamp.unwrap_or(context.now))?;
            }
            Record::RoomState { secret, is_managed, subject_author } => {
                let author = subject_author.map(|jid| address(&jid, "the author")).transpose()?;
                self.rows.restore_state(secret, is_managed, author.map(|jid| jid.into_bare()));
            }
            Record::MemberDetails { jid, reason, hats } => {
                let texts = hats.iter().flat_map(|(uri, title)| [uri, title]).chain(&reason);
                if texts.map(String::len).sum::<usize>() > MAX_DETAILS_BYTES {
                    return Err("the reason and the hats of the member are too long".into());
                }
                if !self.rows.describe_member(&address(&jid, "the affiliated")?.into_bare(), reason, hats) {
                    return Err(Unusable::Skipped(
                        "hats and nicknames of users without an affiliation are not imported".to_owned(),
                    ));
                }
            }
            Record::Vcard(vcard) => self.rows.set_vcard(vcard)?,
            _ => return Err("this data does not belong to a room".into()),
        }
        Ok(None)
    }

    /// Takes the subscription of a local user.
    pub(super) fn subscribe(&mut self, user: BareJid, read: RoomSubscription) -> Result<(), Unusable> {
        if self.is_begun {
            return Err("this data of a room comes after its messages".into());
        }
        if self.subscribers >= MAX_SUBSCRIBERS || self.affiliated.len() >= MAX_AFFILIATIONS {
            return Err(Unusable::Skipped(format!(
                "a room can have at most {MAX_SUBSCRIBERS} subscribers and {MAX_AFFILIATIONS} affiliations"
            )));
        }
        let mut subscription = Subscription::new(Node::parse_all(read.nodes.iter().map(String::as_str)));
        subscription.owns_membership = read.owns_membership;
        subscription.owns_nick = read.owns_nick;
        subscription.is_muted = read.is_muted;
        self.rows
            .subscribe(user.clone(), &read.nick, subscription)
            .map_err(|error| Unusable::Broken(error.to_string()))?;
        self.affiliated.insert(user);
        self.subscribers += 1;
        Ok(())
    }

    /// All data but the messages, the first time that this is called.
    pub(super) fn begin(&mut self, now: Timestamp) -> Result<Vec<ImportData>, Unusable> {
        if std::mem::replace(&mut self.is_begun, true) {
            return Ok(Vec::new());
        }
        self.rows.manage_if_ownerless();
        if self.rows.is_abandoned() && !self.rows.is_moved() {
            let reason = "the room is members-only, and the accounts of all its members were deleted here";
            return Err(Unusable::Skipped(reason.to_owned()));
        }
        let rows =
            self.rows.rows(now, self.recreates).map_err(|error| Unusable::Broken(error.to_string()))?;
        Ok(rows.into_iter().map(ImportData::Room).collect())
    }
}
