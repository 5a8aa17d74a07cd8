//! PURE: the route table. Nodes that apply the same commands in the same order have the same table.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;

use althing_proto::jid::{BareJid, FullJid};

use super::command::{
    Bind, Detach, Expire, MAX_BATCH, Millis, Move, NodeDown, NodeLeft, NodeUp, Priority, RouteCommand,
    RouteReplies, RouteReply, Unbind,
};
use super::metadata::ClusterMetadata;
use super::shard::{Key, Shard, account_of};
use crate::node_id::{Incarnation, NodeId};
use crate::origin::Answered;

/// Number of shards of the table. A clone shares each shard with the table until one of them changes it. With this many
/// shards, copying one of them takes microseconds, even if there are millions of sessions.
const SHARDS: usize = 4_096;

/// The position in the log of the bind that began a session. It identifies the session for ever, and is higher for a
/// later bind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
pub struct BindIndex(pub u64);

impl BindIndex {
    const POSITION_BITS: u32 = (MAX_BATCH as u64).ilog2();

    /// The index of the command at `position` of the batch at `log_index`. Positions are below
    /// [`MAX_BATCH`].
    pub const fn at(log_index: u64, position: usize) -> Self {
        BindIndex((log_index << Self::POSITION_BITS) | position as u64)
    }

    /// The index of the log entry that contains the bind.
    pub const fn log_index(self) -> u64 {
        self.0 >> Self::POSITION_BITS
    }
}

impl fmt::Display for BindIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The route of a session: where the session is. It does not contain presence, rosters or messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Route {
    /// The node that holds the session.
    pub node: NodeId,
    /// The incarnation of that node.
    pub incarnation: Incarnation,
    /// The bind that began the session.
    pub index: BindIndex,
    /// The presence priority (RFC 6121 §4.7.2.3), `None` while the session is not available.
    pub priority: Option<i8>,
    /// The time until which a session without a stream can be resumed; `None` while it has a stream.
    pub resumable_until: Option<Millis>,
}

/// The state of a node in the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum NodeState {
    /// This incarnation is up.
    Up(Incarnation),
    /// This incarnation and all earlier ones are over.
    Down(Incarnation),
}

impl NodeState {
    /// The latest incarnation that the table knows.
    pub const fn incarnation(self) -> Incarnation {
        match self {
            NodeState::Up(incarnation) | NodeState::Down(incarnation) => incarnation,
        }
    }
}

/// All routes. A full JID has at most one.
///
/// A clone does not change when the table does. It costs the same for any number of sessions, because both share the
/// shards that neither has changed.
#[derive(Debug, Clone)]
pub struct RouteTable {
    shards: Box<[Arc<Shard>]>,
    /// Selects the shard that contains an account. Its seed differs between nodes, which has no visible effect.
    hasher: RandomState,
    nodes: BTreeMap<NodeId, NodeState>,
    pub(super) answered: Answered<RouteReplies>,
    /// The number of sessions of each node that has any.
    sessions: BTreeMap<NodeId, usize>,
    /// The nodes that are down after an orderly stop. Snapshots omit this, which only costs a check of the store.
    pub(super) left: BTreeSet<NodeId>,
    pub(crate) metadata: ClusterMetadata,
}

impl Default for RouteTable {
    fn default() -> Self {
        RouteTable {
            shards: vec![Arc::default(); SHARDS].into(),
            hasher: RandomState::new(),
            nodes: BTreeMap::new(),
            answered: Answered::default(),
            sessions: BTreeMap::new(),
            left: BTreeSet::new(),
            metadata: ClusterMetadata::default(),
        }
    }
}

impl RouteTable {
    /// The last batch of each node, with the replies to it.
    pub fn answered(&self) -> &Answered<RouteReplies> {
        &self.answered
    }

