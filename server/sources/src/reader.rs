//! A connection that reads many entries of an LDAP directory. A search gives all of its entries or fails.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use ldap3::controls::{Control, ControlType, PagedResults};
use ldap3::{Ldap, LdapConnAsync, LdapResult, Scope, SearchEntry, SearchResult};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::entry::Entry;
use super::ldap::{
    ADMIN_LIMIT_EXCEEDED, CHECK_SERVER, Directory, NO_SUCH_OBJECT, SIZE_LIMIT_EXCEEDED, SUCCESS, describe,
    interrupted,
};
use super::steps::{Step, quote};

/// The initial page size (RFC 2696). Active Directory permits 1,000.
const PAGE_ENTRIES: u16 = 500;
/// Maximum number of entries of one search.
const MAX_ENTRIES: usize = 200_000;
/// Maximum number of requests for the full-size pages of one search, or for the ranges of one entry.
const MAX_REQUESTS: usize = 4_000;

/// A connection to one server of a directory. It ends when it is dropped. After a failure, the next one goes to another server.
pub struct Reader {
    directory: Arc<Directory>,
    /// The index of the server.
    server: usize,
    pub(crate) ldap: Ldap,
    driver: JoinHandle<()>,
    /// The time for each request.
    time_limit: Duration,
    /// The largest page size that the server has not rejected; 0 if it rejects paging.
    page_entries: u16,
}

impl Drop for Reader {
    fn drop(&mut self) {
        self.driver.abort();
    }
}

/// Bounds the time of a request. The library panics at some malformed answers.
pub(crate) async fn guarded<T>(
    time_limit: Duration,
    request: impl Future<Output = Result<T, Step>>,
) -> Result<T, Step> {
    match timeout(time_limit, AssertUnwindSafe(request).catch_unwind()).await {
        Ok(Ok(answer)) => answer,
        Ok(Err(_)) => Err(Step::unavailable("answer", "it is not valid LDAP", CHECK_SERVER)),
        Err(_) => {
            let text = format!("none within {} ms", time_limit.as_millis());
            Err(Step::unavailable("answer", text, CHECK_SERVER))
        }
    }
}

impl Reader {
    pub(crate) fn new(
        directory: Arc<Directory>,
        server: usize,
        connection: LdapConnAsync,
        ldap: Ldap,
        time_limit: Duration,
    ) -> Self {
        // If the connection fails, so does the request that waits.
        let driver = tokio::spawn(Box::pin(connection.drive()).map(drop));
        Reader { directory, server, ldap, driver, time_limit, page_entries: PAGE_ENTRIES }
    }

    /// Calls `visit` for each entry below `base` that matches `filter`. References to other servers are skipped.
    ///
    /// # Errors
    /// The search has failed or is incomplete. Some entries may have been visited.
    pub async fn search(
        &mut self,
        base: &str,
        filter: &str,
        attributes: &[&str],
        mut visit: impl FnMut(Entry),
    ) -> Result<(), Step> {
        let mut cookie = Vec::<u8>::new();
        let mut count = 0;
        let mut requested = 0;
        while requested < MAX_REQUESTS * usize::from(PAGE_ENTRIES) {
            let ldap = &mut self.ldap;
            let size = self.page_entries;
            let can_shrink = size > 0 && cookie.is_empty();
            if size > 0 {
                ldap.with_controls(PagedResults { size: size.into(), cookie: std::mem::take(&mut cookie) });
            }

            let request = async {
                let found = ldap.search(base, Scope::Subtree, filter, attributes).await;
                let SearchResult(entries, result) = found.map_err(interrupted)?;
                // OpenLDAP rejects a page above its `size.pr` instead of shortening it, and does not report that limit.
                if result.rc == ADMIN_LIMIT_EXCEEDED && can_shrink {
                    return Ok(None);
                }
                check(base, &result)?;
                Ok(Some((
                    entries.into_iter().map(SearchEntry::construct).collect::<Vec<_>>(),
                    next_page(&result),
                )))
            };

            let page = guarded(self.time_limit, Box::pin(request)).await;
            let Some((entries, next)) = page.map_err(|step| self.directory.pass_over(self.server, step))?
            else {
                self.page_entries /= 2;
                continue;
            };

            requested += usize::from(if entries.is_empty() { PAGE_ENTRIES } else { size });
            count += entries.len();
            if count > MAX_ENTRIES {
                break;
            }
            entries.into_iter().map(Entry::from).for_each(&mut visit);
            if next.is_empty() {
                return Ok(());
            }
            cookie = next;
        }

        let text = format!("below {base}: there are more than {MAX_ENTRIES} entries or {MAX_REQUESTS} pages");
        Err(Step::unavailable("search", text, "Narrow the base or the filter in sources.ldap."))
    }

    /// Reads an entry with all values of these attributes. `None` if it does not exist.
    ///
    /// # Errors
    /// The directory does not give all values.
    pub async fn read(&mut self, dn: &str, attributes: &[&str]) -> Result<Option<Entry>, Step> {
        let mut missing: Vec<String> = attributes.iter().map(|name| (*name).to_owned()).collect();
        let mut whole = Entry::default();
        for _ in 0..MAX_REQUESTS {
            let ldap = &mut self.ldap;
            let request = async move {
                let found = ldap.search(dn, Scope::Base, "(objectClass=*)", missing).await;
                let SearchResult(mut entries, result) = found.map_err(interrupted)?;
                if result.rc != NO_SUCH_OBJECT {
                    check(dn, &result)?;
                }
                Ok(entries.pop().map(SearchEntry::construct))
            };
            let part = guarded(self.time_limit, Box::pin(request)).await;
            let Some(part) = part.map_err(|step| self.directory.pass_over(self.server, step))? else {
                return Ok(None);
            };
            missing = whole.add_ranges(part.into());
            if missing.is_empty() {
                return Ok(Some(whole));
            }
        }
        let text = format!("{}: it has too many values", quote(dn));
        Err(Step::unavailable("search", text, "See the directory's log."))
    }
}

fn check(base: &str, result: &LdapResult) -> Result<(), Step> {
    let cure = match result.rc {
        SUCCESS => return Ok(()),
        SIZE_LIMIT_EXCEEDED => {
            "Let bind_dn read all entries. In OpenLDAP: limits dn.exact=\"BIND_DN\" size.prtotal=unlimited"
        }
        ADMIN_LIMIT_EXCEEDED => {
            "Raise the search limits of bind_dn. In OpenLDAP: limits dn.exact=\"BIND_DN\" size.unchecked=unlimited"
        }
        NO_SUCH_OBJECT => "Check base and group_base in sources.ldap, and that bind_dn may read them.",
        _ => "Check that bind_dn may search there, and see the directory's log.",
    };
    Err(Step::unavailable("search", format!("below {}: {}", quote(base), describe(result)), cure))
}

/// The cookie of the next page; empty after the last one, and if the server has sent all entries at once (RFC 2696 §3).
fn next_page(result: &LdapResult) -> Vec<u8> {
    let paging = result.ctrls.iter().find(|Control(kind, _)| matches!(kind, Some(ControlType::PagedResults)));
    paging.map(|Control(_, raw)| raw.parse::<PagedResults>().cookie).unwrap_or_default()
}
