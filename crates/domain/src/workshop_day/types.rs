//! A workshop day's state, commands, events and rejections.
//!
//! Invariant: names are part of the HTTP contract, and the stored bytes of events and state change only
//! together with their schema versions.

use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::slot::Slot;

/// The state of a workshop day.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkshopDayState {
    /// All jobs, in the order in which they were planned.
    pub jobs: Vec<Job>,
}

impl WorkshopDayState {
    /// Finds a job, whatever its status.
    #[must_use]
    pub fn job(&self, job_id: &str) -> Option<&Job> {
        self.jobs.iter().find(|job| job.job_id == job_id)
    }

    pub(super) fn job_mut(&mut self, job_id: &str) -> Option<&mut Job> {
        self.jobs.iter_mut().find(|job| job.job_id == job_id)
    }
}

/// Work on one vehicle.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Job {
    /// The job's id, unique within the day.
    pub job_id: String,
    /// The vehicle, such as its licence plate.
    pub vehicle: String,
    /// Planned start time.
    pub start: Timestamp,
    /// Planned end time.
    pub end: Timestamp,
    /// Description of the work.
    pub description: String,
    /// The job's status.
    pub status: JobStatus,
    /// Actual start time, once the job is finished.
    pub actual_start: Option<Timestamp>,
    /// Actual end time, once the job is finished.
    pub actual_end: Option<Timestamp>,
    /// The mechanic's notes, once the job is finished.
    pub notes: Option<String>,
}

impl Job {
    /// The job's interval: the planned one, or the actual one once finished. `None` if cancelled.
    #[must_use]
    pub fn occupied(&self) -> Option<Slot> {
        match self.status {
            JobStatus::Planned => Slot::new(self.start, self.end),
            JobStatus::Finished => Slot::new(self.actual_start?, self.actual_end?),
            JobStatus::Cancelled => None,
        }
    }
}

/// The status of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum JobStatus {
    /// Planned, not yet finished.
    Planned,
    /// Finished.
    Finished,
    /// Cancelled.
    Cancelled,
}

/// The commands of a workshop day.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub enum WorkshopDayCommand {
    /// Reserves a workstation for work on a vehicle.
    PlanMaintenanceJob {
        /// The job's id, unique within the day.
        job_id: String,
        /// The vehicle, such as its licence plate.
        vehicle: String,
        /// Planned start time.
        start: Timestamp,
        /// Planned end time, after the start.
        end: Timestamp,
        /// Description of the work.
        description: String,
    },
    /// Records that the job is finished, with its actual times.
    FinishMaintenanceJob {
        /// The job's id.
        job_id: String,
        /// Actual start time.
        actual_start: Timestamp,
        /// Actual end time, after the start.
        actual_end: Timestamp,
        /// The mechanic's notes.
        notes: String,
    },
    /// Cancels the job and frees its workstation.
    CancelMaintenanceJob {
        /// The job's id.
        job_id: String,
    },
}

/// The events of a workshop day.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum WorkshopDayEvent {
    /// A workstation was reserved for work on a vehicle.
    MaintenanceJobPlanned {
        /// The job's id, unique within the day.
        job_id: String,
        /// The vehicle.
        vehicle: String,
        /// Planned start time.
        start: Timestamp,
        /// Planned end time.
        end: Timestamp,
        /// Description of the work.
        description: String,
    },
    /// The job was finished.
    MaintenanceJobFinished {
        /// The job's id.
        job_id: String,
        /// Actual start time.
        actual_start: Timestamp,
        /// Actual end time.
        actual_end: Timestamp,
        /// The mechanic's notes.
        notes: String,
    },
    /// The job was cancelled.
    MaintenanceJobCancelled {
        /// The job's id.
        job_id: String,
    },
}

/// Why a workshop day rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum WorkshopDayRejection {
    /// All workstations are occupied during part of the interval.
    #[error("all workstations are occupied at some time between start and end")]
    WorkstationsOccupied,
    /// The vehicle has another job during part of the interval.
    #[error("the vehicle has another job between start and end")]
    VehicleAlreadyPlanned,
    /// The end is not after the start.
    #[error("the end must be after the start")]
    EndNotAfterStart,
    /// A job with this id already exists.
    #[error("a job with this id exists already")]
    JobAlreadyExists,
    /// No job has this id.
    #[error("no job has this id")]
    JobNotFound,
    /// The job is already finished.
    #[error("the job is finished already")]
    JobAlreadyFinished,
    /// The job is already cancelled.
    #[error("the job is cancelled already")]
    JobAlreadyCancelled,
}
