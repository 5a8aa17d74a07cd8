//! Helpers that know nothing of XMPP: time, threads, limits and HTTP.

pub mod clock;
pub mod connections;
pub mod http_client;
mod http_gate;
mod http_proxy;
pub mod jwt;
pub mod percent;
pub mod random;
pub mod rate_limit;
pub mod s3;
pub mod shares;
pub mod standard_webhooks;
pub mod throttle;
pub mod wait;
pub mod web_body;
pub mod web_part;
pub mod workers;
