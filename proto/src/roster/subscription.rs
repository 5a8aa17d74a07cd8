//! Appendix A of RFC 6121 as a table: nine states, two directions, four stanza types.

use serde::{Deserialize, Serialize};

use super::item::Subscription;

/// The four presence types that manage subscriptions (RFC 6121 §4.7.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum SubscriptionKind {
    /// The sender requests the receiver's presence (§3.1).
    Subscribe,
    /// The sender allows the receiver to see its presence (§3.1).
    Subscribed,
    /// The sender no longer wants to receive the other side's presence (§3.3).
    Unsubscribe,
    /// The sender denies a request or ends a subscription that it has allowed (§3.2).
    Unsubscribed,
}

impl SubscriptionKind {
    /// The value of the presence stanza's `type` attribute.
    pub const fn as_str(self) -> &'static str {
        match self {
            SubscriptionKind::Subscribe => "subscribe",
            SubscriptionKind::Subscribed => "subscribed",
            SubscriptionKind::Unsubscribe => "unsubscribe",
            SubscriptionKind::Unsubscribed => "unsubscribed",
        }
    }

    /// The kind for a `type` attribute; `None` for all other presence types.
    pub fn from_type(text: &str) -> Option<Self> {
        Some(match text {
            "subscribe" => SubscriptionKind::Subscribe,
            "subscribed" => SubscriptionKind::Subscribed,
            "unsubscribe" => SubscriptionKind::Unsubscribe,
            "unsubscribed" => SubscriptionKind::Unsubscribed,
            _ => return None,
        })
    }
}

/// The direction of a subscription stanza, from the point of view of the owner of the roster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Direction {
    /// From the owner to the contact (Appendix A.2).
    Outbound,
    /// From the contact to the owner (Appendix A.3).
    Inbound,
}

/// A subscription state (Appendix A.1). Only nine of the sixteen combinations can occur, because a subscription that is
/// granted in one direction has no pending request in this direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub struct State {
    /// The owner receives the contact's presence.
    pub to: bool,
    /// The contact receives the owner's presence.
    pub from: bool,
    /// The owner's request waits for the contact's answer.
    pub pending_out: bool,
    /// The contact's request waits for the owner's answer.
    pub pending_in: bool,
}

impl State {
    /// The subscription without the pending requests.
    pub const fn subscription(self) -> Subscription {
        Subscription::new(self.to, self.from)
    }
}

/// The effect of a subscription stanza on a state: one cell of Appendix A.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Transition {
    /// The new state.
    pub state: State,
    /// For an outbound stanza: whether it is sent to the contact. For an inbound stanza: whether it is delivered to the owner.
    pub pass: bool,
    /// The type of the stanza with which the server answers the contact on behalf of the owner.
    pub reply: Option<SubscriptionKind>,
    /// Whether the owner's pre-approval of the contact is still valid afterwards (§3.4).
    pub approved: bool,
}

