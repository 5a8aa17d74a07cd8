//! Several queries as one request: `storage.ask((first, second))`, or a `Vec` of queries. They share one turn of a reader thread, one
//! read barrier of a cluster, and the round trips to PostgreSQL. As with separate requests, a change can come between them.

use bytes::Bytes;

use crate::concern::prelude::*;
use crate::keyspace::Keyspace;
use crate::{Answer, Asked, Query};

pub(crate) const ROWS: &[Keyspace] = &[];

/// Maximum size of the queries of a [`ReadBatch`], and of its responses, unless the first one alone is larger.
pub(crate) const READ_BATCH_BYTES: usize = 256 << 10;

/// Several queries, which are read in order. They have no encoding: a node without a replica sends them as [`ReadBatch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Together {
    /// The queries.
    #[serde(skip)]
    pub queries: Vec<Query>,
}

/// The answers to [`Together`], in the same order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Answers {
    #[serde(skip)]
    pub(crate) answers: Vec<Answer>,
}

impl Lookup for Together {
    type Answer = Answers;

    fn check(&self) -> Result<(), StorageError> {
        self.queries.iter().try_for_each(Query::check)
    }

    fn read(&self, rows: &Rows) -> Result<Answers, Fault> {
        let answers = self.queries.iter().map(|query| query.read(rows)).collect::<Result<_, _>>()?;
        Ok(Answers { answers })
    }
}

/// Encoded queries for the replica of another node. It responds to as many of the first ones as fit, and the caller resends the rest.
///
/// It also stops before a query that it cannot decode, or whose response it cannot encode. Sent alone, that query gets its error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadBatch {
    pub(crate) queries: Vec<Bytes>,
}

impl Lookup for ReadBatch {
    type Answer = Vec<Bytes>;

    fn read(&self, rows: &Rows) -> Result<Vec<Bytes>, Fault> {
        let mut answers = Vec::new();
        let mut bytes = 0;
        for query in &self.queries {
            let query = match Query::decode(query) {
                Ok(Query::ReadBatch(_)) | Err(_) => break,
                Ok(query) => query,
            };
            let Ok(answer) = query.read(rows)?.encode() else { break };
            bytes += answer.len();
            if bytes <= READ_BATCH_BYTES || answers.is_empty() {
                answers.push(answer);
            }
            if bytes >= READ_BATCH_BYTES {
                break;
            }
        }
        Ok(answers)
    }
}

impl<A: Asked, B: Asked> Lookup for (A, B) {
    type Answer = (A::Answer, B::Answer);

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        Ok((self.0.read(rows)?, self.1.read(rows)?))
    }
}

impl<A: Asked, B: Asked> From<(A, B)> for Query {
    fn from((first, second): (A, B)) -> Self {
        Query::Together(Together { queries: vec![first.into(), second.into()] })
    }
}

impl<A: Asked, B: Asked> Asked for (A, B) {
    fn answer(answer: Answer) -> Option<(A::Answer, B::Answer)> {
        let mut answers = Together::answer(answer)?.answers.into_iter();
        Some((A::answer(answers.next()?)?, B::answer(answers.next()?)?))
    }
}

impl<Q: Asked> Lookup for Vec<Q> {
    type Answer = Vec<Q::Answer>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        self.iter().map(|query| query.read(rows)).collect()
    }
}

impl<Q: Asked> From<Vec<Q>> for Query {
    fn from(queries: Vec<Q>) -> Self {
        Query::Together(Together { queries: queries.into_iter().map(Into::into).collect() })
    }
}

impl<Q: Asked> Asked for Vec<Q> {
    fn answer(answer: Answer) -> Option<Vec<Q::Answer>> {
        Together::answer(answer)?.answers.into_iter().map(Q::answer).collect()
    }
}
