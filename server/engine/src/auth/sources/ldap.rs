//! An LDAP directory (RFC 4511): a search for the user's entry, then a bind as this entry.
//!
//! Each request has a connection of its own, so no connection is stale or bound as another user.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join;
use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, LdapError, LdapResult, Scope, SearchEntry, SearchOptions,
    SearchResult, ldap_escape,
};
use rustls::ClientConfig;
use tokio::time::timeout;

use althing_base::config::{Hidden, LdapSource};
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_storage::x509;

use super::name::{is_name_of, local_part};
use super::steps::{Step, StepResult, quote};
use super::web;

// Result codes (RFC 4511 §4.1.9).
const SUCCESS: u32 = 0;
const SIZE_LIMIT_EXCEEDED: u32 = 4;
const REFERRAL: u32 = 10;
const NO_SUCH_OBJECT: u32 = 32;
/// The codes of a bind with a wrong password, or as an entry that is locked or has no password: `constraintViolation`,
/// `noSuchObject`, `inappropriateAuthentication`, `invalidCredentials`, `insufficientAccessRights`, `unwillingToPerform`.
const BIND_REFUSALS: [u32; 6] = [19, NO_SUCH_OBJECT, 48, 49, 50, 53];

const CHECK_SERVER: &str =
    "Check that the directory runs, and that servers in sources.ldap has its port and scheme.";

/// The client for one directory.
pub(super) struct Directory {
    config: LdapSource,
    bind_password: Option<Hidden>,
    tls: Arc<ClientConfig>,
    /// The index of the server that is asked first. It moves on when that server fails.
    preferred: AtomicUsize,
}

impl Directory {
    /// Reads the files of the source.
    pub(super) fn load(config: &LdapSource) -> anyhow::Result<Self> {
        Ok(Directory {
            config: config.clone(),
            bind_password: web::read_secret("bind_password_file", config.bind_password_file.as_deref())?,
            tls: Arc::clone(web::client(config.ca.as_deref())?.connector().config()),
            preferred: AtomicUsize::new(0),
        })
    }

    /// Asks whether `password` is that of `user`; without a password, whether the user exists. The next server is asked only
    /// if one gives no answer, so a wrong password counts once towards a lock of the entry.
    pub(super) async fn ask(
        &self,
        user: &BareJid,
        password: Option<&Secret>,
        time_limit: Duration,
        steps: &mut Vec<Step>,
    ) -> Result<(), Step> {
        let servers = &self.config.servers;
        let share = time_limit.div_f64(servers.len().max(1) as f64);
        let first = self.preferred.load(Ordering::Relaxed);
        let mut last_failure = None;
        for offset in 0..servers.len() {
            let index = (first + offset) % servers.len();
            let Some(url) = servers.get(index) else { break };
            steps.extend(last_failure.take());
            // The library panics at some malformed answers.
            let attempt = AssertUnwindSafe(Box::pin(self.ask_server(url, user, password, steps)));
            let failure = match timeout(share, attempt.catch_unwind()).await {
                Ok(Ok(Err(step))) if step.result == StepResult::Unavailable => step,
                Ok(Ok(answer)) => return answer,
                Ok(Err(_)) => Step::unavailable("answer", "it is not valid LDAP", CHECK_SERVER),
                Err(_) => {
                    Step::unavailable("answer", format!("none within {} ms", share.as_millis()), CHECK_SERVER)
                }
            };
            self.preferred.store(index + 1, Ordering::Relaxed);
            last_failure = Some(Step { text: format!("{url}: {}", failure.text), ..failure });
        }
        Err(last_failure.unwrap_or_else(|| Step::unavailable("connect", "there is no server", CHECK_SERVER)))
    }

    async fn ask_server(
        &self,
        url: &str,
        user: &BareJid,
        password: Option<&Secret>,
        steps: &mut Vec<Step>,
    ) -> Result<(), Step> {
        let settings =
            LdapConnSettings::new().set_config(Arc::clone(&self.tls)).set_starttls(self.config.starttls);
        let (connection, mut ldap) =
            Box::pin(LdapConnAsync::with_settings(settings, url)).await.map_err(not_connected)?;
        let security = match (url.starts_with("ldaps:"), self.config.starttls) {
            (true, _) => "with TLS",
            (false, true) => "with StartTLS",
            (false, false) => "without TLS",
        };
        steps.push(Step::passed("connect", format!("{url} {security}")));
        let requests = async move {
            let answer = self.search_and_bind(&mut ldap, user, password, steps).await;
            // The answer stands, even if the server has closed the connection already.
            drop(ldap.unbind().await);
            answer
        };
        // The connection ends when `ldap` is dropped. If it fails earlier, so does the request that waits.
        let (_ended, answer) = join(Box::pin(connection.drive()), Box::pin(requests)).await;
        answer
    }

