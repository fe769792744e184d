//! The argument and the result of a command's handler.

use crate::{Frontend, conn::Conn};
use millpond_bson::{Document, DocumentBuilder, Value, doc};
use millpond_metadata::{
    catalog::{Collection, Namespace},
    catalog::{LOAD_HISTORY, SCALING_DECISIONS},
    security::acl::{Operation, ResourceType},
};
use millpond_mongo::{
    Common, Request,
    command::{cursor::Cursor, transaction::TOPICS_DATABASE},
    ensure,
    reply::{CursorBatch, with_fields},
};
use millpond_partition::CoreStopped;
use millpond_projections::{PROJECTION_PROGRESS, Projections};
use millpond_query::{Code, Error};
use millpond_regions::REGION_PROGRESS;
use millpond_resources::MemoryPermit;
use millpond_router::{
    Batch, Caller, CursorOptions, DocumentError, Documents, List, OFFSET_LOCKS, Query,
    ReadPreference, SYSTEM_PROFILE,
};
use millpond_runtime::{Nanos, Rt, Runtime};
use millpond_shard::CommitTime;
use std::{
    borrow::Cow,
    cell::{Cell, RefCell},
    rc::Rc,
};

pub(super) type Result<T = Reply> = std::result::Result<T, DocumentError>;

/// Size from which a message is decoded, parsed or compressed on the thread pool.
const OFFLOAD_BYTES_MIN: usize = 128 * 1024;

/// The result of a successful command.
#[derive(Default)]
pub(super) struct Reply {
    pub(super) fields: DocumentBuilder,
    /// The time of the state that was read or written.
    pub(super) time: Option<CommitTime>,
    /// Memory of the documents among the fields.
    pub(super) permit: Option<MemoryPermit>,
}

impl From<DocumentBuilder> for Reply {
    fn from(fields: DocumentBuilder) -> Self {
        Self { fields, time: None, permit: None }
    }
}

impl From<Document> for Reply {
    fn from(fields: Document) -> Self {
        with_fields(&fields).into()
    }
}

impl Reply {
    fn of_batch(batch: Batch, namespace: &str, is_first: bool) -> Self {
        let Batch { cursor: id, documents, time, snapshot, resume_token, permit, .. } = batch;
        let fields =
            CursorBatch { is_first, id, namespace, documents, snapshot, resume_token }.into_reply();
        Self { fields, time: Some(time), permit }
    }
}

/// A command that is being executed.
pub(super) struct Call<'a> {
    pub(super) frontend: &'a Frontend,
    pub(super) conn: &'a Conn,
    pub(super) request: &'a Request,
    pub(super) common: Common<'a>,
    pub(super) caller: Caller,
    /// The fewest replicas of any collection that the command wrote to.
    replicas: Cell<Option<usize>>,
    /// Whether a statement of the command has failed, which aborts its transaction.
    pub(super) has_write_errors: Cell<bool>,
    /// The documents that the command has returned, inserted or matched.
    pub(super) returned: Cell<u64>,
    /// For a `getMore`: [`Batch::origin`] and [`Batch::awaits_data`].
    pub(super) origin: RefCell<Option<Document>>,
    pub(super) awaits_data: Cell<bool>,
}

/// How far behind a follower may be unless the client says so: the least that drivers let it say.
const STALE_S_DEFAULT: u32 = 90;

impl<'a> Call<'a> {
    pub(super) fn new(
        frontend: &'a Frontend,
        conn: &'a Conn,
        request: &'a Request,
        common: Common<'a>,
        began: Nanos,
    ) -> Self {
        let wanted = common.read_preference;
        let is_query = || matches!(request.name(), "find" | "aggregate" | "count" | "distinct");
        let read_preference = ReadPreference {
            accepts_leader: wanted.is_nearest,
            stale_ms_max: wanted.stale_s_max.unwrap_or(STALE_S_DEFAULT).saturating_mul(1000),
        };
        let caller = Caller {
            read_preference: (wanted.accepts_followers
                && common.transaction.is_none()
                && is_query())
            .then_some(read_preference),
            user: Rc::clone(&conn.principal.borrow()),
            session: common.session,
            deadline: common.time_ms_max.map(|ms| began + ms * 1_000_000),
            bypasses_validation: common.bypasses_validation,
            transaction: None,
            examined: RefCell::default(),
        };
        let (replicas, has_write_errors, returned, origin, awaits_data) = Default::default();
        Self {
            frontend,
            conn,
            request,
            common,
            caller,
            replicas,
            has_write_errors,
            returned,
            origin,
            awaits_data,
        }
    }

