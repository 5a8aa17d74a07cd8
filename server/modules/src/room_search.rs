//! XEP-0433: Extended Channel Search. The service of the rooms searches its public ones. It also answers in the namespace that
//! preceded the XEP, which Gajim and Movim have used.

use std::cmp::Reverse;
use std::sync::Arc;

use althing_base::config::Config;
use althing_base::runtime::rate_limit::{Limiter, Rate};
use althing_engine::core::context::{NodeContext, State};
use althing_engine::core::effect::Effect;
use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View};
use althing_engine::routing::servers::strangers::site_of;
use althing_proto::form::{Answers, Field, FieldKind, Form};
use althing_proto::jid::{self, BareJid, Jid};
use althing_proto::ns;
use althing_proto::rsm::{self, PageRequest};
use althing_proto::stanza::{ErrorType, StanzaCondition, StanzaError};
use althing_proto::xml::build::BuilderExt;
use althing_proto::xml::{Element, name};
use althing_storage::{DescribePublicRooms, DescribedRoom, StorageError};

use super::archive::search::fold;
use super::rooms::operator::Options;
use super::rooms::options_in;
use super::roster::storage_failed;
use super::{Module, Spec};

/// The module.
pub(super) const MODULE: RoomSearch = RoomSearch;

pub(super) const SEARCH: &str = "urn:xmpp:channel-search:0:search";
pub(super) const OLDER_SEARCH: &str = "https://xmlns.zombofant.net/muclumbus/search/1.0";
const ERRORS: &str = "urn:xmpp:channel-search:0:error";
/// The only type of channels here.
const ROOMS: &str = "xep-0045";

/// Maximum number of pages of 250 rooms that one search examines.
const MAX_STORE_PAGES: usize = 20;
/// Maximum number of rooms in an answer.
const MAX_RESULTS: usize = 50;
/// Maximum size of the search terms, in bytes.
const MAX_TERMS_BYTES: usize = 256;
/// The searches of an account, or of another server.
const SEARCH_RATE: Rate = Rate::per_hour(1_800, 30);

/// The names in which the two namespaces differ.
struct Dialect {
    namespace: &'static str,
    form_type: &'static str,
    by_users: &'static str,
    by_address: &'static str,
    semi_anonymous: &'static str,
    non_anonymous: &'static str,
}

const CURRENT: Dialect = Dialect {
    namespace: SEARCH,
    form_type: "urn:xmpp:channel-search:0:search-params",
    by_users: "{urn:xmpp:channel-search:0:order}nusers",
    by_address: "{urn:xmpp:channel-search:0:order}address",
    semi_anonymous: "muc_semianonymous",
    non_anonymous: "{urn:xmpp:channel-search:0:anonymity}none",
};

const OLDER: Dialect = Dialect {
    namespace: OLDER_SEARCH,
    form_type: "https://xmlns.zombofant.net/muclumbus/search/1.0#params",
    by_users: "nusers",
    by_address: "address",
    semi_anonymous: "semi",
    non_anonymous: "none",
};

struct SearchRates(Limiter);

pub(super) struct RoomSearch;

impl Module for RoomSearch {
    fn spec(&self) -> Spec {
        Spec { name: "room_search", document: "XEP-0433", version: "0.1.0", title: "Extended Channel Search" }
    }

    fn interests(&self) -> &'static [Interest] {
        const { &[Interest::iq_get(SEARCH, At::ROOM_SERVICE), Interest::iq_get(OLDER_SEARCH, At::ROOM_SERVICE)] }
    }

    fn start(&self, _: &Config, state: &mut State) -> anyhow::Result<()> {
        state.add(SearchRates(Limiter::default()));
        Ok(())
    }

    fn process(&self, packet: &Packet, view: &View<'_>) -> Outcome {
        let stanza = &packet.stanza;
        let (Some(request), Some(from), Some(service)) = (stanza.payload(), stanza.from(), stanza.to())
        else {
            return Outcome::Pass;
        };

        let dialect: &'static Dialect = if request.has_ns(SEARCH) { &CURRENT } else { &OLDER };
        let Some(form) = request.get_child("x", ns::DATA_FORMS) else {
            // §4.2.1.
            let answer = Element::builder("search", dialect.namespace).append(dialect.form().to_element());
            return Outcome::reply(stanza.result(Some(answer.build())));
        };
        let search = match admit(view.node, from).and_then(|()| Search::read(dialect, request, form)) {
            Ok(search) => search,
            Err(error) => return Outcome::refuse(packet, error),
        };

        let node = Arc::clone(view.node);
        let packet = packet.clone();
        let service = service.to_bare();
        Outcome::background(async move {
            match search.run(&node, service).await {
                Ok(found) => {
                    vec![Effect::Route(packet.stanza.result(Some(dialect.result(&found, search.max))))]
                }
                Err(error) => storage_failed(&packet, &error),
            }
        })
    }
}

