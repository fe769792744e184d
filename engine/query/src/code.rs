//! MongoDB's error codes and their names.

use std::borrow::Cow;

/// An error code of MongoDB. Most codes have no name; these appear as numbers where they arise.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Code(pub i32);

impl From<i32> for Code {
    fn from(number: i32) -> Self {
        Self(number)
    }
}

macro_rules! codes {
    ($($number:literal $constant:ident $name:literal)*) => {
        impl Code {
            $(
                #[doc = concat!("`", $name, "`, ", $number, ".")]
                pub const $constant: Self = Self($number);
            )*

            /// Returns the `codeName` of a reply: `Location<n>` for a code without a name.
            pub fn name(self) -> Cow<'static, str> {
                Cow::Borrowed(match self.0 {
                    $($number => $name,)*
                    number => return format!("Location{number}").into(),
                })
            }
        }
    };
}

codes! {
    1 INTERNAL_ERROR "InternalError"
    2 BAD_VALUE "BadValue"
    4 NO_SUCH_KEY "NoSuchKey"
    5 GRAPH_CONTAINS_CYCLE "GraphContainsCycle"
    6 HOST_UNREACHABLE "HostUnreachable"
    7 HOST_NOT_FOUND "HostNotFound"
    8 UNKNOWN_ERROR "UnknownError"
    9 FAILED_TO_PARSE "FailedToParse"
    11 USER_NOT_FOUND "UserNotFound"
    12 UNSUPPORTED_FORMAT "UnsupportedFormat"
    13 UNAUTHORIZED "Unauthorized"
    14 TYPE_MISMATCH "TypeMismatch"
    15 OVERFLOW "Overflow"
    16 INVALID_LENGTH "InvalidLength"
    17 PROTOCOL_ERROR "ProtocolError"
    18 AUTHENTICATION_FAILED "AuthenticationFailed"
    20 ILLEGAL_OPERATION "IllegalOperation"
    22 INVALID_BSON "InvalidBSON"
    23 ALREADY_INITIALIZED "AlreadyInitialized"
    24 LOCK_TIMEOUT "LockTimeout"
    26 NAMESPACE_NOT_FOUND "NamespaceNotFound"
    27 INDEX_NOT_FOUND "IndexNotFound"
    28 PATH_NOT_VIABLE "PathNotViable"
    31 ROLE_NOT_FOUND "RoleNotFound"
    34 CANNOT_BACKFILL_ARRAY "CannotBackfillArray"
    40 CONFLICTING_UPDATE_OPERATORS "ConflictingUpdateOperators"
    43 CURSOR_NOT_FOUND "CursorNotFound"
    47 NO_MATCHING_DOCUMENT "NoMatchingDocument"
    48 NAMESPACE_EXISTS "NamespaceExists"
    50 MAX_TIME_MS_EXPIRED "MaxTimeMSExpired"
    52 DOLLAR_PREFIXED_FIELD_NAME "DollarPrefixedFieldName"
    53 INVALID_ID_FIELD "InvalidIdField"
    54 NOT_SINGLE_VALUE_FIELD "NotSingleValueField"
    55 INVALID_DB_REF "InvalidDBRef"
    56 EMPTY_FIELD_NAME "EmptyFieldName"
    59 COMMAND_NOT_FOUND "CommandNotFound"
    61 SHARD_KEY_NOT_FOUND "ShardKeyNotFound"
    63 STALE_SHARD_VERSION "StaleShardVersion"
    64 WRITE_CONCERN_FAILED "WriteConcernFailed"
    66 IMMUTABLE_FIELD "ImmutableField"
    67 CANNOT_CREATE_INDEX "CannotCreateIndex"
    68 INDEX_ALREADY_EXISTS "IndexAlreadyExists"
    70 SHARD_NOT_FOUND "ShardNotFound"
    72 INVALID_OPTIONS "InvalidOptions"
    73 INVALID_NAMESPACE "InvalidNamespace"
    76 NO_REPLICATION_ENABLED "NoReplicationEnabled"
    79 UNKNOWN_REPL_WRITE_CONCERN "UnknownReplWriteConcern"
    85 INDEX_OPTIONS_CONFLICT "IndexOptionsConflict"
    86 INDEX_KEY_SPECS_CONFLICT "IndexKeySpecsConflict"
    89 NETWORK_TIMEOUT "NetworkTimeout"
    91 SHUTDOWN_IN_PROGRESS "ShutdownInProgress"
    96 OPERATION_FAILED "OperationFailed"
    100 UNSATISFIABLE_WRITE_CONCERN "UnsatisfiableWriteConcern"
    112 WRITE_CONFLICT "WriteConflict"
    115 COMMAND_NOT_SUPPORTED "CommandNotSupported"
    117 CONFLICTING_OPERATION_IN_PROGRESS "ConflictingOperationInProgress"
    150 STALE_EPOCH "StaleEpoch"
    121 DOCUMENT_VALIDATION_FAILURE "DocumentValidationFailure"
    125 COMMAND_FAILED "CommandFailed"
    133 FAILED_TO_SATISFY_READ_PREFERENCE "FailedToSatisfyReadPreference"
    134 READ_CONCERN_MAJORITY_NOT_AVAILABLE_YET "ReadConcernMajorityNotAvailableYet"
    136 CAPPED_POSITION_LOST "CappedPositionLost"
    143 CURSOR_IN_USE "CursorInUse"
    146 EXCEEDED_MEMORY_LIMIT "ExceededMemoryLimit"
    161 INCOMPATIBLE_COLLATION_VERSION "IncompatibleCollationVersion"
    165 VIEW_DEPTH_LIMIT_EXCEEDED "ViewDepthLimitExceeded"
    166 COMMAND_NOT_SUPPORTED_ON_VIEW "CommandNotSupportedOnView"
    167 OPTION_NOT_SUPPORTED_ON_VIEW "OptionNotSupportedOnView"
    168 INVALID_PIPELINE_OPERATOR "InvalidPipelineOperator"
    175 QUERY_PLAN_KILLED "QueryPlanKilled"
    189 PRIMARY_STEPPED_DOWN "PrimarySteppedDown"
    195 VIEW_PIPELINE_MAX_SIZE_EXCEEDED "ViewPipelineMaxSizeExceeded"
    197 INVALID_INDEX_SPECIFICATION_OPTION "InvalidIndexSpecificationOption"
    205 CLUSTER_TIME_FAILS_RATE_LIMITER "ClusterTimeFailsRateLimiter"
    206 NO_SUCH_SESSION "NoSuchSession"
    207 INVALID_UUID "InvalidUUID"
    217 INCOMPLETE_TRANSACTION_HISTORY "IncompleteTransactionHistory"
    224 QUERY_FEATURE_NOT_ALLOWED "QueryFeatureNotAllowed"
    225 TRANSACTION_TOO_OLD "TransactionTooOld"
    237 CURSOR_KILLED "CursorKilled"
    238 NOT_IMPLEMENTED "NotImplemented"
    239 SNAPSHOT_TOO_OLD "SnapshotTooOld"
    241 CONVERSION_FAILURE "ConversionFailure"
    246 SNAPSHOT_UNAVAILABLE "SnapshotUnavailable"
    251 NO_SUCH_TRANSACTION "NoSuchTransaction"
    256 TRANSACTION_COMMITTED "TransactionCommitted"
    257 TRANSACTION_TOO_LARGE "TransactionTooLarge"
    261 TOO_MANY_LOGICAL_SESSIONS "TooManyLogicalSessions"
    260 INVALID_RESUME_TOKEN "InvalidResumeToken"
    262 EXCEEDED_TIME_LIMIT "ExceededTimeLimit"
    263 OPERATION_NOT_SUPPORTED_IN_TRANSACTION "OperationNotSupportedInTransaction"
    267 PREPARED_TRANSACTION_IN_PROGRESS "PreparedTransactionInProgress"
    280 CHANGE_STREAM_FATAL_ERROR "ChangeStreamFatalError"
    286 CHANGE_STREAM_HISTORY_LOST "ChangeStreamHistoryLost"
    291 NO_QUERY_EXECUTION_PLANS "NoQueryExecutionPlans"
    292 QUERY_EXCEEDED_MEMORY_LIMIT_NO_DISK_USE_ALLOWED "QueryExceededMemoryLimitNoDiskUseAllowed"
    301 DATA_CORRUPTION_DETECTED "DataCorruptionDetected"
    322 API_VERSION_ERROR "APIVersionError"
    323 API_STRICT_ERROR "APIStrictError"
    324 API_DEPRECATION_ERROR "APIDeprecationError"
    325 API_MISMATCH_ERROR "APIMismatchError"
    334 MECHANISM_UNAVAILABLE "MechanismUnavailable"
    352 UNSUPPORTED_OP_QUERY_COMMAND "UnsupportedOpQueryCommand"
    361 COLLECTION_UUID_MISMATCH "CollectionUUIDMismatch"
    365 TEMPORARILY_UNAVAILABLE "TemporarilyUnavailable"
    9001 SOCKET_EXCEPTION "SocketException"
    10107 NOT_WRITABLE_PRIMARY "NotWritablePrimary"
    10334 BSON_OBJECT_TOO_LARGE "BSONObjectTooLarge"
    11000 DUPLICATE_KEY "DuplicateKey"
    11600 INTERRUPTED_AT_SHUTDOWN "InterruptedAtShutdown"
    11601 INTERRUPTED "Interrupted"
    11602 INTERRUPTED_DUE_TO_REPL_STATE_CHANGE "InterruptedDueToReplStateChange"
    13297 DATABASE_DIFFER_CASE "DatabaseDifferCase"
    13435 NOT_PRIMARY_NO_SECONDARY_OK "NotPrimaryNoSecondaryOk"
    13436 NOT_PRIMARY_OR_SECONDARY "NotPrimaryOrSecondary"
    14031 OUT_OF_DISK_SPACE "OutOfDiskSpace"
    40413 IDL_DUPLICATE_FIELD "IDLDuplicateField"
    40414 IDL_FAILED_TO_PARSE "IDLFailedToParse"
    40415 IDL_UNKNOWN_FIELD "IDLUnknownField"
}
