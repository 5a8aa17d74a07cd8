//! The system calls that only Linux has. Servers run on Linux; the substitutes let developers use macOS.
//!
//! Both files have the same items. `make test-macos` checks that the workspace compiles with the substitutes.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(not(target_os = "linux"))]
mod other;

#[cfg(target_os = "linux")]
pub use linux::*;
#[cfg(not(target_os = "linux"))]
pub use other::*;

/// The numbers of a system user.
#[derive(Debug, Clone, Copy)]
pub struct Credentials<'a> {
    /// The user.
    pub uid: u32,
    /// The primary group.
    pub gid: u32,
    /// The supplementary groups.
    pub groups: &'a [u32],
}
