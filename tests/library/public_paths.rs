//! Every public path of release 0.1.0 still resolves. This file passes by compiling.
//! `tests/public_api` holds the paths, signatures and impls of every release.
//!
//! The list was generated from that release's rustdoc JSON: modules, types, traits, functions,
//! constants and inherent items. Never remove a line; when an item moves, alias it in `compat.rs`.

#![allow(unused_imports, reason = "naming each path is the test")]

use phalanx_actors::Aggregate;
use phalanx_actors::projection::Projection;

mod actors {
    use phalanx_actors::{
        Aggregate, CommandModel, Context, Justification, activations, admission, aggregate, codec,
        evolution, fold, history, incarnation, json_patch, metrics, model, names, passivation,
        ports, projection, record, request, sequencer, shard, state_hash, testkit, types, variant,
        verify,
    };
}

mod actors_activations {
    use phalanx_actors::activations::{Activations, Slot};
}

mod actors_admission {
    use phalanx_actors::admission::{
        Admission, AdmissionLimits, Charge, Exhausted, Gauge, Occupancy, Permit,
    };
}

mod actors_aggregate {
    use phalanx_actors::aggregate::{Aggregate, Context, Justification};
}

mod actors_codec {
    use phalanx_actors::codec::{
        CodecError, HEADER_LEN, ValueType, append, append_sized_behind, draft, finish, from_bytes,
        from_stranger, open, seal, take_borrowed, take_sized, to_bytes, unseal,
    };
}

mod actors_evolution {
    use phalanx_actors::evolution::{
        EventSchema, History, Released, Retired, Upcast, UpcasterError, Upcasters, first, schema_of,
    };
}

mod actors_fold {
    use phalanx_actors::fold::{Bound, Folded, LoadError, decode_events, load, to_json};
}

mod actors_history {
    use phalanx_actors::history::{
        At, Compared, Comparison, HistoryPage, MAX_EVENTS_BETWEEN, RecordedEvent, parts,
    };
}

mod actors_incarnation {
    use phalanx_actors::incarnation::{Incarnation, ResidencyLimits, Services};
}

mod actors_json_patch {
    use phalanx_actors::json_patch::{Operation, diff};
}

mod actors_metrics {
    use phalanx_actors::metrics::{
        ACTIVATION_SECONDS, ACTIVATIONS_LOADING, ACTIVATIONS_LOADING_MOST, ACTIVATIONS_TOTAL,
        AGGREGATES_RESIDENT, ActivationMetrics, BATCH_COMMANDS, COMMANDS_TOTAL, COMMIT_SECONDS,
        CommandMetrics, GATE_ANSWERS, GATE_REFUSED_TOTAL, GATE_SECONDS, IN_FLIGHT,
        OVERLOADED_TOTAL, PASSIVATIONS_TOTAL, QUARANTINES_TOTAL, ResidencyMetrics,
        SequencerMetrics,
    };
}

mod actors_model {
    use phalanx_actors::model::{
        At, CommandModel, Compared, Comparison, HistoryPage, RecordedEvent, TypeDescription,
        TypeRegistry, VariantDescription, comparison_weight, shutting_down, weight,
    };
}

mod actors_names {
    use phalanx_actors::names::{
        InvalidId, InvalidPosition, MAX_ID_BYTES, Position, ShardId, StreamName, is_valid_id,
        shard_of,
    };
}

mod actors_passivation {
    use phalanx_actors::passivation::run;
}

mod actors_ports {
    use phalanx_actors::ports::{
        Batch, BoxFuture, Clock, DiskSpace, Feed, FeedCursor, Journal, JournalError, Proposed,
        ProposedCallback, Replicator, STREAM_READ_BYTES, Streams, SystemClock, reached_end,
    };
}

mod actors_projection {
    use phalanx_actors::projection::{
        Change, Column, ColumnType, Columns, DecodedEvent, Dialect, EventMeta, Handled,
        HandlerError, Key, Loaded, Projection, ProjectionDefinition, ProjectionError,
        ProjectionRegistry, Row, Rows, Run, SUM_COLUMN, Stored, StoredForm, Subscriptions, Table,
        Value, Workspace, create_table, index_name, moment, quoted,
    };
}

mod actors_record {
    use phalanx_actors::record::{
        Behind, Circumstances, Draft, FLAG_CIRCUMSTANCES, FLAG_CREATED, FLAG_GENERATED_KEY,
        FLAG_REPRESENTATION, FLAG_REQUEST_ID, FLAG_STATE_HASH, MIXED, Record, RecordHead,
        RecordView, StoredEvent, hash_key,
    };
}

mod actors_request {
    use phalanx_actors::request::{
        Accepted, Answer, CommandRequest, EventView, Failure, FailureKind, Origin, Precondition,
        StateView,
    };
}

mod actors_sequencer {
    use phalanx_actors::sequencer::{
        Committed, NewRecord, Reply, Sequencer, SequencerLimits, Ticket,
    };
}

mod actors_shard {
    use phalanx_actors::shard::{ShardHandle, ShardMessage};
}

mod actors_state_hash {
    use phalanx_actors::state_hash::StateHash;
}

mod actors_testkit {
    use phalanx_actors::testkit::{Given, Outcome, Projecting, WhatIf, given, projecting, what_if};
}

mod actors_types {
    use phalanx_actors::types::{
        RegistrationError, TypeDescription, TypeRegistry, VariantDescription,
    };
}

mod actors_variant {
    use phalanx_actors::variant::{
        Mismatch, code_and_fields, parse_object, parse_variant, variant_fields, variant_name,
        variant_names,
    };
}

mod actors_verify {
    use phalanx_actors::verify::{Divergence, EventCount, FieldDifference, StreamCheck};
}

mod node {
    use phalanx::{
        bench, cli, cluster, domain, http, journal, node, projection, replication, settings,
        telemetry, verify,
    };
}

