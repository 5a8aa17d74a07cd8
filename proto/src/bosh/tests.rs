//! Tests of BOSH sessions.
