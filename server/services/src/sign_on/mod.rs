//! Single sign-on: which account a person gets, and when their access ends (promise 24).
//!
//! | file        | content                                            |
//! |-------------|----------------------------------------------------|
//! | `admission` | the account of a person who has logged in          |
//! | `claims`    | the name and groups in a person's claims           |
//! | `policy`    | what is due for an account                         |
//! | `watch`     | a domain's outage, backoff and safeguard           |
//! | `job`       | refresh requests, suspensions, outages             |
//! | `notices`   | messages to users                                  |
//! | `unlinked`  | the accounts that the provider cannot reach        |
//!
//! A *binding* ties an account to a person (issuer and id), and a *grant* holds their refresh token and groups. Streams never
//! call the provider: only the job does, with deadlines that follow the expiry clock. Suspension is not a `LifeCycle` change and
//! raises no generation, so one login revives all devices.

mod admission;
mod claims;
mod job;
mod notices;
mod policy;
pub(crate) mod unlinked;
mod watch;

pub use admission::{Admission, admit, explain, have_ids_agreed, is_claimable, link};
pub use claims::{set_groups, set_name};
pub use job::run;
