//! The waits of `setTimeout` and `AbortSignal.timeout`.

use std::sync::Arc;
use std::time::Duration;

use super::CallHost;
use crate::api::RequestError;

pub(super) async fn sleep(host: Arc<CallHost>, milliseconds: u32) -> Result<String, RequestError> {
    crate::fixture::sleep(&host.node, Duration::from_millis(milliseconds.into())).await;
    Ok("null".to_owned())
}
