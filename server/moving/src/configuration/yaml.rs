//! PURE: reads YAML into a tree, as ejabberd's libyaml does. It uses the parser's events, because the library's own tree has no lines and expands aliases without a limit.

use std::collections::HashMap;

use libyaml_safer::{Error, EventData as Event, Mark, Parser};

use super::tree::{Budget, Node, Place, Unreadable, Value};

/// Stands in for an exclamation mark while the text is parsed. It is a character for private use.
const MASK: &str = "\u{10fffd}";

/// Parses the only document of a file.
pub(super) fn parse(text: &str, file: &Place, budget: &mut Budget) -> Result<Node, Unreadable> {
    let input = safe_input(text);
    let mut parser = Parser::new();
    parser.set_input(input.as_bytes());
    let mut reader = Reader { parser, text, file, anchors: HashMap::new(), budget };

    let mut root = None;
    loop {
        match reader.next()? {
            (Event::StreamStart { .. } | Event::DocumentStart { .. } | Event::DocumentEnd { .. }, _) => {}
            (Event::StreamEnd, _) => break,
            (Event::Scalar { value, .. }, _) if value.is_empty() => {}
            (_, place) if root.is_some() => return Err(place.error("a second YAML document begins here")),
            (event, place) => root = Some(reader.node(event, place, 0)?),
        }
    }
    Ok(root.unwrap_or_else(|| Node::new(file.clone(), Value::Table(Vec::new()))))
}

/// The parser panics if the input ends inside a block scalar or an escape sequence, and at a tag that a comma follows, as in `[!a, b]`.
fn safe_input(text: &str) -> String {
    let words = text.split_inclusive(|letter: char| [',', ' ', '\n'].contains(&letter));
    let masked =
        words.map(|word| if word.ends_with(',') { word.replace('!', MASK) } else { word.to_owned() });
    masked.collect::<String>() + "\n"
}

fn line_of(mark: Mark) -> usize {
    usize::try_from(mark.line + 1).unwrap_or(usize::MAX)
}

struct Reader<'a> {
    parser: Parser<&'a [u8]>,
    text: &'a str,
    file: &'a Place,
    anchors: HashMap<String, Node>,
    budget: &'a mut Budget,
}

impl Reader<'_> {
    fn next(&mut self) -> Result<(Event, Place), Unreadable> {
        let event = self.parser.parse().map_err(|error| self.explain(&error))?;
        Ok((event.data, self.file.at(line_of(event.start_mark))))
    }

    fn explain(&self, error: &Error) -> Unreadable {
        let Some(mark) = error.problem_mark() else {
            // The parser gives no position for a forbidden character.
            let is_forbidden = |letter: char| letter.is_control() && !"\t\r\u{85}".contains(letter);
            let index = self.text.lines().position(|line| line.contains(is_forbidden));
            let place = self.file.at(index.map_or(0, |index| index + 1));
            return place.error(format!("invalid YAML: {}", error.problem()));
        };

        let last_line = self.text.trim_end().lines().count();
        let line = line_of(mark).min(last_line);
        let cause = if line == last_line { "the file is truncated, or not YAML" } else { "invalid YAML" };
        let mut problem = format!("{cause}: {}", error.problem());

        // An unclosed quote or bracket is noticed far from where it begins.
        if let Some((context, start)) = error.context().zip(error.context_mark().map(line_of))
            && start < line
        {
            problem += &format!(" {context} that begins in line {start}");
        }
        if self
            .text
            .lines()
            .nth(line.saturating_sub(1))
            .is_some_and(|text| text.trim_start_matches(' ').starts_with('\t'))
        {
            problem += "; indent this line with spaces instead of tabs";
        }
        if let Some(index) = self.text.lines().take(line).position(|text| text.contains(":\u{a0}")) {
            problem += &format!("; line {} has a no-break space after a colon", index + 1);
        }
        self.file.at(line).error(problem)
    }

    fn node(&mut self, event: Event, place: Place, depth: usize) -> Result<Node, Unreadable> {
        let mut node = Node::new(place, Value::Table(Vec::new()));
        self.budget.spend(&node, depth)?;

        let is_map = matches!(event, Event::MappingStart { .. });
        let anchor = match event {
            Event::Scalar { value, anchor, .. } => {
                node.value = Value::Text(value.replace(MASK, "!"));
                anchor
            }
            Event::SequenceStart { anchor, .. } | Event::MappingStart { anchor, .. } => {
                node.value = Value::Table(self.children(is_map, depth + 1)?);
                anchor
            }
            Event::Alias { anchor } => {
                let Some(value) = self.anchors.get(&anchor) else {
                    return Err(node
                        .place
                        .error("an alias has no anchor before it; quote a value that begins with `*`"));
                };
                self.budget.spend(value, depth)?;
                node.value = value.value.clone();
                None
            }
            _ => return Err(node.place.error("invalid YAML: a value is missing")),
        };

        if let Some(anchor) = anchor {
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
