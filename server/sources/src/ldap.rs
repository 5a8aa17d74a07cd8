//! An LDAP directory (RFC 4511): a search for the user's entry, then a bind as this entry.
//!
//! Each request has a connection of its own, so no connection is stale or bound as another user.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join;
use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, LdapError, LdapResult, Scope, SearchEntry, SearchOptions,
    SearchResult, ldap_escape,
};
use rustls::ClientConfig;

use althing_base::config::{Hidden, LdapSource};
use althing_base::runtime::clock;
use althing_cluster::boxed;
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_storage::x509;

use super::entry::{Entry, PASSWORD_EXPIRIES, PASSWORD_VERSIONS, POLICY, POLICY_MAX_AGE, user_attributes};
use super::name::{is_name_of, names_of};
use super::reader::{Reader, guarded};
use super::steps::{Step, StepResult, quote};
use super::web;

// Result codes (RFC 4511 §4.1.9).
pub(crate) const SUCCESS: u32 = 0;
pub(crate) const SIZE_LIMIT_EXCEEDED: u32 = 4;
const REFERRAL: u32 = 10;
pub(crate) const ADMIN_LIMIT_EXCEEDED: u32 = 11;
pub(crate) const NO_SUCH_OBJECT: u32 = 32;
/// The codes of a bind with a wrong password, or as an entry that is locked or has no password: `constraintViolation`,
/// `noSuchObject`, `inappropriateAuthentication`, `invalidCredentials`, `insufficientAccessRights`, `unwillingToPerform`.
const BIND_REFUSALS: [u32; 6] = [19, NO_SUCH_OBJECT, 48, 49, 50, 53];

pub(crate) const CHECK_SERVER: &str =
    "Check that the directory is running, and that servers in sources.ldap has its port and scheme.";

/// The client for one directory.
pub struct Directory {
    config: LdapSource,
    bind_password: Option<Hidden>,
    tls: Arc<ClientConfig>,
    /// The index of the server that is asked first. It moves on when that server fails.
    preferred: AtomicUsize,
}

/// The attributes of a user that a source has accepted.
#[derive(Default)]
pub struct Found {
    /// The id of the user's entry; empty if the source shows none.
    pub entry: Vec<u8>,
    /// A digest that changes with the password. `None` if the source shows none, or if the password has expired.
    pub password_version: Option<[u8; 8]>,
    /// See [`Entry::password_time`].
    pub password_time: Option<u64>,
}

impl Directory {
    /// Reads the files of the source.
    pub fn load(config: &LdapSource) -> anyhow::Result<Self> {
        Ok(Directory {
            config: config.clone(),
            bind_password: web::read_secret("bind_password_file", config.bind_password_file.as_deref())?,
            tls: Arc::clone(web::client(config.ca.as_deref())?.connector().config()),
            preferred: AtomicUsize::new(0),
        })
    }

    /// Asks whether `password` is that of `user`; without a password, whether the user exists.
    pub async fn ask(
        &self,
        user: &BareJid,
        password: Option<&Secret>,
        time_limit: Duration,
        steps: &mut Vec<Step>,
    ) -> Result<Found, Step> {
        let mut last_failure = None;
        for (index, url) in self.servers() {
            steps.extend(last_failure.take());
            match guarded(self.share(time_limit), boxed::future(self.ask_server(url, user, password, steps)))
                .await
            {
                // The next server is asked only if one gives no answer, so a wrong password counts once towards a lock.
                Err(step) if step.result == StepResult::Unavailable => {
                    last_failure = Some(self.pass_over(index, step));
                }
                answer => return answer,
            }
        }
        Err(last_failure.unwrap_or_else(no_server))
    }

    /// Connects to the first server that answers, and binds as `bind_dn`. `time_limit` also applies to each later request.
    pub async fn open_reader(self: &Arc<Self>, time_limit: Duration) -> Result<Reader, Step> {
        let mut last_failure = None;
        for (index, url) in self.servers() {
            let attempt = async {
                let (connection, ldap) = self.connect(url).await?;
                let mut reader = Reader::new(Arc::clone(self), index, connection, ldap, time_limit);
                self.bind_service(&mut reader.ldap, &mut Vec::new()).await?;
                Ok(reader)
            };
            match guarded(self.share(time_limit), Box::pin(attempt)).await {
                Ok(reader) => return Ok(reader),
                Err(step) => last_failure = Some(self.pass_over(index, step)),
            }
        }
        Err(last_failure.unwrap_or_else(no_server))
    }

    /// The servers with their indexes, in the order in which they are asked.
    fn servers(&self) -> Vec<(usize, &str)> {
        let mut servers: Vec<_> = self.config.servers.iter().map(String::as_str).enumerate().collect();
        let first = self.preferred.load(Ordering::Relaxed).checked_rem(servers.len());
        servers.rotate_left(first.unwrap_or(0));
        servers
    }

    /// The time for each server.
    fn share(&self, time_limit: Duration) -> Duration {
        time_limit.div_f64(self.config.servers.len().max(1) as f64)
    }

    /// Prefers the server after one that has failed. Returns the failure with its URL.
    pub(crate) fn pass_over(&self, index: usize, failure: Step) -> Step {
        let url = self.config.servers.get(index).map_or("", String::as_str);
        self.preferred.store(index + 1, Ordering::Relaxed);
        Step { text: format!("{url}: {}", failure.text), ..failure }
    }

    async fn connect(&self, url: &str) -> Result<(LdapConnAsync, Ldap), Step> {
        let settings =
            LdapConnSettings::new().set_config(Arc::clone(&self.tls)).set_starttls(self.config.starttls);
        boxed::future(LdapConnAsync::with_settings(settings, url)).await.map_err(not_connected)
    }

