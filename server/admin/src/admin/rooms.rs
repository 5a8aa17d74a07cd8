//! Requests of the command line about rooms. They have the options of the configuration form, and hats.

use althing_modules::rooms::operator::{self, Change};
use althing_proto::jid::BareJid;

use super::protocol::Answer;
use crate::operations::{Error, Operations, Role};

pub(super) async fn list(operations: &Operations, after: Option<BareJid>) -> Result<Answer, Error> {
    Ok(Answer::Rooms(operator::list(&operations.node, after).await?))
}

pub(super) async fn show(operations: &Operations, room: BareJid) -> Result<Answer, Error> {
    Ok(Answer::Room(Box::new(operator::inspect(&operations.node, &room).await?)))
}

pub(super) async fn change(operations: &Operations, room: BareJid, change: Change) -> Result<Answer, Error> {
    operator::change(&operations.node, &room, &change, Role::Operator).await?;
    Ok(Answer::Done { changed: true })
}
