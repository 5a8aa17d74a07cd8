//! Metrics of chat rooms (XEP-0045).

use prometheus::{IntCounter, IntCounterVec, IntGauge, Result};

use super::MetricFactory;

/// Metrics of chat rooms. The table of metrics explains each.
#[derive(Debug, Clone)]
pub struct RoomMetrics {
    /// `althing_rooms`.
    pub occupied: IntGauge,
    /// `althing_room_occupants`.
    pub occupants: IntGauge,
    /// `althing_room_requests_waiting`.
    pub waiting: IntGauge,
    /// `althing_room_messages_total`.
    pub messages: IntCounter,
    /// `althing_room_loads_total`.
    pub loads: IntCounter,
    /// `althing_room_catch_ups_total`.
    pub catch_ups: IntCounter,
    /// `althing_room_mentions_total`.
    pub mentions: IntCounterVec,
    /// `althing_s2s_room_overflows_total`.
    pub overflows: IntCounter,
}

impl RoomMetrics {
    pub(super) fn new(make: &MetricFactory<'_>) -> Result<Self> {
        let mentions = make.counters("althing_room_mentions_total")?;
        // A series that begins at 0 has a rate from its first event on.
        for result in ["notified", "skipped"] {
            mentions.with_label_values(&[result]);
        }
        Ok(RoomMetrics {
            occupied: make.gauge("althing_rooms")?,
            occupants: make.gauge("althing_room_occupants")?,
            waiting: make.gauge("althing_room_requests_waiting")?,
            messages: make.counter("althing_room_messages_total")?,
            loads: make.counter("althing_room_loads_total")?,
            catch_ups: make.counter("althing_room_catch_ups_total")?,
            mentions,
            overflows: make.counter("althing_s2s_room_overflows_total")?,
        })
    }
}
