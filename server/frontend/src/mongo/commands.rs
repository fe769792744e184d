//! The table of commands. To add one, write its parser in `millpond_mongo`, its handler, and a row.

use super::{
    apply_ops, backups,
    call::{Call, Result},
    checks, collections, diagnostics, dropped, fail_point, handshake, host, indexes, listings,
    operations, options, plan_cache, profiler, projections, reads, regions, replica_set, scaling,
    search_indexes, sessions, settings, sharding, stable_api, status, transactions, user_dumps,
    users, writes,
};
use Right::{Anonymous, Cluster, Collection, InHandler, User};
use millpond_bson::{DocumentBuilder, doc};
use millpond_metadata::security::acl::Operation::{
    self, Alter, AlterConfigs, Create, Delete, Describe, DescribeConfigs, Read, Write,
};
use millpond_mongo::Trait::{
    self, Admin, Ends, Reads, Retryable, Snapshot, Stable, Transactional, Writes,
};
use millpond_query::Error;
use millpond_telemetry::{activity::Class, metrics::RequestKind};
use std::pin::Pin;

/// What a client needs to run a command. All but the first include a login, if one is required.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Right {
    /// Nothing.
    Anonymous,
    /// Only the login.
    User,
    /// This operation on the cluster.
    Cluster(Operation),
    /// These operations on the topic of the collection that the first field names.
    Collection(&'static [Operation]),
    /// Rights that depend on the arguments, and that the handler checks.
    InHandler,
}

/// A command.
pub(super) struct Row {
    id: Id,
    /// The name, followed by its aliases.
    pub(super) names: &'static [&'static str],
    pub(super) right: Right,
    pub(super) traits: &'static [Trait],
}

macro_rules! commands {
    ($($name:ident $(| $alias:ident)* => $handler:path, $right:expr, $traits:expr;)+) => {
        #[derive(Clone, Copy)]
        #[expect(non_camel_case_types, reason = "the variants are the names of the commands")]
        enum Id { $($name),+ }

        const ROWS: &[Row] = &[$(Row {
            id: Id::$name,
            names: &[stringify!($name) $(, stringify!($alias))*],
            right: $right,
            traits: &$traits,
        }),+];

        impl Row {
            /// Runs the handler.
            pub(super) fn handle<'a>(
                &self,
                call: &'a Call<'a>,
            ) -> Pin<Box<dyn Future<Output = Result> + 'a>> {
                match self.id { $(Id::$name => Box::pin($handler(call))),+ }
            }
        }
    };
}

