//! The domains of the server, their isolation and their settings.

use althing_admin::operations::domains::{
    Domain, DomainAction, DomainSetting, DomainState, GetDomainSettings, ListDomains, PutDomain,
    PutDomainSettings,
};
use althing_base::config::OwnSettings;

use super::parts::{hint, listing, more, post_form, unknown_action, word};
use crate::prelude::*;

const PATH: &str = "/console/domains";
const SETTINGS_PATH: &str = "/console/domains/settings";

pub(super) const SECTION: Section = Section {
    title: "Domains",
    path: PATH,
    needs: READ_SERVER,
    routes: &[
        get!("/console/domains", show),
        post!("/console/domains", act),
        get!("/console/domains/settings", show_settings),
        post!("/console/domains/settings", change_setting),
    ],
};

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let domains = visit.read(ListDomains { after: visit.optional("after"), limit: Limit(50) }).await?;
    let rows = domains.items.iter().map(|domain| {
        html! {
            td {
                @if matches!(domain.state, DomainState::Configured | DomainState::Added) {
                    a href=(url(SETTINGS_PATH, &[("domain", domain.domain.as_str())])) { (domain.domain) }
                } @else { (domain.domain) }
            }
            td { (word(&domain.state)) @if let Some(problem) = &domain.problem { ": " (problem) } }
            td { @if domain.isolated { "yes" } @else { "no" } }
            td { (domain.admins.join(", ")) }
            td { @if domain.state == DomainState::Added { (isolation_form(domain).dialog(visit)) } }
        }
    });

    let add = post_form(PATH, "add", "Add domain")
        .fields(html! {
            (ui::required("Domain", "domain", "text")) (hint("It needs DNS records and a certificate."))
            (ui::select("Isolation", "isolated", &[("", "Off"), ("--isolated", "Isolated from all other domains")], ""))
        })
        .command("althing domain add {domain}")
        .options(&["{isolated}"]);

    let body = html! {
        (ui::card("All domains", html! {
            (listing(&["Domain", "State", "Isolated", "Administrators", ""], rows, "There are no more domains."))
            (more(visit, PATH, &[], "after", domains.next.as_deref()))
            p.muted { (ui::prose("Select a domain to see its settings. To change the isolation or the administrators of a configured domain, edit `xmpp.hosts` in the configuration file.")) }
        }))
        (add.card(visit, "New domain"))
    };
    Ok(Reply::page(SECTION.title, body))
}

fn isolation_form(Domain { domain, isolated, .. }: &Domain) -> Form {
    let form = if *isolated {
        post_form(PATH, "open", "End isolation")
            .confirm(format!(
                "End the isolation of {domain}? Other domains will reach its users and open rooms."
            ))
            .command("althing domain change --no-isolated {domain}")
    } else {
        post_form(PATH, "isolate", "Isolate")
            .confirm(format!(
                "Isolate {domain}? Its subscriptions with all other domains will end permanently, and its users \
                 will be removed from other domains' rooms and from groups that span domains."
            ))
            .command("althing domain change --isolated {domain}")
    };
    form.hidden("domain", domain)
}

async fn act(visit: Visit) -> Answer {
    let (only, isolated, notice) = match visit.field("task").as_str() {
        // A removed domain that was isolated returns isolated, as with the command.
        "add" => (DomainAction::Create, visit.flag("isolated").then_some(true), "Domain added."),
        "isolate" => (DomainAction::Change, Some(true), "Domain isolated."),
        "open" => (DomainAction::Change, Some(false), "Isolation ended."),
        _ => return Err(unknown_action()),
    };
    let put = PutDomain { domain: visit.field("domain"), isolated, only: Some(only), ..PutDomain::default() };
    let change = visit.run(put).await?;
    if only == DomainAction::Create && !change.created {
        return Err(Error::conflict(format!("{} is already a domain of this server", change.domain.domain)));
    }
    let is_changed = change.created || change.changed;
    Ok(Reply::done_if(is_changed, url(PATH, &[]), notice, "The domain already had this setting."))
}

async fn show_settings(visit: Visit) -> Answer {
    let visit = &visit;
    let found = visit.read(GetDomainSettings { domain: visit.field("domain") }).await?;
    let rows = found.settings.iter().map(|setting| {
        html! {
            td { code { (setting.name) } }
            td { (setting.value) }
            td { (setting.own_value.as_deref().unwrap_or("-")) }
            td { (setting.server_value) }
            td {
                (change_form(&found.domain, setting).dialog(visit))
                @if setting.own_value.is_some() { (reset_form(&found.domain, setting).button(visit)) }
            }
        }
    });
    let list = listing(&["Setting", "In effect", "Domain", "Server", ""], rows, "There are no settings.");
    Ok(Reply::page(&found.domain, ui::card("Settings", list)))
}

fn change_form(domain: &str, setting: &DomainSetting) -> Form {
    let name = setting.name.as_str();
    let value = setting.own_value.as_ref().unwrap_or(&setting.value).as_str();
    let field = match value {
        "true" | "false" => ui::select(name, "value", &[("true", "true"), ("false", "false")], value),
        "users" | "admins" => ui::select(name, "value", &[("users", "users"), ("admins", "admins")], value),
        _ => ui::input(name, "value", "number", value),
    };
    post_form(SETTINGS_PATH, "set", "Change")
        .hidden("domain", domain)
        .hidden("setting", name)
        .fields(field)
        .command("althing domain settings {domain} {setting}={value}")
}

fn reset_form(domain: &str, setting: &DomainSetting) -> Form {
    post_form(SETTINGS_PATH, "reset", "Reset")
        .hidden("domain", domain)
        .hidden("setting", &setting.name)
        .command("althing domain settings {domain} --reset {setting}")
}

async fn change_setting(visit: Visit) -> Answer {
    let domain = visit.field("domain");
    let name = visit.field("setting");
    let (values, reset) = match visit.field("task").as_str() {
        "set" => (OwnSettings::from([(name, visit.field("value"))]), Vec::new()),
        "reset" => (OwnSettings::new(), vec![name]),
        _ => return Err(unknown_action()),
    };
    let is_changed = visit.run(PutDomainSettings::from_text(&domain, &values, reset)?).await?.changed;
    let here = url(SETTINGS_PATH, &[("domain", domain.as_str())]);
    Ok(Reply::done_if(is_changed, here, "Setting changed.", "The domain already had this setting."))
}
