//! Validates the specification of an index, with the error codes of `createIndexes`.

use millpond_bson::{
    Document, DocumentBuilder, DocumentRef, StrRef, ValueRef, doc, key::Direction,
};

use super::{
    ID_INDEX, Index,
    keys::{Field, Form},
    search::Search,
    wildcard::{WILDCARD, Wildcard},
};
use crate::{
    Code, Collator, Context, Error, Filter, Path, Result,
    error::fail,
    filter::{Node, Predicate},
    geo::Grid,
    path::is_operator,
    vector::VectorIndex,
};

const FIELDS_MAX: usize = 32;
const SPEC_BYTES_MAX: usize = 16 << 10;
const SPHERE_VERSION: &str = "2dsphereIndexVersion";
const INVALID: Code = Code::CANNOT_CREATE_INDEX;

impl Index {
    /// Parses a specification of at most 16 KiB. One without a collation gets `default_collation`.
    pub fn parse(spec: &Document, default_collation: Option<&Document>) -> Result<Self> {
        if spec.byte_len() > SPEC_BYTES_MAX {
            fail!(INVALID, "the specification of an index must not exceed {SPEC_BYTES_MAX} bytes");
        } else if let Some(search) = Search::parse(spec)? {
            return Self::with_search(spec, search, default_collation);
        }
        let mut options = DocumentBuilder::new();
        for (name, value) in spec {
            options.append_some(name, check_option(name, value)?);
        }
        let (options, pattern, name) = (options.finish(), spec.get("key"), spec.get("name"));
        let (Some(pattern), Some(name)) =
            (pattern.and_then(ValueRef::as_document), name.and_then(ValueRef::as_str))
        else {
            fail!(Code::FAILED_TO_PARSE, "an index requires 'key' and 'name'");
        };
        let fields = parse_pattern(pattern, &options)?;
        let collator = parse_collation(spec.get("collation"), default_collation)?;
        let is_id = matches!(&fields[..], [one] if one.path.is_id() && one.form == Form::Value);
        if is_id {
            check_id_index(pattern, &options, &collator, default_collation)?;
        } else if matches!(name, ID_INDEX | "*") {
            fail!(Code::BAD_VALUE, "the index name '{name}' is reserved");
        } else if name.is_empty() || name.contains('\0') {
            fail!(INVALID, "the name of an index cannot be empty or contain a null byte");
        }
        let (name, version) = (if is_id { ID_INDEX } else { name }, parse_version(spec.get("v"))?);
        let mut normal = DocumentBuilder::new();
        normal.append("v", version).append("key", pattern).append("name", name);
        normal.append_all(&options).append_some("collation", collator.as_ref().map(Collator::spec));
        let is_spherical = fields.iter().any(|field| field.form == Form::Geo(Grid::Sphere));
        let lacks_version = is_spherical && !options.contains_key(SPHERE_VERSION);
        normal.append_some(SPHERE_VERSION, lacks_version.then_some(3));
        let partial = options.get("partialFilterExpression").and_then(ValueRef::as_document);
        let index = Self {
            spec: normal.finish(),
            name: name.to_owned(),
            pattern: pattern.to_document().detach(),
            wildcard: Wildcard::parse(&fields, options.get("wildcardProjection"))?,
            partial: partial.map(|filter| parse_partial(filter, &collator)).transpose()?,
            is_sparse: options.get("sparse").is_some_and(ValueRef::is_truthy),
            search: None,
            fields,
            collator,
        };
        index.check_combination(version)?;
        Ok(index)
    }

    /// Parses what [`Index::spec`] has returned, which may be that of the index on `_id`.
    pub fn parse_listed(spec: &Document) -> Result<Self> {
        let collation = spec.get("collation").and_then(ValueRef::as_document);
        Self::parse(spec, collation.map(|it| it.to_document()).as_ref())
    }

    /// Returns the vector index with a name and the `definition` of `createSearchIndexes`.
    pub fn of_vectors(name: &str, definition: DocumentRef<'_>) -> Result<Self> {
        // Two indexes cannot have the same key pattern.
        let spec =
            doc! {"key": {"_vector": name}, "name": name, (VectorIndex::DEFINITION): definition};
        Self::parse(&spec, None)
    }

