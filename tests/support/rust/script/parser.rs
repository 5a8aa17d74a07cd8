//! Parses wire scripts. All errors contain the number of the line.

use std::path::Path;

use althing_proto::ns;
use anyhow::{Context, Result, bail, ensure};
use minidom::Element;

use super::definitions::{Definitions, MAX_DEPTH};
use crate::client::Security;

/// A parsed script.
#[derive(Debug, Clone)]
pub struct Script {
    /// The file name without its extension.
    pub name: String,
    /// The clients and components, in the order of their declaration.
    pub clients: Vec<Declared>,
    /// The steps in order.
    pub steps: Vec<Step>,
}

/// The kind of a declared client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    /// `client tablet = alice/tablet`, or `client tablet = alice/tablet at quick`
    Client {
        /// The name of the account. Each run registers a new one.
        account: String,
        /// The resource to bind.
        resource: String,
        /// The prefix of the account's domain; `None` for the first domain of the server.
        host: Option<String>,
    },
    /// `component gw = gateway`: an external component (XEP-0114).
    Component {
        /// The prefix of the component's domain.
        label: String,
    },
}

/// The declaration of a client or component.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Declared {
    /// The name in the script.
    pub name: String,
    /// The kind and its properties.
    pub role: Role,
}

/// A step: a line of the script with its block.
#[derive(Debug, Clone)]
pub struct Step {
    /// The line number in the file, beginning with 1.
    pub line: usize,
    /// The name of the client that acts.
    pub who: String,
    /// The action.
    pub action: Action,
}

/// An action of a client, or an event that it must receive.
#[derive(Debug, Clone)]
pub enum Action {
    /// Connects, logs in and binds a resource, without sending presence.
    Connect,
    /// Connects and opens a stream. The client then receives the features.
    Open(Security),
    /// Logs in and opens a new stream, with this language if there is one. The client then receives the features.
    Authenticate(Option<String>),
    /// Sends presence with this priority and receives its own copy (RFC 6121 §4.2.2).
    Online(i8),
    /// Subscribes the account of this client and that of the other to each other.
    Befriend(String),
    /// Sends this text. Its names are not replaced yet.
    Send(String),
    /// The client receives these stanzas next, one for each template.
    Receive {
        /// The templates of the stanzas.
        templates: Vec<Element>,
        /// Whether the stanzas can arrive in any order.
        any_order: bool,
    },
    /// The client receives these stanzas next. While it gets others, it repeats what it has sent last.
    Poll(Vec<Element>),
    /// From here on, the client can receive each of these stanzas once. They are ignored.
    Tolerate(Vec<Element>),
    /// Sets whether messages to another client are returned as errors from here on.
    SetRefused {
        /// The name of the other client.
        by: String,
        /// Whether the messages are returned.
        now: bool,
    },
    /// The client has received nothing, and nothing is on its way to it.
    ReceiveNothing,
    /// The client receives a stream error with this condition, and then the end of the stream.
    StreamError(String),
    /// The server refuses to attach a component, with this stream error.
    Refused(String),
    /// The stream ends without an error.
    Closed,
    /// Closes the TCP connection without closing the stream.
    Disconnect,
    /// Closes the stream normally (RFC 6120 §4.4).
    Close,
    /// Ignores all further stanzas for the client until the end of the script.
    Ignore,
}

/// Parses a script.
///
/// # Errors
/// The first error, with the number of its line.
pub fn parse(name: &str, text: &str) -> Result<Script> {
    let script = Script { name: name.to_owned(), clients: Vec::new(), steps: Vec::new() };
    let mut parser = Parser { script, definitions: Definitions::default() };
    for_each_line(text, |number, content, block| parser.read(number, content, block, 0))?;
    ensure!(!parser.script.steps.is_empty(), "the script does nothing");
    Ok(parser.script)
}

struct Parser {
    script: Script,
    definitions: Definitions,
}

