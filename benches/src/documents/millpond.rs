//! Millpond through MongoDB's protocol.

use super::{
    database::{Connection, Database},
    workload::{FIELDS, Record},
};
use crate::{
    mongo::Session,
    node::{Node, NodeSpec},
};
use anyhow::Result;
use bson::{RawArrayBuf, RawDocumentBuf, oid::ObjectId, raw::CStr, rawdoc};
use std::time::Duration;

/// A server with a new collection.
pub(super) struct Millpond {
    /// How to start the server; `None` for one that is already running.
    spec: Option<NodeSpec>,
    server: Option<Node>,
    addresses: Vec<String>,
    collection: String,
}

impl Millpond {
    /// Creates the collection on a server started from `spec`, or else on one at `addresses`.
    pub(super) async fn create(spec: Option<NodeSpec>, addresses: &[String]) -> Result<Self> {
        let collection = format!("ycsb-{}", ObjectId::new());
        let mut millpond = Self { spec, server: None, addresses: addresses.to_vec(), collection };
        millpond.start().await?;
        millpond.session().run(rawdoc! {"create": &*millpond.collection}).await?;
        Ok(millpond)
    }

    /// Drops the collection from a server that outlives the benchmark.
    pub(super) async fn clean_up(self) -> Result<()> {
        if self.spec.is_none() {
            self.session().run(rawdoc! {"drop": &*self.collection}).await?;
        }
        Ok(())
    }

    fn session(&self) -> Session {
        Session::new(self.addresses.clone(), "bench", Duration::ZERO)
    }
}

impl Database for Millpond {
    type Connection = Collection;

    fn name(&self) -> String {
        "Millpond".into()
    }

    async fn connect(&self) -> Result<Collection> {
        let mut session = self.session();
        session.run(rawdoc! {"ping": 1}).await?;
        Ok(Collection { session, name: self.collection.clone() })
    }

    async fn stop(&mut self) -> Result<()> {
        let Some(server) = self.server.take() else { return Ok(()) };
        server.stop().await
    }

    async fn start(&mut self) -> Result<()> {
        if let Some(spec) = &self.spec {
            self.addresses = vec![self.server.insert(spec.start().await?).listen.to_string()];
        }
        Ok(())
    }
}

/// A connection to the collection.
pub(super) struct Collection {
    session: Session,
    name: String,
}

impl Connection for Collection {
    async fn insert(&mut self, records: &[Record]) -> Result<()> {
        let mut documents = RawArrayBuf::new();
        for record in records {
            let mut document = rawdoc! {"_id": &*record.key};
            for (field, value) in FIELDS.into_iter().zip(&record.values) {
                document.append(<&CStr>::try_from(field)?, value.as_str());
            }
            documents.push(document);
        }
        let command = rawdoc! {"insert": &*self.name, "documents": documents};
        self.session.write(command, records.len()).await
    }

    async fn update(&mut self, key: &str, field: &str, value: &str) -> Result<()> {
        let set = RawDocumentBuf::from_iter([(<&CStr>::try_from(field)?, value)]);
        let statement = rawdoc! {"q": {"_id": key}, "u": {"$set": set}};
        self.session.write(rawdoc! {"update": &*self.name, "updates": [statement]}, 1).await
    }

    async fn read(&mut self, key: &str) -> Result<usize> {
        let command =
            rawdoc! {"find": &*self.name, "filter": {"_id": key}, "limit": 1, "singleBatch": true};
        self.session.find(command, |_| Ok(())).await
    }

    async fn scan(&mut self, from: &str, limit: usize) -> Result<usize> {
        let command = rawdoc! {
            "find": &*self.name,
            "filter": {"_id": {"$gte": from}},
            "sort": {"_id": 1},
            "limit": i64::try_from(limit)?,
        };
        self.session.find(command, |_| Ok(())).await
    }
}
