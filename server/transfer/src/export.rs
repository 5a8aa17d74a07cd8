//! `althing export`: writes accounts, rooms and groups in the format of XEP-0227, version 1.1. Sections refer to it.
//!
//! One page of one account is in memory at a time. The same data always gives the same bytes.

mod domain;
pub(crate) mod pages;
mod personal;
mod rooms;

use std::fmt;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use anyhow::{Context, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use althing_engine::routing::messages::inbox::with_id_and_delay;
use althing_engine::session::state::roster_pushes::item_element;
use althing_modules::pubsub::options::changed_fields;
use althing_modules::{archived_id, write_archive_preferences, write_privacy_rule};
use althing_proto::form::{Field, Form, FormKind};
use althing_proto::jid::BareJid;
use althing_proto::ns;
use althing_proto::pubsub::{MAX_ITEMS, NodeConfig};
use althing_proto::roster::RosterItem;
use althing_proto::sasl::{Credentials, Mechanism};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::build::{BuilderExt, ElementExt};
use althing_proto::xml::{Element, name, own, writer};
use althing_services::backup::partial::PartialFile;
use althing_storage::{
    AccountStatus, ArchiveQuery, Bindings, GetAccountIds, GetAccountStatus, GetAddedNodeOptions,
    GetArchivePreferences, GetBindings, GetEntryLink, GetInboxMessage, GetNodeOptions, ItemChoice,
    ListAccounts, ListInbox, ListPluginValues, ListPrivate, ListPubsubNodes, ListSubscriptions, LoadDocument,
    LoadPrivacy, LoadRoster, LoadUngroupedRoster, MAX_PAGE, NodeName, Provisioned, PubsubItem, PubsubNode,
    ReadArchive, ReadItems, UploadId, ValueOwner, WhichList,
};

use crate::messages::{is_id_by, remove_children};
use crate::observer::Progress;
use crate::server::Action;
use crate::store::{PLUGIN_KEY_PREFIX, Store};
use personal::UploadedFile;

const PIE: &str = "urn:xmpp:pie:0";
const SCRAM: &str = "urn:xmpp:pie:0#scram";
const ARCHIVE: &str = "urn:xmpp:pie:0#mam";
/// The namespace for what XEP-0227 has no element for. Other servers ignore it (§4).
const EXTENSION: &str = "urn:althing:export:0";

/// Number of accounts that are listed at once.
const ACCOUNTS_PER_PAGE: usize = 500;
/// The size from which a page of the API is full.
const PAGE_BYTES: usize = 1 << 20;
/// The number of roster items from groups above which an export suggests compact rosters. They take about 13 MB.
const MANY_GROUP_CONTACTS: u64 = 100_000;

/// The scope of an export. The default is all accounts and groups; a domain, a user, rooms or groups replace it.
#[derive(Debug, Default)]
pub struct Selection {
    /// One whole domain.
    pub domain: Option<BareJid>,
    /// One account.
    pub user: Option<BareJid>,
    /// These rooms.
    pub room: Vec<BareJid>,
    /// All rooms.
    pub rooms: bool,
    /// All shared roster groups.
    pub groups: bool,
    /// Whether rosters omit what groups add. Only an import into Althing restores that, and only if the export has the groups.
    pub compact_rosters: bool,
    /// The time of the earliest archived message.
    pub since: Option<Timestamp>,
    /// The time of the latest archived message.
    pub until: Option<Timestamp>,
}

/// Where an export is written.
pub enum Destination<'a> {
    /// A stream.
    Stream(&'a mut dyn Write),
    /// A file, which gets its name only when it is complete.
    File {
        /// Its path.
        path: &'a Path,
        /// Whether an existing file may be replaced.
        replace: bool,
    },
    /// A new folder for the selected user, with room messages and uploaded files, but without password hashes.
    PersonalFolder(&'a Path),
}

/// The next part of an account after its profile. Pages of the API end between two stages, and their cursors contain one.
#[derive(Serialize, Deserialize)]
enum Stage {
    Waiting { after: Option<u64> },
    Archive { after: Option<StanzaId> },
    NextRoom { after: Option<BareJid> },
    Room { room: BareJid, after: Option<StanzaId> },
    Files { after: Option<UploadId> },
    Done,
}

/// The numbers of things that are written.
#[derive(Default)]
struct Counts {
    accounts: u64,
    rooms: u64,
    groups: u64,
    nodes: u64,
    files: u64,
    missing_files: u64,
    /// Roster items that groups have added or changed.
    group_contacts: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ending = |count: u64| if count == 1 { "" } else { "s" };
        write!(f, "{} account{}", self.accounts, ending(self.accounts))?;
        let others =
            [(self.rooms, "room"), (self.groups, "group"), (self.nodes, "pubsub node"), (self.files, "file")];
        let mut others = others.into_iter().filter(|(count, _)| *count > 0);
        others.try_for_each(|(count, noun)| write!(f, ", {count} {noun}{}", ending(count)))
    }
}

/// Writes an export, and closes the store. It also fails if the export was written, but lacks uploaded files.
pub fn export(mut store: Store, args: &Selection, destination: Destination<'_>) -> anyhow::Result<()> {
    if let Some(domain) = &args.domain {
        ensure!(
            store.settings.hosts.contains_key(domain.as_str()),
            "{domain} is not a domain of this server: `althing domain list` shows all"
        );
    }

    let (counts, _) = match destination {
        Destination::PersonalFolder(folder) => return personal::export(store, args, folder),
        Destination::Stream(out) => write_all(&mut store, out, args, false)?,
        Destination::File { path, replace } => {
            let mut partial = PartialFile::make(path, replace)?;
            let written = write_all(&mut store, &mut partial.file, args, false)?;
            partial.finish()?;
            written
        }
    };

    store.note(format!("exported {counts}"));
    if counts.group_contacts > 0 && counts.groups == 0 {
        store.note("not exported: the shared roster groups that some contacts come from; --groups adds them");
    } else if counts.group_contacts > MANY_GROUP_CONTACTS && args.user.is_none() {
        store.note("each roster repeats the members of its groups; for an import into Althing, --compact-rosters omits them");
    }
    if args.compact_rosters && counts.groups > 0 {
        store.note(
            "the rosters omit contacts from shared roster groups: only an import into Althing restores them",
        );
    }

    store.server.close()?;
    ensure!(
        counts.missing_files == 0,
        "the export was written, but lacks {} of the uploaded files",
        counts.missing_files
    );
    Ok(())
}

/// Writes the document. Also returns the uploaded files that it names.
fn write_all(
    store: &mut Store,
    out: &mut dyn Write,
    args: &Selection,
    is_personal: bool,
) -> anyhow::Result<(Counts, Vec<UploadedFile>)> {
    let only = args.user.as_ref();
    let has_all_accounts =
        only.is_none() && args.domain.is_none() && args.room.is_empty() && !args.rooms && !args.groups;
    let kinds = [("accounts", has_all_accounts), ("rooms", args.rooms), ("groups", args.groups)];
    let kinds = kinds.into_iter().filter(|(_, is_exported)| *is_exported).map(|(kind, _)| kind.to_owned());
    let targets =
        kinds.chain(only.into_iter().chain(&args.room).chain(&args.domain).map(BareJid::to_string)).collect();
    // A store that is open only for queries refuses this. After any other error, the first query fails too.
    drop(store.server.perform(Action::BeginExport { targets }));

    let mut export = Export::new(store, out);
    export.out.begin_document()?;
    export.is_personal = is_personal;
    export.has_compact_rosters = args.compact_rosters;
    export.domain = args.domain.as_ref().map(BareJid::to_string);
    export.period.start = args.since;
    export.period.end = args.until;

    if let Some(domain) = &args.domain
        && let Some(host) = export.store.settings.hosts.get(domain.as_str()).cloned()
    {
        export.whole_domain(domain.as_str(), &host)?;
    }
    if only.is_some() || has_all_accounts {
        export.accounts(only)?;
    }
    export.named_rooms(&args.room)?;
    if args.rooms {
        export.all_rooms(None)?;
    }
    if args.groups || has_all_accounts {
        export.groups()?;
    }

    export.out.end()?;
    export.out.file.flush()?;
    Ok((export.counts, export.files))
}

/// Writes an account and rooms of a backup, for their import into the server that they come from.
pub(super) fn write_for_restore(
    store: &mut Store,
    out: &mut dyn Write,
    user: Option<&BareJid>,
    rooms: &[BareJid],
) -> anyhow::Result<()> {
    let mut export = Export::new(store, out);
    export.out.begin_document()?;
    export.is_restore = true;
    if user.is_some() {
        export.accounts(user)?;
    }
    export.named_rooms(rooms)?;
    export.out.end()?;
    Ok(export.out.file.flush()?)
}

/// Writes XML, with each piece of data on a line of its own.
struct Output<'a> {
    file: BufWriter<&'a mut dyn Write>,
    /// The names and namespaces of the elements that are not closed yet.
    open: Vec<(&'static str, &'static str)>,
    /// The size of the whole elements that are written.
    bytes: usize,
}