    async fn ask_server(
        &self,
        url: &str,
        user: &BareJid,
        password: Option<&Secret>,
        steps: &mut Vec<Step>,
    ) -> Result<Found, Step> {
        let (connection, mut ldap) = self.connect(url).await?;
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

    async fn bind_service(&self, ldap: &mut Ldap, steps: &mut Vec<Step>) -> Result<(), Step> {
        let (Some(dn), Some(secret)) = (&self.config.bind_dn, &self.bind_password) else { return Ok(()) };
        let result = ldap.simple_bind(dn, secret.expose()).await.map_err(interrupted)?;
        if result.rc != SUCCESS {
            let cure = "Check bind_dn and bind_password_file in sources.ldap, then run `althing reload`.";
            return Err(Step::unavailable("bind", format!("as {dn}: {}", describe(&result)), cure));
        }
        steps.push(Step::passed("bind", format!("as {dn}")));
        Ok(())
    }

    async fn search_and_bind(
        &self,
        ldap: &mut Ldap,
        user: &BareJid,
        password: Option<&Secret>,
        steps: &mut Vec<Step>,
    ) -> Result<Found, Step> {
        self.bind_service(ldap, steps).await?;
        let attributes = self.login_attributes();
        let filter = self.filter(user);
        ldap.with_search_options(SearchOptions::new().sizelimit(2));
        // This call skips the references to other servers that Active Directory adds to its results.
        let found = ldap.search(&self.config.base, Scope::Subtree, &filter, attributes).await;
        let entry = Entry::from(self.only_entry(found.map_err(interrupted)?, &filter)?);
        steps.push(Step::passed("search", quote(&entry.dn)));
        self.check_name(&entry, user)?;
        if let Some(attribute) = entry.lock(clock::now()) {
            let text = format!("{attribute} shows that it is disabled or has expired");
            return Err(Step::refused("entry", text, "Enable the user in the directory."));
        }
        // Before the user's bind, which replaces the permissions of `bind_dn`.
        let policy = Box::pin(read_policy(ldap, &entry)).await?;
        if let Some(password) = password {
            let result = ldap.simple_bind(&entry.dn, password.expose()).await.map_err(interrupted)?;
            if result.rc != SUCCESS {
                let cure = "Check the password, and whether the entry is locked or its password has expired.";
                return Err(match BIND_REFUSALS.contains(&result.rc) {
                    true => Step::refused("password", describe(&result), cure),
                    false => Step::unavailable("password", describe(&result), "See the directory's log."),
                });
            }
            steps.push(Step::passed("password", "the directory accepts it"));
        }

        let has_expired = entry.has_expired_password(policy.as_ref(), clock::now());
        let password_version = if has_expired { None } else { entry.password_version(&self.config) };
        Ok(Found { entry: entry.id(&self.config), password_version, password_time: entry.password_time() })
    }

    /// The attributes that a login reads, each named once (RFC 4511 §4.5.1.8).
    fn login_attributes(&self) -> Vec<String> {
        let all = user_attributes(&self.config).into_iter().chain(PASSWORD_VERSIONS).chain(PASSWORD_EXPIRIES);
        BTreeSet::from_iter(all.chain([POLICY])).into_iter().map(str::to_owned).collect()
    }

    /// The filter for the entry of `user` (RFC 4515 §3).
    fn filter(&self, user: &BareJid) -> String {
        let attribute = &self.config.name_attribute;
        let more = self.config.filter.as_deref().unwrap_or_default();
        let names = names_of(user, self.config.name_pattern.as_deref()).into_iter();
        let choices: Vec<_> = names.map(|name| format!("({attribute}={})", ldap_escape(name))).collect();
        format!("(&(|{}){more})", choices.concat())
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

    fn check_name(&self, entry: &Entry, user: &BareJid) -> Result<(), Step> {
        let attribute = &self.config.name_attribute;
        let names = entry.texts(attribute);
        if names.iter().any(|name| is_name_of(name, user, self.config.name_pattern.as_deref())) {
            return Ok(());
        }
        let cure = match names.is_empty() {
            true => "Allow bind_dn to read the attribute, and spell name_attribute as the directory does.",
            false => {
                "The value must be the user name or the JID, or match name_pattern. Only letter case may \
                 differ."
            }
        };
        Err(Step::refused("name", format!("{attribute} is \"{}\"", quote(&names.join("\", \""))), cure))
    }
}

/// The password policy that an entry names. `None` if it names none, or if `bind_dn` cannot read it.
async fn read_policy(ldap: &mut Ldap, entry: &Entry) -> Result<Option<Entry>, Step> {
    let Some(dn) = entry.text(POLICY) else { return Ok(None) };
    let found = ldap.search(dn, Scope::Base, "(objectClass=*)", vec![POLICY_MAX_AGE.to_owned()]).await;
    let SearchResult(entries, _) = found.map_err(interrupted)?;
    Ok(entries.into_iter().next().map(|policy| SearchEntry::construct(policy).into()))
}

fn no_server() -> Step {
    Step::unavailable("connect", "there is no server", CHECK_SERVER)
}

pub(crate) fn describe(result: &LdapResult) -> String {
    quote(&result.to_string())
}

fn not_connected(error: LdapError) -> Step {
    let is_tls = |error: &std::io::Error| error.get_ref().is_some_and(|inner| inner.is::<rustls::Error>());
    let cure = match &error {
        LdapError::Io { source } if is_tls(source) => {
            let cure = match x509::is_untrusted(source) {
                true => {
                    "Set ca in sources.ldap to the CA that issued the directory's certificate, or to the \
                     certificate itself if it is self-signed."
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

pub(crate) fn interrupted(error: LdapError) -> Step {
    Step::unavailable("answer", format!("the connection has ended: {error}"), CHECK_SERVER)
}
