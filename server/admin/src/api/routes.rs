//! PURE: finds the operation of a request, and joins path, query, header and body to its input.

use std::sync::LazyLock;

use hyper::HeaderMap;
use schemars::SchemaGenerator;
use serde_json::{Map, Value};

use super::syntax::{SyntaxError, body_fields, decode, make_integers, matches_path, parameter, query_pairs};
use crate::operations::{Entry, Error, ErrorKind, Method, entries};

/// The field of an input that is a header, and the name of this header.
const IDEMPOTENCY_FIELD: &str = "idempotency_key";
pub(super) const IDEMPOTENCY_HEADER: &str = "Idempotency-Key";

/// The field that takes any JSON, which is passed on as it is.
const PAYLOAD_FIELD: &str = "json";

/// Where a request has a field of the input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    Path,
    Query,
    Header,
    Body,
}

impl Place {
    pub(super) fn of(entry: &Entry, field: &str) -> Place {
        if entry.spec.path.split('/').any(|segment| parameter(segment) == Some(field)) {
            Place::Path
        } else if field == IDEMPOTENCY_FIELD {
            Place::Header
        } else if matches!(entry.spec.method, Method::Put | Method::Post) {
            Place::Body
        } else {
            Place::Query
        }
    }
}

pub(super) struct Route {
    pub(super) entry: &'static Entry,
    segments: Vec<&'static str>,
    /// The schema of each field.
    fields: Map<String, Value>,
}

static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let route = |entry: &'static Entry| {
        let schema = (entry.input)(&mut SchemaGenerator::default());
        let fields = schema.get("properties").and_then(Value::as_object).cloned().unwrap_or_default();
        Route { entry, segments: entry.spec.path.split('/').collect(), fields }
    };
    entries().map(route).collect()
});

impl Route {
    fn matches(&self, segments: &[&str]) -> bool {
        matches_path(&self.segments, segments)
    }

    /// The value of a field that the request has as text.
    fn value(&self, field: &str, text: String) -> Value {
        let kind = self.fields.get(field).map_or(&Value::Null, |schema| &schema["type"]);
        let kind = kind.get(0).unwrap_or(kind);
        // What is neither stays a text, and the error then says what was expected.
        let typed = match kind.as_str() {
            Some("integer") => text.parse::<u64>().ok().map(Value::from),
            Some("boolean") => text.parse::<bool>().ok().map(Value::from),
            _ => None,
        };
        typed.unwrap_or(Value::String(text))
    }
}

/// The route of a request.
pub(super) struct Found {
    pub(super) route: &'static Route,
    /// The fields in the path, not decoded yet.
    parameters: Vec<(&'static str, String)>,
}

/// A request without a route.
#[derive(Debug)]
pub(super) struct Unrouted {
    /// The methods that its path has.
    pub(super) allowed: Vec<&'static str>,
}

pub(super) fn find(method: &hyper::Method, path: &str) -> Result<Found, Unrouted> {
    let method = if method == hyper::Method::HEAD { "GET" } else { method.as_str() };
    let segments: Vec<_> = path.split('/').collect();
    let mut allowed = Vec::new();
    for route in ROUTES.iter().filter(|route| route.matches(&segments)) {
        if route.entry.spec.method.name() == method {
            let pairs = route.segments.iter().zip(&segments);
            let parameters = pairs.filter_map(|(own, sent)| Some((parameter(own)?, (*sent).to_owned())));
            return Ok(Found { route, parameters: parameters.collect() });
        }
        allowed.push(route.entry.spec.method.name());
    }
    Err(Unrouted { allowed })
}

pub(super) fn malformed(detail: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Malformed, detail)
}

impl From<SyntaxError> for Error {
    fn from(error: SyntaxError) -> Self {
        malformed(error)
    }
}

