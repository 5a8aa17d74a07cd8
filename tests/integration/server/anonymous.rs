//! XEP-0175: logins without an account, on a single node and on a cluster.

#![allow(clippy::unwrap_used, clippy::expect_used, reason = "the whole file is a test")]

use althing_proto::ns;
use althing_tests::admin::operate;
use althing_tests::client::{Client, Security, stanza_error};
use althing_tests::cluster::TestCluster;
use althing_tests::endpoint::Endpoint;
use althing_tests::login::{bind, newcomer, offered};
use althing_tests::node::TestNode;
use althing_tests::tls::Versions;
use anyhow::{Result, ensure};
use serde_json::json;

const OVERLAY: &str = "[auth]\nanonymous_hosts = [\"localhost\"]\n";

async fn visitor(endpoint: &Endpoint) -> Result<Client> {
    let (mut stream, features) = Client::open(endpoint, Security::StartTls, Versions::Any).await?;
    ensure!(offered(&features).contains(&"ANONYMOUS".to_owned()));
    stream.send("<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='ANONYMOUS'/>").await?;
    ensure!(stream.element().await?.is("success", ns::SASL));
    stream.restart().await?;
    let jid = bind(&mut stream, Some("web")).await?;
    Ok(stream.bound(jid))
}

/// Number of the node's accounts that belong to anonymous users.
async fn visitors(node: &TestNode) -> Result<usize> {
    let page = operate(&node.setup().data(), "list_users", json!({"limit": 500})).await?;
    Ok(page["items"].to_string().matches("anonymous-").count())
}

async fn say(from: &mut Client, to: &mut Client) -> Result<()> {
    from.send(&format!("<message to='{}' type='chat'><body>hello</body></message>", to.jid())).await?;
    ensure!(to.recv().await?.attr("from") == Some(from.jid()));
    Ok(())
}

/// Two anonymous users and a registered one exchange messages. Afterwards, the anonymous users leave.
async fn talk(node: &TestNode, endpoints: &[Endpoint]) {
    let at = |index: usize| &endpoints[index % endpoints.len()];
    let (mut one, mut other) = (visitor(at(0)).await.unwrap(), visitor(at(1)).await.unwrap());
    let mut alice = newcomer(at(2), "alice").await.unwrap();
    assert_ne!(one.bare(), other.bare());
    say(&mut one, &mut other).await.unwrap();
    say(&mut other, &mut alice).await.unwrap();
    one.come_online().await.unwrap();
    one.iq("set", None, "<query xmlns='jabber:iq:roster'><item jid='x@localhost'/></query>").await.unwrap();
    let password = "<query xmlns='jabber:iq:register'><username>x</username><password>y</password></query>";
    let answer = one.iq("set", None, password).await.unwrap();
    assert_eq!(stanza_error(&answer).unwrap(), "not-allowed");

    assert_eq!(visitors(node).await.unwrap(), 2);
    one.close().await.unwrap();
    other.close().await.unwrap();
}

#[tokio::test]
async fn visitors_talk_and_leave_nothing() {
    let node = TestNode::start(OVERLAY).await.unwrap();
    talk(&node, &[node.endpoint()]).await;
    node.until_written().await.unwrap();
    assert_eq!(visitors(&node).await.unwrap(), 0);
}

#[tokio::test]
async fn visitors_talk_across_nodes_and_leave_nothing() {
    let mut cluster = TestCluster::start(3, OVERLAY).await.unwrap();
    talk(cluster.node(0), &cluster.endpoints()).await;
    cluster.until_written().await.unwrap();
    assert_eq!(visitors(cluster.node(0)).await.unwrap(), 0);
}

#[tokio::test]
async fn nobody_comes_without_an_account_unless_the_host_allows_it() {
    let node = TestNode::start("").await.unwrap();
    let (mut stream, features) =
        Client::open(&node.endpoint(), Security::StartTls, Versions::Any).await.unwrap();
    assert!(!offered(&features).contains(&"ANONYMOUS".to_owned()));
    stream.send("<auth xmlns='urn:ietf:params:xml:ns:xmpp-sasl' mechanism='ANONYMOUS'/>").await.unwrap();
    assert!(stream.element().await.unwrap().has_child("invalid-mechanism", ns::SASL));
}