    async fn search_and_bind(
        &self,
        ldap: &mut Ldap,
        user: &BareJid,
        password: Option<&Secret>,
        steps: &mut Vec<Step>,
    ) -> Result<(), Step> {
        if let (Some(dn), Some(secret)) = (&self.config.bind_dn, &self.bind_password) {
            let result = ldap.simple_bind(dn, secret.expose()).await.map_err(interrupted)?;
            if result.rc != SUCCESS {
                let cure = "Check bind_dn and bind_password_file in sources.ldap, then run `althing reload`.";
                return Err(Step::unavailable("bind", format!("as {dn}: {}", describe(&result)), cure));
            }
            steps.push(Step::passed("bind", format!("as {dn}")));
        }
        let (filter, attributes) = (self.filter(user), vec![self.config.name_attribute.clone()]);
        ldap.with_search_options(SearchOptions::new().sizelimit(2));
        // This call skips the references to other servers that Active Directory adds to its results.
        let found = ldap.search(&self.config.base, Scope::Subtree, &filter, attributes).await;
        let entry = self.only_entry(found.map_err(interrupted)?, &filter)?;
        steps.push(Step::passed("search", quote(&entry.dn)));
        self.check_name(&entry, user)?;
        let Some(password) = password else { return Ok(()) };
        let result = ldap.simple_bind(&entry.dn, password.expose()).await.map_err(interrupted)?;
        if result.rc != SUCCESS {
            let cure = "Check the password, and whether the entry is locked or its password has expired.";
            return Err(match BIND_REFUSALS.contains(&result.rc) {
                true => Step::refused("password", describe(&result), cure),
                false => Step::unavailable("password", describe(&result), "See the log of the directory."),
            });
        }
        steps.push(Step::passed("password", "the directory accepts it"));
        Ok(())
    }

    /// The filter for the entry of `user` (RFC 4515 §3).
    fn filter(&self, user: &BareJid) -> String {
        let (attribute, more) =
            (&self.config.name_attribute, self.config.filter.as_deref().unwrap_or_default());
        let (name, jid) = (ldap_escape(local_part(user)), ldap_escape(user.as_str()));
        format!("(&(|({attribute}={name})({attribute}={jid})){more})")
    }

    fn only_entry(
        &self,
        SearchResult(entries, result): SearchResult,
        filter: &str,
    ) -> Result<SearchEntry, Step> {
        let base = &self.config.base;
        if entries.len() > 1 || result.rc == SIZE_LIMIT_EXCEEDED {
            let cure = "Make the name unique in the directory, or narrow base or filter in sources.ldap.";
            return Err(Step::refused(
                "search",
                format!("several entries below {base} match {filter}"),
                cure,
            ));
        }
        if result.rc != SUCCESS {
            let cure = match result.rc {
                REFERRAL => {
                    "Another server has this base. Name it in servers, or the global catalog (port 3269)."
                }
                NO_SUCH_OBJECT => "Check base in sources.ldap, and that bind_dn may read it.",
                _ => "Set bind_dn in sources.ldap to an account that may search.",
            };
            return Err(Step::unavailable("search", format!("below {base}: {}", describe(&result)), cure));
        }
        // A bind with an empty name is anonymous (RFC 4513 §5.1.1).
        let entry = entries.into_iter().map(SearchEntry::construct).find(|entry| !entry.dn.is_empty());
        entry.ok_or_else(|| {
            let cure =
                "Check base, name_attribute and filter in sources.ldap, and that bind_dn may read the entry.";
            Step::refused("search", format!("no entry below {base} matches {filter}"), cure)
        })
    }

    fn check_name(&self, entry: &SearchEntry, user: &BareJid) -> Result<(), Step> {
        let attribute = &self.config.name_attribute;
        let own = entry.attrs.iter().filter(|(name, _)| name.eq_ignore_ascii_case(attribute));
        let names: Vec<&str> = own.flat_map(|(_, values)| values.iter().map(String::as_str)).collect();
        if names.iter().any(|name| is_name_of(name, user)) {
            return Ok(());
        }
        let cure = match names.is_empty() {
            true => "Let bind_dn read the attribute, and write name_attribute as the directory does.",
            false => "The value must be the user name or the JID. Only capital letters may differ.",
        };
        Err(Step::refused("name", format!("{attribute} is \"{}\"", quote(&names.join("\", \""))), cure))
    }
}

fn describe(result: &LdapResult) -> String {
    quote(&result.to_string())
}

fn not_connected(error: LdapError) -> Step {
    let is_tls = |error: &std::io::Error| error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    let cure = match &error {
        LdapError::Io { source } if is_tls(source) => {
            let cure = match x509::is_untrusted(source) {
                true => {
                    "Set ca in sources.ldap to the authority of the directory's certificate, or to a self-signed one itself."
                }
                false => "Correct the directory's certificate, or the host in servers of sources.ldap.",
            };
            return Step::unavailable("connect", quote(&x509::explain(source)), cure);
        }
        // The library passes an IPv6 address to TLS with its brackets.
        LdapError::DNSName { .. } => "With TLS, servers in sources.ldap needs a DNS name or an IPv4 address.",
        LdapError::LdapResult { .. } => {
            "The directory refuses StartTLS. Give it a certificate, or use ldaps://."
        }
        _ => CHECK_SERVER,
    };
    Step::unavailable("connect", quote(&error.to_string()), cure)
}

fn interrupted(error: LdapError) -> Step {
    Step::unavailable("answer", format!("the connection has ended: {error}"), CHECK_SERVER)
}
