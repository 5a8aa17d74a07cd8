//! A node in this process runs a module from another crate (`tests/examples/module`).

#![allow(clippy::unwrap_used, reason = "the whole file is a test")]

use althing_base::config::Config;
use althing_example_module::{HouseRules, NAMESPACE, RULES};
use althing_node::Node;
use althing_proto::ns;
use althing_tests::client::{Client, stanza_error};
use althing_tests::endpoint::Endpoint;
use althing_tests::login::newcomer;
use althing_tests::node::TestNode;
use althing_tests::setup::{DOMAIN, Setup, client_certificates, free_address};
use minidom::Element;
use tempfile::TempDir;

fn configure(directory: &TempDir) -> (Config, Endpoint) {
    let setup = Setup {
        name: "node-0".to_owned(),
        address: free_address().unwrap(),
        directory: directory.path().to_owned(),
        certificates: directory.path().join("certs"),
        overlay: String::new(),
        namespace: None,
        cluster: None,
        database: None,
    };
    client_certificates(&setup.certificates).unwrap();
    let file = setup.file();
    let endpoint = TestNode::prepare(setup).unwrap().endpoint();
    (Config::load_with(&file, Vec::<(String, String)>::new()).unwrap(), endpoint)
}

/// Sends a message, and returns the next one that the client receives.
async fn exchange(client: &mut Client, to: &str, content: &str) -> Element {
    client.send(&format!("<message type='chat' to='{to}'>{content}</message>")).await.unwrap();
    client.recv_until(|stanza| stanza.name() == "message").await.unwrap()
}

#[actix_rt::test]
async fn a_module_of_another_crate_takes_part_in_all_four_stages() {
    let directory = TempDir::new().unwrap();
    let (config, endpoint) = configure(&directory);
    let node = Node::builder(config).module(&HouseRules).start().await.unwrap();
    let mut ann = newcomer(&endpoint, "ann").await.unwrap();
    let own = ann.jid().to_owned();

    let refused = exchange(&mut ann, &own, "<body>Hey!!!</body>").await;
    assert_eq!(stanza_error(&refused).unwrap(), "policy-violation");

    let result = ann.iq("get", Some(DOMAIN), &format!("<rules xmlns='{NAMESPACE}'/>")).await.unwrap();
    assert_eq!(result.get_child("rules", NAMESPACE).unwrap().text(), RULES);

    let reply = exchange(&mut ann, DOMAIN, "<body>Anybody there?</body>").await;
    assert_eq!(reply.get_child("body", ns::CLIENT).unwrap().text(), RULES);

    let advertisement = format!("<message to='{own}'><advertisement xmlns='{NAMESPACE}'/></message>");
    ann.send(&advertisement).await.unwrap();
    let next = exchange(&mut ann, &own, "<body>Hello</body>").await;
    assert_eq!(next.get_child("body", ns::CLIENT).unwrap().text(), "Hello");

    ann.close().await.unwrap();
    node.stop("the test has ended").await.unwrap();
}

#[actix_rt::test]
async fn two_modules_cannot_share_a_name() {
    let started = Node::builder(Config::default()).module(&HouseRules).module(&HouseRules).start().await;
    assert_eq!(started.err().unwrap().to_string(), "two modules are named house_rules");
}