impl Output<'_> {
    fn begin_document(&mut self) -> io::Result<()> {
        writeln!(self.file, "<?xml version='1.0' encoding='UTF-8'?>")?;
        self.start("server-data", PIE, &[])
    }

    fn namespace(&self) -> &'static str {
        self.open.last().map_or("", |(_, namespace)| namespace)
    }

    fn start(
        &mut self,
        name: &'static str,
        namespace: &'static str,
        attributes: &[(&str, &str)],
    ) -> io::Result<()> {
        let mut line = format!("<{name}").into_bytes();
        if namespace != self.namespace() {
            writer::write_attribute("xmlns", namespace, &mut line);
        }
        attributes.iter().for_each(|(name, value)| writer::write_attribute(name, value, &mut line));
        line.extend(b">\n");
        self.open.push((name, namespace));
        self.file.write_all(&line)
    }

    fn end(&mut self) -> io::Result<()> {
        self.open.pop().map_or(Ok(()), |(name, _)| writeln!(self.file, "</{name}>"))
    }

    fn element(&mut self, element: &Element) -> io::Result<()> {
        let line = writer::to_string(element, self.namespace());
        self.bytes += line.len();
        writeln!(self.file, "{line}")
    }

    /// Writes an element with these children, unless there are none.
    fn list(&mut self, name: &'static str, namespace: &'static str, children: &[Element]) -> io::Result<()> {
        if children.is_empty() {
            return Ok(());
        }
        self.start(name, namespace, &[])?;
        children.iter().try_for_each(|child| self.element(child))?;
        self.end()
    }

    /// Writes a child of an element that begins with its first child, and ends with [`Output::end_if_open`].
    fn child_of(&mut self, name: &'static str, namespace: &'static str, child: &Element) -> io::Result<()> {
        if self.open.last() != Some(&(name, namespace)) {
            self.start(name, namespace, &[])?;
        }
        self.element(child)
    }

    fn end_if_open(&mut self, name: &str) -> io::Result<()> {
        if self.open.last().is_some_and(|(open, _)| *open == name) { self.end() } else { Ok(()) }
    }
}

