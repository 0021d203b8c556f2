//! The catalogue of problem codes. Each code has one HTTP status, one meaning and one page under `/problems`.
//!
//! Once released, a code is never renamed and never changes its status, because clients match on it. Every error
//! response has one of these codes.

use http::StatusCode;

/// What the caller may assume about the effect of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Nothing was stored.
    NotApplied,
    /// The events may or may not be stored.
    Unknown,
}

impl Outcome {
    /// The value of the field `outcome` in a problem document.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::NotApplied => "not_applied",
            Self::Unknown => "unknown",
        }
    }
}

/// What a code means and what to do about it.
#[derive(Debug)]
pub struct CodeDescription {
    /// The last part of the problem's `type`, and its `code`.
    pub name: &'static str,
    pub status: StatusCode,
    /// Whether the same request may succeed later.
    pub(crate) retryable: bool,
    /// Whether a request that fails with this code may have stored anything.
    pub(crate) outcome: Outcome,
    pub(crate) title: &'static str,
    /// Why it happens.
    pub(crate) cause: &'static str,
    /// What the caller should do.
    pub(crate) remedy: &'static str,
}

macro_rules! codes {
    ($($variant:ident $name:literal $status:ident $retryable:literal $outcome:ident
        $title:literal $cause:literal $remedy:literal;)*) => {
        /// Everything that can go wrong, as clients see it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code {
            $(#[doc = $title] $variant,)*
        }

        impl Code {
            /// Every code, ordered by HTTP status.
            pub(crate) const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// What the code means.
            pub fn describe(self) -> &'static CodeDescription {
                match self {
                    $(Self::$variant => {
                        const DESCRIPTION: CodeDescription = CodeDescription {
                            name: $name,
                            status: StatusCode::$status,
                            retryable: $retryable,
                            outcome: Outcome::$outcome,
                            title: $title,
                            cause: $cause,
                            remedy: $remedy,
                        };
                        &DESCRIPTION
                    })*
                }
            }
        }
    };
}

