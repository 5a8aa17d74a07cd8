//! Implements methods of `#[async_trait]` traits without their cost in compile time.

/// Declares a method with the signature that `#[async_trait]` expects: one lifetime for each reference. The body must only call a
/// function that returns a `BoxFuture`.
///
/// Under the lifetime bounds of that signature, rustc does not cache its proofs that types are `Send`. A future that holds a
/// `NodeContext` then takes seconds to compile, and a large one far longer. A plain function has no such bounds.
#[macro_export]
macro_rules! async_method {
    (fn $name:ident<$($life:lifetime),+>($($parameters:tt)*) -> $output:ty $body:block) => {
        fn $name<$($life,)+ 'future>(
            $($parameters)*
        ) -> ::std::pin::Pin<Box<dyn Future<Output = $output> + Send + 'future>>
        where
            $($life: 'future,)+
            Self: 'future,
        $body
    };
}
