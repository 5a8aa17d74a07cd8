//! The protocol of the admin socket: each request and each answer is one JSON object on one line.
//!
//! The name of each kind contains the version of its fields. An incompatible change gets a new kind, so a command line also works
//! with a node of the previous release.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use althing_check::setup::{Setup, UploadCheck};
use althing_cluster::cluster::RecoverySurvey;
use althing_engine::auth::devices::DeviceList;
use althing_modules::rooms::operator::{Change, RoomDetails, RoomPage};
use althing_proto::jid::BareJid;
use althing_proto::sasl::Secret;
use althing_services::acme::report::CertificatesReport;
use althing_services::backup::file::Head;
use althing_services::backup::space::DataDisk;
use althing_services::database::report::DatabaseReport;
use althing_storage::{BackupRun, DiskFile};
use althing_transfer::ImportSettings;
use althing_upload::Absence;

use super::status::ClusterStatus;
use crate::operations::Operation;

/// Name of the socket's file in `node.data_dir`.
pub const SOCKET: &str = "admin.sock";
/// Maximum length of a request in bytes, including the line break. A restore sends whole rows, such as the vCard of a room.
pub const REQUEST_BYTES: usize = 3 * 1024 * 1024;
/// Maximum length of an answer in bytes, including the line break. [`USERS`] and [`SESSIONS`] limit long lists.
pub const ANSWER_BYTES: usize = 4 * 1024 * 1024;
/// The same for [`Answer::Room`], which has all affiliations and occupants of a room, and for the list of remote servers.
pub(crate) const ROOM_ANSWER_BYTES: usize = 1 << 30;
/// Maximum number of accounts in one [`Request::UserDetails`].
pub const USERS: usize = 200;
/// Maximum number of sessions in one answer.
pub const SESSIONS: usize = 100;

/// The beginning of the answer to an operation that the node does not know, because it runs an older release.
pub(super) const UNKNOWN_OPERATION: &str = "no request that this release knows";
/// The beginning of the answer to a request that has timed out on the node.
pub(super) const TIMED_OUT: &str = "not done within";

