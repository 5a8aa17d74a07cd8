//! PURE: reads YAML into a tree. It uses the parser's events, because the library's own tree has no lines and expands aliases without a limit.

use std::collections::HashMap;
use std::str::Chars;

use yaml_rust2::parser::{Event, Parser};

use super::tree::{Budget, Node, Place, Unreadable, Value};

/// Parses the only document of a file.
pub(super) fn parse(text: &str, file: &Place, budget: &mut Budget) -> Result<Node, Unreadable> {
    let last_line = text.trim_end().lines().count();
    let parser = Parser::new_from_str(text);
    let mut reader = Reader { parser, text, file, last_line, anchors: HashMap::new(), budget };
    let mut root = None;
    loop {
        match reader.next()? {
            (Event::StreamStart | Event::DocumentStart | Event::DocumentEnd, _) => {}
            (Event::StreamEnd, _) => break,
            (Event::Scalar(text, ..), _) if text.is_empty() => {}
            (_, place) if root.is_some() => return Err(place.error("a second YAML document begins here")),
            (event, place) => root = Some(reader.node(event, place, 0)?),
        }
    }
    Ok(root.unwrap_or_else(|| Node::new(file.clone(), Value::Table(Vec::new()))))
}

struct Reader<'a> {
    parser: Parser<Chars<'a>>,
    text: &'a str,
    file: &'a Place,
    last_line: usize,
    anchors: HashMap<usize, Node>,
    budget: &'a mut Budget,
}

impl Reader<'_> {
    fn next(&mut self) -> Result<(Event, Place), Unreadable> {
        let (event, marker) = self.parser.next_token().map_err(|error| {
            let line = error.marker().line().min(self.last_line);
            let cause =
                if line == self.last_line { "the file is truncated, or not YAML" } else { "invalid YAML" };
            let hint = self.text.lines().take(line).position(|text| text.contains(":\u{a0}"));
            let hint = hint.map(|index| format!("; line {} has a no-break space after a colon", index + 1));
            self.file.at(line).error(format!("{cause}: {}{}", error.info(), hint.unwrap_or_default()))
        })?;
        Ok((event, self.file.at(marker.line())))
    }

    fn node(&mut self, event: Event, place: Place, depth: usize) -> Result<Node, Unreadable> {
        let mut node = Node::new(place, Value::Table(Vec::new()));
        self.budget.spend(&node, depth)?;

        let anchor = match event {
            Event::Scalar(text, _, anchor, _) => {
                node.value = Value::Text(text);
                anchor
            }
            Event::SequenceStart(anchor, _) | Event::MappingStart(anchor, _) => {
                node.value =
                    Value::Table(self.children(matches!(event, Event::MappingStart(..)), depth + 1)?);
                anchor
            }
            Event::Alias(anchor) => {
                let value =
                    self.anchors.get(&anchor).ok_or_else(|| node.place.error("an alias contains itself"))?;
                self.budget.spend(value, depth)?;
                node.value = value.value.clone();
                0
            }
            _ => return Err(node.place.error("invalid YAML: a value is missing")),
        };

        if anchor != 0 {
            self.budget.spend(&node, depth)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(node)
    }

    fn children(&mut self, is_map: bool, depth: usize) -> Result<Vec<Node>, Unreadable> {
        let mut children = Vec::new();
        loop {
            let (event, place) = self.next()?;
            if matches!(event, Event::SequenceEnd | Event::MappingEnd) {
                return Ok(children);
            }
            let mut child = self.node(event, place, depth)?;
            if is_map {
                let Value::Text(name) = child.value else {
                    return Err(child
                        .place
                        .error("a key is not text; if the file is a template, fill it in first"));
                };
                let (event, place) = self.next()?;
                child = Node { name, place: child.place, ..self.node(event, place, depth)? };
            }
            children.push(child);
        }
    }
}
