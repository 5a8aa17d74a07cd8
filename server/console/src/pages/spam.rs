//! The remote domains that send the most, the blocked servers, and the removal of spam.

use althing_admin::operations::spam::{
    BlockServer, BlockedServer, ListBlockedServers, ListSpamSources, PurgeSpam, SpamPurge, SpamSource,
    UnblockServer,
};

use super::parts::{hint, listing, more, post_form, unknown_action};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Spam",
    path: "/console/spam",
    needs: "list_spam_sources",
    routes: &[get!("/console/spam", show), post!("/console/spam", act)],
};

const PATH: &str = "/console/spam";
const LIMIT: Limit = Limit(50);

async fn show(visit: Visit) -> Answer {
    let visit = &visit;
    let (sources, blocked) = tokio::try_join!(
        visit.read(ListSpamSources { limit: LIMIT }),
        visit.read(ListBlockedServers { after: visit.optional("blocked"), limit: LIMIT }),
    )?;

    let block = block_form("Block a server", "this server").fields(ui::required("Domain", "domain", "text"));
    let purge = post_form(PATH, "purge", "Remove spam")
        .fields(html! {
            (ui::required("Sender", "sender", "text"))
            (hint("An address, or a domain for all its addresses. Block or disable the sender first."))
        })
        .confirm("Remove all pending and archived messages, room messages and subscription requests of this sender? This includes conversations with contacts, and cannot be undone.")
        .command("althing spam purge {sender}");

    let head = ["Domain", "Messages", "Room messages", "Subscription requests", ""];
    let source_rows = sources.domains.iter().map(|source| source_row(visit, source));
    let blocked_rows = blocked.items.iter().map(|server| blocked_row(visit, server));
    let body = html! {
        (ui::card("Received in the last 24 hours", html! {
            @if !sources.silent_nodes.is_empty() {
                (ui::notice(Tone::Warning, format!("No response from {}.", sources.silent_nodes.join(", "))))
            }
            (listing(&head, source_rows, "Nothing has arrived from remote servers. Counters reset when a node restarts."))
            div.actions { (purge.dialog(visit)) }
        }))
        (ui::card("Blocked servers", html! {
            (listing(&["Domain", ""], blocked_rows, "No servers are blocked. A block applies to all nodes immediately."))
            (more(visit, PATH, &[], "blocked", blocked.next.as_deref()))
            div.actions { (block.dialog(visit)) }
        }))
    };
    Ok(Reply::page(SECTION.title, body))
}

fn block_form(label: &str, server: &str) -> Form {
    post_form(PATH, "block", label)
        .confirm(format!(
            "Block {server} and its subdomains? Your users will not reach their contacts there."
        ))
        .command("althing spam block {domain}")
}

fn source_row(visit: &Visit, source: &SpamSource) -> Html {
    let block = block_form("Block", &source.domain).hidden("domain", &source.domain);
    html! {
        td { (source.domain) } td { (source.messages) } td { (source.room_messages) } td { (source.requests) }
        td { @if source.blocked { (ui::badge(Tone::Bad, "blocked")) } @else { (block.dialog(visit)) } }
    }
}

fn blocked_row(visit: &Visit, server: &BlockedServer) -> Html {
    let unblock = post_form(PATH, "unblock", "Unblock")
        .hidden("domain", &server.domain)
        .command("althing spam unblock {domain}");
    html! {
        td { (server.domain) }
        td { @if server.configured { (ui::prose("Set in `federation.block`")) } @else { (unblock.dialog(visit)) } }
    }
}

async fn act(visit: Visit) -> Answer {
    let visit = &visit;
    let domain = visit.field("domain");
    let notice = match visit.field("task").as_str() {
        "block" => {
            let earlier = visit.node.config().federation.block.clone();
            if earlier.contains(&visit.run(BlockServer { domain }).await?.domain) {
                return Ok(Reply::unchanged(url(PATH, &[]), "The server was already blocked."));
            }
            "Server blocked."
        }
        "unblock" => {
            visit.run(UnblockServer { domain }).await?;
            "Block removed."
        }
        "purge" => return purge(visit).await,
        _ => return Err(unknown_action()),
    };
    Ok(Reply::done(url(PATH, &[]), notice))
}

/// Works for a few seconds. If that is not enough, it shows the progress and a button that continues.
async fn purge(visit: &Visit) -> Answer {
    let sender = visit.field("sender");
    let step = PurgeSpam { sender: sender.clone(), after: visit.optional("after") };
    let SpamPurge { messages, room_messages, requests, stage, next } = visit.run(step).await?;
    let removed =
        format!("{messages} messages, {room_messages} room messages and {requests} subscription requests");
    let (Some(stage), Some(next)) = (stage, next) else {
        if visit.optional("after").is_none() && messages + room_messages + requests == 0 {
            return Ok(Reply::unchanged(url(PATH, &[]), "The server has nothing from this sender."));
        }
        return Ok(Reply::done(
            url(PATH, &[]),
            format!("The purge is complete. Its last step removed {removed}."),
        ));
    };
    let form = post_form(PATH, "purge", "Continue")
        .hidden("sender", &sender)
        .hidden("after", next)
        .fields(
            html! { p { "This step removed " (removed) ". Next: " (stage) ". The command runs all steps." } },
        )
        .command("althing spam purge {sender}");
    Ok(Reply::page("The purge is not complete", ui::card(&sender, form.inline(visit))))
}
