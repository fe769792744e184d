//! `planCacheClear` and the commands on index filters.

use super::{
    call::{Call, Result, compute},
    indexes::collation_of,
};
use millpond_bson::{Document, doc};
use millpond_metadata::catalog::Namespace;
use millpond_mongo::command::{
    options::Kind,
    plan_cache::{self, Example, SetFilter},
};
use millpond_query::{
    Error,
    plan::{IndexFilter, shape_of},
};
use millpond_router::{DocumentError, options_of};
use millpond_shard::indexes::IndexCommand;

pub(super) async fn clear(call: &Call<'_>) -> Result {
    clear_with(call, IndexCommand::ClearPlans).await
}

pub(super) async fn clear_filters(call: &Call<'_>) -> Result {
    clear_with(call, IndexCommand::ClearFilters).await
}

pub(super) async fn set_filter(call: &Call<'_>) -> Result {
    let namespace = call.namespace()?;
    let options = options(call, &namespace).await?;
    let options = options.ok_or_else(|| Error::bad_value("the collection does not exist"))?;
    let SetFilter { example, indexes, description } = plan_cache::set_filter(call.request)?;
    let filter = IndexFilter { shape: shape(call, example, &options).await?, indexes, description };
    call.documents()
        .indexes()
        .command_planners(&namespace, IndexCommand::SetFilter(filter))
        .await?;
    Ok(Document::new().into())
}

pub(super) async fn list_filters(call: &Call<'_>) -> Result {
    let namespace = call.namespace()?;
    options(call, &namespace).await?;
    let filters =
        call.documents().indexes().command_planners(&namespace, IndexCommand::List).await?;
    let filters = Vec::from_iter(filters.into_iter().map(|filter| filter.description));
    Ok(doc! {"filters": filters}.into())
}

/// Returns the shape of a query, and whether an index filter applies to it. Returns `None` if the
/// query reads no collection, or if its shape depends on variables.
pub(super) async fn describe(
    call: &Call<'_>,
    namespace: &Namespace,
    example: Example,
) -> Result<Option<(u64, bool)>> {
    let Ok(Some(options)) = options(call, namespace).await else { return Ok(None) };
    let Ok(shape) = shape(call, example, &options).await else { return Ok(None) };
    let filters =
        call.documents().indexes().command_planners(namespace, IndexCommand::List).await?;
    Ok(Some((shape, filters.iter().any(|filter| filter.shape == shape))))
}

async fn clear_with(call: &Call<'_>, command: fn(Option<u64>) -> IndexCommand) -> Result {
    let namespace = call.namespace()?;
    if let Some(options) = options(call, &namespace).await? {
        let shape = match call.parse(plan_cache::example).await? {
            Some(example) => Some(shape(call, example, &options).await?),
            None => None,
        };
        call.documents().indexes().command_planners(&namespace, command(shape)).await?;
    }
    Ok(Document::new().into())
}

/// Returns the options of a collection, if it exists. Fails for a view or a time series.
async fn options(call: &Call<'_>, namespace: &Namespace) -> Result<Option<Document>> {
    let options =
        call.documents().metadata().collection(namespace).await?.as_deref().map(options_of);
    match options.as_ref().map(Kind::of) {
        Some(Kind::View | Kind::TimeSeries) => Err(DocumentError::of_view(namespace)),
        _ => Ok(options),
    }
}

async fn shape(call: &Call<'_>, example: Example, options: &Document) -> Result<u64> {
    let collation = example.collation.or_else(|| collation_of(options));
    // Even a short filter may have a pattern that takes long to compile.
    Ok(compute(call.rt(), usize::MAX, move || shape_of(&example.find, collation.as_ref()))
        .await??)
}
