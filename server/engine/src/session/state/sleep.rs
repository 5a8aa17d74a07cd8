//! PURE: how long a session waits for its client, and when the device is woken.
//!
//! Each session waits for `limits.resume_s`. One whose device can be woken by a push notification *sleeps*: it waits for
//! `push.sleep_s`, and its device is woken shortly before the end.

use std::time::Duration;

use althing_base::config::Config;

/// A device has this long to come back after it is woken, or half of its sleep.
const WAKE_TIME: Duration = Duration::from_mins(5);

/// Interval between two checks whether the device of a sleeping session can still be woken.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// The times of a session without a connection, from the loss of the connection on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Schedule {
    /// The end if the device cannot be woken.
    resume: Duration,
    /// The end if it can. `None` if the session does not sleep.
    sleep: Option<Duration>,
}

/// The next action of a session without a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// It waits on.
    Wait,
    /// It wakes the device, and waits on.
    Wake,
    /// It ends.
    End,
}

impl Schedule {
    /// For a stream that was promised `resume_s`, and whose client has asked for `client_max_s` (XEP-0198 §5).
    pub fn new(config: &Config, resume_s: u64, client_max_s: Option<u64>) -> Self {
        let most = client_max_s.unwrap_or(u64::MAX);
        let may_sleep = config.push.enabled && config.push.sleep_s > 0 && most > config.limits.resume_s;
        let sleep_s = may_sleep.then(|| config.push.sleep_s.min(most).max(resume_s));
        Schedule { resume: Duration::from_secs(resume_s), sleep: sleep_s.map(Duration::from_secs) }
    }

    /// Whether the session sleeps if its device can be woken.
    pub(crate) fn may_sleep(self) -> bool {
        self.sleep.is_some()
    }

    /// How long the record of the stream outlasts the session, in seconds. A device that is woken after the end needs it too.
    pub(crate) fn record_seconds(self) -> u64 {
        self.sleep.map_or(self.resume, |_| self.resume + WAKE_TIME).as_secs()
    }

    /// Whether a record with these [seconds](Self::record_seconds) belongs to a session that may sleep.
    pub(crate) fn is_record_of_sleeper(config: &Config, seconds: u64) -> bool {
        config.push.sleep_s > 0 && seconds > config.limits.resume_s
    }

    fn wake(self) -> Option<Duration> {
        self.sleep.map(|sleep| sleep - WAKE_TIME.min(sleep / 2))
    }

    /// The action that is due after `waited`.
    pub fn step(self, waited: Duration, can_wake: bool) -> Step {
        let time_limit = if can_wake { self.sleep.unwrap_or(self.resume) } else { self.resume };
        if waited >= time_limit {
            Step::End
        } else if can_wake && self.wake().is_some_and(|wake| waited >= wake) {
            Step::Wake
        } else {
            Step::Wait
        }
    }

    /// The time until the next step.
    pub fn next_step(self, waited: Duration) -> Duration {
        let later =
            [Some(self.resume), self.wake(), self.sleep].into_iter().flatten().filter(|at| *at > waited);
        later.min().map_or(Duration::ZERO, |at| (at - waited).min(CHECK_INTERVAL))
    }

    /// The time until the first step on this node. A session that has moved here may have missed one.
    pub fn first_step(self, waited: Duration) -> Duration {
        self.next_step(waited).min(self.resume)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds at which the device is woken, and at which the session ends.
    fn run(config: &Config, client_max_s: Option<u64>, can_wake: impl Fn(u64) -> bool) -> (Vec<u64>, u64) {
        let resume_s = client_max_s.unwrap_or(u64::MAX).min(config.limits.resume_s);
        let schedule = Schedule::new(config, resume_s, client_max_s);
        assert_eq!(Schedule::is_record_of_sleeper(config, schedule.record_seconds()), schedule.may_sleep());
        let mut waited = schedule.first_step(Duration::ZERO);
        let mut wakes = Vec::new();
        loop {
            match schedule.step(waited, can_wake(waited.as_secs())) {
                Step::End => return (wakes, waited.as_secs()),
                Step::Wake => wakes.push(waited.as_secs()),
                Step::Wait => {}
            }
            waited += schedule.next_step(waited);
        }
    }

    #[test]
    fn a_phone_sleeps_for_a_day_and_is_woken_before_the_end() {
        let mut config = Config::default();
        assert_eq!(run(&config, None, |_| true), (vec![86_100], 86_400));
        assert_eq!(run(&config, None, |_| false), (vec![], 300));
        assert_eq!(run(&config, None, |at| at < 5_000), (vec![], 7_500), "the registration has ended");
        assert_eq!(run(&config, Some(3_600), |_| true), (vec![3_300], 3_600));
        for max in [90, 300] {
            assert_eq!(run(&config, Some(max), |_| true), (vec![], max));
        }
        config.limits.resume_s = 86_400;
        assert_eq!(run(&config, None, |_| true), (vec![86_100], 86_400));
        config.push.sleep_s = 0;
        assert_eq!(run(&config, None, |_| true), (vec![], 86_400));
    }
}
