//! PURE: reads the statements of Prosody's configuration without running them (Lua 5.4 §3).
//!
//! Constants, tables, local variables, `..` and arithmetic are data. Any other expression is [`Value::Code`], and any other statement is
//! skipped as a whole. The reader of Prosody's data files, `proto::foreign::lua`, accepts only the constants that Prosody itself writes.

use std::collections::HashMap;

use super::tree::{Budget, Node, Place, Reach, Unreadable, Value};

/// The binary operators, from the lowest precedence to the highest (§3.4.8). The first group is never evaluated.
const OPERATORS: [&[&str]; 5] = [
    &["or", "and", "<", ">", "<=", ">=", "~=", "==", "|", "~", "&", "<<", ">>"],
    &[".."],
    &["+", "-"],
    &["*", "/", "//", "%"],
    &["^"],
];
const LONG_SYMBOLS: [&str; 10] = ["...", "..", "<=", ">=", "~=", "==", "<<", ">>", "//", "::"];
/// With one of these, code can set an option that it does not name, or move later options to another section.
const INDIRECT: [&str; 15] = [
    "_G",
    "_ENV",
    "getfenv",
    "setfenv",
    "rawset",
    "load",
    "loadfile",
    "loadstring",
    "dofile",
    "Include",
    "include",
    "VirtualHost",
    "Host",
    "Component",
    "component",
];

#[derive(Debug, PartialEq)]
pub(super) enum Statement {
    /// Sets the option that the node names.
    Set(Node),
    /// Sets an option to `nil`.
    Unset(String),
    /// Calls a global function, such as `Component "name" "muc"`. The node has its name, and its arguments as children.
    Call(Node, Reach),
    /// Anything else.
    Code(Place, Reach),
}

#[derive(Debug, Clone, PartialEq)]
enum Token {
    /// A name, a keyword or an operator.
    Word(String),
    /// A string, or a number in decimal form.
    Text(String),
}

pub(super) fn parse(text: &str, file: &Place, budget: &mut Budget) -> Result<Vec<Statement>, Unreadable> {
    let tokens = tokenize(text, file)?;
    let mut parser =
        Parser { tokens: &tokens, at: 0, file, locals: HashMap::new(), budget, found: Vec::new() };
    while parser.at < tokens.len() {
        parser.statement()?;
    }
    Ok(parser.found)
}

/// The tokens with their lines.
fn tokenize(text: &str, file: &Place) -> Result<Vec<(Token, usize)>, Unreadable> {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let mut tokens = Vec::new();
    let mut rest = text;
    let mut line = 1;

    while let Some(first) = rest.chars().next() {
        let unclosed = |what| file.at(line).error(format!("{what} is not closed; the file may be truncated"));
        let length_of =
            |is_part: &dyn Fn(char) -> bool| rest.find(|letter| !is_part(letter)).unwrap_or(rest.len());
        let (token, length) = if first.is_ascii_whitespace() {
            (None, 1)
        } else if let Some(comment) = rest.strip_prefix("--") {
            match long_bracket(comment) {
                Some(found) => (None, 2 + found.ok_or_else(|| unclosed("a comment"))?.1),
                None => (None, length_of(&|letter| !matches!(letter, '\n' | '\r'))),
            }
        } else if let Some(found) = long_bracket(rest) {
            let (text, length) = found.ok_or_else(|| unclosed("a string"))?;
            (Some(Token::Text(text.to_owned())), length)
        } else if matches!(first, '"' | '\'') {
            let (text, length) = quoted(rest, first).ok_or_else(|| unclosed("a string"))?;
            // A string with an unusual escape is a name that no variable has, and therefore code.
            (Some(text.map_or(Token::Word("_\\".to_owned()), Token::Text)), length)
        } else if first.is_ascii_digit() {
            let length = length_of(&|letter| is_name(letter) || letter == '.');
            let number = rest[..length].parse::<f64>().map(|number| Token::Text(number.to_string()));
            (Some(number.unwrap_or(Token::Word("_0".to_owned()))), length)
        } else if first.is_ascii_graphic() {
            let symbol = LONG_SYMBOLS.iter().find(|symbol| rest.starts_with(**symbol));
            let length = symbol.map_or_else(|| length_of(&is_name).max(1), |symbol| symbol.len());
            (Some(Token::Word(rest[..length].to_owned())), length)
        } else {
            return Err(file
                .at(line)
                .error(format!("Lua does not allow the character U+{:04X} here", first as u32)));
        };

        tokens.extend(token.map(|token| (token, line)));
        line += rest[..length].matches('\n').count();
        rest = &rest[length..];
    }
    Ok(tokens)
}

