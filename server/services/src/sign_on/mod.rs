//! Single sign-on: which account a person gets, and when their access ends (promise 24).
//!
//! | file        | content                                            |
//! |-------------|----------------------------------------------------|
//! | `admission` | the account of a person who has logged in          |
//! | `claims`    | names, roster groups and members of rooms          |
//! | `policy`    | what is due for an account                         |
//! | `job`       | refresh requests, suspensions, outages             |
//! | `notices`   | messages to users                                  |

mod admission;
mod claims;
mod job;
mod notices;
mod policy;

pub use admission::{Admission, admit, explain, is_claimable, link};
pub use claims::{set_groups, set_name};
pub use job::run;
