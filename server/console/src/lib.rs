//! The web console: pages over the operations of a node, at `/console` of the API's port.
//!
//! A request passes `router`, which refuses it unless `session` finds a login. Each file in `pages` has a section of the
//! navigation with its routes.

mod assets;
mod confirmation;
mod form;
mod layout;
mod login;
mod pages;
mod permissions;
mod portal;
mod refusal;
mod router;
mod session;
mod syntax;
mod ui;
mod visit;

use std::sync::Arc;

use althing_engine::core::context::NodeContext;

/// The imports of most pages.
mod prelude {
    pub(crate) use althing_admin::operations::Error;
    pub(crate) use althing_admin::operations::values::Limit;
    pub(crate) use maud::{Html, html};

    pub(crate) use crate::form::Form;
    pub(crate) use crate::permissions::{ALL, READ_SERVER};
    pub(crate) use crate::router::{Section, get, post};
    pub(crate) use crate::syntax::url;
    pub(crate) use crate::ui::{self, Tone};
    pub(crate) use crate::visit::{Answer, Reply, Visit};
}

/// The state of the console on one node.
#[derive(Default)]
struct Console {
    sessions: session::KnownSessions,
    portal: portal::Limits,
}

/// Serves the console at the ports of the node's API, and the account page and single sign-on at its web ports.
pub fn serve(node: &NodeContext) {
    let console = Arc::new(Console::default());
    portal::serve(node, Arc::clone(&console));
    althing_admin::api::serve_console(node, move |node, client, request| {
        Box::pin(router::answer(Arc::clone(&console), node, client, request))
    });
}
