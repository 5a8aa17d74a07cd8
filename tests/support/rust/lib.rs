//! Tools for tests with complete nodes, and checks of the source tree.
//!
//! | module     | content                                                                   |
//! |------------|---------------------------------------------------------------------------|
//! | `setup`    | configuration of a node: address, certificates, files                     |
//! | `node`     | a node as a process: start, kill, pause, restart with the same data       |
//! | `cluster`  | several nodes that form a cluster                                         |
//! | `federation` | servers with different domains, and a scripted peer                     |
//! | `members`  | changes the members of a cluster with the command line                   |
//! | `founding` | a single server that becomes a cluster                                    |
//! | `lab`      | network namespaces for the nodes, with a network that can be disturbed    |
//! | `postgres` | PostgreSQL as the store of the nodes, also with a standby                 |
//! | `admin`    | requests to the admin socket of a node                                    |
//! | `endpoint` | addresses of a node                                                       |
//! | `client`   | the test client: one end of an XML stream, for users, components and servers |
//! | `tls`      | the certificate authority, and the TLS of the client                      |
//! | `websocket` | a WebSocket client, and requests to the HTTP port                        |
//! | `login`    | registration, SASL with channel binding, resource binding                 |
//! | `component`| connects the client as an external component                              |
//! | `archive`  | reads the archive like a device that was offline                          |
//! | `any_xml`  | unusual but valid XML, generated from a seed                              |
//! | `resumption` | enables and resumes a stream (XEP-0198)                                 |
//! | `skip`     | reports a test that cannot run on this machine                            |
//! | `friends`  | rosters and presence between clients                                      |
//! | `rooms`    | creates and enters chat rooms                                             |
//! | `upload`   | uploads and downloads files                                               |
//! | `offline`  | sends offline messages, and receives them later                           |
//! | `converse` | numbered messages in both directions                                      |
//! | `history`  | records messages while nodes fail, and checks the guarantees              |
//! | `talker`   | a client that writes all the time and reconnects                          |
//! | `nemesis`  | clients that resume on any node during faults, and a checker of their logs |
//! | `route_checker` | checks that all nodes have the same routes                                |
//! | `disk`     | file systems that can be filled or lose power                             |
//! | `script`   | wire scripts: conversations as text (format: `tests/wire/README.md`)      |
//! | `metrics_used` | checks the metrics that alerts and dashboards use                     |
//! | `rows`     | assigns tests to the required behaviours and promises                     |
//! | `tidy`     | rules for the source tree: layers, sizes, names                           |

pub mod admin;
pub mod any_xml;
pub mod archive;
pub mod client;
pub mod cluster;
pub mod component;
pub mod converse;
pub mod deadline;
pub mod disk;
pub mod endpoint;
pub mod federation;
pub mod founding;
pub mod friends;
pub mod history;
pub mod lab;
pub mod login;
pub mod members;
pub mod metrics_used;
pub mod nemesis;
pub mod node;
pub mod offline;
pub mod postgres;
pub mod push;
pub mod random;
pub mod resumable;
pub mod resumption;
pub mod rooms;
pub mod route_checker;
pub mod rows;
pub mod script;
pub mod setup;
pub mod skip;
pub mod talker;
pub mod tidy;
pub mod tls;
pub mod upload;
pub mod websocket;
