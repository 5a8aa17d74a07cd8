//! Streams (RFC 6120 §4 to §7): the state machine for client streams, and stream errors.
//!
//! [`StreamMachine`] is the protocol of a client connection, without the socket. It gets [`Input`]s with a timestamp
//! and returns [`Action`]s, which the connection performs in order. Its parts:
//!
//! | file        | content                                                       | RFC 6120      |
//! |-------------|---------------------------------------------------------------|---------------|
//! | `machine`   | processes inputs and bytes, ends the stream                   | §4.1, §4.4    |
//! | `header`    | stream headers                                                | §4.7, §4.8    |
//! | `features`  | stream features                                               | §4.3          |
//! | `negotiate` | elements before the login: STARTTLS, registration             | §5, XEP-0077  |
//! | `login`     | SASL                                                          | §6            |
//! | `bearer`    | logins with a bearer token                                    | RFC 7628      |
//! | `bind`      | resource binding                                              | §7            |
//! | `sasl2`     | a login that also resumes a stream or binds a resource        | XEP-0388      |
//! | `bind2`     | resource binding in such a login                              | XEP-0386      |
//! | `fast`      | tokens in such a login                                        | XEP-0484      |
//! | `inline`    | the values of `bind2` and `fast` in actions and inputs        | XEP-0388      |
//! | `resume`    | resumption of an earlier stream instead of a bind             | XEP-0198      |
//! | `management`| counters for stanzas, elements of stream management           | XEP-0198      |
//! | `error`     | stream errors                                                 | §4.9          |
//! | `framing`   | the form of the server's stream on TCP and WebSockets         | RFC 7395      |
//! | `websocket` | reads elements from WebSocket messages                        | RFC 7395      |
//! | `frames`    | WebSocket frames                                              | RFC 6455      |
//! | `observer`  | shows the elements of a stream to a watch                     |               |
//!
//! [`component::ComponentMachine`] does the same for external components (XEP-0114), which use a different kind of stream.

mod action;
mod bearer;
mod bind;
mod bind2;
pub mod component;
mod config;
mod continuation;
pub mod error;
mod fast;
mod features;
mod frames;
mod framing;
mod header;
mod inline;
mod input;
mod login;
mod machine;
pub mod management;
mod negotiate;
pub mod observer;
mod resume;
mod sasl2;
pub mod server;
mod state;
mod websocket;

pub use action::Action;
pub use bind::second_bind;
pub use config::{AccountSource, BearerLogin, RegistrationOffer, RegistrationOffers, StreamConfig};
pub use continuation::Continuation;
pub use framing::Framing;
pub use inline::{Enable, FastRequest, InlineBinding, SessionFeatures, TokenAttempt, TokenGrant};
pub use input::{
    AccountRestriction, BindError, CredentialsReply, Input, PasswordVerdict, ResumeError, Resumption,
    Transport,
};
pub use machine::{MAX_WAITING_BYTES, StreamMachine};
