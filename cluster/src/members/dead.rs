//! Detects that the process of a peer has ended, so that nobody has to wait until its lease has expired.
//!
//! After a crash, the kernel resets the connections of the process and refuses new ones. If the machine or the
//! network fails, it does neither, and nothing is known about the process.
//!
//! A firewall can also refuse connections. So the leader still waits until T1 after its last grant to the node, or after the last
//! moment at which a quorum could have confirmed its predecessor.

use std::io::ErrorKind;
use std::time::Duration;

use crate::link::discovery::refuses;
use crate::link::{ConnectError, LaneStatus};

/// Delay between the two connection attempts. A process that is just restarting may listen again after this.
const PROBE_DELAY: Duration = Duration::from_millis(300);
/// Maximum time to wait until an attempt is refused.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// PURE: whether the links to a peer look as if its process has ended. There were connections, there are none now,
/// and the other side has closed, reset or refused each of them: when the last connection ended, and at the latest
/// attempt. A connection that fell silent proves nothing, even if its address refuses connections later, because that
/// may be another machine.
pub(crate) fn looks_dead(lanes: &[LaneStatus]) -> bool {
    let ended = |lane: &LaneStatus| {
        lane.version.is_none()
            && lane.error.as_ref().is_some_and(by_the_other_side)
            && lane.ended.as_ref().is_none_or(by_the_other_side)
    };
    !lanes.is_empty() && lanes.iter().any(|lane| lane.connects > 0) && lanes.iter().all(ended)
}

fn by_the_other_side(error: &ConnectError) -> bool {
    match error {
        ConnectError::Closed => true,
        ConnectError::Io { kind, .. } => matches!(
            kind,
            ErrorKind::ConnectionRefused
                | ErrorKind::ConnectionReset
                | ErrorKind::BrokenPipe
                | ErrorKind::UnexpectedEof
        ),
        _ => false,
    }
}

/// Whether the process at `address` has ended: its links look dead, and its address refuses two connections.
/// `address` is that of [`Links::process_address`](crate::link::Links::process_address): a name may resolve to an
/// address that the peer has left.
pub async fn is_known_dead(lanes: &[LaneStatus], address: &str) -> bool {
    if !looks_dead(lanes) || !refuses(address, PROBE_TIMEOUT).await {
        return false;
    }
    tokio::time::sleep(PROBE_DELAY).await;
    refuses(address, PROBE_TIMEOUT).await
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tokio::net::TcpSocket;

    use super::*;
    use crate::link::frame::Lane;

    fn lane(version: Option<u16>, connects: u64, error: Option<ConnectError>) -> LaneStatus {
        let ended = error.clone().filter(|_| connects > 0 && version.is_none());
        LaneStatus {
            lane: Lane::Tasks,
            version,
            waiting: 0,
            waiting_bytes: 0,
            connects,
            resent: 0,
            error,
            ended,
        }
    }

    fn io(kind: ErrorKind) -> ConnectError {
        ConnectError::Io { kind, why: String::new() }
    }

    #[test]
    fn only_links_that_the_other_side_has_ended_look_dead() {
        let reset = || lane(None, 1, Some(io(ErrorKind::ConnectionReset)));
        assert!(looks_dead(&[reset(), lane(None, 1, Some(ConnectError::Closed))]));
        assert!(looks_dead(&[reset(), lane(None, 0, Some(io(ErrorKind::ConnectionRefused)))]));
        for other in [
            lane(Some(1), 1, None),
            lane(None, 1, None),
            lane(None, 1, Some(ConnectError::Silent)),
            lane(None, 1, Some(ConnectError::Timeout)),
            lane(None, 1, Some(io(ErrorKind::HostUnreachable))),
            lane(None, 1, Some(io(ErrorKind::TimedOut))),
        ] {
            assert!(!looks_dead(&[reset(), other.clone()]), "{other:?}");
        }
        let silent = LaneStatus { ended: Some(ConnectError::Silent), ..reset() };
        assert!(!looks_dead(&[reset(), silent]), "it refuses now, but who does?");
        assert!(!looks_dead(&[]));
        assert!(!looks_dead(&[lane(None, 0, Some(io(ErrorKind::ConnectionRefused)))]), "never seen alive");
    }

    #[tokio::test]
    async fn an_address_that_listens_is_not_dead() {
        let lanes = [lane(None, 1, Some(ConnectError::Closed))];
        // This keeps other tests from getting the port when the listener is gone.
        let reserved = TcpSocket::new_v4().unwrap();
        reserved.set_reuseaddr(true).unwrap();
        reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = TcpListener::bind(reserved.local_addr().unwrap()).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        assert!(!is_known_dead(&lanes, &address).await);
        drop(listener);
        assert!(is_known_dead(&lanes, &address).await);
        assert!(!is_known_dead(&[lane(Some(1), 1, None)], &address).await);
    }
}
