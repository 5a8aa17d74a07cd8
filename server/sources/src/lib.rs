//! Clients for the systems that decide who may log in. They know neither the node nor its accounts; `althing_engine::auth::sources`
//! connects them, and is the interface for other programs.
//!
//! | file            | content                                              |
//! |-----------------|------------------------------------------------------|
//! | `ldap`          | LDAP directories                                     |
//! | `entry`         | their entries                                        |
//! | `reader`        | searches for many of them                            |
//! | `jwt`           | JSON Web Tokens                                      |
//! | `signatures`    | their signatures                                     |
//! | `keys`          | the keys of their issuers                            |
//! | `pem`           | such keys in PEM                                     |
//! | `shared_secret` | such a key as plain text                             |
//! | `oidc`          | OpenID providers, for single sign-on                 |
//! | `callback`      | web services                                         |
//! | `name`          | whether a name from a source is that of an account   |
//! | `steps`         | the steps of a request, for the log and the operator |
//! | `web`           | TLS, HTTP and files with secrets                     |

pub mod callback;
mod entry;
pub mod jwt;
mod keys;
pub mod ldap;
mod name;
pub mod oidc;
mod pem;
mod reader;
mod shared_secret;
mod signatures;
mod steps;
mod web;

pub use entry::{Entry, user_attributes};
pub use reader::Reader;
pub use steps::{Step, StepResult};
