//! The options and indexes of a collection, which `NAME.metadata.json` holds beside `NAME.bson`.
//!
//! The file is one document of canonical Extended JSON, as `mongodump` writes it. The further
//! fields `sharding` and `searchIndexes` are ignored by `mongorestore`.

use super::Namespace;
use crate::{
    fail::{Fail, Result},
    input,
    output::Output,
};
use millpond_bson::json::{self, Mode};
use millpond_client::{
    Client, Error,
    bson::{self, Bson, Document, doc},
};
use std::{
    fs::File,
    io::{self, BufReader, Read},
    path::{Path, PathBuf},
};

/// Largest file that is read, in bytes.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// MongoDB's error code for a collection that exists with other options.
const NAMESPACE_EXISTS: i32 = 48;

/// The definition of a collection or a view.
#[derive(Debug)]
pub(crate) struct Metadata {
    /// `collection`, `view` or `timeseries`.
    kind: String,
    options: Document,
    indexes: Vec<Document>,
    /// The arguments of `shardCollection`, if the collection is sharded.
    sharding: Option<Document>,
    /// The vector indexes, as `createSearchIndexes` takes them.
    search_indexes: Vec<Document>,
}

impl Metadata {
    /// Returns the path of the file that belongs to a dump, if the dump has the usual extension.
    /// Both files have the same compression.
    pub(crate) fn path_beside(dump: &Path) -> Option<PathBuf> {
        let (name, compression) = dump.to_str()?.rsplit_once(".bson")?;
        let is_usual = ["", ".gz", ".zst"].contains(&compression);
        is_usual.then(|| format!("{name}.metadata.json{compression}").into())
    }

    /// Reads the file, or returns `None` if it does not exist.
    pub(crate) fn read(path: &Path) -> Result<Option<Self>> {
        let read = || -> io::Result<Self> {
            let source = input::decompress(BufReader::new(Box::new(File::open(path)?)))?;
            let text = io::read_to_string(source.take(FILE_BYTES_MAX))?;
            let document = parse(&text).map_err(io::Error::other)?;
            Ok(Self::of(&document))
        };
        match read() {
            Ok(metadata) => Ok(Some(metadata)),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(e) => Err(Fail::io(format_args!("read {}", path.display()), &e)),
        }
    }

    /// Reads the file's document, or an entry of `listCollections`.
    fn of(document: &Document) -> Self {
        Self {
            kind: document.get_str("type").unwrap_or("collection").into(),
            options: document.get_document("options").cloned().unwrap_or_default(),
            indexes: documents_in(document, "indexes"),
            sharding: document.get_document("sharding").ok().cloned(),
            search_indexes: documents_in(document, "searchIndexes"),
        }
    }

    /// Writes the file.
    pub(crate) fn write(&self, path: &Path, namespace: &Namespace) -> Result {
        let mut document = doc! {
            "options": &self.options,
            "indexes": &self.indexes,
            "collectionName": &namespace.collection,
            "type": &self.kind,
        };
        if let Some(sharding) = &self.sharding {
            document.insert("sharding", sharding);
        }
        if !self.search_indexes.is_empty() {
            document.insert("searchIndexes", &self.search_indexes);
        }
        let bytes = document.to_vec().expect("the parts were decoded from BSON");
        let text = json::to_string(&millpond_bson::Document::from_trusted(bytes), Mode::Canonical);
        let mut output = Output::create(path)?;
        output.write(text.as_bytes())?;
        output.finish()
    }

    /// Returns the definition of a collection without options and indexes.
    pub(crate) fn plain() -> Self {
        Self::of(&doc! {"type": "collection"})
    }

    /// Requests the definition from the server. Fails if there is no such collection.
    pub(crate) async fn fetch(client: &Client, namespace: &Namespace) -> Result<Self> {
        let Namespace { database, collection } = namespace;
        let list = async |command| -> Result<Vec<Document>> {
            let reply = client.run_command(database, command).await?;
            let cursor = reply.get_document("cursor");
            Ok(cursor.map(|cursor| documents_in(cursor, "firstBatch")).unwrap_or_default())
        };
        let listed = list(doc! {"listCollections": 1, "filter": {"name": collection}}).await?;
        let Some(mut metadata) = listed.first().map(Self::of) else {
            let message = format!("there is no collection {namespace} that this user may see");
            return Err(Fail::new(
                message,
                "see `millpond topic list`, and check the user's rights",
            ));
        };
        if !metadata.is_view() {
            // A collection has fewer indexes than a first batch holds.
            metadata.indexes = list(doc! {"listIndexes": collection}).await?;
            let aggregate = |of: Bson, stages: [Document; 2]| {
                list(doc! {"aggregate": of, "pipeline": stages.to_vec(), "cursor": {}})
            };
            let arguments =
                doc! {"name": 1, "type": 1, "definition": "$latestDefinition", "_id": 0};
            let stages = [doc! {"$listSearchIndexes": {}}, doc! {"$project": arguments}];
            metadata.search_indexes = aggregate(collection.into(), stages).await?;
            let own = doc! {"ns": namespace.to_string(), "sharded": true};
            let stages = [doc! {"$listClusterCatalog": {}}, doc! {"$match": own}];
            metadata.sharding = aggregate(1.into(), stages).await?.first().map(|entry| {
                doc! {"key": entry.get("shardKey"), "numInitialChunks": entry.get("numInitialChunks")}
            });
        }
        Ok(metadata)
    }