    /// Returns the same command with another caller.
    pub(super) fn with_caller(&self, caller: Caller) -> Self {
        let (replicas, has_write_errors, returned, origin, awaits_data) = Default::default();
        Self { caller, replicas, has_write_errors, returned, origin, awaits_data, ..*self }
    }

    /// Takes over what a call [with another caller](Self::with_caller) has read and returned.
    pub(super) fn take_counts(&self, other: &Self) {
        self.caller.examined.swap(&other.caller.examined);
        self.returned.set(other.returned.get());
        self.origin.swap(&other.origin);
    }

    /// Runs another command on behalf of this one. The caller checks the rights that its row names.
    pub(super) async fn nested(
        &self,
        database: &str,
        mut command: DocumentBuilder,
        handler: impl AsyncFnOnce(&Call<'_>) -> Result,
    ) -> Result {
        command.append("$db", database);
        let request = Request::from(command.finish());
        let common = Common::parse(&request, &[])?;
        let mut inner = Call::new(self.frontend, self.conn, &request, common, self.rt().mono());
        inner.caller.deadline = self.caller.deadline;
        inner.caller.bypasses_validation = self.caller.bypasses_validation;
        Box::pin(handler(&inner)).await
    }

    /// Returns the same command outside its transaction.
    pub(super) fn outside_transaction(&self) -> Self {
        self.with_caller(Caller { transaction: None, ..self.caller.clone() })
    }

    /// Whether the client has this role on this database.
    pub(super) fn has_role(&self, role: &str, database: &str) -> bool {
        let (user, catalog) = (self.conn.user(), self.frontend.core.catalog.borrow());
        user.is_some_and(|user| {
            catalog.account(&user).is_some_and(|it| it.has_role(role, database))
        })
    }

    pub(super) fn rt(&self) -> &Runtime {
        &self.frontend.core.rt
    }

    pub(super) fn documents(&self) -> Documents<'_> {
        self.frontend.core.documents(&self.caller)
    }

