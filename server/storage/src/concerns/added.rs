//! The table of the changes and queries that are newer than release 0.6.0. It shares its rules and its numbers with the table in
//! `concerns.rs`, and callers use the kinds of both tables alike.
//!
//! In memory, an added kind sits in a private field of a released variant: a change in [`WithLifeCycle`], so it always runs under the
//! rules of the life cycle; a query in [`ReadBatch`]; and its answer in [`Answers`]. The encoding shows nothing of this: each kind has
//! its own number. Code that treats some kinds specially matches on `added()`.

use althing_cluster::disk::SpaceLevel;

use super::life_cycle::Wrapped;
use crate::concern::{Fault, Refusal, Rows, Tx};
use crate::reply::Reply;
use crate::tagged::tagged;
use crate::{Answer, Answers, Command, Query, ReadBatch, StorageError, WithLifeCycle};

macro_rules! added {
    (
        changes { $($number:literal $change:ident since $change_since:ident $(, if $change_cfg:meta)?;)* }
        queries { $($asked:literal $question:ident since $question_since:ident $(, if $question_cfg:meta)?;)* }
    ) => {
        tagged! {
            /// An added change.
            pub(crate) enum AddedCommand {$(
                $number $change(crate::concerns::$change), since althing_cluster::feature::Feature::$change_since.since()
                $(, if $change_cfg)?;
            )*}
        }

        tagged! {
            /// An added query.
            pub(crate) enum AddedQuery {$(
                $asked $question(crate::concerns::$question), since althing_cluster::feature::Feature::$question_since.since()
                $(, if $question_cfg)?;
            )*}
        }

        tagged! {
            /// The answer to an added query.
            pub(crate) enum AddedAnswer {$(
                $asked $question(<crate::concerns::$question as crate::concern::Lookup>::Answer),
                since althing_cluster::feature::Feature::$question_since.since() $(, if $question_cfg)?;
            )*}
        }

        const _: () = {
            $(assert!(!Command::has_tag($number), "a change in concerns.rs has this number");)*
            $(assert!(!Query::has_tag($asked), "a query in concerns.rs has this number");)*
        };

        impl AddedCommand {
            pub(crate) fn check(&self) -> Result<(), StorageError> {
                match *self { $($(#[cfg($change_cfg)])? Self::$change(ref change) => crate::Change::check(change),)* }
            }

            pub(crate) fn needed_space(&self) -> SpaceLevel {
                match *self { $($(#[cfg($change_cfg)])? Self::$change(ref change) => crate::Change::needed_space(change),)* }
            }

            pub(crate) fn wants(&self, keys: &mut Vec<Vec<u8>>) {
                match *self { $($(#[cfg($change_cfg)])? Self::$change(ref change) => crate::Change::wants(change, keys),)* }
            }

            pub(crate) fn apply_to(self, rows: &mut Tx<'_, '_>) -> Result<Reply, Refusal> {
                match self {$(
                    $(#[cfg($change_cfg)])?
                    Self::$change(change) => crate::Change::apply(change, rows).map(crate::Outcome::into_reply),
                )*}
            }
        }

        impl AddedQuery {
            pub(crate) fn check(&self) -> Result<(), StorageError> {
                match *self { $($(#[cfg($question_cfg)])? Self::$question(ref question) => crate::Question::check(question),)* }
            }

            pub(crate) fn read(&self, rows: &Rows) -> Result<AddedAnswer, Fault> {
                match *self {$(
                    $(#[cfg($question_cfg)])?
                    Self::$question(ref question) => crate::Question::read(question, rows).map(AddedAnswer::$question),
                )*}
            }
        }

        $(
            $(#[cfg($change_cfg)])?
            impl From<crate::concerns::$change> for Command {
                fn from(change: crate::concerns::$change) -> Self {
                    AddedCommand::$change(change).into()
                }
            }
        )*

        $(
            $(#[cfg($question_cfg)])?
            impl From<crate::concerns::$question> for Query {
                fn from(question: crate::concerns::$question) -> Self {
                    AddedQuery::$question(question).into()
                }
            }

            $(#[cfg($question_cfg)])?
            impl crate::Asked for crate::concerns::$question {
                fn answer(answer: Answer) -> Option<Self::Answer> {
                    let Answer::Together(answers) = answer else { return None };
                    match answers.added.map(|added| *added) {
                        Some(AddedAnswer::$question(found)) => Some(found),
                        _ => None,
                    }
                }
            }
        )*
    };
}

added! {
    changes {
        1100 BindAccount since SignOn;
        1101 SwapSignOn since SignOn;
        1102 SetPersonActive since SignOn;
        1103 SetTokenHolder since SignOn;
        1104 AddDevicePassword since SignOn;
        1105 AddLoginTicket since SignOn;
        1106 UseLoginTicket since SignOn;
        1120 SetProvisioning since SignOn;
        1121 ReleaseAccount since SignOn;
        1122 ImportBindings since SignOn;
        1160 SetGroupVisible since VisibleGroups;
        1240 BuildPushIndex since PushIndex;
        1300 StoreDeduplicated since Duplicates;
        1301 ClaimFromEnded since InboxGuards;
        1302 PurgeArchived since InboxGuards;
        1320 SetHolds since Holds;
        1321 LinkEntry since Holds;
        1322 ImportProvisioned since Holds;
        1323 ReportGroups since Holds;
        1324 MoveToNewIssuer since Holds;
        1340 SwapBackupHead since ContinuousBackups;
        1400 CommitRoomAndCopy since RoomSubscriptions;
        1401 CommitRoomWithEventQuota since RoomEventQuota;
        1380 ConfigureWholeNode since NotificationTypes;
        1381 ImportNodeOptions since NotificationTypes;
        1440 CreateTeamInvitation since TeamInvitations;
        1560 AcceptInvitation since AcceptedInvitations;
        1561 PinInvitationRooms since AcceptedInvitations;
        1562 BindInvitation since BoundInvitations;
        1563 CreateMarkedGroup since BoundInvitations;
        1564 ExpelGroupMembers since BoundInvitations;
        1565 PutAdminResetLink since BoundInvitations;
        1520 NoteTokenLogin since TokenHistory;
        1521 RecordDeletion since TokenHistory;
        1522 SetPastDeletion since DeletedNames;
        1523 ForgetDeletions since DeletedNames;
        1740 ReplacePassword since PasswordChanges;
        1741 RotatePassword since PasswordChanges;
        1742 NotePasswordTime since PasswordChanges;
        1900 EndPendingErasure since PendingErasures;
        1920 SweepMailbox since MailboxSweeps;
        65000 SwapSample since LargeMessages, if test;
    }
    queries {
        1100 GetSignOn since SignOn;
        1101 FindPerson since SignOn;
        1102 ListSignOns since SignOn;
        1103 GetTokenHolder since SignOn;
        1104 ListDevicePasswords since SignOn;
        1120 GetBindings since SignOn;
        1121 ListBoundAccounts since SignOn;
        1160 IsGroupVisible since VisibleGroups;
        1240 ReadPushIndex since PushIndex;
        1320 GetDeactivation since Holds;
        1321 GetGroupReports since Holds;
        1322 ListProvisioned since Holds;
        1323 HaveIdsAgreed since Holds;
        1340 GetBackupHead since ContinuousBackups;
        1400 ListRoomMemberships since RoomSubscriptions;
        1380 GetAddedNodeOptions since NotificationTypes;
        1440 GetInvitationTeams since TeamInvitations;
        1500 ListPastRestores since PastRestores;
        1560 GetPinnedRooms since AcceptedInvitations;
        1562 GetInvitationStanding since BoundInvitations;
        1520 GetTokenHistory since TokenHistory;
        1521 GetHistoryAtDeletion since DeletedNames;
        1522 ListDeletedNames since DeletedNames;
        1740 GetDirectoryPasswords since PasswordChanges;
        1900 ListPendingErasures since PendingErasures;
        65000 GetSample since LargeMessages, if test;
    }
}

impl From<AddedCommand> for Command {
    fn from(added: AddedCommand) -> Self {
        Command::WithLifeCycle(WithLifeCycle { change: Wrapped::Added(Box::new(added)) })
    }
}

impl From<AddedQuery> for Query {
    fn from(added: AddedQuery) -> Self {
        Query::ReadBatch(ReadBatch { queries: Vec::new(), added: Some(Box::new(added)) })
    }
}

impl From<AddedAnswer> for Answer {
    fn from(added: AddedAnswer) -> Self {
        Answer::Together(Answers { answers: Vec::new(), added: Some(Box::new(added)) })
    }
}

impl Command {
    /// The change, if it is from this table.
    pub(crate) const fn added(&self) -> Option<&AddedCommand> {
        match self {
            Command::WithLifeCycle(WithLifeCycle { change: Wrapped::Added(added) }) => Some(added),
            _ => None,
        }
    }
}

impl Query {
    /// The query, if it is from this table.
    pub(crate) const fn added(&self) -> Option<&AddedQuery> {
        match self {
            Query::ReadBatch(ReadBatch { added: Some(added), .. }) => Some(added),
            _ => None,
        }
    }
}

impl Answer {
    /// The answer, if its query is from this table.
    pub(crate) const fn added(&self) -> Option<&AddedAnswer> {
        match self {
            Answer::Together(Answers { added: Some(added), .. }) => Some(added),
            _ => None,
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;
