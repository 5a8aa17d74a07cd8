//! XEP-0227: Portable Import/Export Format for XMPP-IM Servers, with the deviations of the servers that write it.

use std::collections::HashSet;
use std::fs::File;
use std::io::BufReader;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use althing_proto::foreign::document::Document;
use althing_proto::ns;
use althing_proto::sasl::Mechanism;
use althing_proto::xml::Element;
use althing_proto::xml::build::ElementExt;

use percent_encoding::percent_decode_str;

use super::althing::{self, NAMESPACE as ALTHING};
use super::elements::{self, Contact, EncodedKeys, attribute, into_client, time};
use super::index::{Entry, Index};
use super::output::{Failure, Outcome, Output};
use super::profile::Profile;
use super::{EXPECTED, ejabberd, entries, read_start, tigase, unknown, unreadable};
use crate::model::{OpenError, Position, Record, Setting, Sink, Source, Stopped};

/// §4, and the namespace of the versions before 1.0.
const PIE: [&str; 2] = ["urn:xmpp:pie:0", "http://www.xmpp.org/extensions/xep-0227.html#ns"];
const FORMAT: &str = PIE[0];
/// §4.3.
const SCRAM: &str = "urn:xmpp:pie:0#scram";
/// §4.11.
const ARCHIVE: &str = "urn:xmpp:pie:0#mam";
/// §5.
const XINCLUDE: &str = "http://www.w3.org/2001/XInclude";
/// The attributes that Prosody adds to a user.
const PROSODY: &str = "http://prosody.im/protocol/extended-xep0227";
/// Maximum number of open elements and included files, which are read by recursion.
const DEPTH: usize = 32;

const MISSING_FROM_EJABBERD: &str = "ejabberd's XEP-0227 export has no archives, rooms or PEP (OMEMO keys): import its SQL database, or the \
     output of `ejabberdctl dump`";

const MISSING_FROM_OPENFIRE: &str = "Openfire's XEP-0227 export does not say who is locked out: import its database instead, or run \
     `althing user disable` for those users before clients connect";

/// A file, or a folder of files.
pub(super) struct Export {
    path: PathBuf,
    /// The canonical path of the folder that includes must not leave.
    folder: PathBuf,
    is_folder: bool,
}

/// The namespace of an element. Those of the format, which a file may also leave out, are all `FORMAT`.
fn namespace(element: &Element) -> String {
    let is_format = ["", ns::CLIENT].iter().chain(&PIE).any(|namespace| element.is_ns(namespace));
    if is_format { FORMAT.to_owned() } else { element.ns() }
}

/// The root element of a file, without its content.
fn root(path: &Path) -> Outcome<Element> {
    let mut document = Document::new(BufReader::new(File::open(path)?));
    Ok(document.enter()?.ok_or("the file has no element")?)
}

fn is_root(element: &Element) -> bool {
    ["server-data", "host"].contains(&element.name()) && namespace(element) == FORMAT
}

fn is_xml_file(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("xml")) && path.is_file()
}

/// ejabberd names the files of its export by the time, such as `20260131-120000.xml`.
fn is_named_by_ejabberd(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_number =
        |text: &str, digits| text.len() == digits && text.bytes().all(|byte| byte.is_ascii_digit());
    let stamp = name.split(['_', '.']).next().and_then(|stamp| stamp.split_once('-'));
    stamp.is_some_and(|(day, time)| is_number(day, 8) && is_number(time, 6))
}

/// Refuses a file whose declaration names an encoding other than UTF-8.
fn check_encoding(path: &Path) -> Result<(), OpenError> {
    let start = String::from_utf8_lossy(&read_start(path)?).to_ascii_uppercase();
    let declaration = start.split_once("<?XML ").and_then(|(_, rest)| rest.split_once("?>"));
    let value =
        declaration.and_then(|(inside, _)| inside.split_once("ENCODING")?.1.split(['"', '\'']).nth(1));
    match value.map(str::escape_debug).map(|name| name.to_string()).as_deref() {
        None | Some("UTF-8" | "UTF8" | "US-ASCII" | "ASCII") => Ok(()),
        Some(name) => Err(unknown(
            path,
            &format!("is declared as {name}. Convert it with `iconv -f {name} -t UTF-8`, and declare UTF-8"),
        )),
    }
}

