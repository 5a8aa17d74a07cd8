//! The phrases that a script defines with `define`: abbreviations for text, and for several steps.

use anyhow::{Result, ensure};

/// Maximum depth of definitions that use other definitions. It ends a definition that uses itself.
pub(super) const MAX_DEPTH: usize = 16;

/// The definitions of a script so far.
#[derive(Default)]
pub(super) struct Definitions {
    texts: Vec<Definition>,
    steps: Vec<Definition>,
}

struct Definition {
    /// Words and `$parameters`. A parameter stands for one word; at the end, it stands for the rest, which can be empty.
    pattern: String,
    body: String,
}

impl Definition {
    /// The body with the arguments of `phrase`, if the phrase matches the pattern.
    fn applied_to(&self, phrase: &str) -> Option<String> {
        let (mut body, mut rest) = (self.body.clone(), phrase);
        let mut words = self.pattern.split_whitespace().peekable();
        while let Some(word) = words.next() {
            let split = rest.split_once(char::is_whitespace).filter(|_| words.peek().is_some());
            let (given, after) = split.unwrap_or((rest, ""));
            rest = after.trim_start();
            if word.starts_with('$') {
                body = body.replace(word, given);
            } else if word != given {
                return None;
            }
        }
        Some(body)
    }
}

/// The result of the last definition that matches, so that a script can replace an included one.
fn look_up(definitions: &[Definition], phrase: &str) -> Option<String> {
    definitions.iter().rev().find_map(|definition| definition.applied_to(phrase))
}

/// The text between the brace at the start of `text` and its counterpart.
fn in_braces(text: &str) -> Option<&str> {
    let mut depth = 0;
    let end = text.find(|letter| {
        depth += i32::from(letter == '{') - i32::from(letter == '}');
        depth == 0
    })?;
    text.get(1..end)
}

impl Definitions {
    /// Adds a definition: of text if the pattern is in braces, otherwise of steps.
    pub(super) fn add(&mut self, pattern: &str, body: &str) {
        let (list, pattern) = match in_braces(pattern) {
            Some(inner) => (&mut self.texts, inner),
            None => (&mut self.steps, pattern),
        };
        list.push(Definition { pattern: pattern.to_owned(), body: body.to_owned() });
    }

    /// The lines that a line with its block stands for, if it is defined.
    pub(super) fn steps_for(&self, line: &str, block: &str) -> Option<String> {
        // The block becomes the end of the line, so it does not disturb the indentation of the body.
        let parts: Vec<_> = [line].into_iter().chain(block.lines().map(str::trim)).collect();
        look_up(&self.steps, &parts.join(" "))
    }

    /// Replaces the defined phrases in `text`. Other braces stay.
    pub(super) fn expand(&self, text: &str, depth: usize) -> Result<String> {
        ensure!(depth < MAX_DEPTH, "a definition uses itself");
        let (mut out, mut rest) = (String::new(), text);
        while let Some(start) = rest.find('{') {
            out.push_str(&rest[..start]);
            rest = &rest[start..];
            if let Some(phrase) = in_braces(rest)
                && let Some(body) = look_up(&self.texts, phrase)
            {
                out.push_str(&self.expand(&body, depth + 1)?);
                rest = &rest[phrase.len() + 2..];
            } else {
                let (braces, after) = rest.split_at(if rest.starts_with("{{") { 2 } else { 1 });
                out.push_str(braces);
                rest = after;
            }
        }
        Ok(out + rest)
    }
}
