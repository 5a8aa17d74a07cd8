//! Tests of the checker of rooms: valid logs, and one for each kind of violation.

use super::Observation::{Acknowledged, History, Left, Message, NewStream, Subject};
use super::ViolationKind::*;
use super::*;

const ALICE: usize = 0;
const BOB: usize = 1;

fn number(count: u64) -> Number {
    Number { from: BOB, to: 0, count }
}

fn published(count: u64) -> Published {
    Published { number: number(count), id: count.to_string() }
}

fn got(count: u64) -> Observation {
    Message(published(count))
}

fn present(occupant: usize, stream: usize) -> Observation {
    Observation::Present { occupant, stream }
}

fn state(archive: &[u64]) -> RoomState {
    RoomState { archive: archive.iter().copied().map(published).collect(), occupants: None }
}

fn log(client: usize, observations: &[Observation]) -> RoomLog {
    RoomLog { client, room: 0, entries: observations.iter().map(|seen| (0, seen.clone())).collect() }
}

fn violations(logs: &[RoomLog], state: RoomState, client: Option<usize>) -> Vec<ViolationKind> {
    let violations = check(logs, &[state]).violations.into_iter();
    violations.filter(|violation| violation.client == client).map(|violation| violation.kind).collect()
}

/// The violations in the log of Alice after she has entered a room with Bob, who is on his second stream.
fn of_alice(archive: &[u64], later: &[Observation]) -> Vec<ViolationKind> {
    let alice = [&[NewStream, present(BOB, 2), present(ALICE, 1), Subject], later].concat();
    violations(&[log(ALICE, &alice), log(BOB, &[NewStream, NewStream])], state(archive), Some(ALICE))
}

#[test]
fn a_complete_log_is_valid() {
    assert_eq!(of_alice(&[1, 2], &[got(1), Acknowledged(number(1)), got(2)]), []);
}

#[test]
fn a_new_stream_continues_right_after_its_history() {
    let again = [got(1), NewStream, present(BOB, 2), present(ALICE, 2), History(published(3)), Subject];
    let then = |later: &[Observation]| of_alice(&[1, 2, 3, 4, 5], &[&again, later].concat());
    assert_eq!(then(&[got(4), got(5)]), []);
    assert_eq!(then(&[got(5)]), [Missed(number(4))]);
    assert_eq!(then(&[got(3), got(4), got(5)]), [Again(number(3))]);
}

#[test]
fn an_acknowledged_message_has_to_be_archived() {
    assert_eq!(of_alice(&[], &[Acknowledged(number(1))]), [Lost(number(1))]);
}

#[test]
fn a_received_message_has_to_be_archived_with_its_id() {
    let other = Published { id: "other".to_owned(), ..published(1) };
    assert_eq!(of_alice(&[1], &[got(1), Message(other)]), [NotArchived(number(1))]);
}

#[test]
fn the_archive_has_the_messages_of_a_sender_once_and_in_order() {
    assert_eq!(violations(&[], state(&[1, 2, 1]), None), [Doubled(number(1))]);
    assert_eq!(violations(&[], state(&[2, 1]), None), [OutOfOrder(number(1))]);
}

#[test]
fn a_gap_is_found_at_any_place() {
    assert_eq!(of_alice(&[1, 2, 3], &[got(2), got(3)]), [Missed(number(1))]);
    assert_eq!(of_alice(&[1, 2, 3], &[got(1), got(3)]), [Missed(number(2))]);
    assert_eq!(of_alice(&[1, 2, 3], &[got(1), got(2)]), [Missed(number(3))]);
    assert_eq!(of_alice(&[1, 2], &[History(published(1)), got(2)]), [Missed(number(1))]);
}

#[test]
fn a_second_copy_and_another_order_are_found() {
    assert_eq!(of_alice(&[1], &[got(1), got(1)]), [Again(number(1))]);
    assert_eq!(of_alice(&[1, 2], &[got(2), got(1)]), [Missed(number(1)), OtherOrder(number(1))]);
}

#[test]
fn an_error_is_found() {
    assert_eq!(of_alice(&[], &[Observation::Refused("no".to_owned())]), [Refused("no".to_owned())]);
}

#[test]
fn only_an_occupant_whose_stream_has_ended_leaves() {
    assert_eq!(of_alice(&[], &[present(BOB, 1), Left(BOB), present(BOB, 2)]), []);
    assert_eq!(of_alice(&[], &[Left(BOB), present(BOB, 2)]), [Removed(BOB)]);
    assert_eq!(
        of_alice(&[], &[Left(ALICE), NewStream, present(BOB, 2), present(ALICE, 2)]),
        [Removed(ALICE)]
    );
}

#[test]
fn a_second_leave_is_found() {
    assert_eq!(of_alice(&[], &[present(BOB, 1), Left(BOB), Left(BOB), present(BOB, 2)]), [LeftTwice(BOB)]);
}

#[test]
fn wrong_lists_of_occupants_are_found() {
    assert_eq!(of_alice(&[], &[present(BOB, 1), Left(BOB)]), [WrongOccupants([ALICE].into())]);
    assert_eq!(of_alice(&[], &[present(7, 1)]), [WrongOccupants([ALICE, BOB, 7].into())]);
    let with_bob = RoomState { occupants: Some([BOB].into()), ..state(&[]) };
    assert_eq!(violations(&[], with_bob, None), [WrongOccupants([BOB].into())]);
}