impl Export {
    pub(super) fn of_file(path: &Path) -> Result<Self, OpenError> {
        check_encoding(path)?;
        let problem = match root(path) {
            Ok(root) if is_root(&root) => {
                let mut folder = path.canonicalize().map_err(unreadable(path))?;
                folder.pop();
                return Ok(Export { path: path.to_owned(), folder, is_folder: false });
            }
            Ok(root) if ["Openfire", "Wildfire"].contains(&root.name()) => {
                "has Openfire's own format. Import its database, or export again with the option XEP-0227"
                    .to_owned()
            }
            Ok(root) => format!(
                "begins with <{}>, and not with <server-data xmlns='{FORMAT}'>. {EXPECTED}",
                root.name()
            ),
            Err(Failure::Damaged(damage)) => format!("is not valid XML: {damage}"),
            Err(Failure::Broken(_) | Failure::Fatal(_) | Failure::Stopped) => {
                format!("has no XML element. {EXPECTED}")
            }
        };
        Err(unknown(path, &problem))
    }

    /// `None` if the folder has no XML files.
    pub(super) fn of_folder(path: &Path) -> Result<Option<Self>, OpenError> {
        let mut refusal = None;
        for file in entries(path).map_err(unreadable(path))? {
            let file = file.map_err(unreadable(path))?;
            match is_xml_file(&file).then(|| Export::of_file(&file)) {
                Some(Ok(_)) => {
                    let folder = path.canonicalize().map_err(unreadable(path))?;
                    return Ok(Some(Export { path: path.to_owned(), folder, is_folder: true }));
                }
                Some(Err(error)) => refusal = Some(error),
                None => {}
            }
        }
        refusal.map_or(Ok(None), Err)
    }
}

impl Source for Export {
    fn description(&self) -> String {
        if self.is_folder { "a folder of XEP-0227 files" } else { "a XEP-0227 file" }.to_owned()
    }

    fn read(&mut self, sink: &mut dyn Sink) -> Result<(), Stopped> {
        let mut out = Output::new(sink, &self.path);
        let mut walk = Walk { folder: self.folder.clone(), ..Walk::default() };
        let outcome = match self.is_folder {
            true => walk.read_folder(&self.path, &mut out),
            false => walk.read_file(&self.path, &Level::Server, &mut out),
        };
        out.settle(outcome)
    }
}

/// The element whose children are read.
#[derive(Clone)]
enum Level {
    Server,
    Host(String),
    User {
        host: String,
    },
    Roster,
    Private,
    Waiting,
    Archive,
    NodeSettings,
    Nodes,
    Items {
        node: String,
    },
    /// The levels of Tigase: the earlier items of a node, the rooms of a host, a room and its affiliations.
    NodeHistory,
    Rooms,
    Room {
        jid: String,
    },
    Affiliations,
    /// The levels of Althing, which also has rooms: a node of a pubsub service, and an uploaded file.
    ServiceNode,
    Upload,
}

struct Input {
    path: Arc<Path>,
    document: Document<BufReader<File>>,
    /// How many of its bytes the progress has counted.
    counted: u64,
}

#[derive(Default)]
struct Walk {
    folder: PathBuf,
    /// The device and inode of each file that was opened. A file is read once, so includes cannot multiply the work.
    seen: HashSet<(u64, u64)>,
    depth: usize,
    done: u64,
    /// The sizes of the files that were opened, and of those in the folder.
    opened: u64,
    listed: u64,
    /// The PEP nodes of the current user that have a configuration, and whether one of them may be lost.
    nodes: HashSet<String>,
    has_lost_node: bool,
    /// Whether the configuration of the current room is read. Without it, the room's data would be given to the owner before it.
    has_room: bool,
    warnings: HashSet<&'static str>,
}

impl Walk {
    fn warn_once(&mut self, text: &'static str, out: &mut Output<'_>) -> Outcome {
        if self.warnings.insert(text) { out.warn(text) } else { Ok(()) }
    }

