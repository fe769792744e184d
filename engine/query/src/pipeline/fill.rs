//! `$fill`, which stands for a `$setWindowFields` with its methods and a `$set` with its values.

use millpond_bson::{Document, DocumentBuilder, ValueRef, doc};

use super::options::{self, mismatch, present, signature};
use crate::{
    Context, Result,
    error::fail,
    expression::syntax::{Signature, optional, required},
};

const FILL: Signature = Signature::new(
    9,
    40415,
    &[
        optional("partitionBy"),
        optional("partitionByFields"),
        optional("sortBy"),
        required("output", 40414),
    ],
);
const OUTPUT: Signature = signature(&[optional("method"), optional("value")]);

/// The arguments of the stages that a `$fill` stands for.
pub(super) struct Fill {
    pub(super) window: Option<Document>,
    pub(super) set: Option<Document>,
}

impl Fill {
    pub(super) fn parse(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        let [partition, partition_fields, sort, output] = FILL.arguments("$fill", spec)?;
        let paths = options::paths("'partitionByFields'", partition_fields, context)?;
        let key: Document = paths
            .iter()
            .enumerate()
            .map(|(at, path)| (at.to_string(), format!("${path}")))
            .collect();
        let partition = match (present(partition), present(partition_fields)) {
            (Some(_), Some(_)) => {
                fail!(6050204, "$fill takes only one of 'partitionBy' and 'partitionByFields'")
            }
            (Some(key @ (ValueRef::String(_) | ValueRef::Document(_))), None) => Some(key),
            (Some(other), None) => return Err(mismatch("'partitionBy'", "an expression", other)),
            (None, _) => (!key.is_empty()).then_some((&key).into()),
        };
        options::object("'sortBy'", sort)?;
        let (mut methods, mut values) = (DocumentBuilder::new(), DocumentBuilder::new());
        for (name, how) in options::required_object("'output'", output)? {
            if how.as_document().is_none() {
                fail!(6050200, "the output '{name}' of $fill must be an object, found {how}");
            }
            let [method, value] = OUTPUT.arguments("an output of $fill", how)?;
            let field = format!("${name}");
            match (options::string("'method'", method)?, value) {
                (Some("locf"), None) => methods.append(name, doc! {"$locf": field}),
                (Some("linear"), None) => methods.append(name, doc! {"$linearFill": field}),
                (Some(other), None) => fail!(6050202, "$fill has no method '{other}'"),
                (None, Some(value)) => values.append(name, doc! {"$ifNull": [field, value]}),
                _ => fail!(6050203, "the output '{name}' needs either a 'method' or a 'value'"),
            };
        }
        let window = (!methods.is_empty())
            .then(|| doc! {"partitionBy": partition, "sortBy": sort, "output": methods.finish()});
        Ok(Self { window, set: (!values.is_empty()).then(|| values.finish()) })
    }
}
