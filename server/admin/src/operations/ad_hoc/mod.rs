//! XEP-0133: Service Administration. Ad-hoc commands for administrators, to manage accounts and sessions and to send
//! announcements. All of them act on the whole cluster, and for the administrator of a domain on that domain only.
//! The commands for reports, invitations, rooms and devices are here too, because their changes are audited.
//!
//! Some commands of XEP-0133 are missing:
//!
//! * the lists of blocked and allowed servers, which are in the configuration
//! * messages of the day and welcome messages
//! * the list of administrators, which is in the configuration
//! * restart and shutdown, which are tasks of the operator

mod accept_invitation;
mod accounts_num;
mod active_users;
mod add_user;
mod announce;
mod change_user_password;
mod delete_user;
mod devices;
mod disable_user;
mod disabled_users_list;
mod end_user_session;
mod invitations;
mod invite_team;
mod online_users_list;
mod online_users_num;
mod reenable_user;
mod registered_users_list;
mod reports;
mod reset_link;
mod rooms;
mod user_lastlogin;
mod user_roster;
mod user_stats;

use std::collections::BTreeSet;
use std::sync::LazyLock;
use std::time::Duration;

use althing_cluster::task::{DescribeSession, SessionInfo};
use althing_engine::core::command::{Call, Command, ForDomainAdmins, NoteKind, Step};
use althing_engine::core::context::NodeContext;
use althing_engine::core::module::{Module, Spec};
use althing_modules::ADMIN_POSITION;
use althing_modules::commands::{failed, is_account, max_answer_bytes, not_acceptable, size_of};
use althing_proto::form::{Answers, Field, Form};
use althing_proto::jid::{BareJid, FullJid};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_storage::{Account, GetAccount};

use super::audit::{Outcome, Record};
use super::users::ListAddresses;
use super::values::{Limit, Page};
use super::{Caller, Error, ErrorKind, Operation, Operations};
use crate::operations::users::{PutUser, UserAction};

/// All modules of a node, in the order in which each stage of the pipeline calls them: those of the crate of modules, this one,
/// that for privileged components, and last that for plug-ins.
pub const REGISTRY: &[&dyn Module] = &{
    const OTHERS: &[&dyn Module] = althing_modules::REGISTRY;
    let mut all = [&Admin as &dyn Module; OTHERS.len() + 3];
    let mut at = 0;
    all[OTHERS.len() + 1] = &crate::privileges::PrivilegesModule;
    all[OTHERS.len() + 2] = althing_plugins::MODULE;
    while at < OTHERS.len() {
        all[if at < ADMIN_POSITION { at } else { at + 1 }] = OTHERS[at];
        at += 1;
    }
    all
};

/// The `FORM_TYPE` of all forms of these commands.
const FORM_TYPE: &str = "http://jabber.org/protocol/admin";

/// The commands, in the order in which they are listed.
const COMMANDS: &[&dyn Command] = &[
    &ForDomainAdmins(add_user::COMMAND),
    &ForDomainAdmins(delete_user::COMMAND),
    &ForDomainAdmins(disable_user::COMMAND),
    &ForDomainAdmins(reenable_user::COMMAND),
    &ForDomainAdmins(change_user_password::COMMAND),
    &ForDomainAdmins(reset_link::COMMAND),
    &ForDomainAdmins(end_user_session::COMMAND),
    &ForDomainAdmins(user_roster::COMMAND),
    &ForDomainAdmins(user_lastlogin::COMMAND),
    &ForDomainAdmins(user_stats::COMMAND),
    &ForDomainAdmins(accounts_num::REGISTERED),
    &ForDomainAdmins(accounts_num::DISABLED),
    &ForDomainAdmins(registered_users_list::COMMAND),
    &ForDomainAdmins(disabled_users_list::COMMAND),
    &ForDomainAdmins(online_users_num::COMMAND),
    &ForDomainAdmins(online_users_list::COMMAND),
    &ForDomainAdmins(active_users::ACTIVE_NUM),
    &ForDomainAdmins(active_users::IDLE_NUM),
    &ForDomainAdmins(active_users::ACTIVE),
    &ForDomainAdmins(active_users::IDLE),
    &ForDomainAdmins(announce::COMMAND),
];

/// Maximum number of addresses in one form.
const MAX_ADDRESSES: usize = 100;

/// Maximum number of users in one list, even if more are requested.
const MAX_LISTED_RS: usize = 5_000;

/// Size of the tags around a value of a field, in bytes: `<value></value>`.
const VALUE_BYTES: usize = 15;

