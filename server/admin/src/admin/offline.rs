//! Requests for a single server that is not running.

use super::protocol::{Answer, Request};
use super::{NodeAdmin, operator, users};
use crate::operations::OPERATOR_NAME;

impl NodeAdmin {
    /// Handles a request from the user of this process.
    ///
    /// # Errors
    /// The request has failed.
    pub async fn answer_offline(&self, request: Request) -> anyhow::Result<Answer> {
        let operations = &self.operations;
        let answering = async {
            match request {
                // Without a timeout, because nothing would go on with it.
                Request::UserDelete { jid } => users::delete(operations, jid).await.map_err(Into::into),
                request => Box::pin(self.perform(request)).await,
            }
        };
        OPERATOR_NAME.scope(operator::own_name().await, answering).await
    }
}