    /// Reads the main files, and then the files of hosts that none of them includes.
    fn read_folder(&mut self, folder: &Path, out: &mut Output<'_>) -> Outcome {
        let mut index = Index::new()?;
        out.each(entries(folder)?, |out, file| {
            let file = file?;
            out.move_to(file.as_path(), Position::Whole);
            if !is_xml_file(&file) {
                return if file.is_dir() {
                    Ok(())
                } else {
                    out.skip("files whose names do not end in .xml are not read")
                };
            }
            self.listed += file.metadata()?.len();
            // A damaged file is reported when it is read.
            let host =
                if root(&file).is_ok_and(|root| root.name() == "server-data") { "1" } else { "2" }.to_owned();
            index.add(&Entry { host, owner: file.to_string_lossy().into_owned(), file, ..Entry::default() })
        })?;

        index.visit(out, |out, entry| {
            out.move_to(entry.file.as_path(), Position::Whole);
            let outcome = match entry.file.metadata() {
                Ok(file) if self.seen.contains(&(file.dev(), file.ino())) => Ok(()),
                _ => self.read_file(&entry.file, &Level::Server, out),
            };
            Ok(out.settle(outcome)?)
        })
    }

    fn read_file(&mut self, path: &Path, level: &Level, out: &mut Output<'_>) -> Outcome {
        check_encoding(path).map_err(|error| error.to_string())?;
        let file = File::open(path)?;
        let metadata = file.metadata()?;
        if !self.seen.insert((metadata.dev(), metadata.ino())) {
            return Err(format!("{} is included more than once", path.display()).into());
        }
        if metadata.len() == 0 {
            return Err(format!("{} is empty", path.display()).into());
        }
        if is_named_by_ejabberd(path) {
            self.warn_once(MISSING_FROM_EJABBERD, out)?;
        }
        self.opened += metadata.len();
        let mut input =
            Input { path: path.into(), document: Document::new(BufReader::new(file)), counted: 0 };
        self.read_children(&mut input, level.clone(), out)
    }

    fn read_children(&mut self, input: &mut Input, mut level: Level, out: &mut Output<'_>) -> Outcome {
        self.depth += 1;
        while let Some(entered) = input.document.enter().transpose() {
            out.move_to(Arc::clone(&input.path), Position::Line(input.document.line()));
            let outcome = entered.map_err(Failure::from).and_then(|tag| {
                // The end tag of a user is missing. What follows does not belong to that user.
                if let Level::User { host } = &level
                    && tag.name() == "user"
                    && namespace(&tag) == FORMAT
                {
                    level = Level::Host(host.clone());
                }
                self.read_element(input, &level, &tag, out)
            });
            self.has_lost_node |= outcome.is_err()
                && matches!(level, Level::User { .. } | Level::ServiceNode | Level::NodeSettings);
            out.settle(outcome)?;
            self.done +=
                input.document.offset() - std::mem::replace(&mut input.counted, input.document.offset());
            out.progress(self.done, self.opened.max(self.listed));
        }
        self.depth -= 1;
        Ok(())
    }

