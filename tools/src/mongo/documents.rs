//! Moves documents as the bytes that they are: by pages in the order of `_id`, or by their keys.

use super::server::{Server, Sides, code, extend, split};
use crate::error::{Error, Result};
use bson::{
    RawArrayBuf, RawBsonRef, RawDocument, RawDocumentBuf, Timestamp, cstr, raw::CStr, rawdoc,
};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A page or a write ends at this size, or at this number of documents.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_DOCUMENTS_MAX: usize = 10_000;
/// The documents that a page is first expected to have.
const PAGE_DOCUMENTS_FIRST: usize = 100;
const KEYS_PER_READ_MAX: usize = 1_000;

/// The BSON of `{_id: value}`. Its order is that of the bytes, not that of an index.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Key(#[serde(with = "serde_bytes")] Vec<u8>);

impl Key {
    pub(super) fn of(document: &RawDocument) -> Result<Self> {
        let mut key = RawDocumentBuf::new();
        key.append(cstr!("_id"), id_of(document)?);
        Ok(Self(key.into_bytes()))
    }

    fn document(&self) -> Result<&RawDocument> {
        Ok(RawDocument::from_bytes(&self.0)?)
    }

    fn show(&self) -> String {
        let document = self.document().ok().and_then(|it| bson::Document::try_from(it).ok());
        format!("{:.200}", document.unwrap_or_default().to_string())
    }
}

fn id_of(document: &RawDocument) -> Result<RawBsonRef<'_>> {
    document.get("_id")?.ok_or_else(|| Error::malformed("a document has no _id"))
}

type ByKey = BTreeMap<Key, RawDocumentBuf>;

fn by_key(documents: Vec<RawDocumentBuf>) -> Result<ByKey> {
    documents.into_iter().map(|it| Ok((Key::of(&it)?, it))).collect()
}

/// All documents from one key to before another. `None` stands for the ends of the collection.
pub(super) struct Page {
    from: Option<Key>,
    pub(super) next: Option<Key>,
    pub(super) documents: Vec<RawDocumentBuf>,
}

/// A collection on both sides.
#[derive(Clone, Copy)]
pub(super) struct Documents<'a> {
    pub(super) sides: Sides<'a>,
    pub(super) name: &'a str,
    /// No read of the source is older than this.
    pub(super) since: Timestamp,
    /// Whether the target may delete documents by itself.
    pub(super) expires: bool,
}

