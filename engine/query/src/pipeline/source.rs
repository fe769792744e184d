//! First stages that replace the scan of a collection. The caller supplies their documents.

use millpond_bson::ValueRef;

use super::{
    change_stream::ChangeStream,
    options::{boolean, mismatch, present, required_string, signature, string},
};
use crate::{
    Error, Result,
    argument::lenient_integer,
    error::fail,
    expression::syntax::{Signature, optional},
};

/// The input of a pipeline.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Source {
    /// The documents of the collection.
    #[default]
    Collection,
    /// `$documents`: the pipeline contains its input.
    Documents,
    /// `$rankFusion`: the pipeline reads the collection by subqueries.
    RankFusion,
    /// `$changeStream`: one document for each change, without an end.
    ChangeStream(ChangeStream),
    /// `$listSearchIndexes`: one document for each vector index, or for that with this name.
    SearchIndexes(Option<String>),
    /// `$collStats`: one document for each shard.
    CollStats(CollStats),
    /// `$indexStats`: one document for each index.
    IndexStats,
    /// `$currentOp`: one document for each operation.
    CurrentOp(CurrentOp),
    /// `$listLocalSessions`: one document for each session of the node.
    ListLocalSessions(ListLocalSessions),
    /// `$queryStats`: one document for each shape of query.
    QueryStats,
    /// `$listClusterCatalog`: one document for each collection of the database, or of all.
    ClusterCatalog {
        /// Whether the shards of each collection are listed.
        lists_shards: bool,
    },
}

impl Source {
    /// Returns `None` if `name` is another kind of stage.
    pub(super) fn parse(name: &[u8], spec: ValueRef<'_>) -> Result<Option<Self>> {
        Ok(Some(match name {
            b"$documents" => Self::Documents,
            b"$changeStream" => Self::ChangeStream(ChangeStream::parse(spec)?),
            b"$rankFusion" => Self::RankFusion,
            b"$listSearchIndexes" => Self::SearchIndexes(parse_index_name(spec)?),
            b"$collStats" => Self::CollStats(CollStats::parse(spec)?),
            b"$indexStats" => {
                let [] = Signature::new(28803, 28803, &[]).arguments("$indexStats", spec)?;
                Self::IndexStats
            }
            b"$currentOp" => Self::CurrentOp(CurrentOp::parse(spec)?),
            b"$listLocalSessions" => Self::ListLocalSessions(ListLocalSessions::parse(spec)?),
            b"$queryStats" => {
                const OPTIONS: Signature =
                    Signature::new(9, 40415, &[optional("transformIdentifiers")]);
                if let [Some(_)] = OPTIONS.arguments("$queryStats", spec)? {
                    return Err(Error::unsupported("'transformIdentifiers' of $queryStats"));
                }
                Self::QueryStats
            }
            b"$listClusterCatalog" => {
                const OPTIONS: Signature = Signature::new(
                    9_621_302,
                    40415,
                    &[optional("shards"), optional("balancingConfiguration")],
                );
                let [shards, balancing] = OPTIONS.arguments("$listClusterCatalog", spec)?;
                // No collection has a balancer to describe.
                boolean("balancingConfiguration", balancing, false)?;
                Self::ClusterCatalog { lists_shards: boolean("shards", shards, false)? }
            }
            _ => return Ok(None),
        }))
    }

    /// Returns whether the command names a collection, as opposed to `{aggregate: 1}`.
    pub fn needs_collection(&self) -> bool {
        matches!(
            self,
            Self::Collection
                | Self::CollStats(_)
                | Self::IndexStats
                | Self::RankFusion
                | Self::SearchIndexes(_)
        )
    }

    /// Checks that the namespace of the command fits this source.
    pub fn check_namespace(&self, database: &str, has_collection: bool) -> Result<()> {
        match (self.needs_collection(), has_collection) {
            _ if matches!(self, Self::ChangeStream(_)) => Ok(()),
            (true, false) => fail!(73, "the pipeline requires a collection, not {{aggregate: 1}}"),
            (false, true) if matches!(self, Self::ClusterCatalog { .. }) => {
                fail!(9_621_301, "$listClusterCatalog requires {{aggregate: 1}}")
            }
            (false, true) => fail!(73, "the first stage requires {{aggregate: 1}}"),
            _ if matches!(self, Self::CurrentOp(_)) && database != "admin" => {
                fail!(73, "$currentOp can only run on the database 'admin'")
            }
            _ if matches!(self, Self::QueryStats) && database != "admin" => {
                fail!(73, "$queryStats can only run on the database 'admin'")
            }
            _ => Ok(()),
        }
    }
}

/// Parses the argument of `$listSearchIndexes`. The id of an index is its name.
fn parse_index_name(spec: ValueRef<'_>) -> Result<Option<String>> {
    const OPTIONS: Signature = Signature::new(9, 40415, &[optional("name"), optional("id")]);
    let [name, id] = OPTIONS.arguments("$listSearchIndexes", spec)?;
    match (string("name", name)?, string("id", id)?) {
        (Some(_), Some(_)) => fail!(72, "$listSearchIndexes cannot have both 'name' and 'id'"),
        (name, id) => Ok(name.or(id).map(Into::into)),
    }
}

