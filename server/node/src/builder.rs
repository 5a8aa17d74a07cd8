//! Starts a node with modules from other crates.

use std::collections::BTreeSet;

use anyhow::bail;
use futures_util::future::LocalBoxFuture;

use althing_admin::operations::ad_hoc::REGISTRY;
use althing_admin::reload::Source;
use althing_base::config::Config;
use althing_engine::core::module::Module;

use crate::Node;

/// A node that has not started yet. [`Node::builder`] creates it.
#[must_use]
pub struct NodeBuilder {
    config: Config,
    source: Option<Source>,
    modules: Vec<&'static dyn Module>,
}

impl NodeBuilder {
    pub(crate) fn new(config: Config) -> Self {
        NodeBuilder { config, source: None, modules: Vec::new() }
    }

    /// Adds a module. Each stage calls it after the built-in modules and those added before.
    pub fn module(self, module: &'static dyn Module) -> Self {
        self.modules(&[module])
    }

    /// Adds several modules, in this order.
    pub fn modules(mut self, modules: &[&'static dyn Module]) -> Self {
        self.modules.extend_from_slice(modules);
        self
    }

    /// Lets the node read its configuration again from `source`.
    pub fn source(mut self, source: Source) -> Self {
        self.source = Some(source);
        self
    }

    /// Starts the node and returns when its listeners are open.
    ///
    /// # Errors
    /// Two modules have the same name, or as [`Node::start`].
    pub async fn start(self) -> anyhow::Result<Node> {
        let modules = with_built_in(&self.modules)?;
        self.launch(modules).await
    }

    /// Boxed here, or each program that starts a node would compile the whole startup again.
    #[inline(never)]
    fn launch(
        self,
        modules: &'static [&'static dyn Module],
    ) -> LocalBoxFuture<'static, anyhow::Result<Node>> {
        Box::pin(Node::launch(self.config, self.source, modules))
    }
}

fn with_built_in(added: &[&'static dyn Module]) -> anyhow::Result<&'static [&'static dyn Module]> {
    if added.is_empty() {
        return Ok(REGISTRY);
    }
    let mut names: BTreeSet<_> = REGISTRY.iter().map(|module| module.spec().name).collect();
    if let Some(name) = added.iter().map(|module| module.spec().name).find(|name| !names.insert(*name)) {
        bail!("two modules are named {name}");
    }
    // `NodeParts` needs a static list. This leaks about a kilobyte for each start.
    Ok([REGISTRY, added].concat().leak())
}
