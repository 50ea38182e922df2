//! Requests about standbys, for the command line.

use starling_wire::{Request, Response, StandbyPhase, StandbyRequest, StandbyState};

use super::restore::change_at_all_members;
use crate::call::Target;
use crate::client::Client;
use crate::error::ClientError;

impl Client {
    /// All standbys of the cluster.
    #[doc(hidden)] // for the command line
    pub async fn standbys(&self) -> Result<Vec<StandbyState>, ClientError> {
        let request = Request::Standby(StandbyRequest::List);
        let mut call = self.inner.call(&request, Target::Any);
        match call.run().await? {
            Response::Standbys(standbys) => Ok(standbys.0),
            other => Err(call.unexpected_response(&other)),
        }
    }

    /// Notes for each of these standbys the time up to which it has a complete backup.
    #[doc(hidden)] // for the command line
    pub async fn note_standbys(&self, times: Vec<(u64, u64)>) -> Result<(), ClientError> {
        let request = Request::Standby(StandbyRequest::Reached(times.into()));
        change_at_all_members(self, &request).await.map(drop)
    }

    /// Takes these standbys to a phase, and returns once every member knows.
    #[doc(hidden)] // for the command line
    pub async fn set_standby_phase(
        &self,
        ids: Vec<u64>,
        phase: StandbyPhase,
    ) -> Result<(), ClientError> {
        let request = Request::Standby(StandbyRequest::Enter(ids.into(), phase));
        change_at_all_members(self, &request).await.map(drop)
    }
}