/// Looks up Appendix A: the effect of a stanza with this direction and kind on `state`. `approved` says whether the
/// owner has approved the contact in advance (§3.4).
pub fn transition(state: State, approved: bool, direction: Direction, kind: SubscriptionKind) -> Transition {
    use Direction::{Inbound, Outbound};
    use SubscriptionKind::{Subscribe, Subscribed, Unsubscribe, Unsubscribed};

    let keep = Transition { state, pass: false, reply: None, approved };
    let pass = Transition { pass: true, ..keep };
    match (direction, kind) {
        // A.2.1. Sent in every state, because the contact's server may have lost the subscription.
        (Outbound, Subscribe) if state.to => pass,
        (Outbound, Subscribe) => Transition { state: State { pending_out: true, ..state }, ..pass },

        // A.2.2. Sent in every state.
        (Outbound, Unsubscribe) => {
            Transition { state: State { to: false, pending_out: false, ..state }, ..pass }
        }

        // A.2.3. Without a pending request this is a pre-approval, which is not sent to the contact (§3.4.2).
        (Outbound, Subscribed) if state.from => keep,
        (Outbound, Subscribed) if state.pending_in => {
            Transition { state: State { from: true, pending_in: false, ..state }, ..pass }
        }
        (Outbound, Subscribed) => Transition { approved: true, ..keep },

        // A.2.4. This also withdraws a pre-approval, of which the contact was never informed (§3.4.2).
        (Outbound, Unsubscribed) if state.from || state.pending_in => {
            Transition { state: State { from: false, pending_in: false, ..state }, approved: false, ..pass }
        }
        (Outbound, Unsubscribed) => Transition { approved: false, ..keep },

        // A.3.1. If the contact is already subscribed or approved, the server answers instead of the owner.
        (Inbound, Subscribe) if state.from => Transition { reply: Some(Subscribed), ..keep },
        (Inbound, Subscribe) if approved => Transition {
            state: State { from: true, pending_in: false, ..state },
            reply: Some(Subscribed),
            ..keep
        },
        (Inbound, Subscribe) if state.pending_in => keep,
        (Inbound, Subscribe) => Transition { state: State { pending_in: true, ..state }, ..pass },

        // A.3.2.
        (Inbound, Unsubscribe) if state.from || state.pending_in => {
            Transition { state: State { from: false, pending_in: false, ..state }, ..pass }
        }
        (Inbound, Unsubscribe) => keep,

        // A.3.3. A grant only counts if the owner has requested it. Otherwise contacts could subscribe the owner.
        (Inbound, Subscribed) if state.pending_out => {
            Transition { state: State { to: true, pending_out: false, ..state }, ..pass }
        }
        (Inbound, Subscribed) => keep,

        // A.3.4.
        (Inbound, Unsubscribed) if state.to || state.pending_out => {
            Transition { state: State { to: false, pending_out: false, ..state }, ..pass }
        }
        (Inbound, Unsubscribed) => keep,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Direction::{Inbound, Outbound};
    use SubscriptionKind::{Subscribe, Subscribed, Unsubscribe, Unsubscribed};

    /// Parses a short form of the names in Appendix A.1: `N+POI` is "None + Pending Out+In".
    fn state(name: &str) -> State {
        let (base, pending) = name.split_once('+').unwrap_or((name, ""));
        State {
            to: matches!(base, "T" | "B"),
            from: matches!(base, "F" | "B"),
            pending_out: pending.contains('O'),
            pending_in: pending.contains('I'),
        }
    }

    const STATES: [&str; 9] = ["N", "N+PO", "N+PI", "N+POI", "T", "T+PI", "F", "F+PO", "B"];

    /// Checks one table of Appendix A for all 9 states; the 8 tables have 72 cells in total. `pass` is the column with
    /// the routing, `new` the column with the new state, `-` for no change.
    fn check(direction: Direction, kind: SubscriptionKind, pass: [bool; 9], new: [&str; 9]) {
        for ((old, pass), new) in STATES.into_iter().zip(pass).zip(new) {
            let found = transition(state(old), false, direction, kind);
            let new = if new == "-" { old } else { new };
            assert_eq!(found.state, state(new), "{direction:?} {kind:?} in {old}");
            assert_eq!(found.pass, pass, "{direction:?} {kind:?} in {old}: pass");
        }
    }

    const Y: bool = true;
    const X: bool = false;

    #[test]
    fn a_2_1_outbound_subscribe() {
        check(Outbound, Subscribe, [Y; 9], ["N+PO", "-", "N+POI", "-", "-", "-", "F+PO", "-", "-"]);
    }

    #[test]
    fn a_2_2_outbound_unsubscribe() {
        check(Outbound, Unsubscribe, [Y; 9], ["-", "N", "-", "N+PI", "N", "N+PI", "-", "F", "F"]);
    }

    #[test]
    fn a_2_3_outbound_subscribed() {
        check(
            Outbound,
            Subscribed,
            [X, X, Y, Y, X, Y, X, X, X],
            ["-", "-", "F", "F+PO", "-", "B", "-", "-", "-"],
        );
    }

    #[test]
    fn a_2_4_outbound_unsubscribed() {
        check(
            Outbound,
            Unsubscribed,
            [X, X, Y, Y, X, Y, Y, Y, Y],
            ["-", "-", "N", "N+PO", "-", "T", "N", "N+PO", "T"],
        );
    }

    #[test]
    fn a_3_1_inbound_subscribe() {
        check(
            Inbound,
            Subscribe,
            [Y, Y, X, X, Y, X, X, X, X],
            ["N+PI", "N+POI", "-", "-", "T+PI", "-", "-", "-", "-"],
        );
    }

    #[test]
    fn a_3_2_inbound_unsubscribe() {
        check(
            Inbound,
            Unsubscribe,
            [X, X, Y, Y, X, Y, Y, Y, Y],
            ["-", "-", "N", "N+PO", "-", "T", "N", "N+PO", "T"],
        );
    }

    #[test]
    fn a_3_3_inbound_subscribed() {
        check(
            Inbound,
            Subscribed,
            [X, Y, X, Y, X, X, X, Y, X],
            ["-", "T", "-", "T+PI", "-", "-", "-", "B", "-"],
        );
    }

    #[test]
    fn a_3_4_inbound_unsubscribed() {
        check(
            Inbound,
            Unsubscribed,
            [X, Y, X, Y, Y, Y, X, Y, Y],
            ["-", "N", "-", "N+PI", "N", "N+PI", "-", "F", "F"],
        );
    }

    #[test]
    fn only_a_known_or_approved_subscriber_is_answered() {
        for old in STATES {
            for direction in [Outbound, Inbound] {
                for kind in [Subscribe, Subscribed, Unsubscribe, Unsubscribed] {
                    let expected = (direction, kind) == (Inbound, Subscribe) && state(old).from;
                    let found = transition(state(old), false, direction, kind).reply;
                    assert_eq!(found, expected.then_some(Subscribed), "{direction:?} {kind:?} in {old}");
                }
            }
        }
    }

    /// A pre-approval only affects one cell: a request of a contact that is not subscribed yet. All other cells have
    /// the same states and routes as in the tables above.
    #[test]
    fn pre_approval_changes_no_other_cell() {
        for old in STATES {
            for direction in [Outbound, Inbound] {
                for kind in [Subscribe, Subscribed, Unsubscribe, Unsubscribed] {
                    if (direction, kind) == (Inbound, Subscribe) && !state(old).from {
                        continue;
                    }
                    let [with, without] =
                        [true, false].map(|approved| transition(state(old), approved, direction, kind));
                    let seen = |found: Transition| (found.state, found.pass, found.reply);
                    assert_eq!(seen(with), seen(without), "{direction:?} {kind:?} in {old}");
                }
            }
        }
    }

    /// §3.4.2 lists the states in which an outbound `subscribed` is a pre-approval.
    #[test]
    fn pre_approval_is_noted_only_where_nothing_is_pending_or_granted() {
        for (old, noted) in STATES.into_iter().zip([Y, Y, X, X, Y, X, X, X, X]) {
            assert_eq!(transition(state(old), false, Outbound, Subscribed).approved, noted, "{old}");
        }
    }

    #[test]
    fn pre_approval_grants_the_request_without_asking_the_owner() {
        for (old, new) in [("N", "F"), ("N+PO", "F+PO"), ("T", "B")] {
            let found = transition(state(old), true, Inbound, Subscribe);
            assert_eq!(found.state, state(new), "{old}");
            assert_eq!((found.pass, found.reply), (false, Some(Subscribed)), "{old}");
        }
    }

    #[test]
    fn unsubscribed_withdraws_a_pre_approval_and_tells_nobody() {
        for old in ["N", "N+PO", "T"] {
            let found = transition(state(old), true, Outbound, Unsubscribed);
            assert_eq!((found.state, found.pass, found.approved), (state(old), false, false), "{old}");
        }
        assert!(!transition(state("F"), true, Outbound, Unsubscribed).approved);
    }

    #[test]
    fn only_the_nine_states_are_reached() {
        for old in STATES {
            for direction in [Outbound, Inbound] {
                for kind in [Subscribe, Subscribed, Unsubscribe, Unsubscribed] {
                    for approved in [false, true] {
                        let new = transition(state(old), approved, direction, kind).state;
                        assert!(STATES.iter().any(|name| state(name) == new), "{old} -> {new:?}");
                    }
                }
            }
        }
    }

    #[test]
    fn types_read_and_write_alike() {
        for kind in [Subscribe, Subscribed, Unsubscribe, Unsubscribed] {
            assert_eq!(SubscriptionKind::from_type(kind.as_str()), Some(kind));
        }
        assert_eq!(SubscriptionKind::from_type("unavailable"), None);
    }
}
