//! Sessions, routing and the pipeline of an Althing node, without its modules and sockets. `docs/contributors/architecture.md` has the layers.

pub mod assembly;
pub mod auth;
pub mod core;
pub mod routing;
pub mod session;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
