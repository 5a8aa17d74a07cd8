//! Confirms that a node's system clock is right.

use std::time::Duration;

use althing_base::runtime::clock::{system_offset, time_at};
use althing_proto::time::Timestamp;

use crate::operations::prelude::*;

/// A date is today's in some time zone while the time is this close to its noon in UTC.
const MAX_DISTANCE_FROM_NOON: Duration = Duration::from_hours(26);

/// Confirm the clock
///
/// Declares the system clock of the responding node correct, after a jump or long downtime. Data that has expired by this clock is
/// then deleted, and future times in archives and the event log are lowered.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ConfirmClock {
    /// Today's date as `YYYY-MM-DD`, in any time zone. The request fails if the clock shows another day.
    pub date: String,
}

/// A clock that was confirmed.
#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema)]
pub struct ConfirmedClock {
    /// The name of its node.
    pub node: String,
    /// Its time.
    pub time: Time,
}

impl Operation for ConfirmClock {
    type Output = ConfirmedClock;

    const SPEC: Spec = Spec::post("confirm_clock", "/v1/clock/confirm", Scope::ServerWrite)
        .errors(&[ErrorKind::Conflict])
        .example(r#"{"date": "2030-01-31"}"#);

    async fn run(self, call: &Call<'_>) -> Result<ConfirmedClock, Error> {
        let noon = Timestamp::from_xep0082(&format!("{}T12:00:00Z", self.date))
            .ok_or_else(|| Error::invalid("the date must have the form YYYY-MM-DD"))?;
        call.name_target(&self.date);
        let node = call.node.config().node.name.clone();
        let time = time_at(system_offset());
        let conflict = |other: &str| {
            let shown = time.to_xep0082();
            Error::conflict(format!(
                "the clock of {node} shows {shown}, which contradicts {other}: correct the clock"
            ))
        };
        if time.since(noon).max(noon.since(time)) > MAX_DISTANCE_FROM_NOON {
            return Err(conflict(&self.date));
        }
        if !althing_services::clock::confirm(call.node).await {
            return Err(conflict("the cluster's time"));
        }
        tracing::info!("clock confirmed by {}", call.caller.role);
        Ok(ConfirmedClock { node, time: Time(time) })
    }
}
