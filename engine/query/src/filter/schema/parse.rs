//! Parsing of `$jsonSchema`.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

use millpond_bson::{ArrayRef, DocumentRef, Number, Str, StrRef, Type, ValueRef};

use super::{Properties, Rule, Schema, unordered_key};
use crate::{Code, Context, Error, Pattern, Result, error::fail, filter::TypeSet};

impl Schema {
    pub(in crate::filter) fn parse(spec: ValueRef<'_>, context: &Context) -> Result<Self> {
        Keyword { name: "$jsonSchema".into(), value: spec, context }.schema()
    }
}

/// The keywords of one schema that are not parsed yet.
struct Keywords<'a>(BTreeMap<&'a [u8], Keyword<'a>>);

impl<'a> Keywords<'a> {
    fn into_schema(mut self) -> Result<Schema> {
        // Keywords that depend on each other come first.
        let mut rules = Vec::from_iter(self.properties()?);
        rules.extend(self.items()?);
        rules.extend(self.types()?);
        rules.extend(self.range()?);
        for keyword in self.0.into_values() {
            rules.extend(keyword.rule()?);
        }
        Ok(Schema(rules))
    }

    fn take(&mut self, name: &str) -> Option<Keyword<'a>> {
        self.0.remove(name.as_bytes())
    }

    fn types(&mut self) -> Result<Option<Rule>> {
        let json_alias = |alias: &str| match alias {
            "boolean" => TypeSet::from_alias("bool"),
            "object" | "array" | "number" | "string" | "null" => TypeSet::from_alias(alias),
            _ => None,
        };
        match (self.take("type"), self.take("bsonType")) {
            (Some(json), Some(_)) => Err(json.invalid("cannot be used with 'bsonType'")),
            (Some(json), None) => json.types(json_alias).map(Some),
            (None, bson) => bson.map(|bson| bson.types(TypeSet::from_alias)).transpose(),
        }
    }

    fn range(&mut self) -> Result<Option<Rule>> {
        let low = self.bound("minimum", "exclusiveMinimum")?;
        let high = self.bound("maximum", "exclusiveMaximum")?;
        Ok((low != Bound::Unbounded || high != Bound::Unbounded).then_some(Rule::Range(low, high)))
    }

    fn bound(&mut self, name: &str, exclusive: &str) -> Result<Bound<Number>> {
        Ok(match (self.take(name), self.take(exclusive)) {
            (Some(limit), Some(exclusive)) if exclusive.flag()? => Bound::Excluded(limit.number()?),
            (Some(limit), _) => Bound::Included(limit.number()?),
            (None, Some(exclusive)) => return Err(exclusive.invalid(&format!("needs '{name}'"))),
            (None, None) => Bound::Unbounded,
        })
    }

    fn items(&mut self) -> Result<Option<Rule>> {
        let others = self.additional("additionalItems")?;
        let Some(items) = self.take("items") else { return Ok(None) };
        Ok(Some(match items.value {
            ValueRef::Array(_) => Rule::Items { leading: items.schemas()?, others },
            _ => Rule::Items { leading: Vec::new(), others: items.schema()? },
        }))
    }

    fn properties(&mut self) -> Result<Option<Rule>> {
        let keywords_before = self.0.len();
        let others = self.additional("additionalProperties")?;
        let mut properties = Properties { others, ..Properties::default() };
        if let Some(keyword) = self.take("properties") {
            for (name, spec) in keyword.document()? {
                properties.by_name.insert(name.into(), keyword.part(spec).schema()?);
            }
        }
        if let Some(keyword) = self.take("patternProperties") {
            for (source, spec) in keyword.document()? {
                let pattern = keyword.part(source.into()).pattern();
                let pattern = pattern.map_err(|error| {
                    if error.is_deferred() { error } else { Error::bad_value(error.message) }
                })?;
                properties.by_pattern.push((pattern, keyword.part(spec).schema()?));
            }
        }
        Ok((self.0.len() < keywords_before).then_some(Rule::Properties(properties)))
    }

    /// Parses a keyword that is a boolean or a schema, and true by default.
    fn additional(&mut self, name: &str) -> Result<Schema> {
        let Some(keyword) = self.take(name) else { return Ok(Schema::default()) };
        match keyword.value {
            ValueRef::Bool(true) => Ok(Schema::default()),
            ValueRef::Bool(false) => Ok(Schema(vec![Rule::Not(Schema::default())])),
            _ => keyword.schema(),
        }
    }
}

/// A keyword with its argument, or with a part of its argument.
#[derive(Clone, Copy)]
struct Keyword<'a> {
    name: StrRef<'a>,
    value: ValueRef<'a>,
    context: &'a Context,
}

