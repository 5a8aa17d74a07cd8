//! XEP-0377: Blocking Command Reports. A user who blocks somebody can report the reason. The `blocking` module passes
//! these reports to this module.
//!
//! Reports wait in a stored queue until they are closed, together with those of filter rules. The *readers* are the accounts of
//! this server in `contact.abuse`, or the administrators if there are none. Each reader gets a message for the report of a
//! user, and a command shows the queue. Neither the server of the reported user nor third parties get reports, so the options of
//! §5 have no effect.

pub mod evidence;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use minidom::Element;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use althing_base::config::Config;
use althing_base::metrics;
use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_cluster::wire;
use althing_engine::auth::policy::report_readers;
use althing_engine::core::command::{Call, NoteKind, Step};
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::module::RuleReport;
use althing_engine::core::pipeline::{At, Effects, View};
use althing_proto::form::{Field, Form};
use althing_proto::jid::{BareJid, Jid};
use althing_proto::stanza::{Kind, MessageType, Stanza};
use althing_proto::time::Timestamp;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::name;
use althing_proto::{jid, ns};
use althing_storage::{
    AbuseReport, DeletePrivate, Evidence, FileReport, FileReportWithEvidence, ListPrivate, ReadReports,
    RemoveReport, Reporter, StorageError,
};

use super::{Feature, Module, Spec, truncate_to_bytes};

/// The module.
pub(super) const MODULE: Reporting = Reporting;

const SPAM: &str = "urn:xmpp:reporting:spam";
const ABUSE: &str = "urn:xmpp:reporting:abuse";

/// Rate limit for the reports of one account. Further reports are counted in the metrics, but
/// not delivered.
const REPORT_RATE: Rate = Rate::per_hour(60, 20);

/// The same for the reports of filter rules about one sender, and for all of them on a node.
const RULE_RATE: Rate = Rate::per_hour(10, 5);
const NODE_RULE_RATE: Rate = Rate::per_hour(600, 100);

/// Maximum length of the text and of the reason, in bytes. The rest is cut off.
const MAX_TEXT: usize = 2_000;

/// Maximum number of stanzas in a report. Further ones are ignored.
const MAX_STANZAS: usize = 20;

/// Maximum length of `by` and of `id` of a reported stanza, in bytes.
const MAX_ID_BYTES: usize = 256;

/// The time for which one request searches for its reported messages. The reporter's later stanzas wait meanwhile.
const SEARCH_TIME: Duration = Duration::from_secs(5);

/// Maximum number of open reports. Rules can fill only half of the queue, so that the reports of users still fit.
const MAX_OPEN_REPORTS: u32 = 10_000;

/// Maximum number of reports that the command shows at once.
const SHOWN: usize = 50;

pub(super) struct Reporting;

impl Module for Reporting {
    fn spec(&self) -> Spec {
        Spec { name: "reporting", document: "XEP-0377", version: "0.4.1", title: "Blocking Command Reports" }
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(Reports::default());
        Ok(())
    }

    fn features(&self, _: &View<'_>) -> Vec<Feature> {
        vec![Feature { var: ns::REPORTING, at: At::SERVER }]
    }

    fn on_rule_report(&self, node: &Arc<NodeContext>, RuleReport { rule, from, to, text }: &RuleReport) {
        let at = node.now();
        let rates = node.state::<Reports>();
        if !rates.reported_senders.admit(from.to_bare(), RULE_RATE) || !rates.rules.admit((), NODE_RULE_RATE)
        {
            return node.metrics.report(metrics::Report::RateLimited);
        }
        node.metrics.report(metrics::Report::Rule);
        let report = AbuseReport {
            at,
            domain: host_of(node, to)
                .or_else(|| host_of(node, from))
                .unwrap_or_else(|| to.domain().to_string()),
            reporter: Reporter::Rule { name: rule.clone(), to: to.clone() },
            about: from.clone(),
            reason: "rule".to_owned(),
            text: truncate_to_bytes(text, MAX_TEXT).to_owned(),
            stanzas: Vec::new(),
        };
        let context = Arc::clone(node);
        node.runtime.spawn(
            node.begin_write()
                .during(async move { file(&context, report, Vec::new(), MAX_OPEN_REPORTS / 2).await }),
        );
    }
}

