//! The ad-hoc commands that list and revoke devices: the user's own, or for administrators those of any account.

use althing_engine::auth::devices;
use althing_engine::auth::devices::{DeviceList, ListedDevice};
use althing_engine::auth::policy::{Ability, allows};
use althing_engine::auth::tokens::is_offered;
use althing_engine::core::command::{Call, Command, NextStep, NoteKind, Step};
use althing_engine::core::context::NodeContext;
use althing_modules::commands::{failed, is_account, not_acceptable};
use althing_proto::form::{Field, FieldKind, Form};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::sasl::DeviceId;
use althing_proto::stanza::{StanzaCondition, StanzaError};

use crate::operations::Operation;
use crate::operations::users::RevokeDevices;

pub(super) const COMMANDS: &[&dyn Command] = &[
    &DeviceCommand {
        node: "urn:althing:commands:devices",
        name: "List My Devices",
        action: Action::List,
        is_for_admins: false,
    },
    &DeviceCommand {
        node: "urn:althing:commands:devices-revoke",
        name: "Revoke My Devices",
        action: Action::Revoke,
        is_for_admins: false,
    },
    &DeviceCommand {
        node: "urn:althing:commands:user-devices",
        name: "List User Devices",
        action: Action::List,
        is_for_admins: true,
    },
    &DeviceCommand {
        node: "urn:althing:commands:user-devices-revoke",
        name: "Revoke User Devices",
        action: Action::Revoke,
        is_for_admins: true,
    },
];

#[derive(Clone, Copy)]
enum Action {
    List,
    Revoke,
}

#[derive(Clone, Copy)]
struct DeviceCommand {
    node: &'static str,
    name: &'static str,
    action: Action,
    /// Whether the command first asks for an account, as those of XEP-0133 do.
    is_for_admins: bool,
}

impl Command for DeviceCommand {
    fn node(&self) -> &'static str {
        self.node
    }

    fn name(&self) -> &'static str {
        self.name
    }

    fn may(&self, node: &NodeContext, asker: &Jid) -> bool {
        if self.is_for_admins {
            return node.is_admin(asker);
        }
        asker.node().is_some()
            && is_offered(&node.config(), asker.domain().as_str())
            && allows(node, asker, Ability::ManageAccount)
            && (matches!(self.action, Action::List) || !node.may_use_device_password(asker))
    }

    fn next(&self, call: Call) -> NextStep {
        Box::pin(self.run(call))
    }
}

impl DeviceCommand {
    async fn run(self, call: Call) -> Result<Step, StanzaError> {
        let mut answers = call.answers.iter();
        let user = if self.is_for_admins {
            let Some(first) = answers.next() else {
                let field = Field::jid("accountjid").labelled("The Jabber ID of the account").required();
                let last = matches!(self.action, Action::List);
                return Ok(Step::Ask { form: Form::ask(self.name).with(field), last });
            };
            let jid = first.jids("accountjid").pop().filter(|jid| is_account(&call.node, jid));
            jid.ok_or_else(|| not_acceptable("an account on this server is required"))?.into_bare()
        } else {
            call.asker.to_bare()
        };

        if let Some(chosen) = answers.next() {
            let revoking = self.revoke(&call, &user, chosen.all("devices"));
            return super::audited(
                &call,
                self.is_for_admins,
                RevokeDevices::SPEC.name,
                user.as_str(),
                revoking,
            )
            .await;
        }

        let list = devices::list(&call.node, &user).await.map_err(|error| failed(&error))?;
        let list = list.ok_or_else(|| {
            StanzaError::new(StanzaCondition::ItemNotFound, format!("{user} has no account"))
        })?;
        Ok(match self.action {
            _ if list.devices.is_empty() => Step::done().note(NoteKind::Info, "No device has a login token."),
            Action::List => warn_of(list.unanswered, Step::done_with(table(&list))),
            Action::Revoke => Step::ask(choice(&list)),
        })
    }

    async fn revoke(self, call: &Call, user: &BareJid, ids: &[String]) -> Result<Step, StanzaError> {
        // All begin at once: the session that asks may end with one of them.
        let chosen = ids.iter().filter_map(|id| DeviceId::parse(id));
        let all = chosen.map(|device| althing_modules::devices::revoke(&call.node, user, Some(device)));
        let mut devices = 0;
        let mut sessions = 0;
        let mut unanswered = 0;
        for revoked in futures_util::future::join_all(all).await {
            let revoked = revoked.map_err(|error| failed(&error))?;
            devices += revoked.devices;
            sessions += revoked.sessions;
            unanswered = revoked.unanswered.max(unanswered);
        }
        if self.is_for_admins {
            tracing::info!(jid = %user, sessions, "devices revoked by an administrator");
        } else {
            tracing::info!(jid = %user, sessions, "devices revoked by their user");
        }
        let text = format!(
            "Devices revoked: {devices}. Sessions ended: {sessions}. A device that has stored the password can log in \
             again until the password is changed."
        );
        Ok(warn_of(unanswered, Step::done().note(NoteKind::Info, text)))
    }
}

fn warn_of(unanswered: usize, step: Step) -> Step {
    match unanswered {
        0 => step,
        _ => step.note(NoteKind::Warn, format!("The nodes of {unanswered} sessions did not respond.")),
    }
}

fn table(list: &DeviceList) -> Form {
    let columns = [
        ("software", "Software"),
        ("device", "Device"),
        ("state", "State"),
        ("last-login", "Last login"),
        ("id", "Id"),
    ];
    let mut form = Form::result().titled("Devices");
    for (var, label) in columns {
        form = form.column(Field::text(var).labelled(label));
    }
    for device in &list.devices {
        let software = or_dash(&device.software);
        let name = or_dash(&device.device);
        let last_login = or_dash(&device.last_login);
        let name = format!("{name}{}", password_mark(device));
        form = form.row([software, name.as_str(), device.state.name(), last_login, device.id.as_str()]);
    }
    form
}

fn choice(list: &DeviceList) -> Form {
    let mut field = Field::new(FieldKind::ListMulti, "devices").labelled("Devices").required();
    for device in &list.devices {
        field = field.option(Some(&label(device)), device.id.as_str());
    }
    Form::ask("Revoking Devices")
        .instruct("The sessions of the chosen devices end, and their tokens become invalid.")
        .with(field)
}

fn label(device: &ListedDevice) -> String {
    let names: Vec<&str> =
        [&device.software, &device.device].into_iter().flatten().map(String::as_str).collect();
    let name = if names.is_empty() { device.id.clone() } else { names.join(", ") };
    format!(
        "{name}{} ({}, last login {})",
        password_mark(device),
        device.state.name(),
        or_dash(&device.last_login)
    )
}

fn password_mark(device: &ListedDevice) -> &'static str {
    if DeviceId::parse(&device.id).is_some_and(DeviceId::is_password) { ", device password" } else { "" }
}

fn or_dash(text: &Option<String>) -> &str {
    text.as_deref().unwrap_or("-")
}