fn error(error_type: ErrorType, condition: StanzaCondition, detail: Element, text: &str) -> StanzaError {
    StanzaError { error_type, application: Some(Box::new(detail)), ..StanzaError::new(condition, text) }
}

fn bad_request(text: impl ToString) -> StanzaError {
    StanzaError::new(StanzaCondition::BadRequest, text.to_string())
}

/// §4.2.2.4.
fn admit(node: &NodeContext, from: &Jid) -> Result<(), StanzaError> {
    let searcher = if node.is_remote(from) {
        site_of(from.domain().as_str()).to_owned()
    } else {
        from.to_bare().to_string()
    };
    if node.state::<SearchRates>().0.admit(searcher, SEARCH_RATE) {
        return Ok(());
    }
    let detail = Element::builder("rate-limit", ERRORS)
        .set(name!("retry-after"), SEARCH_RATE.time_for(1).as_secs().to_string());
    Err(error(
        ErrorType::Wait,
        StanzaCondition::ResourceConstraint,
        detail.build(),
        "you are searching too often",
    ))
}

/// A room that matches.
struct Found {
    room: BareJid,
    occupants: u32,
    options: Options,
}

impl Dialect {
    fn form(&self) -> Form {
        let key = Field::list("key").labelled("Sort by").value(self.by_users);
        Form::ask("Search for rooms")
            .typed(self.form_type)
            .with(Field::text("q").labelled("Search for"))
            .with(Field::flag("all", false).labelled("List all rooms"))
            .with(Field::flag("sinname", true).labelled("Search in names"))
            .with(Field::flag("sindescription", true).labelled("Search in descriptions"))
            .with(Field::flag("sinaddr", true).labelled("Search in addresses"))
            .with(Field::text("min_users").labelled("Minimum number of occupants").value("0"))
            .with(
                key.option(Some("Number of occupants"), self.by_users)
                    .option(Some("Address"), self.by_address),
            )
    }

    /// The values of a submitted form.
    fn answers(&self, submission: &Form) -> Result<Answers, StanzaError> {
        if submission.value("key").is_some_and(|key| ![self.by_users, self.by_address].contains(&key)) {
            // §4.2.2.2.
            let detail = Element::bare("invalid-sort-key", ERRORS);
            return Err(error(
                ErrorType::Modify,
                StanzaCondition::FeatureNotImplemented,
                detail,
                "unknown sort order",
            ));
        }
        // The example of §4.2.1 has `sinaddr`, and the table of §6.1 `sinaddress`.
        let form =
            self.form().with(Field::flag("sinaddress", true)).with(Field::new(FieldKind::ListMulti, "types"));
        form.read(submission).map_err(bad_request)
    }

    /// §6.2. Gajim needs `<max/>`, and takes a shorter page for the last one.
    fn result(&self, found: &[Found], max: usize) -> Element {
        let child = |name: &str, text: &str| Element::builder(name, self.namespace).append(text).build();
        let item = |Found { room, occupants, options }: &Found| {
            let texts = [
                ("name", &options.name),
                ("description", &options.description),
                ("language", &options.language),
            ];
            let anonymity = if options.is_non_anonymous { self.non_anonymous } else { self.semi_anonymous };
            let is_open = !options.is_members_only && options.password.is_none();
            Element::builder("item", self.namespace)
                .set(name!("address"), room.as_str())
                .append_all(
                    texts
                        .into_iter()
                        .filter(|(_, text)| !text.is_empty())
                        .map(|(name, text)| child(name, text)),
                )
                .append(child("nusers", &occupants.to_string()))
                .append(child("service-type", ROOMS))
                .append(child("anonymity-mode", anonymity))
                .append_all(is_open.then(|| child("is-open", "true")))
                .build()
        };

        let position = |found: &Found| format!("{}/{}", found.occupants, found.room);
        let ends = found.first().map(position).zip(found.last().map(position));
        let mut page = rsm::page(ends.as_ref().map(|(first, last)| (first.as_str(), last.as_str())), None);
        page.append_child(Element::builder("max", ns::RSM).append(max.to_string()).build());
        Element::builder("result", self.namespace).append_all(found.iter().map(item)).append(page).build()
    }
}

/// The last room of the previous page.
struct Position {
    occupants: u32,
    room: BareJid,
}

impl Position {
    fn parse(text: &str) -> Option<Self> {
        let (occupants, room) = text.split_once('/')?;
        Some(Position { occupants: occupants.parse().ok()?, room: jid::parse(room).ok()?.into_bare() })
    }
}

