//! Blocking requests to a node. Commands that use them are plain functions, which are much cheaper to compile than futures.

use actix_rt::{System, SystemRunner};
use anyhow::Context;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, to_value};

use althing_admin::control::check::Asking;
use althing_admin::control::protocol::{Answer, OperationInput, Request};
use althing_admin::operations::Operation;
use althing_admin::operations::values::Page;

use super::account_access::{AccountAccess, AccountOptions};
use super::{CommonOptions, NodeOptions};

/// An operation that the command line can send.
pub(super) trait Input: Operation<Output: DeserializeOwned> + Serialize {}

impl<O: Operation<Output: DeserializeOwned> + Serialize> Input for O {}

/// A connection to a running node, or the store of a stopped one. It must not be used inside a future.
pub(super) struct Connection {
    pub(super) access: AccountAccess,
    pub(super) runner: SystemRunner,
}

impl Connection {
    pub(super) fn open(opening: Asking<'_, AccountAccess>) -> anyhow::Result<Self> {
        let runner = System::new();
        Ok(Connection { access: runner.block_on(opening)?, runner })
    }

    /// Opens a connection for `work`. A store is closed afterwards, even if the work fails.
    pub(super) fn with<T>(
        opening: Asking<'_, AccountAccess>,
        work: impl FnOnce(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut connection = Self::open(opening)?;
        let outcome = work(&mut connection);
        connection.close()?;
        outcome
    }

    /// Writes all changes to the disk and closes the store, if it is open.
    pub(super) fn close(self) -> anyhow::Result<()> {
        self.runner.block_on(self.access.close())
    }

    /// Sends a request of the admin socket.
    pub(super) fn ask(&mut self, request: Request) -> anyhow::Result<Answer> {
        self.runner.block_on(Box::pin(self.access.ask(request)))
    }

    /// Requests a change. Returns whether anything has changed.
    pub(super) fn change(&mut self, request: Request) -> anyhow::Result<bool> {
        expect_answer!(Answer::Done { changed } = self.ask(request)?);
        Ok(changed)
    }

    /// Performs an operation.
    pub(super) fn run<O: Input>(&mut self, input: &O) -> anyhow::Result<O::Output> {
        decode(self.run_json(O::SPEC.name, to_value(input)?)?)
    }

    /// Sends a request for the operation `O`, for an input that contains a password and therefore cannot be serialized.
    pub(super) fn run_request<O: Operation<Output: DeserializeOwned>>(
        &mut self,
        request: Request,
    ) -> anyhow::Result<O::Output> {
        decode(self.output_of(request)?)
    }

    /// Returns the items of all pages.
    pub(super) fn list<O: Input<Output = Page<T>>, T: DeserializeOwned>(
        &mut self,
        input: &O,
    ) -> anyhow::Result<Vec<T>> {
        let mut items = Vec::new();
        self.each_page(input, |page| {
            items.extend(page);
            Ok(())
        })?;
        Ok(items)
    }

    /// Passes one page after the other to `each`, so that a list of any length needs memory for only one.
    pub(super) fn each_page<O: Input<Output = Page<T>>, T: DeserializeOwned>(
        &mut self,
        input: &O,
        mut each: impl FnMut(Vec<T>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.each_json_page(O::SPEC.name, to_value(input)?, &mut |items| each(decode(items)?))
    }

    fn each_json_page(
        &mut self,
        name: &str,
        mut input: Value,
        each: &mut dyn FnMut(Value) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        loop {
            let page: Page<Value> = decode(self.run_json(name, input.clone())?)?;
            each(page.items.into())?;
            let Some(next) = page.next else { return Ok(()) };
            input["after"] = next.into();
        }
    }

    fn run_json(&mut self, name: &str, mut input: Value) -> anyhow::Result<Value> {
        // A node of an earlier release rejects fields that it does not know, even without a value.
        if let Value::Object(fields) = &mut input {
            fields.retain(|_, value| !value.is_null());
        }
        self.output_of(Request::Operation { name: name.to_owned(), input: OperationInput(input) })
    }

    fn output_of(&mut self, request: Request) -> anyhow::Result<Value> {
        expect_answer!(Answer::Operation { output } = self.ask(request)?);
        Ok(output)
    }
}

fn decode<T: DeserializeOwned>(output: Value) -> anyhow::Result<T> {
    serde_json::from_value(output).context("the node's response is from a different release")
}

impl NodeOptions {
    pub(super) fn open(&self) -> anyhow::Result<Connection> {
        Connection::open(Box::pin(async { self.connect().await.map(AccountAccess::of_node) }))
    }

    /// See [`connect_to_one`](Self::connect_to_one).
    pub(super) fn open_one(&self) -> anyhow::Result<Connection> {
        Connection::open(Box::pin(async { self.connect_to_one().await.map(AccountAccess::of_node) }))
    }
}

impl CommonOptions {
    pub(super) fn open(&self) -> anyhow::Result<Connection> {
        self.node_options.open()
    }
}

impl AccountOptions {
    /// See [`Connection::with`].
    pub(super) fn with<T>(
        &self,
        work: impl FnOnce(&mut Connection) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        Connection::with(Box::pin(AccountAccess::open(self)), work)
    }
}
