//! XEP-0077: In-Band Registration. Creating accounts is off by default, and has a rate limit for each network address.
//!
//! | file               | content                                                          |
//! |--------------------|------------------------------------------------------------------|
//! | `mod.rs`           | creates accounts, before login (§3.1)                            |
//! | `account_limit.rs` | limits the number of accounts of a domain                        |
//! | `mode.rs`          | whether the accounts of a domain may encrypt with OMEMO          |
//! | `owner.rs`         | shows or removes the user's own account, or changes its password |
//! | `removal.rs`       | removes an account, for its owner or an operator                 |
//! | `reserved.rs`      | the addresses that users cannot take, because settings name them |

pub(super) mod account_limit;
pub mod anonymous;
pub mod mode;
mod owner;
mod removal;
pub mod reserved;

use std::net::IpAddr;
use std::sync::Arc;

use althing_base::config::Config;
use althing_base::metrics::Registration;
use althing_base::runtime::rate_limit::{Limiter, Rate, network};
use althing_engine::auth::deleted_names::{self, Applicant};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::sources::MANAGED_ELSEWHERE;
use althing_engine::auth::{CreateError, create_account, derive};
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::module::LifeCycleHook;
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View};
use althing_engine::routing::filters::plugins::{Action, Decision, decide};
use althing_proto::form::{Form, FormKind};
use althing_proto::jid::{BareJid, DomainPart, DomainRef, NodePart, escaping};
use althing_proto::ns;
use althing_proto::sasl::Secret;
use althing_proto::stanza::{IqType, Kind, ParseError, Stanza, StanzaCondition, StanzaError};
use althing_proto::xml::Element;
use althing_storage::{Account, CreateAccount, CreateDisabledAccount, GetAccount};

use super::invitations::{self, Preauth, registration as invited};
use super::{Feature, Module, Spec};
use account_limit::{AccountLimitError, CreationLocks, domain_is_full, permit_account};
pub use removal::remove_account;
use reserved::{PluginAddresses, is_reserved_address};

/// The module.
pub(super) const MODULE: Register = Register;

pub(super) struct Register;

impl Module for Register {
    fn spec(&self) -> Spec {
        Spec { name: "register", document: "XEP-0077", version: "2.4", title: "In-Band Registration" }
    }

    fn life_cycle_hooks(&self) -> &'static [Option<LifeCycleHook>] {
        crate::LIFE_CYCLE_HOOKS
    }

    fn on_session_end(&self, node: &Arc<NodeContext>, user: &BareJid) {
        anonymous::remove_if_ended(node, user.clone());
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(Limiters::default());
        state.add(CreationLocks::default());
        state.add(PluginAddresses::default());
        state.add(mode::Modes::default());
        Ok(())
    }

    fn interests(&self) -> &'static [Interest] {
        const {
            let at = At::SERVER.or(At::OWN_ACCOUNT);
            &[Interest::iq_get(ns::REGISTER, at), Interest::iq_set(ns::REGISTER, at)]
        }
    }

    fn features(&self, view: &View<'_>) -> Vec<Feature> {
        let features = [ns::REGISTER, ns::JID_ESCAPING].map(|var| Feature { var, at: At::SERVER });
        if is_offered(&view.node.config()) { features.to_vec() } else { Vec::new() }
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        match view.session {
            Some(session) if is_offered(&view.node.config()) => {
                owner::process(packet, session.account(), view.node)
            }
            _ => Outcome::Pass,
        }
    }
}

/// Whether clients can use at least one part of this module. All domains announce the same features, because they share one
/// capabilities hash.
fn is_offered(config: &Config) -> bool {
    let settings = &config.registration;
    settings.password_change || settings.removal || config.has_domain_with(|domain| domain.registration)
}

/// Rate limit for password changes of one account. Computing the keys takes milliseconds of CPU time.
const PASSWORD_RATE: Rate = Rate::per_hour(20, 5);

/// Rate limits for registrations and password changes.
#[derive(Default)]
struct Limiters {
    registrations: Limiter,
    passwords: Limiter,
}

impl Limiters {
    fn admit(&self, node: &NodeContext, peer: IpAddr) -> bool {
        let settings = &node.config().registration;
        let rate = Rate::per_hour(settings.per_ip_per_hour, settings.per_ip_burst);
        let is_unlimited = settings.unlimited_on_loopback && peer.to_canonical().is_loopback();
        is_unlimited || self.registrations.admit(network(peer), rate)
    }
}

