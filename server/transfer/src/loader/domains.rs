//! Imports the settings of an exported domain, and the nodes of its pubsub service.

use anyhow::{Context as _, ensure};

use althing_base::config::{EffectiveSettings, OwnSettings};
use althing_base::runtime::clock;
use althing_moving::model::{DomainSettings, Origin, Record};
use althing_proto::jid::BareJid;
use althing_storage::{ExtendedAction, ImportAction, ImportData, ListStoredDomains};

use super::{Loader, Note};
use crate::account::{Account, Context};
use crate::report::{Effect, Kind};
use crate::server::Action;
use crate::settings::HostSettings;

/// The node of a pubsub service that is being read.
pub(super) struct ServiceNode {
    service: BareJid,
    creator: Option<BareJid>,
    origin: Origin,
    /// Collects it like the PEP nodes of an account.
    draft: Account,
}

impl Loader<'_> {
    /// Adds the domain if it is missing. This precedes all its data, which therefore is never served without isolation.
    pub(super) fn add_domain(&mut self, domain: DomainSettings) -> anyhow::Result<()> {
        let DomainSettings { name, rooms, pubsub, upload, admins, retention_days, is_isolated } = domain;
        let wanted = HostSettings { rooms, pubsub, upload, admins, retention_days, is_isolated };
        let jid = BareJid::new(&name).with_context(|| format!("{name:?} is not a domain"))?;
        let name = jid.domain().as_str();
        let is_new = !self.store.settings.hosts.contains_key(name);

        match self.store.settings.hosts.get(name) {
            Some(here) => {
                ensure!(
                    here.is_isolated || !is_isolated,
                    "{name} was isolated, but is not isolated here: run `althing domain change {name} --isolated`, or set \
                     isolated = true in its [[xmpp.hosts]] entry"
                );
                for admin in wanted.admins.iter().filter(|admin| !here.admins.contains(admin)) {
                    self.report.warn(&format!("{admin} administered {name}, but does not here"));
                }
                if let Some(days) =
                    retention_days.filter(|days| *days != self.store.settings.retention_of(name))
                {
                    self.report.warn(&format!(
                        "{name} had retention_days = {days}, but has a different retention period here"
                    ));
                }
                self.report.count(Kind::Domains, Effect::Known);
            }
            None if !self.is_selected(&jid) => return Ok(()),
            None => {
                self.create_domain(name, wanted)?;
                self.report.count(Kind::Domains, Effect::New);
            }
        }

        self.found.extend(self.is_named(&jid).then(|| jid.clone()));
        self.moved_domain = Some(name.to_owned());
        self.is_domain_new = is_new;
        Ok(())
    }

    /// Gives a domain that the import has added its settings. An existing domain keeps those that its operator has chosen.
    pub(super) fn add_own_settings(&mut self, name: &str, values: &OwnSettings) -> anyhow::Result<()> {
        if self.moved_domain.as_deref() != Some(name) {
            // The domain is not selected.
            return Ok(());
        }

        let failed = || format!("cannot import the settings of {name}");
        for (setting, text) in values {
            EffectiveSettings::check(setting, text).map_err(anyhow::Error::msg).with_context(failed)?;
        }

        let here =
            if self.is_domain_new { OwnSettings::new() } else { self.store.server.own_settings(name)? };
        let missing = values.iter().filter(|(setting, value)| here.get(*setting) != Some(*value));
        let missing =
            missing.map(|(setting, value)| format!("{setting}={value}")).collect::<Vec<_>>().join(" ");

        if self.is_domain_new {
            self.report.warn(&format!("{name} gets these settings: {missing}"));
            if !self.args.dry_run {
                let action = Action::SetOwnSettings { domain: name, values };
                self.store.server.perform(action).with_context(failed)?;
            }
        } else if !missing.is_empty() {
            self.report.warn(&format!(
                "{name} has different settings here; to use the exported ones, run `althing domain settings {name} {missing}`"
            ));
        }
        Ok(())
    }

    fn create_domain(&mut self, name: &str, host: HostSettings) -> anyhow::Result<()> {
        // The remaining data of a removed domain may be that of another customer.
        ensure!(
            self.store.ask(ListStoredDomains)?.iter().all(|stored| stored.name != name),
            "{name} was removed here, but its data was kept: purge it, or add it again with `althing domain add`"
        );
        ensure!(
            self.store.server.has_node(),
            "{name} is not a domain of this server: start the server, so that it can be added"
        );
        self.report.warn(&format!(
            "the import adds {name}: it needs a certificate and DNS records; see `althing check`"
        ));
        for admin in &host.admins {
            self.report.warn(&format!("{admin} becomes an administrator of {name}"));
        }
        if self.args.dry_run {
            self.store.settings.add_host(name, host);
            return Ok(());
        }
        let action = Action::AddDomain { name, host };
        self.store.server.perform(action).with_context(|| format!("cannot add {name}"))?;
        self.store.settings = self.store.server.settings()?;
        Ok(())
    }

    pub(super) fn begin_service_node(&mut self, origin: &Origin, service: &str, creator: Option<&str>) {
        let (Ok(service), Ok(creator)) = (BareJid::new(service), creator.map(BareJid::new).transpose())
        else {
            self.report.broken(origin, "the service or the creator of the node is not a valid address");
            return;
        };
        if !self.is_selected(&service) {
            return;
        }
        self.found.extend(self.args.only.contains(&service).then(|| service.clone()));
        if self.store.settings.hosts.values().all(|host| host.pubsub.as_deref() != Some(service.as_str())) {
            let reason =
                format!("this server has no pubsub service at {service}: give its domain that address");
            self.report.skip(origin, &reason);
            return;
        }
        self.report.owner = Some(service.clone());
        let draft = Account::new(service.clone(), clock::now());
        self.service_node = Some(ServiceNode { service, creator, origin: origin.clone(), draft });
    }

    pub(super) fn add_to_service_node(&mut self, origin: &Origin, record: Record) -> anyhow::Result<()> {
        let member = match &record {
            Record::NodeAffiliation { affiliation, .. } if affiliation == "outcast" => None,
            Record::NodeAffiliation { jid, .. } | Record::NodeSubscription { jid, .. } => Some(jid),
            _ => None,
        };
        if let Some(Ok(member)) = member.map(|jid| althing_proto::jid::parse(jid))
            && self.is_deleted(&member.into_bare())?
        {
            self.report.omit(origin, "the member of a pubsub node was deleted here");
            return Ok(());
        }
        let settings = &self.store.settings;
        let now = clock::now();
        if let Some(node) = &mut self.service_node
            && let Err(unusable) =
                node.draft.add(record, &mut Context { settings, now, origin, report: &mut self.report })
        {
            self.report_unusable(origin, unusable);
        }
        Ok(())
    }

    pub(super) fn end_service_node(&mut self) -> anyhow::Result<()> {
        let Some(ServiceNode { service, creator, origin, draft }) = self.service_node.take() else {
            return Ok(());
        };
        let settings = &self.store.settings;
        let now = clock::now();
        let options = draft.added_node_options();
        let all = draft.into_nodes(&mut Context { settings, now, origin: &origin, report: &mut self.report });
        let options = super::pubsub_options::changes(&service, creator.as_ref(), &all, options);
        for data in all {
            if data.check(&service).is_err() {
                self.report.skip(&origin, "pubsub nodes and items: larger than this server can store");
                continue;
            }
            let kind = match data {
                ImportData::Node { .. } => Some(Kind::PubsubNodes),
                ImportData::Item { .. } => Some(Kind::PubsubItems),
                _ => None,
            };
            let action =
                ImportAction::Extended(ExtendedAction::ServiceNode { creator: creator.clone(), data });
            self.queue(&service, action, Note { origin: origin.clone(), kind, effect: Effect::New })?;
        }
        self.import_node_options(&origin, options)
    }
}