impl<'a> Keyword<'a> {
    /// Parses a keyword that depends on no other.
    fn rule(&self) -> Result<Option<Rule>> {
        let rule = match self.name.as_bytes() {
            b"allOf" => self.branches().map(Rule::AllOf),
            b"anyOf" => self.branches().map(Rule::AnyOf),
            b"oneOf" => self.branches().map(Rule::OneOf),
            b"not" => self.schema().map(Rule::Not),
            b"enum" => self.set(|item| unordered_key(item.value, self.context)).map(Rule::Enum),
            b"minLength" | b"maxLength" => self.length(Type::String),
            b"minItems" | b"maxItems" => self.length(Type::Array),
            b"minProperties" | b"maxProperties" => self.length(Type::Document),
            b"multipleOf" if self.number()? > Number::Int32(0) => {
                self.number().map(Rule::MultipleOf)
            }
            b"multipleOf" => Err(self.invalid("must be positive")),
            b"pattern" => self.pattern().map(Box::new).map(Rule::Pattern),
            b"required" => self.names().map(Rule::Required),
            b"dependencies" => self.dependencies(),
            b"uniqueItems" => return Ok(self.flag()?.then_some(Rule::UniqueItems)),
            b"title" | b"description" => return self.text().map(|_| None),
            _ => Err(self.invalid("is unknown or not supported")),
        };
        rule.map(Some)
    }

    fn schema(&self) -> Result<Schema> {
        self.context.reserve(size_of::<Rule>())?;
        let mut keywords = BTreeMap::new();
        for (name, value) in self.document()? {
            self.context.reserve(4 * size_of::<Rule>())?;
            if let Some(earlier) = keywords.insert(name.as_bytes(), Self { name, value, ..*self }) {
                return Err(earlier.invalid("occurs twice"));
            }
        }
        Keywords(keywords).into_schema()
    }

    fn schemas(&self) -> Result<Vec<Schema>> {
        self.array()?.iter().map(|item| self.part(item).schema()).collect()
    }

    fn branches(&self) -> Result<Vec<Schema>> {
        if self.array()?.is_empty() {
            fail!(Code::BAD_VALUE, "the $jsonSchema keyword '{}' must not be empty", self.name);
        }
        self.schemas()
    }

    fn dependencies(&self) -> Result<Rule> {
        let schemas = self.document()?.iter().map(|(name, spec)| {
            let schema = match spec {
                ValueRef::Array(_) => Schema(vec![Rule::Required(self.part(spec).names()?)]),
                _ => self.part(spec).schema()?,
            };
            Ok((name.into(), schema))
        });
        schemas.collect::<Result<_>>().map(Rule::Dependencies)
    }

    fn types(&self, resolve: fn(&str) -> Option<TypeSet>) -> Result<Rule> {
        let aliases = self.text().map(|alias| [alias].into()).or_else(|_| self.names())?;
        let mut types = TypeSet::default();
        for alias in aliases {
            match alias.as_str().and_then(resolve) {
                Some(named) => types = types.union(named),
                None if alias == "integer" => return Err(self.invalid("cannot be 'integer'")),
                None => fail!(Code::BAD_VALUE, "unknown type '{alias}'"),
            }
        }
        Ok(Rule::Type(types))
    }

    fn length(&self, kind: Type) -> Result<Rule> {
        let limit = self.value.as_i64().and_then(|limit| usize::try_from(limit).ok());
        let limit = limit.ok_or_else(|| self.invalid("must be a non-negative integer"))?;
        let allowed = if self.name.starts_with(b"min") { limit..=usize::MAX } else { 0..=limit };
        Ok(Rule::Length(kind, allowed))
    }

    fn pattern(&self) -> Result<Pattern> {
        let pattern = Pattern::new(&self.text()?, &[], self.context)?;
        self.context.reserve(pattern.memory_bytes())?;
        Ok(pattern)
    }

    fn names(&self) -> Result<BTreeSet<Str>> {
        self.set(Self::text)
    }

    /// Parses a non-empty array without duplicates.
    fn set<T: Ord>(&self, parse: impl Fn(&Self) -> Result<T>) -> Result<BTreeSet<T>> {
        let mut set = BTreeSet::new();
        for item in self.array()? {
            self.context.reserve(4 * size_of::<T>() + item.byte_len())?;
            if !set.insert(parse(&self.part(item))?) {
                return Err(self.invalid("must not contain duplicates"));
            }
        }
        if set.is_empty() { Err(self.invalid("must not be empty")) } else { Ok(set) }
    }

    fn part(&self, value: ValueRef<'a>) -> Self {
        Self { value, ..*self }
    }

    fn document(&self) -> Result<DocumentRef<'a>> {
        self.value.as_document().ok_or_else(|| self.expected("an object"))
    }

    fn array(&self) -> Result<ArrayRef<'a>> {
        self.value.as_array().ok_or_else(|| self.expected("an array"))
    }

    fn text(&self) -> Result<Str> {
        self.value.as_string().map(Str::from).ok_or_else(|| self.expected("a string"))
    }

    fn number(&self) -> Result<Number> {
        self.value.as_number().ok_or_else(|| self.expected("a number"))
    }

    fn flag(&self) -> Result<bool> {
        self.value.as_bool().ok_or_else(|| self.expected("a boolean"))
    }

    fn expected(&self, kind: &str) -> Error {
        let Self { name, value, .. } = self;
        Error::type_mismatch(format!("the $jsonSchema keyword '{name}' needs {kind}, not {value}"))
    }

    fn invalid(&self, problem: &str) -> Error {
        Error::failed_to_parse(format!("the $jsonSchema keyword '{}' {problem}", self.name))
    }
}
