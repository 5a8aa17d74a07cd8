//! The domains of the server, and their isolation.

use althing_admin::operations::domains::{Domain, DomainAction, DomainState, ListDomains, PutDomain};

use super::parts::{hint, listing, more, post_form, unknown_action, word};
use crate::prelude::*;

const PATH: &str = "/console/domains";

pub(super) const SECTION: Section = Section {
    title: "Domains",
    path: PATH,
    needs_all: false,
    routes: &[get!("/console/domains", show), post!("/console/domains", act)],
};

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let domains = visit.read(ListDomains { after: visit.optional("after"), limit: Limit(50) }).await?;
    let rows = domains.items.iter().map(|domain| {
        html! {
            td { (domain.domain) }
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
            p.muted { (ui::prose("To change a configured domain, edit `xmpp.hosts` in the configuration file.")) }
        }))
        @if visit.may_change() { (ui::card("New domain", add.inline(visit))) }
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
    Ok(Reply::done(url(PATH, &[]), notice))
}
