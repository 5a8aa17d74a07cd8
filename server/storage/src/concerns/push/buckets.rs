//! Push marks in hash buckets. A node's share is a range of buckets, so it takes one scan however many nodes there are.

use std::ops::Bound::Excluded;

use super::PushMark;
use crate::concern::prelude::*;
use crate::concerns::messages::{MAX_PAGE, MessageName};
use crate::keyspace::{self, Keyspace, LockScope, RowContent};

/// 0x7f bucket user: the [`PushMark`].
pub(super) const BUCKETED_MARKS: Keyspace =
    Keyspace::of_nobody(0x7f, RowContent::CheckedAccess).locked_by(LockScope::Bucketed);

const BUCKETS: usize = 256;

/// The key of an account's mark. The hash is a part of the storage format.
pub(crate) fn bucketed_mark_key(user: &BareJid) -> Vec<u8> {
    // The multiplication carries all bits into the highest byte.
    let [bucket, ..] = MessageName::of(user, "").0.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
    let mut key = vec![BUCKETED_MARKS.kind(), bucket];
    keyspace::push_user(&mut key, user);
    key
}

/// A key between the rows of `bucket` and those of earlier buckets.
fn start_of(bucket: u16) -> Vec<u8> {
    let kind = BUCKETED_MARKS.kind();
    // No address begins with the highest byte.
    u8::try_from(bucket).map_or(vec![kind, u8::MAX, u8::MAX], |bucket| vec![kind, bucket])
}

/// A page of the accounts in a range of buckets that are owed a notification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListPushBuckets {
    /// The first bucket.
    pub start: u16,
    /// The bucket after the last one.
    pub end: u16,
    /// The last account of the previous page.
    pub after: Option<BareJid>,
}

impl ListPushBuckets {
    /// The number of buckets.
    pub const BUCKETS: u16 = BUCKETS as u16;

    /// The first page for the node with this `rank`, from 0, among `count` nodes.
    pub fn share(rank: usize, count: usize) -> Self {
        let boundary = |rank: usize| (rank.min(count) * BUCKETS / count.max(1)) as u16;
        ListPushBuckets { start: boundary(rank), end: boundary(rank + 1), after: None }
    }
}

impl Lookup for ListPushBuckets {
    type Answer = Page<(BareJid, PushMark)>;

    fn read(&self, rows: &Rows) -> Result<Self::Answer, Fault> {
        let start = self.after.as_ref().map_or(start_of(self.start), bucketed_mark_key);
        let end = start_of(self.end);
        if start >= end {
            return Ok(Page { rows: Vec::new(), more: false });
        }
        // Without the lock of batches: the walk passes many deleted rows, and must not keep the writer waiting.
        Page::read(u64::MAX, MAX_PAGE, |limit| {
            let mut marks = Vec::new();
            for row in
                rows.tree().range::<Vec<u8>, _>((Excluded(start), Excluded(end))).expecting(limit).take(limit)
            {
                let (key, value) = row?;
                let user = key.get(1..).and_then(keyspace::user);
                let user =
                    user.ok_or_else(|| Fault::Row(format!("the push mark {key:?} names no account")))?;
                marks.push((user, decode(&key, &value)?));
            }
            Ok(marks)
        })
    }
}