mod node_bench {
    use phalanx::bench::{
        Args, BenchError, Distribution, KeyMode, Mode, Report, Route, measure, run,
    };
}

mod node_cli {
    use phalanx::cli::run;
}

mod node_cluster {
    use phalanx::cluster::{
        NodeId, feed, handshake, leaders, members, metrics, peers, placement, queries, roles,
        roster, router, status, steward, streams, tls, transport, wire,
    };
}

mod node_cluster_feed {
    use phalanx::cluster::feed::{ClusterFeed, Copies, Copy};
}

mod node_cluster_handshake {
    use phalanx::cluster::handshake::{
        PROTOCOL_MAX, PROTOCOL_MIN, PROTOCOL_WITH_ECHO, PROTOCOL_WITH_FEEDS, PROTOCOL_WITH_GO_AWAY,
        PROTOCOL_WITH_PINGS, PROTOCOL_WITH_REACH, PROTOCOL_WITH_RELAY, PROTOCOL_WITH_SPACE,
        PROTOCOL_WITH_TIME, PROTOCOL_WITH_UNDRAIN, Refusal,
    };
}

mod node_cluster_leaders {
    use phalanx::cluster::leaders::{Known, Leaders};
}

mod node_cluster_members {
    use phalanx::cluster::members::{
        Founder, MemberState, Members, MembersCommand, MembersEvent, MembersRejection,
        MembersState, Standing,
    };
}

mod node_cluster_metrics {
    use phalanx::cluster::metrics::{
        CERTIFICATE_EXPIRY, CERTIFICATE_LOADS, ELECTIONS_WON, FEED_EVENTS, FEED_SWITCHES,
        FORWARD_DURATION, FORWARDS, LEADER_CHANGES, REPLICA_REPAIRS, REPLICATION_LAG, SHARDS_LED,
    };
}

mod node_cluster_peers {
    use phalanx::cluster::peers::{NoPeers, Peers};
}

mod node_cluster_placement {
    use phalanx::cluster::placement::{
        Copies, MOVES_AT_ONCE, Member, Move, next_moves, pending, place,
    };
}

mod node_cluster_queries {
    use phalanx::cluster::queries::{
        ASK, Desk, Queries, Query, QueryLimits, Roles, Unanswered, Whom,
    };
}

mod node_cluster_roles {
    use phalanx::cluster::roles::{Role, all};
}

mod node_cluster_roster {
    use phalanx::cluster::roster::{Contact, Contacts, Heard, Roster};
}

mod node_cluster_router {
    use phalanx::cluster::router::{Receiver, Router, RouterLimits};
}

mod node_cluster_status {
    use phalanx::cluster::status::{
        ClusterView, Drained, FollowerView, Kept, LogEnd, MemberChange, MemberRole, MemberState,
        MemberView, MoveError, Moved, NodeView, Reshaped, ShardView, StaysDrained, Undrained,
    };
}

mod node_cluster_steward {
    use phalanx::cluster::steward::{ChangeError, Groups, Membership, Steward, UndrainError};
}

mod node_cluster_streams {
    use phalanx::cluster::streams::ClusterStreams;
}

mod node_cluster_tls {
    use phalanx::cluster::tls::{Security, Tls, TlsError, TlsFiles, member_name};
}

mod node_cluster_transport {
    use phalanx::cluster::transport::{
        CallError, CallKind, Calls, Frame, Lane, Outgoing, PeerState, Pending, Service, Services,
        Tag, Transport, TransportIdentity, TransportOptions,
    };
}

mod node_cluster_wire {
    use phalanx::cluster::wire::{
        Asked, CIRCUMSTANCES_SINCE, CopiesAnswer, CopiesQuestion, Header, Heading, Led, MAX_BYTES,
        PAGE_BYTES, QUERIES_SINCE, QueryAnswer, QueryQuestion, Question, RecordsAnswer,
        RecordsQuestion, STREAMS_SINCE, Said, StreamQuestion, VERSION, WITH_DAMAGE, WITHOUT_SHARDS,
        WireError, history_weight, housekeeping, node_view, query_answer, question,
        read_housekeeping, read_node_view, read_query_answer, read_question, read_records,
        read_said, records, said,
    };
}

mod node_domain {
    use phalanx::domain::{
        Account, AccountCommand, AccountEvent, AccountRejection, AccountState, Order, OrderCommand,
        OrderEvent, OrderRejection, OrderState, Prescription, PrescriptionCommand,
        PrescriptionEvent, PrescriptionRejection, PrescriptionState, WorkshopDay,
        WorkshopDayCommand, WorkshopDayEvent, WorkshopDayRejection, WorkshopDayState, account,
        order, prescription, views, workshop_day,
    };
}

mod node_domain_account {
    use phalanx::domain::account::{
        Account, AccountCommand, AccountEvent, AccountRejection, AccountState, AccountStatus,
        MAX_DIGITS, RateError, RatePercent,
    };
}

mod node_domain_order {
    use phalanx::domain::order::{
        Coupon, Order, OrderCommand, OrderEvent, OrderLine, OrderRejection, OrderState, OrderStatus,
    };
}

mod node_domain_prescription {
    use phalanx::domain::prescription::{
        Prescription, PrescriptionCommand, PrescriptionEvent, PrescriptionRejection,
        PrescriptionState, PrescriptionStatus,
    };
}

mod node_domain_views {
    use phalanx::domain::views::{AccountTotals, Accounts, MaintenanceJobs, Orders, Prescriptions};
}

mod node_domain_workshop_day {
    use phalanx::domain::workshop_day::{
        Job, JobStatus, Slot, WORKSTATIONS, WorkshopDay, WorkshopDayCommand, WorkshopDayEvent,
        WorkshopDayRejection, WorkshopDayState,
    };
}

