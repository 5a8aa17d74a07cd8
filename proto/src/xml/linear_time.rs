//! Tests that reading and writing take linear time: a byte of a large stanza may cost little more than a byte of a small one.
//!
//! Only ratios of this thread's CPU time count, and a bad one is measured again, so a slow or busy machine fails no test.

use std::hint::black_box;
use std::time::Duration;

use minidom::Element;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use rustix::time::{ClockId, clock_gettime};

use super::limits::Limits;
use super::reader::{StreamReader, XmlEvent};
use super::{own, writer, written};
use crate::ns;

/// The large stanza has this many times the content of the small one. In quadratic time, each byte would cost as many times more.
const GROWTH: usize = 32;
/// How many times more a byte may cost, because of caches and noise.
const TOLERANCE: f64 = 4.0;
const ATTEMPTS: usize = 5;
/// The small stanza grows until reading it takes this long, so that fixed costs hide nothing.
const MIN_TIME: Duration = Duration::from_micros(250);
/// The chunk size for a stanza that arrives in one piece.
const WHOLE: usize = usize::MAX;

/// One of each class of character that the reader or the writer tells apart. All are valid in text, values and CDATA sections.
const CHARACTERS: &[&str] = &[
    "x",
    "é",
    "\u{FFFD}",
    "😀",
    " >",
    "]",
    "]]&gt;",
    "'",
    "\t",
    "\n",
    "\r\n",
    "&amp;",
    "&#13;",
    "&#x1F600;",
];
const MARKUP: &[&str] = &[
    "<a/>",
    "<a>x</a>y",
    "<p:a/>",
    "<a xmlns='urn:a'/>",
    "<a b='' xml:lang='is' p:c=''/>",
    "<![CDATA[]]>",
    "<![CDATA[<&]]>",
    "\r",
];

fn cpu_time<T>(work: impl FnOnce() -> T) -> Duration {
    let now = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap();
    let start = now();
    black_box(work());
    now() - start
}

fn read(stanza: &str, chunk_bytes: usize, limits: Limits) -> Element {
    let mut reader = StreamReader::after_header(limits);
    reader.set_skipping(true);
    match stanza.as_bytes().chunks(chunk_bytes).find_map(|mut chunk| reader.next(&mut chunk).unwrap()) {
        Some(XmlEvent::Element(element)) => element,
        other => panic!("{other:?}"),
    }
}

const STEPS: [&str; 5] = ["reading", "skipping", "writing", "reading back", "hashing"];

/// The seconds for each byte in each of the [`STEPS`].
fn costs(stanza: &str, chunk_bytes: usize) -> [f64; STEPS.len()] {
    let mut element = Element::bare("none", "");
    let mut xml = Vec::new();
    let exceeded = Limits { stanza_bytes: (stanza.len() / 8).max(32), ..Limits::OWN };
    let times = [
        cpu_time(|| element = read(stanza, chunk_bytes, Limits::OWN)),
        cpu_time(|| read(stanza, chunk_bytes, exceeded)),
        cpu_time(|| writer::write_element(&element, ns::CLIENT, &mut xml)),
        cpu_time(|| written::read(&xml).expect("the writer's syntax")),
        cpu_time(|| writer::hashed_form(&xml).len()),
    ];
    assert!(element.has_child("last", ns::CLIENT), "the stanza exceeds a fixed limit");
    times.map(|time| time.as_secs_f64() / stanza.len() as f64)
}

