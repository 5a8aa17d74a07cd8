//! Reads the presence of a user.

use althing_engine::session::overview;

use super::Availability;
use crate::operations::prelude::*;

/// Get a user's presence
///
/// Returns the presence of the visible session with the highest priority, or the newest in case of a tie. A user who does
/// not exist is unavailable.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetPresence {
    /// The address: `name@domain`.
    pub user: String,
}

/// The presence of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UserPresence {
    /// The presence.
    pub show: Availability,
    /// The first 256 characters of the status text.
    pub status: Option<String>,
    /// The resource of the session that has this presence.
    pub resource: Option<String>,
    /// The total number of sessions, including unavailable ones.
    pub sessions: usize,
}

impl Operation for GetPresence {
    type Output = UserPresence;

    const SPEC: Spec = Spec::get("get_presence", "/v1/users/{user}/presence", Scope::UsersRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<UserPresence, Error> {
        let user = call.account(&self.user)?;
        let mut sessions = Vec::new();
        call.node.routes.visit_account(&user, &mut |jid, route| sessions.push((jid.clone(), *route)));
        let routes: Vec<_> = sessions.iter().map(|(_, route)| *route).collect();
        let mut presences = overview::presences(call.node, routes).await;
        let visible = sessions.iter().filter(|(_, route)| presences.contains_key(&route.index));
        let best = visible.max_by_key(|(_, route)| (route.priority, route.index.0));
        let (show, status) =
            Availability::with_status(best.and_then(|(_, route)| presences.remove(&route.index)));
        let resource = best.map(|(jid, _)| jid.resource().as_str().to_owned());
        Ok(UserPresence { show, status, resource, sessions: sessions.len() })
    }
}
