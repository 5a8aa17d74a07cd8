//! Decisions without I/O, and the values that they work on: delivery, privacy, presence and the events of rooms.

pub mod alerts;
pub mod contacts;
pub mod copies;
pub mod delivery_rules;
pub mod event_order;
pub mod known_presences;
pub mod message_text;
pub mod occupant_presence;
pub mod own_xml;
pub mod passwords;
pub mod privacy_rules;
pub mod published_presence;
pub mod push;
pub mod queues;
pub mod removed_messages;
pub mod room_events;
pub mod shared_stanza;
pub mod subscription_events;
pub mod wildcard;