impl Parser {
    /// Reads a line with its block. All steps that it stands for get the number `line`.
    fn read(&mut self, line: usize, content: &str, block: &str, depth: usize) -> Result<()> {
        ensure!(depth < MAX_DEPTH, "a definition uses itself");
        let head = content.strip_suffix(':');
        ensure!(head.is_none() == block.is_empty(), "a line that ends in `:` has a block, and no other");
        let head = head.unwrap_or(content);
        if let Some(pattern) = head.strip_prefix("define ") {
            self.definitions.add(pattern, block);
            return Ok(());
        }
        if let Some(rest) = content.strip_prefix("each of ") {
            let count = rest.split(' ').take_while(|word| word.ends_with(',')).count() + 1;
            let mut names: Vec<_> = rest.splitn(count + 1, ' ').collect();
            let verb =
                names.pop().filter(|_| names.len() == count).context("expected `each of NAME, NAME VERB`")?;
            let mut lines = names.iter().map(|name| format!("{} {verb}", name.trim_end_matches(',')));
            return lines.try_for_each(|content| self.read(line, &content, block, depth));
        }
        let lines = if let Some(file) = content.strip_prefix("include ") {
            std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("wire").join(file))?
        } else if let Some(steps) = self.definitions.steps_for(head, block) {
            steps
        } else {
            let who = head.split(' ').next().unwrap_or_default();
            let block = self.definitions.expand(block, 0)?.replace("$me", who);
            return statement(&mut self.script, line, head, &block);
        };
        for_each_line(&lines, |_, content, block| self.read(line, content, block, depth + 1))
    }
}

/// Calls `read` with the number, the content and the block of each line that is not indented.
fn for_each_line(text: &str, mut read: impl FnMut(usize, &str, &str) -> Result<()>) -> Result<()> {
    let mut lines = text.lines().enumerate().peekable();
    while let Some((index, line)) = lines.next() {
        let number = index + 1;
        let content = line.trim_end();
        if content.is_empty() || content.starts_with('#') {
            continue;
        }
        ensure!(!content.starts_with([' ', '\t']), "line {number}: a block without a line that opens it");
        let mut block = Vec::new();
        while let Some((_, next)) = lines.peek() {
            if !next.is_empty() && !next.starts_with([' ', '\t']) {
                break;
            }
            block.push(lines.next().map_or("", |(_, line)| line));
        }
        let block = dedent(&block);
        read(number, content, &block).with_context(|| format!("line {number}: {content}"))?;
    }
    Ok(())
}

fn statement(script: &mut Script, line: usize, content: &str, block: &str) -> Result<()> {
    if let Some(declaration) = content.strip_prefix("client ") {
        script.clients.push(declared(declaration)?);
        return Ok(());
    }
    if let Some((name, label)) = content.strip_prefix("component ").and_then(|rest| rest.split_once('=')) {
        let (name, label) = (name.trim().to_owned(), label.trim().to_owned());
        ensure!(!name.is_empty() && !label.is_empty(), "an empty name");
        script.clients.push(Declared { name, role: Role::Component { label } });
        return Ok(());
    }
    let (who, verb) = content.split_once(' ').context("expected `NAME VERB`")?;
    ensure!(script.clients.iter().any(|client| client.name == who), "no client {who} is declared");
    let action = match verb.trim() {
        "connects" => Action::Connect,
        "opens" => Action::Open(Security::StartTls),
        "opens with direct TLS" => Action::Open(Security::DirectTls),
        "opens without TLS" => Action::Open(Security::Plain),
        "authenticates" => Action::Authenticate(None),
        "comes online" => Action::Online(0),
        "sends" => Action::Send(block.to_owned()),
        "receives" => Action::Receive { templates: elements(block)?, any_order: false },
        "receives in any order" => Action::Receive { templates: elements(block)?, any_order: true },
        "asks again until it receives" => Action::Poll(elements(block)?),
        "may receive" => Action::Tolerate(elements(block)?),
        "receives nothing" => Action::ReceiveNothing,
        "is closed" => Action::Closed,
        "disconnects" => Action::Disconnect,
        "closes" => Action::Close,
        "ignores the rest" => Action::Ignore,
        other => long_verb(other)?,
    };
    let takes_block =
        matches!(action, Action::Send(_) | Action::Receive { .. } | Action::Poll(_) | Action::Tolerate(_));
    ensure!(
        takes_block != block.is_empty(),
        "this verb {} a block",
        if takes_block { "needs" } else { "has not" }
    );
    script.steps.push(Step { line, who: who.to_owned(), action });
    Ok(())
}

