//! The refusal of a form with a password, on its way through the [redirect](password_forms) to the page that shows it.

use bytes::Bytes;
use hyper::Response;
use serde::{Deserialize, Serialize};

use althing_admin::operations::{Error, ErrorKind};
use althing_engine::core::context::NodeContext;
use althing_modules::invitations::password_forms::{self, shortened};

use crate::router::redirect;

/// The name under which a refusal is sealed.
const FORM_NAME: &str = "refused form";

#[derive(Serialize, Deserialize)]
pub(crate) struct Refusal {
    detail: String,
    /// The user name that was entered, if the form is to keep it.
    pub(crate) user: String,
}

impl Refusal {
    /// Leads to `page`, which shows the error.
    pub(crate) fn redirect(node: &NodeContext, page: &str, error: &Error, user: &str) -> Response<Bytes> {
        let refusal = Refusal { detail: shortened(&error.detail), user: shortened(user) };
        redirect(&password_forms::result_url(node, FORM_NAME, page, &refusal))
    }

    /// The refusal in the query of such a page.
    pub(crate) fn read(node: &NodeContext, query: Option<&str>) -> Option<Self> {
        password_forms::read_result(node, FORM_NAME, query)
    }

    pub(crate) fn error(&self) -> Error {
        Error::new(ErrorKind::Forbidden, &self.detail)
    }
}
