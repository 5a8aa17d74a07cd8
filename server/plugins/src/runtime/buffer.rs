//! Copies the content of a `Uint8Array` out of the engine.
//!
//! Reading the engine's memory in place needs `unsafe` code. So the engine borrows memory of ours, and makes the copy itself.

use std::sync::Arc;

use rquickjs::function::This;
use rquickjs::{ArrayBuffer, Ctx, Exception, FromJs, Function, Result, TypedArray, Value};

use super::MEMORY_LIMIT;

/// A `Uint8Array` as the argument of a native function.
pub(super) struct Buffer(pub(super) Vec<u8>);

impl<'js> FromJs<'js> for Buffer {
    fn from_js(ctx: &Ctx<'js>, value: Value<'js>) -> Result<Self> {
        let source = TypedArray::<u8>::from_value(value)?;
        let length: usize = source.as_object().get("length")?;
        if length == 0 {
            return Ok(Buffer(Vec::new()));
        }
        if length > MEMORY_LIMIT {
            return Err(Exception::throw_range(ctx, "the array is larger than a plug-in's memory"));
        }
        // `from_source` requires exclusive access for the engine. So this handle must never be dereferenced: `into_inner` yields the
        // bytes only after the engine has freed its buffer.
        let memory = Arc::new(vec![0_u8; length]);
        fill(ArrayBuffer::from_source(ctx.clone(), Arc::clone(&memory))?, source)?;
        let retained = || Exception::throw_type(ctx, "Uint8Array.prototype.set must not be replaced");
        Arc::into_inner(memory).map(Buffer).ok_or_else(retained)
    }
}

/// Copies `source` into `target`, and drops the references to both.
fn fill<'js>(target: ArrayBuffer<'js>, source: TypedArray<'js, u8>) -> Result<()> {
    let target = TypedArray::<u8>::from_arraybuffer(target)?;
    let set: Function<'js> = target.as_object().get("set")?;
    set.call((This(target), source))
}
