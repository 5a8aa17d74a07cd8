//! Finds the metrics that the alerts and the dashboard use, and checks that running nodes have them.
//!
//! The parser for PromQL only finds metric names and the label names in the braces after them. [`used`] returns those
//! in the files of `deploy/`, and [`missing`] compares them with the `/metrics` of the nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

/// Folders and endings of the files that use metrics, relative to the root of the tree.
const PLACES: &[(&str, &str)] = &[("deploy/alerts", ".rules.yml"), ("deploy/grafana", ".json")];
/// Prefixes of the metrics of a node. Others, such as `up`, come from Prometheus itself.
const OURS: &[&str] = &["althing_", "process_"];
/// Labels that Prometheus adds when it reads the metrics.
const ADDED: &[&str] = &["job", "namespace", "instance", "le"];

/// Metrics by the name of their series, with the labels that expressions use.
pub type Used = BTreeMap<String, BTreeSet<String>>;

/// The metrics in all rule files and dashboards below `root`, the root of the tree.
///
/// # Errors
/// A folder or file cannot be read, or a folder contains no such file.
pub fn used(root: &Path) -> Result<Used> {
    let mut found = Used::new();
    for (folder, end) in PLACES {
        let files = files(&root.join(folder), end)?;
        ensure!(!files.is_empty(), "{folder}: no *{end}");
        for file in files {
            let text = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
            // In JSON, the quotes within an expression are escaped.
            collect(&text.replace("\\\"", "\""), &mut found);
        }
    }
    Ok(found)
}

/// The metrics and labels in `used` that none of the `/metrics` answers contains, one per line.
///
/// Some metrics only exist on one node, for example on the leader. So `answers` must contain the answers of all nodes.
pub fn missing(used: &Used, answers: &[String]) -> Vec<String> {
    let mut have = Used::new();
    for line in answers.iter().flat_map(|answer| answer.lines()).filter(|line| !line.starts_with('#')) {
        let name = line.split(['{', ' ']).next().unwrap_or_default();
        have.entry(name.to_owned()).or_default().extend(labels(&line[name.len()..]));
    }
    let mut lines = Vec::new();
    for (name, labels) in used {
        match have.get(name) {
            None => lines.push(format!("{name}: no node has it")),
            Some(known) => {
                let unknown = labels.difference(known);
                lines.extend(unknown.map(|label| format!("{name}: has no label {label}")));
            }
        }
    }
    lines
}

fn files(folder: &Path, end: &str) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(folder).with_context(|| folder.display().to_string())? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| name.to_string_lossy().ends_with(end)) {
            files.push(path);
        }
    }
    Ok(files)
}

/// Adds the metrics in `text`. Recorded series (`job:name:sum`) are ignored, because their rules contain the original metrics.
fn collect(text: &str, found: &mut Used) {
    let part = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == ':';
    let mut rest = text;
    while let Some(start) = rest.find(part) {
        rest = &rest[start..];
        let end = rest.find(|c| !part(c)).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        if is_metric(word) {
            found.entry(word.to_owned()).or_default().extend(labels(after));
        }
        rest = after;
    }
}

fn is_metric(word: &str) -> bool {
    let named = |prefix: &&str| word.strip_prefix(*prefix).is_some_and(|rest| !rest.is_empty());
    !word.contains(':') && OURS.iter().any(named)
}

/// The names of the labels in the braces at the beginning of `text`, except those that Prometheus adds. Empty if there
/// are no braces.
fn labels(text: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    let Some(mut rest) = text.strip_prefix('{') else { return names };
    while let Some(end) = rest.find(['=', '!', '}']) {
        if rest[end..].starts_with('}') {
            break;
        }
        let name = rest[..end].trim_matches([',', ' ', '\n']);
        if !ADDED.contains(&name) {
            names.insert(name.to_owned());
        }
        // Skip the value, because it can contain `}` and `=`.
        let Some(open) = rest[end..].find('"') else { break };
        rest = &rest[end + open + 1..];
        let Some(close) = closing_quote(rest) else { break };
        rest = &rest[close + 1..];
    }
    names
}

/// The position of the first quote that is not escaped.
fn closing_quote(text: &str) -> Option<usize> {
    let mut escaped = false;
    text.char_indices().find_map(|(index, c)| {
        let found = c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        found.then_some(index)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used_in(text: &str) -> Used {
        let mut found = Used::new();
        collect(text, &mut found);
        found
    }

    fn entry(name: &str, labels: &[&str]) -> (String, BTreeSet<String>) {
        (name.to_owned(), labels.iter().map(|label| (*label).to_owned()).collect())
    }

    #[test]
    fn names_and_labels_are_found() {
        let text = "sum by (kind) (rate(althing_a_total{job=~\".*x}=\", kind!=\"q\\\"\", op = \"w\"}[5m])) \
                    / job:althing_b:sum > process_c and althing_a_total{result=\"no\"} or up";
        let expected =
            Used::from([entry("althing_a_total", &["kind", "op", "result"]), entry("process_c", &[])]);
        assert_eq!(used_in(text), expected);
    }

    #[test]
    fn what_prometheus_adds_is_not_asked_of_a_node() {
        let used = used_in("althing_a_bucket{instance=\"a\",le=\"1\",namespace=\"n\",op=\"x\"}");
        assert_eq!(used, Used::from([entry("althing_a_bucket", &["op"])]));
    }

    #[test]
    fn what_no_node_has_is_named() {
        let used = used_in("althing_a{x=\"1\"} althing_b{y=\"1\"} althing_c althing_d");
        let answers = [
            "# TYPE althing_a gauge\nalthing_a{x=\"2\"} 1\n# HELP althing_d Not there.\n".to_owned(),
            "althing_b{z=\"1\"} 1\nalthing_c 1\n".to_owned(),
        ];
        assert_eq!(missing(&used, &answers), ["althing_b: has no label y", "althing_d: no node has it"]);
        assert_eq!(missing(&used, &answers[..1]).len(), 3);
    }
}