    pub(super) fn projections(&self) -> Projections<'_> {
        Projections::new(&self.frontend.core, &self.caller)
    }

    /// Returns the database, whose name must be valid.
    pub(super) fn database(&self) -> Result<&str> {
        Namespace::check_database(self.common.database)?;
        Ok(self.common.database)
    }

    /// Returns the collection that the first field names.
    pub(super) fn namespace(&self) -> Result<Namespace> {
        Ok(Namespace::new(self.common.database, self.request.collection()?)?)
    }

    /// Like [`Self::namespace`], for the commands that report an impossible name as missing.
    pub(super) fn existing(&self) -> Result<Namespace> {
        let name = self.request.collection()?;
        let is_impossible = name.contains('$') || name.len() > usize::from(u8::MAX);
        ensure!(!is_impossible, Code::NAMESPACE_NOT_FOUND, "ns does not exist: {name}");
        self.namespace()
    }

    /// Runs a parser whose time grows with the size of the command.
    pub(super) async fn parse<T: Send + 'static>(
        &self,
        parser: fn(&Request) -> millpond_query::Result<T>,
    ) -> Result<T> {
        let request = self.request.clone();
        Ok(compute(self.rt(), request.byte_len(), move || parser(&request)).await??)
    }

    /// Whether ACLs allow an operation on the topic of a collection.
    pub(super) fn may(&self, operation: Operation, namespace: &Namespace) -> bool {
        let Self { frontend, conn, .. } = self;
        match operation {
            _ if !frontend.core.config.security.authorize => true,
            // A runner obeys these documents, with its own rights here and at the source.
            // The history of load decides how many nodes are bought.
            _ if (namespace.as_str().starts_with("config.migration")
                || [LOAD_HISTORY, SCALING_DECISIONS].contains(&namespace.as_str()))
                && !matches!(operation, Operation::Read | Operation::Describe)
                && !frontend.may_cluster(conn, Operation::Alter) =>
            {
                false
            }
            Operation::Create => frontend.may_create(conn, &namespace.topic()),
            // As in MongoDB, a monitor of the cluster reads the profile of each database.
            Operation::DescribeConfigs
                if is_profile(namespace)
                    && frontend.may_cluster(conn, operation)
                    && self.may(Operation::Describe, namespace) =>
            {
                true
            }
            _ => frontend.may(conn, operation, ResourceType::Topic, &topic_of(namespace)),
        }
    }

    /// Fails unless ACLs allow all of these operations on the topic of a collection.
    ///
    /// A write that bypasses validation also needs the right to change the validator. Reading
    /// `system.profile` needs `DescribeConfigs` instead of `Read`, which `dbAdmin` has.
    pub(super) fn authorize(&self, operations: &[Operation], namespace: &Namespace) -> Result<()> {
        let bypasses = self.caller.bypasses_validation && operations.contains(&Operation::Write);
        for operation in operations.iter().chain(bypasses.then_some(&Operation::AlterConfigs)) {
            let reads_profile = *operation == Operation::Read && is_profile(namespace);
            let operation = if reads_profile { Operation::DescribeConfigs } else { *operation };
            ensure!(
                self.may(operation, namespace),
                Code::UNAUTHORIZED,
                "not authorized: {} needs the right '{}' on the topic {}",
                self.caller.user,
                operation.name(),
                topic_of(namespace)
            );
        }
        Ok(())
    }

    /// Fails unless ACLs allow reading these collections. An invalid name is that of no collection.
    pub(super) fn authorize_reads(&self, namespaces: &[String]) -> Result<()> {
        if !self.frontend.core.config.security.authorize {
            return Ok(());
        }
        let valid = |name: &String| Namespace::parse(name).ok();
        for namespace in namespaces.iter().filter_map(valid) {
            ensure!(
                self.may(Operation::Describe, &namespace),
                Code::UNAUTHORIZED,
                "not authorized: {} needs the right 'read' on each collection that the query reads",
                self.caller.user
            );
            self.authorize(&[Operation::Read], &namespace)?;
        }
        Ok(())
    }

    /// Fails unless ACLs allow an operation on a topic or a group.
    pub(super) fn authorize_resource(
        &self,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> Result<()> {
        ensure!(
            self.frontend.may(self.conn, operation, kind, name),
            Code::UNAUTHORIZED,
            "not authorized: {} needs the right '{}' on the {} {name}",
            self.caller.user,
            operation.name(),
            if kind == ResourceType::Group { "group" } else { "topic" }
        );
        Ok(())
    }

    /// Fails unless ACLs allow an operation on the cluster.
    pub(super) fn authorize_cluster(&self, operation: Operation) -> Result<()> {
        ensure!(
            self.frontend.may_cluster(self.conn, operation),
            Code::UNAUTHORIZED,
            "not authorized: {} needs the right '{}' on the cluster",
            self.caller.user,
            operation.name()
        );
        Ok(())
    }

    /// Returns the address of this node.
    pub(super) fn host(&self) -> String {
        format!("{}:{}", self.frontend.core.config.advertise, self.frontend.port)
    }

    /// Replies with the array `name` of those entries that match `filter`, up to 16 MiB of them.
    pub(super) async fn reply_with_list(
        &self,
        name: &str,
        list: List,
        filter: &Document,
    ) -> Result {
        let query = self.documents().queries().list(String::new(), list, filter).await?;
        let all =
            CursorOptions { batch_size: Some(u64::MAX), single_batch: true, ..<_>::default() };
        let Batch { documents, permit, .. } = self.documents().queries().open(query, all).await?;
        let mut fields = DocumentBuilder::new();
        fields.append(name, documents);
        Ok(Reply { fields, time: None, permit })
    }

    /// Opens a cursor and returns its first batch.
    pub(super) async fn open(&self, query: Query, cursor: Cursor) -> Result {
        self.open_with_origin(query, cursor, &|| None).await
    }

    /// Like [`Self::open`]. If the cursor stays open, it keeps what `origin` returns.
    pub(super) async fn open_with_origin(
        &self,
        query: Query,
        cursor: Cursor,
        origin: &dyn Fn() -> Option<Document>,
    ) -> Result {
        let Cursor { batch_size, single_batch, no_timeout, is_tailable, awaits_data } = cursor;
        let namespace = query.namespace().to_owned();
        let options =
            CursorOptions { batch_size, single_batch, no_timeout, is_tailable, awaits_data };
        self.reply_with_batch(
            self.documents().queries().open_with_origin(query, options, origin).await?,
            &namespace,
            true,
        )
        .await
    }

    /// Returns a batch, or closes its cursor if that reads a collection without the right to.
    pub(super) async fn reply_with_batch(
        &self,
        batch: Batch,
        namespace: &str,
        is_first: bool,
    ) -> Result {
        if let Err(refusal) = self.authorize_reads(&batch.foreign) {
            // A further batch would follow a gap.
            self.documents().queries().kill_cursor(batch.cursor).await?;
            return Err(refusal);
        }
        self.returned.set(batch.documents.len() as u64);
        let batch = Batch { snapshot: self.reported_snapshot(batch.snapshot), ..batch };
        Ok(Reply::of_batch(batch, namespace, is_first))
    }

    /// Returns the `atClusterTime` of a reply. It has none in a transaction, because drivers keep
    /// it for the whole session.
    pub(super) fn reported_snapshot(&self, time: Option<CommitTime>) -> Option<CommitTime> {
        time.filter(|_| self.caller.transaction.is_none())
    }

    /// Opens a cursor over the entries of `list` that match `filter`.
    pub(super) async fn open_list(&self, list: List, filter: &Document, cursor: Cursor) -> Result {
        let namespace = format!("{}.$cmd.{}", self.common.database, self.request.name());
        self.open(self.documents().queries().list(namespace, list, filter).await?, cursor).await
    }

    /// Records a collection against whose replicas the write concern is checked.
    pub(super) fn note_write(&self, namespace: &Namespace) {
        if self.common.write_concern.is_some() {
            let catalog = self.frontend.core.catalog.borrow();
            let shards = catalog.collection(namespace).into_iter().flat_map(|t| &t.partitions);
            let counts = shards.map(|shard| shard.replicas.as_ref().map_or(1, |all| all.now.len()));
            self.replicas.set(counts.chain(self.replicas.get()).min());
        }
    }

    /// Returns the reason why the write concern of the finished command is not confirmed.
    pub(super) fn write_concern_error(&self) -> Option<Error> {
        let default = || self.frontend.core.catalog.borrow().replication_default();
        self.common.write_concern?.check(|| self.replicas.get().unwrap_or_else(default)).err()
    }
}

