//! Commands that read all documents of a collection to check, hash or measure them.
//!
//! They take no locks. A result may include concurrent changes.

use super::{
    call::{Call, Reply, Result, compute, not_found},
    indexes,
};
use millpond_bson::{Array, ArrayBuilder, Document, DocumentBuilder, Value, ValueRef, array, doc};
use millpond_metadata::{
    catalog::{Collection, Namespace},
    security::acl::Operation::{Describe, Read},
};
use millpond_mongo::{
    ID_INDEX,
    command::{
        maintenance::{self, DataSize, SplitVector},
        options::Kind,
    },
    ensure,
    md5::Md5,
    reply::{count, describe, with_fields},
};
use millpond_query::{
    Code,
    pipeline::Find,
    plan::{Hint, Hints},
};
use millpond_router::{Explained, ReadOptions, options_of};
use millpond_runtime::Rt;
use millpond_shard::Totals;
use std::{collections::BTreeSet, mem, sync::Arc};

/// Memory of one collection in the reply to `dbHash`, in bytes.
const HASHED_COLLECTION_BYTES: usize = 2048;
const SPLIT_KEYS_BYTES_MAX: usize = 1 << 20;
const CHUNKS_OUT_OF_ORDER: Code = Code(10040);

/// Returns a collection that is not a view, if it exists.
async fn stored(call: &Call<'_>, name: &Namespace) -> Result<Option<Arc<Collection>>> {
    let collection = call.documents().metadata().collection(name).await?;
    let is_view = collection.as_deref().is_some_and(is_view);
    ensure!(!is_view, Code::COMMAND_NOT_SUPPORTED_ON_VIEW, "{name} is a view");
    Ok(collection)
}

fn is_view(collection: &Collection) -> bool {
    Kind::of(&options_of(collection)) == Kind::View
}

/// Options under which strings compare as bytes, whatever the collection's collation.
fn binary_order() -> ReadOptions {
    ReadOptions { collation: Some(doc! {"locale": "simple"}), ..ReadOptions::default() }
}

/// Adds a part of a document to a hash.
async fn hash_part(
    call: &Call<'_>,
    hash: &mut Md5,
    document: &Document,
    part: fn(&Document) -> &[u8],
) -> Result<()> {
    let (mut state, bytes, document) = (mem::take(hash), document.byte_len(), document.clone());
    let job = move || {
        state.update(part(&document));
        state
    };
    *hash = compute(call.rt(), bytes, job).await?;
    Ok(())
}

/// Hashes the BSON of each collection in the order of `_id`, as MongoDB does.
pub(super) async fn db_hash(call: &Call<'_>) -> Result {
    let (began, named) =
        (call.rt().mono(), BTreeSet::from_iter(maintenance::db_hash(call.request)?));
    let mut collections = call.documents().metadata().collections(call.database()?).await?;
    collections.retain(|it| named.is_empty() || named.contains(it.namespace.collection()));
    collections.sort_by(|a, b| a.namespace.cmp(&b.namespace));
    let (mut of_all, mut hashes) = (Md5::default(), Vec::new());
    for collection in collections.iter().filter(|it| !is_view(it)) {
        call.rt().yield_if_needed().await;
        if !call.may(Describe, &collection.namespace) {
            continue;
        }
        call.authorize(&[Read], &collection.namespace)?;
        let find = Find { sort: doc! {"_id": 1}, ..Find::default() };
        let query =
            call.documents().queries().find(&collection.namespace, &find, &binary_order()).await?;
        let mut hash = Md5::default();
        let add = async |it: &Document| hash_part(call, &mut hash, it, Document::as_bytes).await;
        call.documents().queries().for_each(query, add).await?;
        let hash = hash.finish();
        of_all.update(hash.as_bytes());
        hashes.push((collection, hash));
    }
    let pool = call.frontend.core.memory.fetch_responses();
    let permit = Some(pool.take(hashes.len() * HASHED_COLLECTION_BYTES).await);
    let each = || hashes.iter().map(|(it, hash)| (it.namespace.collection(), it, hash));
    let is_capped = |it: &Collection| options_of(it).get("capped").is_some_and(|it| it.is_truthy());
    let fields = doc! {
        "host": call.host(),
        "collections": Document::from_iter(each().map(|(name, _, hash)| (name, hash))),
        "capped": Array::from_iter(each().filter(|(_, it, _)| is_capped(it)).map(|it| it.0)),
        "uuids": Document::from_iter(each().map(|(name, it, _)| (name, Value::uuid(it.uuid)))),
        "md5": of_all.finish(),
        "timeMillis": count((call.rt().mono() - began) / 1_000_000),
    };
    Ok(Reply { permit, ..fields.into() })
}