// A filter reveals documents through counts and errors, so updates and deletes need `Read`.
commands! {
    find => reads::find, Collection(&[Read]), [Stable, Reads, Snapshot, Transactional];
    insert => writes::insert, Collection(&[Write]), [Stable, Writes, Retryable, Transactional];
    update =>
        writes::update, Collection(&[Read, Write]), [Stable, Writes, Retryable, Transactional];
    delete =>
        writes::delete, Collection(&[Read, Write]), [Stable, Writes, Retryable, Transactional];
    findAndModify | findandmodify =>
        writes::find_and_modify, Collection(&[Read, Write]), [Stable, Writes, Retryable, Transactional];
    bulkWrite => writes::bulk_write, InHandler, [Admin, Stable, Writes, Retryable, Transactional];
    aggregate => reads::aggregate, InHandler, [Stable, Reads, Snapshot, Writes, Transactional];
    count => reads::count, Collection(&[Read]), [Stable, Reads];
    distinct => reads::distinct, Collection(&[Read]), [Reads, Snapshot, Transactional];
    // Drivers repeat the read concern of a snapshot session; the cursor keeps its own.
    getMore => reads::get_more, InHandler, [Stable, Reads, Snapshot, Transactional];
    killCursors => reads::kill_cursors, User, [Stable, Reads, Snapshot, Transactional];
    explain => reads::explain, InHandler, [Stable];
    applyOps => apply_ops::apply, InHandler, [Writes];

    hello => handshake::hello, Anonymous, [Stable, Transactional];
    isMaster | ismaster => handshake::hello, Anonymous, [];
    saslStart => handshake::sasl_start, Anonymous, [Stable];
    saslContinue => handshake::sasl_continue, Anonymous, [Stable];
    authenticate => handshake::authenticate, Anonymous, [Stable];
    logout => handshake::logout, Anonymous, [];

    create => options::create, Collection(&[Create]), [Stable, Writes, Transactional];
    collMod => options::coll_mod, Collection(&[AlterConfigs]), [Stable, Writes];
    convertToCapped => options::convert_to_capped, InHandler, [Writes];
    cloneCollectionAsCapped => options::clone_as_capped, Collection(&[Read]), [Writes];
    compact => collections::compact, InHandler, [];
    validateDBMetadata => stable_api::validate_metadata, InHandler, [];
    drop => collections::drop_collection, Collection(&[Delete]), [Stable, Writes];
    dropDatabase => collections::drop_database, InHandler, [Stable, Writes];
    renameCollection => collections::rename, InHandler, [Admin, Writes];
    createIndexes => indexes::create, Collection(&[Alter]), [Stable, Writes, Transactional];
    dropIndexes | deleteIndexes => indexes::drop, Collection(&[Alter]), [Stable, Writes];
    listIndexes => indexes::list, Collection(&[Describe]), [Stable];
    planCacheClear => plan_cache::clear, Collection(&[Alter]), [];
    planCacheSetFilter => plan_cache::set_filter, Collection(&[Alter]), [];
    planCacheClearFilters => plan_cache::clear_filters, Collection(&[Alter]), [];
    planCacheListFilters => plan_cache::list_filters, Collection(&[Read]), [];
    createSearchIndexes => search_indexes::create, Collection(&[Alter]), [Writes];
    updateSearchIndex => search_indexes::update, Collection(&[Alter]), [Writes];
    dropSearchIndex => search_indexes::drop, Collection(&[Alter]), [Writes];
    listCollections => listings::collections, InHandler, [Stable];
    listDatabases => listings::databases, InHandler, [Admin, Stable];
    dbStats | dbstats => listings::database_stats, InHandler, [];
    collStats | collstats => listings::collection_stats, Collection(&[Describe]), [];

    listDroppedCollections => dropped::list, InHandler, [];
    undropCollection => dropped::undrop, Collection(&[Read, Delete]), [Writes];
    purgeCollection => dropped::purge, Collection(&[Delete]), [Writes];

    createProjection => projections::create, Collection(&[Create, Write, Alter]), [Writes];
    alterProjection => projections::alter, Collection(&[Alter]), [Writes];
    dropProjection => projections::drop, Collection(&[Delete]), [Writes];
    listProjections => projections::list, InHandler, [];

    addRegion => regions::add, Cluster(Alter), [Admin];
    removeRegion => regions::remove, Cluster(Alter), [Admin];
    replicateTopic => regions::replicate, Cluster(Alter), [Admin];
    unreplicateTopic => regions::unreplicate, Cluster(Alter), [Admin];
    switchover => regions::switchover, Cluster(Alter), [Admin];
    regionStatus => regions::status, Cluster(Describe), [Admin];
    regionHealth => regions::health, User, [Admin];

    enableBackup => backups::enable, Cluster(Alter), [Admin];
    disableBackup => backups::disable, Cluster(Alter), [Admin];
    flushBackup => backups::cut, Cluster(Alter), [Admin];
    drillBackup => backups::drill, Cluster(Alter), [Admin];
    backupStatus => backups::status, Cluster(Describe), [Admin];
    restore => backups::restore, Cluster(Alter), [Admin];
    cancelRestore => backups::cancel_restore, Cluster(Alter), [Admin];
    finishRestore => backups::finish_restore, Cluster(Alter), [Admin];

    enableSharding | enablesharding => sharding::enable, User, [Admin, Writes];
    shardCollection | shardcollection => sharding::shard_collection, InHandler, [Admin, Writes];
    reshardCollection => sharding::reshard_collection, InHandler, [Admin, Writes];
    updateZoneKeyRange => sharding::set_zone, Cluster(Alter), [Admin, Writes];
    addShardToZone => sharding::add_to_zone, Cluster(Alter), [Admin, Writes];
    removeShardFromZone => sharding::remove_from_zone, Cluster(Alter), [Admin, Writes];
    balancerStatus => sharding::balancer_status, Cluster(Describe), [Admin];
    balancerStart => sharding::start_balancer, Cluster(Alter), [Admin, Writes];
    balancerStop => sharding::stop_balancer, Cluster(Alter), [Admin, Writes];
    configureBalancer => sharding::configure_balancer, Cluster(Alter), [Admin, Writes];
    scalingStatus => scaling::status, Cluster(Describe), [Admin];
    configureScaling => scaling::configure, Cluster(Alter), [Admin, Writes];
    loadHistory => scaling::history, Cluster(Describe), [Admin];
    capacityPlan => scaling::plan, Cluster(Describe), [Admin];
    split => sharding::split, InHandler, [Admin, Writes];
    mergeChunks => sharding::merge, InHandler, [Admin, Writes];
    moveChunk | movechunk => sharding::relocate, Cluster(Alter), [Admin, Writes];
    listChunks => sharding::list_chunks, InHandler, [Admin];
    listRoutes => sharding::list_routes, InHandler, [Admin];
    listShards | listshards => sharding::list_shards, Cluster(Describe), [Admin];

    replSetGetStatus => replica_set::status, Cluster(Describe), [Admin];
    replSetGetConfig => replica_set::config, Cluster(Describe), [Admin];
    replSetInitiate => replica_set::initiate, User, [Admin];

    commitOffsets => transactions::commit_offsets, InHandler, [Transactional];
    commitTransaction => transactions::commit, User, [Admin, Stable, Writes, Ends];
    abortTransaction => transactions::abort, User, [Admin, Stable, Writes, Ends];
    startSession => sessions::start, User, [];
    refreshSessions => sessions::refresh, User, [Stable];
    endSessions => sessions::end, User, [Stable];
    killSessions => sessions::kill, User, [];
    killAllSessions => sessions::kill_all, Cluster(Alter), [];

    ping => diagnostics::ping, Anonymous, [Stable];
    buildInfo | buildinfo => diagnostics::build_info, Anonymous, [];
    connectionStatus => users::connection_status, Anonymous, [];
    whatsmyuri => diagnostics::client_address, Anonymous, [];
    isdbgrid => diagnostics::is_router, User, [];
    listCommands => list_commands, User, [];
    getParameter => settings::get_parameter, User, [Admin];
    getDefaultRWConcern => diagnostics::default_concerns, User, [Admin];
    getCmdLineOpts => diagnostics::options, Cluster(DescribeConfigs), [Admin];
    getLog => settings::get_log, Cluster(Describe), [Admin];
    hostInfo => host::host_info, Cluster(Describe), [];
    serverStatus => status::server_status, Cluster(Describe), [];
    top => status::top, Cluster(Describe), [Admin];
    connPoolStats => status::connection_pools, Cluster(Describe), [];
    currentOp => operations::current_op, InHandler, [Admin];
    killOp => operations::kill, InHandler, [Admin];
    validate => checks::validate, Collection(&[Read]), [];
    dbHash | dbhash => checks::db_hash, InHandler, [];
    dataSize | datasize => checks::data_size, InHandler, [];
    splitVector => checks::split_vector, InHandler, [];
    filemd5 => checks::file_md5, InHandler, [];

    createUser => users::create, InHandler, [Writes];
    updateUser => users::update, InHandler, [Writes];
    dropUser => users::drop, InHandler, [Writes];
    dropAllUsersFromDatabase => users::drop_all, Cluster(Alter), [Writes];
    grantRolesToUser => users::grant, InHandler, [Writes];
    revokeRolesFromUser => users::revoke, InHandler, [Writes];
    invalidateUserCache => users::refresh, Cluster(Describe), [Admin];
    _mergeAuthzCollections => user_dumps::merge, Cluster(Alter), [Admin, Writes];
    usersInfo => users::users_info, InHandler, [];
    rolesInfo => users::roles_info, User, [];

    profile => profiler::profile, InHandler, [];
    setParameter => settings::set_parameter, Cluster(AlterConfigs), [Admin];
    getClusterParameter => settings::get_cluster_parameter, User, [Admin];
    setClusterParameter => settings::set_cluster_parameter, Cluster(AlterConfigs), [Admin];
    setFeatureCompatibilityVersion =>
        settings::set_compatibility, Cluster(AlterConfigs), [Admin, Writes];
    logRotate => settings::rotate_log, Cluster(AlterConfigs), [Admin];
    fsync => settings::fsync, Cluster(AlterConfigs), [Admin];
    fsyncUnlock => settings::fsync_unlock, Cluster(AlterConfigs), [Admin];
    dropConnections => settings::drop_connections, Cluster(AlterConfigs), [Admin];
    configureFailPoint => fail_point::configure, Cluster(Alter), [Admin];
}

