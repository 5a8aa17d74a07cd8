//! Names the operator of a connection to the admin socket, for the log and the audit log.

use tokio::fs::read_to_string;
use tokio::net::UnixStream;

use althing_cluster::platform;

/// The name of the user of the system who has connected. After `sudo`, it is the user who has logged in, if Linux knows them.
pub(super) async fn name(stream: &UnixStream) -> String {
    let Ok(peer) = stream.peer_cred() else { return "unknown".to_owned() };
    name_of_process(peer.pid().map(|pid| pid.to_string()), peer.uid()).await
}

/// The same for this process.
pub(super) async fn own_name() -> String {
    let Some(uid) = platform::process_uid() else { return "unknown".to_owned() };
    name_of_process(Some("self".to_owned()), uid).await
}

async fn name_of_process(pid: Option<String>, uid: u32) -> String {
    let uid = pid.as_deref().and_then(platform::login_uid).unwrap_or(uid);
    name_in(&read_to_string("/etc/passwd").await.unwrap_or_default(), uid)
}

/// PURE: the name of `uid` in a file with the format of passwd(5), or else the number.
fn name_in(passwd: &str, uid: u32) -> String {
    let number = uid.to_string();
    let line = passwd.lines().find(|line| line.split(':').nth(2) == Some(number.as_str()));
    line.and_then(|line| line.split(':').next()).map_or_else(|| format!("uid {uid}"), str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_without_a_name_has_a_number() {
        let passwd = "root:x:0:0::/:/bin/sh\nalice:x:1000:7::/:/bin/sh\n";
        assert_eq!([0, 1000, 7].map(|uid| name_in(passwd, uid)), ["root", "alice", "uid 7"]);
    }
}
