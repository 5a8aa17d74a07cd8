//! `plugin.pushService`: the last hop of a push notification. The push module retries it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use althing_base::rules::push::Failure;
use althing_engine::core::context::NodeContext;
use althing_engine::routing::filters::Entrance;
use althing_modules::push::{Content, Delivery, Device, PluginServices};
use althing_proto::jid::{BareJid, Jid};

use crate::handler::Handler;
use crate::plugin::{Invocation, Plugin};
use crate::registry::PluginSet;

/// The argument of a handler.
#[derive(Serialize)]
struct Push<'a> {
    user: &'a str,
    token: &'a str,
    options: &'a BTreeMap<String, String>,
    #[serde(flatten)]
    content: &'a Content,
}

/// The result of a handler.
#[derive(Deserialize)]
#[serde(tag = "outcome", rename_all = "lowercase")]
enum Returned {
    Delivered { detail: String },
    Gone { detail: String },
    Throttled { detail: String, seconds: u64 },
    Failed { detail: String, seconds: u64 },
}

impl PluginSet {
    /// The plug-in that has this service for `account`, and the position of its handler.
    fn find_service(
        &self,
        node: &NodeContext,
        account: &BareJid,
        service: &str,
    ) -> Option<(&Arc<Plugin>, usize)> {
        let config = node.config();
        let address = Jid::from(account.clone());
        self.0.iter().filter(|plugin| plugin.covers(&config, &address)).find_map(|plugin| {
            let mut handlers = plugin.handlers();
            let (position, _) =
                handlers.find(|(_, it)| matches!(it, Handler::Push(name) if name == service))?;
            Some((plugin, position))
        })
    }
}

impl PluginServices for PluginSet {
    fn has(&self, node: &NodeContext, account: &BareJid, service: &str) -> bool {
        self.find_service(node, account, service).is_some()
    }

    fn deliver<'a>(
        &'a self,
        node: &'a Arc<NodeContext>,
        account: &'a BareJid,
        Device { service, token, options }: &'a Device,
        content: &'a Content,
    ) -> BoxFuture<'a, Delivery> {
        Box::pin(async move {
            let Some((plugin, position)) = self.find_service(node, account, service) else {
                return Delivery::failed("no plug-in provides this push service");
            };
            if !plugin.is_active() {
                return Delivery::failed(format_args!("the plug-in {} is not running", plugin.head.name));
            }

            let input = match serde_json::to_string(&Push { user: account.as_str(), token, options, content })
            {
                Ok(input) => input,
                Err(error) => return Delivery::failed(error),
            };
            let holder = Some(Entrance::Client.holder(&account.clone().into(), &node.seen_keys));

            let clean = |text: &str| plugin.diagnostics.clean(text);
            let interpret = |returned: Returned| {
                Ok(match returned {
                    Returned::Delivered { detail } => (Delivery::Accepted(clean(&detail)), "ok"),
                    Returned::Gone { detail } => (Delivery::Gone(clean(&detail)), "gone"),
                    Returned::Throttled { detail, seconds } => {
                        let failure = Failure::RateLimit(Duration::from_secs(seconds));
                        (Delivery::Failed { detail: clean(&detail), failure }, "throttled")
                    }
                    Returned::Failed { detail, seconds } => {
                        let failure = Failure::Suspect { backoff: Duration::from_secs(seconds) };
                        (Delivery::Failed { detail: clean(&detail), failure }, "failed")
                    }
                })
            };

            let result = plugin
                .call(node, position, Invocation { input, holder, ..Invocation::default() }, interpret)
                .await;
            result.unwrap_or_else(|failure| Delivery::failed(clean(&failure.to_string())))
        })
    }
}