    /// Reads the element that the document has entered, and leaves it.
    fn read_element(
        &mut self,
        input: &mut Input,
        level: &Level,
        tag: &Element,
        out: &mut Output<'_>,
    ) -> Outcome {
        let namespace = namespace(tag);
        let inner = match (level, tag.name(), namespace.as_str()) {
            _ if self.depth > DEPTH => Err("elements or includes are nested too deeply".into()),
            (Level::Server, "server-data", FORMAT) => Ok(Level::Server),
            (Level::Server, "host", FORMAT) => attribute(tag, "jid").map(Level::Host),
            (Level::Host(host), "user", FORMAT) => self.begin_user(tag, host, out),

            (Level::User { .. }, "query", ns::ROSTER) => Ok(Level::Roster),
            (Level::User { .. }, "query", ns::PRIVATE) => Ok(Level::Private),
            (Level::User { .. }, "offline-messages", FORMAT) => Ok(Level::Waiting),
            (Level::User { .. }, "archive", ARCHIVE) => Ok(Level::Archive),
            (Level::User { .. } | Level::ServiceNode, "pubsub", ns::PUBSUB_OWNER) => Ok(Level::NodeSettings),
            (Level::User { .. } | Level::ServiceNode, "pubsub", ns::PUBSUB) => Ok(Level::Nodes),
            (Level::Nodes, "items", ns::PUBSUB) => self.begin_items(tag, out),
            (Level::Nodes, "archive", ARCHIVE) => Ok(Level::NodeHistory),

            (Level::Host(_), "muc", tigase::MUC) => {
                // Tigase uses the prefix here without declaring it.
                input.document.declare("xi", XINCLUDE);
                Ok(Level::Rooms)
            }
            (Level::Server, "node", ALTHING) => {
                self.nodes = HashSet::new();
                self.has_lost_node = false;
                althing::service_node(tag).and_then(|node| out.put(node)).map(|()| Level::ServiceNode)
            }
            (Level::Host(_), "upload", ALTHING) => {
                althing::file(tag).and_then(|file| out.put(file)).map(|()| Level::Upload)
            }
            (Level::Rooms, "room", FORMAT | tigase::MUC) | (Level::Server, "room", ALTHING) => {
                self.has_room = false;
                attribute(tag, "jid").map(|jid| Level::Room { jid })
            }
            (Level::Room { .. }, name, _) if !["config", "x"].contains(&name) && !self.has_room => {
                Err("the room has no configuration before this data".into())
            }
            (Level::Room { .. }, "affiliations", _) | (Level::Room { .. }, "query", ns::MUC_ADMIN) => {
                Ok(Level::Affiliations)
            }
            (Level::Room { .. }, "archive", ARCHIVE) => Ok(Level::Archive),

            // §5: deeper down, it can be data of the user.
            (Level::Server | Level::Host(_) | Level::User { .. } | Level::Rooms, "include", XINCLUDE) => {
                input.document.skip()?;
                return self.read_file(&self.included(tag, &input.path)?, level, out);
            }
            _ => return self.read_data(&mut input.document, level, tag, out),
        };

        match inner {
            Ok(inner) => {
                let is_user = matches!(inner, Level::User { .. });
                self.read_children(input, inner, out)?;
                if is_user { Ok(out.end_user()?) } else { Ok(()) }
            }
            Err(Failure::Stopped) => Err(Failure::Stopped),
            Err(failure) => {
                out.settle(Err(failure))?;
                Ok(input.document.skip()?)
            }
        }
    }

    /// The file that an `<include/>` in the file `base` names.
    fn included(&self, include: &Element, base: &Path) -> Outcome<PathBuf> {
        let href = attribute(include, "href")?;
        let refuse = |why: String| Failure::from(format!("the include of `{}` {why}", href.escape_debug()));
        if include.attr("xpointer").is_some() || include.attr("parse").is_some_and(|parse| parse != "xml") {
            return Err(refuse("has `xpointer` or `parse`, which are not supported".to_owned()));
        }
        let base = base.canonicalize()?;
        let beside = base.parent().unwrap_or(&self.folder);
        let standard = beside.join(&*percent_decode_str(&href).decode_utf8_lossy());
        // Tigase writes paths without escapes, and from the folder of the main file.
        let others = [beside.join(&href), standard.clone(), self.folder.join(&href)];
        match others.into_iter().find(|path| path.exists()).unwrap_or(standard).canonicalize() {
            Ok(path) if path.starts_with(&self.folder) && path.is_file() => Ok(path),
            Ok(_) => Err(refuse(format!("is not a file within {}", self.folder.display()))),
            Err(error) => Err(refuse(format!("cannot be read: {error}. Copy all files of the export"))),
        }
    }

    fn begin_user(&mut self, user: &Element, host: &str, out: &mut Output<'_>) -> Outcome<Level> {
        let name = attribute(user, "name")?;
        out.end_user()?;
        out.put(Record::User { name: name.clone(), host: host.to_owned() })?;
        self.nodes = HashSet::new();
        self.has_lost_node = false;
        out.profile = Some(Profile::default());

        out.put_all((user.attr_ns(PROSODY, "disabled") == Some("true")).then_some(Record::Disabled))?;
        if let Some(status) = user.attr_ns(tigase::USER, "status") {
            out.put_all(tigase::is_disabled(status).then_some(Record::Disabled))?;
            self.warn_once(tigase::MISSING, out)?;
        }
        if user.attr("password") == Some(name.as_str()) {
            self.warn_once(MISSING_FROM_OPENFIRE, out)?;
        }

        let created = user.attr_ns(PROSODY, "created").and_then(|seconds| seconds.parse().ok());
        out.put_all(created.map(elements::from_seconds).map(Record::Created))?;
        out.each(user.attr("password").filter(|password| !password.is_empty()), |out, password| {
            match password.strip_prefix("scram:") {
                Some(values) => out.put(old_ejabberd_keys(values)?),
                // Anybody could log in.
                None if password == name => out.skip(
                    "passwords that equal the user's name are not imported, because Openfire exports the name if it has \
                     only a hash: set them with `althing user passwd`",
                ),
                None => out.put_all(ejabberd::plain_password(password)),
            }
        })?;
        Ok(Level::User { host: host.to_owned() })
    }