codes! {
    MalformedRequest "malformed-request" BAD_REQUEST false NotApplied
        "The request is not well-formed HTTP"
        "The request head violates RFC 9112 or is ambiguous: a missing or repeated Host header, both \
         Content-Length and Transfer-Encoding, a line that ends without a carriage return, or a control \
         character. Ambiguous heads are refused because a proxy and the node might parse them differently. \
         The connection is closed."
        "Send one Host header, and either Content-Length or Transfer-Encoding. Any maintained HTTP client \
         does this.";
    MalformedBody "malformed-body" BAD_REQUEST false NotApplied
        "The body does not fit the command"
        "The body is not a JSON object, or one of its fields is missing, unknown or of the wrong type. \
         `pointer` is a JSON pointer to the error."
        "Compare the body with the command's JSON Schema in /v1/types or /openapi.json.";
    InvalidId "invalid-id" BAD_REQUEST false NotApplied
        "The aggregate id is not allowed"
        "After percent-decoding, an id has 1 to 200 characters out of A-Z a-z 0-9 . _ ~ : @ + | = - \
         and is neither `.` nor `..`. It may have one `!` after its partition, with text on both sides. A `+` in a path is a plus sign, not a space."
        "Choose an id of this form. Encode other text, for instance as hexadecimal digits.";
    CrossPartition "cross-partition" BAD_REQUEST false NotApplied
        "The aggregates of the transaction have no common partition"
        "A transaction over several aggregates needs the same text before the `!` of all their ids, as in \
         `acme!a-1` and `acme!a-2`. This rule does not apply in a one-shard cluster, or within a boundary (a group \
         of types kept on one shard). A boundary's types cannot share a transaction with other types."
        "Put aggregates that change together in the same partition, or use a saga across partitions. Or run one shard: \
         set `cluster.shards = 1`, and move existing data there with `phalanx restore --shards 1`.";
    InvalidHeader "invalid-header" BAD_REQUEST false NotApplied
        "A request header is not allowed"
        "A header that this route uses has an invalid value, or appears too often. `header` names it."
        "Correct the header. `detail` says what is expected.";
    InvalidQuery "invalid-query" BAD_REQUEST false NotApplied
        "A query parameter is not allowed"
        "The query has an unknown parameter, one that appears twice, a value out of range, or two mutually \
         exclusive parameters. `parameter` names it."
        "Correct the query. `detail` says what is expected.";
    Unauthenticated "unauthenticated" UNAUTHORIZED false NotApplied
        "The request does not name its caller"
        "The bearer token is missing, unknown, expired or not meant for this node; `detail` says which. Or \
         the node requires a proxy to name the caller in a header (http.principal_header), and that header \
         is missing."
        "Send a valid token as `Authorization: Bearer`, or send the request through the proxy.";
    Forbidden "forbidden" FORBIDDEN false NotApplied
        "The caller may not do this"
        "None of the caller's roles has the permission in `permission`. Or a browser sent a state-changing \
         request from an untrusted page. A page is untrusted if it has another origin, or was loaded over plain \
         HTTP from a host name that the node does not recognize (DNS rebinding)."
        "Grant the permission in the policy file; /v1/whoami shows the caller's roles. If the page is \
         yours, add its origin to http.allowed_origins, or the node's host name to \
         http.allowed_hosts; `detail` says which.";
    JustificationUnknown "justification-unknown" FORBIDDEN false NotApplied
        "The aggregate type does not declare this justification"
        "A fresh read named a reason in Phalanx-Justification that the aggregate type does not \
         declare. `justifications` lists the declared ones."
        "Use a declared name, send `after=` with the position of a command reply, or query a read \
         model.";
    NotFound "not-found" NOT_FOUND false NotApplied
        "There is nothing at this address"
        "No route of this node matches the path."
        "See /docs for the routes.";
    UnknownAggregateType "unknown-aggregate-type" NOT_FOUND false NotApplied
        "There is no such aggregate type"
        "The aggregate type in the path is not registered on this node."
        "See /v1/types for the types. Names are case-sensitive.";
    UnknownCommand "unknown-command" NOT_FOUND false NotApplied
        "The aggregate type has no such command"
        "The aggregate type exists, but has no command with this name."
        "See /v1/types for the type's commands. Names are case-sensitive.";
    UnknownTransaction "unknown-transaction" NOT_FOUND false NotApplied
        "There is no such transaction"
        "No transaction with the name in the path is registered on this node, or on the shard's leader."
        "See `transactions` in /v1/types. Names are case-sensitive.";
    UnknownUniqueFunction "unknown-unique-function" NOT_FOUND false NotApplied
        "The aggregate type has no such unique function"
        "The aggregate type exists, but declares no unique function with the name in the path."
        "Use one of the names in `detail`. Names are case-sensitive.";
    AggregateNotFound "aggregate-not-found" NOT_FOUND false NotApplied
        "The aggregate does not exist"
        "The aggregate has no events or, for a read of a past state, had none at that time. Or no aggregate that the \
         caller may read has the unique value."
        "Check the id, or send the value exactly as its function returns it. An aggregate exists once it has an event.";
    NotErased "not-erased" NOT_FOUND false NotApplied
        "The aggregate is not erased"
        "The aggregate exists and has not been erased, or it never existed. An erasure that is scheduled \
         counts only once it has run."
        "Check the id. POST to the aggregate's `/erase` erases it.";
    UnknownView "unknown-view" NOT_FOUND false NotApplied
        "There is no such view"
        "This node has no projection with the name in the path, or has projections turned off."
        "See /v1/projections for this node's views. Names are case-sensitive.";
    RowNotFound "row-not-found" NOT_FOUND true NotApplied
        "The view has no row of this key"
        "No event that the view has processed created a row with this key, or a later event deleted it. \
         `lag` says how far the view is behind."
        "Check the key. After a write, send its position as `after=`, so that the query waits until the \
         view includes the write.";
    ScheduleNotFound "schedule-not-found" NOT_FOUND false NotApplied
        "No command is scheduled under this id"
        "The id is not the `schedule_id` of a command that was sent with `at` or `delay`. Or the command's target \
         aggregate was erased, and the schedule was purged with it."
        "Take the id from the 202 reply, or follow its `Location`.";
    EffectNotFound "effect-not-found" NOT_FOUND false NotApplied
        "There is no such effect"
        "The effect is complete, was skipped, or never existed."
        "`GET /v1/effects?state=parked` lists the effects that wait for an operator.";
    UnknownNode "unknown-node" NOT_FOUND false NotApplied
        "There is no such member of the cluster"
        "No member has this node id: the node never joined or has left, or the id is not a number. The id is in \
         the path, in the field at `pointer`, or in the query parameter that `parameter` names. `members` lists \
         the ids that this node knows."
        "Use a member's id; /v1/cluster has the details. All members know a newly joined node within about \
         a second.";
    UnknownShard "unknown-shard" NOT_FOUND false NotApplied
        "There is no such shard"
        "Shards are numbered from 0, and their count was fixed when the cluster was bootstrapped. `shards` \
         is that count."
        "Use a smaller number. /v1/shards lists the shards.";
    UnknownSubscription "unknown-subscription" NOT_FOUND false NotApplied
        "There is no such subscription"
        "No subscription has the name in the path: it was never created, or it was deleted."
        "GET /v1/subscriptions lists them, and PUT creates one. Names are case-sensitive.";
    UnknownModule "unknown-module" NOT_FOUND false NotApplied
        "There is no such module"
        "No module with this name has been deployed, or the module has no such version."
        "GET /v1/modules lists the modules and their versions.";
    SequenceNotReached "sequence-not-reached" NOT_FOUND true NotApplied
        "The aggregate has not reached this sequence number"
        "The requested sequence number is beyond the aggregate's last event. `current_sequence_number` is that \
         event's number."
        "Use a smaller number, or retry when the aggregate has more events.";
    MethodNotAllowed "method-not-allowed" METHOD_NOT_ALLOWED false NotApplied
        "The route does not know this method"
        "The path exists, but does not support the request's method. The Allow header lists the supported \
         methods."
        "Use one of the methods in Allow.";
    RequestTimeout "request-timeout" REQUEST_TIMEOUT true NotApplied
        "The request did not arrive in time"
        "The request head or body did not arrive within its timeout. The connection is closed, so that slow \
         clients cannot hold the node's resources."
        "Send the request again without pauses. The timeouts are the settings http.header_timeout_ms and \
         http.body_timeout_ms.";
    IdempotencyKeyInFlight "idempotency-key-in-flight" CONFLICT true NotApplied
        "A command with this idempotency key is being decided"
        "An earlier request with the same Idempotency-Key is still in flight. Only a proxy sends this code. The \
         node itself waits for the earlier request, and returns its reply."
        "Wait briefly, then retry with the same key.";
    PositionUnknown "position-unknown" CONFLICT false NotApplied
        "The position is not in this log"
        "The position or stream id is ahead of the shard's log, or belongs to another history: it \
         comes from another cluster, or the data was restored from an older copy. Continuing from it \
         would skip events."
        "Discard the position and what was derived from it. Read the current state again, or restart \
         the stream from `start` or `now`.";
    SubscriptionConflict "subscription-conflict" CONFLICT false NotApplied
        "The request does not fit the subscription"
        "The name belongs to a subscription with another publication or sink, the cluster has reached its \
         limit of 100 subscriptions, the subscription has a sink and cannot be pulled, or the parked message \
         is being retried. `detail` says which."
        "GET /v1/subscriptions shows what exists. To change a definition, delete it and create it again.";
    EventConflict "event-conflict" CONFLICT false NotApplied
        "The event contradicts an earlier one"
        "The inbox has handled an event with this id, but with other data. Or it has received the same signed \
         body under another id, which may be a replay."
        "Give each event its own id. If signed bodies can be equal, have the provider include a field that differs, \
         such as a time.";
    SourceConflict "source-conflict" CONFLICT false NotApplied
        "The source cannot continue as requested"
        "The source is stopped, for example because the broker no longer has the next offset to read. Or the \
         retry of a parked message failed, or the broker no longer has that message. Or a seek found the source \
         not paused, or its target missing. `detail` says which."
        "If the broker has dropped unread messages, resume with `accept_gap=true`. If messages are parked, fix \
         the cause and retry them, or skip them.";
    StaleAckToken "stale-ack-token" CONFLICT false NotApplied
        "The token names no current lease"
        "The batch's lease expired, the batch was already acknowledged, its shard has a new leader, or a \
         seek moved the subscription."
        "Pull again: unacknowledged events are redelivered with the same ids. If batches take longer than \
         their lease, pull with a smaller `limit` or a longer `lease`.";
    TransferRefused "transfer-refused" CONFLICT true NotApplied
        "The shard cannot be handed to this member now"
        "The member in `to` cannot lead the shard now: it is not a voter, is draining, has a full disk, is \
         unreachable, or lags too far behind. Or another member won the election first. `detail` says \
         which."
        "Choose another member: /v1/shards lists the voters and their lag, and /v1/cluster the members. A \
         lagging member catches up by itself.";
    RebuildRunning "rebuild-running" CONFLICT true NotApplied
        "The projection is being rebuilt"
        "A rebuild of this projection is already running. It replaces the current rows once it has caught \
         up."
        "Wait for it to finish. /v1/projections shows its progress.";
    SkipRefused "skip-refused" CONFLICT false NotApplied
        "The event cannot be skipped"
        "The view's rows come from whole states, or the access policy takes callers' permissions from it, so that \
         skipping the event could leave a revoked permission in force."
        "Deploy a corrected view. A view of states also recovers when a command makes the state give a valid row.";
    MembershipRefused "membership-refused" CONFLICT false NotApplied
        "This change of the members is refused"
        "`rejection` says why. `id-taken`: another member has this id, or the member is known at another \
         address. `id-used`: the id belongs to a member that has left or is leaving; ids are never reused, \
         so that one node's acknowledgements cannot be mistaken for another's. `address-taken`: another \
         member has this address, and must leave first if the new node replaces it. `last-member`: no \
         member would remain. `cluster-of-one`: the node that received the request was started without \
         [[cluster.peers]] and accepts no other nodes. `leaving`: the member is leaving, which cannot be \
         undone."
        "Use an id that was never used, and the new node's own address; /v1/cluster lists the members. For \
         a cluster of one, add the new node to the running node's [[cluster.peers]], restart that node, and \
         retry.";
    ScheduleNotPending "schedule-not-pending" CONFLICT false NotApplied
        "The command cannot be cancelled any more"
        "The command was already cancelled, or its due time has passed. A command that is due has run, is being \
         delivered, or is parked."
        "`GET` the schedule to see its outcome.";
    EffectNotParked "effect-not-parked" CONFLICT false NotApplied
        "The effect is not parked"
        "Only a parked effect can be rejected or skipped, because a pending one may already be in flight."
        "Wait for its outcome. `POST /v1/effects/pause` pauses all effects.";
    EffectNotResendable "effect-not-resendable" CONFLICT false NotApplied
        "The effect cannot be sent again"
        "Effects are paused, or the aggregate that sent this one is purged, and its command with it."
        "Resume effects, or acknowledge this one.";
    BackupRefused "backup-refused" CONFLICT false NotApplied
        "The backup point is refused"
        "`rejection` says why. `name-taken`: this timeline already has a point with this name, and points \
         never move; an earlier request that got no response may have created it. `backup-off`: the node \
         has no backup.url."
        "Choose another name, or set backup.url on all members and restart them.";
    SwitchRefused "switch-refused" CONFLICT false NotApplied
        "This step of a switch to a standby is refused"
        "`rejection` says why. `backup-off`, `backup-failing`: the source has no working backup. \
         `unknown-standby`: no such standby is registered in the source's backup. \
         `has-successor`: a standby has already taken over. \
         `backup-lost`: the backup that would name a successor is gone. `not-a-standby`: this \
         cluster is not a standby. `standby-not-ready`: the standby lacks events, replicas or views, or there is \
         an objection to its promotion. `unsealed`: the switch was cancelled at the source."
        "Remove the cause that `detail` names, and repeat the step. GET /v1/standby shows the state of either \
         cluster.";
    ErasureRefused "erasure-refused" CONFLICT false NotApplied
        "The aggregate cannot be erased"
        "The aggregate's type does not allow erasure, either at all or in the current state. `detail` gives the \
         reason."
        "Bring the aggregate into a state that allows it, for instance by closing it, and erase again. A \
         type allows erasures by implementing `Aggregate::erase`.";
    UniqueDuplicates "unique-duplicates" CONFLICT false NotApplied
        "Several aggregates have this unique value"
        "The aggregates in `aggregate_ids` share the value, for example because they had it before its function was \
         deployed."
        "Change the value in all but one of them, or erase those.";
    ModuleIncompatible "module-incompatible" CONFLICT false NotApplied
        "The module does not fit the cluster"
        "The module would misread stored events, leave a timer undeliverable, reuse another definition's name, or \
         remove something that is in use. The active version is unchanged."
        "Each entry of `reasons` has a `code`, and a `detail` that says what to change.";
    AggregateErased "aggregate-erased" GONE false NotApplied
        "The aggregate is erased"
        "The aggregate was erased, so it has no state or history and accepts no commands. `outcome` is `unknown` \
         if a request with the same idempotency key was stored before the erasure, or if a purge may have removed \
         the key. Such a request's result cannot be retrieved."
        "Delete your copies of its data. The id cannot be used again: create a new aggregate under another.";
    SequenceMismatch "sequence-mismatch" PRECONDITION_FAILED false NotApplied
        "The aggregate is at another sequence number"
        "The If-Match or If-None-Match condition failed: another command changed the aggregate, or it \
         unexpectedly exists or does not exist. `current_sequence_number` is its sequence number, 0 if it \
         does not exist. An ETag from before a restore matches nothing, even at the same sequence number. \
         A compressing proxy turns the ETag into a weak tag, which never matches in If-Match."
        "Read the aggregate, decide again, and send the command with the new ETag, without `W/`.";
    ContentTooLarge "content-too-large" PAYLOAD_TOO_LARGE false NotApplied
        "The body is too large"
        "The body exceeds http.max_body_bytes, 1 MiB by default, or a module exceeds modules.max_source_bytes."
        "Split the command, or store large content elsewhere and send a reference.";
    TransactionTooLarge "transaction-too-large" PAYLOAD_TOO_LARGE false NotApplied
        "The transaction's events are too large"
        "A transaction is stored in one log entry, and its records do not fit into one replication message."
        "Split the transaction, make its events smaller, or raise transport.max_message_bytes on every node.";
    UriTooLong "uri-too-long" URI_TOO_LONG false NotApplied
        "The address is too long"
        "The request line is longer than 8 KiB."
        "Shorten the path or the query.";
    UnsupportedMediaType "unsupported-media-type" UNSUPPORTED_MEDIA_TYPE false NotApplied
        "The body is of another media type than JSON"
        "Content-Type is neither application/json nor application/*+json, or Content-Encoding \
         says that the body is compressed."
        "Send uncompressed JSON with Content-Type: application/json.";
    MisdirectedRequest "misdirected-request" MISDIRECTED_REQUEST false NotApplied
        "The node does not serve this host name"
        "The name in Host (or :authority) is neither in http.allowed_hosts nor the host of http.public_url, \
         and either that list is set, or the node has no policy and no auth.open. IP addresses, localhost and the health probes are always served."
        "Use one of the node's names, or add this one to http.allowed_hosts. Behind a proxy, the name \
         that counts is the one that the proxy sends.";
    CommandRejected "command-rejected" UNPROCESSABLE_ENTITY false NotApplied
        "The domain refuses the command"
        "The command is well-formed, but the aggregate's rules forbid it in the current state. `rejection` \
         is the domain's code, and the rejection's fields are further members of the problem. In a \
         transaction, `index` says which command it is; a rejection by the transaction's own rules has no `index`."
        "See the type's rejections in /v1/types. The decision is not stored, so the same command may \
         succeed after the state changes.";
    IdempotencyKeyReused "idempotency-key-reused" UNPROCESSABLE_ENTITY false NotApplied
        "The idempotency key belongs to another command"
        "This Idempotency-Key was already used on this aggregate with another command or body or, under [auth], by \
         another principal. A transaction's key is stored with the first aggregate that the transaction names, and \
         the same items in another order count as a different request."
        "Use a new key for each new command, and the same key only for retries.";
    WhatIfFailed "what-if-failed" UNPROCESSABLE_ENTITY false NotApplied
        "The inserted events cannot be applied"
        "The inserted events are well-formed, but the aggregate type's code failed to fold them, or the \
         recorded events after them. `pointer` names the inserted event that caused it, if one did. The \
         stored aggregate is not affected."
        "Insert events that could have happened at that point. If yours are valid, fix the type's code.";
    ModuleInvalid "module-invalid" UNPROCESSABLE_ENTITY false NotApplied
        "The module is invalid"
        "The module does not load, or its default export has the wrong form. The active version stays."
        "Correct what `detail` names, and deploy it again.";
    Skipped "skipped" FAILED_DEPENDENCY true NotApplied
        "An earlier command of the batch has failed"
        "The commands of one aggregate run in order, and stop at the first that fails. So do transactions \
         that share a participant; `blocked_by` lists the indices of those that this one had to follow."
        "Resolve that failure, then resend the skipped commands.";
    JustificationRequired "justification-required" PRECONDITION_REQUIRED false NotApplied
        "A fresh read needs a justification"
        "Fresh reads compete with commands for resources, so each must give a reason. `justifications` \
         lists the reasons that the type declares, and `views` its read models."
        "Query a read model; or send `after=` with the position of a command reply; or name a \
         declared reason in Phalanx-Justification.";
    RateLimited "rate-limited" TOO_MANY_REQUESTS true NotApplied
        "Too many requests"
        "The rate limit of the caller or of the justification is exceeded on this node, the caller has reached \
         its limit of streams or of requests in flight, or the justification is disabled (its limit is 0)."
        "Wait as long as Retry-After says, or query a read model.";
    HeaderTooLarge "request-header-fields-too-large" REQUEST_HEADER_FIELDS_TOO_LARGE false NotApplied
        "The head of the request is too large"
        "The request head exceeds http.max_header_bytes or has more than 100 headers. The connection is \
         closed."
        "Send fewer or shorter headers.";
    Internal "internal" INTERNAL_SERVER_ERROR false NotApplied
        "The node failed"
        "An internal error occurred that the caller did not cause. `detail` has the cause, or names the log that \
         has it under the `trace_id`."
        "Report it, with the log lines from that time. Nothing was stored, unless `outcome` is `unknown`.";
    AggregateQuarantined "aggregate-quarantined" INTERNAL_SERVER_ERROR false NotApplied
        "The aggregate is quarantined"
        "The aggregate type's code panicked for this aggregate, or a newer binary stored an event that this \
         binary does not know. `detail` says which, or names the log that does. The quarantine protects other \
         aggregates, and this one's events are safe."
        "Report it, with the log lines about the aggregate. Fix the type's code, or upgrade the node.";
    StateTooLarge "state-too-large" INTERNAL_SERVER_ERROR false NotApplied
        "The state is too large to be read"
        "As JSON, the state does not fit into a message between the members of this cluster. Every node \
         refuses it, the leader included. Commands and the events of the aggregate are not affected."
        "Read a view or the events instead, or raise transport.max_message_bytes on every node.";
    ModuleFailed "module-failed" INTERNAL_SERVER_ERROR false NotApplied
        "The module's code has failed"
        "The code has thrown, exceeded a limit of [modules] or returned something invalid. The aggregate's state is \
         intact, and other commands are not affected."
        "`phalanx modules logs` has the file and line, under the `trace_id` unless `detail` has them. Deploy a corrected version.";
    Overloaded "overloaded" SERVICE_UNAVAILABLE true NotApplied
        "The node is overloaded"
        "The node, the shard or the aggregate has reached its limit of requests in flight, or the request timed \
         out. Requests that would queue too long are refused immediately. A command also gets this error if it \
         needs a unique value that cannot be claimed yet."
        "Wait as long as Retry-After says, then retry; back off further each time.";
    NoLeader "no-leader" SERVICE_UNAVAILABLE true NotApplied
        "Nobody leads the shard at the moment"
        "The aggregate's shard is electing a leader, or this node cannot reach a quorum."
        "Retry as Retry-After says. It usually takes a second or two.";
    ShuttingDown "shutting-down" SERVICE_UNAVAILABLE true NotApplied
        "The node is shutting down"
        "The node is finishing its requests in flight and accepts no new ones."
        "Retry on another node, or when this one is back.";
    NotReady "not-ready" SERVICE_UNAVAILABLE true NotApplied
        "The node is not ready"
        "The node is starting, or it refuses to serve this shard because a check failed, or the \
         database with its read models cannot be reached, or a view has not caught up, or the node lacks its cluster's \
         policy. /readyz?verbose and /v1/projections say why."
        "Retry as Retry-After says. If the error persists, check the node's log.";
    Standby "standby" SERVICE_UNAVAILABLE true NotApplied
        "The cluster is a standby"
        "This cluster copies another. Until it is promoted it serves only views, histories and events, and refuses \
         positions and stream ids from its source. Or it is a drill, which serves no data without `Phalanx-Drill: true`."
        "Send the request to the active cluster. During a switch, try both in turn, with the same \
         Idempotency-Key and positions.";
    Sealed "sealed" SERVICE_UNAVAILABLE true NotApplied
        "The cluster is sealed"
        "The cluster serves neither commands nor reads, because a standby is taking over or has done so. A cluster \
         with a standby also starts sealed, until its backup says that none has taken over."
        "Send the request to the new cluster, with the same Idempotency-Key and positions. Until that cluster has \
         taken over, an operator can cancel the switch with `phalanx cluster unseal`.";
    RetryableRejection "retryable-rejection" SERVICE_UNAVAILABLE true NotApplied
        "The event cannot be applied yet"
        "An aggregate has rejected a command of the event, and the inbox declares that rejection \
         retryable. `rejection` is the domain's code. The decision is not stored."
        "Repeat the event with the same `source` and `id`. It is applied once the aggregate accepts it.";
    OutcomeUnknown "outcome-unknown" GATEWAY_TIMEOUT true Unknown
        "It is not known whether the command took effect"
        "The command had been proposed when the request timed out or the leader changed. Its events may or \
         may not be stored."
        "Retry the command with the same Idempotency-Key: it takes effect at most once, and the reply gives \
         the outcome. Without a key, read the history first.";
    ViewBehind "view-behind" GATEWAY_TIMEOUT true NotApplied
        "The view has not caught up in time"
        "The view did not reach the requested position before the wait ended; `lag` says how far it is behind. \
         The cause may be a parked event of the same aggregate, at or before that position; `detail` then says so. \
         This error is also returned if the answer may be older than `Phalanx-Max-Lag` allows. Without that \
         header, a row, a report or CSV gets it if parked events may concern it, and is then not retryable."
        "Retry with the same position, wait longer with `wait=`, or read the aggregate itself with \
         `after=`. If the lag persists, check /v1/projections and /v1/projections/{name}/dead-letters.";
    TransferTimeout "transfer-timeout" GATEWAY_TIMEOUT true Unknown
        "The member did not take over in time"
        "The leader started the transfer, but no leader was known within two seconds. The old leader, the \
         chosen member or another voter will take over."
        "Check the leader in /v1/shards, and retry if it is not the one you want.";
    MemberUnreachable "member-unreachable" GATEWAY_TIMEOUT true Unknown
        "The member cannot be asked"
        "The member that must handle the request is not connected to this node, or did not respond in time. \
         In the first case nothing was done, and `outcome` is `not_applied`. /v1/cluster shows each \
         member's connection state."
        "Retry, directly on that member if this node cannot reach it. The request is idempotent.";
    StorageFull "storage-full" INSUFFICIENT_STORAGE true NotApplied
        "The disk is full"
        "Free disk space is below the node's reserve, so it stores nothing more. Reads still work."
        "Free space on the node's disk. Commands work again without a restart.";
}

impl Code {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .iter()
            .copied()
            .find(|code| code.describe().name == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_unique_and_every_page_has_text() {
        for code in Code::ALL {
            let text = code.describe();
            assert_eq!(Code::from_name(text.name), Some(*code));
            assert!(
                text.name
                    .bytes()
                    .all(|b| b.is_ascii_lowercase() || b == b'-')
            );
            assert!(text.status.is_client_error() || text.status.is_server_error());
            for part in [text.title, text.cause, text.remedy] {
                assert!(
                    part.len() > 10 && !part.contains("  "),
                    "{}: {part}",
                    text.name
                );
            }
        }
    }
}
