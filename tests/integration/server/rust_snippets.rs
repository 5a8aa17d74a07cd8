//! The Rust code that the manual of release 0.9.0 shows. It must keep compiling, so neither it nor `tests/examples/module` may be adapted to a
//! change of the crates.

#![allow(dead_code, reason = "the snippets only have to compile")]

use std::net::IpAddr;

use althing_base::config::Config;
use althing_engine::core::pipeline::View;
use althing_example_module::HouseRules;
use althing_modules::{Feature, Module, Spec};

mod program {
    use althing_example_module as my_crate;

    use althing_server::cli::Cli;
    use clap::Parser;

    fn main() -> anyhow::Result<std::process::ExitCode> {
        Cli::parse().execute_with(&[&my_crate::HouseRules])
    }
}

async fn start_a_node(config: Config) -> anyhow::Result<()> {
    let node = althing_node::Node::builder(config).module(&HouseRules).start().await?;
    // Connect clients here.
    node.stop("the test has ended").await?;
    Ok(())
}

mod word {
    //! XEP-0000: Its Title. What it does here, in one line.

    use althing_engine::core::pipeline::{At, Interest, Outcome, Packet, View};

    use super::{Feature, Module, Spec};

    /// XEP-0000 §2.
    const WORD: &str = "urn:xmpp:word:0";

    /// The module.
    pub(super) const MODULE: Word = Word;

    pub(super) struct Word;

    impl Module for Word {
        fn spec(&self) -> Spec {
            Spec { name: "word", document: "XEP-0000", version: "1.0", title: "Its Title" }
        }

        fn interests(&self) -> &'static [Interest] {
            const { &[Interest::iq_get(WORD, At::SERVER)] }
        }

        fn features(&self, _: &View<'_>) -> Vec<Feature> {
            vec![Feature { var: WORD, at: At::SERVER }]
        }

        fn process(&self, packet: &Packet, _: &View<'_>) -> Outcome {
            Outcome::reply(packet.stanza.result(None))
        }
    }
}

fn client_address(view: &View<'_>) -> Option<IpAddr> {
    let address = view.node.sessions.get(view.session?.index())?.client()?.address;
    Some(address)
}

#[test]
fn all_snippets_of_the_manual_are_compiled_here() {
    let without_spaces = |code: &str| String::from_iter(code.split_whitespace());
    let compiled = without_spaces(include_str!("rust_snippets.rs"));

    let modules = include_str!("../../../docs/developers/rust-modules.md");
    let contributing = include_str!("../../../CONTRIBUTING.md");
    let add_a_xep = contributing.split("\n## ").find(|section| section.starts_with("Add a XEP\n")).unwrap();
    for text in [modules, add_a_xep] {
        let snippets = Vec::from_iter(text.split("```").filter_map(|block| block.strip_prefix("rust\n")));
        assert!(!snippets.is_empty());
        for snippet in snippets {
            assert!(compiled.contains(&without_spaces(snippet)), "add this snippet:\n{snippet}");
        }
    }
}
