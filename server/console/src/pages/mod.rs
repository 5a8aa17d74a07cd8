//! The pages. Each file has one section of the navigation.

mod audit;
mod backups;
mod check;
mod cluster;
mod configuration;
mod domains;
mod files;
mod groups;
mod health;
mod health_history;
mod invitations;
mod keys;
mod moderation;
mod overview;
mod parts;
mod plugins;
mod reference;
mod report;
mod room;
mod room_mutes;
mod room_options;
mod rooms;
mod servers;
mod shares;
mod spam;
mod usage;
mod user;
mod users;
mod webhooks;
mod why;

use crate::router::Section;

/// The sections, in the order of the navigation.
pub(crate) const SECTIONS: &[Section] = &[
    overview::SECTION,
    users::SECTION,
    rooms::SECTION,
    invitations::SECTION,
    groups::SECTION,
    domains::SECTION,
    moderation::SECTION,
    spam::SECTION,
    files::SECTION,
    keys::SECTION,
    webhooks::SECTION,
    plugins::SECTION,
    audit::SECTION,
    reference::SECTION,
    backups::SECTION,
    cluster::SECTION,
    servers::SECTION,
    check::SECTION,
    configuration::SECTION,
];