    /// Parses the options that a search index shares with ordinary ones, and adds its own.
    fn with_search(
        spec: &Document,
        search: Search,
        default_collation: Option<&Document>,
    ) -> Result<Self> {
        let (pattern, options) = match &search {
            Search::Text(text) => (text.key().clone(), text.options().clone()),
            Search::Vector(_) => (
                spec.get("key").and_then(|key| key.as_document()).unwrap_or_default().to_document(),
                doc! {(VectorIndex::DEFINITION): spec.get(VectorIndex::DEFINITION)},
            ),
        };
        let mut shared = DocumentBuilder::new();
        shared.extend(spec.iter().filter(|(name, _)| name != "key" && !options.contains_key(name)));
        shared.append("key", doc! {"any": 1});
        let plain = Self::parse(&shared.finish(), default_collation)?;
        if plain.collator.is_some() {
            fail!(INVALID, "a text index cannot have a collation");
        }
        let has_suffix = pattern.iter().last().is_none_or(|(name, _)| name != "_ftsx");
        if plain.option("prepareUnique").is_some() || plain.is_unique() && has_suffix {
            fail!(INVALID, "a text index is unique only from its start, and with the text last");
        }
        let mut listed = DocumentBuilder::new();
        for (name, value) in &plain.spec {
            listed.append(name, if name == "key" { (&pattern).into() } else { value });
        }
        listed.append_all(&options);
        let (spec, pattern) = (listed.finish(), pattern.detach());
        Ok(Self { spec, pattern, fields: Vec::new(), search: Some(search), ..plain })
    }

    /// Returns whether `createIndexes` knows an option of this name.
    pub fn is_option(name: StrRef<'_>) -> bool {
        let checked = check_option(name, ValueRef::Null);
        !checked.is_err_and(|error| error.code == Code::INVALID_INDEX_SPECIFICATION_OPTION)
    }

    fn check_combination(&self, version: i32) -> Result<()> {
        let hashed = self.fields.iter().filter(|field| field.form == Form::Hash).count();
        if self.is_sparse && self.partial.is_some() {
            fail!(INVALID, "an index cannot be both sparse and partial");
        } else if self.wildcard.is_some()
            && (self.is_sparse || self.refuses_duplicates() || hashed > 0 || version < 2)
        {
            fail!(INVALID, "a wildcard index cannot be sparse, unique, hashed or of version 1");
        } else if self.option("expireAfterSeconds").is_some() && !self.can_expire() {
            fail!(INVALID, "a TTL index must have exactly one field, which is not _id");
        } else if hashed > 1 {
            fail!(31303, "an index can have only one hashed field");
        } else if hashed > 0 && self.refuses_duplicates() {
            fail!(16764, "a hashed index cannot be unique");
        }
        let is_flat = |field: &Field| matches!(field.form, Form::Geo(Grid::Plane { .. }));
        let (flat, grids) =
            (self.fields.iter().filter(|it| is_flat(it)).count(), self.grids().count());
        if grids > 0 && (hashed > 0 || self.wildcard.is_some() || flat > 0 && flat < grids) {
            fail!(INVALID, "an index cannot have fields of two special types");
        } else if flat > 1 {
            fail!(16800, "an index can have only one 2d field");
        } else if flat > 0 && !is_flat(&self.fields[0]) {
            fail!(16801, "the 2d field must be the first of its index");
        } else if flat > 0 && self.collator.is_some() {
            fail!(INVALID, "a 2d index cannot have a collation");
        }
        Ok(())
    }
}

/// Checks the type of an option. Returns the value to list after `v`, `key` and `name`, if any.
fn check_option<'a>(name: StrRef<'_>, value: ValueRef<'a>) -> Result<Option<ValueRef<'a>>> {
    let expect = |is_valid: bool, expected: &str| match is_valid {
        true => Ok(()),
        false => Err(Error::type_mismatch(format!("'{name}' must be {expected}, not {value}"))),
    };
    let is_document = value.as_document().is_some();
    Ok(match name.as_bytes() {
        b"key" | b"collation" => expect(is_document, "an object").map(|()| None)?,
        b"name" => expect(value.as_str().is_some(), "a string").map(|()| None)?,
        b"v" => expect(value.is_number(), "a number").map(|()| None)?,
        b"ns" | b"dropDups" => None,
        b"unique" | b"prepareUnique" | b"sparse" | b"background" => {
            expect(value.is_number() || value.as_bool().is_some(), "a boolean")?;
            Some(ValueRef::Bool(value.is_truthy()))
        }
        b"hidden" => {
            expect(value.as_bool().is_some(), "a boolean")?;
            value.is_truthy().then_some(value)
        }
        b"partialFilterExpression" | b"wildcardProjection" | b"storageEngine" => {
            expect(is_document, "an object").map(|()| Some(value))?
        }
        b"expireAfterSeconds" => {
            let seconds = value.as_number().and_then(|number| number.truncate_to_i64());
            match seconds.map(i32::try_from) {
                Some(Ok(seconds @ 0..)) => Some(ValueRef::Int32(seconds)),
                _ => fail!(INVALID, "'{name}' must be a number from 0 to {}", i32::MAX),
            }
        }
        b"weights" | b"default_language" | b"language_override" | b"textIndexVersion" => {
            fail!(INVALID, "'{name}' requires a text index")
        }
        // Only the bounds change the keys. The others are listed, and have no effect.
        b"min"
        | b"max"
        | b"bits"
        | b"2dsphereIndexVersion"
        | b"coarsestIndexedLevel"
        | b"finestIndexedLevel" => {
            expect(value.is_number(), "a number")?;
            let is_up_to = |max| value.as_i32().is_some_and(|it| (1..=max).contains(&it));
            if name == "bits" && !is_up_to(32) {
                fail!(Code::INVALID_OPTIONS, "'bits' must be from 1 to 32");
            } else if name == SPHERE_VERSION && !is_up_to(4) {
                fail!(INVALID, "'{name}' must be from 1 to 4");
            }
            Some(value)
        }
        _ => fail!(Code::INVALID_INDEX_SPECIFICATION_OPTION, "unknown index option '{name}'"),
    })
}