/// A request to a running node.
///
/// Commands use [`Request::Operation`], which carries any operation of the table. The other kinds are for what the API does not offer.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "request")]
pub enum Request {
    /// Returns the status of the cluster, as this node sees it: [`Answer::ClusterStatus`].
    #[serde(rename = "cluster_status.1")]
    ClusterStatus,
    /// Returns the location of the sessions of a full or bare JID: [`Answer::Route`].
    #[serde(rename = "route.1")]
    Route {
        /// The address.
        jid: String,
    },
    /// Founds a cluster from the data of a single server: [`Answer::Done`].
    #[serde(rename = "cluster_init.1")]
    ClusterInit,
    /// Continues the cluster from this node's copy, without the other members: [`Answer::Recovery`].
    #[serde(rename = "cluster_recover.1")]
    ClusterRecover {
        /// Whether that is done. The node then starts again after its answer.
        confirmed: bool,
    },
    /// Gives the PostgreSQL database to this server: [`Answer::Progress`] while that runs, then [`Answer::Done`].
    #[serde(rename = "database_take_over.1")]
    DatabaseTakeOver {
        /// Whether that is done also if its owner still uses it.
        force: bool,
    },
    /// Tests the PostgreSQL database: [`Answer::Database`].
    #[serde(rename = "database_check.1")]
    DatabaseCheck,
    /// Reads the configuration again: [`Answer::Reloaded`].
    #[serde(rename = "reload.1")]
    Reload,
    /// Begins a backup: [`Answer::BackupBegun`].
    #[serde(rename = "backup_begin.1")]
    BackupBegin {
        /// A number that the client chooses.
        id: u64,
    },
    /// Returns the next rows of a backup: [`Answer::BackupRows`].
    #[serde(rename = "backup_rows.1")]
    BackupRows {
        /// The number of the backup.
        id: u64,
    },
    /// Returns a piece of an uploaded file for a backup: [`Answer::BackupFile`] or [`Answer::BackupFileAbsent`].
    #[serde(rename = "backup_file.1")]
    BackupFile {
        /// The file.
        file: DiskFile,
        /// The position of the first byte.
        from: u64,
    },
    /// Reports that a backup is written completely: [`Answer::Done`].
    #[serde(rename = "backup_finish.1")]
    BackupFinish,
    /// Describes the disk that a backup must not fill: [`Answer::BackupDisk`].
    #[serde(rename = "backup_disk.1")]
    BackupDisk,
    /// Adds a command's backup to the history: [`Answer::Done`].
    #[serde(rename = "backup_report.1")]
    BackupReport {
        /// The result.
        run: Box<BackupRun>,
    },
    /// Begins to restore a backup: [`Answer::Done`]. With `changed: false`, the store is not empty yet, and the client sends the
    /// request again.
    #[serde(rename = "restore_begin.1")]
    RestoreBegin {
        /// A number that the client chooses.
        id: u64,
        /// The header of the backup.
        head: Head,
    },
    /// Stores rows of a backup: [`Answer::Done`].
    #[serde(rename = "restore_rows.1")]
    RestoreRows {
        /// The number of the restore.
        id: u64,
        /// The rows.
        #[serde(with = "base64")]
        rows: Bytes,
    },
    /// Stores the next piece of an uploaded file on this node: [`Answer::Done`].
    #[serde(rename = "restore_file.1")]
    RestoreFile {
        /// The file.
        file: DiskFile,
        /// The position of the first byte.
        from: u64,
        /// The bytes.
        #[serde(with = "base64")]
        bytes: Bytes,
    },
    /// Copies a restored file to the replicas: [`Answer::Done`]. With `changed: false`, a majority does not have it yet, and the
    /// client sends the request again.
    #[serde(rename = "restore_copies.1")]
    RestoreCopies {
        /// The file.
        file: DiskFile,
    },
    /// Ends a restore after all rows and files are stored: [`Answer::Done`].
    #[serde(rename = "restore_finish.1")]
    RestoreFinish {
        /// The number of the restore.
        id: u64,
    },
    /// Returns a page of the list of rooms: [`Answer::Rooms`].
    #[serde(rename = "room_list.1")]
    RoomList {
        /// [`RoomPage::next`] of the previous page.
        after: Option<BareJid>,
    },
    /// Describes a room: [`Answer::Room`].
    #[serde(rename = "room_show.1")]
    RoomShow {
        /// The room.
        room: BareJid,
    },
    /// Creates, changes or destroys a room: [`Answer::Done`]. Unlike the operations, it covers hats and the whole configuration form.
    #[serde(rename = "room_change.1")]
    RoomChange {
        /// The room.
        room: BareJid,
        /// The change.
        change: Change,
    },
    /// Describes accounts, at most [`USERS`]: [`Answer::UserDetails`].
    #[serde(rename = "user_details.1")]
    UserDetails {
        /// Their addresses.
        jids: Vec<String>,
    },
    /// Lists the devices of an account: [`Answer::UserDevices`].
    #[serde(rename = "user_devices.1")]
    UserDevices {
        /// `user@domain`.
        jid: String,
    },
    /// Returns the settings that `althing check` tests: [`Answer::Setup`].
    #[serde(rename = "setup.1")]
    Setup,
    /// Returns slots with which `althing check` uploads test files: [`Answer::UploadChecks`].
    #[serde(rename = "upload_check.1")]
    UploadCheck,
    /// Goes through the steps of a login, without a session: [`Answer::LoginCheck`].
    #[serde(rename = "check_login.1")]
    CheckLogin {
        /// `user@domain`.
        jid: String,
        /// The password or token.
        #[serde(with = "secret")]
        password: Secret,
    },
    /// Runs a part of `althing check domain`: [`Answer::DomainCheck`].
    #[serde(rename = "domain_check.1")]
    DomainCheck {
        /// The domain of the other server.
        domain: String,
        /// The own domain, unless it is the first one with accounts.
        from: Option<String>,
        /// The part.
        part: super::domain_check::Part,
    },
    /// Returns the configuration that an import depends on: [`Answer::ImportSettings`].
    #[serde(rename = "import_settings.1")]
    ImportSettings,
    /// Stores a batch of imported data: [`Answer::Imported`].
    #[serde(rename = "import.1")]
    Import {
        /// The command, as the store encodes it.
        #[serde(with = "base64")]
        command: Bytes,
    },
    /// Tells the audit log what the following queries export: [`Answer::Done`].
    #[serde(rename = "export_begin.1")]
    ExportBegin {
        /// Addresses, or `accounts`, `rooms` or `groups` for all of a kind.
        targets: Vec<String>,
    },
    /// Reads from the store, for an import or export: [`Answer::StoreAnswer`].
    #[serde(rename = "store_query.1")]
    StoreQuery {
        /// The query, as the store encodes it.
        #[serde(with = "base64")]
        query: Bytes,
    },
    /// Returns the certificates for clients: [`Answer::Certificates`].
    #[serde(rename = "certificates.1")]
    Certificates,
    /// Has certificates ordered by ACME without delay: [`Answer::Certificates`].
    #[serde(rename = "renew_certificates.1")]
    RenewCertificates {
        /// Only this name, also if it has a certificate.
        name: Option<String>,
    },
    /// Returns the log filter of the node, or replaces it until the node restarts or reloads: [`Answer::LogFilter`].
    #[serde(rename = "log_filter.1")]
    LogFilter {
        /// The new filter, as in `log.filter`.
        filter: Option<String>,
    },
    /// Performs any [operation](crate::operations): [`Answer::Operation`]. New commands need no other kind.
    #[serde(rename = "operation.1")]
    Operation {
        /// Its name.
        name: String,
        /// Its input.
        input: OperationInput,
    },
}