    /// Applies one command. `at` is its position in the log, which must be higher for each command.
    pub fn apply(&mut self, at: BindIndex, command: RouteCommand) -> RouteReply {
        match command {
            RouteCommand::Bind(Bind { jid, node, incarnation }) => {
                if !self.is_up(node, incarnation) {
                    return RouteReply::Fenced;
                }
                let displaced = self.remove(&jid, |_| true);
                self.insert(
                    jid,
                    Route { node, incarnation, index: at, priority: None, resumable_until: None },
                );
                RouteReply::Bound { index: at, displaced }
            }
            RouteCommand::Unbind(Unbind { jid, index }) => {
                changed_if(self.remove(&jid, |route| route.index == index).is_some())
            }
            RouteCommand::Priority(Priority { jid, index, priority }) => {
                self.update(&jid, index, |route| route.priority = priority)
            }
            RouteCommand::Detach(Detach { jid, index, until }) => {
                self.update(&jid, index, |route| route.resumable_until = Some(until))
            }
            RouteCommand::Move(Move { jid, index, node, incarnation }) => {
                if !self.is_up(node, incarnation) {
                    return RouteReply::Fenced;
                }
                let Some(from) = self.remove(&jid, |route| route.index == index) else {
                    return RouteReply::Stale;
                };
                self.insert(
                    jid,
                    Route { node, incarnation, index: at, priority: from.priority, resumable_until: None },
                );
                RouteReply::Moved { index: at, from }
            }
            RouteCommand::Expire(Expire { jid, index, until }) => {
                let is_over = |route: &Route| {
                    route.index == index && route.resumable_until.is_some_and(|own| own <= until)
                };
                changed_if(self.remove(&jid, is_over).is_some())
            }

            RouteCommand::NodeUp(NodeUp { node, incarnation }) => match self.nodes.get(&node) {
                Some(NodeState::Up(up)) if *up == incarnation => RouteReply::Ended(Vec::new()),
                Some(known) if known.incarnation() >= incarnation => RouteReply::Stale,
                _ => {
                    self.nodes.insert(node, NodeState::Up(incarnation));
                    RouteReply::Ended(self.end(node))
                }
            },
            RouteCommand::NodeDown(NodeDown { node, incarnation })
            | RouteCommand::NodeLeft(NodeLeft { node, incarnation }) => match self.nodes.get(&node) {
                Some(NodeState::Down(down)) if *down >= incarnation => RouteReply::Stale,
                Some(NodeState::Up(up)) if *up > incarnation => RouteReply::Stale,
                _ => {
                    self.nodes.insert(node, NodeState::Down(incarnation));
                    RouteReply::Ended(self.end(node))
                }
            },

            RouteCommand::Amend(amend) => {
                self.metadata.amend(amend);
                RouteReply::Changed
            }
        }
    }

    /// The facts about the members.
    pub fn metadata(&self) -> &ClusterMetadata {
        &self.metadata
    }

    /// The nodes that are up and have the permission to stop. They hand their sessions over, and accept none.
    pub fn stopping_nodes(&self) -> Vec<NodeId> {
        let leaving = self.metadata.leaving.iter();
        let stopping =
            leaving.filter(|(node, leave)| leave.permitted && self.is_up(**node, leave.incarnation));
        stopping.map(|(node, _)| *node).collect()
    }

    fn is_up(&self, node: NodeId, incarnation: Incarnation) -> bool {
        self.nodes.get(&node) == Some(&NodeState::Up(incarnation))
    }

    /// The number of an account's shard, and its key there.
    fn place_of(&self, account: &str) -> (usize, Key) {
        let hash = self.hasher.hash_one(account);
        ((hash % SHARDS as u64) as usize, (hash >> Key::BITS) as Key)
    }

    /// Adds a session that is newer than all others of its account.
    fn insert(&mut self, jid: FullJid, route: Route) {
        let (shard, key) = self.place_of(account_of(&jid));
        if is_session(&jid) {
            *self.sessions.entry(route.node).or_default() += 1;
        }
        Arc::make_mut(&mut self.shards[shard]).insert(key, jid, route);
    }

    /// Removes the route of `jid` if `is_meant` accepts it. Otherwise no shared shard is copied.
    fn remove(&mut self, jid: &FullJid, is_meant: impl Fn(&Route) -> bool) -> Option<Route> {
        let (shard, key) = self.place_of(account_of(jid));
        let found = self.shards[shard].locate(key, jid).filter(is_meant)?;
        Arc::make_mut(&mut self.shards[shard]).remove(key, jid);
        self.subtract_sessions(found.node, usize::from(is_session(jid)));
        Some(found)
    }

