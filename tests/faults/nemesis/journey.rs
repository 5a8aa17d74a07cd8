//! `make test-journey`: a single server grows to 3, 5 and 7 nodes, shrinks to 3, grows to 5 on the old disks, and shrinks to 3 and 1.
//! After each step a file is uploaded, one node is killed if there are three or more, and all files are fetched from all others.

use althing_tests::login::connect;
use althing_tests::nemesis::checker::Violation;
use althing_tests::nemesis::log::{Entry, Log};
use althing_tests::nemesis::room_checker::ViolationKind;
use althing_tests::nemesis::room_log::Observation;
use althing_tests::upload::{Slot, get, put, slot};
use anyhow::{Context, Result, ensure};

use super::Scene;

/// The largest number of nodes.
pub(crate) const NODES: usize = 7;
/// Keys of `[cluster]`. The time is longer than a restart on a busy machine.
pub(crate) const KEYS: &str = "remove_after_s = 30\n";
/// Size of a file in bytes.
const SIZE: u64 = 300_000;

/// A change of the number of nodes.
#[derive(Debug, Clone, Copy)]
enum Step {
    /// The single server becomes a cluster of three.
    Found,
    /// Starts nodes until there are this many.
    Grow(usize),
    /// Sets the number of replicas.
    Replicas(usize),
    /// Drains and stops nodes until there are this many, and leaves their removal to the leader.
    ScaleDown(usize),
    /// Removes running nodes until there are this many.
    Remove(usize),
}

/// The steps, each with the node that is killed after it.
const STEPS: [(Step, Option<usize>); 9] = [
    (Step::Found, Some(0)),
    (Step::Grow(5), Some(1)),
    (Step::Replicas(5), Some(3)),
    (Step::Grow(7), Some(6)),
    (Step::Replicas(3), Some(2)),
    (Step::ScaleDown(3), Some(0)),
    (Step::Grow(5), Some(1)),
    (Step::Remove(3), Some(2)),
    (Step::Remove(1), None),
];

/// Whether `althing cluster init` explains the breach. It clears the records of streams, so each client once cannot learn how many of
/// its stanzas were handled. `founded` is the time at which the first step was over.
pub(crate) fn is_of_founding(violation: &Violation, logs: &[Log], founded: u64) -> bool {
    let Violation::Forgotten { of, .. } = violation else { return false };
    let forgotten = logs[*of].0.iter().filter(|(_, entry)| matches!(entry, Entry::Forgotten));
    matches!(forgotten.collect::<Vec<_>>()[..], [(at, _)] if *at <= founded)
}

impl Scene {
    /// For the same reason, a room can get a message of that moment twice: its sender has had no acknowledgement, and repeats it.
    pub(crate) fn excuse_founding_in_rooms(&mut self) {
        let (logs, founded) = (self.crowd.room_logs(), self.faults.first().map_or(0, |(_, end)| *end));
        self.in_rooms.violations.retain(|violation| {
            let ViolationKind::Doubled(number) = &violation.kind else { return true };
            !logs.iter().flat_map(|log| &log.entries).any(|(at, seen)| {
                *at <= founded && matches!(seen, Observation::Message(message) if message.number == *number)
            })
        });
    }

    pub(crate) async fn journey(&mut self) -> Result<()> {
        let mut files = vec![self.upload().await?];
        for (step, victim) in STEPS {
            println!("{:>4} s  {step:?}, then node {victim:?} is killed", self.crowd.now() / 1_000);
            let began = self.crowd.now();
            self.take(step).await.with_context(|| format!("{step:?}"))?;
            self.until_healed().await?;
            files.push(self.upload().await?);
            if let Some(victim) = victim {
                self.cluster.node_mut(victim).kill()?;
                self.cluster.until_settled().await?;
                self.until_served(self.crowd.now()).await?;
            }
            for node in (0..self.nodes).filter(|node| Some(*node) != victim) {
                for (number, file) in files.iter().enumerate() {
                    let answer = get(&self.cluster.endpoint(node), file).await;
                    ensure!(answer == (200, Some(SIZE)), "file {number} at node-{node}: {answer:?}");
                }
            }
            if let Some(victim) = victim {
                self.cluster.node_mut(victim).restart().await?;
                self.until_healed().await?;
            }
            self.faults.push((began, self.crowd.now()));
        }
        Ok(())
    }

    async fn take(&mut self, step: Step) -> Result<()> {
        match step {
            Step::Found => {
                self.cluster.become_cluster(3).await?;
                self.nodes = 3;
            }
            Step::Grow(nodes) => {
                self.cluster.start_nodes(&(self.nodes..nodes).collect::<Vec<_>>()).await?;
                self.nodes = nodes;
            }
            Step::Replicas(replicas) => {
                self.cluster.operate(self.nodes - 1, &["cluster", "replicas", &replicas.to_string()]).await?;
                self.replicas = replicas;
            }
            Step::ScaleDown(nodes) | Step::Remove(nodes) => {
                for node in (nodes..self.nodes).rev() {
                    if matches!(step, Step::ScaleDown(_)) {
                        self.cluster.drain_and_stop(node).await?;
                    } else {
                        self.cluster.remove(node, 0).await?;
                        ensure!(self.cluster.node_mut(node).terminate().await?, "no orderly stop");
                    }
                }
                self.nodes = nodes;
            }
        }
        Ok(())
    }

    /// Uploads a file at the last node.
    async fn upload(&self) -> Result<Slot> {
        let endpoint = self.cluster.endpoint(self.nodes - 1);
        let mut client = connect(&endpoint, &self.owner, "uploader").await?;
        let file = slot(&mut client, SIZE).await;
        let status = put(&endpoint, &file, SIZE, || ()).await;
        ensure!(status == 201, "the upload was answered with {status}");
        client.close().await?;
        Ok(file)
    }
}
