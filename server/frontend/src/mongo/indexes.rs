//! Commands on indexes.

use super::call::{Call, Result, check_writable, compute, not_found};
use millpond_bson::{Document, DocumentBuilder, DocumentRef, doc};
use millpond_metadata::{catalog::Namespace, security::acl::Operation::Create};
use millpond_mongo::{
    command::{
        index::{self, IndexChange},
        options::Kind,
    },
    ensure,
    reply::{count, describe},
};
use millpond_query::{Code, Error, index::Index};
use millpond_router::{DocumentError, options_of};

pub(super) async fn create(call: &Call<'_>) -> Result {
    let (namespace, specs) = (call.namespace()?, call.parse(index::create_indexes).await?);
    check_writable(&namespace)?;
    let (is_in_transaction, outside) =
        (call.caller.transaction.is_some(), call.outside_transaction());
    let documents = outside.documents();
    let existing = documents.metadata().collection(&namespace).await?;
    let options = existing.as_deref().map(options_of).unwrap_or_default();
    if Kind::of(&options) == Kind::View {
        return Err(DocumentError::of_view(&namespace));
    }
    let mut indexes = parse_all(call, specs, collation_of(&options)).await?;
    indexes.retain(|index| !index.is_id());
    if is_in_transaction && existing.is_some() {
        check_quick(&outside, &namespace, &indexes).await?;
    }
    if existing.is_none() {
        call.authorize(&[Create], &namespace)?;
        documents.namespaces().create(&namespace, &options).await?;
    }
    let (before, after) = documents.indexes().create_indexes(&namespace, &indexes).await?;
    call.note_write(&namespace);
    let mut reply = DocumentBuilder::new();
    reply.append("numIndexesBefore", count(before as u64 + 1));
    reply.append("numIndexesAfter", count(after as u64 + 1));
    reply.append("createdCollectionAutomatically", existing.is_none());
    reply.append_some("note", (before == after).then_some("all indexes already exist"));
    Ok(reply.into())
}

/// Fails unless a collection is empty or has these indexes, as MongoDB requires in a transaction.
async fn check_quick(call: &Call<'_>, namespace: &Namespace, indexes: &[Index]) -> Result<()> {
    let totals = call.documents().statistics().totals(namespace).await?.unwrap_or_default();
    let specs = specs_of(call, namespace).await?;
    ensure!(
        totals.documents == 0 || indexes.iter().all(|it| specs.contains(it.spec())),
        Code::OPERATION_NOT_SUPPORTED_IN_TRANSACTION,
        "a transaction can create an index only on a new collection, and {namespace} has documents"
    );
    Ok(())
}

pub(super) async fn drop(call: &Call<'_>) -> Result {
    let (namespace, selectors) = (call.namespace()?, index::drop_indexes(call.request)?);
    let indexes = all_of(call, &namespace).await?;
    let names = index::names_to_drop(selectors.as_deref(), &indexes)?;
    call.documents().indexes().drop_indexes(&namespace, names).await?;
    call.note_write(&namespace);
    Ok(doc! {"nIndexesWas": count(indexes.len() as u64)}.into())
}

pub(super) async fn list(call: &Call<'_>) -> Result {
    let (namespace, listing) = (call.namespace()?, index::list_indexes(call.request)?);
    let mut specs = specs_of(call, &namespace).await?;
    let collection = call.documents().metadata().collection(&namespace).await?;
    if collection.is_some_and(|it| Kind::of(&options_of(&it)) == Kind::TimeSeries) {
        // MongoDB has no index on the `_id` of measurements, and tools must not try to create one.
        specs.remove(0);
    }
    if listing.has_build_info {
        specs = specs.into_iter().map(|spec| doc! {"spec": spec}).collect();
    }
    let query = call
        .documents()
        .queries()
        .list(namespace.to_string(), specs.into(), &Document::new())
        .await?;
    call.open(query, listing.cursor).await
}

/// Executes the `index` of a `collMod`, and returns the fields of its reply.
pub(super) async fn modify(
    call: &Call<'_>,
    namespace: &Namespace,
    spec: DocumentRef<'_>,
    is_dry_run: bool,
) -> Result<Document> {
    let (change, indexes) = (IndexChange::parse(spec)?, all_of(call, namespace).await?);
    let index = change.selector.find(&indexes)?;
    let (options, reply) = change.apply_to(index)?;
    if is_dry_run {
        return Err(Error::unsupported("a dry run of a change to an index").into());
    }
    call.documents().indexes().alter_index(namespace, index, options).await?;
    Ok(reply)
}

/// Returns the specifications of a collection's indexes, with that on `_id` first.
pub(super) async fn specs_of(call: &Call<'_>, namespace: &Namespace) -> Result<Vec<Document>> {
    let documents = call.documents();
    let collection =
        documents.metadata().collection(namespace).await?.ok_or_else(|| not_found(namespace))?;
    if Kind::of(&options_of(&collection)) == Kind::View {
        return Err(DocumentError::of_view(namespace));
    }
    let others =
        documents.indexes().list_indexes(namespace).await?.ok_or_else(|| not_found(namespace))?;
    let id = describe::id_index(&options_of(&collection));
    Ok([id].into_iter().chain(others.into_iter().map(|status| status.spec)).collect())
}

/// Returns the indexes of a collection. That on `_id` has only its name and its key.
async fn all_of(call: &Call<'_>, namespace: &Namespace) -> Result<Vec<Index>> {
    let mut specs = specs_of(call, namespace).await?;
    specs[0] = describe::id_index(&Document::new());
    parse_all(call, specs, None).await
}

async fn parse_all(
    call: &Call<'_>,
    specs: Vec<Document>,
    collation: Option<Document>,
) -> Result<Vec<Index>> {
    let bytes = specs.iter().map(Document::byte_len).sum();
    let parse = move || -> millpond_query::Result<_> {
        specs.iter().map(|spec| Index::parse(spec, collation.as_ref())).collect()
    };
    Ok(compute(call.rt(), bytes, parse).await??)
}

pub(super) fn collation_of(options: &Document) -> Option<Document> {
    Some(options.get("collation")?.as_document()?.to_document())
}