fn is_profile(namespace: &Namespace) -> bool {
    namespace.collection() == SYSTEM_PROFILE
}

/// Returns the topic of a collection, or the topic that a name in [`TOPICS_DATABASE`] stands for.
fn topic_of(namespace: &Namespace) -> Cow<'_, str> {
    let is_topic = namespace.database() == TOPICS_DATABASE;
    if is_topic { namespace.collection().into() } else { namespace.topic() }
}

/// Fails for the names that MongoDB reserves. Writing users or views there would have no effect.
pub(super) fn check_writable(namespace: &Namespace) -> Result<()> {
    let name = namespace.collection();
    let is_reserved = (name.starts_with("system.") && name != "system.js")
        || namespace.database() == TOPICS_DATABASE;
    ensure!(!is_reserved, Code::INVALID_NAMESPACE, "the name {namespace} is reserved");
    check_not_internal(namespace)
}

/// Fails for the collections on which processing records exactly once depends.
pub(super) fn check_not_internal(namespace: &Namespace) -> Result<()> {
    let is_internal =
        [PROJECTION_PROGRESS, OFFSET_LOCKS, millpond_metadata::catalog::OUTBOX, REGION_PROGRESS]
            .contains(&namespace.as_str());
    ensure!(!is_internal, Code::ILLEGAL_OPERATION, "only the server can change {namespace}");
    Ok(())
}

/// Fails if a command names a `collectionUUID`, and the collection is missing or has another.
pub(super) fn check_uuid(
    namespace: &Namespace,
    found: Option<&Collection>,
    expected: Option<[u8; 16]>,
) -> Result<()> {
    let Some(uuid) = expected.filter(|uuid| found.is_none_or(|found| found.uuid != *uuid)) else {
        return Ok(());
    };
    let message = format!("{namespace} is not the collection with the given UUID");
    let details = doc! {
        "db": namespace.database(),
        "collectionUUID": Value::uuid(uuid),
        "expectedCollection": namespace.collection(),
    };
    Err(Error::new(Code::COLLECTION_UUID_MISMATCH, message).with_details(details).into())
}

pub(super) fn not_found(namespace: &Namespace) -> DocumentError {
    // Some tools look for these words instead of the code.
    Error::new(Code::NAMESPACE_NOT_FOUND, format!("ns does not exist: {namespace}")).into()
}

/// Runs a job that processes `bytes` bytes: on the core if they are few, or else on the pool.
pub(super) async fn compute<T: Send + 'static>(
    rt: &Runtime,
    bytes: usize,
    job: impl FnOnce() -> T + Send + 'static,
) -> millpond_query::Result<T> {
    if bytes < OFFLOAD_BYTES_MIN {
        return Ok(job());
    }
    let done = Box::pin(rt.offload("process a MongoDB message", job)).await;
    done.map_err(|error| Error::new(Code::INTERNAL_ERROR, error.to_string()))
}

/// Maps the failure of a call of another core.
pub(super) fn stopped(_: CoreStopped) -> DocumentError {
    DocumentError::core_stopped()
}
