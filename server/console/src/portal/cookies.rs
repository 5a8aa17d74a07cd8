//! Cookies whose values are [sealed], so a login needs no state on the node that began it.
//!
//! They are `SameSite=Lax`, because the browser returns from the provider's site. With HTTPS, the prefix `__Host-` prevents a
//! neighbouring host from planting its own login (RFC 9700 §4.7).

use std::sync::Arc;
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::{HeaderValue, SET_COOKIE};
use serde::Serialize;
use serde::de::DeserializeOwned;

use althing_admin::operations::Error;
use althing_engine::core::context::NodeContext;
use althing_modules::invitations::sealed;

use super::unavailable;
use crate::syntax::{Fields, cookies};

/// Set by `server/web/page/logout.js`. Scripts cannot delete the other cookies, and the logout's own request fails if the browser
/// is offline, so this one asks the next response to delete them.
const PENDING_LOGOUT: &str = "pending-logout";

/// The cookies of a request, and the changes for its response. Names are without their prefix.
pub(super) struct Cookies {
    node: Arc<NodeContext>,
    is_https: bool,
    received: Fields,
    changes: Vec<String>,
}

fn prefix(is_https: bool) -> &'static str {
    if is_https { "__Host-althing-" } else { "althing-" }
}

impl Cookies {
    pub(super) fn new(node: Arc<NodeContext>, headers: &HeaderMap, is_https: bool) -> Self {
        let own = cookies(headers).filter_map(|(name, value)| {
            Some((name.strip_prefix(prefix(is_https))?.to_owned(), value.to_owned()))
        });
        Cookies { node, is_https, received: Fields(own.collect()), changes: Vec::new() }
    }

    /// Returns `None` if the cookie is missing, ambiguous, altered or expired.
    pub(super) fn get<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        let [text] = self.received.all(name)[..] else { return None };
        sealed::open(&self.node, name, text)
    }

    pub(super) fn set(
        &mut self,
        name: &str,
        value: &impl Serialize,
        lifetime: Duration,
    ) -> Result<(), Error> {
        let sealed = sealed::seal(&self.node, name, value, lifetime);
        self.change(name, &sealed.ok_or_else(|| unavailable("the node has no cookie key yet"))?, lifetime);
        Ok(())
    }

    pub(super) fn remove(&mut self, name: &str) {
        self.change(name, "", Duration::ZERO);
    }

    /// Whether the user has logged out since the last response.
    pub(super) fn has_pending_logout(&self) -> bool {
        !self.received.all(PENDING_LOGOUT).is_empty()
    }

    /// Removes all cookies, for the rest of this request too.
    pub(super) fn clear(&mut self) {
        for (name, _) in std::mem::take(&mut self.received.0) {
            self.remove(&name);
        }
    }

    /// Removes all but `count` of the cookies whose names begin with `start`. Browsers send the oldest first (RFC 6265 §5.4).
    pub(super) fn keep_newest(&mut self, start: &str, count: usize) {
        let names = self.received.0.iter().rev().map(|(name, _)| name).filter(|name| name.starts_with(start));
        for name in Vec::from_iter(names.skip(count).cloned()) {
            self.remove(&name);
        }
    }

    pub(super) fn write(&self, headers: &mut HeaderMap) {
        for value in self.changes.iter().flat_map(|line| HeaderValue::from_str(line)) {
            headers.append(SET_COOKIE, value);
        }
    }

    fn change(&mut self, name: &str, value: &str, lifetime: Duration) {
        let prefix = prefix(self.is_https);
        let age = lifetime.as_secs();
        let secure = if self.is_https { "; Secure" } else { "" };
        self.changes
            .push(format!("{prefix}{name}={value}; Path=/; Max-Age={age}; HttpOnly; SameSite=Lax{secure}"));
    }
}
