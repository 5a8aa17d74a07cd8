//! SASL mechanisms as state machines (RFC 6120 §6, RFC 4422).
//!
//! The mechanisms process octets. The stream machine handles the XML elements and base64.
//!
//! | file          | content                                                    | source                   |
//! |---------------|------------------------------------------------------------|--------------------------|
//! | `mechanism`   | the mechanisms and their hash functions                    | RFC 5802 §4, RFC 7677    |
//! | `keys`        | the keys that the store has instead of passwords           | RFC 5802 §3              |
//! | `binding`     | channel binding                                            | RFC 5056, 5929, 9266     |
//! | `plain`       | PLAIN                                                      | RFC 4616                 |
//! | `oauth`       | OAUTHBEARER                                                | RFC 7628                 |
//! | `token`       | HT-SHA-256: logins with a token                            | XEP-0484                 |
//! | `user_agent`  | the id and the names of a device                           | XEP-0388 §2.3            |
//! | `anonymous`   | names for users without an account                         | RFC 4505                 |
//! | `scram`       | parser for SCRAM messages                                  | RFC 5802 §5.1, §7        |
//! | `server`      | the server side of SCRAM                                   | RFC 5802 §5              |
//! | `downgrade`   | downgrade protection for SCRAM                             | XEP-0474                 |
//! | `client`      | the client side of SCRAM                                   | RFC 5802 §5              |
//! | `failure`     | conditions of failed logins                                | RFC 6120 §6.5            |

pub mod anonymous;
pub mod binding;
pub mod client;
pub mod downgrade;
pub mod failure;
pub mod keys;
pub mod mechanism;
pub mod oauth;
pub mod plain;
mod scram;
pub mod server;
pub mod token;
pub mod user_agent;

pub use binding::{ChannelBinding, TlsInfo};
pub use failure::{SaslCondition, SaslFailure};
pub use keys::{Credentials, PasswordError, PasswordStamp, ScramKeys, Secret, decoy};
pub use mechanism::{Hash, Mechanism};
pub use token::{IssuedToken, TokenMechanism, TokenProof};
pub use user_agent::{DeviceId, UserAgent};