impl Found {
    /// The input of the operation.
    pub(super) fn input(self, query: Option<&str>, headers: &HeaderMap, body: &[u8]) -> Result<Value, Error> {
        let Found { route, parameters } = self;
        let check = |field: &str, place, part: &str| match Place::of(route.entry, field) {
            own if own == place => Ok(()),
            _ => Err(malformed(format!("the {part} of this operation has no field `{field}`"))),
        };

        let mut input = body_fields(body)?;
        for (field, value) in &mut input {
            check(field, Place::Body, "body")?;
            if field != PAYLOAD_FIELD {
                make_integers(value);
            }
        }

        for (field, text) in query_pairs(query)? {
            check(&field, Place::Query, "query")?;
            if input.insert(field.clone(), route.value(&field, text)).is_some() {
                return Err(malformed(format!("the query has `{field}` twice")));
            }
        }
        for (field, text) in parameters {
            input.insert(field.to_owned(), route.value(field, decode(&text)?));
        }

        // Some libraries add the header to each request, so other operations do not refuse it.
        if route.fields.contains_key(IDEMPOTENCY_FIELD) {
            for value in headers.get_all(IDEMPOTENCY_HEADER) {
                let text = value.to_str().map_err(|_| Error::invalid("Idempotency-Key is not in ASCII"))?;
                if input.insert(IDEMPOTENCY_FIELD.to_owned(), text.into()).is_some() {
                    return Err(malformed("the request has Idempotency-Key twice"));
                }
            }
        }

        Ok(Value::Object(input))
    }
}

#[cfg(test)]
mod tests {
    use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    use super::*;

    fn input(method: &str, url: &str, body: &str) -> Result<Value, Error> {
        let (path, query) = url.split_once('?').map_or((url, None), |(path, query)| (path, Some(query)));
        find(&method.parse().unwrap(), path).unwrap().input(query, &HeaderMap::new(), body.as_bytes())
    }

    #[test]
    fn a_field_has_one_place() {
        assert_eq!(input("GET", "/v1/keys?limit=5&after=7", ""), Ok(json!({ "limit": 5, "after": "7" })));
        for (method, url, body) in [
            ("GET", "/v1/keys?limit=5&limit=6", ""),
            ("GET", "/v1/keys", r#"{"limit": 5}"#),
            ("GET", "/v1/keys?after=%ff", ""),
            ("POST", "/v1/keys?name=a", ""),
            ("POST", "/v1/keys", "[]"),
            ("DELETE", "/v1/keys/a?name=b", ""),
        ] {
            assert_eq!(input(method, url, body).unwrap_err().kind, ErrorKind::Malformed, "{url} {body}");
        }
    }

    #[test]
    fn a_whole_number_is_an_integer_except_in_a_payload() {
        let body = r#"{"a": 5.0, "b": {"c": 1e3}, "d": 0.5, "json": 5.0}"#;
        let expected = json!({ "a": 5, "b": { "c": 1000 }, "d": 0.5, "json": 5.0 });
        assert_eq!(input("POST", "/v1/messages", body), Ok(expected));
    }

    #[test]
    fn no_route_hides_another_one_and_each_has_the_fields_of_its_path() {
        for route in ROUTES.iter() {
            let mut matching = ROUTES.iter().filter(|other| other.matches(&route.segments));
            assert!(matching.all(|other| other.segments == route.segments), "{}", route.entry.spec.path);
            let mut fields = route.segments.iter().filter_map(|segment| parameter(segment));
            assert!(fields.all(|field| route.fields.contains_key(field)), "{}", route.entry.spec.path);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_text_passes_path_and_query_unchanged(text in ".+") {
            let encoded = utf8_percent_encode(&text, NON_ALPHANUMERIC);
            let path = format!("/v1/keys/{encoded}");
            let query = format!("/v1/keys?after={encoded}");
            assert_eq!(input("DELETE", &path, ""), Ok(json!({ "name": text })));
            assert_eq!(input("GET", &query, ""), Ok(json!({ "after": text })));
        }
    }
}
