//! Tests of the parsers: generated values are read again unchanged, and damage costs only its own record.

use std::io::{BufReader, Read};

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::document::Document;
use super::erlang::{self, Term};
use super::lua::{self, Table, Value};
use super::records::{RawRecord, Records};
use super::{Damage, RECORD_BYTES};
use crate::ns;
use crate::xml::{Element, own, writer};

fn read_lua(text: &[u8]) -> Vec<Result<Value, Damage>> {
    let records = Records::new(BufReader::with_capacity(7, text), lua::ITEM_START, 1);
    records.flat_map(|record| lua::parse(&record.unwrap())).collect()
}

fn read_erlang(text: &[u8]) -> Vec<Result<Term, Damage>> {
    let records = Records::new(BufReader::with_capacity(7, text), erlang::ROW_START, 1);
    records.filter_map(|record| erlang::parse(&record.unwrap()).transpose()).collect()
}

/// The children of each `<user/>` below the root.
fn read_xml(text: &[u8]) -> Vec<Result<Element, Damage>> {
    fn walk(
        document: &mut Document<BufReader<&[u8]>>,
        depth: usize,
        found: &mut Vec<Result<Element, Damage>>,
    ) {
        while let Some(entered) = document.enter().transpose() {
            match entered {
                Ok(_) if depth < 2 => walk(document, depth + 1, found),
                Ok(_) => found.push(document.complete()),
                Err(damage) => found.push(Err(damage)),
            }
        }
    }
    let mut found = Vec::new();
    walk(&mut Document::new(BufReader::with_capacity(5, text)), 0, &mut found);
    found
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        proptest::collection::vec(any::<u8>(), 0..12),
        "[a-c\"\\\\\n{}%-]{0,8}".prop_map(String::into_bytes)
    ]
}

fn lua_value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        any::<bool>().prop_map(Value::Flag),
        (-1e18..1e18f64).prop_map(Value::Number),
        bytes().prop_map(Value::Bytes)
    ];
    leaf.prop_recursive(4, 40, 4, |inner| {
        let fields = proptest::collection::btree_map(bytes(), inner.clone(), 0..4);
        (proptest::collection::vec(inner.clone(), 0..4), fields, inner).prop_map(|(list, fields, about)| {
            Value::Table(Box::new(Table { list: (1..).zip(list).collect(), fields, about }))
        })
    })
}

fn write_lua(value: &Value) -> String {
    let quoted = |bytes: &[u8]| {
        let escaped = bytes.iter().map(|&byte| match byte {
            b'\n' => "\\n".to_owned(),
            b'"' | b'\\' => format!("\\{}", char::from(byte)),
            b' '..=b'~' => char::from(byte).to_string(),
            _ => format!("\\{byte:03}"),
        });
        format!("\"{}\"", escaped.collect::<String>())
    };

    match value {
        Value::Nil => "nil".to_owned(),
        Value::Flag(flag) => flag.to_string(),
        Value::Number(number) => format!("{number:e}"),
        Value::Bytes(bytes) => quoted(bytes),
        Value::Table(table) => {
            let list = table.list.values().map(|value| format!("\t{};\n", write_lua(value)));
            let fields = table
                .fields
                .iter()
                .map(|(key, value)| format!("\t[{}] = {};\n", quoted(key), write_lua(value)));
            format!(
                "{{\n{}\t[false] = {}\n}}",
                list.chain(fields).collect::<String>(),
                write_lua(&table.about)
            )
        }
    }
}

fn erlang_term() -> impl Strategy<Value = Term> {
    let leaf = prop_oneof![
        "[a-z][a-z_@A-Z -]{0,6}".prop_map(Term::Atom),
        any::<i64>().prop_map(Term::Integer),
        bytes().prop_map(Term::Bytes)
    ];
    leaf.prop_recursive(4, 40, 4, |inner| {
        let parts = proptest::collection::vec(inner, 0..4);
        prop_oneof![parts.clone().prop_map(Term::Tuple), parts.prop_map(Term::List)]
    })
}

fn write_erlang(term: &Term) -> String {
    let all = |parts: &[Term]| parts.iter().map(write_erlang).collect::<Vec<_>>().join(",\n ");
    match term {
        Term::Atom(name) if name.contains([' ', '-']) => format!("'{name}'"),
        Term::Atom(name) => name.clone(),
        Term::Integer(number) => number.to_string(),
        Term::Bytes(bytes) if bytes.iter().all(|byte| matches!(byte, b' '..=b'~' | b'\n')) => {
            format!("<<\"{}\">>", bytes.escape_ascii())
        }
        Term::Bytes(bytes) => {
            format!("<<{}>>", bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(",\n "))
        }
        Term::Tuple(parts) => format!("{{{}}}", all(parts)),
        Term::List(parts) => format!("[{}]", all(parts)),
        Term::Other => "<0.1.0>".to_owned(),
    }
}

fn element() -> impl Strategy<Value = Element> {
    let leaf = ("[a-c]|user", "urn:[ab]", "[a<>&'\"\\]\n?!é-]{1,9}").prop_map(|(name, namespace, text)| {
        let builder =
            Element::builder(name, namespace).attr(crate::xml::name!("x").to_owned(), text.as_str());
        builder.append(text).build()
    });
    leaf.prop_recursive(3, 20, 3, |inner| {
        proptest::collection::vec(inner, 0..3)
            .prop_map(|all| Element::builder("d", "urn:a").append_all(all).build())
    })
}

