//! PURE: publish-subscribe (XEP-0060, XEP-0163).

mod config;
mod event;

pub use config::{
    AccessModel, Affiliation, ItemReply, MAX_ITEMS, NODE_CONFIG, NodeConfig, NodeOptions, PUBLISH_OPTIONS,
    PublishModel, SendLast, SubscriptionState,
};
pub use event::{Event, notified_node};
