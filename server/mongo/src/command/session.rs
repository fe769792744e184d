//! Commands that name sessions.

use crate::{
    Request,
    common::Session,
    fields::{Argument, Field, read_fields},
};
use millpond_bson::ValueRef;
use millpond_query::Result;

/// Parses `endSessions`, `refreshSessions` or `killSessions`, and returns the UUIDs.
pub fn sessions(request: &Request) -> Result<Vec<[u8; 16]>> {
    Ok(listed(request)?.map(|Session(uuid)| uuid).collect())
}

/// Parses `killAllSessions`, and returns the names of the users.
pub fn users(request: &Request) -> Result<Vec<&str>> {
    Ok(listed(request)?.map(|User(name)| name).collect())
}

fn listed<'a, T: Argument<'a>>(request: &'a Request) -> Result<impl Iterator<Item = T>> {
    let field = request.arguments().field(request.name());
    let items: Vec<Option<T>> = field.read(Some(request.value()))?;
    Ok(items.into_iter().flatten())
}

struct User<'a>(&'a str);

impl<'a> Argument<'a> for User<'a> {
    fn read(field: Field<'a>, value: ValueRef<'a>) -> Result<Self> {
        read_fields!(field.nested(value)?, { "user" => name: &str, "db" => _: &str });
        Ok(Self(name))
    }
}