/// Answers an IQ that a client has sent to `domain` before login (§3.1). The stream machine passes on only requests,
/// and only while registration or invitations are enabled. The answer has no addresses, because the client has none yet.
/// `preauth` is the invitation that the client has presented on this connection (XEP-0445).
pub async fn before_login(
    node: &Arc<NodeContext>,
    element: Element,
    domain: Option<DomainPart>,
    peer: IpAddr,
    preauth: &mut Option<Box<Preauth>>,
) -> Element {
    let answer = match Stanza::parse(element) {
        Ok(stanza) => {
            let answer = answer(node, &stanza, domain, peer, preauth).await;
            answer.unwrap_or_else(|| stanza.result(None))
        }
        Err(ParseError::Answer(answer, _)) => *answer,
        Err(_) => return Element::bare("iq", ns::CLIENT),
    };
    answer.element().clone()
}

async fn answer(
    node: &Arc<NodeContext>,
    stanza: &Stanza,
    domain: Option<DomainPart>,
    peer: IpAddr,
    preauth: &mut Option<Box<Preauth>>,
) -> Option<Stanza> {
    let (Some(query), Some(domain)) = (stanza.payload(), domain) else {
        return stanza.error(StanzaCondition::NotAuthorized);
    };
    if node.config().has_external_accounts(domain.as_str()) {
        node.metrics.registration(Registration::Refused);
        return stanza.error(StanzaError::new(StanzaCondition::NotAllowed, MANAGED_ELSEWHERE));
    }

    let is_get = stanza.kind() == Kind::Iq(IqType::Get);
    if query.is("preauth", ns::PARS) && !is_get {
        return match invited::present(node, query.attr("token").unwrap_or_default(), &domain).await {
            Ok(presented) => {
                *preauth = Some(Box::new(presented));
                Some(stanza.result(None))
            }
            Err(error) => {
                node.metrics.registration(Registration::Refused);
                stanza.error(invited::stanza_error(&error))
            }
        };
    }

    if !query.is("query", ns::REGISTER) {
        return stanza.error(StanzaCondition::NotAuthorized);
    }
    if preauth.is_none() && !node.config().settings_of(domain.as_str()).registration {
        node.metrics.registration(Registration::Refused);
        let text = "an account on this server needs an invitation";
        return stanza.error(StanzaError::new(StanzaCondition::NotAllowed, text));
    }
    if is_get {
        return Some(stanza.result(Some(form())));
    }

    let (answer, counted) = match register(node, query, &domain, peer, preauth.as_deref().copied()).await {
        Ok(()) => (Some(stanza.result(None)), Registration::Created),
        Err((error, counted)) => {
            node.metrics.stanza_error(error.condition);
            (stanza.error(error), counted)
        }
    };
    if !preauth.as_ref().is_some_and(|preauth| preauth.is_reset) {
        node.metrics.registration(counted);
    }
    answer
}

/// §3.1.1: returns the required fields.
fn form() -> Element {
    Element::builder("query", ns::REGISTER)
        .append(Element::builder("instructions", ns::REGISTER).append("Choose a user name and a password."))
        .append(Element::bare("username", ns::REGISTER))
        .append(Element::bare("password", ns::REGISTER))
        .build()
}

/// Returns the address of a new account with this user name.
///
/// # Errors
/// The reason why no account can have the name.
pub fn new_address(name: &str, domain: &DomainRef) -> Result<BareJid, &'static str> {
    let local = NodePart::new(name).map_err(|_| "that user name is not allowed")?;
    if !escaping::may_be_registered(local.as_str()) {
        return Err("a name cannot begin or end with a space");
    }
    Ok(BareJid::from_parts(Some(&local), domain))
}