mod node_http {
    use phalanx::http::{Callers, HttpApp, HttpLimits, PublicUrl, metrics, serve};
}

mod node_http_metrics {
    use phalanx::http::metrics::{
        CONNECTIONS, CONNECTIONS_REFUSED, FRESH_READS, REQUEST_DURATION, REQUESTS, STREAMED,
    };
}

mod node_journal {
    use phalanx::journal::{
        Applied, AppliedRecord, Done, EXIT_STORAGE_FAILED, FatalHook, Identity, Journal,
        JournalOptions, Kept, LogBounds, LogEntry, LogPayload, MemoryDisk, OpenError, Storage,
        StorageFailure, Survivors,
    };
}

mod node_node {
    use phalanx::node::{Node, NodeBuilder, NodeError, core};
}

mod node_node_core {
    use phalanx::node::core::{Core, Ground};
}

mod node_projection {
    use phalanx::projection::{
        Activity, ChangeId, DeadLetter, Follower, FoundRow, Freshness, Lag, OperationError, Page,
        Pairs, Part, ProjectionGround, ProjectionOptions, ProjectionStatus, Projections,
        RebuildStatus, Reset, Retried, RowChanges, ShardStatus, Stand, StartError, StoreAddress,
        StoreError, Told, ViewError, Views,
    };
}

mod node_replication {
    use phalanx::replication::{
        fence, group, heartbeat, log_store, pace, responder, seat, service, state_machine, types,
    };
}

mod node_replication_fence {
    use phalanx::replication::fence::{note_to_keep, vote_to_keep};
}

mod node_replication_group {
    use phalanx::replication::group::{Group, GroupError, GroupOptions};
}

mod node_replication_heartbeat {
    use phalanx::replication::heartbeat::beat;
}

mod node_replication_log_store {
    use phalanx::replication::log_store::ShardLog;
}

mod node_replication_pace {
    use phalanx::replication::pace::Pace;
}

mod node_replication_responder {
    use phalanx::replication::responder::ProposalResponder;
}

mod node_replication_seat {
    use phalanx::replication::seat::Seat;
}

mod node_replication_service {
    use phalanx::replication::service::RaftCalls;
}

mod node_replication_state_machine {
    use phalanx::replication::state_machine::{ShardIndex, ShardSnapshot};
}

mod node_replication_types {
    use phalanx::replication::types::{CommandBatch, TypeConfig};
}

mod node_settings {
    use phalanx::settings::{
        ActorSettings, ClusterSettings, Entry, HttpSettings, JournalSettings, LoadedSettings,
        LogFormat, LogSettings, NodeSettings, Origin, Peer, Problem, ProblemKind,
        ProjectionSettings, RaftSettings, ReadMode, Settings, SettingsError, StoreText,
        TlsSettings, TransportSettings,
    };
}

mod node_telemetry {
    use phalanx::telemetry::{LoggingError, init, metrics};
}

mod node_telemetry_metrics {
    use phalanx::telemetry::metrics::{install, upkeep};
}

mod node_verify {
    use phalanx::verify::{
        Finding, Progress, Report, TypeCount, VerifyError, VerifyOptions, verify,
    };
}