    fn begin_items(&mut self, items: &Element, out: &mut Output<'_>) -> Outcome<Level> {
        let node = attribute(items, "node")?;
        // The lost configuration may have made the node private.
        if self.has_lost_node && self.nodes.insert(node.clone()) {
            let fields = [("pubsub#access_model", "whitelist"), ("pubsub#max_items", "max")];
            let config = fields.map(|(var, value)| elements::setting(var.to_owned(), [value])).into();
            out.put(Record::Node { node: node.clone(), config })?;
        }
        Ok(Level::Items { node })
    }

    /// Reads an element that is parsed as a whole.
    fn read_data(
        &mut self,
        document: &mut Document<BufReader<File>>,
        level: &Level,
        tag: &Element,
        out: &mut Output<'_>,
    ) -> Outcome {
        let namespace = namespace(tag);
        let record = match (level, tag.name(), namespace.as_str()) {
            (Level::User { .. }, "scram-credentials", SCRAM) => {
                return self.read_keys(&document.complete()?, out);
            }
            (Level::User { .. }, "plain-credentials", tigase::PLAIN) => {
                tigase::password(&document.complete()?)?
            }
            (Level::User { .. }, "account", ALTHING) => {
                return althing::read_account(document.complete().map_err(Failure::from), out);
            }
            (Level::User { .. }, "plugin-value", ALTHING) => {
                return althing::read_plugin_value(&document.complete()?, out);
            }

            (Level::Server, "domain", ALTHING) => {
                // Without its settings, an isolated domain could be imported into an open one.
                let domain = document.complete().map_err(Failure::from).and_then(|it| althing::domain(&it));
                domain
                    .map_err(|_| Failure::Fatal("<domain> is corrupt: export the domain again".to_owned()))?
            }
            (Level::Server, "domain-settings", ALTHING) => althing::own_settings(&document.complete()?)?,
            (Level::Server, "group", ALTHING) => althing::group(&document.complete()?)?,
            (Level::Upload, "chunk", ALTHING) => althing::file_chunk(&document.complete()?)?,

            (Level::Room { jid }, "x", ns::DATA_FORMS) => {
                let room = althing::room(jid, &document.complete()?)?;
                self.has_room = true;
                room
            }
            (Level::Room { .. }, "subject", FORMAT) => althing::subject(&document.complete()?)?,
            (Level::Room { .. }, "state", ALTHING) => althing::room_state(&document.complete()?)?,
            (Level::Room { .. }, "mute", ALTHING) => althing::room_mute(&document.complete()?)?,
            (Level::Affiliations, "item", ns::MUC_ADMIN) => {
                return althing::read_member(&document.complete()?, out);
            }

            (Level::User { .. }, "query", ns::PRIVACY) => return read_privacy(&document.complete()?, out),
            (Level::User { .. } | Level::Room { .. }, "vCard", ns::VCARD) => {
                Record::Vcard(document.complete()?)
            }
            (Level::User { .. }, "prefs", ns::MAM) => Record::ArchivePreferences(document.complete()?),
            // Prosody leaves out the namespace.
            (Level::User { .. }, "presence", FORMAT | ns::SERVER)
                if tag.attr("type") == Some("subscribe") =>
            {
                Record::SubscriptionRequest(into_client(document.complete()?, &PIE))
            }
            (Level::User { .. }, "presence-withdrawn", ALTHING) => {
                Record::PresenceWithdrawnFrom(attribute(&document.complete()?, "jid")?)
            }

            (Level::Roster, "item", ns::ROSTER) => {
                let item = document.complete()?;
                if item.get_child("group", ns::ROSTER).is_some_and(|group| group.text().is_empty()) {
                    self.warn_once(MISSING_FROM_OPENFIRE, out)?;
                }
                return read_contact(&item, out);
            }
            (Level::Private, ..) => Record::Private(document.complete()?),
            (Level::Waiting, "message", FORMAT | ns::SERVER) => {
                Record::Waiting { stamp: None, message: into_client(document.complete()?, &PIE) }
            }
            (Level::Archive, "result", _) => archived(document.complete()?)?,

            (Level::NodeSettings, "configure", ns::PUBSUB_OWNER) => {
                return self.read_node(&document.complete()?, out);
            }
            (Level::NodeSettings, "affiliations" | "subscriptions", ns::PUBSUB_OWNER) => {
                return read_node_list(&document.complete()?, out);
            }
            (Level::Items { node }, "item", ns::PUBSUB) => item(node, document.complete()?)?,
            (Level::NodeHistory, "result", _) => {
                document.skip()?;
                return out.omit("only the current items of a PEP node are imported, not its change history");
            }

            (Level::Room { jid }, "config", _) => {
                let config = document.complete()?;
                let form = config.get_child("x", ns::DATA_FORMS).ok_or("<config> has no form")?;
                let room = tigase::room(jid, settings(form))?;
                self.has_room = true;
                room
            }
            (Level::Affiliations, "affiliation", _) => {
                document.skip()?;
                let jid = attribute(tag, "jid")?;
                let affiliation = attribute(tag, "affiliation")?;
                Record::RoomAffiliation { jid, affiliation, nick: tag.attr("nick").map(str::to_owned) }
            }

            (_, name, _) => {
                document.skip()?;
                return out.skip(&format!(
                    "<{name} xmlns='{}'/> is not imported at this place",
                    tag.ns().escape_debug()
                ));
            }
        };
        out.put(record)
    }

