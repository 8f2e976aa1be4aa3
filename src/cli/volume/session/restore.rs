//! Follows the operations of `kontiki restore --volumes`, and requests them for a server of an earlier version.

use std::path::PathBuf;

use command::failure::{Failure, FailureCode};
use kontiki_backup::restore::{RequestedData, RestoreReport, ServerRestoreRequest};
use kontiki_volumes::operations::objects::{CLAIMS, PODS};
use kontiki_volumes::operations::restore::{ClaimPreparation, delete_new_claim};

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

    /// Creates the operations after a server of an earlier version has restored the objects.
    pub(in crate::cli) async fn request_data(
        &self,
        request: &ServerRestoreRequest,
        restored: &RestoreReport,
        destination: Option<PathBuf>,
    ) -> Result<RequestedData, Failure> {
        let moment = request.at.for_plan(restored.time, restored.named);
        let objects = self.read(&[CLAIMS, PODS], &request.namespace).await?;
        let mut claims = ClaimPreparation::new(&self.client, request, moment, destination);
        let (records, mut data) = claims.prepare(&objects, restored).await?;

        let created = self.create(records).await?;
        data.operations = created.into_iter().map(|one| one.id).collect();
        Ok(data)
    }
}
