//! PURE: the options of a configuration file. The tree records which options were read, so that all others can be reported.

use std::cell::Cell;
use std::fmt;
use std::rc::Rc;
use std::str::FromStr;

/// Maximum nesting of values, which are parsed and dropped by recursion.
pub(super) const MAX_DEPTH: usize = 32;
/// Maximum memory for the values of all files. Macros, aliases and variables can multiply them.
const BUDGET_BYTES: usize = 16 << 20;

/// Why a configuration cannot be read. It quotes no values, which could be passwords.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{place}: {problem}")]
pub struct Unreadable {
    pub(super) place: String,
    pub(super) problem: String,
}

/// A line of a file. Line 0 stands for the whole file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Place {
    pub(super) file: Rc<str>,
    pub(super) line: usize,
}

impl Place {
    pub(super) fn at(&self, line: usize) -> Place {
        Place { file: Rc::clone(&self.file), line }
    }

    pub(super) fn error(&self, problem: impl Into<String>) -> Unreadable {
        Unreadable { place: self.to_string(), problem: problem.into() }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => f.write_str(&self.file),
            line => write!(f, "{}:{line}", self.file),
        }
    }
}

/// The options that an unreadable part of a configuration can set.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Reach {
    Anything,
    /// Only those among these words.
    Named(Vec<String>),
}

/// The memory that values have used so far.
#[derive(Debug, Default)]
pub(super) struct Budget(usize);

impl Budget {
    /// Accounts for a value and its children at this depth.
    pub(super) fn spend(&mut self, node: &Node, depth: usize) -> Result<(), Unreadable> {
        self.0 += size_of::<Node>() + node.name.len() + node.as_text().map_or(0, str::len);
        if depth > MAX_DEPTH {
            return Err(node.place.error(format!("values are nested more than {MAX_DEPTH} levels deep")));
        }
        if self.0 > BUDGET_BYTES {
            return Err(node
                .place
                .error(format!("the values expand to more than {} MiB", BUDGET_BYTES >> 20)));
        }
        node.children().iter().try_for_each(|child| self.spend(child, depth + 1))
    }
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Value {
    /// A string, a number or a boolean. The option that has it determines the type.
    Text(String),
    /// A map or a list. The items of a list have no name.
    Table(Vec<Node>),
    /// Lua whose result is unknown without running it.
    Code,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    Unread,
    Read,
    /// It was read, but its value has the wrong form.
    Invalid,
    /// It is dealt with, including its children.
    Settled,
}

/// An option, or an item of a list.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Node {
    pub(super) name: String,
    pub(super) place: Place,
    pub(super) value: Value,
    pub(super) usage: Cell<Usage>,
}

impl Node {
    pub(super) fn new(place: Place, value: Value) -> Node {
        Node { name: String::new(), place, value, usage: Cell::new(Usage::Unread) }
    }

    pub(super) fn children(&self) -> &[Node] {
        if let Value::Table(children) = &self.value { children } else { &[] }
    }

    pub(super) fn as_text(&self) -> Option<&str> {
        if let Value::Text(text) = &self.value { Some(text) } else { None }
    }

    pub(super) fn has_code(&self) -> bool {
        self.value == Value::Code || self.children().iter().any(Node::has_code)
    }

    /// The named children. ejabberd also accepts a list of maps in place of a map.
    pub(super) fn entries(&self) -> impl Iterator<Item = &Node> {
        self.children()
            .iter()
            .flat_map(
                |child| if child.name.is_empty() { child.children() } else { std::slice::from_ref(child) },
            )
            .filter(|child| !child.name.is_empty())
    }

    /// The items of a list. Both servers accept a single value in its place.
    pub(super) fn items(&self) -> &[Node] {
        match &self.value {
            Value::Table(children) if children.iter().all(|child| child.name.is_empty()) => children,
            _ => std::slice::from_ref(self),
        }
    }

    /// The last option with this name, which overrides earlier ones.
    pub(super) fn get(&self, name: &str) -> Option<&Node> {
        let mut found: Option<&Node> = None;
        for entry in self.entries().filter(|entry| entry.name == name) {
            found.replace(entry.read()).map(Node::settle);
        }
        found
    }

    pub(super) fn read(&self) -> &Node {
        if self.usage.get() == Usage::Unread {
            self.usage.set(Usage::Read);
        }
        self
    }

    pub(super) fn settle(&self) -> &Node {
        self.usage.set(Usage::Settled);
        self
    }

    /// Converts the value. If that fails, the option is reported.
    pub(super) fn convert<'a, T>(&'a self, convert: impl FnOnce(&'a str) -> Option<T>) -> Option<T> {
        let converted = self.as_text().and_then(convert);
        if converted.is_none() {
            self.usage.set(Usage::Invalid);
        }
        converted
    }

    pub(super) fn text(&self) -> Option<&str> {
        self.convert(Some)
    }

    pub(super) fn texts(&self) -> Vec<&str> {
        self.items().iter().filter_map(Node::text).collect()
    }

    pub(super) fn parse<T: FromStr>(&self) -> Option<T> {
        self.convert(|text| text.parse().ok())
    }

    pub(super) fn flag(&self) -> Option<bool> {
        self.convert(|text| match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" | "1" => Some(true),
            "false" | "no" | "off" | "0" => Some(false),
            _ => None,
        })
    }
}

/// Sections in which an option is looked up, the most specific one first.
#[derive(Debug, Clone)]
pub(super) struct Scope<'a>(pub(super) Vec<&'a Node>);

impl<'a> Scope<'a> {
    /// The option's value in each section that has one.
    pub(super) fn all(&self, name: &str) -> Vec<&'a Node> {
        self.0.iter().filter_map(|section| section.get(name)).collect()
    }

    pub(super) fn get(&self, name: &str) -> Option<&'a Node> {
        self.all(name).first().copied()
    }

    /// As [`Self::get`], but the option is still reported as one that was not carried over.
    pub(super) fn peek(&self, name: &str) -> Option<&'a Node> {
        self.0.iter().find_map(|section| section.entries().filter(|entry| entry.name == name).last())
    }

    pub(super) fn text(&self, name: &str) -> Option<&'a str> {
        self.get(name)?.text()
    }

    pub(super) fn texts(&self, name: &str) -> Vec<&'a str> {
        self.get(name).map(Node::texts).unwrap_or_default()
    }

    pub(super) fn parse<T: FromStr>(&self, name: &str) -> Option<T> {
        self.get(name)?.parse()
    }

    pub(super) fn flag(&self, name: &str, default: bool) -> bool {
        self.get(name).and_then(Node::flag).unwrap_or(default)
    }
}