    /// §4.3.
    fn read_keys(&mut self, credentials: &Element, out: &mut Output<'_>) -> Outcome {
        let Some(hash) =
            Mechanism::from_name(&attribute(credentials, "mechanism")?).and_then(Mechanism::hash)
        else {
            return out.skip("keys for mechanisms other than SCRAM-SHA-1, -256 and -512 are not imported");
        };
        let text = |name| credentials.get_child(name, SCRAM).map(Element::text).unwrap_or_default();
        let keys = EncodedKeys {
            hash,
            iterations: text("iter-count").trim().parse().ok(),
            salt: &text("salt"),
            stored_key: &text("stored-key"),
            server_key: &text("server-key"),
        };
        if keys.is_encoded_twice() {
            self.warn_once(MISSING_FROM_EJABBERD, out)?;
        }
        out.put(keys.to_record()?)
    }

    /// §4.10.1.
    fn read_node(&mut self, configure: &Element, out: &mut Output<'_>) -> Outcome {
        let node = attribute(configure, "node")?;
        let config = configure.get_child("x", ns::DATA_FORMS).map(settings).unwrap_or_default();
        self.nodes.insert(node.clone());
        out.put(Record::Node { node, config })
    }
}

/// The options in a form. For one that has its default, Prosody writes a field without a value, and Tigase may write an empty one.
fn settings(form: &Element) -> Vec<Setting> {
    let settings = form.children().filter_map(|field| {
        let values = field.children().filter(|value| value.name() == "value").map(Element::text);
        Some(elements::setting(field.attr("var")?.to_owned(), values.filter(|value| !value.is_empty())))
    });
    settings
        .filter(|field| field.var != "FORM_TYPE" && !field.values.is_empty() && !tigase::is_default(field))
        .collect()
}

/// §4.10.1.
fn read_node_list(list: &Element, out: &mut Output<'_>) -> Outcome {
    let node = attribute(list, "node")?;
    out.each(list.children(), |out, entry| {
        let node = node.clone();
        let jid = attribute(entry, "jid")?;
        out.put(match list.name() {
            "affiliations" => {
                Record::NodeAffiliation { node, jid, affiliation: attribute(entry, "affiliation")? }
            }
            // Prosody calls the attribute `subscribed`.
            _ => {
                let state = attribute(entry, "subscription").or_else(|_| attribute(entry, "subscribed"))?;
                Record::NodeSubscription { node, jid, state }
            }
        })
    })
}

