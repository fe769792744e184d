//! Secondary indexes: their specifications, and the keys that they hold for a document.
//!
//! `spec` validates a specification, `keys` generates the keys, and `wildcard` selects the paths of
//! a wildcard index. [`crate::plan`] derives the keys that a query has to visit.

mod keys;
mod search;
mod spec;
mod wildcard;

use millpond_bson::{
    Document, DocumentBuilder, ValueRef, compare,
    key::{self, Direction},
};

pub use self::keys::{ArrayFields, Entries};
pub(crate) use self::{
    keys::{Field, Form},
    search::Search,
    wildcard::Wildcard,
};
use crate::{Code, Collator, Context, Filter, Result, error::fail, geo::Grid};

/// The name of the index on `_id`, which is the order of the documents themselves.
pub const ID_INDEX: &str = "_id_";
/// The version of the keys. Raise it when the same document gets other keys than before.
const KEYS_VERSION: u64 = 1;
/// The options in which two indexes with the same key pattern may differ.
const SIGNATURE: [&str; 5] =
    ["collation", "partialFilterExpression", "unique", "sparse", "wildcardProjection"];

/// The number of an index within its shard. It is never used again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IndexId(pub u32);

/// A parsed index specification.
#[derive(Debug)]
pub struct Index {
    spec: Document,
    name: String,
    pattern: Document,
    pub(crate) fields: Vec<Field>,
    pub(crate) wildcard: Option<Wildcard>,
    pub(crate) search: Option<Search>,
    pub(crate) partial: Option<Filter>,
    pub(crate) collator: Option<Collator>,
    pub(crate) is_sparse: bool,
}

impl Index {
    /// Returns the specification as `listIndexes` shows it. Parsing it gives the same index.
    pub fn spec(&self) -> &Document {
        &self.spec
    }

    /// Returns the name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the key pattern, such as `{a: 1, b: -1}`.
    pub fn pattern(&self) -> &Document {
        &self.pattern
    }

    /// Returns whether the index has this key pattern.
    pub fn has_pattern(&self, pattern: &Document) -> bool {
        compare(&self.pattern, pattern).is_eq()
    }

    /// Returns an option, unless it is absent or false.
    pub fn option(&self, name: impl AsRef<[u8]>) -> Option<ValueRef<'_>> {
        self.spec.get(name).filter(|value| value.as_bool() != Some(false))
    }

    /// Returns whether this is the index on `_id`.
    pub fn is_id(&self) -> bool {
        self.name == ID_INDEX
    }

    /// Returns whether this is a text index or a vector index.
    pub fn is_for_search(&self) -> bool {
        self.search.is_some()
    }

    /// Returns whether this is a `2d` or a `2dsphere` index. It lacks documents without a location.
    pub fn is_geospatial(&self) -> bool {
        self.grids().next().is_some()
    }

    /// Returns whether a specification is that of a [geospatial](Self::is_geospatial) index.
    pub fn describes_geospatial(spec: &Document) -> bool {
        let mut kinds = spec.get("key").and_then(ValueRef::as_document).unwrap_or_default().iter();
        kinds.any(|(_, kind)| matches!(kind.as_str(), Some("2d" | "2dsphere")))
    }

    fn grids(&self) -> impl Iterator<Item = Grid> {
        self.fields
            .iter()
            .filter_map(|it| if let Form::Geo(grid) = it.form { Some(grid) } else { None })
    }

    /// Returns whether this is a text index.
    pub fn is_for_text(&self) -> bool {
        matches!(self.search, Some(Search::Text(_)))
    }

    /// Returns whether no two documents have the same key.
    pub fn is_unique(&self) -> bool {
        self.option("unique").is_some()
    }

    /// Returns whether a write fails if it adds a key that another document has.
    pub fn refuses_duplicates(&self) -> bool {
        self.is_unique() || self.option("prepareUnique").is_some()
    }

    /// Returns whether queries must not use the index.
    pub fn is_hidden(&self) -> bool {
        self.option("hidden").is_some()
    }

    /// Returns whether the index can have `expireAfterSeconds`.
    pub fn can_expire(&self) -> bool {
        matches!(&self.fields[..], [field] if field.form != Form::Wildcard && !field.path.is_id())
    }

    /// Returns a filter for the documents that have expired at `now_ms`, if this is a TTL index.
    pub fn expired(&self, now_ms: i64) -> Option<Document> {
        self.fields.first()?;
        let end = now_ms.saturating_sub(self.option("expireAfterSeconds")?.as_i64()? * 1000);
        let mut filter = DocumentBuilder::new();
        filter.document(self.pattern.first()?.0, |date| {
            date.append("$lte", ValueRef::DateTime(end));
        });
        filter.append_some("$and", self.option("partialFilterExpression").map(|partial| [partial]));
        Some(filter.finish())
    }

    /// Returns the index with these options in place of its own.
    pub fn with_options(&self, options: &Document) -> Result<Self> {
        let mut spec = DocumentBuilder::new();
        spec.extend(self.spec.iter().filter(|(name, _)| !options.contains_key(name)));
        spec.extend(options.iter().filter(|(_, value)| value.as_bool() != Some(false)));
        Self::parse(&spec.finish(), None)
    }

    /// Returns whether `new` is this index. Fails if it is another one that cannot exist beside it.
    pub fn check_beside(&self, new: &Self) -> Result<bool> {
        let is_equal = |name: &[u8]| match (self.option(name), new.option(name)) {
            (Some(ours), Some(theirs)) => compare(ours, theirs).is_eq(),
            (ours, theirs) => ours.is_none() && theirs.is_none(),
        };
        let is_alike = self.has_pattern(&new.pattern)
            && SIGNATURE.iter().all(|name| is_equal(name.as_bytes()));
        let mut options = self.spec.iter().chain(&new.spec).map(|(name, _)| name);
        let is_ignored =
            |name: &[u8]| matches!(name, b"v" | b"background" | b"2dsphereIndexVersion");
        let is_same = options.all(|name| is_ignored(&name) || is_equal(&name));
        let code = match (self.name == new.name, is_alike) {
            (true, true) if is_same => return Ok(true),
            _ if self.is_for_text() && new.is_for_text() => Code::INDEX_OPTIONS_CONFLICT,
            (false, false) => return Ok(false),
            (true, false) => Code::INDEX_KEY_SPECS_CONFLICT,
            (_, true) => Code::INDEX_OPTIONS_CONFLICT,
        };
        fail!(code, "the requested index {} conflicts with the existing {}", new.spec, self.spec)
    }

    /// Returns a number that changes when a new release gives documents other keys. A stored index
    /// with another number must be built again.
    pub fn keys_version(&self) -> u64 {
        // Sort keys change with the version of the Unicode data, which shifts most weights.
        const PROBE: &str = "aZ9 _-é ß ω я א ع あ 中 한 😀";
        let mut probe = Vec::new();
        key::append_with(&mut probe, PROBE, Direction::Ascending, self.context().collator());
        probe.extend(self.grids().flat_map(Grid::fingerprint));
        // Wildcard indexes have begun to note the paths of their arrays.
        let version = KEYS_VERSION + (u64::from(self.wildcard.is_some()) << 32);
        xxhash_rust::xxh3::xxh3_64_with_seed(&probe, version)
    }

    /// Returns a context with the collation of the index.
    pub fn context(&self) -> Context {
        Context::default().with_collator(self.collator.clone())
    }
}