/// `text` with a part replaced.
fn damaged(text: &str, at: prop::sample::Index, length: usize, noise: &[u8]) -> Vec<u8> {
    let (before, after) = text.as_bytes().split_at(at.index(text.len()));
    [before, noise, &after[length.min(after.len())..]].concat()
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(227),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn lua_is_read_again_and_damage_stays_in_its_record(
        value in lua_value(), at: prop::sample::Index, length in 0..9usize, noise in bytes(),
    ) {
        let item = format!("item({});\n", write_lua(&value));
        prop_assert_eq!(read_lua(item.repeat(2).as_bytes()), vec![Ok(value.clone()); 2]);
        let file = [&damaged(&item, at, length, &noise), &b"\n"[..], item.as_bytes()].concat();
        prop_assert_eq!(read_lua(&file).pop(), Some(Ok(value)));
    }

    #[test]
    fn erlang_is_read_again_and_damage_stays_in_its_record(
        term in erlang_term(), at: prop::sample::Index, length in 0..9usize, noise in bytes(),
    ) {
        let term = Term::Tuple(vec![term, Term::Other]);
        let row = format!("{}.\n", write_erlang(&term));
        prop_assert_eq!(read_erlang(row.repeat(2).as_bytes()), vec![Ok(term.clone()); 2]);
        let file = [&damaged(&row, at, length, &noise), &b"\n"[..], row.as_bytes()].concat();
        prop_assert_eq!(read_erlang(&file).pop(), Some(Ok(term)));
    }

    #[test]
    fn xml_is_read_again_and_damage_stays_in_its_user(
        element in element(), at: prop::sample::Index, length in 0..9usize, noise in "[a<>&'/\0 ]{0,4}",
    ) {
        let xml = writer::to_string(&element, ns::CLIENT);
        let file = |first: &[u8]| {
            let rest = format!("</first><!-- <a> --><user>\n{xml}</user></host>");
            [b"<?xml version='1.0'?>\n<host><first>", first, rest.as_bytes()].concat()
        };
        prop_assert_eq!(read_xml(&file(xml.as_bytes())), vec![Ok(element.clone()); 2]);
        prop_assert_eq!(read_xml(&file(&damaged(&xml, at, length, noise.as_bytes()))).pop(), Some(Ok(element)));
    }
}

fn lines<T>(results: &[Result<T, Damage>]) -> Vec<Option<u64>> {
    results.iter().map(|result| result.as_ref().err().map(|damage| damage.line)).collect()
}

#[test]
fn lua_is_not_executed_and_damage_has_its_line() {
    let file = "item({\n\t1;\n\tos.exit();\n});\nitem({\n\t\"a;\n});\nitem({\n\t1;\nitem({});\nitem((\"a\"):rep(9));";
    assert_eq!(lines(&read_lua(file.as_bytes())), [Some(3), Some(6), Some(9), None, Some(11)]);
}

#[test]
fn older_forms_of_prosodys_stanzas_are_read() {
    let file = format!(
        "return {{ [2] = 'b', [1] = {{ name = 'c', attr = {{ 'x', ['{}|lang'] = 'de', ['u\\1x'] = 1 }} }}, name = 'a' }}",
        ns::XML
    );
    let element = read_lua(file.as_bytes()).remove(0).unwrap().to_element();
    assert_eq!(element, Ok(own::read(b"<a><c xml:lang='de' xmlns:u='u' u:x='1'/>b</a>").unwrap()));
    assert!(read_lua(b"return { name = 'a/><b' }").remove(0).unwrap().to_element().is_err());
}

#[test]
fn damaged_xml_has_its_line_and_the_rest_is_read() {
    let file = "<host>\n<user>\n<a>\u{1}</a>\n<a b='/>\n<a/>\n</b>\n<a>\n</user>\n<user><a><![CDATA[</a>]]></a>\n<a>";
    let results = read_xml(file.as_bytes());
    assert_eq!(lines(&results), [Some(3), Some(4), None, Some(6), Some(7), None, Some(10)]);
    assert_eq!(results[5].as_ref().unwrap().text(), "</a>");
}

#[test]
fn entities_are_not_defined() {
    let file = "<!DOCTYPE host [<!ENTITY e 'text'>]><host><user><a>&e;</a></user></host>";
    assert!(read_xml(file.as_bytes()).iter().all(Result::is_err));
}

#[test]
fn records_beyond_the_limits_are_damage() {
    let deep =
        |start: &str| RawRecord { line: 1, offset: 0, bytes: format!("{start}{}", "{".repeat(9_999)).into() };
    assert!(lua::parse(&deep("return "))[0].is_err() && erlang::parse(&deep("")).is_err());
    let xml = format!("<host><user>{}</user><user><a/></user></host>", "<a>".repeat(9_999));
    assert_eq!(lines(&read_xml(xml.as_bytes())), [Some(1), None]);
    let long = std::io::repeat(b' ').take(RECORD_BYTES as u64).chain(&b"\n{a}."[..]);
    let records: Vec<_> = Records::new(BufReader::new(long), erlang::ROW_START, 1).collect();
    assert_eq!(lines(&records), [Some(1), None]);
}
