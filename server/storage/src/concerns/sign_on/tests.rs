//! Tests of bindings and their credentials.
