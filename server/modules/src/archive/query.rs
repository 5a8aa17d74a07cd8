//! PURE: reads archive queries (XEP-0313 §4.1, §4.3), and creates the form with the supported fields.

use althing_proto::form::{Field, FieldKind, Form, FormError, FormKind};
use althing_proto::jid;
use althing_proto::ns;
use althing_proto::rsm::{self, PageRequest};
use althing_proto::stanza::{StanzaCondition, StanzaError};
use althing_proto::stanza_id::StanzaId;
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;
use althing_storage::{ArchiveQuery, ArchivedMessage};

use super::search::{FULL_TEXT_FIELD, Words};
use super::versions::{VERSIONS_FIELD, VersionFilter};

/// Maximum number of messages in a page. It is also the default if the client requests no number.
pub(crate) const PAGE: u32 = 250;

/// ejabberd's name for [`FULL_TEXT_FIELD`].
const WITH_TEXT_FIELD: &str = "withtext";

/// The namespace of a request, which its response repeats. Version 0.5 of the XEP differs only in this name.
pub(crate) fn namespace_of(request: &Element) -> &'static str {
    if request.has_ns(ns::LEGACY_MAM) { ns::LEGACY_MAM } else { ns::MAM }
}

/// A query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Query {
    /// The namespace of the query and its results.
    pub(crate) namespace: &'static str,
    /// The `queryid`. It is repeated in the results, so that the client can assign them to the query.
    pub(crate) id: Option<String>,
    /// The messages that the client wants.
    pub(crate) archive: ArchiveQuery,
    /// The conditions on their content.
    pub(crate) search: Search,
    /// The filter without the limits of the page, to count all messages that match. `None` without a filter, and in a search.
    pub(crate) count: Option<ArchiveQuery>,
    /// Whether the page is sent in reverse order (§4.3.5).
    pub(crate) flipped: bool,
}

/// The filters for which the store has no index, so that they need a scan.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Search {
    /// XEP-0431.
    words: Words,
    versions: VersionFilter,
}

impl Search {
    /// Whether the query needs no scan.
    pub(crate) fn is_empty(&self) -> bool {
        self.words.is_empty() && self.versions.is_empty()
    }

    pub(super) fn matches(&self, message: &ArchivedMessage) -> bool {
        (self.words.is_empty() || self.words.are_in(message))
            && (self.versions.is_empty() || self.versions.matches(message))
    }
}

impl Query {
    /// Reads the `<query/>` of a request.
    pub(crate) fn read(query: &Element) -> Result<Self, StanzaError> {
        let bad = |text: String| StanzaError::new(StanzaCondition::BadRequest, text);
        let namespace = namespace_of(query);

        let mut archive = ArchiveQuery::default();
        let mut search = Search::default();
        if let Some(form) = Form::find(query).map_err(|error: FormError| bad(error.to_string()))? {
            // ejabberd accepts either form type in both namespaces.
            if form.kind != FormKind::Submit || !matches!(form.form_type(), Some(ns::MAM | ns::LEGACY_MAM)) {
                return Err(bad(format!("expected a submitted form of type {namespace}")));
            }
            filter(&form, &mut archive, &mut search)?;
        }

        let count = (archive != ArchiveQuery::default() && search.is_empty()).then(|| archive.clone());

        let page = PageRequest::find(query).map_err(|error| bad(error.to_string()))?;
        if page.index.is_some() {
            // XEP-0059 §2.6: pages cannot be requested by their index.
            let text = "paging by index is not supported";
            return Err(StanzaError::new(StanzaCondition::FeatureNotImplemented, text));
        }
        archive.after.extend(page.after.as_deref().map(StanzaId::named));
        archive.backwards = page.before.is_some();
        archive.before.extend(page.before.as_deref().filter(|id| !id.is_empty()).map(StanzaId::named));
        archive.limit = page.max.map_or(PAGE, |max| max.min(PAGE));

        Ok(Query {
            namespace,
            id: query.attr("queryid").map(str::to_owned),
            archive,
            search,
            count,
            flipped: query.get_child("flip-page", namespace).is_some(),
        })
    }
}

