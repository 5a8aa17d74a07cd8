//! The table `althing_writers`, which has a row for each node.
//!
//! Each transaction of a node first counts up `batch` in its row, and so locks it. Whoever gets this lock knows that no transaction
//! of the node is open, and sees how many were committed. This tells the result of an interrupted commit, and makes a fence final.

use std::time::Duration;

use althing_cluster::node_id::{Incarnation, NodeId};
use tokio_postgres::Row;

use super::connection::{BEGIN, COMMIT, Call, Connection};
use super::error::{DatabaseError, Failure};
use super::schema::{self, Meta, SHARE_META, repeat, roll_back};
use super::undo;

const CLAIM: &str = "UPDATE althing_meta SET owner = $1 WHERE owner IS NULL";
const LOCK: &str = "SELECT batch, fenced, incarnation FROM althing_writers WHERE node = $1 FOR UPDATE";
const CONFIRM: &str = "INSERT INTO althing_writers VALUES ($1, $2, 0, $3, now()) ON CONFLICT (node) \
                       DO UPDATE SET incarnation = excluded.incarnation, batch = excluded.batch, seen = excluded.seen";
const ADVANCE: &str = "UPDATE althing_writers SET batch = batch + $4, seen = now() \
                       WHERE node = $1 AND batch = $2 AND fenced < $3 RETURNING batch";
const LEAVE: &str = "UPDATE althing_writers SET seen = NULL WHERE node = $1 AND batch = $2";
const HAS_BATCH: &str = "SELECT batch FROM althing_writers WHERE node = $1 AND batch >= $2";
const FENCE: &str = "INSERT INTO althing_writers VALUES ($1, 0, $2, 0, NULL) ON CONFLICT (node) \
                     DO UPDATE SET fenced = GREATEST(althing_writers.fenced, excluded.fenced)";
const MARK_OTHERS: &str =
    "UPDATE althing_writers SET fenced = GREATEST(fenced, incarnation), incarnation = $2 WHERE node <> $1";
const MARK_OWN: &str = "INSERT INTO althing_writers VALUES ($1, $2, 0, 0, NULL) ON CONFLICT (node) \
                        DO UPDATE SET incarnation = $2 WHERE althing_writers.incarnation <> $2 RETURNING node";
const LAST_SEEN: &str =
    "SELECT extract(epoch FROM now() - max(seen))::float8 FROM althing_writers WHERE incarnation > fenced";

/// Waits for the transactions of all nodes, and lets none begin. `althing_meta` is locked before.
pub(super) const LOCK_ALL_WRITERS: &str = "SELECT node FROM althing_writers ORDER BY node FOR UPDATE";

/// A new process adds this to `batch`. The process before it cannot take that for a commit of its own.
const NEW_PROCESS_STEP: i64 = 2;

/// Takes the place of the incarnation when a repair begins, until the node attaches again. So the database is repaired once, and
/// not once by each node that misses commits.
const REPAIRED: i64 = -1;

/// The node that uses the database.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Identity {
    /// The ID of the cluster, or of the single server. A database serves one.
    pub owner: u128,
    /// The node.
    pub node: NodeId,
    /// Its incarnation; at least 1.
    pub incarnation: Incarnation,
    /// Whether it may create the tables, and become the owner of a database that has none.
    pub may_claim: bool,
}

/// An ID or an incarnation as the table has it.
pub(super) fn signed(number: u64) -> i64 {
    i64::try_from(number).unwrap_or(i64::MAX)
}

/// The state of a node that has attached.
#[derive(Debug, Clone, Copy)]
pub(super) struct Writing {
    pub(super) identity: Identity,
    /// The number of its last committed transaction.
    pub(super) batch: i64,
    /// The number of slots.
    pub(super) slots: u32,
}

impl Writing {
    /// A statement with the node and its batch as the first values.
    pub(super) fn call(&self, sql: &'static str) -> Call<'static> {
        Call::new(sql).with(signed(self.identity.node.get())).with(self.batch)
    }

    fn advance(&self, step: i64) -> Call<'static> {
        self.call(ADVANCE).with(signed(self.identity.incarnation.0)).with(step)
    }

    /// The first statement of a transaction with changes.
    pub(super) fn count_batch(&self) -> Call<'static> {
        self.advance(1)
    }

    /// The statement by which an idle node shows that it runs.
    pub(super) fn touch(&self) -> Call<'static> {
        self.advance(0)
    }

    /// The statement by which a node shows that it has stopped.
    pub(super) fn leave(&self) -> Call<'static> {
        self.call(LEAVE)
    }

    /// The statement by which a reader makes sure that its server has the node's commits.
    pub(super) fn find_batch(&self) -> Call<'static> {
        self.call(HAS_BATCH)
    }

    /// Checks that one of these statements has found the row. If not, attaching again tells why.
    pub(super) fn check(answer: Option<&Vec<Row>>) -> Result<(), Failure> {
        match answer.is_some_and(|rows| !rows.is_empty()) {
            true => Ok(()),
            false => Err(Failure::away("the row of this node in althing_writers has changed")),
        }
    }
}