fn stored(xml: &[u8]) -> anyhow::Result<Element> {
    own::read(xml).context("stored XML is damaged")
}

struct Export<'a, 'o> {
    store: &'a mut Store,
    out: Output<'o>,
    /// Whether the export is meant for the user.
    is_personal: bool,
    /// Whether the export comes from a backup, and is imported immediately.
    is_restore: bool,
    /// See [`Selection::compact_rosters`].
    has_compact_rosters: bool,
    /// The only domain, which is exported as a whole.
    domain: Option<String>,
    /// The query for the first page of an archive.
    period: ArchiveQuery,
    /// For a personal export, once it has reached the rooms.
    holding: Option<personal::Holding>,
    counts: Counts,
    files: Vec<UploadedFile>,
    /// The rest of a page of the room list, in reverse order.
    listed_rooms: Vec<BareJid>,
    progress: Progress,
}

/// A message of an archive (§4.11).
fn result(id: &str, stamp: Timestamp, stanza: Element) -> Element {
    let delay = Element::builder("delay", ns::DELAY).set(name!("stamp"), stamp.to_xep0082());
    let forwarded = Element::builder("forwarded", ns::FORWARD).append(delay).append(stanza);
    Element::builder("result", ns::MAM).set(name!("id"), id).append(forwarded).build()
}