    fn subtract_sessions(&mut self, node: NodeId, ended: usize) {
        match self.sessions_on(node) - ended {
            0 => self.sessions.remove(&node),
            left => self.sessions.insert(node, left),
        };
    }

    /// Changes the session with the bind `index`, if its node is up.
    fn update(&mut self, jid: &FullJid, index: BindIndex, change: impl Fn(&mut Route)) -> RouteReply {
        let (shard, key) = self.place_of(account_of(jid));
        let Some(found) = self.shards[shard].locate(key, jid).filter(|route| route.index == index) else {
            return RouteReply::Stale;
        };
        if !self.is_up(found.node, found.incarnation) {
            return RouteReply::Fenced;
        }
        Arc::make_mut(&mut self.shards[shard]).update(key, jid, change);
        RouteReply::Changed
    }

    /// Removes the sessions of a node that belong to no incarnation that is up and cannot be resumed.
    fn end(&mut self, node: NodeId) -> Vec<(FullJid, Route)> {
        let state = self.nodes.get(&node).copied();
        let is_over = |route: &Route| {
            state != Some(NodeState::Up(route.incarnation)) && route.resumable_until.is_none()
        };
        let mut ended = Vec::new();
        for shard in &mut self.shards {
            let over = shard.routes_on(node).filter(|(_, (_, route))| is_over(route));
            let over: Vec<_> = over.map(|(key, session)| (key, session.clone())).collect();
            for (key, (jid, route)) in over {
                Arc::make_mut(shard).remove(key, &jid);
                ended.push((jid, route));
            }
        }
        self.subtract_sessions(node, ended.iter().filter(|(jid, _)| is_session(jid)).count());
        ended.sort_unstable_by_key(|(_, route)| route.index);
        ended
    }

    /// The route of a full JID.
    pub fn locate(&self, jid: &FullJid) -> Option<Route> {
        let (shard, key) = self.place_of(account_of(jid));
        self.shards[shard].locate(key, jid)
    }

    /// All sessions of an account, in the order of their binds.
    pub fn locate_account(&self, jid: &BareJid) -> &[(FullJid, Route)] {
        let (shard, key) = self.place_of(jid.as_str());
        self.shards[shard].locate_account(key, jid.as_str())
    }

    /// The state of a node; `None` if it was never up.
    pub fn node(&self, node: NodeId) -> Option<NodeState> {
        self.nodes.get(&node).copied()
    }

    /// The node with the lowest ID among those that are up.
    pub fn first_up(&self) -> Option<NodeId> {
        let up = |(node, state): (&NodeId, &NodeState)| matches!(state, NodeState::Up(_)).then_some(*node);
        self.nodes.iter().find_map(up)
    }

    /// All nodes that were ever up.
    pub fn nodes(&self) -> &BTreeMap<NodeId, NodeState> {
        &self.nodes
    }

    /// All routes, in no order.
    pub fn routes(&self) -> impl Iterator<Item = &(FullJid, Route)> {
        self.accounts().flatten()
    }

    /// The routes of each account, in no order.
    pub fn accounts(&self) -> impl Iterator<Item = &[(FullJid, Route)]> {
        self.shards.iter().flat_map(|shard| shard.accounts())
    }

    /// The routes to a node, in no order. The routes to other nodes are not read.
    pub fn routes_on(&self, node: NodeId) -> impl Iterator<Item = &(FullJid, Route)> {
        self.shards.iter().flat_map(move |shard| shard.routes_on(node)).map(|(_, route)| route)
    }

    /// Creates a table from nodes, replies and routes. The routes of an account must be in the order of their binds.
    ///
    /// # Errors
    /// The first JID that has two routes.
    pub fn restore(
        nodes: BTreeMap<NodeId, NodeState>,
        answered: Answered<RouteReplies>,
        routes: impl IntoIterator<Item = (FullJid, Route)>,
    ) -> Result<Self, FullJid> {
        let mut table = RouteTable { nodes, answered, ..RouteTable::default() };
        for (jid, route) in routes {
            if table.locate(&jid).is_some() {
                return Err(jid);
            }
            table.insert(jid, route);
        }
        Ok(table)
    }