/// `content` repeats something as often as it is told, which is never more than `most` times.
fn assert_linear(chunk_bytes: usize, most: usize, content: impl Fn(usize) -> String) {
    let stanza = |count| format!("<message xmlns:p='urn:p'>{}<last/></message>", content(count));
    let is_measurable =
        |stanza: &str| (0..2).all(|_| cpu_time(|| read(stanza, chunk_bytes, Limits::OWN)) >= MIN_TIME);
    let mut count = 4;
    while 2 * count * GROWTH <= most && !is_measurable(&stanza(count)) {
        count *= 2;
    }
    let small = stanza(count);
    let large = stanza(count * GROWTH);
    let mut ratios = [f64::INFINITY; STEPS.len()];
    for _ in 0..ATTEMPTS {
        let usual = costs(&small, chunk_bytes);
        for (step, cost) in costs(&large, chunk_bytes).into_iter().enumerate() {
            ratios[step] = ratios[step].min(cost / usual[step]);
        }
        if ratios.iter().all(|ratio| *ratio <= TOLERANCE) {
            return;
        }
    }
    panic!("{STEPS:?} cost {ratios:.1?} times more for {:?} in chunks of {chunk_bytes}", content(2));
}

#[test]
fn each_class_of_character_takes_linear_time() {
    for piece in CHARACTERS {
        let most = (256 << 10) / piece.len();
        assert_linear(WHOLE, most, |count| piece.repeat(count));
        assert_linear(WHOLE, most, |count| format!("<![CDATA[{}]]>", piece.repeat(count)));
        assert_linear(WHOLE, most / 5, |count| format!("<a b=\"{}\"/>", piece.repeat(count)));
    }
}

#[test]
fn each_class_of_markup_takes_linear_time() {
    for piece in MARKUP {
        assert_linear(WHOLE, 1 << 16, |count| piece.repeat(count));
    }
    assert_linear(7, 60_000, |count| format!("<{0}></{0}>", "a".repeat(count)));
    assert_linear(7, 60_000, |count| format!("<a{}/>", " ".repeat(count)));
    for (attribute, most) in [(" a#=''", 4_096), (" p:a#=''", 4_096), (" xmlns:n#='urn:#' n#:a=''", 250)] {
        assert_linear(WHOLE, most, |count| {
            let attributes: String =
                (0..count).map(|number| attribute.replace('#', &number.to_string())).collect();
            format!("<a{attributes}/>")
        });
    }
    for (start, end, most) in [
        ("<a>", "</a>", 1_024),
        ("<a>text", "</a>text", 1_024),
        ("<p:a><a>", "</a></p:a>", 512),
        ("<a p:b=''>", "</a>", 1_024),
        ("<p:a xmlns:q='urn:q'>", "</p:a>", 250),
    ] {
        assert_linear(WHOLE, most, |count| start.repeat(count) + &end.repeat(count));
    }
}

/// BOSH, the API and imports pass a whole document, which can be many times as long as a token.
#[test]
fn a_text_of_many_tokens_takes_linear_time() {
    let readers: [fn(&str) -> Element; 2] =
        [|xml| read(xml, WHOLE, Limits::OWN), |xml| own::read_any_syntax(xml.as_bytes()).unwrap()];
    for reader in readers {
        let cost = |bytes: usize| {
            let xml = format!("<a>{}</a>", "x".repeat(bytes));
            cpu_time(|| reader(&xml)).as_secs_f64() / bytes as f64
        };
        assert!((0..ATTEMPTS).any(|_| cost(8 << 20) <= TOLERANCE * cost(128 << 10)));
    }
}

proptest! {
    // `PROPTEST_RNG_SEED` and `PROPTEST_CASES` choose other mixtures.
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 24, ..ProptestConfig::default() })]

    #[test]
    fn any_mixture_takes_linear_time_in_any_chunks(
        pieces in prop::collection::vec(prop_oneof![select(CHARACTERS), select(MARKUP)], 1..5),
        value in prop::option::of(prop::collection::vec(select(CHARACTERS), 1..3)),
        depth in 0_usize..4,
        chunk_bytes in select(vec![1, 3, 100, 4_096, WHOLE]),
    ) {
        let unit = ["<p:b>".repeat(depth), pieces.concat(), "</p:b>".repeat(depth)].concat();
        let value = value.unwrap_or_default().concat();
        assert_linear(chunk_bytes, 4_096, |count| format!("<a b=\"{}\">{}</a>", value.repeat(count), unit.repeat(count)));
    }
}
