//! Values with a JSON form of their own, in events and in the inputs and outputs of operations.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use althing_modules::archive::json_payload;
use althing_proto::sasl::Secret;
use althing_proto::time::Timestamp;
use althing_proto::xml::Element;

/// Gives a type a schema that stands in place of a reference.
macro_rules! inline_schema {
    ($type:ident, $schema:tt) => {
        impl JsonSchema for $type {
            fn inline_schema() -> bool {
                true
            }

            fn schema_name() -> Cow<'static, str> {
                stringify!($type).into()
            }

            fn json_schema(_: &mut SchemaGenerator) -> Schema {
                json_schema!($schema)
            }
        }
    };
}

/// A point in time, written as in RFC 3339.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Time(pub Timestamp);

inline_schema!(Time, { "type": "string", "format": "date-time" });

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.0.to_xep0082())
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let time = Timestamp::from_xep0082(&String::deserialize(deserializer)?);
        time.map(Time).ok_or_else(|| D::Error::custom("expected a time such as 2030-01-31T12:00:00Z"))
    }
}

/// The JSON of a message (XEP-0335), unless it is invalid or so deep that a reader's parser could refuse the whole answer.
pub fn payload_of(message: &Element) -> Option<Value> {
    const MAX_DEPTH: usize = 32;
    fn depth(value: &Value) -> usize {
        match value {
            Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
            Value::Object(fields) => 1 + fields.values().map(depth).max().unwrap_or(0),
            _ => 0,
        }
    }
    serde_json::from_str(&json_payload(message)?.text()).ok().filter(|json| depth(json) <= MAX_DEPTH)
}

/// A password. It is never shown.
#[derive(Debug)]
pub struct Password(pub Secret);

inline_schema!(Password, { "type": "string", "format": "password" });

impl<'de> Deserialize<'de> for Password {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer).map(|text| Password(Secret::new(text)))
    }
}

/// The maximum number of items of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Limit(pub usize);

impl Limit {
    /// The largest limit.
    pub const MAX: usize = 500;

    /// Shortens sorted `items` to one page. Returns its last item if more follow.
    pub fn truncate<T>(self, items: &mut Vec<T>) -> Option<&T> {
        let has_more = items.len() > self.0;
        items.truncate(self.0);
        if has_more { items.last() } else { None }
    }
}

impl Default for Limit {
    fn default() -> Self {
        Limit(100)
    }
}

inline_schema!(Limit, { "type": "integer", "minimum": 1, "maximum": Limit::MAX, "default": Limit::default().0 });

impl<'de> Deserialize<'de> for Limit {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        match usize::deserialize(deserializer)? {
            limit @ 1..=Limit::MAX => Ok(Limit(limit)),
            _ => Err(D::Error::custom(format_args!("expected a number from 1 to {}", Limit::MAX))),
        }
    }
}