    /// The number of sessions. Connections of components do not count.
    pub fn sessions(&self) -> usize {
        self.sessions.values().sum()
    }

    /// The number of sessions on a node. This is cheap.
    pub fn sessions_on(&self, node: NodeId) -> usize {
        self.sessions.get(&node).copied().unwrap_or(0)
    }
}

fn changed_if(changed: bool) -> RouteReply {
    if changed { RouteReply::Changed } else { RouteReply::Stale }
}

/// Whether the address belongs to a client's session. The address of a component's connection has no local part.
pub fn is_session(jid: &FullJid) -> bool {
    jid.node().is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId::new(1);
    const OTHER: NodeId = NodeId::new(2);
    const FIRST: Incarnation = Incarnation(1);

    fn jid(text: &str) -> FullJid {
        FullJid::new(text).unwrap()
    }

    fn table() -> RouteTable {
        let nodes = BTreeMap::from([(NODE, NodeState::Up(FIRST)), (OTHER, NodeState::Up(FIRST))]);
        RouteTable::restore(nodes, Answered::default(), []).unwrap()
    }

    fn apply(table: &mut RouteTable, at: u64, command: impl Into<RouteCommand>) -> RouteReply {
        table.apply(BindIndex(at), command.into())
    }

    fn bind(full: &str) -> Bind {
        Bind { jid: jid(full), node: NODE, incarnation: FIRST }
    }

    #[test]
    fn a_second_bind_displaces_the_first() {
        let mut table = table();
        let first = RouteReply::Bound { index: BindIndex(1), displaced: None };
        assert_eq!(apply(&mut table, 1, bind("a@b/c")), first);
        let RouteReply::Bound { displaced: Some(old), .. } = apply(&mut table, 2, bind("a@b/c")) else {
            panic!("nobody displaced");
        };
        assert_eq!(old.index, BindIndex(1));
        assert_eq!(table.locate(&jid("a@b/c")).unwrap().index, BindIndex(2));
        assert_eq!(table.sessions(), 1);
    }

    #[test]
    fn an_old_session_cannot_touch_a_new_one() {
        let mut table = table();
        apply(&mut table, 1, bind("a@b/c"));
        apply(&mut table, 2, bind("a@b/c"));
        let full = jid("a@b/c");
        let index = BindIndex(1);
        let before = table.locate(&full);
        let stale: [RouteCommand; 5] = [
            Unbind { jid: full.clone(), index }.into(),
            Priority { jid: full.clone(), index, priority: Some(5) }.into(),
            Detach { jid: full.clone(), index, until: 9 }.into(),
            Move { jid: full.clone(), index, node: OTHER, incarnation: FIRST }.into(),
            Expire { jid: full.clone(), index, until: 9 }.into(),
        ];
        for command in stale {
            assert_eq!(apply(&mut table, 3, command), RouteReply::Stale);
        }
        assert_eq!(table.locate(&full), before);
    }

    #[test]
    fn of_two_resumers_one_wins_and_the_priority_stays() {
        let mut table = table();
        let full = jid("a@b/c");
        let index = BindIndex(1);
        apply(&mut table, 1, bind("a@b/c"));
        apply(&mut table, 2, Priority { jid: full.clone(), index, priority: Some(3) });
        apply(&mut table, 3, Detach { jid: full.clone(), index, until: 100 });
        let moved = |node| Move { jid: full.clone(), index, node, incarnation: FIRST };
        assert!(matches!(apply(&mut table, 4, moved(OTHER)), RouteReply::Moved { .. }));
        assert_eq!(apply(&mut table, 5, moved(NODE)), RouteReply::Stale);
        // The command refers to the detached session, which has moved since.
        assert_eq!(apply(&mut table, 6, Expire { jid: full.clone(), index, until: 100 }), RouteReply::Stale);
        let route = table.locate(&full).unwrap();
        assert_eq!((route.node, route.index), (OTHER, BindIndex(4)));
        assert_eq!((route.priority, route.resumable_until), (Some(3), None));
    }

    #[test]
    fn a_session_detached_anew_outlives_its_first_expiry() {
        let mut table = table();
        let full = jid("a@b/c");
        let index = BindIndex(1);
        apply(&mut table, 1, bind("a@b/c"));
        apply(&mut table, 2, Detach { jid: full.clone(), index, until: 100 });
        apply(&mut table, 3, Detach { jid: full.clone(), index, until: 200 });
        let expire = |until| Expire { jid: full.clone(), index, until };
        assert_eq!(apply(&mut table, 4, expire(100)), RouteReply::Stale);
        assert_eq!(apply(&mut table, 5, expire(200)), RouteReply::Changed);
        assert_eq!(table.sessions(), 0);
    }

    #[test]
    fn a_dead_node_loses_what_cannot_be_resumed_and_owns_nothing_more() {
        let mut table = table();
        for (at, full) in [(1, "z@b/1"), (2, "a@b/1"), (3, "a@b/2")] {
            apply(&mut table, at, bind(full));
        }
        apply(&mut table, 4, Bind { jid: jid("o@b/1"), node: OTHER, incarnation: FIRST });
        apply(&mut table, 5, Detach { jid: jid("a@b/2"), index: BindIndex(3), until: 100 });
        let down = NodeDown { node: NODE, incarnation: FIRST };
        let RouteReply::Ended(ended) = apply(&mut table, 6, down.clone()) else { panic!("nothing ended") };
        let ended: Vec<_> = ended.iter().map(|(full, _)| full.as_str()).collect();
        assert_eq!(ended, ["z@b/1", "a@b/1"]);
        assert_eq!(apply(&mut table, 7, down), RouteReply::Stale);
        assert_eq!(apply(&mut table, 8, bind("n@b/1")), RouteReply::Fenced);
        assert_eq!(apply(&mut table, 9, NodeUp { node: NODE, incarnation: FIRST }), RouteReply::Stale);
        assert_eq!(table.sessions(), 2);
        let detached = Move { jid: jid("a@b/2"), index: BindIndex(3), node: OTHER, incarnation: FIRST };
        assert!(matches!(apply(&mut table, 10, detached), RouteReply::Moved { .. }));
    }

    #[test]
    fn a_restarted_node_ends_its_earlier_start() {
        let mut table = table();
        apply(&mut table, 1, bind("a@b/1"));
        let up = NodeUp { node: NODE, incarnation: Incarnation(2) };
        let RouteReply::Ended(ended) = apply(&mut table, 2, up) else { panic!("nothing ended") };
        assert_eq!(ended.len(), 1);
        assert_eq!(apply(&mut table, 3, bind("a@b/1")), RouteReply::Fenced);
        assert_eq!(apply(&mut table, 4, NodeDown { node: NODE, incarnation: FIRST }), RouteReply::Stale);
    }

    #[test]
    fn connections_of_components_are_found_and_ended_like_sessions_and_not_counted_as_such() {
        let mut table = table();
        for (at, full) in [(1, "a@b/1"), (2, "irc.b/x"), (3, "irc.b/y")] {
            apply(&mut table, at, bind(full));
        }
        assert_eq!(table.sessions(), 1);
        assert_eq!(table.locate_account(&BareJid::new("irc.b").unwrap()).len(), 2);
        apply(&mut table, 4, Unbind { jid: jid("irc.b/x"), index: BindIndex(2) });
        let down = NodeDown { node: NODE, incarnation: FIRST };
        let RouteReply::Ended(ended) = apply(&mut table, 5, down) else { panic!("nothing ended") };
        assert_eq!((ended.len(), table.sessions()), (2, 0));
    }

    #[test]
    fn a_frozen_copy_does_not_change() {
        let mut table = table();
        apply(&mut table, 1, bind("a@b/1"));
        let frozen = table.clone();
        apply(&mut table, 2, Priority { jid: jid("a@b/1"), index: BindIndex(1), priority: Some(1) });
        apply(&mut table, 3, bind("a@b/2"));
        assert_eq!((frozen.sessions(), frozen.locate_account(&BareJid::new("a@b").unwrap()).len()), (1, 1));
        assert_eq!(frozen.locate(&jid("a@b/1")).unwrap().priority, None);
    }
}