impl Documents<'_> {
    /// Calls `visit` with the results of a find, until it returns false.
    async fn find(
        self,
        server: &Server,
        fields: RawDocumentBuf,
        mut visit: impl AsyncFnMut(&RawDocument) -> Result<bool>,
    ) -> Result {
        let (database, collection) = split(self.name);
        let mut concern = rawdoc! {"level": "majority"};
        if std::ptr::eq(server, self.sides.source) {
            concern.append(cstr!("afterClusterTime"), self.since);
        }
        let batch_size = PAGE_DOCUMENTS_MAX as i32;
        let mut find =
            rawdoc! {"find": collection, "readConcern": concern, "batchSize": batch_size};
        extend(&mut find, &fields);
        let mut cursor = server.open(database, find).await.map_err(|it| it.about(self.name))?;
        while cursor.advance().await.map_err(|it| server.failure(it).about(self.name))?
            && visit(cursor.current()).await?
        {}
        Ok(())
    }

    /// Unlike `$gte`, the bounds of an index include values of all types.
    fn range(from: Option<&Key>, to: Option<&Key>) -> Result<RawDocumentBuf> {
        let mut fields = rawdoc! {"sort": {"_id": 1}, "hint": {"_id": 1}};
        for (name, key) in [(cstr!("min"), from), (cstr!("max"), to)] {
            key.map(Key::document)
                .transpose()?
                .into_iter()
                .for_each(|key| fields.append(name, key));
        }
        Ok(fields)
    }

    /// Reads the page of the source that begins at a key. `previous` suggests its length.
    pub(super) async fn page(self, from: Option<Key>, previous: Option<&Page>) -> Result<Page> {
        let length = |it: &Page| {
            let bytes: usize = it.documents.iter().map(|it| it.as_bytes().len()).sum();
            (PAGE_BYTES * it.documents.len() / bytes.max(1)).clamp(2, PAGE_DOCUMENTS_MAX)
        };
        let limit = previous.map_or(PAGE_DOCUMENTS_FIRST, length);
        let mut fields = Self::range(from.as_ref(), None)?;
        fields.append(cstr!("limit"), limit as i32);
        let (mut documents, mut bytes, mut next) = (Vec::<RawDocumentBuf>::new(), 0, None);
        let add = async |document: &RawDocument| {
            if documents.last().is_some_and(|last| id_of(last).ok() == id_of(document).ok()) {
                return Err(self.ambiguous(&Key::of(document)?));
            } else if documents.len() + 1 == limit || bytes >= 2 * PAGE_BYTES {
                next = Some(Key::of(document)?);
                return Ok(false);
            }
            bytes += document.as_bytes().len();
            documents.push(document.to_owned());
            Ok(true)
        };
        self.find(self.sides.source, fields, add).await?;
        Ok(Page { from, next, documents })
    }

    fn ambiguous(self, key: &Key) -> Error {
        let message = format!("{}: two shards have a document with {}", self.name, key.show());
        Error::fatal(message, "an _id must be unique here: give one of them another")
    }

    /// Inserts a page, and returns the keys that the target has refused.
    pub(super) async fn copy(self, page: &Page) -> Result<Vec<Key>> {
        let failed = self.insert(page.documents.iter(), false).await?;
        failed
            .into_iter()
            .filter_map(|(index, _)| page.documents.get(index))
            .map(|it| Key::of(it))
            .collect()
    }

    /// Returns the keys within a page whose documents may differ at the target.
    pub(super) async fn compare(self, page: &Page) -> Result<Vec<Key>> {
        let keyed = page.documents.iter().map(|it| Ok((Key::of(it)?, it.as_bytes())));
        let (mut expected, mut keys) = (keyed.collect::<Result<BTreeMap<_, _>>>()?, Vec::new());
        let compare = async |document: &RawDocument| {
            let key = Key::of(document)?;
            if expected.remove(&key) != Some(document.as_bytes()) {
                keys.push(key);
            }
            Ok(true)
        };
        self.find(self.sides.target, Self::range(page.from.as_ref(), page.next.as_ref())?, compare)
            .await?;
        if page.next.is_none() {
            // In MongoDB, a range without `max` ends before this key.
            keys.push(Key::of(&rawdoc! {"_id": bson::RawBson::MaxKey})?);
        }
        Ok(keys.into_iter().chain(expected.into_keys()).collect())
    }

    /// Copies all documents into an empty collection, in their natural order.
    pub(super) async fn copy_in_order(self) -> Result {
        let (mut page, mut bytes, mut count) = (Vec::new(), 0, 0);
        let flush =
            async |page: &[RawDocumentBuf]| match self.insert(page.iter(), true).await?.pop() {
                Some((_, error)) => Err(error.about(self.name)),
                None => Ok(()),
            };
        let add = async |document: &RawDocument| {
            (bytes, count) = (bytes + document.as_bytes().len(), count + 1);
            page.push(document.to_owned());
            if bytes >= PAGE_BYTES {
                flush(&std::mem::take(&mut page)).await?;
                bytes = 0;
            }
            Ok(true)
        };
        self.find(self.sides.source, RawDocumentBuf::new(), add).await?;
        flush(&page).await?;
        match self.sides.target.count(self.name).await? {
            kept if kept == count || self.expires => Ok(()),
            kept => Err(Error::fatal(
                format!("{}: {kept} of {count} documents were kept", self.name),
                "enlarge the collection with collMod, or leave it out with --exclude",
            )),
        }
    }

    /// Makes the documents with these keys equal to those of the source, and checks that they are.
    ///
    /// Returns the keys that a unique index refuses. The document in their way has a change ahead.
    pub(super) async fn refresh(self, keys: BTreeSet<Key>) -> Result<BTreeSet<Key>> {
        let (keys, mut deferred) = (Vec::from_iter(keys), BTreeSet::new());
        let (mut rest, mut count) = (keys.as_slice(), KEYS_PER_READ_MAX);
        while !rest.is_empty() {
            let (some, others) = rest.split_at(count.min(rest.len()));
            match self.read(self.sides.source, some, 8 * PAGE_BYTES).await? {
                Some(wanted) => {
                    deferred.extend(self.store(some, wanted).await?);
                    rest = others;
                }
                None => count = some.len().div_ceil(2),
            }
        }
        Ok(deferred)
    }

    /// Returns the documents with these keys; `None` if they are larger than `bytes_max`.
    async fn read(self, server: &Server, keys: &[Key], bytes_max: usize) -> Result<Option<ByKey>> {
        let (mut documents, mut bytes) = (Vec::new(), 0);
        let add = async |document: &RawDocument| {
            bytes += document.as_bytes().len();
            documents.push(document.to_owned());
            Ok(bytes <= bytes_max)
        };
        self.find(server, rawdoc! {"filter": filter_of(keys.iter())?}, add).await?;
        let count = documents.len();
        match (by_key(documents)?, keys) {
            (found, [key]) if found.len() < count => Err(self.ambiguous(key)),
            (found, _) => Ok((found.len() == count && bytes <= bytes_max).then_some(found)),
        }
    }

    async fn store(self, keys: &[Key], mut wanted: ByKey) -> Result<Vec<Key>> {
        // Deletes come first: under a collation, a key may also name a document that is wanted.
        self.delete(keys.iter().filter(|key| !wanted.contains_key(key))).await?;
        let replacement = |(key, document): (&Key, &RawDocumentBuf)| {
            Ok(
                rawdoc! {"q": {"_id": {"$eq": bson::RawBson::from(id_of(key.document()?)?)}}, "u": document.clone(), "upsert": true},
            )
        };
        let replacements = wanted.iter().map(replacement).collect::<Result<Vec<_>>>()?;
        self.send(cstr!("update"), cstr!("updates"), replacements.iter(), false).await?;
        let differing = self.differing(keys, &wanted).await?;
        if differing.is_empty() {
            return Ok(Vec::new());
        }
        // A replacement cannot swap unique values, or change a shard key.
        self.delete(differing.iter()).await?;
        let again = Vec::from_iter(differing.iter().filter_map(|key| wanted.get_key_value(key)));
        let mut deferred = Vec::new();
        for (index, error) in self.insert(again.iter().map(|it| it.1), false).await? {
            let (key, _) =
                again.get(index).ok_or_else(|| Error::malformed("an unknown statement"))?;
            if !error.is(code::DUPLICATE_KEY) {
                return Err(error.about(format!("{}: {}", self.name, key.show())));
            }
            deferred.push((*key).clone());
        }
        deferred.iter().for_each(|key| drop(wanted.remove(key)));
        // The target has accepted these documents, so with a TTL one that differs has expired.
        match self.differing(keys, &wanted).await?.first().filter(|_| !self.expires) {
            None => Ok(deferred),
            Some(key) => Err(Error::fatal(
                format!(
                    "{}: {} does not keep {} as it is",
                    self.name,
                    self.sides.target.name,
                    key.show()
                ),
                "change that document, or leave the collection out with --exclude",
            )),
        }
    }

    /// Returns the keys whose documents at the target are not the wanted ones.
    async fn differing(self, keys: &[Key], wanted: &ByKey) -> Result<Vec<Key>> {
        let found = self.read(self.sides.target, keys, usize::MAX).await?.unwrap_or_default();
        let differs = |key: &&Key| wanted.get(key) != found.get(key);
        let all = BTreeSet::from_iter(wanted.keys().chain(found.keys()).filter(differs).cloned());
        Ok(all.into_iter().collect())
    }

    async fn delete(self, keys: impl Iterator<Item = &Key>) -> Result {
        let mut keys = keys.peekable();
        if keys.peek().is_none() {
            return Ok(());
        }
        let statement = rawdoc! {"q": filter_of(keys)?, "limit": 0};
        let (database, collection) = split(self.name);
        let mut failed = self
            .sides
            .write(database, rawdoc! {"delete": collection, "deletes": [statement]})
            .await?;
        failed.pop().map_or(Ok(()), |(_, error)| Err(error.about(self.name)))
    }

    async fn insert(
        self,
        documents: impl Iterator<Item = &RawDocumentBuf>,
        is_ordered: bool,
    ) -> Result<Vec<(usize, Error)>> {
        self.send(cstr!("insert"), cstr!("documents"), documents, is_ordered).await
    }

    /// Sends statements in as many commands as they need, and returns the failures by their indexes.
    async fn send(
        self,
        command: &CStr,
        field: &CStr,
        statements: impl Iterator<Item = &RawDocumentBuf>,
        is_ordered: bool,
    ) -> Result<Vec<(usize, Error)>> {
        let ((database, collection), mut statements) = (split(self.name), statements.peekable());
        let (mut failed, mut sent) = (Vec::new(), 0);
        while let Some(first) = statements.next() {
            let (mut batch, mut count) = (RawArrayBuf::from_iter([&**first]), 1);
            while let Some(next) = statements.next_if(|it| {
                count < PAGE_DOCUMENTS_MAX
                    && batch.as_bytes().len() + it.as_bytes().len() <= 2 * PAGE_BYTES
            }) {
                batch.push(&**next);
                count += 1;
            }
            let mut request = RawDocumentBuf::new();
            request.append(command, collection);
            request.append(field, batch);
            request.append(cstr!("ordered"), is_ordered);
            extend(&mut request, &self.sides.target.store_arguments);
            let errors =
                self.sides.write(database, request).await.map_err(|it| it.about(self.name))?;
            failed.extend(errors.into_iter().map(|(index, error)| (sent + index, error)));
            sent += count;
        }
        Ok(failed)
    }
}

fn filter_of<'a>(keys: impl Iterator<Item = &'a Key>) -> Result<RawDocumentBuf> {
    let mut ids = RawArrayBuf::new();
    for key in keys {
        ids.push(id_of(key.document()?)?);
    }
    Ok(rawdoc! {"_id": {"$in": ids}})
}