    pub(crate) fn is_view(&self) -> bool {
        self.options.contains_key("viewOn")
    }

    pub(crate) fn is_time_series(&self) -> bool {
        self.options.contains_key("timeseries")
    }

    pub(crate) fn is_capped(&self) -> bool {
        self.options.get_bool("capped").unwrap_or(false)
    }

    /// Returns the paths of the shard key's fields; none if the collection is not sharded.
    pub(crate) fn shard_key(&self) -> Vec<String> {
        let key = self.sharding.as_ref().and_then(|it| it.get_document("key").ok());
        key.into_iter().flat_map(Document::keys).cloned().collect()
    }

    /// Creates the collection, its shards and its indexes, and returns the failures of the last two.
    /// A collection that exists keeps its options.
    pub(crate) async fn restore(
        &self,
        client: &Client,
        namespace: &Namespace,
    ) -> Result<Vec<Fail>> {
        let Namespace { database, collection } = namespace;
        let mut create = doc! {"create": collection};
        create.extend(self.options.clone());
        match client.run_command(database, create).await {
            Ok(_) | Err(Error::Command { code: NAMESPACE_EXISTS, .. }) => {}
            Err(error) => {
                let advice = "give --no-metadata to import only the documents";
                return Err(Fail { advice: advice.into(), ..error.into() });
            }
        }
        let sharding = self.sharding.iter().map(|arguments| {
            let mut command = doc! {"shardCollection": namespace.to_string()};
            command.extend(arguments.clone());
            ("sharding".to_owned(), "admin", command)
        });
        let ordinary = self.secondary_indexes().map(|index| ("createIndexes", index));
        let search = self.search_indexes.iter().map(|it| ("createSearchIndexes", it.clone()));
        let indexes = ordinary.chain(search).map(|(command, index)| {
            let what = format!("index {}", index.get_str("name").unwrap_or_default());
            (what, database.as_str(), doc! {command: collection, "indexes": [index]})
        });
        let mut failures = Vec::new();
        for (what, database, command) in sharding.chain(indexes) {
            match client.run_command(database, command).await {
                Err(Error::Command { message, .. }) => {
                    failures.push(Fail::new(format!("{what}: {message}"), ""));
                }
                done => drop(done?),
            }
        }
        Ok(failures)
    }

    /// Returns the indexes that `create` does not create, as `createIndexes` takes them.
    fn secondary_indexes(&self) -> impl Iterator<Item = Document> {
        let is_primary = |index: &Document| {
            index.get_str("name").is_ok_and(|name| name == "_id_")
                || index.contains_key("clustered")
        };
        self.indexes.iter().filter(move |index| !is_primary(index)).cloned().map(|mut index| {
            index.remove("ns");
            // Otherwise the index would inherit the collection's collation.
            if self.options.contains_key("collation") && !index.contains_key("collation") {
                index.insert("collation", doc! {"locale": "simple"});
            }
            index
        })
    }
}

/// Parses a document of Extended JSON into the client's type.
pub(crate) fn parse(text: &str) -> Result<Document, String> {
    let document = json::parse_document(text).map_err(|error| error.to_string())?;
    bson::Document::from_reader(document.as_bytes()).map_err(|error| error.to_string())
}

/// Returns a document as relaxed Extended JSON.
pub(crate) fn to_json(document: &Document) -> String {
    let bytes = document.to_vec().unwrap_or_default();
    let encoded = millpond_bson::Document::from_bytes(bytes).unwrap_or_default();
    json::to_string(&encoded, json::Mode::Relaxed)
}

fn documents_in(document: &Document, field: &str) -> Vec<Document> {
    let elements = document.get_array(field).into_iter().flatten();
    elements.filter_map(Bson::as_document).cloned().collect()
}