/// §4.1: reads the fields of the form. All fields are optional, and unknown ones are refused (§4.1.5).
fn filter(form: &Form, archive: &mut ArchiveQuery, search: &mut Search) -> Result<(), StanzaError> {
    let bad = |text: &str| StanzaError::new(StanzaCondition::BadRequest, text);
    let time = |text: &str| {
        Timestamp::from_xep0082(text).ok_or_else(|| bad("a timestamp is not in XEP-0082 format"))
    };

    let mut texts = Vec::new();
    for field in &form.fields {
        let Some(var) = field.var.as_deref() else { continue };
        let mut values = field.values.iter().map(String::as_str);
        // A field without a value was not filled out.
        let value = if matches!(var, "FORM_TYPE" | "ids" | VERSIONS_FIELD) {
            None
        } else {
            values.next().filter(|text| !text.is_empty())
        };
        match (var, value) {
            ("FORM_TYPE", _) => {}
            ("ids", _) => archive.ids = values.map(StanzaId::named).collect(),
            ("with", Some(with)) => {
                archive.with = Some(jid::parse(with).map_err(|_| bad("'with' is not a valid address"))?)
            }
            ("start", Some(start)) => archive.start = Some(time(start)?),
            ("end", Some(end)) => archive.end = Some(time(end)?),
            ("after-id", Some(after)) => archive.after.push(StanzaId::named(after)),
            ("before-id", Some(before)) => archive.before.push(StanzaId::named(before)),
            (FULL_TEXT_FIELD | WITH_TEXT_FIELD, text) => texts.extend(text),
            (VERSIONS_FIELD, _) => {
                search.versions =
                    VersionFilter::new(&field.values).map_err(|error| bad(&error.to_string()))?
            }
            ("include-groupchat", Some("true" | "false" | "1" | "0")) => {}
            ("include-groupchat", Some(_)) => return Err(bad("'include-groupchat' must be true or false")),
            ("with" | "start" | "end" | "after-id" | "before-id" | "include-groupchat", None) => {}
            _ => {
                let text = format!("the field {var:?} is not known");
                return Err(StanzaError::new(StanzaCondition::FeatureNotImplemented, text));
            }
        }
    }

    search.words = Words::parse(&texts.join(" ")).map_err(|error| bad(&error.to_string()))?;
    Ok(())
}