/// If `text` begins with `[[` or `[=[`: the content and the whole length, or `None` if it does not end.
fn long_bracket(text: &str) -> Option<Option<(&str, usize)>> {
    let after = text.strip_prefix('[')?;
    let level = after.len() - after.trim_start_matches('=').len();
    let content = after[level..].strip_prefix('[')?;
    let end = content.find(&format!("]{}]", &after[..level]));
    Some(end.map(|end| (content[..end].strip_prefix('\n').unwrap_or(&content[..end]), end + 2 * level + 4)))
}

/// The content and the whole length of a string, if it ends. The content is `None` if it has a numeric escape.
fn quoted(text: &str, quote: char) -> Option<(Option<String>, usize)> {
    let mut letters = text.char_indices().skip(1);
    let mut content = String::new();
    let mut is_known = true;
    loop {
        match letters.next()? {
            (at, letter) if letter == quote => return Some((is_known.then_some(content), at + 1)),
            (_, '\n') => return None,
            (_, '\\') => match letters.next()?.1 {
                'n' => content.push('\n'),
                't' => content.push('\t'),
                same @ ('\\' | '"' | '\'' | '\n') => content.push(same),
                _ => is_known = false,
            },
            (_, letter) => content.push(letter),
        }
    }
}

struct Parser<'a> {
    tokens: &'a [(Token, usize)],
    at: usize,
    file: &'a Place,
    locals: HashMap<&'a str, Node>,
    budget: &'a mut Budget,
    found: Vec<Statement>,
}

