//! Opens, continues and closes cursors. Any core of any node finds a cursor by its id.

use super::{
    Queries,
    batch::{Limits, Progress},
    query::Query,
};
use crate::{
    batch::Batch,
    cursors::{CursorId, Owner, not_found},
    error::Result,
    messages::{Call, Control, GetMore},
    op::Caller,
    reservation::Reservation,
    router::Router,
};
use millpond_bson::{DOCUMENT_BYTES_MAX, Document};
use millpond_calls::Destination;
use millpond_metadata::security::fingerprint;
use millpond_query::Error as QueryError;
use millpond_resources::bytes_of;
use millpond_runtime::{Nanos, NodeId, Rt, SchedulingClass};
use std::{borrow::Borrow, rc::Rc, sync::Arc, time::Duration};

/// Default number of documents in a first batch.
const FIRST_BATCH_DOCUMENTS: u64 = 101;
/// Size of a batch from another node, which takes memory on both.
const FORWARDED_BATCH_BYTES: u32 = 1 << 20;
/// Idle time after which a cursor is closed.
const IDLE_MAX: Duration = Duration::from_secs(10 * 60);
/// The same with [`CursorOptions::no_timeout`], so that a crashed client's memory comes back.
const IDLE_WITHOUT_TIMEOUT_MAX: Duration = Duration::from_secs(24 * 3600);
const EXPIRE_EVERY: Duration = Duration::from_secs(10);

/// How a query returns its results.
#[derive(Clone, Copy, Debug, Default)]
pub struct CursorOptions {
    /// Maximum documents in the first batch; 101 by default. With 0 the query does not start.
    pub batch_size: Option<u64>,
    /// Whether the results after the first batch are discarded.
    pub single_batch: bool,
    /// Whether the cursor may be idle for a day instead of ten minutes.
    pub no_timeout: bool,
    /// Whether the cursor stays open at the end of a capped collection.
    pub is_tailable: bool,
    /// Whether a request for a batch waits there for new documents.
    pub awaits_data: bool,
}

/// A set of sessions.
#[derive(Clone, Debug)]
pub enum Sessions {
    /// These sessions of the caller; all of them if the list is empty.
    Own(Vec<[u8; 16]>),
    /// The sessions of these principals; of all if the list is empty.
    OfUsers(Vec<String>),
}

