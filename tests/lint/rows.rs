//! Each row of `tests/lint/behaviours.txt` has a test. `test_promises.py` checks the same for the promises.
#![cfg(test)]

use std::collections::BTreeSet;
use std::path::Path;

use althing_tests::rows::{self, PAGE};
use althing_tests::tidy::Tree;

fn tree() -> Tree {
    Tree::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("..")).expect("the tree can be read")
}

#[test]
fn each_row_has_a_test() {
    let tree = tree();
    let (rows, named) = (rows::parse(tree.text(PAGE).expect(PAGE)), rows::named(&tree));
    println!("{}", rows::report(&rows, &named));
    assert!(named.contains_key("I1"), "this is not the whole tree");
    let gaps = rows::gaps(&rows, &named);
    assert!(gaps.is_empty(), "no test names {gaps:?} of {PAGE}");
}

#[test]
fn each_cited_id_has_exactly_one_row() {
    let (tree, mut ids) = (tree(), BTreeSet::new());
    for row in rows::parse(tree.text(PAGE).expect(PAGE)) {
        assert!(ids.insert(row.id), "{PAGE} has {} twice", row.id);
    }
    let mut unknown = rows::named(&tree);
    unknown.retain(|id, _| !ids.contains(id.as_str()));
    assert!(unknown.is_empty(), "tests cite ids that are not in {PAGE}: {unknown:?}");
}