impl<'a, 'o> Export<'a, 'o> {
    fn new(store: &'a mut Store, out: &'o mut dyn Write) -> Self {
        Export {
            progress: store.begin_step(),
            store,
            out: Output { file: BufWriter::new(out), open: Vec::new(), bytes: 0 },
            is_personal: false,
            is_restore: false,
            has_compact_rosters: false,
            domain: None,
            period: ArchiveQuery { limit: MAX_PAGE as u32, ..ArchiveQuery::default() },
            holding: None,
            counts: Counts::default(),
            files: Vec::new(),
            listed_rooms: Vec::new(),
        }
    }

    fn includes(&self, domain: &str) -> bool {
        self.domain.as_deref().is_none_or(|only| only == domain)
    }

    fn domains(&self) -> Vec<String> {
        self.store.settings.domains.iter().filter(|domain| self.includes(domain)).cloned().collect()
    }

    /// Writes all accounts, or `only` one.
    fn accounts(&mut self, only: Option<&BareJid>) -> anyhow::Result<()> {
        let domains = match only {
            Some(user) => vec![user.domain().as_str().to_owned()],
            None => self.domains(),
        };

        for domain in domains {
            self.out.start("host", PIE, &[("jid", &domain)])?;
            let mut users = match only {
                Some(user) => vec![user.clone()],
                None => self.store.ask(ListAccounts::of(&domain, None, ACCOUNTS_PER_PAGE))?.rows,
            };
            while !users.is_empty() {
                for user in &users {
                    match self.store.ask(GetAccountStatus { user: user.clone() })? {
                        Some(status) => {
                            self.user(user, &status).with_context(|| format!("cannot export {user}"))?
                        }
                        None if only.is_some() => bail!("{user} has no account"),
                        // It was deleted meanwhile.
                        None => continue,
                    }
                    self.counts.accounts += 1;
                    (self.progress)(&|| self.counts.to_string());
                }
                users = match only {
                    Some(_) => Vec::new(),
                    None => self.store.ask(ListAccounts::of(&domain, users.last(), ACCOUNTS_PER_PAGE))?.rows,
                };
            }
            self.out.end()?;
        }
        Ok(())
    }

    fn user(&mut self, user: &BareJid, standing: &AccountStatus) -> anyhow::Result<()> {
        let mut stage = self.begin_user(user, standing)?;
        while !matches!(stage, Stage::Done) {
            stage = self.continue_user(user, stage)?;
        }
        self.out.end()?;
        if self.domain.is_some() {
            self.embed_files(user)?;
        }
        Ok(())
    }

    /// Writes about one page of the store, and returns the next stage.
    fn continue_user(&mut self, user: &BareJid, stage: Stage) -> anyhow::Result<Stage> {
        match stage {
            Stage::Waiting { after } => self.waiting_messages(user, after),
            Stage::Archive { after } => self.archive(user, after),
            Stage::NextRoom { after } => self.choose_room(after),
            Stage::Room { room, after } => self.room_messages_of(user, room, after),
            Stage::Files { after } => self.files_of(user, after),
            Stage::Done => Ok(Stage::Done),
        }
    }