/// Timeout for the answer of another node.
const NODE_ANSWER_TIMEOUT: Duration = Duration::from_secs(10);

struct Admin;

impl Module for Admin {
    fn spec(&self) -> Spec {
        Spec { name: "admin", document: "XEP-0133", version: "1.3.1", title: "Service Administration" }
    }

    fn commands(&self) -> &'static [&'static dyn Command] {
        const FIRST: &[&dyn Command] = &[
            &reports::ListReports,
            &invitations::Invite,
            &invitations::CreateAccount,
            &invite_team::InviteTeam,
            &accept_invitation::AcceptInvitation,
        ];
        static ALL: LazyLock<Vec<&'static dyn Command>> =
            LazyLock::new(|| [FIRST, rooms::COMMANDS, COMMANDS, devices::COMMANDS].concat());
        &ALL
    }
}

/// Creates an empty form for a command.
fn form(title: &str, instructions: &str) -> Form {
    Form::ask(title).instruct(instructions).typed(FORM_TYPE)
}

/// Creates an empty form for the result of a command.
fn result() -> Form {
    Form::result().typed(FORM_TYPE)
}

fn account_field(label: &str) -> Field {
    Field::jid("accountjid").labelled(label).required()
}

fn accounts_field(label: &str) -> Field {
    Field::jids("accountjids").labelled(label).required()
}

/// Returns the accounts in a field. All must be bare JIDs on domains that the asker administers.
fn accounts(call: &Call, answers: &Answers, var: &str) -> Result<Vec<BareJid>, StanzaError> {
    let jids = answers.jids(var);
    if jids.len() > MAX_ADDRESSES {
        return Err(not_acceptable(format!("at most {MAX_ADDRESSES} addresses at a time")));
    }
    let account = |jid: althing_proto::jid::Jid| match is_account(&call.node, &jid) {
        true => call.need_admin_of(jid.domain().as_str()).map(|()| jid.into_bare()),
        false => Err(not_acceptable(format!("{jid} is not an account on this server"))),
    };
    jids.into_iter().map(account).collect()
}

/// Returns the account in a field for a single account.
fn account(call: &Call, answers: &Answers, var: &str) -> Result<BareJid, StanzaError> {
    accounts(call, answers, var)?.pop().ok_or_else(|| not_acceptable("an account is required"))
}

/// Performs an operation for the administrator.
async fn run<O: Operation>(call: &Call, operation: O) -> Result<O::Output, Error> {
    Operations::of(&call.node)?.run(&caller(call), operation).await
}

/// Runs a command that ordinary users have too, and records it as `operation` if `is_audited`.
async fn audited(
    call: &Call,
    is_audited: bool,
    operation: &str,
    target: &str,
    work: impl Future<Output = Result<Step, StanzaError>>,
) -> Result<Step, StanzaError> {
    let record =
        if is_audited { Record::begin(&call.node, &caller(call), operation) } else { Record::none() };
    record.name_target(&target);
    let result = work.await;
    let outcome = match result.as_ref().map_err(|error| error.condition) {
        Ok(_) => Outcome::Done,
        Err(StanzaCondition::InternalServerError) => Outcome::Failed(ErrorKind::Unknown),
        Err(_) => Outcome::Failed(ErrorKind::Conflict),
    };
    record.finish(outcome).await;
    result
}

fn caller(call: &Call) -> Caller {
    let mut caller = Caller::administrator(call.asker.to_bare().to_string());
    if !call.node.is_admin(&call.asker) {
        caller.domains = vec![call.asker.domain().as_str().to_owned()];
    }
    caller
}