/// Commands of MongoDB that are refused by name, with the feature that they belong to.
const UNSUPPORTED: [(&str, &[&str]); 6] = [
    (
        "changing a replica set (use `millpond cluster`)",
        &["replSetReconfig", "replSetStepDown", "replSetFreeze"],
    ),
    ("refining or removing a shard key", &["refineCollectionShardKey", "unshardCollection"]),
    ("checking on request", &["checkMetadataConsistency"]),
    ("server-side JavaScript", &["mapReduce", "mapreduce"]),
    ("a command of mongod's storage engine", &["autoCompact", "lockInfo"]),
    (
        "a custom role (use built-in roles or ACLs)",
        &[
            "createRole",
            "updateRole",
            "dropRole",
            "dropAllRolesFromDatabase",
            "grantPrivilegesToRole",
            "revokePrivilegesFromRole",
            "grantRolesToRole",
            "revokeRolesFromRole",
        ],
    ),
];

/// The label under which metrics count invalid messages and unknown commands.
pub(super) const UNKNOWN: RequestKind =
    RequestKind::Mongo { key: ROWS.len() as u16, name: "unknown" };

impl Row {
    /// Returns the command of this name.
    pub(super) fn find(name: &str) -> millpond_query::Result<&'static Self> {
        ROWS.iter().find(|row| row.names.contains(&name)).ok_or_else(|| {
            match UNSUPPORTED.iter().find(|(_, names)| names.contains(&name)) {
                Some((feature, _)) => Error::unsupported(feature),
                None => Error::new(
                    millpond_query::Code::COMMAND_NOT_FOUND,
                    format!("no such command: '{name}'"),
                ),
            }
        })
    }

    /// Returns the label under which metrics count the command.
    pub(super) fn kind(&self) -> RequestKind {
        RequestKind::Mongo { key: self.id as u16, name: self.names[0] }
    }

    pub(super) fn has(&self, property: Trait) -> bool {
        self.traits.contains(&property)
    }

    /// Returns the class under which statistics count the command.
    pub(super) fn class(&self) -> Class {
        match self.id {
            Id::find => Class::Query,
            Id::getMore => Class::GetMore,
            Id::insert => Class::Insert,
            Id::update => Class::Update,
            Id::delete => Class::Delete,
            _ => Class::Command,
        }
    }

    /// Whether the command runs a query, which may take long and ends when its client is gone.
    pub(super) fn is_query(&self) -> bool {
        use Id::{aggregate, count, distinct, explain, find, getMore};
        matches!(self.id, find | aggregate | count | distinct | getMore | explain)
            || matches!(
                self.id,
                Id::validate | Id::dbHash | Id::dataSize | Id::filemd5 | Id::splitVector
            )
    }
}

async fn list_commands(_: &Call<'_>) -> Result {
    let describe = |row: &Row| {
        doc! {
            "requiresAuth": row.right != Anonymous,
            "secondaryOk": true,
            "adminOnly": row.has(Admin),
            "apiVersions": Vec::from_iter(row.has(Stable).then_some("1")),
            "deprecatedApiVersions": [],
        }
    };
    let mut reply = DocumentBuilder::new();
    reply.document("commands", |all| {
        all.extend(ROWS.iter().map(|row| (row.names[0], describe(row))))
    });
    Ok(reply.into())
}