    /// Writes the profile: the data that the account's quotas keep small.
    fn begin_user(&mut self, user: &BareJid, status: &AccountStatus) -> anyhow::Result<Stage> {
        self.out.start("user", PIE, &[("name", user.node().map_or("", |node| node.as_str()))])?;
        if !self.is_personal {
            credentials(&status.account.credentials).try_for_each(|keys| self.out.element(&keys))?;
        }

        let mut account = Element::bare("account", EXTENSION);
        account.set(name!("created"), status.account.created.to_xep0082());
        if let Some(since) = status.disabled {
            account.set(name!("disabled"), "true");
            account.set(name!("disabled-since"), since.to_xep0082());
        }
        if !self.is_personal {
            self.add_identity(user, &mut account)?;
        }
        let mut bindings = self.store.ask(GetBindings { user: user.clone() })?;
        if *bindings != Bindings::default() {
            if let Some(binding) = &mut bindings.oidc {
                // Each refresh changes it, although the exported data stays the same.
                binding.revision = 0;
            }
            account.append_child(json_element("bindings", serde_json::to_string(&bindings)?));
        }
        let provisioned = self.store.provisioned(user)?;
        if provisioned != Provisioned::default() {
            account.append_child(json_element("provisioned", serde_json::to_string(&provisioned)?));
        }
        self.out.element(&account)?;

        self.roster(user)?;
        if let Some(vcard) =
            self.store.ask(LoadDocument { user: user.clone(), document: ns::VCARD.to_owned() })?
        {
            self.out.element(&stored(&vcard.content)?)?;
        }
        for (_, query) in self.store.list(ListPrivate::of(user, ns::PRIVATE, usize::MAX))? {
            stored(&query)?
                .children()
                .try_for_each(|child| self.out.child_of("query", ns::PRIVATE, child))?;
        }
        self.out.end_if_open("query")?;
        self.privacy_lists(user)?;

        let nodes = self.store.list(ListPubsubNodes::of(user))?;
        self.nodes(user, &nodes)?;
        for plugin in self.store.plugins()?.to_vec() {
            self.plugin_values(&plugin.name, ValueOwner { plugin: plugin.id, user: Some(user.clone()) })?;
        }
        Ok(Stage::Waiting { after: None })
    }

    /// The values that a plug-in has stored for a user, as JSON. Base64 carries what XML cannot.
    fn plugin_values(&mut self, plugin: &str, owner: ValueOwner) -> anyhow::Result<()> {
        let mut list = ListPluginValues { owner, prefix: PLUGIN_KEY_PREFIX.to_owned(), after: None };
        loop {
            let page = self.store.ask(list.clone())?;
            for (key, json) in &page.rows {
                let texts = [key.trim_prefix(PLUGIN_KEY_PREFIX), str::from_utf8(json)?];
                let is_plain = !texts.concat().contains(|c| matches!(c, ..' ' | '\u{fffe}' | '\u{ffff}'));
                let [key, json] =
                    texts.map(|text| if is_plain { text.to_owned() } else { STANDARD.encode(text) });
                let element = Element::builder("plugin-value", EXTENSION)
                    .set(name!("plugin"), plugin)
                    .set(name!("key"), key)
                    .attr(name!("encoding").to_owned(), (!is_plain).then_some("base64"));
                self.out.element(&element.append(json).build())?;
            }
            list.after = if page.more { page.rows.last().map(|(key, _)| key.clone()) } else { None };
            if list.after.is_none() {
                return Ok(());
            }
        }
    }

