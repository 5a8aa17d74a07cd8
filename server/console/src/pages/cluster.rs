//! The nodes of the cluster: drain or remove one, and set the number of replicas.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use althing_admin::control::copies::StoreCopy;
use althing_admin::control::status::{ClusterStatus, MemberState, MemberStatus, Role};
use althing_admin::operations::server::list_shares::ListShares;
use althing_admin::operations::server::{
    GetCluster, GetHealth, ListCopies, RemoveNode, SetReplicas, drain_member,
};
use althing_admin::operations::values::Progress;

use crate::confirmation::{self, Consequence};
use crate::prelude::*;

pub(super) const SECTION: Section = Section {
    title: "Cluster",
    path: "/console/cluster",
    needs: READ_SERVER,
    routes: &[
        get!("/console/cluster", show),
        post!("/console/cluster/drain", drain),
        post!("/console/cluster/remove", remove),
        post!("/console/cluster/replicas", set_replicas),
    ],
};

/// How long a form repeats a change that is not done, and the pause between two calls.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(10);
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

async fn show(visit: Visit) -> Answer {
    let status = visit.read(GetCluster {}).await?;
    let report = visit.read(GetHealth {}).await?;
    let copies = visit.read(ListCopies {}).await?.items;
    let shares = visit.read(ListShares {}).await?;

    let groups = status.groups.iter().map(|group| {
        html! { td { (group.name) } td { (group.leader.as_deref().unwrap_or("none")) } td { (group.voters.join(", ")) } td { (group.term) } }
    });
    let single =
        ui::empty("This is a single server", "To add nodes, see docs/operators/cluster.md in the manual.");
    let body = html! {
        div id="cluster" data-live {
            div.tiles { (super::overview::redundancy(&status, &copies, &report)) (super::shares::tile(&shares)) }
            @for copy in copies.iter().filter(|copy| copy.is_incomplete()) { (incomplete_copy(copy)) }
            (super::shares::card(&shares))
            div.nodes { @for member in &status.members { (node(&visit, &status, &copies, member)) } }
            (ui::card("Raft groups", ui::table(&["Group", "Leader", "Voters", "Term"], groups, single)))
            @if let Some(database) = &status.database {
                (ui::card("PostgreSQL", html! {
                    (ui::facts(vec![("Database", html! { (database.name) }), ("Host", html! { (database.host) })]))
                    @if let Some(problem) = &database.problem { (ui::notice(Tone::Bad, problem)) }
                }))
            }
        }
    };
    let replicas = status.replicas.map(|replicas| {
        Form::new("/console/cluster/replicas", "Set replicas")
            .fields(ui::select(
                "Number of store replicas",
                "replicas",
                &[("3", "3: tolerates one failure"), ("5", "5: tolerates two failures")],
                &replicas.to_string(),
            ))
            .command("althing cluster replicas {replicas}")
            .dialog(&visit)
    });
    Ok(Reply::page("Cluster", body).actions(replicas.unwrap_or_default()))
}

fn incomplete_copy(copy: &StoreCopy) -> Html {
    let summary = format!("The node is {}.", copy.summary);
    let content = html! {
        @if let Some(fix) = &copy.fix {
            (ui::notice(Tone::Bad, summary))
            p { (fix) }
        } @else {
            p { (summary) }
            progress value=[copy.done_bytes] max=[copy.total_bytes] aria-label={ "Progress of " (copy.name) } {}
        }
    };
    ui::card(format!("{} has no current copy of the store", copy.name), content)
}

fn node(visit: &Visit, status: &ClusterStatus, copies: &[StoreCopy], member: &MemberStatus) -> Html {
    let lacks_copy = copies.iter().any(|copy| copy.id == member.id && copy.is_incomplete());
    let (tone, state) = match member.state {
        MemberState::Down => (Tone::Bad, "down"),
        MemberState::Unknown => (Tone::Warning, "unknown"),
        MemberState::Up if !member.connected => (Tone::Warning, "not connected"),
        MemberState::Up if member.stopping => (Tone::Warning, "draining"),
        MemberState::Up if lacks_copy => (Tone::Warning, "no current copy"),
        MemberState::Up => (Tone::Good, "up"),
    };
    let role = match member.role {
        None => "single server",
        Some(Role::Replica) => "replica",
        Some(Role::Copying) => "copying the store",
        Some(Role::Spare) => "spare",
        Some(Role::BeingRemoved) => "being removed",
    };

    let name = &member.name;
    let form = |action, label: &str| Form::new(action, label).hidden("id", &member.id).hidden("name", name);
    let drain = form("/console/cluster/drain", "Drain").command("althing drain  # on {name}").confirm(format!(
        "Move the sessions and rooms of {name} to the other nodes? It will not serve clients or this console until \
         you restart it."
    ));
    let remove = form("/console/cluster/remove", "Remove")
        .command("althing cluster remove {name}")
        .confirm(format!("Remove {name} from the cluster? Its copy of the store can never be used again."));

    html! {
        section class={ "card node " (tone.class()) } {
            h2 { (name) @if member.id == status.node.id { span.muted { " (this node)" } } }
            p.actions {
                (ui::badge(tone, state)) (ui::badge(Tone::Plain, role))
                @for group in &status.groups {
                    @if group.leader.as_ref() == Some(name) { (ui::badge(Tone::Plain, format!("leads {}", group.name))) }
                }
            }
            p { strong.figure { (member.sessions) } @if member.sessions == 1 { " session" } @else { " sessions" } }
            progress value=(member.sessions) max=(status.sessions.max(1)) aria-label="Share of all sessions" {}
            p.muted { (member.address) }
            @if member.role.is_some() {
                div.actions { @if member.state == MemberState::Up { (drain.dialog(visit)) } (remove.dialog(visit)) }
            }
        }
    }
}

/// Repeats a change until it is done, or says what it waits for.
async fn advance<F: Future<Output = Result<Progress, Error>>>(done: &str, step: impl Fn() -> F) -> Answer {
    let deadline = Instant::now() + PROGRESS_TIMEOUT;
    while let Some(what) = step().await?.waiting_for {
        if Instant::now() >= deadline {
            return Err(Error::conflict(format!(
                "still waiting for {what}. Submit the form again to continue"
            )));
        }
        sleep(PROGRESS_INTERVAL).await;
    }
    Ok(Reply::done(SECTION.path, done))
}

async fn drain(visit: Visit) -> Answer {
    // One call only: the node may be this one, which closes its ports when the drain begins.
    let notice = match Box::pin(drain_member(&visit.node, &visit.session.caller(ALL), &visit.field("id")))
        .await?
        .waiting_for
    {
        None => "Node drained.".to_owned(),
        Some(what) => format!(
            "The drain is waiting for {what}. If the node is not shown as draining or down, drain it again."
        ),
    };
    Ok(Reply::done(SECTION.path, notice))
}

async fn remove(visit: Visit) -> Answer {
    advance("Node removed.", || visit.run(RemoveNode { id: visit.field("id") })).await
}

async fn set_replicas(visit: Visit) -> Answer {
    let replicas = visit.number::<u8>("replicas")?.ok_or_else(|| Error::invalid("choose 3 or 5 replicas"))?;
    if replicas == 3 && visit.read(GetCluster {}).await?.replicas == Some(5) {
        let loss = Consequence::new(
            "replicas",
            "With 3 replicas instead of 5, the cluster will tolerate only one failure.",
        );
        if let Some(question) = confirmation::ask(&visit, "Cluster", &[loss], "/console/cluster") {
            return Ok(question);
        }
    }
    advance("The number of replicas is set.", || visit.run(SetReplicas { replicas })).await
}
