//! The backends on which the unit tests run the conformance tests and those of the concerns.

use std::sync::Arc;

use super::*;

#[async_trait::async_trait]
impl<P: StorageBackend + ?Sized> StorageBackend for Arc<P> {
    async fn run(&self, command: Command) -> Result<Reply, StorageError> {
        (**self).run(command).await
    }

    async fn ask(&self, query: Query) -> Result<Answer, StorageError> {
        (**self).ask(query).await
    }
}

/// As [`Storage::run`], for a backend of another type.
pub(crate) async fn run<C: Change>(
    backend: &impl StorageBackend,
    change: C,
) -> Result<C::Outcome, StorageError> {
    C::Outcome::of_reply(backend.run(change.into()).await?)
}

/// As [`Storage::ask`], for a backend of another type.
pub(crate) async fn ask<Q: Asked>(
    backend: &impl StorageBackend,
    question: Q,
) -> Result<Q::Answer, StorageError> {
    Ok(Q::answer(backend.ask(question.into()).await?).unwrap())
}

/// Defines a test of each function for each backend. Every test gets an empty store.
macro_rules! on_every_backend {
    ($($part:ident),* $(,)?) => {
        crate::test_backends::on_every_backend!(@at memory, (crate::Storage::memory(), ()), [$($part)*]);
        crate::test_backends::on_every_backend!(
            @at fjall, crate::test_backends::fresh_embedded(), [$($part)*]
        );
        crate::test_backends::on_every_backend!(
            @at replicated, crate::replicated::fake::one_replica(), [$($part)*]
        );
        crate::test_backends::on_every_backend!(
            @at replicated_elsewhere, crate::replicated::fake::without_a_replica(), [$($part)*]
        );
    };
    (@at $backend:ident, $make:expr, [$($part:ident)*]) => {
        mod $backend {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $part() {
                    let (storage, _directory) = $make;
                    super::$part(storage).await;
                }
            )*
        }
    };
}

pub(crate) use on_every_backend;

pub(crate) fn fresh_embedded() -> (Storage, Arc<tempfile::TempDir>) {
    let directory = tempfile::tempdir().unwrap();
    let options = super::EmbeddedOptions { cache_bytes: 8 << 20, ..super::EmbeddedOptions::default() };
    (Storage::open_embedded(directory.path(), options).unwrap(), Arc::new(directory))
}
