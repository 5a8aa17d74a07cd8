//! The keys of the HTTP API.

use std::time::Duration;

use althing_admin::operations::Scope;
use althing_admin::operations::keys::{CreateKey, ListKeys, RevokeKey};
use althing_admin::operations::values::Time;

use super::parts::{hint, listing, more, post_form, secret, shown_once, time, unknown_action, words};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "API keys",
    path: "/console/keys",
    needs: ALL,
    routes: &[get!("/console/keys", show), post!("/console/keys", act)],
};

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let keys = visit.read(ListKeys { after: visit.optional("after"), limit: Limit(50) }).await?;
    let rows = keys.items.iter().map(|key| {
        let revoke = post_form("/console/keys", "revoke", "Revoke")
            .hidden("name", &key.name)
            .confirm(format!("Revoke {}? Applications using this key will stop working, and their users will be logged out.", key.name))
            .command("althing api-key revoke {name}");
        html! {
            td { (key.name) }
            td { @for scope in key.scope_labels() { code { (scope) } " " } }
            td { @if key.domains.is_empty() { "all" } @else { (key.domains.join(", ")) } }
            td { (time(key.last_used)) }
            td { (time(key.expires)) }
            td { (revoke.dialog(visit)) }
        }
    });

    let durations =
        [("", "Until revoked"), ("86400", "1 day"), ("2592000", "30 days"), ("31536000", "365 days")];
    let create = post_form("/console/keys", "create", "Create key")
        .fields(html! {
            (ui::required("Name", "name", "text")) (hint("Shown in the audit log."))
            (ui::input("Domains (optional)", "domains", "text", "")) (hint("Comma-separated. Leave empty for all domains."))
            (ui::select("Valid for", "valid_s", &durations, ""))
            fieldset {
                legend { "Scopes" }
                @for scope in Scope::ALL { (ui::checkbox(&format!("`{}` {}", scope.name(), scope.about()), "scope", scope.name(), false)) }
            }
        })
        .command("althing api-key create {name} --scope {scope}")
        .options(&["--domain {domains}", "--for {valid_s}s"]);

    Ok(Reply::page(
        SECTION.title,
        html! {
            (ui::card("Keys", html! {
                (listing(&["Name", "Scopes", "Domains", "Last used", "Expires", ""], rows, "There are no keys. An application needs one to call the API."))
                (more(visit, "/console/keys", &[], "after", keys.next.as_deref()))
            }))
            (create.card(visit, "New key"))
        },
    ))
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let name = visit.field("name");
    let here = url("/console/keys", &[]);

    match visit.field("task").as_str() {
        "create" => {
            let valid_s: Option<u32> = visit.number("valid_s")?;
            let create = CreateKey {
                name,
                scopes: Scope::ALL
                    .iter()
                    .copied()
                    .filter(|scope| visit.all("scope").contains(&scope.name()))
                    .collect(),
                domains: words(visit, "domains"),
                expires: valid_s
                    .map(|valid_s| Time(visit.node.now().after(Duration::from_secs(valid_s.into())))),
            };
            let about = html! { "Applications send this key after " code { "Authorization: Bearer" } "." };
            Ok(shown_once("New key", &secret(&about, &visit.run(create).await?.key), &here))
        }
        "revoke" => {
            visit.run(RevokeKey { name, keep_sessions: false }).await?;
            Ok(Reply::done(here, "Key revoked."))
        }
        _ => Err(unknown_action()),
    }
}
