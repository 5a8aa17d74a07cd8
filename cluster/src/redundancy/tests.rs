//! Tests of the decision about copies. The member `a-2` is the one in question.

use super::*;
use crate::members::state::nodes;

const SOURCE: NodeId = NodeId::new(0);
const MEMBER: NodeId = NodeId::new(2);

struct Scene {
    state: ClusterState,
    redundancy: Redundancy,
    observed: Observed,
}

impl Scene {
    fn new(letters: &str) -> Self {
        let observed = Observed { is_connected: true, is_low_on_space: false };
        Scene { state: ClusterState::of(3, letters), redundancy: Redundancy::default(), observed }
    }

    fn at(&mut self, seconds: u64, report: impl Into<Option<Report>>) -> ReplicaCopy {
        self.redundancy.record(&self.state, report.into(), Duration::from_secs(seconds));
        self.redundancy.judge(&self.state, MEMBER, self.observed)
    }
}

fn fit(digits: &str) -> Report {
    Report { fit: nodes(digits), backlogs: Backlogs::default() }
}

fn behind(entries: u64) -> Report {
    Report { backlogs: Backlogs { lags: [(MEMBER, entries)].into(), ..Backlogs::default() }, ..fit("01") }
}

fn receiving(cause: Option<&str>) -> Report {
    let remaining = Some(Duration::from_secs(9));
    let transfer = TransferReport {
        source: SOURCE,
        done_bytes: 1,
        total_bytes: 4,
        remaining,
        cause: cause.map(String::from),
        lacks_space: false,
    };
    Report {
        backlogs: Backlogs { lags: [(MEMBER, 7)].into(), transfers: [(MEMBER, transfer)].into() },
        ..fit("01")
    }
}

#[test]
fn bursts_and_elections_raise_no_alarm() {
    let mut scene = Scene::new("UUU");
    for start in [0, 100] {
        assert_eq!(scene.at(start, behind(1_500)).state, CopyState::Current);
        assert_eq!(scene.at(start + 8, behind(3_000)).state, CopyState::Current);
        assert_eq!(scene.at(start + 10, fit("012")).state, CopyState::Current);
        assert_eq!(scene.at(start + 12, None).state, CopyState::Current);
        assert_eq!(scene.at(start + 20, None).state, CopyState::Current);
    }
    assert_eq!(scene.at(130, None).state, CopyState::Unknown);
}

#[test]
fn a_replica_that_is_far_behind_is_no_copy_until_it_has_caught_up() {
    let mut scene = Scene::new("UUU");
    assert_eq!(scene.at(0, behind(30_000)).state, CopyState::Behind);
    let copy = scene.at(4, behind(10_000));
    assert_eq!((copy.state, copy.remaining), (CopyState::Behind, Some(Duration::from_secs(2))));
    let copy = scene.at(64, behind(11_000));
    assert_eq!((copy.state, copy.remaining), (CopyState::Stuck(Obstacle::TooSlow), None));
    assert_eq!(scene.at(66, behind(9_000)).state, CopyState::Behind);
    assert_eq!(scene.at(68, fit("012")).state, CopyState::Current);
}

#[test]
fn a_low_disk_matters_only_if_the_replica_stands_still() {
    let mut scene = Scene::new("UUU");
    scene.observed.is_low_on_space = true;
    assert_eq!(scene.at(0, fit("012")).state, CopyState::Current);
    scene.at(2, behind(5_000));
    assert_eq!(scene.at(12, behind(5_000)).state, CopyState::Stuck(Obstacle::DiskFull));
    assert_eq!(scene.at(14, behind(4_000)).state, CopyState::Behind);
}

#[test]
fn a_transfer_may_take_hours() {
    for letters in ["UUU", "UUuB", "Uuu"] {
        let mut scene = Scene::new(letters);
        assert_eq!(holders(&scene.state), nodes("012"));
        for seconds in [0, 36_000] {
            assert_eq!(scene.at(seconds, receiving(None)).state, CopyState::Filling);
        }
        assert!(!matches!(scene.at(36_002, behind(900_000)).state, CopyState::Stuck(_)));
        let stuck = CopyState::Stuck(Obstacle::Transfer("no room".to_owned()));
        assert_eq!(scene.at(36_004, receiving(Some("no room"))).state, stuck);
    }
}

#[test]
fn a_replica_that_is_down_is_no_copy_and_a_spare_needs_none() {
    let mut scene = Scene::new("UUDu");
    assert_eq!(scene.at(0, fit("012")).state, CopyState::Down);
    assert_eq!(holders(&scene.state), nodes("012"));
}

#[test]
fn only_a_running_transfer_delays_the_drain_of_its_two_ends() {
    for (letters, cause, waits) in
        [("UUU", None, [true, true]), ("WUU", None, [true, false]), ("UUU", Some("no room"), [false, false])]
    {
        let mut scene = Scene::new(letters);
        let copies = [scene.at(0, receiving(cause))];
        assert_eq!(
            [filled_by(&copies, SOURCE).is_some(), must_finish_receiving(&scene.state, &copies, MEMBER)],
            waits
        );
        assert!(
            filled_by(&copies, MEMBER).is_none() && !must_finish_receiving(&scene.state, &copies, SOURCE)
        );
    }
}

#[test]
fn golden_bytes() {
    let bytes = crate::wire::encode(&receiving(Some("x")).backlogs).unwrap();
    assert_eq!(bytes, [1, 2, 7, 1, 2, 0, 1, 4, 1, 9, 0, 1, 1, b'x', 0]);
}
