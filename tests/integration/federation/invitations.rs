//! An invitation makes a user of another server a contact (XEP-0379).

use althing_proto::form::Form;
use althing_proto::ns;
use althing_tests::federation::{NORTH, two_servers};
use althing_tests::friends::is_presence;

#[tokio::test]
async fn an_invitee_on_another_server_becomes_a_contact() {
    let (north, south) = two_servers(1, 1, "[invitations]\nenabled = true\nby_users = true\n").await.unwrap();
    let mut alice = north.online(0, "alice").await.unwrap();
    let mut bob = south.online(0, "bob").await.unwrap();
    let command = format!("<command xmlns='{}' node='urn:xmpp:invite#invite'/>", ns::COMMANDS);
    let refused = bob.iq("set", Some(NORTH), &command).await.unwrap();
    assert_eq!(refused.attr("type"), Some("error"), "only the server's own users invite");

    let answer = alice.iq("set", Some(NORTH), &command).await.unwrap();
    let form = Form::find(answer.get_child("command", ns::COMMANDS).unwrap()).unwrap().unwrap();
    let token = form.value("uri").unwrap().split(';').find_map(|part| part.strip_prefix("preauth=")).unwrap();
    let preauth = format!("<preauth xmlns='{}' token='{token}'/>", ns::PARS);
    bob.send(&format!("<presence type='subscribe' to='{}'>{preauth}</presence>", alice.bare()))
        .await
        .unwrap();

    // Alice's client does nothing. Her presence and her request can arrive in either order.
    let (mut is_seen, mut is_asked) = (false, false);
    while !(is_seen && is_asked) {
        let stanza = bob.recv().await.unwrap();
        is_seen |= is_presence(&stanza, alice.jid(), None);
        is_asked |= is_presence(&stanza, alice.bare(), Some("subscribe"));
    }
    bob.send(&format!("<presence type='subscribed' to='{}'/>", alice.bare())).await.unwrap();
    alice.recv_until(|stanza| is_presence(stanza, bob.jid(), None)).await.unwrap();
}