/// §4.1.5: returns the form with all supported fields.
pub(crate) fn form(namespace: &'static str) -> Element {
    let text_field = if namespace == ns::LEGACY_MAM { WITH_TEXT_FIELD } else { FULL_TEXT_FIELD };
    let line = |var| Field::text(var);
    let form = Form::new(FormKind::Form)
        .typed(namespace)
        .with(Field::jid("with"))
        .with(line("start"))
        .with(line("end"))
        .with(line("before-id"))
        .with(line("after-id"))
        .with(Field::new(FieldKind::ListMulti, "ids"))
        .with(Field::new(FieldKind::Boolean, "include-groupchat"))
        .with(line(text_field));
    let mut form = form.to_element();
    for field in form.children_mut().filter(|field| field.attr("var") == Some("ids")) {
        field.append_child(rsm::open_list());
    }
    Element::builder("query", namespace).append(form).build()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "000102030405060708090a0b0c0d0e0f";

    fn read(content: &str) -> Result<Query, StanzaCondition> {
        let xml = format!("<query xmlns='urn:xmpp:mam:2' queryid='q'>{content}</query>");
        Query::read(&xml.parse().unwrap()).map_err(|error| error.condition)
    }

    fn fields(fields: &[(&str, &[&str])]) -> String {
        let field = |(var, values): &(&str, &[&str])| {
            let values: String = values.iter().map(|value| format!("<value>{value}</value>")).collect();
            format!("<field var='{var}'>{values}</field>")
        };
        let fields: String =
            [("FORM_TYPE", &["urn:xmpp:mam:2"][..])].iter().chain(fields).map(field).collect();
        format!("<x xmlns='jabber:x:data' type='submit'>{fields}</x>")
    }

    fn set(content: &str) -> String {
        format!("<set xmlns='http://jabber.org/protocol/rsm'>{content}</set>")
    }

    #[test]
    fn a_query_is_read_with_all_its_fields() {
        let whole = read("").unwrap();
        assert_eq!(whole.id.as_deref(), Some("q"));
        assert_eq!(whole.archive, ArchiveQuery { limit: PAGE, ..ArchiveQuery::default() });
        assert!(!whole.flipped && whole.count.is_none());

        let form = fields(&[
            ("with", &["a@b"]),
            ("start", &["1970-01-01T00:00:01Z"]),
            ("end", &["1970-01-01T01:00:02+01:00"]),
            ("after-id", &[ID]),
            ("before-id", &[ID]),
            ("ids", &[ID, ID]),
            ("include-groupchat", &["false"]),
        ]);
        let other = "ffffffffffffffffffffffffffffffff";
        let found =
            read(&format!("{form}{}<flip-page/>", set(&format!("<max>7</max><after>{other}</after>"))));
        let found = found.unwrap();
        assert!(found.flipped);
        let id = ID.parse().unwrap();
        let other = other.parse().unwrap();
        let expected = ArchiveQuery {
            with: Some(jid::parse("a@b").unwrap()),
            start: Some(Timestamp::from_millis(1_000)),
            end: Some(Timestamp::from_millis(2_000)),
            after: vec![id, other],
            before: vec![id],
            ids: vec![id, id],
            limit: 7,
            backwards: false,
            name: None,
        };
        // XEP-0059 §2.6: the `<after/>` of the page does not change the number of matching messages.
        let filter = ArchiveQuery { after: vec![id], limit: 0, ..expected.clone() };
        assert_eq!((found.archive, found.count), (expected, Some(filter)));
    }

    #[test]
    fn the_last_page_is_asked_for_by_an_empty_before_and_a_page_has_a_bound() {
        let last = read(&set("<max>100000</max><before/>")).unwrap().archive;
        assert_eq!((last.backwards, last.before.len(), last.limit), (true, 0, PAGE));
        let before = read(&set(&format!("<before>{ID}</before>"))).unwrap().archive;
        assert_eq!((before.backwards, before.before.len()), (true, 1));
        assert_eq!(read(&set("<max>0</max>")).unwrap().archive.limit, 0);
        let form = read(&fields(&[("before-id", &[ID])])).unwrap().archive;
        assert!(!form.backwards, "the field only filters");
        assert!(read(&fields(&[("with", &[]), ("start", &[""])])).is_ok(), "not filled out");
    }

    #[test]
    fn what_is_wrong_is_told() {
        use StanzaCondition::{BadRequest, FeatureNotImplemented};
        for (content, condition) in [
            (fields(&[("start", &["yesterday"])]), BadRequest),
            (fields(&[("with", &["@"])]), BadRequest),
            (fields(&[("include-groupchat", &["perhaps"])]), BadRequest),
            (fields(&[("{urn:x}text", &["x"])]), FeatureNotImplemented),
            (set("<max>x</max>"), BadRequest),
            (set("<index>3</index>"), FeatureNotImplemented),
            ("<x xmlns='jabber:x:data' type='submit'/>".to_owned(), BadRequest),
            (fields(&[]).replace("submit", "form"), BadRequest),
        ] {
            assert_eq!(read(&content), Err(condition), "{content}");
        }
    }

    #[test]
    fn the_form_has_all_fields_and_the_list_is_open() {
        let xml = String::from(&form(ns::MAM));
        for var in ["with", "start", "end", "before-id", "after-id", "ids", "include-groupchat"] {
            assert!(
                xml.contains(&format!("var='{var}'")) || xml.contains(&format!("var=\"{var}\"")),
                "{xml}"
            );
        }
        assert!(xml.contains("<open/>") && !xml.contains("required"), "{xml}");
    }
}
