//! The shard key: the key of a document in the shard map, and the keys that can match a filter.
//!
//! ```text
//!   with a hashed field:  XXH3-64(key::encode(its value)), big-endian
//!   otherwise:            key::encode(value) of each field
//! ```
//!
//! Equal values have equal keys, so 1 and 1.0 are on the same shard. A missing value counts as
//! null. Stored documents were placed by this formula: it must not change.

use millpond_bson::{Document, ObjectId, Timestamp, Type, ValueRef, compare, key};
use millpond_query::{
    Code, Context, Error, Filter, KeyRange, Path, Result,
    filter::{Comparison, Node, Predicate},
    index::Index,
};
use std::{collections::BTreeSet, ops::RangeInclusive};
use xxhash_rust::xxh3::xxh3_64;

const FIELDS_MAX: usize = 32;
const PATTERN_BYTES_MAX: usize = 1024;
/// Size limit of each value of a shard key.
const VALUE_BYTES_MAX: usize = 16 << 10;
/// Bytes of a filter's values that are hashed, at most. Further conditions exclude no shard.
const HASHED_BYTES_MAX: usize = 256 << 10;
/// What each value adds to these bytes, besides its size.
const VALUE_OVERHEAD_BYTES: usize = 16;

/// The fields that place a document. They cannot change, and none of them leads through an array.
#[derive(Clone, Debug)]
pub struct ShardKey {
    fields: Vec<Path>,
    /// The index of the field whose hash selects the shard.
    hashed: Option<usize>,
}

impl ShardKey {
    /// Parses a pattern such as `{country: 1, user: "hashed"}`. At most one field is hashed.
    pub fn parse(pattern: &Document) -> Result<Self> {
        let invalid = |why: &str| Error::bad_value(format!("invalid shard key {pattern}: {why}"));
        if pattern.byte_len() > PATTERN_BYTES_MAX {
            return Err(Error::bad_value("the pattern of the shard key is too long"));
        } else if !(1..=FIELDS_MAX).contains(&pattern.len()) {
            return Err(invalid("it must have 1 to 32 fields"));
        }
        let (mut fields, mut hashed) = (Vec::<Path>::new(), None);
        for (name, kind) in pattern {
            let path = Path::parse(name).map_err(|error| invalid(&error.message))?;
            let overlaps =
                |other: &Path| path.parts().iter().zip(other.parts()).all(|(a, b)| a == b);
            if fields.iter().any(overlaps) {
                return Err(invalid("a field repeats or contains another"));
            } else if kind.as_str() != Some("hashed") && kind.as_i32() != Some(1) {
                return Err(invalid("each field must be 1 or \"hashed\""));
            } else if !kind.is_number() && hashed.replace(fields.len()).is_some() {
                return Err(invalid("only one field can be hashed"));
            }
            fields.push(path);
        }
        Ok(Self { fields, hashed })
    }

    /// Returns the fields, in the order of the pattern.
    #[must_use]
    pub fn fields(&self) -> &[Path] {
        &self.fields
    }

    /// Whether the hashed field is `_id`, which the router must then generate.
    #[must_use]
    pub fn hashes_id(&self) -> bool {
        self.hashed().is_some_and(Path::is_id)
    }

    /// Returns the hashed field, if there is one.
    #[must_use]
    pub fn hashed(&self) -> Option<&Path> {
        Some(&self.fields[self.hashed?])
    }

    /// Returns the key of a bound, in which each field has its whole path as its name.
    pub fn key_of_bound(&self, bound: &Document) -> Result<Vec<u8>> {
        let value_of = |path: &Path| {
            let value = bound.get(path.to_string().as_str());
            let missing =
                || Error::new(Code::SHARD_KEY_NOT_FOUND, format!("the key lacks '{path}'"));
            value
                .or_else(|| value_at(path, bound).ok().filter(|it| !it.is_nullish()))
                .ok_or_else(missing)
        };
        Ok(self.key_of(&self.fields.iter().map(value_of).collect::<Result<Vec<_>>>()?))
    }