async fn register(
    node: &Arc<NodeContext>,
    query: &Element,
    domain: &DomainRef,
    peer: IpAddr,
    preauth: Option<Preauth>,
) -> Result<(), (StanzaError, Registration)> {
    let refused = |condition, text: &str| (StanzaError::new(condition, text), Registration::Refused);
    // §4: a form takes precedence over the plain fields.
    let form = Form::find(query)
        .map_err(|error| refused(StanzaCondition::BadRequest, &error.to_string()))?
        .filter(|form| form.kind == FormKind::Submit);
    let field = |name| {
        let text = match &form {
            Some(form) => form.value(name).map(str::to_owned),
            None => query.get_child(name, ns::REGISTER).map(Element::text),
        };
        text.filter(|text| !text.is_empty())
    };

    if query.has_child("remove", ns::REGISTER) {
        // §3.2: only the owner can remove an account, after login.
        return Err(refused(StanzaCondition::UnexpectedRequest, "log in first"));
    }
    let (Some(username), Some(password)) = (field("username"), field("password")) else {
        return Err(refused(StanzaCondition::NotAcceptable, "username and password are required"));
    };
    let user = new_address(&username, domain).map_err(|text| refused(StanzaCondition::JidMalformed, text))?;

    if let Some(preauth) = preauth {
        // The rate limit does not apply: a family that is invited has one network address.
        let registered = invited::register(node, preauth, &user, Secret::new(password), None, peer).await;
        return match registered {
            Ok(Decision::Allow | Decision::AllowDisabled) => Ok(()),
            Ok(Decision::Refuse(error)) => Err((error, Registration::Refused)),
            Err(error) => Err((invited::stanza_error(&error), invited::counted_as(&error))),
        };
    }

    if !node.state::<Limiters>().admit(node, peer) {
        let text = "too many registrations from this address: try again later";
        let error = StanzaError::new(StanzaCondition::ResourceConstraint, text);
        return Err((error, Registration::RateLimited));
    }
    if is_reserved_address(node, &user) || !allows(node, &user, Ability::CreateByName) {
        // This check comes after the rate limit, and the error is the same as for any existing account. So nobody can find out the
        // names of administrators by trying.
        return Err((StanzaCondition::Conflict.into(), Registration::Conflict));
    }

    let created = match is_taken(node, &user).await {
        Ok(false) => {
            let action = Action::Register { user: user.clone(), address: peer, is_invited: false };
            let is_disabled = match Box::pin(decide(node, action)).await {
                Decision::Allow => false,
                Decision::AllowDisabled => true,
                Decision::Refuse(error) => return Err((error, Registration::Refused)),
            };
            match Box::pin(permit_account(node, &user)).await {
                Ok(_permit) if is_disabled => create_disabled(node, &user, Secret::new(password)).await,
                Ok(_permit) => create_account(node, &user, Secret::new(password)).await,
                Err(AccountLimitError::Reached(_)) => return Err((domain_is_full(), Registration::Refused)),
                Err(AccountLimitError::Storage(error)) => Err(error.into()),
            }
        }
        Ok(true) => Err(CreateError::Exists),
        Err(error) => Err(error),
    };

    match created {
        Ok(()) => {
            tracing::info!(jid = %user, %peer, "account registered in band");
            Ok(())
        }
        Err(CreateError::Exists) => Err((StanzaCondition::Conflict.into(), Registration::Conflict)),
        Err(error @ CreateError::HasSource) => Err(refused(StanzaCondition::NotAllowed, &error.to_string())),
        Err(error @ CreateError::Password(_)) => {
            Err(refused(StanzaCondition::NotAcceptable, &error.to_string()))
        }
        Err(error @ (CreateError::Storage(_) | CreateError::Unavailable)) => {
            tracing::warn!(%error, "in-band registration failed: cannot create the account");
            Err(refused(StanzaCondition::InternalServerError, "try again later"))
        }
    }
}

/// Plug-ins are not asked about a name that is taken, so it gets the same answer as a reserved one.
async fn is_taken(node: &NodeContext, user: &BareJid) -> Result<bool, CreateError> {
    Ok(invitations::is_reserved(node, user).await?
        || node.storage.ask(GetAccount { user: user.clone() }).await?.is_some()
        || deleted_names::is_retired(node, user, Applicant::Anyone).await?)
}

/// Creates an account that cannot log in until somebody enables it.
async fn create_disabled(
    node: &Arc<NodeContext>,
    user: &BareJid,
    password: Secret,
) -> Result<(), CreateError> {
    let account = Account { credentials: derive(node, password).await?, created: node.now() };
    let change = CreateDisabledAccount(CreateAccount { user: user.clone(), account });
    if node.storage.run(change).await? { Ok(()) } else { Err(CreateError::Exists) }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    async fn asked(node: &Arc<NodeContext>, username: &str) -> Option<StanzaCondition> {
        let xml = format!(
            "<iq xmlns='jabber:client' type='set' id='r'><query xmlns='jabber:iq:register'>\
             <username>{username}</username><password>secret</password></query></iq>"
        );
        let domain = DomainPart::new("localhost").unwrap().into_owned();
        let peer = Ipv4Addr::LOCALHOST.into();
        let answer = before_login(node, xml.parse().unwrap(), Some(domain), peer, &mut None).await;
        Stanza::parse(answer).unwrap().error_condition()
    }

    /// This also holds if the account of the administrator does not exist. Its name gives control over all other accounts.
    #[tokio::test]
    async fn nobody_registers_as_an_administrator() {
        let node = crate::testing::context();
        node.configure(|config| {
            config.registration.enabled = true;
            config.registration.unlimited_on_loopback = true;
            config.auth.scram_iterations = 4096;
            config.xmpp.admins = vec!["root@localhost".to_owned()];
        });
        let node = Arc::new(node);
        for name in ["root", "Root", "ROOT"] {
            assert_eq!(asked(&node, name).await, Some(StanzaCondition::Conflict), "{name}");
        }
        let root = BareJid::new("root@localhost").unwrap();
        assert_eq!(node.storage.ask(GetAccount { user: root.clone() }).await.unwrap(), None);
        assert_eq!(asked(&node, "rooty").await, None);
    }
}