/// Disables or enables the accounts in the field `accountjids`.
async fn set_disabled(call: Call, answers: Answers, is_disabled: bool) -> Result<Step, StanzaError> {
    let mut step = Step::done();
    for user in accounts(&call, &answers, "accountjids")? {
        let disabled = Some(is_disabled);
        let only = Some(UserAction::Change);
        let put = PutUser { user: user.to_string(), disabled, only, ..PutUser::default() };
        match run(&call, put).await {
            Ok(change) => {
                if let Some(summary) = change.holds.summary() {
                    step = step.note(NoteKind::Info, format!("{user}: {summary}"));
                }
                for warning in change.holds.warnings {
                    step = step.note(NoteKind::Warn, format!("{user}: {warning}"));
                }
            }
            Err(Error { kind: ErrorKind::NotFound, detail }) => step = step.note(NoteKind::Warn, detail),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(step)
}

/// Returns a page of the accounts of the command's domain, or of its disabled ones.
async fn users(
    call: &Call,
    is_disabled: bool,
    after: Option<String>,
    most: usize,
) -> Result<Page<String>, Error> {
    let domain = Some(call.domain.as_str().to_owned());
    run(call, ListAddresses { domain, prefix: None, only_disabled: is_disabled, after, limit: Limit(most) })
        .await
}

/// Loads an account. If there is no such account, the error is `item-not-found`.
async fn known(node: &NodeContext, user: &BareJid) -> Result<Account, StanzaError> {
    let account =
        node.storage.ask(GetAccount { user: user.clone() }).await.map_err(|error| failed(&error))?;
    account.ok_or_else(|| StanzaError::new(StanzaCondition::ItemNotFound, format!("{user} has no account")))
}

/// Returns the sessions of an account on all nodes, each with the information from its node, or `None` if the node does
/// not answer.
async fn sessions(node: &NodeContext, user: &BareJid) -> Vec<(FullJid, Option<SessionInfo>)> {
    let mut routes = Vec::new();
    node.routes.visit_account(user, &mut |jid, route| routes.push((jid.clone(), route.node)));
    let asked = routes.into_iter().map(async |(jid, owner)| {
        let task = DescribeSession { jid: jid.clone() };
        match node.links.request(owner, task, NODE_ANSWER_TIMEOUT).await {
            Ok(info) => (jid, info),
            Err(_) => (jid, None),
        }
    });
    futures_util::future::join_all(asked).await
}

/// The field of XEP-0133 for the maximum number of listed items.
fn max_items() -> Field {
    let field = Field::list("max_items").labelled("Maximum number of items to show").value("25");
    let numbers = ["25", "50", "75", "100", "150", "200"];
    let field = numbers.into_iter().fold(field, |field, number| field.option(Some(number), number));
    field.option(Some("None"), "none")
}

/// Creates a result with a list of users. The list is shortened if it is longer than requested, or too large for an answer.
fn listed(node: &NodeContext, answers: &Answers, var: &str, label: &str, users: BTreeSet<String>) -> Step {
    let mut left = max_answer_bytes(node);
    let mut most = 0;
    for user in users.iter().take(requested_list_length(answers)) {
        match left.checked_sub(user.len() + VALUE_BYTES) {
            Some(rest) => (left, most) = (rest, most + 1),
            None => break,
        }
    }
    let cut = users.len() > most;
    let field = Field::jids(var).labelled(label).all(users.into_iter().take(most));
    let step = Step::done_with(result().with(field));
    if cut { step.note(NoteKind::Info, format!("there are more; these are the first {most}")) } else { step }
}

fn requested_list_length(answers: &Answers) -> usize {
    let asked = answers.get("max_items").and_then(|number| number.parse().ok());
    asked.unwrap_or(MAX_LISTED_RS).min(MAX_LISTED_RS)
}

/// Returns the bare JIDs of all users of the domain that have a session on any node. A separate thread searches a copy
/// of the route table, so neither binds nor other sessions wait.
async fn online(call: &Call) -> Result<BTreeSet<String>, StanzaError> {
    let table = call.node.routes.table();
    let domain = call.domain.clone();
    let walk = move || {
        let here = table.routes().filter(|(jid, _)| jid.domain() == &*domain);
        here.map(|(jid, _)| jid.to_bare().to_string()).collect()
    };
    let walked = tokio::task::spawn_blocking(walk).await;
    walked.map_err(|_| StanzaCondition::InternalServerError.into())
}

#[cfg(test)]
mod tests {
    use althing_proto::xml::Element;

    use super::*;

    /// A long list is shortened, because it would otherwise close the stream of the administrator.
    #[tokio::test]
    async fn a_list_is_cut_where_the_asker_could_not_be_sent_it() {
        let node = crate::testing::context();
        let all = || (0..100).map(|number| format!("{number:02}{}@localhost", "x".repeat(989))).collect();
        let answers = Answers::default();
        for (bytes, expected) in [(1 << 20, 100), (65_536, 32)] {
            node.configure(|config| config.limits.outbox_bytes = bytes);
            let Step::Done { payload, notes } = listed(&node, &answers, "users", "All", all()) else {
                panic!("more is asked")
            };
            let shown: usize = payload
                .iter()
                .flat_map(Element::children)
                .map(|field| {
                    field
                        .children()
                        .filter(|value| value.name() == "value" && value.text().len() > 100)
                        .count()
                })
                .sum();
            assert_eq!((shown, notes.is_empty()), (expected, expected == 100));
            assert!(payload.iter().map(size_of).sum::<usize>() < bytes);
        }
    }
}
