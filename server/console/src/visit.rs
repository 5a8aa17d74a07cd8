//! The request that a page gets, and the reply that it returns.

use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use maud::Html;
use tokio::time::timeout;

use althing_admin::operations::{AnyOperation, AnyOutput, Error, ErrorKind, Operation, Operations};
use althing_engine::core::context::NodeContext;
use althing_proto::jid;

use crate::Console;
use crate::session::Session;
use crate::syntax::Fields;

/// How long a page waits for data.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a form waits for its change.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The prefix of the hidden field that holds another field's value from when the page was loaded.
pub(crate) const ORIGINAL_PREFIX: &str = "original_";

/// A request of someone who is logged in.
#[derive(Clone)]
pub(crate) struct Visit {
    pub(crate) console: Arc<Console>,
    pub(crate) node: Arc<NodeContext>,
    pub(crate) session: Session,
    pub(crate) path: &'static str,
    /// The query of a page, or the body of a form.
    pub(crate) fields: Fields,
    /// Whether the page is about an account that the visitor cannot change.
    pub(crate) hides_forms: bool,
}

impl Visit {
    /// Whether the visitor has `permission` in any domain.
    pub(crate) fn may(&self, permission: &str) -> bool {
        self.session.roles.permit(permission, None)
    }

    /// Whether the visitor has `permission` for an account, a room or a domain.
    pub(crate) fn may_at(&self, permission: &str, address: &str) -> bool {
        let config = self.node.config();
        let address = jid::parse(address).ok();
        let domain = address.as_ref().and_then(|address| config.domain_of(address.domain().as_str()));
        self.session.roles.permit(permission, Some(domain.unwrap_or_default()))
    }

    /// The served domains in which the visitor has `permission`. Pages name no others.
    pub(crate) fn domains(&self, permission: &str) -> Vec<String> {
        let mut domains = self.node.config().xmpp.domains.clone();
        domains.retain(|domain| self.session.roles.permit(permission, Some(domain)));
        domains
    }

    /// A field as it was sent; empty if it is absent.
    pub(crate) fn raw(&self, name: &str) -> String {
        self.fields.get(name).to_owned()
    }

    /// A field without the spaces around it.
    pub(crate) fn field(&self, name: &str) -> String {
        self.raw(name).trim().to_owned()
    }

    pub(crate) fn optional(&self, name: &str) -> Option<String> {
        Some(self.field(name)).filter(|value| !value.is_empty())
    }

    /// The value of a field if the operator has edited it. The form must include its `ui::original`.
    pub(crate) fn edited(&self, name: &str) -> Result<Option<String>, Error> {
        let original = self.all(&format!("{ORIGINAL_PREFIX}{name}")).pop();
        let original =
            original.ok_or_else(|| Error::conflict("this form is out of date: reload the page"))?;
        Ok((original != self.fields.get(name)).then(|| self.field(name)))
    }

    /// Whether any field differs from its `ui::original`.
    pub(crate) fn has_edits(&self) -> bool {
        self.fields.0.iter().any(|(name, original)| {
            name.strip_prefix(ORIGINAL_PREFIX).is_some_and(|name| self.fields.get(name) != original)
        })
    }

    /// Whether a checkbox is checked.
    pub(crate) fn flag(&self, name: &str) -> bool {
        self.optional(name).is_some()
    }

    /// The values of all checkboxes with this name.
    pub(crate) fn all(&self, name: &str) -> Vec<&str> {
        self.fields.all(name)
    }

    pub(crate) fn number<T: FromStr>(&self, name: &str) -> Result<Option<T>, Error> {
        let parse =
            |text: String| text.parse().map_err(|_| Error::invalid(format!("{name} must be a whole number")));
        self.optional(name).map(parse).transpose()
    }

    /// Performs an operation that reads. It does not wait for a silent node.
    pub(crate) async fn read<O: Operation>(&self, operation: O) -> Result<O::Output, Error> {
        self.read_any(AnyOperation::of(operation)).await?.take()
    }

    async fn read_any(&self, operation: AnyOperation) -> Result<AnyOutput, Error> {
        let operations = Operations::of(&self.node)?;
        let caller = self.session.caller(operation.permission);
        let operation = operation.by_holder_of(&self.session.roles);
        let late =
            |_| Error::unavailable("a node or the store is not responding: reload the page in a moment");
        timeout(READ_TIMEOUT, operations.start(&caller, operation)).await.map_err(late)?
    }

    /// Performs a change. It has a task of its own, so the timeout does not end it between its commit and its notifications.
    pub(crate) async fn run<O: Operation>(&self, operation: O) -> Result<O::Output, Error> {
        self.run_any(AnyOperation::of(operation)).await?.take()
    }

    async fn run_any(&self, operation: AnyOperation) -> Result<AnyOutput, Error> {
        let operations = Operations::of(&self.node)?;
        let caller = self.session.caller(operation.permission);
        let operation = operation.by_holder_of(&self.session.roles);
        let task = async move { operations.start(&caller, operation).await };
        match timeout(CHANGE_TIMEOUT, tokio::spawn(tracing::Instrument::in_current_span(task))).await {
            Ok(Ok(result)) => result,
            _ => Err(Error::new(
                ErrorKind::Unknown,
                "the change has not completed yet, but may still take effect",
            )),
        }
    }
}

/// The result of a route.
pub(crate) type Answer = Result<Reply, Error>;

/// The next thing that the browser shows.
pub(crate) enum Reply {
    Page { title: String, actions: Html, body: Html },
    Done { location: String, notice: String },
    Unchanged { location: String, notice: String },
}

impl Reply {
    pub(crate) fn page(title: impl AsRef<str>, body: Html) -> Self {
        Reply::Page { title: title.as_ref().to_owned(), actions: Html::default(), body }
    }

    /// Adds buttons beside the title of a page.
    pub(crate) fn actions(self, actions: Html) -> Self {
        match self {
            Reply::Page { title, body, .. } => Reply::Page { title, actions, body },
            redirect @ (Reply::Done { .. } | Reply::Unchanged { .. }) => redirect,
        }
    }

    /// Leads to a page, which says what was done.
    pub(crate) fn done(location: impl AsRef<str>, notice: impl AsRef<str>) -> Self {
        Reply::Done { location: location.as_ref().to_owned(), notice: notice.as_ref().to_owned() }
    }

    /// Leads to a page, which says why there was nothing to do.
    pub(crate) fn unchanged(location: impl AsRef<str>, notice: impl AsRef<str>) -> Self {
        Reply::Unchanged { location: location.as_ref().to_owned(), notice: notice.as_ref().to_owned() }
    }

    /// Chooses between [`done`](Self::done) and [`unchanged`](Self::unchanged).
    pub(crate) fn done_if(is_changed: bool, location: impl AsRef<str>, done: &str, unchanged: &str) -> Self {
        if is_changed { Reply::done(location, done) } else { Reply::unchanged(location, unchanged) }
    }
}