/// Parses verbs with an argument.
fn long_verb(verb: &str) -> Result<Action> {
    if let Some(priority) = verb.strip_prefix("comes online with priority ") {
        return Ok(Action::Online(priority.parse().context("a priority is a number from -128 to 127")?));
    }
    if let Some(lang) = verb.strip_prefix("authenticates in ") {
        return Ok(Action::Authenticate(Some(lang.to_owned())));
    }
    if let Some(other) = verb.strip_prefix("is a friend of ") {
        return Ok(Action::Befriend(other.to_owned()));
    }
    if let Some(condition) = verb.strip_prefix("is refused with ") {
        return Ok(Action::Refused(condition.to_owned()));
    }
    if let Some(other) = verb.strip_prefix("cannot write to ") {
        return Ok(Action::SetRefused { by: other.to_owned(), now: true });
    }
    if let Some(other) = verb.strip_prefix("can write again to ") {
        return Ok(Action::SetRefused { by: other.to_owned(), now: false });
    }
    if let Some(condition) = verb.strip_prefix("receives the stream error ") {
        return Ok(Action::StreamError(condition.to_owned()));
    }
    bail!("unknown verb")
}

fn declared(text: &str) -> Result<Declared> {
    let (name, address) = text.split_once('=').context("expected `client NAME = ACCOUNT/RESOURCE`")?;
    let (address, host) = match address.trim().split_once(" at ") {
        Some((address, host)) => (address, Some(host.to_owned())),
        None => (address.trim(), None),
    };
    let (account, resource) = address.split_once('/').context("expected ACCOUNT/RESOURCE")?;
    let name = name.trim();
    ensure!(!name.is_empty() && !account.is_empty() && !resource.is_empty(), "an empty name");
    let role = Role::Client { account: account.to_owned(), resource: resource.to_owned(), host };
    Ok(Declared { name: name.to_owned(), role })
}

/// Removes the common indentation, and the empty lines at the end.
fn dedent(lines: &[&str]) -> String {
    let filled = || lines.iter().filter(|line| !line.trim().is_empty());
    let indent = filled().map(|line| line.len() - line.trim_start().len()).min().unwrap_or(0);
    let text: Vec<&str> = lines.iter().map(|line| line.get(indent..).unwrap_or("").trim_end()).collect();
    text.join("\n").trim_end().to_owned()
}

/// Parses the elements of a block. The default namespace is `jabber:client`, and the prefix `stream` is declared.
/// `{error TYPE CONDITION}` stands for a complete stanza error.
///
/// # Errors
/// The XML is not well-formed, or contains no element.
pub fn elements(block: &str) -> Result<Vec<Element>> {
    let block = expand_errors(block)?;
    let text = format!("<block xmlns='{}' xmlns:stream='{}'>{block}</block>", ns::CLIENT, ns::STREAM);
    let parsed = Element::from_reader(text.as_bytes()).context("the block is not well-formed XML")?;
    let found: Vec<Element> = parsed.children().cloned().collect();
    ensure!(!found.is_empty(), "no element in the block");
    Ok(found)
}