/// The sections that `$collStats` requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollStats {
    /// The latencies of operations.
    pub latency_stats: bool,
    /// Histograms within the latencies.
    pub histograms: bool,
    /// The sizes in storage.
    pub storage_stats: bool,
    /// The unit of these sizes in bytes; at least 1.
    pub scale: i32,
    /// The number of documents.
    pub count: bool,
    /// The number of scans.
    pub query_exec_stats: bool,
}

impl CollStats {
    fn parse(spec: ValueRef<'_>) -> Result<Self> {
        const SECTIONS: Signature = Signature::new(
            5447000,
            40415,
            &[
                optional("latencyStats"),
                optional("storageStats"),
                optional("count"),
                optional("queryExecStats"),
            ],
        );
        const LATENCY: Signature = signature(&[optional("histograms")]);
        let [latency, storage, count, scans] = SECTIONS.arguments("$collStats", spec)?.map(present);
        let [histograms] =
            latency.map_or(Ok([None]), |it| LATENCY.arguments("latencyStats", it))?;
        for section in count.into_iter().chain(scans) {
            let [] =
                Signature::new(14, 31170, &[]).arguments("a counter of $collStats", section)?;
        }
        Ok(Self {
            latency_stats: latency.is_some(),
            histograms: boolean("histograms", histograms, false)?,
            storage_stats: storage.is_some(),
            scale: storage.map_or(Ok(1), parse_scale)?,
            count: count.is_some(),
            query_exec_stats: scans.is_some(),
        })
    }
}

fn parse_scale(storage: ValueRef<'_>) -> Result<i32> {
    let options =
        storage.as_document().ok_or_else(|| mismatch("storageStats", "an object", storage))?;
    let Some(scale) = present(options.get("scale")) else { return Ok(1) };
    match lenient_integer(scale).ok_or_else(|| mismatch("scale", "a number", scale))? {
        ..=0 => fail!(2, "the scale must be at least 1, found {scale}"),
        scale => Ok(scale.try_into().unwrap_or(i32::MAX)),
    }
}

/// What `$currentOp` lists besides the running operations of the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CurrentOp {
    /// The operations of other users.
    pub all_users: bool,
    /// Connections without an operation.
    pub idle_connections: bool,
    /// Cursors that are not being read.
    pub idle_cursors: bool,
    /// Sessions that are idle within a transaction.
    pub idle_sessions: bool,
    /// The operations of this node instead of those of the shards.
    pub local_ops: bool,
}

impl CurrentOp {
    fn parse(spec: ValueRef<'_>) -> Result<Self> {
        const OPTIONS: Signature = signature(&[
            optional("allUsers"),
            optional("idleConnections"),
            optional("idleCursors"),
            optional("idleSessions"),
            optional("localOps"),
            optional("truncateOps"),
            optional("targetAllNodes"),
        ]);
        let [users, connections, cursors, sessions, local, truncate, all_nodes] =
            OPTIONS.arguments("$currentOp", spec)?;
        boolean("truncateOps", truncate, false)?;
        if boolean("targetAllNodes", all_nodes, false)? {
            fail!(9, "'targetAllNodes' of $currentOp is not supported");
        }
        Ok(Self {
            all_users: boolean("allUsers", users, false)?,
            idle_connections: boolean("idleConnections", connections, false)?,
            idle_cursors: boolean("idleCursors", cursors, false)?,
            idle_sessions: boolean("idleSessions", sessions, true)?,
            local_ops: boolean("localOps", local, false)?,
        })
    }
}

/// Whose sessions `$listLocalSessions` lists; by default those of the current user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListLocalSessions {
    /// All users.
    pub all_users: bool,
    /// These users.
    pub users: Vec<User>,
}

/// A user, as MongoDB identifies one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct User {
    /// The name.
    pub name: String,
    /// The database against which the user authenticates.
    pub database: String,
}

impl ListLocalSessions {
    fn parse(spec: ValueRef<'_>) -> Result<Self> {
        const OPTIONS: Signature = signature(&[optional("allUsers"), optional("users")]);
        const USER: Signature = signature(&[optional("user"), optional("db")]);
        let [all_users, list] = OPTIONS.arguments("$listLocalSessions", spec)?.map(present);
        let all_users = boolean("allUsers", all_users, false)?;
        let list = list.map(|it| it.as_array().ok_or_else(|| mismatch("users", "an array", it)));
        let mut users = Vec::new();
        for user in list.transpose()?.unwrap_or_default().iter().filter(|user| !user.is_nullish()) {
            let [name, database] = USER.arguments("a user", user)?;
            let (name, database) =
                (required_string("user", name)?, required_string("db", database)?);
            users.push(User { name, database });
        }
        if all_users && !users.is_empty() {
            fail!(12, "$listLocalSessions cannot have both 'allUsers' and 'users'");
        }
        Ok(Self { all_users, users })
    }
}
