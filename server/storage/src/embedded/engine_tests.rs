//! Tests that the database engine behaves like a sorted map.

use std::sync::Arc;

use proptest::prelude::*;

use super::samples::any_command;
use super::{Embedded, EmbeddedOptions, Memory, chunk};
use crate::StorageBackend as _;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]
    #[test]
    fn the_engine_answers_like_a_map_and_has_its_rows(commands in prop::collection::vec(any_command(), 1..80)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let dir = tempfile::tempdir().unwrap();
            let map = Memory::default();
            let options = EmbeddedOptions { cache_bytes: 8 << 20, ..EmbeddedOptions::default() };
            let store = Arc::new(Embedded::open(dir.path(), options).unwrap());
            for command in &commands {
                let wanted = map.run(command.clone()).await;
                let found = store.run(command.clone()).await;
                assert_eq!(found, wanted, "{}", command.name());
            }
            let mut reader = store.clone().read_rows().await.unwrap();
            let mut found = Vec::new();
            while let Some(rows) = reader.next().await.unwrap() {
                let rows = chunk::rows(&rows).unwrap().into_iter();
                found.extend(rows.map(|(key, value)| (key.to_vec(), value.to_vec())));
            }
            assert_eq!(found, map.rows());
            drop(reader);
            store.close().await.unwrap();
        });
    }
}
