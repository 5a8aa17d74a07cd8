//! PURE: the arguments of a command.

use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::api::routes::malformed;
use crate::api::syntax::{body_fields, query_pairs};
use crate::operations::{Error, parse_address};

/// The arguments that a command has not taken yet.
#[derive(Debug)]
pub(super) struct Arguments(Map<String, Value>);

impl Arguments {
    /// The arguments in the query and in the body of a request.
    pub(super) fn parse(query: Option<&str>, body: &[u8]) -> Result<Self, Error> {
        let mut fields = body_fields(body.trim_ascii())?;
        for (name, text) in query_pairs(query)? {
            if fields.insert(name.clone(), text.into()).is_some() {
                return Err(malformed(format!("the request has the argument `{name}` twice")));
            }
        }
        Ok(Arguments(fields))
    }

    /// Accepts the name that an argument has in other releases of ejabberd.
    pub(super) fn alias(mut self, other: &str, name: &str) -> Self {
        if !self.0.contains_key(name)
            && let Some(value) = self.0.remove(other)
        {
            self.0.insert(name.to_owned(), value);
        }
        self
    }

    /// Whether the request has this argument.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// Takes a list of texts, which can be absent. A text stands for its parts between `separators`.
    pub(super) fn list(&mut self, name: &str, separators: &[char]) -> Result<Vec<String>, Error> {
        let mut items: Vec<_> = match self.0.remove(name) {
            None => Vec::new(),
            Some(Value::Array(items)) => {
                items.into_iter().map(|item| text(name, item)).collect::<Result<_, _>>()?
            }
            Some(value) => text(name, value)?.split(separators).map(str::to_owned).collect(),
        };
        items.retain(|item| !item.is_empty());
        Ok(items)
    }

    /// Takes a list of objects with `name` and `value`, or one object that has the values by their names.
    pub(super) fn pairs(&mut self, name: &str) -> Result<Vec<(String, String)>, Error> {
        let pair = |item| match item {
            Value::Object(fields) => Arguments(fields).texts(["name", "value"]).map(Into::into),
            _ => Err(malformed(format!("each item of `{name}` is an object with `name` and `value`"))),
        };
        match self.0.remove(name) {
            None => Ok(Vec::new()),
            Some(Value::Array(items)) => items.into_iter().map(pair).collect(),
            Some(Value::Object(fields)) => {
                fields.into_iter().map(|(key, value)| text(&key, value).map(|value| (key, value))).collect()
            }
            Some(_) => Err(malformed(format!("the argument `{name}` must be a list"))),
        }
    }

    /// Takes a list of objects.
    pub(super) fn objects(&mut self, name: &str) -> Result<Vec<Arguments>, Error> {
        let invalid = || malformed(format!("the argument `{name}` must be a list of objects"));
        let Some(Value::Array(items)) = self.0.remove(name) else { return Err(invalid()) };
        let object = |item| match item {
            Value::Object(fields) => Ok(Arguments(fields)),
            _ => Err(invalid()),
        };
        items.into_iter().map(object).collect()
    }

    /// Takes a text.
    pub(super) fn take(&mut self, name: &str) -> Result<String, Error> {
        let value =
            self.0.remove(name).ok_or_else(|| malformed(format!("the argument `{name}` is missing")))?;
        text(name, value)
    }

    /// Takes the remaining arguments, which must be exactly these texts.
    pub(super) fn texts<const N: usize>(mut self, names: [&str; N]) -> Result<[String; N], Error> {
        let mut texts = names.map(|_| String::new());
        for (name, taken) in names.into_iter().zip(&mut texts) {
            *taken = self.take(name)?;
        }
        match self.0.keys().next() {
            Some(name) => Err(malformed(format!("this command has no argument `{name}`"))),
            None => Ok(texts),
        }
    }

    /// Takes the remaining arguments, which must be `user` and `host`, and returns their address.
    pub(super) fn user(self) -> Result<String, Error> {
        let [user, host] = self.alias("server", "host").texts(["user", "host"])?;
        address(&user, &host)
    }
}

fn text(name: &str, value: Value) -> Result<String, Error> {
    match value {
        Value::String(text) => Ok(text),
        _ => Err(malformed(format!("the argument `{name}` must be a string"))),
    }
}

/// The variant of an enum that the argument `name` has as its value.
pub(super) fn word<T: DeserializeOwned>(name: &str, value: &str) -> Result<T, Error> {
    serde_json::from_value(value.into()).map_err(|error| Error::invalid(format!("{name}: {error}")))
}

/// The prepared bare address with these parts. No part can change the meaning of the other one.
pub(super) fn address(local: &str, domain: &str) -> Result<String, Error> {
    let joined = format!("{local}@{domain}");
    if local.contains(['@', '/']) || domain.contains(['@', '/']) {
        return Err(Error::invalid(format!(
            "\"{joined}\" is not an address: its parts cannot contain @ or /"
        )));
    }
    Ok(parse_address(&joined)?.to_string())
}