/// Replaces `{error cancel item-not-found}` with the element of RFC 6120 §8.3.
fn expand_errors(block: &str) -> Result<String> {
    let mut out = String::with_capacity(block.len());
    let mut rest = block;
    while let Some(start) = rest.find("{error ") {
        let tail = &rest[start + "{error ".len()..];
        let (inner, after) = tail.split_once('}').context("`{error` without `}`")?;
        let (kind, condition) = inner.split_once(' ').context("expected {error TYPE CONDITION}")?;
        out.push_str(&rest[..start]);
        out.push_str(&format!("<error type='{kind}'><{condition} xmlns='{}'/></error>", ns::STANZA_ERRORS));
        rest = after;
    }
    out.push_str(rest);
    Ok(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALL: &str = "# a comment\nclient alice = alice/phone\n\nalice connects\nalice sends:\n    <iq>\n      <x/>\n    </iq>\n\nalice receives:\n    <a/>\n    <b/>\n";

    #[test]
    fn reads_clients_steps_and_blocks() {
        let script = parse("small", SMALL).unwrap();
        let role = |host: Option<&str>| Role::Client {
            account: "alice".to_owned(),
            resource: "phone".to_owned(),
            host: host.map(str::to_owned),
        };
        assert_eq!(script.clients[0].role, role(None));
        let elsewhere = parse("x", "client a = alice/phone at quick\na connects\n").unwrap();
        assert_eq!(elsewhere.clients[0].role, role(Some("quick")));
        assert_eq!(script.steps.iter().map(|step| step.line).collect::<Vec<_>>(), [4, 5, 10]);
        assert!(matches!(&script.steps[1].action, Action::Send(text) if text == "<iq>\n  <x/>\n</iq>"));
        assert!(matches!(&script.steps[2].action, Action::Receive { templates, .. } if templates.len() == 2));
    }

    #[test]
    fn errors_name_their_line() {
        let wrong = |text: &str| format!("{:#}", parse("x", text).unwrap_err());
        assert!(wrong("client a = a/b\na dances").starts_with("line 2"));
        assert!(wrong("bob connects").contains("no client bob"));
        assert!(wrong("client a = a/b\na sends:\na connects").contains("has a block"));
        assert!(wrong("client a = a/b\na connects\n  <x/>").contains("has a block"));
        assert!(wrong("client a = a/b\na connects:\n  <x/>").contains("this verb has not"));
        assert!(wrong("client a = a/b\na receives:\n  <x>").contains("not well-formed"));
        assert!(wrong("client a = a/b\n").contains("does nothing"));
        assert!(wrong("  <x/>").contains("line 1"));
    }

    #[test]
    fn definitions_stand_for_text_and_steps() {
        let text = "client a = a/b\nclient c = c/d\ndefine {tag $name $rest}:\n  <$name>$rest</$name>\n\
                    define $me says $text:\n  $me sends:\n    {tag x $text}\neach of a, c says:\n  {tag y} {$me}\n  {tag z 1 2}\n";
        let script = parse("x", text).unwrap();
        assert_eq!(script.steps.iter().map(|step| step.line).collect::<Vec<_>>(), [8, 8]);
        assert!(
            matches!(&script.steps[1].action, Action::Send(text) if text == "<x><y></y> {c} <z>1 2</z></x>")
        );
        for endless in ["define a spins:\n  a spins\na spins", "define {x}:\n  {x}\na sends:\n  {x}"] {
            assert!(format!("{:#}", parse("x", endless).unwrap_err()).contains("uses itself"));
        }
    }

    #[test]
    fn verbs_with_words_of_their_own() {
        let text = "client a = a/b\na comes online with priority -1\na is a friend of a\na receives the stream error conflict\n";
        let script = parse("x", text).unwrap();
        assert!(matches!(script.steps[0].action, Action::Online(-1)));
        let component = parse("x", "component gw = gateway\ngw connects\n").unwrap();
        assert_eq!(component.clients[0].role, Role::Component { label: "gateway".to_owned() });
        assert!(matches!(&script.steps[2].action, Action::StreamError(name) if name == "conflict"));
        assert!(parse("x", "client a = a/b\na comes online with priority 200\n").is_err());
    }
}
