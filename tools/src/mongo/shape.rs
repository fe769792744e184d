//! The options and indexes of collections. They are compared and corrected, not replayed.

use super::server::{Server, Sides, code, split};
use crate::error::{Error, Result};
use bson::{Binary, Bson, Document, doc, rawdoc};
use millpond_migration::Selection;
use serde::{Deserialize, Serialize};

const INTERNAL_DATABASES: [&str; 3] = ["admin", "config", "local"];
const EXPIRY: &str = "expireAfterSeconds";
/// The longest lifetime that a TTL index can have: 68 years.
const NEVER_S: i32 = i32::MAX;
/// A field that no document has. Drivers show it in the error of a write.
const GUARD: &str = "the migration has not cut over yet";

/// How the documents of a collection move.
#[derive(Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Transfer {
    /// By pages and by changes.
    #[default]
    Live,
    /// During the cut-over, because it has no change stream, or its order of insertion matters.
    AtCutover,
    /// Not at all: it is a view.
    None,
}

/// A collection without its documents.
#[derive(Clone, PartialEq)]
pub(super) struct Shape {
    pub(super) name: String,
    pub(super) uuid: Option<Binary>,
    pub(super) options: Document,
    /// Without the index on `_id`.
    pub(super) indexes: Vec<Document>,
}

/// Returns the full names of the users' collections, each with its entry in `listCollections`.
pub(super) async fn list(server: &Server) -> Result<Vec<(String, Document)>> {
    // Fails without the right to see all, where the default would hide some.
    let list = doc! {"listDatabases": 1, "nameOnly": true, "authorizedDatabases": false};
    let (listed, mut all) = (server.run("admin", list).await?, Vec::new());
    let databases = listed.get_array("databases")?.iter();
    let databases = databases.filter_map(|it| it.as_document()?.get_str("name").ok());
    for database in databases.filter(|it| !INTERNAL_DATABASES.contains(it)) {
        for listed in server.list(database, rawdoc! {"listCollections": 1}).await? {
            let collection = listed.get_str("name")?;
            let is_internal = collection.starts_with("tmp.agg_out.")
                || collection.starts_with("system.") && collection != "system.js";
            all.extend(
                (!is_internal).then(|| format!("{database}.{collection}")).zip(Some(listed)),
            );
        }
    }
    Ok(all)
}

pub(super) fn is_selected(selection: &Selection, name: &str) -> bool {
    selection.contains(&[split(name).0, name])
}

/// Returns the name of a collection that does not move.
pub(super) async fn left_behind(server: &Server, selection: &Selection) -> Result<Option<String>> {
    Ok(list(server).await?.into_iter().map(|it| it.0).find(|it| !is_selected(selection, it)))
}

/// Whether dropping this name would delete documents.
pub(super) async fn holds_documents(server: &Server, name: &str) -> Result<bool> {
    let found = Shape::of(server, name).await?;
    Ok(found.is_none_or(|it| it.transfer() != Transfer::None) && server.count(name).await? > 0)
}