impl Request {
    /// A request for the operation `O`. `input` is an object with its fields.
    pub fn operation<O: Operation>(input: serde_json::Value) -> Self {
        Request::Operation { name: O::SPEC.name.to_owned(), input: OperationInput(input) }
    }
}

/// The input of an operation. It is never shown, because it can have a password.
#[derive(Serialize, Deserialize)]
pub struct OperationInput(pub serde_json::Value);

impl std::fmt::Debug for OperationInput {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OperationInput")
    }
}

/// An answer of a node.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "answer")]
pub enum Answer {
    /// To [`Request::ClusterStatus`].
    #[serde(rename = "cluster_status.1")]
    ClusterStatus(Box<ClusterStatus>),
    /// To a request that the client repeats until it is done.
    #[serde(rename = "progress.1")]
    Progress {
        /// What is missing, for the operator. `None` if it is done.
        waiting_for: Option<String>,
    },
    /// To [`Request::ClusterRecover`].
    #[serde(rename = "recovery.1")]
    Recovery(RecoverySurvey),
    /// To [`Request::DatabaseCheck`].
    #[serde(rename = "database.1")]
    Database(Box<DatabaseReport>),
    /// To [`Request::Route`].
    #[serde(rename = "route.1")]
    Route(RouteReport),
    /// To [`Request::Reload`].
    #[serde(rename = "reloaded.1")]
    Reloaded(ReloadReport),
    /// To [`Request::BackupBegin`].
    #[serde(rename = "backup_begun.1")]
    BackupBegun {
        /// The header of the backup.
        head: Head,
    },
    /// To [`Request::BackupDisk`].
    #[serde(rename = "backup_disk.1")]
    BackupDisk(DataDisk),
    /// To [`Request::BackupRows`].
    #[serde(rename = "backup_rows.1")]
    BackupRows {
        /// The rows. Empty if there are no more.
        #[serde(with = "base64")]
        rows: Bytes,
    },
    /// To [`Request::BackupFile`].
    #[serde(rename = "backup_file.1")]
    BackupFile {
        /// At most 1 MiB.
        #[serde(with = "base64")]
        bytes: Bytes,
    },
    /// To [`Request::BackupFile`], if no node sends the file.
    #[serde(rename = "backup_file_absent.1")]
    BackupFileAbsent {
        /// The reason.
        absence: Absence,
    },
    /// To [`Request::RoomList`].
    #[serde(rename = "rooms.1")]
    Rooms(RoomPage),
    /// To [`Request::RoomShow`].
    #[serde(rename = "room.1")]
    Room(Box<RoomDetails>),
    /// To [`Request::UserDetails`].
    #[serde(rename = "user_details.1")]
    UserDetails {
        /// Those of the accounts that exist.
        users: Vec<super::users::UserDetails>,
    },
    /// To [`Request::UserDevices`].
    #[serde(rename = "user_devices.1")]
    UserDevices {
        /// The devices. `None` if the account does not exist.
        list: Option<DeviceList>,
    },
    /// To [`Request::DomainCheck`].
    #[serde(rename = "domain_check.1")]
    DomainCheck {
        /// The steps of the part.
        steps: Vec<super::domain_check::Step>,
    },
    /// To [`Request::CheckLogin`].
    #[serde(rename = "login_check.1")]
    LoginCheck {
        /// The steps. The login works if the last one has passed.
        steps: Vec<althing_engine::auth::sources::Step>,
    },
    /// To [`Request::Setup`].
    #[serde(rename = "setup.1")]
    Setup(Box<Setup>),
    /// To [`Request::UploadCheck`].
    #[serde(rename = "upload_checks.1")]
    UploadChecks {
        /// One entry for each domain.
        domains: Vec<UploadCheck>,
    },
    /// To [`Request::ImportSettings`].
    #[serde(rename = "import_settings.1")]
    ImportSettings(Box<ImportSettings>),
    /// To [`Request::Import`].
    #[serde(rename = "imported.1")]
    Imported {
        /// The result of each entry.
        outcomes: Vec<althing_storage::Imported>,
    },
    /// To [`Request::StoreQuery`].
    #[serde(rename = "store_answer.1")]
    StoreAnswer {
        /// The answer, as the store encodes it.
        #[serde(with = "base64")]
        bytes: Bytes,
    },
    /// To [`Request::Certificates`] and [`Request::RenewCertificates`].
    #[serde(rename = "certificates.1")]
    Certificates(CertificatesReport),
    /// To [`Request::LogFilter`].
    #[serde(rename = "log_filter.1")]
    LogFilter {
        /// The filter that applies now.
        filter: String,
    },
    /// To [`Request::Operation`].
    #[serde(rename = "operation.1")]
    Operation {
        /// Its output.
        output: serde_json::Value,
    },
    /// The change is durable, or no change was necessary.
    #[serde(rename = "done.1")]
    Done {
        /// Whether anything changed.
        changed: bool,
    },
    /// The request has failed.
    #[serde(rename = "failed.1")]
    Failed {
        /// The reason, for the operator.
        reason: String,
    },
}

