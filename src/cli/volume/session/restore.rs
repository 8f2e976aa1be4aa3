//! Follows the operations of `kontiki restore --volumes`.

use command::failure::{Failure, FailureCode};
use kontiki_backup::restore::{RequestedData, ServerRestoreRequest};
use kontiki_volumes::operations::restore::delete_new_claim;

use super::{OperationResults, PATIENCE, VolumeSession};

impl VolumeSession<'_> {
    /// Waits for the operations that a restore has created.
    pub(in crate::cli) async fn follow_data(
        &self,
        request: &ServerRestoreRequest,
        data: RequestedData,
    ) -> Result<OperationResults, Failure> {
        let listed = self.operations(PATIENCE[1]).await;
        let all = listed.map_err(|failure| failure.fix(self.advice(&request.id)))?;
        let mut operations = Vec::new();

        for id in &data.operations {
            let operation = all.iter().find(|one| one.id == *id).ok_or_else(|| {
                Failure::new(
                    FailureCode::NotFound,
                    format!("the record of the operation {id} was deleted"),
                )
            })?;

            operations.push(operation.clone());
        }

        let mut ended = self.follow(&operations).await?;
        ended.notes = data.notes;

        let label = |name: &String| format!("{}/{name}", request.namespace);
        ended.foreign = data.untouched.iter().map(label).collect();

        if ended.result().is_err() {
            delete_new_claim(&self.client, request, data.new_claim.as_deref()).await;
        }

        Ok(ended)
    }
}
