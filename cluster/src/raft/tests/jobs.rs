//! The state machine of `store` applies several entries in one job.

use futures_util::stream;
use openraft::EntryPayload;
use openraft::alias::{EntryOf, LogIdOf};
use openraft::impls::leader_id_adv::LeaderId;
use openraft::storage::RaftStateMachine as _;

use super::*;
use crate::origin::Origin;
use crate::raft::answers::{OwnAnswers, TellsAnswers as _};
use crate::raft::store_machine::index_of;
use crate::raft::{StoreBatch, StoreReplies};

#[tokio::test]
async fn a_batch_that_is_repeated_within_a_job_is_applied_once_and_keeps_its_replies() {
    let (rows, dir) = (Rows::default(), tempfile::tempdir().unwrap());
    let mut machine = StoreMachine::open(Arc::new(rows.clone()), dir.path()).await.unwrap();
    let answers = OwnAnswers::new(NodeId::new(2), Incarnation(1));
    machine.tell_answers(answers.clone());
    let batches = [(1, 1, "a"), (2, 1, "bc"), (1, 2, "d"), (2, 1, "bc"), (1, 1, "a"), (1, 3, "e")];
    let entries = (1..).zip(batches).map(|(index, (node, number, commands))| {
        let origin = Some(Origin { node: NodeId::new(node), start: Incarnation(1), number });
        let commands = commands.chars().map(|command| Bytes::from(command.to_string())).collect();
        let log_id = LogIdOf::<StoreGroup>::new(LeaderId { term: 1, node_id: NodeId::new(1) }, index);
        Ok((
            EntryOf::<StoreGroup> { log_id, payload: EntryPayload::Normal(StoreBatch { origin, commands }) },
            None,
        ))
    });
    machine.apply(stream::iter(entries)).await.unwrap();
    let (applied, mark) = rows.0.lock().clone();
    assert_eq!((applied.concat(), index_of(&mark.unwrap())), (b"abcde".to_vec(), Some(6)));
    assert_eq!(answers.of(1).await, StoreReplies(vec!["2".into(), "3".into()]));
}
