//! `althing export --domain`: one domain with its settings, accounts, uploaded files, rooms, pubsub nodes and groups.

use anyhow::Context;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use althing_proto::jid::BareJid;
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{ListPubsubNodes, Upload, UploadId};

use super::{EXTENSION, Export};
use crate::settings::HostSettings;

/// The data of a domain that no export has.
const NEVER_EXPORTED: &str = "API keys, webhooks, events, abuse reports, invitations, reset links, console logins, device \
                              tokens, push registrations, last login times, certificates, and the rest of the configuration, \
                              such as the LDAP connection";

impl Export<'_, '_> {
    pub(super) fn whole_domain(&mut self, domain: &str, host: &HostSettings) -> anyhow::Result<()> {
        let admin = |jid: &String| Element::builder("admin", EXTENSION).set(name!("jid"), jid).build();
        let settings = Element::builder("domain", EXTENSION)
            .set(name!("name"), domain)
            .attr(name!("rooms").to_owned(), host.rooms.clone())
            .attr(name!("pubsub").to_owned(), host.pubsub.clone())
            .attr(name!("upload").to_owned(), host.upload.clone())
            .attr(name!("retention-days").to_owned(), host.retention_days.map(|days| days.to_string()))
            .attr(name!("isolated").to_owned(), host.is_isolated.then_some("true"))
            .append_all(host.admins.iter().map(admin));
        self.out.element(&settings.build())?;

        let own = self.store.server.own_settings(domain)?;
        if !own.is_empty() {
            let values = own.iter().map(|(name, value)| {
                Element::builder("setting", EXTENSION)
                    .set(name!("name"), name)
                    .set(name!("value"), value)
                    .build()
            });
            let element = Element::builder("domain-settings", EXTENSION).set(name!("domain"), domain);
            self.out.element(&element.append_all(values).build())?;
        }

        self.accounts(None)?;
        match &host.rooms {
            Some(service) => self.all_rooms(Some(service))?,
            None => self.store.note("not exported: rooms, because their service is turned off"),
        }
        match &host.pubsub {
            Some(service) => self.service_nodes(&BareJid::new(service)?)?,
            None => self.store.note("not exported: pubsub nodes, because their service is turned off"),
        }
        self.groups()?;

        self.store.note(format_args!("not exported: {NEVER_EXPORTED}"));
        if !host.is_isolated {
            self.store.note(format_args!(
                "after a move, run `althing domain remove {domain} --keep-data` before --purge, or remote contacts lose \
                 their subscriptions"
            ));
        }
        Ok(())
    }

    /// Writes each node separately, so that an import needs only one in memory.
    fn service_nodes(&mut self, service: &BareJid) -> anyhow::Result<()> {
        let mut after = None;
        loop {
            let page = self.store.ask(ListPubsubNodes { after, ..ListPubsubNodes::of(service) })?;
            for row in &page.rows {
                let (name, node) = row;
                let mut attributes = vec![("service", service.as_str())];
                attributes.extend(node.creator.as_ref().map(|creator| ("creator", creator.as_str())));
                self.out.start("node", EXTENSION, &attributes)?;
                self.nodes(service, std::slice::from_ref(row))
                    .with_context(|| format!("cannot export the node {name:?} of {service}"))?;
                self.out.end()?;
                self.counts.nodes += 1;
            }
            match page.rows.last() {
                Some((name, _)) if page.more => after = Some(name.clone()),
                _ => return Ok(()),
            }
        }
    }

    /// Writes the uploaded files of a user, with their content.
    pub(super) fn embed_files(&mut self, user: &BareJid) -> anyhow::Result<()> {
        for (id, upload) in self.store.uploads_of(user)? {
            match self.embed_file(user, id, &upload)? {
                None => self.counts.files += 1,
                Some(reason) => {
                    self.store
                        .note(format_args!("not exported: the file {:?} of {user}: {reason}", upload.name));
                    self.counts.missing_files += 1;
                }
            }
            self.out.end_if_open("upload")?;
        }
        Ok(())
    }

    /// Returns the reason if the content is incomplete.
    fn embed_file(
        &mut self,
        user: &BareJid,
        id: UploadId,
        upload: &Upload,
    ) -> anyhow::Result<Option<&'static str>> {
        let encoded_id = STANDARD.encode(id);
        let size = upload.size.to_string();
        let uploaded = upload.stored.to_xep0082();
        let expires = upload.expires.map(|time| time.to_xep0082());
        let mut attributes = vec![
            ("owner", user.as_str()),
            ("id", encoded_id.as_str()),
            ("name", upload.name.as_str()),
            ("type", upload.media_type.as_str()),
            ("size", size.as_str()),
            ("uploaded", uploaded.as_str()),
        ];
        attributes.extend(expires.as_deref().map(|time| ("expires", time)));
        attributes.extend(upload.is_lasting.then_some(("lasting", "true")));

        self.store.read_file(id, upload, &mut |bytes| {
            if !self.out.open.contains(&("upload", EXTENSION)) {
                self.out.start("upload", EXTENSION, &attributes)?;
            }
            self.out
                .element(&Element::builder("chunk", EXTENSION).append(STANDARD.encode(&bytes)).build())?;
            (self.progress)(&|| self.counts.to_string());
            Ok(())
        })
    }
}