/// The rate limits for reports.
#[derive(Default)]
struct Reports {
    reporters: Limiter,
    reported_senders: Limiter,
    rules: Limiter,
}

/// The one of `xmpp.domains` to which a user or a room belongs.
fn host_of(node: &NodeContext, jid: &Jid) -> Option<String> {
    let domain = jid.domain().as_str();
    node.config().rooms_host(domain).or(node.serves(domain).then_some(domain)).map(str::to_owned)
}

/// The report of a user. The fields must not change, because they are part of an [`EarlierReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// The reported address.
    about: String,
    /// The URN of the reason (§4).
    reason: String,
    /// The text that the user has written.
    text: String,
    /// The reported stanzas: `by` and `id` of their stanza-ids (XEP-0359).
    stanzas: Vec<(String, String)>,
}

/// A report as releases before 0.4.0 have stored it, in the private data of each reader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct EarlierReport {
    at: Timestamp,
    from: String,
    report: Report,
}

/// Reads the report about `about` in an item of a blocking command (§6). Returns `None` if there is no report, and an
/// error if it has no reason. The user is blocked in any case.
pub(super) fn read(item: &Element, about: &Jid) -> Option<Result<Report, ()>> {
    let report = item.get_child("report", ns::REPORTING)?;
    let Some(reason) = report.attr("reason").filter(|reason| !reason.trim().is_empty()) else {
        return Some(Err(()));
    };
    let stanzas = report.children().filter(|child| child.is("stanza-id", ns::STANZA_ID));
    let short = |text: &str| truncate_to_bytes(text, MAX_TEXT).to_owned();
    let id = |text: &str| truncate_to_bytes(text, MAX_ID_BYTES).to_owned();
    // Conversations leaves `by` out.
    let by = |stanza: &Element| id(stanza.attr("by").unwrap_or_default());
    let named = stanzas.filter_map(|stanza| Some((by(stanza), id(stanza.attr("id")?))));
    let text = report.get_child("text", ns::REPORTING).map(Element::text).unwrap_or_default();
    Some(Ok(Report {
        about: about.to_string(),
        reason: short(reason.trim()),
        text: short(text.trim()),
        stanzas: named.take(MAX_STANZAS).collect(),
    }))
}

/// Returns the accounts that get reports.
pub fn readers(node: &NodeContext) -> BTreeSet<BareJid> {
    report_readers(node)
}

/// Stores the reports of `from` after the users were blocked, and returns the messages to the readers.
pub(super) async fn take(
    node: &Arc<NodeContext>,
    from: &BareJid,
    reports: Vec<Result<Report, ()>>,
) -> Effects {
    let readers = readers(node);
    let deadline = Instant::now() + SEARCH_TIME;
    let mut effects = Vec::new();
    for report in reports {
        let report = report.ok().and_then(|report| Some((jid::parse(&report.about).ok()?, report)));
        let Some((about, report)) = report.filter(|(about, _)| about.to_bare() != *from) else {
            node.metrics.report(metrics::Report::Malformed);
            continue;
        };
        if !node.state::<Reports>().reporters.admit(from, REPORT_RATE) {
            node.metrics.report(metrics::Report::RateLimited);
            continue;
        }

        node.metrics.report(match report.reason.as_str() {
            SPAM => metrics::Report::Spam,
            ABUSE => metrics::Report::Abuse,
            _ => metrics::Report::Other,
        });
        tracing::info!(%from, jid = %report.about, reason = %report.reason, "abuse reported");
        effects.extend(readers.iter().map(|reader| Effect::Route(message(&report, from, reader))));

        let report = AbuseReport {
            at: node.now(),
            domain: from.domain().to_string(),
            reporter: Reporter::User(from.clone()),
            about,
            reason: short(&report.reason).to_owned(),
            text: report.text,
            stanzas: report.stanzas,
        };
        let evidence = Box::pin(evidence::collect(node, from, &report, deadline)).await;
        file(node, report, evidence, MAX_OPEN_REPORTS).await;
    }
    effects
}

