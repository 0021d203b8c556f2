//! One workshop's schedule for a day: which vehicle is worked on when.
//!
//! Staff, parts and opening hours are out of scope, and the id is not interpreted. Invariant: at any instant
//! there are at most [`WORKSTATIONS`] jobs that are not cancelled, and at most one per vehicle.
//!
//! Design choices:
//! - A job's interval includes its start and excludes its end, so the next job may start at the instant at
//!   which one ends.
//! - A finished job counts with its actual interval, and the invariant holds for that too. Before an overrun
//!   can be recorded, any job that it overlaps beyond those limits must be cancelled.
//! - If a job breaks both limits, the rejection is `workstations-occupied`.
//! - A job id cannot be reused, even after a cancellation.

use phalanx_actors::{Aggregate, Context, Justification};

mod slot;
mod types;

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

pub use slot::Slot;
pub use types::{
    Job, JobStatus, WorkshopDayCommand, WorkshopDayEvent, WorkshopDayRejection, WorkshopDayState,
};

/// How many jobs a workshop can work on at once.
pub const WORKSTATIONS: usize = 3;

/// One workshop's schedule for a day.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WorkshopDay;

impl Aggregate for WorkshopDay {
    const TYPE: &'static str = "workshop_day";
    const DESCRIPTION: &'static str =
        "One workshop's schedule for a day: three workstations, one job per vehicle at a time.";

    type State = WorkshopDayState;
    type Command = WorkshopDayCommand;
    type Event = WorkshopDayEvent;
    type Rejection = WorkshopDayRejection;

    fn decide(
        state: &WorkshopDayState,
        command: WorkshopDayCommand,
        _: &Context<'_>,
    ) -> Result<Vec<WorkshopDayEvent>, WorkshopDayRejection> {
        match command {
            WorkshopDayCommand::PlanMaintenanceJob {
                job_id,
                vehicle,
                start,
                end,
                description,
            } => {
                if state.job(&job_id).is_some() {
                    return Err(WorkshopDayRejection::JobAlreadyExists);
                }
                let slot = Slot::new(start, end).ok_or(WorkshopDayRejection::EndNotAfterStart)?;
                check_capacity(state, &job_id, &vehicle, slot)?;
                Ok(vec![WorkshopDayEvent::MaintenanceJobPlanned {
                    job_id,
                    vehicle,
                    start,
                    end,
                    description,
                }])
            }
            WorkshopDayCommand::FinishMaintenanceJob {
                job_id,
                actual_start,
                actual_end,
                notes,
            } => {
                let job = planned_job(state, &job_id)?;
                let slot = Slot::new(actual_start, actual_end)
                    .ok_or(WorkshopDayRejection::EndNotAfterStart)?;
                check_capacity(state, &job_id, &job.vehicle, slot)?;
                Ok(vec![WorkshopDayEvent::MaintenanceJobFinished {
                    job_id,
                    actual_start,
                    actual_end,
                    notes,
                }])
            }
            WorkshopDayCommand::CancelMaintenanceJob { job_id } => {
                planned_job(state, &job_id)?;
                Ok(vec![WorkshopDayEvent::MaintenanceJobCancelled { job_id }])
            }
        }
    }

    fn evolve(state: &mut WorkshopDayState, event: &WorkshopDayEvent) {
        match event {
            WorkshopDayEvent::MaintenanceJobPlanned {
                job_id,
                vehicle,
                start,
                end,
                description,
            } => state.jobs.push(Job {
                job_id: job_id.clone(),
                vehicle: vehicle.clone(),
                start: *start,
                end: *end,
                description: description.clone(),
                status: JobStatus::Planned,
                actual_start: None,
                actual_end: None,
                notes: None,
            }),
            WorkshopDayEvent::MaintenanceJobFinished {
                job_id,
                actual_start,
                actual_end,
                notes,
            } => {
                if let Some(job) = state.job_mut(job_id) {
                    job.status = JobStatus::Finished;
                    job.actual_start = Some(*actual_start);
                    job.actual_end = Some(*actual_end);
                    job.notes = Some(notes.clone());
                }
            }
            WorkshopDayEvent::MaintenanceJobCancelled { job_id } => {
                if let Some(job) = state.job_mut(job_id) {
                    job.status = JobStatus::Cancelled;
                }
            }
        }
    }

    fn justifications() -> Vec<Justification> {
        vec![
            Justification {
                name: "planning-board",
                description: "A planner looks for a free workstation while the customer waits on \
                              the telephone.",
                rate_limit_per_second: 100,
            },
            super::OPERATOR,
        ]
    }

    fn views() -> Vec<&'static str> {
        vec!["maintenance_jobs"]
    }
}

/// Finds a job that is still to be done.
fn planned_job<'a>(
    state: &'a WorkshopDayState,
    job_id: &str,
) -> Result<&'a Job, WorkshopDayRejection> {
    let job = state.job(job_id).ok_or(WorkshopDayRejection::JobNotFound)?;
    match job.status {
        JobStatus::Planned => Ok(job),
        JobStatus::Finished => Err(WorkshopDayRejection::JobAlreadyFinished),
        JobStatus::Cancelled => Err(WorkshopDayRejection::JobAlreadyCancelled),
    }
}

/// Requires a free workstation and an idle vehicle throughout `slot`, ignoring the job's own reservation.
fn check_capacity(
    state: &WorkshopDayState,
    job_id: &str,
    vehicle: &str,
    slot: Slot,
) -> Result<(), WorkshopDayRejection> {
    let others = || {
        state
            .jobs
            .iter()
            .filter(|job| job.job_id != job_id)
            .filter_map(|job| Some((job, job.occupied()?)))
            .filter(|(_, occupied)| occupied.overlaps(slot))
    };
    // There is no need to clip the jobs to `slot`. Intervals that overlap pairwise have an instant in common, so jobs
    // that overlap each other and `slot` also run concurrently within `slot`.
    if slot::max_concurrent(others().map(|(_, occupied)| occupied)) >= WORKSTATIONS {
        return Err(WorkshopDayRejection::WorkstationsOccupied);
    }
    if others().any(|(job, _)| job.vehicle == vehicle) {
        return Err(WorkshopDayRejection::VehicleAlreadyPlanned);
    }
    Ok(())
}
