//! A prescription's state, commands, events and rejections.
//!
//! Invariant: names are part of the HTTP contract, and the stored bytes of events and state change only
//! together with their schema versions.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The state of a prescription.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PrescriptionState {
    /// The patient.
    pub patient: String,
    /// The prescriber.
    pub prescriber: String,
    /// The medication.
    pub medication: String,
    /// Dosage instructions.
    pub dosage: String,
    /// Units dispensed each time, above 0.
    pub quantity: i64,
    /// Number of refills allowed.
    pub refills_allowed: u32,
    /// Number of refills used, at most `refills_allowed`.
    pub refills_used: u32,
    /// The pharmacy, once the prescription is transmitted.
    pub pharmacy: Option<String>,
    /// The reason for the cancellation, if any.
    pub cancel_reason: Option<String>,
    /// The prescription's status.
    pub status: PrescriptionStatus,
}

/// The status of a prescription.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum PrescriptionStatus {
    /// Drafted, not yet signed.
    #[default]
    Draft,
    /// Signed by the prescriber.
    Signed,
    /// Sent to a pharmacy.
    Transmitted,
    /// Dispensed at least once.
    Dispensed,
    /// Completed; nothing more is dispensed.
    Completed,
    /// Cancelled before anything was dispensed.
    Cancelled,
}

impl PrescriptionStatus {
    /// The name that clients see.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Draft => "draft",
            Self::Signed => "signed",
            Self::Transmitted => "transmitted",
            Self::Dispensed => "dispensed",
            Self::Completed => "completed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// The commands of a prescription.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub enum PrescriptionCommand {
    /// Drafts the prescription.
    DraftPrescription {
        /// The patient.
        patient: String,
        /// The prescriber.
        prescriber: String,
        /// The medication.
        medication: String,
        /// Dosage instructions.
        dosage: String,
        /// Units dispensed each time, above 0.
        quantity: i64,
        /// Number of refills allowed.
        refills_allowed: u32,
    },
    /// Signs the draft, which makes it valid.
    SignPrescription {},
    /// Sends the prescription to a pharmacy.
    TransmitPrescription {
        /// The pharmacy.
        pharmacy: String,
    },
    /// Dispenses the medication for the first time.
    DispensePrescription {},
    /// Dispenses a refill.
    RefillPrescription {},
    /// Completes the prescription; unused refills lapse.
    CompletePrescription {},
    /// Cancels a prescription that has not been dispensed.
    CancelPrescription {
        /// The reason for the cancellation.
        reason: String,
    },
}

impl PrescriptionCommand {
    /// The name that clients use in the path.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::DraftPrescription { .. } => "DraftPrescription",
            Self::SignPrescription {} => "SignPrescription",
            Self::TransmitPrescription { .. } => "TransmitPrescription",
            Self::DispensePrescription {} => "DispensePrescription",
            Self::RefillPrescription {} => "RefillPrescription",
            Self::CompletePrescription {} => "CompletePrescription",
            Self::CancelPrescription { .. } => "CancelPrescription",
        }
    }
}

/// What happened to a prescription.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PrescriptionEvent {
    /// The prescription was drafted.
    PrescriptionDrafted {
        /// The patient.
        patient: String,
        /// The prescriber.
        prescriber: String,
        /// The medication.
        medication: String,
        /// Dosage instructions.
        dosage: String,
        /// Units dispensed each time.
        quantity: i64,
        /// Number of refills allowed.
        refills_allowed: u32,
    },
    /// The prescription was signed.
    PrescriptionSigned {},
    /// The prescription was sent to a pharmacy.
    PrescriptionTransmitted {
        /// The pharmacy.
        pharmacy: String,
    },
    /// The medication was dispensed for the first time.
    PrescriptionDispensed {},
    /// A refill was dispensed.
    PrescriptionRefilled {},
    /// The prescription was completed.
    PrescriptionCompleted {},
    /// The prescription was cancelled.
    PrescriptionCancelled {
        /// The reason for the cancellation.
        reason: String,
    },
}

/// Why a prescription rejects a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema, thiserror::Error)]
#[serde(rename_all = "kebab-case")]
pub enum PrescriptionRejection {
    /// The command is not allowed in the current status.
    #[error("{command} is not possible when the prescription's status is {from}")]
    IllegalTransition {
        /// The current status, or `none` if the prescription was never drafted.
        from: &'static str,
        /// The command that was refused.
        command: &'static str,
    },
    /// All allowed refills are used.
    #[error("all {refills_allowed} allowed refills are used")]
    NoRefillsLeft {
        /// Number of refills allowed.
        refills_allowed: u32,
    },
    /// A quantity is zero or negative.
    #[error("a quantity must be above zero")]
    QuantityNotPositive,
}