/// The fate of the transactions of this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum History {
    /// The database has the acknowledged ones, and no other.
    AsKnown,
    /// It also has the one whose commit was interrupted.
    Committed,
    /// It lacks acknowledged ones.
    Lost,
}

/// What a node knows of its transactions before it attaches.
#[derive(Debug, Clone, Copy)]
pub(super) enum Known {
    /// The process has not attached yet. An earlier one has committed at least this batch.
    Noted(i64),
    /// The process has seen this batch committed. If it is unsure, the next one may have been committed too.
    Seen { batch: i64, is_unsure: bool },
}

/// An open transaction that has locked the row of the node.
pub(super) struct Attaching {
    pub(super) writing: Writing,
    pub(super) history: History,
    pub(super) is_fenced: bool,
    /// Whether the database was repaired since the node has last attached.
    pub(super) is_repaired: bool,
    /// The batch that the row has now.
    found: i64,
}

impl Attaching {
    /// Checks owner and format, and waits until an earlier transaction of the node has ended.
    pub(super) fn begin(
        connection: &Connection,
        identity: Identity,
        slots: u32,
        known: Known,
    ) -> Result<Self, Failure> {
        let meta = Meta::read(connection)?;
        meta.check_owner(identity.owner, identity.may_claim)?;
        schema::upgrade(connection, meta.format, slots)?;

        let mut calls = vec![Call::new(BEGIN)];
        if meta.owner.is_none() {
            calls.push(Call::new(CLAIM).with(identity.owner.to_be_bytes().to_vec()));
        }
        calls.extend([Call::new(SHARE_META), Call::new(LOCK).with(signed(identity.node.get()))]);
        let mut answers = connection.round_trip(&calls)?;
        let own = answers.pop().unwrap_or_default();
        let meta = Meta::of(&answers.pop().unwrap_or_default())?;
        meta.check_owner(identity.owner, false)?;

        let column = |index: usize| own.first().map_or(Ok(0), |row| row.try_get::<_, i64>(index));
        let found = column(0)?;
        let fenced = column(1)?;
        let is_repaired = column(2)? == REPAIRED;
        let (batch, history) = match known {
            Known::Noted(noted) if found < noted => (noted + NEW_PROCESS_STEP, History::Lost),
            Known::Noted(_) => (found + NEW_PROCESS_STEP, History::AsKnown),
            Known::Seen { batch, .. } if found == batch => (batch, History::AsKnown),
            Known::Seen { batch, .. } if found < batch => (batch, History::Lost),
            Known::Seen { batch, is_unsure: true } if found == batch + 1 => (found, History::Committed),
            Known::Seen { .. } => return Err(DatabaseError::Replaced.into()),
        };

        let is_fenced = fenced >= signed(identity.incarnation.0);
        Ok(Attaching {
            writing: Writing { identity, batch, slots: meta.slots },
            history,
            is_fenced,
            is_repaired,
            found,
        })
    }

    /// Commits. This also waits until a synchronous standby has all that the row has shown: after a crash, a server shows commits
    /// that it has not sent yet.
    pub(super) fn confirm(&self, connection: &Connection) -> Result<(), Failure> {
        let Writing { identity, batch, .. } = self.writing;
        let row = Call::new(CONFIRM).with(signed(identity.node.get())).with(signed(identity.incarnation.0));
        let mut calls = undo::count_attachment(connection, self.writing, self.found)?;
        calls.extend([row.with(batch), Call::new(COMMIT)]);
        connection.round_trip(&calls).map(drop)
    }
}

/// Waits for the open transaction of a node, and lets it begin none in the incarnations up to `through`.
pub(super) fn fence(connection: &Connection, node: NodeId, through: Incarnation) -> Result<(), Failure> {
    let fence = Call::new(FENCE).with(signed(node.get())).with(signed(through.0));
    let calls = [Call::new(BEGIN), fence, Call::new(COMMIT)];
    repeat(|| connection.round_trip(&calls).map(drop).or_else(|failure| roll_back(connection, failure)))
}

/// Fences all nodes but `node`, and notes in all rows that a repair begins. Returns `false` and changes nothing if the row of `node`
/// says so already. `althing_meta` is locked before.
pub(super) fn mark_repaired(connection: &Connection, node: NodeId) -> Result<bool, Failure> {
    let mark = |sql| Call::new(sql).with(signed(node.get())).with(REPAIRED);
    connection.query(Call::new(LOCK_ALL_WRITERS))?;
    let is_new = !connection.query(mark(MARK_OWN))?.is_empty();
    if is_new {
        connection.query(mark(MARK_OTHERS))?;
    }
    Ok(is_new)
}

/// The time since a node that has neither stopped nor been fenced was in contact.
pub(super) fn last_seen(connection: &Connection) -> Result<Option<Duration>, Failure> {
    match connection.value::<Option<f64>>(LAST_SEEN) {
        Err(failure) if failure.is_missing_table() => Ok(None),
        // A negative time means that the clock of the server was set back.
        seconds => Ok(seconds?.map(|seconds| Duration::try_from_secs_f64(seconds).unwrap_or_default())),
    }
}