impl<'a> Parser<'a> {
    /// The word at this distance from the position; empty for another token.
    fn word(&self, ahead: usize) -> &'a str {
        if let Some((Token::Word(word), _)) = self.tokens.get(self.at + ahead) { word } else { "" }
    }

    fn place(&self) -> Place {
        self.file.at(self.tokens.get(self.at).or(self.tokens.last()).map_or(0, |(_, line)| *line))
    }

    fn accept(&mut self, word: &str) -> bool {
        let is_next = self.word(0) == word;
        self.at += usize::from(is_next);
        is_next
    }

    fn expected(&self, what: &str) -> Unreadable {
        let cause = if self.at < self.tokens.len() { "invalid Lua" } else { "the file is truncated" };
        self.place().error(format!("{cause}: expected {what}"))
    }

    fn expect(&mut self, word: &str) -> Result<(), Unreadable> {
        if self.accept(word) { Ok(()) } else { Err(self.expected(&format!("`{word}`"))) }
    }

    fn name(&mut self) -> Result<&'a str, Unreadable> {
        let name = self.word(0);
        if !name.starts_with(|letter: char| letter.is_ascii_alphabetic() || letter == '_') {
            return Err(self.expected("a name or a value"));
        }
        self.at += 1;
        Ok(name)
    }

    fn statement(&mut self) -> Result<(), Unreadable> {
        let first = self.at;
        let place = self.place();
        let is_local = self.accept("local");
        if self.accept(";") {
            return Ok(());
        }
        if matches!(self.word(0), "if" | "for" | "while" | "do" | "repeat" | "function") {
            self.skip_block(0)?;
            self.found.push(Statement::Code(place, self.reach_since(first)));
            return Ok(());
        }

        let name = self.name()?;
        let code = Node::new(place.clone(), Value::Code);
        if self.accept("=") {
            if self.word(0) == "nil" && !is_local && !self.locals.contains_key(name) {
                self.at += 1;
                self.found.push(Statement::Unset(name.to_owned()));
                return Ok(());
            }
            let value = Node { name: name.to_owned(), place, ..self.expression(0, 0)? };
            // A function in a variable can be called later, by a statement that names none of its options.
            if self.tokens[first..self.at]
                .iter()
                .any(|(token, _)| matches!(token, Token::Word(word) if word == "function"))
            {
                self.found.push(Statement::Code(value.place.clone(), self.reach_since(first)));
            }
            match is_local || self.locals.contains_key(name) {
                true => drop(self.locals.insert(name, value)),
                false => self.found.push(Statement::Set(value)),
            }
        } else if is_local && self.word(0) != "," {
            self.locals.insert(name, code);
        } else {
            let start = self.at;
            let mut arguments = Vec::new();
            while let Some(more) = self.arguments(0)? {
                arguments.extend(more);
            }
            let is_call = self.at > start;
            let is_more = self.skip_suffixes(0)? | self.skip_assignment()?;
            if !is_call && !is_more {
                return Err(self.expected("`=`"));
            }

            let call = Node { name: name.to_owned(), ..Node::new(place.clone(), Value::Table(arguments)) };
            let reach = self.reach_since(first);
            self.found.push(if is_more {
                Statement::Code(place, reach)
            } else {
                Statement::Call(call, reach)
            });
            self.locals.remove(name);
        }
        Ok(())
    }

    /// The options that the tokens from `first` to the position can set.
    fn reach_since(&self, first: usize) -> Reach {
        let mut names = Vec::new();
        for (token, _) in &self.tokens[first..self.at] {
            match token {
                Token::Word(word) if INDIRECT.contains(&word.as_str()) => return Reach::Anything,
                Token::Word(name) | Token::Text(name) => names.push(name.clone()),
            }
        }
        Reach::Named(names)
    }

    /// Skips the rest of an assignment to a field or to several variables. Returns whether there is one.
    fn skip_assignment(&mut self) -> Result<bool, Unreadable> {
        let start = self.at;
        while self.accept(",") || self.accept("=") {
            self.expression(0, 0)?;
        }
        Ok(self.at > start)
    }

    /// Skips a control structure or a function. The variables that it names are unknown afterwards.
    fn skip_block(&mut self, depth: usize) -> Result<(), Unreadable> {
        let start = self.place();
        let mut open = 0_usize;
        let mut has_section = false;
        while self.at < self.tokens.len() {
            let word = self.word(0);
            self.at += 1;
            self.locals.remove(word);
            has_section |= matches!(word, "VirtualHost" | "Component");

            match word {
                "if" | "do" | "repeat" | "function" => open += 1,
                "end" | "until" if open > 1 => open -= 1,
                "end" | "until" => {
                    if has_section {
                        // The options after the block belong to an unknown host.
                        let host = Value::Table(vec![Node::new(start.clone(), Value::Code)]);
                        let call = Node { name: "VirtualHost".to_owned(), ..Node::new(start, host) };
                        self.found.push(Statement::Call(call, Reach::Anything));
                    }
                    if word == "until" {
                        self.expression(0, depth + 1)?;
                    }
                    return Ok(());
                }
                _ => {}
            }
        }
        Err(start.error("this block has no `end`; the file may be truncated"))
    }

    /// Parses the operators of `OPERATORS[level..]`.
    fn expression(&mut self, level: usize, depth: usize) -> Result<Node, Unreadable> {
        let Some(operators) = OPERATORS.get(level) else { return self.operand(depth) };
        let mut left = self.expression(level + 1, depth)?;
        while operators.contains(&self.word(0)) {
            let operator = self.word(0);
            self.at += 1;
            let right = self.expression(level + 1, depth)?;
            left.value = evaluate(&left, operator, &right).map_or(Value::Code, Value::Text);
            self.budget.spend(&left, depth)?;
        }
        Ok(left)
    }

    fn operand(&mut self, depth: usize) -> Result<Node, Unreadable> {
        let mut node = Node::new(self.place(), Value::Code);
        self.budget.spend(&node, depth)?;

        if let Some((Token::Text(text), _)) = self.tokens.get(self.at) {
            self.at += 1;
            node.value = Value::Text(text.clone());
        } else if self.accept("{") {
            node.value = Value::Table(self.fields(depth + 1)?);
        } else if self.accept("-") {
            let number = self.operand(depth + 1)?.as_text().and_then(|text| text.parse::<f64>().ok());
            node.value = number.map_or(Value::Code, |number| Value::Text((-number).to_string()));
        } else if self.accept("not") || self.accept("#") {
            self.operand(depth + 1)?;
        } else if self.word(0) == "function" {
            self.skip_block(depth)?;
        } else if let word @ ("true" | "false") = self.word(0) {
            self.at += 1;
            node.value = Value::Text(word.to_owned());
        } else {
            if self.accept("(") {
                node.value = self.expression(0, depth + 1)?.value;
                self.expect(")")?;
            } else {
                let name = self.name()?;
                if let Some(local) = self.locals.get(name) {
                    self.budget.spend(local, depth)?;
                    node.value = local.value.clone();
                }
            }
            if self.skip_suffixes(depth + 1)? {
                node.value = Value::Code;
            }
        }

        Ok(node)
    }

    /// The fields of a table, after its `{`.
    fn fields(&mut self, depth: usize) -> Result<Vec<Node>, Unreadable> {
        let mut fields = Vec::new();
        while !self.accept("}") {
            let place = self.place();
            let mut name = String::new();
            if self.accept("[") {
                name = self.expression(0, depth)?.as_text().unwrap_or("[...]").to_owned();
                self.expect("]")?;
                self.expect("=")?;
            } else if self.word(1) == "=" {
                name = self.name()?.to_owned();
                self.expect("=")?;
            }
            fields.push(Node { name, place, ..self.expression(0, depth)? });
            if !self.accept(";") && !self.accept(",") && self.word(0) != "}" {
                return Err(self.expected("`;` or `}`"));
            }
        }
        Ok(fields)
    }

    /// The arguments of a call, if they are next (§3.4.10).
    fn arguments(&mut self, depth: usize) -> Result<Option<Vec<Node>>, Unreadable> {
        if matches!(self.tokens.get(self.at), Some((Token::Text(_), _))) || self.word(0) == "{" {
            return Ok(Some(vec![self.operand(depth)?]));
        }
        if !self.accept("(") {
            return Ok(None);
        }
        let mut arguments = Vec::new();
        while !self.accept(")") {
            arguments.push(self.expression(0, depth)?);
            self.accept(",");
        }
        Ok(Some(arguments))
    }

    /// Skips indexing and calls. Returns whether there are any.
    fn skip_suffixes(&mut self, depth: usize) -> Result<bool, Unreadable> {
        let start = self.at;
        loop {
            if self.accept(".") || self.accept(":") {
                self.name()?;
            } else if self.accept("[") {
                self.expression(0, depth)?;
                self.expect("]")?;
            } else if self.arguments(depth)?.is_none() {
                return Ok(self.at > start);
            }
        }
    }
}

fn evaluate(left: &Node, operator: &str, right: &Node) -> Option<String> {
    let left = left.as_text()?;
    let right = right.as_text()?;
    if operator == ".." {
        return Some(format!("{left}{right}"));
    }
    let (left, right): (f64, f64) = (left.parse().ok()?, right.parse().ok()?);
    let result = match operator {
        "+" => left + right,
        "-" => left - right,
        "*" => left * right,
        "/" => left / right,
        "^" => left.powf(right),
        _ => return None,
    };
    Some(result.to_string())
}