impl Shape {
    /// Returns the selected collections of a server.
    pub(super) async fn all(server: &Server, selection: &Selection) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for (name, listed) in list(server).await?.iter().filter(|it| is_selected(selection, &it.0))
        {
            all.extend(Self::read(server, split(name).0, listed).await?);
        }
        Ok(all)
    }

    async fn of(server: &Server, name: &str) -> Result<Option<Self>> {
        let (database, collection) = split(name);
        let list = rawdoc! {"listCollections": 1, "filter": {"name": collection}};
        match server.list(database, list).await?.first() {
            Some(listed) => Self::read(server, database, listed).await,
            None => Ok(None),
        }
    }

    /// Returns `None` if the collection was dropped meanwhile.
    async fn read(server: &Server, database: &str, listed: &Document) -> Result<Option<Self>> {
        let collection = listed.get_str("name")?;
        let uuid = match listed.get_document("info").ok().and_then(|it| it.get("uuid")) {
            Some(Bson::Binary(uuid)) => Some(uuid.clone()),
            _ => None,
        };
        let mut options = listed.get_document("options").cloned().unwrap_or_default();
        // Old releases list these, and they have no effect.
        ["flags", "autoIndexId", "temp"].iter().for_each(|name| drop(options.remove(name)));
        let mut shape =
            Self { name: format!("{database}.{collection}"), uuid, options, indexes: Vec::new() };
        if shape.transfer() != Transfer::None {
            let listed = match server.list(database, rawdoc! {"listIndexes": collection}).await {
                Err(error) if error.is(code::NAMESPACE_NOT_FOUND) => return Ok(None),
                listed => listed?,
            };
            shape.indexes = listed.into_iter().filter_map(|it| shape.portable(it)).collect();
        }
        Ok(Some(shape))
    }

    /// Returns an index as `createIndexes` takes it; `None` for that on `_id`.
    fn portable(&self, mut index: Document) -> Option<Document> {
        if name_of(&index) == "_id_" || index.contains_key("clustered") {
            return None;
        }
        ["v", "ns", "background", "dropDups", "safe"]
            .iter()
            .for_each(|name| drop(index.remove(name)));
        if self.options.contains_key("collation") && !index.contains_key("collation") {
            index.insert("collation", doc! {"locale": "simple"});
        }
        Some(index)
    }

    pub(super) fn transfer(&self) -> Transfer {
        let is_capped = self.options.get_bool("capped").unwrap_or(false);
        if self.options.contains_key("viewOn") {
            Transfer::None
        } else if is_capped || self.is_series() || split(&self.name).1 == "system.js" {
            Transfer::AtCutover
        } else {
            Transfer::Live
        }
    }

    pub(super) fn expires(&self) -> bool {
        self.indexes.iter().chain([&self.options]).any(|it| it.contains_key(EXPIRY))
    }

    /// Returns the shape in which nothing expires.
    pub(super) fn lasting(&self) -> Self {
        let mut lasting = self.clone();
        lasting.options.remove(EXPIRY);
        for index in lasting.indexes.iter_mut().filter(|it| it.contains_key(EXPIRY)) {
            index.insert(EXPIRY, NEVER_S);
        }
        lasting
    }

    pub(super) fn is_series(&self) -> bool {
        self.options.contains_key("timeseries")
    }

    /// Returns the shape before the cut-over: nothing expires, and applications can neither insert
    /// nor update. A time series can have no validator, so a plain collection holds its name.
    pub(super) fn closed(&self) -> Self {
        let mut closed = self.lasting();
        if self.is_series() {
            (closed.options, closed.indexes) = Default::default();
        }
        if self.transfer() != Transfer::None && split(&self.name).1 != "system.js" {
            closed.options.insert("validator", doc! {GUARD: {"$exists": true}});
            closed.options.remove("validationLevel");
            closed.options.remove("validationAction");
        }
        closed
    }

    /// Creates the collection at the target, in place of any that has its name.
    pub(super) async fn recreate(&self, sides: Sides<'_>) -> Result {
        sides.drop(&self.name).await?;
        sides.alter(&self.name, "create", self.options.clone()).await
    }

    /// Gives the collection at the target this shape.
    pub(super) async fn impose(&self, sides: Sides<'_>) -> Result {
        let Some(found) = Self::of(sides.target, &self.name).await? else {
            let message = format!("{} was dropped at {}", self.name, sides.target.name);
            return Err(Error {
                code: Some(code::NAMESPACE_NOT_FOUND),
                ..Error::transient(message)
            });
        };
        // A cut-over that was refused may have left a time series.
        let is_closed =
            self.options.get_document("validator").is_ok_and(|it| it.contains_key(GUARD));
        if self.transfer() == Transfer::None || is_closed && found.is_series() {
            return if found.options == self.options { Ok(()) } else { self.recreate(sides).await };
        }
        self.impose_indexes(sides, &found.indexes).await?;
        let changes = self.changed_options(&found.options);
        if changes.is_empty() { Ok(()) } else { sides.alter(&self.name, "collMod", changes).await }
    }

    /// Returns the arguments of `collMod`. The other options change only with the collection.
    fn changed_options(&self, found: &Document) -> Document {
        let defaults = doc! {
            "validator": {},
            "validationLevel": "strict",
            "validationAction": "error",
            "changeStreamPreAndPostImages": {"enabled": false},
            EXPIRY: "off",
        };
        let changed = defaults.iter().filter_map(|(name, default)| {
            let wanted = self.options.get(name).unwrap_or(default);
            (found.get(name).unwrap_or(default) != wanted).then(|| (name.clone(), wanted.clone()))
        });
        changed.collect()
    }

    async fn impose_indexes(&self, sides: Sides<'_>, found: &[Document]) -> Result {
        let drop = |index| sides.alter(&self.name, "dropIndexes", doc! {"index": name_of(index)});
        for index in found {
            let Some(wanted) = self.indexes.iter().find(|it| name_of(it) == name_of(index)) else {
                drop(index).await?;
                continue;
            };
            let mut change = doc! {"name": name_of(index)};
            if let (Some(seconds), Some(old)) = (wanted.get(EXPIRY), index.get(EXPIRY))
                && seconds != old
            {
                change.insert(EXPIRY, seconds);
            }
            let is_hidden = |it: &Document| it.get_bool("hidden").unwrap_or(false);
            if is_hidden(wanted) != is_hidden(index) {
                change.insert("hidden", is_hidden(wanted));
            }
            if change.len() > 1 {
                sides.alter(&self.name, "collMod", doc! {"index": change}).await?;
            }
        }
        // The server knows which specifications are equivalent.
        let create =
            |all: &[Document]| sides.alter(&self.name, "createIndexes", doc! {"indexes": all});
        let conflicts = |it: &Result| {
            it.as_ref().is_err_and(|it| code::INDEX_CONFLICTS.iter().any(|c| it.is(*c)))
        };
        let created = if self.indexes.is_empty() { Ok(()) } else { create(&self.indexes).await };
        if !conflicts(&created) {
            return created;
        }
        for index in &self.indexes {
            if conflicts(&create(std::slice::from_ref(index)).await) {
                drop(index).await?;
            }
        }
        create(&self.indexes).await
    }
}

pub(super) fn name_of(index: &Document) -> &str {
    index.get_str("name").unwrap_or_default()
}