/// Adds a report to the queue, unless it has `limit` reports.
async fn file(node: &NodeContext, report: AbuseReport, evidence: Vec<Evidence>, limit: u32) {
    let filing = FileReport { report, limit };
    let filed = if evidence.is_empty() {
        node.storage.run(filing).await
    } else {
        node.storage.run(FileReportWithEvidence { filing, evidence }).await
    };

    match filed {
        Ok(Some(_)) => return,
        Ok(None) => tracing::warn!(
            "abuse report not stored because the queue is full: close some with `althing report close`"
        ),
        Err(error) => tracing::warn!(
            %error,
            "cannot store an abuse report: it will be missing from the report queue"
        ),
    }
    node.metrics.report(metrics::Report::NotKept);
}

/// Creates the message to a reader. It contains the report as text, and as an element of the blocking command.
fn message(report: &Report, from: &BareJid, reader: &BareJid) -> Stanza {
    let mut words = format!("{from} reports {}: {}", report.about, short(&report.reason));
    if !report.text.is_empty() {
        words.push_str("\n\n");
        words.push_str(&report.text);
    }
    // XEP-0359 requires `by`.
    let stanzas = report.stanzas.iter().filter(|(by, _)| !by.is_empty()).map(|(by, id)| {
        Element::builder("stanza-id", ns::STANZA_ID).set(name!("by"), by).set(name!("id"), id).build()
    });
    let text = Some(&report.text).filter(|text| !text.is_empty());
    let text = text.map(|text| Element::builder("text", ns::REPORTING).append(text.as_str()).build());
    let payload = Element::builder("report", ns::REPORTING)
        .set(name!("reason"), &report.reason)
        .append_all(stanzas.chain(text))
        .build();
    let item = Element::builder("item", ns::BLOCKING).set(name!("jid"), &report.about).append(payload);
    let message = Element::builder("message", ns::CLIENT)
        .append(Element::builder("subject", ns::CLIENT).append("Abuse report"))
        .append(Element::builder("body", ns::CLIENT).append(words))
        .append(item)
        .build();
    let server = Jid::from_parts(None, from.domain(), None);
    Stanza::from_parts(Kind::Message(MessageType::Normal), Some(server), Some(reader.clone().into()), message)
}

/// Returns a short name for the known reasons, and the URN for others.
fn short(reason: &str) -> &str {
    match reason {
        SPAM => "spam",
        ABUSE => "abuse",
        other => other,
    }
}

/// Shows the oldest open reports to a reader, and closes them if `closes` is set.
pub async fn list(call: &Call, closes: bool) -> Result<Step, althing_proto::stanza::StanzaError> {
    let storage = &call.node.storage;
    let reader = call.asker.to_bare();
    let failed = |error: StorageError| crate::commands::failed(&error);
    let mut earlier =
        storage.list(ListPrivate::of(&reader, ns::REPORTING, SHOWN + 1)).await.map_err(failed)?;
    let mut open = storage.ask(ReadReports { after: 0 }).await.map_err(failed)?;
    let more = open.more || earlier.len() + open.rows.len() > SHOWN;
    earlier.truncate(SHOWN);
    open.rows.truncate(SHOWN - earlier.len());

    let column = |var: &str, label: &str| Field::text(var).labelled(label);
    let mut table = Form::result()
        .titled("Reports of Abuse")
        .column(column("at", "At"))
        .column(column("from", "By"))
        .column(column("about", "About"))
        .column(column("reason", "Reason"))
        .column(column("text", "Text"));
    for (key, value) in earlier {
        if let Ok(EarlierReport { at, from, report }) = wire::decode(&value) {
            let reason = short(&report.reason).to_owned();
            table = table.row([at.to_xep0082(), from, report.about, reason, report.text]);
        }
        if closes {
            storage
                .run(DeletePrivate {
                    user: reader.clone(),
                    namespace: ns::REPORTING.to_owned(),
                    key: key.clone(),
                })
                .await
                .map_err(failed)?;
        }
    }
    for (number, AbuseReport { at, reporter, about, reason, text, .. }) in open.rows {
        let from = match reporter {
            Reporter::User(user) => user.to_string(),
            Reporter::Rule { name, .. } => name,
        };
        table = table.row([at.to_xep0082(), from, about.to_string(), reason, text]);
        if closes && storage.run(RemoveReport { number, domains: None }).await.map_err(failed)? {
            tracing::info!(report = number.to_string(), jid = %reader, "report closed by a reader");
        }
    }

    let step = Step::done_with(table);
    Ok(if more {
        step.note(NoteKind::Info, format!("there are more; these are the oldest {SHOWN}"))
    } else {
        step
    })
}

