//! Guesses the core that leads the shard of a command. A wrong guess costs only a hop: every core
//! forwards what it does not own.

use crate::metadata::endpoint_name;
use bson::{Bson, Document, RawBsonRef, RawDocument, oid::ObjectId};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};
use tokio::time::Instant;

/// The commands on a collection after which its routes are fetched, and how long these then count.
const COMMANDS_MIN: u32 = 64;
const AGE_MAX: Duration = Duration::from_secs(5);
/// The collections beyond which all are forgotten.
const COLLECTIONS_MAX: usize = 1024;

/// The values that can be routed, in the order of BSON.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Integer(i64),
    Text(String),
    Id(ObjectId),
}

impl Key {
    fn of(value: RawBsonRef<'_>) -> Option<Self> {
        Some(match value {
            RawBsonRef::Int32(number) => Self::Integer(number.into()),
            RawBsonRef::Int64(number) => Self::Integer(number),
            RawBsonRef::String(text) => Self::Text(text.into()),
            RawBsonRef::ObjectId(id) => Self::Id(id),
            _ => return None,
        })
    }
}

/// The shards of a collection.
#[derive(Debug, Default)]
struct Table {
    /// The first field of the shard key, and its lowest value in each shard but the first.
    field: String,
    borders: Vec<Key>,
    endpoints: Vec<Arc<str>>,
}

impl Table {
    /// Reads the reply to `listRoutes`. Returns `None` if its shards cannot be told apart.
    fn of(reply: &Document) -> Option<Self> {
        let mut table = Self::default();
        for route in reply.get_array("routes").ok()?.iter().filter_map(Bson::as_document) {
            if !table.endpoints.is_empty() {
                let (field, min) = route.get_document("min").ok()?.iter().next()?;
                table
                    .borders
                    .push(Key::of(bson::RawBson::try_from(min.clone()).ok()?.as_raw_bson_ref())?);
                table.field.clone_from(field);
            }
            let port = u32::try_from(route.get_i32("port").ok()?).ok()?;
            table.endpoints.push(endpoint_name(route.get_str("host").ok()?, port));
        }
        Some(table)
    }

    fn endpoint_for(&self, command: &RawDocument) -> Option<&Arc<str>> {
        if self.borders.is_empty() {
            return self.endpoints.first();
        }
        let key = Key::of(selector_of(command)?.get(&self.field).ok()??)?;
        self.endpoints.get(self.borders.partition_point(|border| *border <= key))
    }
}

/// Returns the filter or the document of a command's first statement.
fn selector_of(command: &RawDocument) -> Option<&RawDocument> {
    let first = |name| command.get_array(name).ok()?.get_document(0).ok();
    match command.iter().next()?.ok()?.0.as_str() {
        "insert" => first("documents"),
        "update" => first("updates")?.get_document("q").ok(),
        "delete" => first("deletes")?.get_document("q").ok(),
        "find" => command.get_document("filter").ok(),
        _ => command.get_document("query").ok(),
    }
}

struct Known {
    table: Table,
    /// When the table was last requested, and the commands since then.
    requested_at: Option<Instant>,
    commands: u32,
}

/// The routes of the collections that a client uses often.
#[derive(Default)]
pub(crate) struct Routes(Mutex<HashMap<Arc<str>, Known>>);

impl Routes {
    fn lock(&self) -> MutexGuard<'_, HashMap<Arc<str>, Known>> {
        self.0.lock().expect("no code panics while it holds this lock")
    }

    /// Returns the endpoint for a command if that is known, and whether the caller is to fetch the
    /// routes of its collection.
    pub(crate) fn find(
        &self,
        namespace: &Arc<str>,
        command: &RawDocument,
    ) -> (Option<Arc<str>>, bool) {
        let mut all = self.lock();
        if all.len() >= COLLECTIONS_MAX && !all.contains_key(namespace) {
            all.clear();
        }
        let new = || Known { table: Table::default(), requested_at: None, commands: 0 };
        let known = all.entry(Arc::clone(namespace)).or_insert_with(new);
        known.commands = known.commands.saturating_add(1);
        let is_old = known.requested_at.is_none_or(|at| at.elapsed() >= AGE_MAX);
        let is_due = is_old && known.commands >= COMMANDS_MIN;
        if is_due {
            (known.requested_at, known.commands) = (Some(Instant::now()), 0);
        }
        (known.table.endpoint_for(command).cloned(), is_due)
    }

    /// Takes in a reply to `listRoutes`. Without one, any core gets the commands until the next.
    pub(crate) fn set(&self, namespace: &str, reply: Option<&Document>) {
        if let Some(known) = self.lock().get_mut(namespace) {
            known.table = reply.and_then(Table::of).unwrap_or_default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bson::{doc, rawdoc};

    #[test]
    fn commands_go_to_the_shard_of_their_key() {
        let route = |min: Bson, port| doc! {"min": min, "host": "h", "port": port};
        let mins = [Bson::Null, doc! {"k": 10, "day": 3}.into(), doc! {"k": "m", "day": 1}.into()];
        let reply =
            doc! {"routes": Vec::from_iter(mins.into_iter().zip(1..).map(|it| route(it.0, it.1)))};
        let table = Table::of(&reply).expect("it has ranges");
        let commands = [
            (rawdoc! {"find": "c", "filter": {"k": 9_i64}}, Some("h:1")),
            (rawdoc! {"insert": "c", "documents": [{"k": 10}]}, Some("h:2")),
            (rawdoc! {"update": "c", "updates": [{"q": {"k": "a"}}]}, Some("h:2")),
            (rawdoc! {"findAndModify": "c", "query": {"k": ObjectId::new()}}, Some("h:3")),
            (rawdoc! {"find": "c", "filter": {"k": {"$gt": 1}}}, None),
        ];
        for (command, expected) in commands {
            assert_eq!(table.endpoint_for(&command).map(|it| &**it), expected);
        }
        assert!(
            Table::of(&doc! {"routes": [route(Bson::Null, 1), route(Bson::Null, 2)]}).is_none()
        );
    }
}