/// Hashes a file of GridFS.
pub(super) async fn file_md5(call: &Call<'_>) -> Result {
    let chunks = format!("{}.chunks", maintenance::file_md5(call.request)?);
    let namespace = Namespace::new(call.common.database, &chunks)?;
    call.authorize(&[Read], &namespace)?;
    let filter = doc! {"files_id": {"$eq": call.request.value()}};
    let find = Find { filter, sort: doc! {"n": 1}, ..Find::default() };
    let query = call.documents().queries().find(&namespace, &find, &ReadOptions::default()).await?;
    let (mut hash, mut next) = (Md5::default(), 0);
    let add = async |chunk: &Document| {
        let is_next = chunk.get("n").and_then(|n| n.as_i64()) == Some(next);
        ensure!(is_next, CHUNKS_OUT_OF_ORDER, "chunk {next} of the file is missing");
        next += 1;
        hash_part(call, &mut hash, chunk, data_of).await
    };
    let chunks = call.documents().queries().for_each(query, add).await?;
    Ok(doc! {"numChunks": count(chunks), "md5": hash.finish()}.into())
}

fn data_of(chunk: &Document) -> &[u8] {
    chunk.get("data").and_then(|data| data.as_binary()).unwrap_or_default()
}

pub(super) async fn data_size(call: &Call<'_>) -> Result {
    let DataSize { namespace, range, is_estimate } = maintenance::data_size(call.request)?;
    let (namespace, began) = (Namespace::parse(namespace)?, call.rt().mono());
    call.authorize(&[if range.is_some() { Read } else { Describe }], &namespace)?;
    stored(call, &namespace).await?;
    let totals = match range {
        None => call.documents().statistics().totals(&namespace).await?.unwrap_or_default(),
        Some((min, max)) => {
            let find = Find { filter: between(&min, &max), ..Find::default() };
            let query = call.documents().queries().find(&namespace, &find, &binary_order()).await?;
            let mut totals = Totals::default();
            let add = async |document: &Document| {
                totals.bytes += document.byte_len() as u64;
                Ok(())
            };
            totals.documents = call.documents().queries().for_each(query, add).await?;
            totals
        }
    };
    Ok(Reply::from(doc! {
        "size": totals.bytes as i64,
        "numObjects": totals.documents as i64,
        "millis": ((call.rt().mono() - began) / 1_000_000) as i64,
        "estimate": is_estimate,
    }))
}

/// Returns keys that divide a collection into parts of half the given size, or into two.
pub(super) async fn split_vector(call: &Call<'_>) -> Result {
    let SplitVector { namespace, pattern, range, part_bytes, keys_max } =
        maintenance::split_vector(call.request)?;
    let namespace = Namespace::parse(namespace)?;
    call.authorize(&[Read], &namespace)?;
    let leads = |spec: &&Document| {
        let key = spec.get("key").and_then(ValueRef::as_document).unwrap_or_default();
        key.iter().map(|it| it.0).take(pattern.len()).eq(pattern.iter().map(|it| it.0))
    };
    let is_indexed = indexes::specs_of(call, &namespace)
        .await?
        .iter()
        .any(|it| leads(&it) && has_every_document(it));
    ensure!(is_indexed, Code::INDEX_NOT_FOUND, "couldn't find index over splitting key {pattern}");
    let totals = call.documents().statistics().totals(&namespace).await?.unwrap_or_default();
    let filter = range.map(|(min, max)| between(&min, &max)).unwrap_or_default();
    let sort: Document = pattern.iter().map(|(name, _)| (name, 1)).collect();
    let find = Find { filter, projection: sort.clone(), sort, ..Find::default() };
    let (queries, options) = (call.documents().queries(), ReadOptions::default());
    let (step, keys_max) = match part_bytes {
        Some(bytes) if bytes > totals.bytes => (u64::MAX, 0),
        Some(bytes) => (bytes / (2 * totals.bytes / totals.documents.max(1)).max(1), keys_max),
        None => (queries.count(&namespace, &find, &options).await?.value / 2, 1),
    };
    let (mut keys, mut last, mut passed) = (ArrayBuilder::new(), None, 0);
    let add = async |document: &Document| {
        let value = |path: &[u8]| {
            path.split(|it| *it == b'.')
                .try_fold(ValueRef::from(document), |it, name| it.as_document()?.get(name))
        };
        if last.is_none() || passed >= step && (keys.len() as u64) < keys_max {
            let key: Document = pattern
                .iter()
                .map(|(path, _)| (path, value(&path).unwrap_or(ValueRef::Null)))
                .collect();
            let is_new = last.as_ref().is_some_and(|last| *last != key);
            if is_new && keys.byte_len() + key.byte_len() < SPLIT_KEYS_BYTES_MAX {
                keys.push(&key);
                passed = 0;
                last = Some(key);
                return Ok(());
            }
            last.get_or_insert(key);
        }
        passed += 1;
        Ok(())
    };
    if keys_max > 0 {
        queries.for_each(queries.find(&namespace, &find, &options).await?, add).await?;
    }
    Ok(doc! {"splitKeys": keys.finish()}.into())
}

/// Returns the filter for the keys from `min` to before `max`. Arrays compare as keys do.
fn between(min: &Document, max: &Document) -> Document {
    let key = Array::from_iter(min.iter().map(|(name, _)| format!("${name}")));
    let values =
        |bound: &Document| doc! {"$literal": Array::from_iter(bound.iter().map(|it| it.1))};
    let bounds = array![{"$gte": [&key, values(min)]}, {"$lt": [&key, values(max)]}];
    doc! {"$expr": {"$and": bounds}}
}