#[cfg(test)]
mod tests {

    use super::*;

    fn report(xml: &str) -> Option<Result<Report, ()>> {
        let item = format!("<item xmlns='urn:xmpp:blocking' jid='m@x.example'>{xml}</item>");
        read(&item.parse().unwrap(), &Jid::new("m@x.example").unwrap())
    }

    #[test]
    fn a_report_has_a_reason_and_bounds() {
        assert_eq!(report(""), None);
        assert_eq!(report("<report xmlns='urn:xmpp:reporting:0' reason='x'/>"), None);
        assert_eq!(report("<report xmlns='urn:xmpp:reporting:1'/>"), Some(Err(())));
        let stanzas = "<stanza-id xmlns='urn:xmpp:sid:0' by='m@x.example' id='1'/>".repeat(30);
        let text = "ü".repeat(3_000);
        let full = report(&format!(
            "<report xmlns='urn:xmpp:reporting:1' reason='{SPAM}'>{stanzas}<text xml:lang='en'> {text}</text>\
             <report-origin/></report>"
        ));
        let full = full.unwrap().unwrap();
        assert_eq!((full.reason.as_str(), full.about.as_str()), (SPAM, "m@x.example"));
        assert_eq!((full.text.len(), full.stanzas.len()), (MAX_TEXT, MAX_STANZAS));
    }

    async fn told(node: &Arc<NodeContext>, from: &BareJid, about: &str) -> usize {
        let item = format!(
            "<item xmlns='urn:xmpp:blocking' jid='{about}'>\
             <report xmlns='urn:xmpp:reporting:1' reason='{SPAM}'/></item>"
        );
        let report = read(&item.parse().unwrap(), &Jid::new(about).unwrap());
        take(node, from, report.into_iter().collect()).await.len()
    }

    #[actix_rt::test]
    async fn reports_reach_those_who_look_after_the_service_and_nobody_floods_them() {
        let node = crate::testing::context();
        node.configure(|config| {
            config.xmpp.admins = vec!["root@localhost".to_owned()];
            config.contact.abuse = vec![
                "mailto:a@b".to_owned(),
                "xmpp:abuse@localhost?message".to_owned(),
                "xmpp:x@y".to_owned(),
            ];
        });
        let node = Arc::new(node);
        let jid = |text: &str| BareJid::new(text).unwrap();
        assert_eq!(report_readers(&node), BTreeSet::from([jid("abuse@localhost")]));
        node.has_account(&jid("abuse@localhost")).await;
        let alice = jid("alice@localhost");
        assert_eq!(told(&node, &alice, "alice@localhost/x").await, 0, "nobody reports herself");
        for number in 0..20 {
            assert_eq!(told(&node, &alice, "m@x.example").await, 1, "{number}");
        }
        assert_eq!(told(&node, &alice, "m@x.example").await, 0, "too often");
        assert_eq!(told(&node, &jid("bob@localhost"), "m@x.example").await, 1);
        let rows = node.storage.ask(ReadReports { after: 0 }).await.unwrap().rows;
        assert_eq!(rows.len(), 21);
        assert_eq!(rows[20].1.reporter, Reporter::User(jid("bob@localhost")));
        node.configure(|config| config.contact.abuse.clear());
        assert_eq!(report_readers(&node), BTreeSet::from([jid("root@localhost")]));
    }

    /// Stores still have the reports of earlier releases.
    #[test]
    fn golden_bytes() {
        let report = Report {
            about: "b".into(),
            reason: "c".into(),
            text: "d".into(),
            stanzas: vec![("e".into(), "f".into())],
        };
        let kept = EarlierReport { at: Timestamp::from_millis(7), from: "a".into(), report };
        let bytes = wire::encode(&kept).unwrap();
        assert_eq!(bytes, b"\x07\x01a\x01b\x01c\x01d\x01\x01e\x01f");
        assert_eq!(wire::decode::<EarlierReport>(&bytes).unwrap(), kept);
    }
}