    fn key_of(&self, values: &[ValueRef<'_>]) -> Vec<u8> {
        match self.hashed {
            Some(hashed) => hash(values[hashed]).to_be_bytes().into(),
            None => values.iter().flat_map(|value| encode(*value)).collect(),
        }
    }

    /// Returns the value of each field. Fails if one cannot be part of a shard key.
    pub fn values<'a>(&self, document: &'a Document) -> Result<Vec<ValueRef<'a>>> {
        self.fields.iter().map(|path| value_at(path, document)).collect()
    }

    /// Returns the hashes that a match can have; `None` for all.
    #[must_use]
    fn hashes_for(&self, filter: &Filter, context: &Context) -> Option<BTreeSet<u64>> {
        Search { path: self.hashed()?, context, bytes_left: HASHED_BYTES_MAX }
            .of_node(filter.root())
    }

    /// Returns the keys of the shard map that a match can have, ascending.
    #[must_use]
    pub fn ranges_for(&self, filter: &Filter, context: &Context) -> Vec<KeyRange> {
        if self.hashed.is_none() {
            let point = self.key_of_upsert(filter, context).map(|key| vec![KeyRange::point(key)]);
            let ranges = point.or_else(|_| filter.leading_ranges(&self.fields[0], context));
            return ranges.unwrap_or_else(|_| vec![KeyRange::all()]);
        }
        let point = |hash: u64| KeyRange::point(hash.to_be_bytes());
        let all = || vec![KeyRange { start: Vec::new(), end: point(u64::MAX).end }];
        self.hashes_for(filter, context).map_or_else(all, |it| it.into_iter().map(point).collect())
    }

    /// Returns the key of an upsert. Fails unless its filter gives each field one value.
    pub fn key_of_upsert(&self, filter: &Filter, context: &Context) -> Result<Vec<u8>> {
        let values = self.equalities(filter)?;
        for at in self.hashed.map_or(0..values.len(), |hashed| hashed..hashed + 1) {
            check_value(&self.fields[at], values[at])?;
            if depends_on_collation(values[at], context) {
                let message = "an upsert with text in the shard key needs the simple collation";
                return Err(Error::new(Code::SHARD_KEY_NOT_FOUND, message));
            }
        }
        Ok(self.key_of(&values))
    }

    /// Fails unless an update keeps the shard key.
    pub fn check_update(&self, before: &Document, after: &Document) -> Result<()> {
        self.check_kept(&self.values(before)?, after)
    }

    /// Fails unless the document of an upsert has the shard key that its filter was routed by.
    pub fn check_upsert(&self, filter: &Filter, inserted: &Document) -> Result<()> {
        self.check_kept(&self.equalities(filter)?, inserted)
    }

    fn check_kept(&self, values: &[ValueRef<'_>], document: &Document) -> Result<()> {
        for (path, value) in self.fields.iter().zip(values) {
            if compare(*value, value_at(path, document)?).is_ne() {
                let message = format!("the update would modify the shard key's field '{path}'");
                return Err(Error::new(Code::IMMUTABLE_FIELD, message));
            }
        }
        Ok(())
    }

    fn equalities<'a>(&self, filter: &'a Filter) -> Result<Vec<ValueRef<'a>>> {
        let value_of = |field: &Path| {
            let mut equalities = filter.root().conjuncts().iter().filter_map(Node::as_equality);
            let found = equalities.find(|(path, _)| *path == field);
            found.map(|(_, value)| value.view()).ok_or_else(|| {
                let message = format!(
                    "an upsert needs the whole shard key, and its filter has no value for '{field}'"
                );
                Error::new(Code::SHARD_KEY_NOT_FOUND, message)
            })
        };
        self.fields.iter().map(value_of).collect()
    }
}

/// Returns the key of a document in the shard map of its collection.
pub fn placement_key(shard_key: Option<&ShardKey>, document: &Document) -> Result<Vec<u8>> {
    match shard_key {
        Some(shard_key) => Ok(shard_key.key_of(&shard_key.values(document)?)),
        None => Ok(key::encode(document.get("_id").unwrap_or(ValueRef::ObjectId(GENERATED)))),
    }
}

/// Fails for a unique index whose equal keys could be in different shards.
pub fn check_shard_key(shard_key: Option<&Document>, index: &Index) -> Result<()> {
    let Some(shard_key) = shard_key else { return Ok(()) };
    let mut fields = index.pattern().iter().map(|(path, _)| path);
    let leads = shard_key.iter().all(|(path, _)| fields.next() == Some(path));
    if index.refuses_duplicates() && !(leads && index.option("collation").is_none()) {
        let message = format!(
            "a unique index of a sharded collection must begin with the fields of the shard key \
             {shard_key}, and have no collation"
        );
        return Err(Error::new(Code::CANNOT_CREATE_INDEX, message));
    }
    Ok(())
}