    /// Adds the facts that tell the user from other holders of the name. Older releases ignore them inside `<account/>`.
    fn add_identity(&mut self, user: &BareJid, account: &mut Element) -> anyhow::Result<()> {
        if let Some(id) =
            self.store.ask(GetAccountIds { users: vec![user.clone()] })?.pop().filter(|id| id.0 != 0)
        {
            account.set(name!("id"), id.0.to_string());
        }
        if let Some(link) = self.store.ask(GetEntryLink { user: user.clone() })? {
            let digests: Vec<String> = link.profile.values.iter().map(u64::to_string).collect();
            let entry = Element::builder("directory-entry", EXTENSION)
                .set(name!("id"), STANDARD.encode(&link.entry))
                .attr(name!("left").to_owned(), link.left.map(|time| time.to_xep0082()))
                .set(name!("profile"), digests.join(" "));
            account.append_child(entry.build());
        }
        Ok(())
    }

    /// Writes the contacts from whom the user has withdrawn presence, which the imported groups would share again.
    fn withdrawals(&mut self, contacts: &[BareJid]) -> io::Result<()> {
        for contact in contacts {
            if !self.includes(contact.domain().as_str()) {
                continue;
            }
            let withdrawal =
                Element::builder("presence-withdrawn", EXTENSION).set(name!("jid"), contact.as_str());
            self.out.element(&withdrawal.build())?;
        }
        Ok(())
    }

    /// The listed items as clients see them, for other servers. An item that groups have changed also has the user's own version.
    fn contacts(&mut self, user: &BareJid, items: &[RosterItem]) -> anyhow::Result<Vec<Element>> {
        let listed = items.iter().filter(|item| item.listed);
        if self.is_personal || self.has_compact_rosters {
            return Ok(listed.map(item_element).collect());
        }

        let ungrouped = self.store.ask(LoadUngroupedRoster { owner: user.clone() })?;
        self.withdrawals(&ungrouped.unsubscribed)?;

        let mut elements = Vec::new();
        for item in listed {
            let own = ungrouped.items.get(&item.jid).filter(|own| own.listed);
            if own == Some(item) || !self.includes(item.jid.domain().as_str()) {
                elements.extend(own.map(item_element));
                continue;
            }
            let mut element = item_element(item);
            element.append_child(
                Element::builder("without-groups", EXTENSION).append_all(own.map(item_element)).build(),
            );
            elements.push(element);
            self.counts.group_contacts += 1;
        }
        Ok(elements)
    }

    /// §4.4, §4.9.
    fn roster(&mut self, user: &BareJid) -> anyhow::Result<()> {
        let items: Vec<RosterItem> = if self.has_compact_rosters {
            let ungrouped = self.store.ask(LoadUngroupedRoster { owner: user.clone() })?;
            self.withdrawals(&ungrouped.unsubscribed)?;
            ungrouped.items.into_values().collect()
        } else {
            self.store.ask(LoadRoster { owner: user.clone() })?.items
        };

        let listed = self.contacts(user, &items)?;
        self.out.list("query", ns::ROSTER, &listed)?;
        for item in items {
            let Some(request) = item.pending_in else { continue };
            let mut request = match request.is_empty() {
                true => Element::builder("presence", ns::CLIENT).set(name!("type"), "subscribe").build(),
                false => stored(&request)?,
            };
            request.set(name!("from"), item.jid.as_str());
            request.set(name!("to"), user.as_str());
            self.out.element(&request)?;
        }
        Ok(())
    }

