//! The phases and their times. `session/tests` drives them in random orders.

use std::collections::BTreeSet;

use althing_proto::stream::management::Count;

use super::*;

const TICKET: Ticket = Ticket { hash: [1; 32], seconds: 300 };

struct Scene {
    lifecycle: Lifecycle,
    config: Config,
    now: Instant,
}

impl Scene {
    fn after(events: &[Event]) -> Self {
        let lifecycle = Lifecycle { ticket: Some(TICKET), ..Lifecycle::default() };
        let mut scene = Scene { lifecycle, config: Config::default(), now: Instant::now() };
        for event in events {
            scene.handle(*event);
        }
        scene
    }

    fn handle(&mut self, event: Event) -> Vec<Action> {
        self.lifecycle.handle(event, &self.config, self.now)
    }

    /// Waits for the deadline. Returns the seconds since the connection was lost, and the actions.
    fn wait(&mut self) -> (u64, Vec<Action>) {
        self.now = self.lifecycle.deadline().unwrap();
        (self.lifecycle.waited(self.now).unwrap().as_secs(), self.handle(Event::Timeout))
    }
}

#[test]
fn a_session_expires_unless_its_device_can_be_woken() {
    let mut scene = Scene::after(&[Event::Loaded, Event::ConnectionLost]);
    assert_eq!(scene.wait(), (300, vec![Action::CheckWake]));
    assert_eq!(
        (scene.handle(Event::WakeChecked(None)), scene.wait()),
        (vec![], (310, vec![Action::CheckWake]))
    );
    assert_eq!(scene.handle(Event::WakeChecked(Some(false))), [Action::Expire]);

    let (mut scene, mut wakes) = (Scene::after(&[Event::Loaded, Event::ConnectionLost]), Vec::new());
    let end = loop {
        match scene.wait() {
            (seconds, actions) if actions == [Action::Expire] => break seconds,
            (seconds, _) => {
                wakes.extend(scene.handle(Event::WakeChecked(Some(true))).iter().map(|_| seconds))
            }
        }
    };
    assert_eq!((wakes, end), (vec![scene.config.push.sleep_s - 300], scene.config.push.sleep_s));
}

#[test]
fn unreceived_messages_are_announced_once_and_only_if_the_client_stays_away() {
    let mut scene = Scene::after(&[Event::Loaded]);
    assert_eq!(scene.handle(Event::Claimed { moves: false }), [Action::Displace]);
    assert_eq!(scene.lifecycle.whereabouts(), Whereabouts::Returning);
    assert!(scene.handle(Event::AttachFailed).contains(&Action::AnnounceUnreceived));
    scene.handle(Event::Claimed { moves: false });
    assert!(!scene.handle(Event::AttachFailed).contains(&Action::AnnounceUnreceived));
    assert_eq!((scene.handle(Event::Crowded), scene.handle(Event::Crowded)), (vec![Action::Wake], vec![]));
    scene.handle(Event::ChatPending);
    assert_eq!(scene.wait(), (0, vec![Action::ShareChats]));
}

#[test]
fn one_claim_at_a_time_gets_the_stream_and_an_unfinished_one_ends_it() {
    let claim = |hash| Some(Claim { hash, handled: Count(0) });
    let mut scene = Scene::after(&[Event::Loaded]);
    assert_eq!(scene.lifecycle.check_claim(claim([2; 32])), Err(TransferError::Unknown));
    assert_eq!(scene.lifecycle.check_claim(claim(TICKET.hash)), Ok(()));
    scene.handle(Event::Claimed { moves: true });
    assert_eq!(scene.lifecycle.check_claim(claim(TICKET.hash)), Err(TransferError::Moving));
    assert_eq!(scene.wait(), (300, vec![Action::Expire]));
}

#[test]
fn only_a_live_connection_that_has_resumed_supersedes_older_ones() {
    let (earlier, opened) = (Some(Instant::now()), Some(Instant::now() + Duration::from_secs(1)));
    assert!(!Scene::after(&[Event::Loaded]).lifecycle.is_superseded(earlier, true));
    let mut scene = Scene::after(&[Event::Arrived { opened, waited: None }, Event::Loaded]);
    assert_eq!(
        [earlier, opened, None].map(|it| scene.lifecycle.is_superseded(it, false)),
        [true, false, false]
    );
    assert!(scene.lifecycle.is_superseded(None, true));
    scene.handle(Event::ConnectionLost);
    assert!(!scene.lifecycle.is_superseded(earlier, true));
}

/// Each arrow of the picture names its phases. Arrows to `Ended` are left out there.
#[test]
fn the_picture_in_the_manual_has_exactly_the_transitions_of_the_code() {
    let events = [
        Event::Arrived { opened: None, waited: Some(Duration::ZERO) },
        Event::Loaded,
        Event::ConnectionLost,
        Event::ClosedForBalance,
        Event::Claimed { moves: false },
        Event::Claimed { moves: true },
        Event::ClaimFailed,
        Event::Attached { opened: None },
        Event::AttachFailed,
        Event::Offered,
        Event::HandedOver,
    ];
    let (mut found, mut paths) = (BTreeSet::new(), vec![Vec::new()]);
    while let Some(path) = paths.pop() {
        for event in events {
            let mut scene = Scene::after(&path);
            let before = scene.lifecycle.phase();
            scene.handle(event);
            let is_new = before != scene.lifecycle.phase()
                && found.insert(format!("{before:?} {:?}", scene.lifecycle.phase()));
            if is_new || path.is_empty() {
                paths.push([&path[..], &[event]].concat());
            }
        }
    }
    let picture = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/images/session.svg");
    let picture = std::fs::read_to_string(picture).unwrap();
    let drawn =
        picture.split("data-phases=\"").skip(1).map(|rest| rest.split('"').next().unwrap().to_owned());
    assert_eq!(BTreeSet::from_iter(drawn), found);
}
