//! Tests with complete clusters that need minutes, root, or an otherwise idle machine: `make test-cluster`.
//!
//! All tests are in one program, so that only one cluster runs at a time.

mod balance;
mod conflict;
mod damage;
mod disk;
mod disk_full;
mod down;
mod files;
mod init;
mod leader;
mod members;
mod minority;
mod offline;
mod partition;
mod pause;
mod power_cut;
mod rooms;
mod start;
mod streams;
mod talk;
mod without_replica;
