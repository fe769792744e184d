//! Commands on projections. A projection runs with the server's rights, so its author needs the
//! rights on all that it reads and writes.

use super::call::{Call, Reply, Result, check_writable};
use millpond_bson::{Document, doc};
use millpond_metadata::security::acl::{
    Operation::{Describe, Read, Write},
    ResourceType::Topic,
};
use millpond_mongo::command::projection;
use millpond_projections::{Definition, ProjectionChange};
use millpond_query::Error;

pub(super) async fn create(call: &Call<'_>) -> Result {
    let name = call.namespace()?;
    check_writable(&name)?;
    let definition = Definition::parse(name.database(), &projection::create(call.request))?;
    call.authorize_resource(Read, Topic, &definition.source_topic())?;
    definition
        .emitted_topic()
        .map_or(Ok(()), |topic| call.authorize_resource(Write, Topic, topic))?;
    let created =
        call.projections().create_projection(&name, &definition, |it| call.authorize_reads(it));
    Ok(doc! {"version": created.await? as i32}.into())
}

/// Lists the versions of one projection or, with the argument 1, of all in the database.
pub(super) async fn list(call: &Call<'_>) -> Result {
    let only = call.request.value().as_str();
    let all = call.projections().list_projections(call.database()?, |name| {
        only.is_none_or(|only| name.collection() == only) && call.may(Describe, name)
    });
    call.reply_with_list("projections", all.await?.into(), &Document::new()).await
}

pub(super) async fn alter(call: &Call<'_>) -> Result {
    let (action, version) = projection::alter(call.request)?;
    let change = match action {
        "pause" => ProjectionChange::Pause,
        "resume" => ProjectionChange::Resume,
        "retry" => ProjectionChange::Retry,
        "wait" => ProjectionChange::Wait,
        "swap" => ProjectionChange::Swap,
        "forceSwap" => ProjectionChange::ForceSwap,
        _ => {
            return Err(Error::bad_value(
                "'action' must be pause, resume, retry, wait, swap or forceSwap",
            )
            .into());
        }
    };
    let changed = call.projections().change_projection(&call.namespace()?, version, change).await?;
    Ok(doc! {"version": changed as i32}.into())
}

pub(super) async fn drop(call: &Call<'_>) -> Result {
    call.projections().drop_projection(&call.namespace()?, projection::drop(call.request)?).await?;
    Ok(Reply::default())
}
