//! Runs a script with new accounts. The clients are distributed over the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};

use super::captures::Captures;
use super::observer::Observer;
use super::parser::{Action, Declared, Role, Script, Step};
use super::play::Player;
use super::routes::Routes;
use crate::endpoint::Endpoint;
use crate::login::{Account, register_at};

/// The name of an account that is the same in all scripts. It is an administrator of the server.
pub const ADMIN: &str = "admin";

/// The state of a running script.
pub(super) struct Run<'a> {
    pub(super) endpoints: &'a [Endpoint],
    pub(super) accounts: BTreeMap<String, Account>,
    pub(super) players: BTreeMap<String, Player>,
    pub(super) captures: Captures,
    /// Pairs of sender and receiver whose messages are returned as errors.
    pub(super) refused_pairs: BTreeSet<(String, String)>,
    /// The client that detects the end of sessions. It connects when the first client closes its stream.
    observer: Option<Observer>,
    routes: Routes<'a>,
    /// Whether a step may have changed the route table since the last wait for its replication.
    has_changed_routes: bool,
}

/// Runs `script` against `endpoints`. The clients are distributed over them in the order of their declaration, so the
/// same script tests a single node and a cluster. `data` lists the data directories of the nodes, if they are known.
///
/// # Errors
/// The first step that fails, with its line number.
pub async fn run(script: &Script, endpoints: &[Endpoint], data: &[PathBuf]) -> Result<()> {
    let first = endpoints.first().context("no endpoint")?;
    let mut run = Run {
        endpoints,
        accounts: BTreeMap::new(),
        players: BTreeMap::new(),
        captures: Captures::default(),
        refused_pairs: BTreeSet::new(),
        observer: None,
        routes: Routes(data),
        has_changed_routes: false,
    };
    run.captures.set("domain", first.domain.as_str());
    let account = |declared: &Declared| match &declared.role {
        Role::Client { account, host, .. } => Some((account.clone(), host.clone())),
        Role::Component { .. } => None,
    };
    let names: BTreeMap<String, Option<String>> = script.clients.iter().filter_map(account).collect();
    for (name, host) in names {
        let endpoint = at_host(first, host.as_deref());
        let account = if name == ADMIN { administrator() } else { registered(&endpoint, &name).await? };
        run.accounts.insert(name, account);
    }
    for (index, declared) in script.clients.iter().enumerate() {
        run.declare(index, declared)?;
    }
    for step in &script.steps {
        run.step(step).await.with_context(|| format!("line {}", step.line))?;
    }
    run.nothing_left().await.context("at the end of the script")
}

/// Whether no other script may run on the server meanwhile. All scripts share the administrator's account and the domains of
/// components, and an administrator's commands reach all sessions.
pub fn is_exclusive(script: &Script) -> bool {
    script.clients.iter().any(|declared| match &declared.role {
        Role::Client { account, .. } => account == ADMIN,
        Role::Component { .. } => true,
    })
}

/// Whether the step can start, move or end a session, or change its availability.
fn changes_routes(action: &Action) -> bool {
    match action {
        Action::Send(text) => ["<bind", "<resume", "<presence/", "<presence>", "<presence type"]
            .iter()
            .any(|tag| text.contains(tag)),
        Action::Connect
        | Action::Online(_)
        | Action::Befriend(_)
        | Action::Close
        | Action::Closed
        | Action::Disconnect
        | Action::StreamError(_) => true,
        _ => false,
    }
}

async fn registered(endpoint: &Endpoint, name: &str) -> Result<Account> {
    let account = Account::fresh(name);
    register_at(endpoint, &account).await.with_context(|| format!("registering {name}"))?;
    Ok(account)
}

/// The same server with another one of its domains.
fn at_host(endpoint: &Endpoint, label: Option<&str>) -> Endpoint {
    let domain =
        label.map_or_else(|| endpoint.domain.clone(), |label| format!("{label}.{}", endpoint.domain));
    Endpoint { domain, ..endpoint.clone() }
}

/// The administrator's account. It must be created together with the server, because in-band registration refuses it.
pub fn administrator() -> Account {
    Account { user: ADMIN.to_owned(), password: "administrator".to_owned() }
}

impl Run<'_> {
    fn declare(&mut self, index: usize, declared: &Declared) -> Result<()> {
        let endpoint = &self.endpoints[index % self.endpoints.len()];
        let name = &declared.name;
        let player = match &declared.role {
            Role::Client { account, resource, host } => {
                let endpoint = at_host(endpoint, host.as_deref());
                let account = self.accounts.get(account).context("no such account")?.clone();
                let bare = account.bare(&endpoint.domain);
                self.captures.set(format!("{name}.user"), account.user.as_str());
                self.captures.set(format!("{name}.password"), account.password.as_str());
                self.captures.set(format!("{name}.resource"), resource.as_str());
                self.captures.set(name.as_str(), format!("{bare}/{resource}"));
                self.captures.set(format!("{name}.bare"), bare);
                Player::client(name, endpoint, account, resource)
            }
            Role::Component { label } => {
                let domain = format!("{label}.{}", endpoint.domain);
                self.captures.set(name.as_str(), domain.as_str());
                Player::component(name, endpoint.clone(), &domain)
            }
        };
        if self.players.insert(name.clone(), player).is_some() {
            bail!("two clients are called {name}");
        }
        Ok(())
    }

    async fn step(&mut self, step: &Step) -> Result<()> {
        // The wait comes as late as possible, after the steps that receive the server's confirmation of the change.
        if self.has_changed_routes && matches!(step.action, Action::Send(_) | Action::Online(_)) {
            self.routes.until_replicated().await?;
            self.has_changed_routes = false;
        }
        self.has_changed_routes |= changes_routes(&step.action);
        match &step.action {
            Action::ReceiveNothing => self.nothing_for(&step.who).await,
            Action::Befriend(other) => self.befriend(&step.who, other).await,
            Action::SetRefused { by, now } => {
                let pair = (step.who.clone(), by.clone());
                let fresh =
                    if *now { self.refused_pairs.insert(pair) } else { self.refused_pairs.remove(&pair) };
                ensure!(fresh, "that was so before");
                Ok(())
            }
            action => {
                let player = self.players.get_mut(&step.who).context("no such client")?;
                let session = player.session();
                player.play(action, &mut self.captures).await.with_context(|| step.who.clone())?;
                match (action, session) {
                    (Action::Close, Some(jid)) => self.until_gone(&jid).await,
                    (Action::Disconnect, Some(jid)) if !player.is_resumable => {
                        self.routes.until_removed(&jid).await
                    }
                    _ => Ok(()),
                }
            }
        }
    }

    pub(super) async fn until_gone(&mut self, jid: &str) -> Result<()> {
        let mut observer = match self.observer.take() {
            Some(observer) => observer,
            None => Observer::connect(&self.endpoints[0]).await?,
        };
        observer.until_gone(jid).await?;
        self.observer = Some(observer);
        Ok(())
    }
}