/// What `validate` has found.
#[derive(Default)]
struct Findings {
    counts: DocumentBuilder,
    keys_per_index: DocumentBuilder,
    errors: Vec<String>,
    warnings: Vec<String>,
}

/// Reads every document and index entry from the leader, which verifies the checksums of the store.
pub(super) async fn validate(call: &Call<'_>) -> Result {
    let (namespace, is_metadata_only) = (call.namespace()?, maintenance::validate(call.request)?);
    let collection = stored(call, &namespace).await?.ok_or_else(|| not_found(&namespace))?;
    let indexes = call.documents().indexes().list_indexes(&namespace).await?.unwrap_or_default();
    let options = options_of(&collection);
    let mut found = Findings::default();
    if !is_metadata_only {
        let records = check_documents(call, &namespace, &options, &mut found).await?;
        for index in indexes.iter().filter(|it| it.is_ready && has_every_document(&it.spec)) {
            check_index(call, &namespace, name_of(&index.spec), records, &mut found).await?;
        }
    }
    let id_index = describe::id_index(&options);
    let specs = [&id_index].into_iter().chain(indexes.iter().map(|index| &index.spec));
    let details = Document::from_iter(specs.map(|spec| (name_of(spec), doc! {"spec": spec})));
    let mut reply = with_fields(&doc! {
        "ns": namespace.as_str(),
        "uuid": Value::uuid(collection.uuid),
        "nIndexes": count(indexes.len() as u64 + 1),
        "keysPerIndex": found.keys_per_index.finish(),
        "indexDetails": details,
        "valid": found.errors.is_empty(),
        "repaired": false,
        "repairMode": "None",
        "warnings": found.warnings,
        "errors": found.errors,
    });
    reply.append_all(&found.counts.finish());
    Ok(reply.into())
}

/// Checks the BSON of each document and the collection's validator, and counts the documents.
async fn check_documents(
    call: &Call<'_>,
    namespace: &Namespace,
    options: &Document,
    found: &mut Findings,
) -> Result<u64> {
    let (documents, read) = (call.documents(), ReadOptions::default());
    let mut corrupt = 0;
    let check = async |document: &Document| {
        let bytes = document.clone().into_bytes();
        let is_valid = move || Document::from_bytes(bytes).is_ok();
        corrupt += u64::from(!compute(call.rt(), document.byte_len(), is_valid).await?);
        Ok(())
    };
    let query = documents.queries().find(namespace, &Find::default(), &read).await?;
    let records = documents.queries().for_each(query, check).await?;
    let rejected = match options.get("validator") {
        Some(ValueRef::Document(validator)) if !validator.is_empty() => {
            let find = Find { filter: doc! {"$nor": [validator]}, ..Find::default() };
            documents.queries().count(namespace, &find, &read).await?.value
        }
        _ => 0,
    };
    found.errors.extend((corrupt > 0).then(|| format!("{corrupt} documents are not valid BSON")));
    found
        .warnings
        .extend((rejected > 0).then(|| format!("{rejected} documents fail the validator")));
    found.counts.append("nInvalidDocuments", count(corrupt));
    found.counts.append("nNonCompliantDocuments", count(rejected));
    found.counts.append("nrecords", count(records));
    found.keys_per_index.append(ID_INDEX, count(records));
    Ok(records)
}

/// Checks that an index leads to as many documents as the collection has.
async fn check_index(
    call: &Call<'_>,
    namespace: &Namespace,
    name: &str,
    records: u64,
    found: &mut Findings,
) -> Result<()> {
    let hints = Hints { hint: Some(Hint::Name(name.into())), ..Hints::default() };
    let options = ReadOptions { hints, explains: true, ..ReadOptions::default() };
    let query = call.documents().queries().find(namespace, &Find::default(), &options).await?;
    let Explained { keys, returned, .. } = call.documents().queries().explain(query, true).await?;
    found.keys_per_index.append(name, count(keys));
    if returned != records {
        found.warnings.push(format!(
            "the index {name} has {returned} of {records} documents: \
             it is damaged, unless there were concurrent writes"
        ));
    }
    Ok(())
}

fn name_of(spec: &Document) -> &str {
    spec.get("name").and_then(|name| name.as_str()).unwrap_or_default()
}

/// Whether a query for all documents can use an index.
fn has_every_document(spec: &Document) -> bool {
    let is_set = |option| spec.get(option).is_some_and(|value| value.is_truthy());
    let key = spec.get("key").and_then(|key| key.as_document()).unwrap_or_default();
    let is_plain = key.iter().all(|(path, kind)| {
        !path.as_bytes().ends_with(b"$**") && (kind.is_number() || kind.as_str() == Some("hashed"))
    });
    is_plain && !["sparse", "hidden", "partialFilterExpression"].into_iter().any(is_set)
}