fn actors_inherent_items<A: Aggregate, P: Projection>() {
    let _ = phalanx_actors::activations::Activations::free;
    let _ = phalanx_actors::activations::Activations::most;
    let _ = phalanx_actors::activations::Activations::new;
    let _ = phalanx_actors::activations::Activations::slot;
    let _ = phalanx_actors::admission::Admission::admit;
    let _ = phalanx_actors::admission::Admission::charge;
    let _ = phalanx_actors::admission::Admission::in_flight;
    let _ = phalanx_actors::admission::Admission::new;
    let _ = phalanx_actors::admission::Gauge::get;
    let _ = phalanx_actors::admission::Occupancy::is_idle;
    let _ = phalanx_actors::admission::Occupancy::last_used_ns;
    let _ = phalanx_actors::admission::Occupancy::touch;
    let _ = phalanx_actors::admission::Permit::enter;
    let _ = phalanx_actors::admission::Permit::enter_elsewhere;
    let _ = phalanx_actors::evolution::EventSchema::<u8>::as_stored;
    let _ = phalanx_actors::evolution::EventSchema::<u8>::check;
    let _ = phalanx_actors::evolution::EventSchema::<u8>::decode;
    let _ = phalanx_actors::evolution::EventSchema::<u8>::decode_all;
    let _ = phalanx_actors::evolution::EventSchema::<u8>::identify;
    let _ = phalanx_actors::evolution::EventSchema::<u8>::version;
    let _ = phalanx_actors::evolution::EventSchema::<u8>::version_of;
    let _ = phalanx_actors::evolution::Released::<u8>::now::<u8, u8>;
    let _ = phalanx_actors::evolution::Released::<u8>::then::<u8>;
    let _ = phalanx_actors::evolution::Upcast::<u8>::events;
    let _ = phalanx_actors::evolution::Upcast::<u8>::into_events;
    let _ = phalanx_actors::evolution::Upcasters::<u8>::event;
    let _ = phalanx_actors::fold::Bound::NEWEST;
    let _ = phalanx_actors::fold::Folded::<A>::fold;
    let _ = phalanx_actors::fold::Folded::<A>::from_snapshot;
    let _ = phalanx_actors::fold::Folded::<A>::to_snapshot;
    let _ = phalanx_actors::fold::LoadError::into_failure;
    let _ = phalanx_actors::incarnation::Incarnation::shard;
    let _ = phalanx_actors::incarnation::Incarnation::term;
    let _ = phalanx_actors::incarnation::Services::hard_bound;
    let _ = phalanx_actors::incarnation::Services::new;
    let _ = phalanx_actors::incarnation::Services::resident;
    let _ = phalanx_actors::metrics::CommandMetrics::new;
    let _ = phalanx_actors::model::CommandModel::admit_elsewhere;
    let _ = phalanx_actors::model::CommandModel::began;
    let _ = phalanx_actors::model::CommandModel::command;
    let _ = phalanx_actors::model::CommandModel::command_in;
    let _ = phalanx_actors::model::CommandModel::compare;
    let _ = phalanx_actors::model::CommandModel::generate_key;
    let _ = phalanx_actors::model::CommandModel::generate_request_id;
    let _ = phalanx_actors::model::CommandModel::history;
    let _ = phalanx_actors::model::CommandModel::in_flight;
    let _ = phalanx_actors::model::CommandModel::is_stopping;
    let _ = phalanx_actors::model::CommandModel::new;
    let _ = phalanx_actors::model::CommandModel::node_id;
    let _ = phalanx_actors::model::CommandModel::read;
    let _ = phalanx_actors::model::CommandModel::readiness;
    let _ = phalanx_actors::model::CommandModel::refusal;
    let _ = phalanx_actors::model::CommandModel::released_position;
    let _ = phalanx_actors::model::CommandModel::serving_term;
    let _ = phalanx_actors::model::CommandModel::shards;
    let _ = phalanx_actors::model::CommandModel::state_at;
    let _ = phalanx_actors::model::CommandModel::stop_admitting;
    let _ = phalanx_actors::model::CommandModel::types;
    let _ = phalanx_actors::model::TypeRegistry::event_version;
    let _ = phalanx_actors::model::TypeRegistry::events;
    let _ = phalanx_actors::model::TypeRegistry::get;
    let _ = phalanx_actors::model::TypeRegistry::iter;
    let _ = phalanx_actors::model::TypeRegistry::register::<A>;
    let _ = phalanx_actors::model::TypeRegistry::register_hidden::<A>;
    let _ = phalanx_actors::model::TypeRegistry::verify;
    let _ = phalanx_actors::names::StreamName::aggregate_type;
    let _ = phalanx_actors::names::StreamName::as_str;
    let _ = phalanx_actors::names::StreamName::from_stored;
    let _ = phalanx_actors::names::StreamName::id;
    let _ = phalanx_actors::names::StreamName::new;
    let _ = phalanx_actors::names::StreamName::shard;
    let _ = phalanx_actors::ports::FeedCursor::advance;
    let _ = phalanx_actors::ports::FeedCursor::after;
    let _ = phalanx_actors::ports::FeedCursor::next_index;
    let _ = phalanx_actors::ports::FeedCursor::position;
    let _ = phalanx_actors::ports::FeedCursor::shard;
    let _ = phalanx_actors::projection::Column::fits;
    let _ = phalanx_actors::projection::Columns::ALL;
    let _ = phalanx_actors::projection::Columns::NONE;
    let _ = phalanx_actors::projection::Columns::contains;
    let _ = phalanx_actors::projection::Columns::differing;
    let _ = phalanx_actors::projection::Columns::is_empty;
    let _ = phalanx_actors::projection::DecodedEvent::event_type;
    let _: fn(String) -> _ = phalanx_actors::projection::HandlerError::refused;
    let _ = phalanx_actors::projection::ProjectionDefinition::aggregate_types;
    let _ = phalanx_actors::projection::ProjectionDefinition::decode;
    let _ = phalanx_actors::projection::ProjectionDefinition::of::<P>;
    let _ = phalanx_actors::projection::ProjectionRegistry::check;
    let _ = phalanx_actors::projection::ProjectionRegistry::get;
    let _ = phalanx_actors::projection::ProjectionRegistry::is_empty;
    let _ = phalanx_actors::projection::ProjectionRegistry::iter;
    let _ = phalanx_actors::projection::ProjectionRegistry::register::<P>;
    let _ = phalanx_actors::projection::Row::boolean;
    let _ = phalanx_actors::projection::Row::get;
    let _ = phalanx_actors::projection::Row::integer;
    let _: fn(_, _, i64) -> _ = phalanx_actors::projection::Row::set;
    let _ = phalanx_actors::projection::Row::text;
    let _ = phalanx_actors::projection::Row::time;
    let _: fn(_, _, i64) -> _ = phalanx_actors::projection::Row::with;
    let _: fn(_, _, String) -> _ = phalanx_actors::projection::Rows::delete;
    let _: fn(_, _, String) -> _ = phalanx_actors::projection::Rows::get;
    let _ = phalanx_actors::projection::Rows::put;
    let _ = phalanx_actors::projection::Subscriptions::on::<A>;
    let _ = phalanx_actors::projection::Subscriptions::on_only::<A, 1>;
    let _ = phalanx_actors::projection::Table::boolean;
    let _ = phalanx_actors::projection::Table::find;
    let _ = phalanx_actors::projection::Table::hidden;
    let _ = phalanx_actors::projection::Table::index::<1>;
    let _ = phalanx_actors::projection::Table::integer;
    let _ = phalanx_actors::projection::Table::key_at;
    let _ = phalanx_actors::projection::Table::new;
    let _ = phalanx_actors::projection::Table::nullable;
    let _ = phalanx_actors::projection::Table::shown;
    let _ = phalanx_actors::projection::Table::shows;
    let _ = phalanx_actors::projection::Table::text;
    let _ = phalanx_actors::projection::Table::time;
    let _ = phalanx_actors::projection::Value::time;
    let _ = phalanx_actors::projection::Workspace::blind;
    let _ = phalanx_actors::projection::Workspace::changed;
    let _ = phalanx_actors::projection::Workspace::changes;
    let _ = phalanx_actors::projection::Workspace::changes_by_shard;
    let _ = phalanx_actors::projection::Workspace::forget;
    let _: fn(_, Vec<_>) -> _ = phalanx_actors::projection::Workspace::insert;
    let _ = phalanx_actors::projection::Workspace::known;
    let _ = phalanx_actors::projection::Workspace::new;
    let _ = phalanx_actors::projection::Workspace::run;
    let _: fn(_, Vec<_>) -> _ = phalanx_actors::projection::Workspace::settle;
    let _ = phalanx_actors::projection::Workspace::stored;
    let _ = phalanx_actors::projection::Workspace::with_stored_form;
    let _ = phalanx_actors::record::Behind::flags;
    let _ = phalanx_actors::record::Circumstances::is_empty;
    let _ = phalanx_actors::record::Circumstances::occurred_at;
    let _ = phalanx_actors::record::Draft::finish;
    let _ = phalanx_actors::record::Draft::new::<u8>;
    let _ = phalanx_actors::record::Draft::of::<A>;
    let _ = phalanx_actors::record::Draft::weight;
    let _ = phalanx_actors::record::Record::from_stored;
    let _ = phalanx_actors::record::Record::last_position;
    let _ = phalanx_actors::record::RecordView::circumstances;
    let _ = phalanx_actors::record::RecordView::events;
    let _ = phalanx_actors::record::RecordView::open;
    let _ = phalanx_actors::record::RecordView::request_id;
    let _ = phalanx_actors::record::RecordView::state_hash;
    let _: fn(_, String) -> _ = phalanx_actors::request::Failure::new;
    let _ = phalanx_actors::request::Origin::said;
    let _ = phalanx_actors::sequencer::Reply::fail;
    let _ = phalanx_actors::sequencer::Reply::new;
    let _ = phalanx_actors::sequencer::Reply::permit;
    let _ = phalanx_actors::sequencer::Sequencer::answer_after;
    let _ = phalanx_actors::sequencer::Sequencer::answer_after_all;
    let _ = phalanx_actors::sequencer::Sequencer::append;
    let _ = phalanx_actors::sequencer::Sequencer::close;
    let _ = phalanx_actors::sequencer::Sequencer::closed;
    let _ = phalanx_actors::sequencer::Sequencer::has_committed;
    let _ = phalanx_actors::sequencer::Sequencer::is_closed;
    let _ = phalanx_actors::sequencer::Sequencer::is_quiet;
    let _ = phalanx_actors::sequencer::Sequencer::new;
    let _ = phalanx_actors::sequencer::Sequencer::read_after;
    let _ = phalanx_actors::sequencer::Sequencer::released_position;
    let _ = phalanx_actors::sequencer::Sequencer::run_gate;
    let _ = phalanx_actors::sequencer::Sequencer::run_proposals;
    let _ = phalanx_actors::sequencer::Sequencer::snapshot_after;
    let _ = phalanx_actors::sequencer::Sequencer::term;
    let _ = phalanx_actors::shard::ShardHandle::abandoned;
    let _ = phalanx_actors::shard::ShardHandle::accept;
    let _ = phalanx_actors::shard::ShardHandle::began;
    let _ = phalanx_actors::shard::ShardHandle::give_up;
    let _ = phalanx_actors::shard::ShardHandle::lead;
    let _ = phalanx_actors::shard::ShardHandle::lead_again;
    let _ = phalanx_actors::shard::ShardHandle::refusal;
    let _ = phalanx_actors::shard::ShardHandle::refuse;
    let _ = phalanx_actors::shard::ShardHandle::serving;
    let _ = phalanx_actors::shard::ShardHandle::shard;
    let _ = phalanx_actors::shard::ShardHandle::start;
    let _ = phalanx_actors::shard::ShardHandle::step_down;
    let _ = phalanx_actors::shard::ShardHandle::stop;
    let _ = phalanx_actors::state_hash::StateHash::of::<A>;
    let _ = phalanx_actors::testkit::Given::<A>::at;
    let _ = phalanx_actors::testkit::Given::<A>::by;
    let _ = phalanx_actors::testkit::Given::<A>::id;
    let _ = phalanx_actors::testkit::Given::<A>::occurred_at;
    let _ = phalanx_actors::testkit::Given::<A>::state;
    let _ = phalanx_actors::testkit::Given::<A>::when;
    let _: fn(_, Vec<A::Event>) -> _ = phalanx_actors::testkit::Outcome::<A>::then;
    let _ = phalanx_actors::testkit::Outcome::<A>::then_rejected;
    let _ = phalanx_actors::testkit::Projecting::<P>::by;
    let _: fn(_, _, Vec<_>) -> _ = phalanx_actors::testkit::Projecting::<P>::given::<A>;
    let _ = phalanx_actors::testkit::Projecting::<P>::occurred_at;
    let _: fn(_, _, Vec<_>) -> _ = phalanx_actors::testkit::Projecting::<P>::then;
    let _ = phalanx_actors::testkit::Projecting::<P>::then_refused;
    let _ = phalanx_actors::testkit::Projecting::<P>::when::<A>;
    let _ = phalanx_actors::testkit::WhatIf::<A>::difference;
    let _ = phalanx_actors::verify::EventCount::add;
}