/// Stands for the `_id` that a shard generates. All such documents go to the shard that owns it, so
/// the attempts of a write meet there.
pub const GENERATED: ObjectId = ObjectId([0xff; 12]);

/// Returns the hash that selects the shard of a statement whose `_id` is generated and hashed.
#[must_use]
pub fn hash_of_statement(statement: &[u8]) -> u64 {
    xxh3_64(statement)
}

/// Returns a new `_id` whose hash is in a range, whatever the time and the random number are. So all
/// attempts of an insert meet at the shard that remembers them.
#[must_use]
pub fn id_for(wanted: RangeInclusive<u64>, seconds: u32, random: u64) -> Option<ObjectId> {
    /// Candidates that are expected in the range. All miss it with a probability of e^-64.
    const HITS: u64 = 64;
    const TRIES_MAX: u64 = 1 << 20;
    let ranges = u64::MAX / (wanted.end() - wanted.start()).max(1);
    (0..HITS.saturating_mul(ranges).min(TRIES_MAX))
        .map(|step| ObjectId::new(seconds, random.wrapping_add(step)))
        .find(|id| wanted.contains(&hash(ValueRef::ObjectId(*id))))
}

fn hash(value: ValueRef<'_>) -> u64 {
    xxh3_64(&encode(value))
}

fn encode(value: ValueRef<'_>) -> Vec<u8> {
    key::encode(if value.is_nullish() { ValueRef::Null } else { value })
}

fn value_at<'a>(path: &Path, document: &'a Document) -> Result<ValueRef<'a>> {
    let mut value = ValueRef::from(document);
    for name in path.parts() {
        value = match value {
            ValueRef::Document(fields) => fields.get(name).unwrap_or(ValueRef::Null),
            ValueRef::Array(_) => break,
            _ => ValueRef::Null,
        };
    }
    check_value(path, value).map(|()| value)
}

fn check_value(path: &Path, value: ValueRef<'_>) -> Result<()> {
    let what = match value {
        ValueRef::Array(_) => "be an array or lead through one",
        // The shard would replace it with the time of the insert.
        ValueRef::Timestamp(time) if time == Timestamp::default() => "be the empty timestamp",
        _ if value.byte_len() > VALUE_BYTES_MAX => "be larger than 16 KiB",
        _ => return Ok(()),
    };
    let message = format!("the shard key's field '{path}' cannot {what}");
    Err(Error::new(Code::SHARD_KEY_NOT_FOUND, message))
}

/// Whether values with other hashes may equal `value` in a statement.
fn depends_on_collation(value: ValueRef<'_>, context: &Context) -> bool {
    use Type::{CodeWithScope, Document, String, Symbol};
    context.collator().is_some()
        && matches!(value.kind(), String | Symbol | Document | CodeWithScope)
}

/// Derives hashes from the conditions on the hashed field. `None` stands for all.
struct Search<'a> {
    path: &'a Path,
    context: &'a Context,
    bytes_left: usize,
}