fn parse_version(version: Option<ValueRef<'_>>) -> Result<i32> {
    match version.map_or(Some(2), ValueRef::as_i32) {
        Some(version @ (1 | 2)) => Ok(version),
        _ => fail!(INVALID, "the version of an index must be 1 or 2"),
    }
}

fn parse_collation(
    given: Option<ValueRef<'_>>,
    default: Option<&Document>,
) -> Result<Option<Collator>> {
    match given.and_then(ValueRef::as_document) {
        Some(spec) if spec.is_empty() => fail!(Code::BAD_VALUE, "'collation' cannot be empty"),
        Some(spec) => Collator::parse(&spec.to_document()),
        None => default.map_or(Ok(None), Collator::parse),
    }
}

fn check_id_index(
    pattern: DocumentRef<'_>,
    options: &Document,
    collator: &Option<Collator>,
    default_collation: Option<&Document>,
) -> Result<()> {
    if let Some((option, _)) = options.iter().find(|(name, _)| *name != "background") {
        let code = Code::INVALID_INDEX_SPECIFICATION_OPTION;
        fail!(code, "the index on _id cannot have the option '{option}'");
    } else if pattern.get("_id").and_then(ValueRef::as_i32) != Some(1) {
        fail!(Code::BAD_VALUE, "the key pattern of the index on _id must be {{_id: 1}}");
    } else if *collator != parse_collation(None, default_collation)? {
        fail!(Code::BAD_VALUE, "the index on _id must have the collation of its collection");
    }
    Ok(())
}

fn parse_pattern(pattern: DocumentRef<'_>, options: &Document) -> Result<Vec<Field>> {
    if pattern.is_empty() {
        fail!(INVALID, "the key pattern of an index cannot be empty");
    } else if pattern.len() > FIELDS_MAX {
        fail!(13103, "an index can have at most {FIELDS_MAX} fields");
    }
    pattern.iter().map(|(name, order)| parse_field(name, order, options)).collect()
}

fn parse_field(name: StrRef<'_>, order: ValueRef<'_>, options: &Document) -> Result<Field> {
    let path = Path::split(name)?;
    let is_wildcard = path.parts().last().is_some_and(|last| last == WILDCARD);
    let plain = &path.parts()[..path.parts().len() - usize::from(is_wildcard)];
    if plain.iter().any(|part| part.is_empty() || is_operator(part)) {
        fail!(INVALID, "the index key '{name}' has a part that is empty or starts with '$'");
    }
    let (form, is_descending) = match (order.as_number(), order.as_str()) {
        (Some(number), _) if !number.is_zero() && !number.is_nan() => {
            (if is_wildcard { Form::Wildcard } else { Form::Value }, number.is_negative())
        }
        (_, Some("hashed")) if !is_wildcard => (Form::Hash, false),
        (_, Some("2dsphere")) if !is_wildcard => (Form::Geo(Grid::Sphere), false),
        (_, Some("2d")) if !is_wildcard => {
            let bound =
                |name, default| options.get(name).and_then(ValueRef::as_f64).unwrap_or(default);
            let (min, max) = (bound("min", -180.0), bound("max", 180.0));
            if !(min < max && (max - min).is_finite()) {
                fail!(Code::INVALID_OPTIONS, "'min' and 'max' must be finite, and ascend");
            }
            (Form::Geo(Grid::Plane { min, max }), false)
        }
        (_, Some("wildcard")) if !is_wildcard => fail!(7246202, "a wildcard key ends with $**"),
        _ => fail!(INVALID, "the index key '{name}' needs a number other than 0 or an index type"),
    };
    let direction = if is_descending { Direction::Descending } else { Direction::Ascending };
    Ok(Field { path, direction, form })
}

fn parse_partial(spec: DocumentRef<'_>, collator: &Option<Collator>) -> Result<Filter> {
    fn check(node: &Node) -> Result<()> {
        use Predicate::{Compare, Exists, In, Type};
        match node {
            Node::And(nodes) | Node::Or(nodes) => nodes.iter().try_for_each(check),
            Node::Field(_, Compare(..) | Exists | Type(_)) => Ok(()),
            Node::Field(_, In(_, regexes)) if regexes.is_empty() => Ok(()),
            _ => fail!(INVALID, "a partial index allows only comparisons, $in, $exists and $type"),
        }
    }
    let context = Context::default().with_collator(collator.clone());
    let filter = Filter::parse_restricted(&spec.to_document().detach(), &context)?;
    check(filter.root()).map(|()| filter)
}