impl Queries<'_> {
    /// Runs a query up to its first batch, and opens a cursor if there may be more. A query with an
    /// output runs to its end and returns nothing.
    pub async fn open(self, query: Query, options: CursorOptions) -> Result<Batch> {
        self.open_with_origin(query, options, &|| None).await
    }

    /// Like [`Self::open`]. If the cursor stays open, `origin` is called for [`Batch::origin`].
    pub async fn open_with_origin(
        self,
        mut query: Query,
        options: CursorOptions,
        origin: &dyn Fn() -> Option<Document>,
    ) -> Result<Batch> {
        query.check_input()?;
        if options.is_tailable {
            query.tail(options.awaits_data)?;
        }
        let Query { namespace, mut cursor, output, .. } = query;
        if let Some(into) = output {
            return Box::pin(self.write_output(&mut cursor, &into)).await;
        }
        let limits = Limits {
            is_last: options.single_batch,
            ..Limits::of_client(options.batch_size.unwrap_or(FIRST_BATCH_DOCUMENTS))
        };
        let (batch, progress) = self.next_batch(&mut cursor, limits).await?;
        if progress == Progress::Exhausted || options.single_batch {
            return Ok(batch);
        }
        cursor.origin = origin();
        cursor.charge_idle()?;
        cursor.transaction.clone_from(&self.caller.transaction);
        cursor.read_preference = self.caller.read_preference;
        // The time limit of a tailable cursor is that of its first batch.
        cursor.time_left = self.time_left().filter(|_| !options.is_tailable && !cursor.awaits_data);
        let idle_max = if options.no_timeout { IDLE_WITHOUT_TIMEOUT_MAX } else { IDLE_MAX };
        let (id, owner, now) = (self.new_cursor_id(), self.owner(namespace), self.router.rt.mono());
        self.router.cursors.insert(id, owner, cursor, now, idle_max.as_nanos() as Nanos);
        self.router.expire_cursors();
        Ok(Batch { cursor: id.0, ..batch })
    }

    /// Returns the next batch of a cursor that the caller opened on `namespace` in the same session.
    /// A failure of the query closes the cursor.
    pub async fn get_more(
        self,
        id: i64,
        namespace: &str,
        batch_size: Option<u64>,
    ) -> Result<Batch> {
        self.get_more_within(id, namespace, batch_size, None).await
    }

    /// Like [`Self::get_more`], with the time for which a cursor with `awaitData` waits.
    pub async fn get_more_within(
        self,
        id: i64,
        namespace: &str,
        batch_size: Option<u64>,
        wait: Option<Nanos>,
    ) -> Result<Batch> {
        let id = CursorId(id);
        let node = self.node_of(id).ok_or_else(|| not_found(id))?;
        let request = GetMore {
            id,
            owner: self.owner(namespace.to_owned()),
            documents_max: batch_size.filter(|size| *size > 0).unwrap_or(u64::MAX),
            bytes_max: DOCUMENT_BYTES_MAX as u32,
            time_left: self.time_left(),
            wait,
        };
        if node == self.this_node() {
            return self.get_more_on_this_node(request).await;
        }
        let to = Destination { node, log_dir: id.core().0 };
        let request = GetMore { bytes_max: FORWARDED_BATCH_BYTES, ..request };
        let batch = self.calls().call::<Result<Batch>>(to, Call::GetMore(request)).await??;
        let mut memory = Reservation::new(&self.router.responses);
        let bytes = batch.documents.iter().map(bytes_of).sum();
        if let Err(error) = memory.cover(bytes, self.charge()).await {
            // A further batch would follow a gap.
            drop(batch);
            self.kill_cursor(id.0).await?;
            return Err(error.into());
        }
        Ok(Batch { permit: memory.into_permit(), ..batch })
    }

    /// Closes a cursor of the caller. Returns whether it existed.
    pub async fn kill_cursor(self, id: i64) -> Result<bool> {
        let id = CursorId(id);
        let Some(node) = self.node_of(id) else { return Ok(false) };
        let user = self.caller.user.to_string();
        self.calls()
            .at_node(node, Control::KillCursor(id, user.clone()), self.kill_on_this_node(id, user))
            .await
    }

    /// Closes the cursors and aborts the transactions of sessions on all nodes.
    /// Those of an unreachable node time out instead.
    pub async fn kill_sessions(self, sessions: Sessions) -> Result<()> {
        let (mut users, mut sessions) = match sessions {
            Sessions::Own(sessions) => (vec![self.caller.user.to_string()], sessions),
            Sessions::OfUsers(users) => (users, Vec::new()),
        };
        users.sort_unstable();
        sessions.sort_unstable();
        self.until_deadline(self.kill_sessions_on_this_node(users.clone(), sessions.clone()))
            .await?;
        let request = Control::KillSessions { users, sessions };
        for node in self.cluster().other_nodes() {
            if let Err(error) = self.calls().control(node, request.clone()).await {
                tracing::debug!(%error, "failed to close the cursors of sessions");
            }
        }
        Ok(())
    }

    pub(crate) async fn get_more_on_this_node(self, request: GetMore) -> Result<Batch> {
        if usize::from(request.id.core().0) >= self.router.config.cores {
            return Err(not_found(request.id).into());
        }
        self.router.watch_at(request.id.core(), |router| router.continue_cursor(request)).await?
    }

    pub(crate) async fn kill_on_this_node(self, id: CursorId, user: String) -> Result<bool> {
        if usize::from(id.core().0) >= self.router.config.cores {
            return Ok(false);
        }
        let kill = move |router: Rc<Router>| async move { router.cursors.kill(id, &user) };
        Ok(self.router.at(id.core(), kill).await??)
    }

    pub(crate) async fn kill_sessions_on_this_node(
        self,
        users: Vec<String>,
        sessions: Vec<[u8; 16]>,
    ) -> Result<()> {
        let mut owners = Vec::from_iter(users.iter().map(|user| fingerprint(user)));
        owners.sort_unstable();
        self.transactions()
            .abort_transactions_of(|id| selects(&owners, &id.user) && selects(&sessions, &id.uuid));
        let is_killed = Arc::new(move |session: &[u8; 16], user: &str| {
            selects(&users, user) && selects(&sessions, session)
        });
        for id in self.router.core_ids() {
            let is_killed = Arc::clone(&is_killed);
            let kill = async move |router: Rc<Router>| {
                let is_owner = |it: &Owner| it.session.is_some_and(|id| is_killed(&id, &it.user));
                router.cursors.kill_where(is_owner);
                router.activity.end_sessions(&*is_killed);
            };
            self.router.at(id, kill).await?;
        }
        Ok(())
    }

    fn owner(self, namespace: String) -> Owner {
        Owner { user: self.caller.user.to_string(), session: self.caller.session, namespace }
    }

    fn new_cursor_id(self) -> CursorId {
        loop {
            let id = CursorId::new(self.this_node(), self.router.rt.core(), self.router.rt.rand());
            if !self.router.cursors.contains(id) {
                return id;
            }
        }
    }

    fn node_of(self, id: CursorId) -> Option<NodeId> {
        [self.this_node()]
            .into_iter()
            .chain(self.cluster().other_nodes())
            .find(|node| id.is_of(*node))
    }
}