fn node_inherent_items<A: Aggregate, P: Projection>() {
    let _ = phalanx::cluster::feed::ClusterFeed::new;
    let _ = phalanx::cluster::feed::ClusterFeed::run;
    let _ = phalanx::cluster::leaders::Known::is_after;
    let _ = phalanx::cluster::leaders::Known::led;
    let _ = phalanx::cluster::leaders::Leaders::hear;
    let _ = phalanx::cluster::leaders::Leaders::is_behind;
    let _ = phalanx::cluster::leaders::Leaders::is_cut_off;
    let _ = phalanx::cluster::leaders::Leaders::is_hearsay;
    let _ = phalanx::cluster::leaders::Leaders::is_leader;
    let _: fn(_, _, fn(u64) -> bool) -> _ = phalanx::cluster::leaders::Leaders::is_quorum;
    let _ = phalanx::cluster::leaders::Leaders::is_silent;
    let _ = phalanx::cluster::leaders::Leaders::is_stranded;
    let _ = phalanx::cluster::leaders::Leaders::known;
    let _ = phalanx::cluster::leaders::Leaders::led_by;
    let _ = phalanx::cluster::leaders::Leaders::new;
    let _ = phalanx::cluster::leaders::Leaders::newest_term;
    let _ = phalanx::cluster::leaders::Leaders::report;
    let _ = phalanx::cluster::leaders::Leaders::set_behind;
    let _ = phalanx::cluster::leaders::Leaders::set_cut_off;
    let _ = phalanx::cluster::leaders::Leaders::set_silent;
    let _ = phalanx::cluster::leaders::Leaders::set_stranded;
    let _ = phalanx::cluster::leaders::Leaders::set_voters;
    let _ = phalanx::cluster::leaders::Leaders::voters;
    let _ = phalanx::cluster::leaders::Leaders::watch;
    let _ = phalanx::cluster::members::Members::stream;
    let _ = phalanx::cluster::members::MembersState::holds_copies;
    let _ = phalanx::cluster::members::MembersState::is_silent;
    let _ = phalanx::cluster::members::MembersState::roles_of;
    let _ = phalanx::cluster::members::MembersState::standing;
    let _ = phalanx::cluster::queries::Queries::ask;
    let _ = phalanx::cluster::queries::Queries::new;
    let _ = phalanx::cluster::queries::Queries::open;
    let _ = phalanx::cluster::roles::Role::ALL;
    let _ = phalanx::cluster::roles::Role::name;
    let _ = phalanx::cluster::roster::Roster::contacts;
    let _ = phalanx::cluster::roster::Roster::founders;
    let _ = phalanx::cluster::roster::Roster::founding;
    let _ = phalanx::cluster::roster::Roster::hear;
    let _ = phalanx::cluster::roster::Roster::heard;
    let _ = phalanx::cluster::roster::Roster::holders_known_in;
    let _ = phalanx::cluster::roster::Roster::in_memory;
    let _ = phalanx::cluster::roster::Roster::left_out;
    let _ = phalanx::cluster::roster::Roster::me;
    let _ = phalanx::cluster::roster::Roster::members;
    let _ = phalanx::cluster::roster::Roster::open;
    let _ = phalanx::cluster::roster::Roster::own_address;
    let _ = phalanx::cluster::roster::Roster::standing;
    let _ = phalanx::cluster::roster::Roster::watch;
    let _ = phalanx::cluster::router::Receiver::new;
    let _ = phalanx::cluster::router::Router::alone;
    let _ = phalanx::cluster::router::Router::caught_up;
    let _ = phalanx::cluster::router::Router::command;
    let _ = phalanx::cluster::router::Router::compare;
    let _ = phalanx::cluster::router::Router::end;
    let _ = phalanx::cluster::router::Router::has_peers;
    let _ = phalanx::cluster::router::Router::history;
    let _ = phalanx::cluster::router::Router::is_cut_off;
    let _ = phalanx::cluster::router::Router::isolated_for;
    let _ = phalanx::cluster::router::Router::new;
    let _ = phalanx::cluster::router::Router::node_id;
    let _ = phalanx::cluster::router::Router::read;
    let _ = phalanx::cluster::router::Router::readiness;
    let _ = phalanx::cluster::router::Router::released_position;
    let _ = phalanx::cluster::router::Router::shards;
    let _ = phalanx::cluster::router::Router::state_at;
    let _ = phalanx::cluster::router::Router::types;
    let _ = phalanx::cluster::router::Router::watch_readiness;
    let _ = phalanx::cluster::status::NodeView::declines;
    let _ = phalanx::cluster::status::NodeView::reaches;
    let _ = phalanx::cluster::status::ShardView::log_end;
    let _ = phalanx::cluster::steward::Steward::add_node;
    let _ = phalanx::cluster::steward::Steward::agree_to_found;
    let _ = phalanx::cluster::steward::Steward::balance;
    let _ = phalanx::cluster::steward::Steward::belongs;
    let _ = phalanx::cluster::steward::Steward::cluster;
    let _ = phalanx::cluster::steward::Steward::copies;
    let _ = phalanx::cluster::steward::Steward::drain;
    let _ = phalanx::cluster::steward::Steward::drain_this;
    let _ = phalanx::cluster::steward::Steward::drain_to_stop;
    let _ = phalanx::cluster::steward::Steward::follow;
    let _ = phalanx::cluster::steward::Steward::is_removed;
    let _ = phalanx::cluster::steward::Steward::is_whole;
    let _ = phalanx::cluster::steward::Steward::known_shards;
    let _ = phalanx::cluster::steward::Steward::make_room;
    let _ = phalanx::cluster::steward::Steward::me;
    let _ = phalanx::cluster::steward::Steward::member_ids;
    let _ = phalanx::cluster::steward::Steward::new;
    let _ = phalanx::cluster::steward::Steward::node_view;
    let _ = phalanx::cluster::steward::Steward::ping;
    let _ = phalanx::cluster::steward::Steward::reaches;
    let _ = phalanx::cluster::steward::Steward::receive;
    let _ = phalanx::cluster::steward::Steward::released;
    let _ = phalanx::cluster::steward::Steward::remove_node;
    let _ = phalanx::cluster::steward::Steward::shards;
    let _ = phalanx::cluster::steward::Steward::stand_by;
    let _ = phalanx::cluster::steward::Steward::transfer;
    let _ = phalanx::cluster::steward::Steward::undrain;
    let _ = phalanx::cluster::streams::ClusterStreams::new;
    let _ = phalanx::cluster::tls::Tls::check;
    let _ = phalanx::cluster::tls::Tls::load;
    let _ = phalanx::cluster::tls::Tls::watch;
    let _ = phalanx::cluster::tls::TlsError::key;
    let _ = phalanx::cluster::tls::TlsFiles::of;
    let _ = phalanx::cluster::tls::TlsFiles::problems;
    let _ = phalanx::cluster::transport::CallKind::from_byte;
    let _ = phalanx::cluster::transport::CallKind::is_brief;
    let _ = phalanx::cluster::transport::CallKind::is_raft;
    let _ = phalanx::cluster::transport::Calls::answered;
    let _ = phalanx::cluster::transport::Calls::backlog;
    let _ = phalanx::cluster::transport::Calls::begin;
    let _ = phalanx::cluster::transport::Calls::end;
    let _ = phalanx::cluster::transport::Calls::new;
    let _: fn(_, _, bytes::Bytes) -> _ = phalanx::cluster::transport::Frame::plain;
    let _ = phalanx::cluster::transport::Pending::answer;
    let _ = phalanx::cluster::transport::Pending::wait;
    let _ = phalanx::cluster::transport::Transport::add_peer;
    let _ = phalanx::cluster::transport::Transport::address_of;
    let _ = phalanx::cluster::transport::Transport::begin;
    let _ = phalanx::cluster::transport::Transport::call;
    let _ = phalanx::cluster::transport::Transport::copies_wanted_by;
    let _ = phalanx::cluster::transport::Transport::displaced;
    let _ = phalanx::cluster::transport::Transport::follow;
    let _ = phalanx::cluster::transport::Transport::incarnation_of;
    let _ = phalanx::cluster::transport::Transport::is_cast_out;
    let _ = phalanx::cluster::transport::Transport::is_emptied;
    let _ = phalanx::cluster::transport::Transport::is_strange_to;
    let _ = phalanx::cluster::transport::Transport::lease_of;
    let _ = phalanx::cluster::transport::Transport::me;
    let _ = phalanx::cluster::transport::Transport::peer_state;
    let _ = phalanx::cluster::transport::Transport::peers;
    let _ = phalanx::cluster::transport::Transport::protocol_of;
    let _ = phalanx::cluster::transport::Transport::remove_peer;
    let _ = phalanx::cluster::transport::Transport::serve;
    let _ = phalanx::cluster::transport::Transport::start;
    let _ = phalanx::cluster::wire::Asked::question;
    let _ = phalanx::cluster::wire::Question::kind;
    let _ = phalanx::cluster::wire::Question::known_since;
    let _ = phalanx::cluster::wire::Question::lane;
    let _ = phalanx::cluster::wire::Question::stores;
    let _ = phalanx::cluster::wire::Question::weight;
    let _: fn(_, String) -> _ = phalanx::cluster::wire::Said::failed;
    let _ = phalanx::domain::account::RatePercent::interest_cents;
    let _ = phalanx::domain::account::RatePercent::is_positive;
    let _ = phalanx::domain::prescription::PrescriptionCommand::name;
    let _ = phalanx::domain::prescription::PrescriptionStatus::name;
    let _ = phalanx::domain::workshop_day::Job::occupied;
    let _ = phalanx::domain::workshop_day::Slot::new;
    let _ = phalanx::domain::workshop_day::Slot::overlaps;
    let _ = phalanx::domain::workshop_day::WorkshopDayState::job;
    let _ = phalanx::http::HttpApp::new;
    let _ = phalanx::http::PublicUrl::parse;
    let _: fn(fn(&phalanx::journal::StorageFailure)) -> _ = phalanx::journal::FatalHook::new;
    let _ = phalanx::journal::Journal::append;
    let _ = phalanx::journal::Journal::applied;
    let _ = phalanx::journal::Journal::apply;
    let _ = phalanx::journal::Journal::delete_set_aside;
    let _ = phalanx::journal::Journal::discard;
    let _ = phalanx::journal::Journal::has_set_aside;
    let _ = phalanx::journal::Journal::incarnation;
    let _ = phalanx::journal::Journal::indexed;
    let _ = phalanx::journal::Journal::is_damaged;
    let _ = phalanx::journal::Journal::is_full;
    let _ = phalanx::journal::Journal::last_position;
    let _ = phalanx::journal::Journal::log_bounds;
    let _ = phalanx::journal::Journal::look_for_space;
    let _ = phalanx::journal::Journal::must_spare;
    let _ = phalanx::journal::Journal::open;
    let _ = phalanx::journal::Journal::open_read_only;
    let _ = phalanx::journal::Journal::read_log;
    let _ = phalanx::journal::Journal::read_note;
    let _ = phalanx::journal::Journal::read_purged;
    let _ = phalanx::journal::Journal::read_vote;
    let _ = phalanx::journal::Journal::save_purged;
    let _ = phalanx::journal::Journal::save_vote;
    let _ = phalanx::journal::Journal::set_clock_lead;
    let _ = phalanx::journal::Journal::set_replaceable;
    let _ = phalanx::journal::Journal::set_short;
    let _ = phalanx::journal::Journal::shard_health;
    let _ = phalanx::journal::Journal::shutdown;
    let _ = phalanx::journal::Journal::step;
    let _ = phalanx::journal::Journal::streams;
    let _ = phalanx::journal::Journal::sync_lasts;
    let _ = phalanx::journal::Journal::synced_index;
    let _ = phalanx::journal::Journal::time_of_day;
    let _ = phalanx::journal::Journal::truncate_after;
    let _ = phalanx::journal::Journal::vote_of_damaged;
    let _ = phalanx::journal::JournalOptions::new;
    let _ = phalanx::journal::LogEntry::weight;
    let _ = phalanx::journal::MemoryDisk::crash;
    let _ = phalanx::journal::MemoryDisk::crash_in_sync;
    let _ = phalanx::journal::MemoryDisk::fail_writes;
    let _ = phalanx::journal::MemoryDisk::flip_bit;
    let _ = phalanx::journal::MemoryDisk::has_flipped_bits;
    let _ = phalanx::journal::MemoryDisk::hold_syncs;
    let _ = phalanx::journal::MemoryDisk::inline;
    let _ = phalanx::journal::MemoryDisk::queued;
    let _ = phalanx::journal::MemoryDisk::release_syncs;
    let _ = phalanx::journal::MemoryDisk::set_free_bytes;
    let _ = phalanx::journal::MemoryDisk::stepped;
    let _ = phalanx::journal::MemoryDisk::sync_count;
    let _ = phalanx::journal::MemoryDisk::unsynced_count;
    let _ = phalanx::node::Node::builder;
    let _ = phalanx::node::Node::displaced;
    let _ = phalanx::node::Node::feed;
    let _ = phalanx::node::Node::http_address;
    let _ = phalanx::node::Node::model;
    let _ = phalanx::node::Node::router;
    let _ = phalanx::node::Node::shutdown;
    let _ = phalanx::node::Node::steward;
    let _ = phalanx::node::Node::views;
    let _ = phalanx::node::NodeBuilder::aggregate::<A>;
    let _ = phalanx::node::NodeBuilder::projection::<P>;
    let _ = phalanx::node::NodeBuilder::run;
    let _ = phalanx::node::NodeBuilder::samples;
    let _ = phalanx::node::NodeBuilder::start;
    let _ = phalanx::node::NodeBuilder::types_for_reading;
    let _ = phalanx::node::core::Core::services;
    let _ = phalanx::node::core::Core::start;
    let _ = phalanx::projection::ChangeId::parse;
    let _ = phalanx::projection::Follower::id;
    let _ = phalanx::projection::Follower::told;
    let _ = phalanx::projection::Follower::wait;
    let _ = phalanx::projection::Projections::start;
    let _ = phalanx::projection::Projections::stop;
    let _ = phalanx::projection::Projections::views;
    let _ = phalanx::projection::Reset::name;
    let _ = phalanx::projection::RowChanges::to_json;
    let _ = phalanx::projection::StoreAddress::parse;
    let _ = phalanx::projection::StoreAddress::shown;
    let _ = phalanx::projection::StoreError::is_full;
    let _ = phalanx::projection::Views::dead_letters;
    let _ = phalanx::projection::Views::follow;
    let _ = phalanx::projection::Views::is_shared;
    let _ = phalanx::projection::Views::list;
    let _ = phalanx::projection::Views::look;
    let _ = phalanx::projection::Views::rebuild;
    let _ = phalanx::projection::Views::retry;
    let _ = phalanx::projection::Views::row;
    let _ = phalanx::projection::Views::set_paused;
    let _ = phalanx::projection::Views::standing;
    let _ = phalanx::projection::Views::status;
    let _ = phalanx::projection::Views::statuses;
    let _ = phalanx::replication::group::Group::hand_over;
    let _ = phalanx::replication::group::Group::has_caught_up;
    let _ = phalanx::replication::group::Group::has_copy;
    let _ = phalanx::replication::group::Group::quorum_silence;
    let _ = phalanx::replication::group::Group::report;
    let _ = phalanx::replication::group::Group::reshape;
    let _ = phalanx::replication::group::Group::retire;
    let _ = phalanx::replication::group::Group::shard;
    let _ = phalanx::replication::group::Group::shutdown;
    let _ = phalanx::replication::group::Group::stand_aside;
    let _ = phalanx::replication::group::Group::start;
    let _ = phalanx::replication::group::Group::take_news;
    let _ = phalanx::replication::group::Group::view;
    let _ = phalanx::replication::group::Group::watch;
    let _ = phalanx::replication::log_store::ShardLog::new;
    let _ = phalanx::replication::pace::Pace::new;
    let _ = phalanx::replication::seat::Seat::new;
    let _ = phalanx::replication::service::RaftCalls::add;
    let _ = phalanx::replication::service::RaftCalls::all;
    let _ = phalanx::replication::service::RaftCalls::get;
    let _ = phalanx::replication::service::RaftCalls::remove;
    let _ = phalanx::replication::state_machine::ShardIndex::open;
    let _ = phalanx::replication::types::CommandBatch::received;
    let _ = phalanx::settings::ClusterSettings::advertised_address;
    let _ = phalanx::settings::Entry::toml;
    let _ = phalanx::settings::LoadedSettings::entries;
    let _ = phalanx::settings::LoadedSettings::origin;
    let _: fn(_, Vec<_>) -> _ = phalanx::settings::LoadedSettings::refuse_for;
    let _ = phalanx::settings::NodeSettings::has;
    let _ = phalanx::settings::Settings::load;
    let _: fn(_, Vec<_>) -> _ = phalanx::settings::Settings::load_with;
    let _ = phalanx::settings::Settings::validate;
    let _ = phalanx::settings::SettingsError::problems;
    let _ = phalanx::settings::TlsSettings::files;
    let _ = phalanx::settings::TlsSettings::is_on;
}

#[test]
fn released_paths_resolve() {
    use phalanx::domain::account::Account;
    use phalanx::domain::views::Accounts;

    actors_inherent_items::<Account, Accounts>();
    node_inherent_items::<Account, Accounts>();
}

/// rustdoc lists no auto traits for these hidden types, so `tests/public_api` cannot see them.
#[test]
fn hidden_types_keep_their_auto_traits() {
    fn has_auto_traits<T: Send + Sync + Unpin>() {}

    has_auto_traits::<phalanx::projection::ProjectionGround>();
    has_auto_traits::<phalanx::projection::Projections>();
}