struct Search {
    /// Without case and accents. Each has to occur in one of the searched texts.
    terms: Vec<String>,
    in_name: bool,
    in_description: bool,
    in_address: bool,
    min_occupants: u32,
    is_by_address: bool,
    after: Option<Position>,
    /// The size of the page; 0 if only other types of channels are wanted.
    max: usize,
}

impl Search {
    fn read(dialect: &Dialect, request: &Element, form: &Element) -> Result<Self, StanzaError> {
        let answers = dialect.answers(&Form::parse(form).map_err(bad_request)?)?;
        let text = answers.text("q");
        let terms: Vec<_> = text.replace('"', " ").split_whitespace().map(fold).collect();

        let refuse = |error_type, detail: &str, text: &str| {
            error(error_type, StanzaCondition::BadRequest, Element::bare(detail, ERRORS), text)
        };
        match (text.is_empty(), answers.flag("all")) {
            // §4.2.2.6.
            (false, true) => {
                return Err(refuse(ErrorType::Modify, "conflicting-fields", "give either q or all"));
            }
            // §4.2.2.3.
            (false, false) if terms.is_empty() || text.len() > MAX_TERMS_BYTES => {
                let text = format!("search terms may have at most {MAX_TERMS_BYTES} bytes in total");
                return Err(refuse(ErrorType::Modify, "invalid-search-terms", &text));
            }
            // §4.2.2.7. In the older namespace, this asks for all rooms.
            (true, false) if dialect.namespace == SEARCH => {
                return Err(refuse(ErrorType::Cancel, "no-search-conditions", "give q or all"));
            }
            _ => {}
        }

        let page = PageRequest::find(request).map_err(bad_request)?;
        if page.before.is_some() || page.index.is_some() {
            return Err(StanzaError::new(
                StanzaCondition::FeatureNotImplemented,
                "only sequential paging is supported",
            ));
        }

        let after = page.after.map(|after| Position::parse(&after).ok_or(StanzaCondition::ItemNotFound));
        let min_occupants = answers.get("min_users").map_or(Ok(0), |number| number.trim().parse());
        let is_on = |var: &str| answers.get(var).is_none() || answers.flag(var);
        let wants_rooms =
            answers.get("types").is_none() || answers.all("types").iter().any(|kind| kind == ROOMS);
        Ok(Search {
            terms,
            in_name: is_on("sinname"),
            in_description: is_on("sindescription"),
            in_address: is_on("sinaddr") && is_on("sinaddress"),
            min_occupants: min_occupants.map_err(|_| bad_request("min_users is not a number"))?,
            is_by_address: answers.get("key") == Some(dialect.by_address),
            after: after.transpose()?,
            max: if wants_rooms {
                page.max.map_or(MAX_RESULTS, |max| MAX_RESULTS.min(max as usize))
            } else {
                0
            },
        })
    }

    fn matching(&self, DescribedRoom { room, occupants, settings }: DescribedRoom) -> Option<Found> {
        let is_later = |after: &Position| rank(occupants, &room) > rank(after.occupants, &after.room);
        if occupants < self.min_occupants || !self.is_by_address && !self.after.as_ref().is_none_or(is_later)
        {
            return None;
        }
        // The list of public rooms can be ahead of the settings, or behind them.
        let options = options_in(&settings).filter(|options| options.is_public)?;
        let texts = [
            (self.in_name, options.name.as_str()),
            (self.in_description, options.description.as_str()),
            (self.in_address, room.as_str()),
        ];
        let searched: Vec<_> = texts.iter().filter(|(is_on, _)| *is_on).map(|(_, text)| fold(text)).collect();
        let matches = self.terms.iter().all(|term| searched.iter().any(|text| text.contains(term)));
        matches.then_some(Found { room, occupants, options })
    }

    async fn run(&self, node: &NodeContext, service: BareJid) -> Result<Vec<Found>, StorageError> {
        let start =
            self.after.as_ref().filter(|after| self.is_by_address && after.room.domain() == service.domain());
        let mut after = start.map(|after| after.room.clone()).unwrap_or(service);
        let mut found = Vec::new();
        for _ in 0..MAX_STORE_PAGES {
            let page = node.storage.ask(DescribePublicRooms { after }).await?;
            let next = if page.more { page.rows.last().map(|last| last.room.clone()) } else { None };
            found.extend(page.rows.into_iter().filter_map(|room| self.matching(room)));
            if !self.is_by_address {
                found.sort_by(|a, b| rank(a.occupants, &a.room).cmp(&rank(b.occupants, &b.room)));
            }
            found.truncate(self.max);
            match next {
                Some(next) if !self.is_by_address || found.len() < self.max => after = next,
                _ => break,
            }
        }
        Ok(found)
    }
}

/// The place of a room in the order by occupants.
fn rank(occupants: u32, room: &BareJid) -> (Reverse<u32>, &str) {
    (Reverse(occupants), room.as_str())
}
