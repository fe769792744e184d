//! Commands on vector indexes, which MongoDB counts among its search indexes.

use super::call::{Call, Result, check_writable, not_found};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::Namespace;
use millpond_mongo::command::search_index;
use millpond_query::{Code, Error, index::Index};

pub(super) async fn create(call: &Call<'_>) -> Result {
    let (namespace, indexes) = (call.namespace()?, call.parse(search_index::create).await?);
    check_writable(&namespace)?;
    call.documents().indexes().create_indexes(&namespace, &indexes).await?;
    call.note_write(&namespace);
    let describe = |index: &Index| doc! {"id": index.name(), "name": index.name()};
    Ok(doc! {"indexesCreated": Vec::from_iter(indexes.iter().map(describe))}.into())
}

pub(super) async fn update(call: &Call<'_>) -> Result {
    let (namespace, index) = (call.namespace()?, call.parse(search_index::update).await?);
    if spec_of(call, &namespace, index.name()).await? != *index.spec() {
        call.documents().indexes().drop_indexes(&namespace, vec![index.name().to_owned()]).await?;
    }
    call.documents().indexes().create_indexes(&namespace, &[index]).await?;
    call.note_write(&namespace);
    Ok(Document::new().into())
}

pub(super) async fn drop(call: &Call<'_>) -> Result {
    let (namespace, name) = (call.namespace()?, search_index::drop(call.request)?);
    spec_of(call, &namespace, name).await?;
    call.documents().indexes().drop_indexes(&namespace, vec![name.to_owned()]).await?;
    call.note_write(&namespace);
    Ok(Document::new().into())
}

/// Returns the specification of a vector index. Fails if there is none of this name.
async fn spec_of(call: &Call<'_>, namespace: &Namespace, name: &str) -> Result<Document> {
    let indexes = call.documents().indexes().vector_indexes(namespace).await?;
    let mut specs = indexes.ok_or_else(|| not_found(namespace))?.into_iter().map(|it| it.spec);
    let found = specs.find(|spec| spec.get("name").and_then(|it| it.as_str()) == Some(name));
    Ok(found.ok_or_else(|| {
        Error::new(Code::INDEX_NOT_FOUND, format!("no search index is named {name}"))
    })?)
}