    /// §4.8. The block list is a part of the default list.
    fn privacy_lists(&mut self, user: &BareJid) -> anyhow::Result<()> {
        let mut overview = self.store.ask(LoadPrivacy { owner: user.clone(), which: WhichList::None })?;
        overview.heads.sort_by(|one, other| one.name.cmp(&other.name));
        let mut children = Vec::new();
        for head in overview.heads {
            let list = self
                .store
                .ask(LoadPrivacy { owner: user.clone(), which: WhichList::Named(head.name.clone()) })?;
            let rules = list.list.map(|list| list.rules()).unwrap_or_default();
            // XEP-0016 §2.8: a list without rules does not exist.
            if rules.is_empty() {
                continue;
            }
            let named = |element| Element::builder(element, ns::PRIVACY).set(name!("name"), &head.name);
            if overview.default == Some(head.number) {
                children.insert(0, named("default").build());
            }
            children.push(named("list").append_all(rules.iter().map(write_privacy_rule)).build());
        }
        Ok(self.out.list("query", ns::PRIVACY, &children)?)
    }

    /// §4.10.
    fn nodes(&mut self, user: &BareJid, nodes: &[(String, PubsubNode)]) -> anyhow::Result<()> {
        if nodes.is_empty() {
            return Ok(());
        }
        let names: Vec<NodeName> =
            nodes.iter().map(|(node, _)| NodeName { owner: user.clone(), node: node.clone() }).collect();
        let added = self.store.ask(GetAddedNodeOptions { nodes: names.clone() })?;
        let options = self.store.ask(GetNodeOptions { nodes: names })?;
        self.out.start("pubsub", ns::PUBSUB_OWNER, &[])?;
        for (((name, node), options), added) in nodes.iter().zip(options).zip(added) {
            let mut form = NodeConfig { options, ..node.config.clone() }.form(FormKind::Submit);
            form.fields.extend(changed_fields(&added));
            self.node_settings(user, name, node, form)?;
        }
        self.out.end()?;
        self.out.start("pubsub", ns::PUBSUB, &[])?;
        for (name, node) in nodes {
            self.out.start("items", ns::PUBSUB, &[("node", name)])?;
            self.items(user, name, node)?;
            self.out.end()?;
        }
        Ok(self.out.end()?)
    }

    fn node_settings(
        &mut self,
        user: &BareJid,
        name: &str,
        node: &PubsubNode,
        form: Form,
    ) -> anyhow::Result<()> {
        let of_node = |element: &str| Element::builder(element, ns::PUBSUB_OWNER).set(name!("node"), name);
        let entry =
            |element: &str, jid: &str| Element::builder(element, ns::PUBSUB_OWNER).set(name!("jid"), jid);
        let plain = |field: Field| Field { label: None, options: Vec::new(), ..field };
        let form = Form { fields: form.fields.into_iter().map(plain).collect(), ..Form::submit() };
        self.out.element(&of_node("configure").append(form.to_element()).build())?;

        let mut affiliations = node.affiliations.clone();
        affiliations.sort_by(|(one, _), (other, _)| one.cmp(other));
        if !affiliations.is_empty() {
            let all = affiliations.iter().map(|(user, affiliation)| {
                entry("affiliation", user.as_str()).set(name!("affiliation"), affiliation.name()).build()
            });
            self.out.element(&of_node("affiliations").append_all(all).build())?;
        }

        if node.subscriptions > 0 {
            let all = self.store.list(ListSubscriptions::of(user, name))?;
            let all = all.iter().map(|(jid, state)| {
                entry("subscription", jid.as_str()).set(name!("subscription"), state.name()).build()
            });
            self.out.element(&of_node("subscriptions").append_all(all).build())?;
        }
        Ok(())
    }

    fn items(&mut self, user: &BareJid, name: &str, node: &PubsubNode) -> anyhow::Result<()> {
        let mut after = 0;
        while node.items > 0 && after < node.last {
            let choice = ItemChoice::First { after: Some(after), limit: MAX_ITEMS };
            let page = self.store.ask(ReadItems { owner: user.clone(), node: name.to_owned(), choice })?;
            after = page.last().map_or(u64::MAX, |item| item.number);
            for mut item in page {
                if item.document_bytes > 0 {
                    let document = PubsubItem::document(name, &item.id);
                    let Some(found) = self.store.ask(LoadDocument { user: user.clone(), document })? else {
                        continue;
                    };
                    item.payload = found.content;
                }
                let element = Element::builder("item", ns::PUBSUB)
                    .set(name!("id"), &item.id)
                    .set(name!("publisher"), item.publisher.as_str())
                    .set(name!("published"), item.stamp.to_xep0082())
                    .append_all((!item.payload.is_empty()).then(|| stored(&item.payload)).transpose()?);
                self.out.element(&element.build())?;
            }
        }
        Ok(())
    }

