//! Metrics of chat rooms (XEP-0045).

use prometheus::{IntCounter, IntCounterVec, IntGauge};

use super::factory::metrics;

metrics! {
    /// Metrics of chat rooms. The table of metrics explains each.
    pub struct RoomMetrics {
        /// `althing_rooms`.
        pub occupied: IntGauge = "althing_rooms",
        /// `althing_room_occupants`.
        pub occupants: IntGauge = "althing_room_occupants",
        /// `althing_room_requests_waiting`.
        pub waiting: IntGauge = "althing_room_requests_waiting",
        /// `althing_room_messages_total`.
        pub messages: IntCounter = "althing_room_messages_total",
        /// `althing_room_loads_total`.
        pub loads: IntCounter = "althing_room_loads_total",
        /// `althing_room_catch_ups_total`.
        pub catch_ups: IntCounter = "althing_room_catch_ups_total",
        /// `althing_room_mentions_total`.
        pub mentions: IntCounterVec = "althing_room_mentions_total" with [["notified"], ["skipped"]],
        /// `althing_s2s_room_overflows_total`.
        pub overflows: IntCounter = "althing_s2s_room_overflows_total",
    }
}