impl Router {
    /// Computes the next batch of a cursor of this core.
    async fn continue_cursor(self: Rc<Self>, request: GetMore) -> Result<Batch> {
        let GetMore { id, owner, documents_max, bytes_max, time_left, wait } = request;
        let (mut cursor, in_use) = self.cursors.check_out(id, &owner)?;
        let began = self.rt.mono();
        if wait.is_some() && !cursor.awaits_data {
            in_use.check_in(cursor, began);
            return Err(QueryError::bad_value("maxTimeMS of a getMore requires awaitData").into());
        }
        let time_left = time_left.into_iter().chain(cursor.time_left).min();
        let deadline = time_left.map(|left| began.saturating_add(left));
        let (user, session) = (owner.user.into(), owner.session);
        let caller = Caller {
            user,
            session,
            deadline,
            transaction: cursor.transaction.clone(),
            read_preference: cursor.read_preference,
            ..Caller::default()
        };
        let docs = Queries::new(&self, &caller);
        if let Some(position) = cursor.position() {
            docs.metadata().check_exists(position.address.shard.topic_id).await?;
        }
        let limits = Limits {
            id: Some(id),
            bytes_max: DOCUMENT_BYTES_MAX.min(bytes_max as usize),
            ..Limits::of_client(documents_max)
        };
        let (batch, progress) = match cursor.awaits_data {
            true => Box::pin(docs.await_batch(&mut cursor, limits, wait)).await?,
            false => docs.next_batch(&mut cursor, limits).await?,
        };
        let (origin, examined) = (cursor.origin.clone(), Some(caller.examined.take()));
        let batch = Batch { origin, examined, awaits_data: cursor.awaits_data, ..batch };
        if progress == Progress::Exhausted {
            return Ok(batch);
        }
        cursor.charge_idle()?;
        let now = self.rt.mono();
        cursor.time_left = cursor.time_left.map(|left| left.saturating_sub(now - began));
        in_use.check_in(cursor, now);
        Ok(Batch { cursor: id.0, ..batch })
    }

    /// Ensures that a task closes idle cursors for as long as there are any.
    fn expire_cursors(self: &Rc<Self>) {
        if self.expires_cursors.replace(true) {
            return;
        }
        let (rt, router) = (self.rt.clone(), Rc::downgrade(self));
        self.rt.spawn("expire cursors", SchedulingClass::Background, async move {
            loop {
                rt.sleep(EXPIRE_EVERY).await;
                let Some(router) = router.upgrade() else { return };
                router.cursors.expire(rt.mono());
                if router.open_cursors() == 0 {
                    return router.expires_cursors.set(false);
                }
            }
        });
    }
}

/// Whether a sorted list is empty or has the item.
fn selects<T: Ord + ?Sized>(list: &[impl Borrow<T>], item: &T) -> bool {
    list.is_empty() || list.binary_search_by(|other| other.borrow().cmp(item)).is_ok()
}