    /// §4.5.
    fn waiting_messages(&mut self, user: &BareJid, after: Option<u64>) -> anyhow::Result<Stage> {
        let page =
            self.store.ask(ListInbox { user: user.clone(), device: None, after, limit: MAX_PAGE as u32 })?;
        let full = self.out.bytes + PAGE_BYTES;
        for (index, entry) in page.iter().enumerate() {
            let message = self.store.ask(GetInboxMessage { user: user.clone(), id: entry.id })?;
            if let Some(message) = message.filter(|message| !message.retracted) {
                let stanza = with_id_and_delay(&message, user).context("an offline message is damaged")?;
                self.out.child_of("offline-messages", PIE, &stanza.to_element())?;
            }
            if index + 1 == MAX_PAGE || self.out.bytes >= full {
                return Ok(Stage::Waiting { after: Some(entry.seq) });
            }
        }
        self.out.end_if_open("offline-messages")?;
        if let Some(preferences) = self.store.ask(GetArchivePreferences { user: user.clone() })? {
            self.out.element(&write_archive_preferences(&preferences))?;
        }
        Ok(Stage::Archive { after: None })
    }

    /// §4.11.
    fn archive(&mut self, user: &BareJid, after: Option<StanzaId>) -> anyhow::Result<Stage> {
        let query = ArchiveQuery { after: Vec::from_iter(after), ..self.period.clone() };
        // An unknown id belongs to a message that has expired meanwhile, together with all earlier ones.
        let Ok(page) = self.store.ask(ReadArchive { user: user.clone(), query })? else {
            return Ok(Stage::Archive { after: None });
        };
        for message in &page.messages {
            let mut stanza = stored(&message.xml)?;
            let id = archived_id(message.id, Some(&stanza));
            remove_children(&mut stanza, |child| is_id_by(child, user));
            self.out.child_of("archive", ARCHIVE, &result(&id, message.stamp, stanza))?;
        }
        let after = page.looked.or(page.messages.last().map(|message| message.id));
        if after.is_some() && !page.complete {
            return Ok(Stage::Archive { after });
        }
        self.out.end_if_open("archive")?;
        Ok(if self.is_personal { Stage::NextRoom { after: None } } else { Stage::Done })
    }
}

/// §4.3.
fn credentials(credentials: &Credentials) -> impl Iterator<Item = Element> {
    [Mechanism::ScramSha1, Mechanism::ScramSha256, Mechanism::ScramSha512].into_iter().filter_map(
        |mechanism| {
            let keys = credentials.keys(mechanism.hash().filter(|hash| credentials.has(*hash))?);
            let child = |name: &str, text: String| Element::builder(name, SCRAM).append(text).build();
            let element = Element::builder("scram-credentials", SCRAM)
                .set(name!("mechanism"), mechanism.name())
                .append(child("iter-count", keys.iterations.to_string()))
                .append(child("salt", STANDARD.encode(&keys.salt)))
                .append(child("server-key", STANDARD.encode(&keys.server_key)))
                .append(child("stored-key", STANDARD.encode(&keys.stored_key)));
            Some(element.build())
        },
    )
}

/// JSON escapes the other characters that XML cannot carry.
fn json_element(name: &str, json: String) -> Element {
    let text = json.replace('\u{fffe}', "\\ufffe").replace('\u{ffff}', "\\uffff");
    Element::builder(name, EXTENSION).append(text).build()
}
