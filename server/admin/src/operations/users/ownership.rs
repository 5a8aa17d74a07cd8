//! Lists and transfers the rooms and pubsub nodes that have no other owner than one user.

use althing_modules::pubsub::{OwnedNode, owned_nodes, transfer_node};
use althing_modules::rooms::operator::{self, Change, Update};
use althing_modules::rooms::ownership::{OwnedRoom, owned_rooms};
use althing_proto::jid::BareJid;
use althing_proto::muc::Affiliation;

use crate::operations::prelude::*;

/// List a user's own rooms and pubsub nodes
///
/// Returns the persistent rooms and the nodes of pubsub services that have no other owner. Check it before deleting the user. A key
/// restricted to some domains gets only their rooms and nodes.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GetOwnership {
    /// The address: `name@domain`.
    pub user: String,
}

/// Transfer a user's rooms and pubsub nodes
///
/// The successor becomes the owner of everything that `get_ownership` lists, and the user becomes a member. The key also needs the
/// scope `users:write`. After an error, retry the request to transfer the rest.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferOwnership {
    /// The address: `name@domain`.
    pub user: String,
    /// The successor, who must have an account on this server.
    pub to: String,
}

/// Rooms and pubsub nodes with a single owner.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ownership {
    /// The rooms, followed by the nodes.
    pub items: Vec<OwnedItem>,
}

/// A room or a pubsub node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct OwnedItem {
    /// The address of the room or of the pubsub service.
    pub address: String,
    /// The name of the pubsub node. Null for a room.
    pub node: Option<String>,
    /// Whether it survives the user's deletion. False if no other user has access to it.
    pub kept: bool,
}

impl From<OwnedRoom> for OwnedItem {
    fn from(OwnedRoom { room, is_kept }: OwnedRoom) -> Self {
        OwnedItem { address: room.to_string(), node: None, kept: is_kept }
    }
}

impl From<OwnedNode> for OwnedItem {
    fn from(OwnedNode { name, is_kept }: OwnedNode) -> Self {
        OwnedItem { address: name.owner.to_string(), node: Some(name.node), kept: is_kept }
    }
}

/// The user's rooms and nodes in the domains of the caller.
async fn find(call: &Call<'_>, user: &BareJid) -> Result<(Vec<OwnedRoom>, Vec<OwnedNode>), Error> {
    call.need_existing(user).await?;
    let mut rooms = Box::pin(owned_rooms(call.node, user)).await?;
    let mut nodes = Box::pin(owned_nodes(call.node, user)).await?;
    let config = call.node.config();
    let is_permitted = |host: Option<&str>| host.is_some_and(|host| call.caller.has_domain(host));
    rooms.retain(|it| is_permitted(config.rooms_host(it.room.domain().as_str())));
    nodes.retain(|it| is_permitted(config.pubsub_host(it.name.owner.domain().as_str())));
    Ok((rooms, nodes))
}

impl Operation for GetOwnership {
    type Output = Ownership;

    const SPEC: Spec = Spec::get("get_ownership", "/v1/users/{user}/ownership", Scope::RoomsRead)
        .example(r#"{"user": "ann@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Ownership, Error> {
        let (rooms, nodes) = find(call, &call.account(&self.user)?).await?;
        let items = rooms.into_iter().map(OwnedItem::from).chain(nodes.into_iter().map(OwnedItem::from));
        Ok(Ownership { items: items.collect() })
    }
}

impl Operation for TransferOwnership {
    type Output = Ownership;

    const SPEC: Spec = Spec::post("transfer_ownership", "/v1/users/{user}/ownership", Scope::RoomsWrite)
        .errors(&[ErrorKind::Conflict, ErrorKind::Full])
        .example(r#"{"user": "ann@example.org", "to": "ben@example.org"}"#);

    async fn run(self, call: &Call<'_>) -> Result<Ownership, Error> {
        let user = call.account_to_change(&self.user).await?;
        let successor = call.account(&self.to)?;
        // No scope covers pubsub nodes, but a key with this one could log in as their owner.
        call.caller.need(Scope::UsersWrite)?;
        if user == successor {
            return Err(Error::invalid("the successor must be another user"));
        }
        if call.node.separates(&user, &successor) {
            return Err(Error::conflict(format!("domain isolation separates {successor} from {user}")));
        }
        call.need_existing(&successor).await?;

        let (mut rooms, mut nodes) = find(call, &user).await?;
        // An affiliation across the boundary of an isolated domain grants nothing, and must not block the rest.
        rooms.retain(|it| !call.node.separates(&it.room, &successor));
        nodes.retain(|it| !call.node.separates(&it.name.owner, &successor));

        let affiliations =
            [(user.clone(), Affiliation::Member), (successor.clone(), Affiliation::Owner)].into();
        let change = Change::Update(Update { affiliations, ..Update::default() });
        let mut items = Vec::new();
        for owned in rooms {
            Box::pin(operator::change(call.node, &owned.room, &change, &call.caller.role)).await?;
            items.push(OwnedItem { kept: true, ..OwnedItem::from(owned) });
        }
        for owned in nodes {
            Box::pin(transfer_node(call.node, &owned.name, &user, &successor)).await?;
            items.push(OwnedItem { kept: true, ..OwnedItem::from(owned) });
        }
        Ok(Ownership { items })
    }
}
