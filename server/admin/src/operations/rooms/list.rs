//! Lists the rooms.

use super::{ListedRoom, list_rooms};
use crate::operations::prelude::*;

/// List the rooms
///
/// The rooms of each domain are sorted by address. Private rooms are included.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListRooms {
    /// Only the rooms of this domain: `example.org` for those at `conference.example.org`.
    pub domain: Option<String>,
    /// The value of `next` in the previous page.
    pub after: Option<String>,
    /// The maximum number of items.
    #[serde(default)]
    pub limit: Limit,
}

impl Operation for ListRooms {
    type Output = Page<ListedRoom>;

    const SPEC: Spec =
        Spec::get("list_rooms", "/v1/rooms", Scope::RoomsRead).example(r#"{"domain": "example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Page<ListedRoom>, Error> {
        let domains = call.domains(self.domain.as_deref())?;
        list_rooms(call, &domains, None, self.after.as_deref(), self.limit).await
    }
}