impl Search<'_> {
    fn of_node(&mut self, node: &Node) -> Option<BTreeSet<u64>> {
        match node {
            Node::And(nodes) => {
                nodes.iter().filter_map(|node| self.of_node(node)).reduce(|a, b| &a & &b)
            }
            Node::Or(nodes) => nodes.iter().try_fold(BTreeSet::new(), |mut all, node| {
                all.extend(self.of_node(node)?);
                Some(all)
            }),
            Node::Field(path, predicate) if path == self.path => match predicate {
                Predicate::Compare(Comparison::Eq, value) => {
                    Some([self.of_value(value.view())?].into())
                }
                Predicate::In(set, regexes) if regexes.is_empty() => {
                    set.values().iter().map(|value| self.of_value(value.view())).collect()
                }
                _ => None,
            },
            _ => None,
        }
    }

    fn of_value(&mut self, value: ValueRef<'_>) -> Option<u64> {
        self.bytes_left = self.bytes_left.checked_sub(value.byte_len() + VALUE_OVERHEAD_BYTES)?;
        (!depends_on_collation(value, self.context)).then(|| hash(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use millpond_bson::doc;
    use millpond_query::Collator;

    fn key() -> ShardKey {
        ShardKey::parse(&doc! { "a.b": "hashed" }).expect("valid")
    }

    fn hash_of(document: &Document) -> Result<u64> {
        Ok(u64::from_be_bytes(placement_key(Some(&key()), document)?.try_into().expect("a hash")))
    }

    fn shard_of(value: impl millpond_bson::Encode) -> u32 {
        shard(hash_of(&doc! { "a": { "b": value } }).expect("valid"))
    }

    /// Returns which of 1,024 even shards owns a hash.
    fn shard(hash: u64) -> u32 {
        (hash >> 54) as u32
    }

    #[test]
    fn equal_values_share_a_shard() {
        // The published XXH3 of no bytes is 0x2d06_8005_38d3_94c2.
        assert_eq!(xxh3_64(b"") >> 56, 0x2d);
        assert_eq!([shard_of(1_i64), shard_of(1.0)], [shard_of(1); 2]);
        assert_eq!(hash_of(&doc! { "a": 5 }).map(shard), Ok(shard_of(ValueRef::Null)));
    }

    #[test]
    fn arrays_are_refused() {
        for document in [doc! { "a": [{ "b": 1 }] }, doc! { "a": { "b": [] } }] {
            let code = hash_of(&document).map_err(|error| error.code);
            assert_eq!(code, Err(Code::SHARD_KEY_NOT_FOUND));
        }
    }

    #[test]
    fn only_equalities_exclude_shards() {
        let collator = Collator::parse(&doc! { "locale": "en", "strength": 1 }).expect("valid");
        let context = Context::default().with_collator(collator);
        let shards = |filter: Document| {
            let hashes =
                key().hashes_for(&Filter::parse(&filter, &context).expect("valid"), &context);
            hashes.map_or(Vec::from_iter(0..1024), |some| some.into_iter().map(shard).collect())
        };
        let both = Vec::from_iter(BTreeSet::from([shard_of(1), shard_of(2)]));
        assert_eq!(shards(doc! { "a.b": 1, "c": 2 }), [shard_of(1)]);
        assert_eq!(shards(doc! { "a.b": { "$in": [1, 2] } }), both);
        assert_eq!(shards(doc! { "$or": [{ "a.b": 1 }, { "a.b": 2 }] }), both);
        assert_eq!(shards(doc! { "$or": [{ "a.b": 1 }, { "c": 2 }] }).len(), 1024);
        assert_eq!(shards(doc! { "a.b": { "$ne": 1 } }).len(), 1024);
        assert_eq!(shards(doc! { "a.b": "Ann" }).len(), 1024);
    }

    #[test]
    fn ranges_of_a_filter_hold_the_keys_of_all_its_matches() {
        let (key, context) =
            (ShardKey::parse(&doc! {"a": 1, "b": 1}).expect("valid"), Context::default());
        let regex = ValueRef::Regex { pattern: b"^x", options: b"" };
        let values =
            [ValueRef::Null, 0.into(), 256.into(), 2.5.into(), "".into(), "x".into(), regex];
        let mut documents = vec![doc! {}];
        documents.extend(values.iter().flat_map(|a| values.map(|b| doc! {"a": *a, "b": b})));
        let mut filters = vec![doc! {"a": regex}, doc! {"$expr": {"$lt": ["$a", ValueRef::Null]}}];
        for a in &values[..6] {
            filters
                .extend(["$eq", "$lt", "$lte", "$gt", "$gte"].map(|name| doc! {"a": {name: *a}}));
            filters.extend([doc! {"a": *a, "b": 0}, doc! {"a": {"$in": [*a, 256]}}]);
        }
        let mut excluded = 0;
        for filter in filters {
            let parsed = Filter::parse(&filter, &context).expect("valid");
            let ranges = key.ranges_for(&parsed, &context);
            assert!(ranges.is_sorted_by(|a, b| a.end <= b.start));
            for document in &documents {
                let placed = placement_key(Some(&key), document).expect("valid");
                let is_covered = ranges.iter().any(|range| range.contains(&placed));
                assert!(
                    is_covered || parsed.matches(document, &context) == Ok(false),
                    "{filter} {document}"
                );
                excluded += usize::from(!is_covered);
            }
        }
        assert!(excluded > 1500, "{excluded}");
    }

    #[test]
    fn ids_of_one_statement_share_a_shard() {
        let hash = hash_of_statement(b"x");
        let wanted = || hash >> 54 << 54..=hash | u64::MAX >> 10;
        let ids = [(1, 2), (3, 4 << 40)].map(|(time, random)| id_for(wanted(), time, random));
        assert_ne!(ids[0], ids[1]);
        assert_eq!(shard_of(ids[0].expect("found")), shard_of(ids[1].expect("found")));
    }
}