/// The result of a configuration reload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReloadReport {
    /// Keys with a new value, as `section.key`.
    pub changed: Vec<String>,
    /// Keys whose new value needs a restart.
    pub restart: Vec<String>,
    /// When the certificate that clients now receive expires.
    pub certificate_until: Option<String>,
    /// Domains that are not in the certificate.
    #[serde(default)]
    pub uncovered: Vec<String>,
    /// Settings that do not have their effect.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// The location of the sessions of an address, from the route table of the node that answers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteReport {
    /// The address after preparation.
    pub jid: String,
    /// Name of the node that answers.
    pub seen_by: String,
    /// Index of the last log entry in its route table.
    pub applied: u64,
    /// The sessions in the order of their binds, at most [`SESSIONS`].
    pub sessions: Vec<SessionReport>,
    /// Number of sessions that are not in the list.
    pub left_off: usize,
}

/// The location of one session.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionReport {
    /// The full JID.
    pub jid: String,
    /// Id of the session's node: 16 hexadecimal digits.
    pub node_id: String,
    /// Name of this node, if known.
    pub node: Option<String>,
    /// The incarnation of this node.
    pub incarnation: u64,
    /// The bind index: the session's epoch.
    pub bind: u64,
    /// Index of the log entry that bound it.
    pub log_index: u64,
    /// The presence priority. `None` if the session is not available.
    pub priority: Option<i8>,
    /// Until when the stream can be resumed (XEP-0198), in milliseconds since 1970. `None` while the session has a connection.
    pub resumable_until: Option<u64>,
}

/// Encodes bytes as Base64 in JSON.
mod base64 {
    use base64::Engine as _;
    use base64::engine::general_purpose::STANDARD;
    use bytes::Bytes;
    use serde::de::Error as _;
    use serde::{Deserialize, Deserializer, Serializer};

    pub(super) fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
        let text = String::deserialize(deserializer)?;
        STANDARD.decode(text).map(Bytes::from).map_err(D::Error::custom)
    }
}

/// Encodes a password in JSON.
mod secret {
    use serde::{Deserialize, Deserializer, Serializer};

    use althing_proto::sasl::Secret;

    pub(super) fn serialize<S: Serializer>(secret: &Secret, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(secret.expose())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Secret, D::Error> {
        String::deserialize(deserializer).map(Secret::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kinds_bear_their_version_and_passwords_are_not_shown() {
        let request = Request::CheckLogin { jid: "a@b".into(), password: Secret::new("hidden") };
        let text = serde_json::to_string(&request).unwrap();
        assert_eq!(text, r#"{"request":"check_login.1","jid":"a@b","password":"hidden"}"#);
        assert!(!format!("{request:?}").contains("hidden"));
        let again: Request = serde_json::from_str(&text).unwrap();
        assert!(matches!(again, Request::CheckLogin { password, .. } if password.expose() == "hidden"));

        let creation = crate::control::users::creation("a@b", &Secret::new("hidden"));
        assert!(!format!("{creation:?}").contains("hidden"));

        let status: Request = serde_json::from_str(r#"{"request":"cluster_status.1"}"#).unwrap();
        assert!(matches!(status, Request::ClusterStatus));
        assert!(serde_json::from_str::<Request>(r#"{"request":"cluster_status.2"}"#).is_err());
    }
}
