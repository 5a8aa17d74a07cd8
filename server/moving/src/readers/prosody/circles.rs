//! Snikket's circles (`mod_groups_internal`), which become shared roster groups. Two stores have the data of a circle under its id.

use std::collections::BTreeMap;

use althing_proto::foreign::lua::Value;

use super::stores::fields;
use crate::model::{Origin, Record};
use crate::readers::output::{Outcome, Output};

pub(super) const STORES: [&str; 2] = ["group_info", "groups"];

pub(super) struct Circle {
    origin: Origin,
    id: String,
    name: String,
    members: Vec<String>,
}

impl Circle {
    /// Reads the store `group_info`. The rooms that it names are imported as all others, with their members.
    pub(super) fn new(id: &str, info: &Value, origin: &Origin) -> Outcome<Self> {
        let name = info.get("name").text().ok_or("the circle has no name")?.trim().to_owned();
        Ok(Circle { origin: origin.clone(), id: id.to_owned(), name, members: Vec::new() })
    }

    /// Reads the store `groups`.
    pub(super) fn add_members(&mut self, host: &str, members: &Value) -> Outcome {
        for member in fields(members) {
            self.members.push(format!("{}@{host}", member?.0));
        }
        Ok(())
    }
}

/// Gives the circles as groups. Those that share a name get their ids too, or their members would see each other.
pub(super) fn put_all(circles: Vec<Circle>, out: &mut Output<'_>) -> Outcome {
    let mut uses = BTreeMap::<String, usize>::new();
    for circle in &circles {
        *uses.entry(circle.name.clone()).or_default() += 1;
    }
    out.each(circles, |out, Circle { origin, id, name, members }| {
        let name = if uses.get(&name) == Some(&1) { name } else { format!("{name} ({id})") };
        out.origin = origin;
        out.put(Record::Group { name, members })
    })
}