/// `[HASH,]STORED_KEY,SERVER_KEY,SALT,ITERATIONS`, which older versions of ejabberd write as the password.
fn old_ejabberd_keys(values: &str) -> Outcome<Record> {
    let values: Vec<&str> = values.split(',').collect();
    let (hash, rest) = if values.len() == 5 { (values[0], &values[1..]) } else { ("sha", &values[..]) };
    let &[stored_key, server_key, salt, iterations] = rest else {
        return Err("the password begins with `scram:`, but does not have its four values".into());
    };
    let hash = elements::erlang_hash(hash)?;
    let iterations = iterations.parse().ok();
    EncodedKeys { hash, iterations, salt, stored_key, server_key }.to_record()
}

/// An item that groups have changed contains the user's own version, if there is one. The imported groups add the rest again.
fn read_contact(item: &Element, out: &mut Output<'_>) -> Outcome {
    // Exports of 0.9.0 and earlier have no `<presence-withdrawn/>`. A subscription `to` proves nothing, since visible groups grant it.
    if item.has_child("without-groups", ALTHING) {
        let subscription = item.attr("subscription").unwrap_or("none");
        if matches!(subscription, "none" | "from") {
            out.put(Record::PresenceWithdrawnBy(attribute(item, "jid")?))?;
        }
        if subscription == "none" {
            out.put(Record::PresenceWithdrawnFrom(attribute(item, "jid")?))?;
        }
    }

    match item
        .get_child("without-groups", ALTHING)
        .map_or(Some(item), |own| own.get_child("item", ns::ROSTER))
    {
        Some(own) => out.put(contact(own)?),
        None => out.omit("contacts from a shared roster group come with that group"),
    }
}

/// §4.4. Openfire writes an empty group for a contact without groups.
fn contact(item: &Element) -> Outcome<Record> {
    let groups: Vec<String> =
        item.children().filter(|group| group.is("group", ns::ROSTER)).map(Element::text).collect();
    let contact = Contact {
        jid: &attribute(item, "jid")?,
        name: item.attr("name"),
        subscription: item.attr("subscription"),
        is_asked: item.attr("ask") == Some("subscribe"),
        is_approved: matches!(item.attr("approved"), Some("true" | "1")),
        groups: groups.iter().map(String::as_str).collect(),
    };
    Ok(contact.into_record())
}

/// §4.8.
fn read_privacy(query: &Element, out: &mut Output<'_>) -> Outcome {
    out.each(query.children(), |out, child| match (child.name(), child.attr("name")) {
        ("list", _) => {
            out.put(elements::privacy_list(&attribute(child, "name")?, child.children().cloned().collect()))
        }
        ("default", name) => out.put_all(name.map(|name| Record::DefaultPrivacyList(name.to_owned()))),
        _ => out.omit("the active privacy list belongs to a session, and is not imported"),
    })
}

/// §4.10.2.
fn item(node: &str, mut item: Element) -> Outcome<Record> {
    let node = node.to_owned();
    let id = attribute(&item, "id")?;
    let published = time(&item, "published")?;
    let publisher = item.attr("publisher").map(str::to_owned);
    match item.unshift_child() {
        Some(payload) => Ok(Record::Item { node, id, published, publisher, payload }),
        // Only Althing writes the time, and its nodes can have such items (XEP-0060 §4.3).
        None if published.is_some() => Ok(Record::EmptyItem { node, id, published, publisher }),
        None => Err("<item> has no payload".into()),
    }
}

/// §4.11. In the archive of a room, Tigase adds the attribute `sender`, and Althing `author`.
fn archived(mut result: Element) -> Outcome<Record> {
    let mut forwarded = result.remove_child("forwarded", ns::FORWARD).ok_or("<result> has no <forwarded>")?;
    let delay = forwarded.get_child("delay", ns::DELAY).ok_or("<forwarded> has no <delay>")?;
    let stamp = time(delay, "stamp")?.ok_or("<delay> has no `stamp`")?;
    let message = forwarded.take_contents_as_children().find(|child| child.name() == "message");
    let message = into_client(message.ok_or("<forwarded> has no <message>")?, &[ns::FORWARD]);
    let id = result.attr("id").map(str::to_owned);
    let author = result.attr("sender").or(result.attr("author")).map(str::to_owned);
    Ok(Record::Archived { id, stamp, author, message })
}
