//! BSON order, the total order of the query language.
//!
//! Values compare by the rank of their type, then by content. Documents compare field by field:
//! rank, name, content. Arrays compare item by item.

use std::cmp::Ordering;

use crate::{
    ValueRef,
    walk::{Step, Walk},
};

/// An order of strings other than that of their bytes. It does not apply to field names.
pub trait Collator {
    /// Compares two strings, which may be invalid UTF-8.
    fn compare(&self, a: &[u8], b: &[u8]) -> Ordering;

    /// Appends bytes, of any value, that order as [`compare`](Self::compare) orders strings.
    fn write_sort_key(&self, text: &[u8], out: &mut Vec<u8>);
}

/// Compares two values in BSON order, and strings by their bytes.
#[inline]
pub fn compare<'a, 'b>(a: impl Into<ValueRef<'a>>, b: impl Into<ValueRef<'b>>) -> Ordering {
    compare_views(a.into(), b.into(), None)
}

/// Compares two values in BSON order, and strings at any depth by `collator`.
#[inline]
pub fn compare_with<'a, 'b>(
    a: impl Into<ValueRef<'a>>,
    b: impl Into<ValueRef<'b>>,
    collator: Option<&dyn Collator>,
) -> Ordering {
    compare_views(a.into(), b.into(), collator)
}

fn compare_views(a: ValueRef<'_>, b: ValueRef<'_>, collator: Option<&dyn Collator>) -> Ordering {
    match a.kind().rank().cmp(&b.kind().rank()) {
        Ordering::Equal if a.nested().is_some() => compare_nested(a, b, collator),
        Ordering::Equal => compare_shallow(a, b, collator),
        order => order,
    }
}

fn compare_nested(a: ValueRef<'_>, b: ValueRef<'_>, collator: Option<&dyn Collator>) -> Ordering {
    let mut orders = Walk::new(a).zip(Walk::new(b)).map(|steps| match steps {
        (Step::End(_), Step::End(_)) => Ordering::Equal,
        (Step::End(_), Step::Value(..)) => Ordering::Less,
        (Step::Value(..), Step::End(_)) => Ordering::Greater,
        (Step::Value(a_name, a), Step::Value(b_name, b)) => (a.kind().rank(), a_name)
            .cmp(&(b.kind().rank(), b_name))
            .then_with(|| compare_shallow(a, b, collator)),
    });
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

/// Compares values of equal rank, without the values nested in them.
#[inline]
fn compare_shallow(a: ValueRef<'_>, b: ValueRef<'_>, collator: Option<&dyn Collator>) -> Ordering {
    use ValueRef as V;
    match (a, b) {
        (V::String(a) | V::Symbol(a), V::String(b) | V::Symbol(b)) => match collator {
            Some(collator) => collator.compare(&a, &b),
            None => a.cmp(&b),
        },
        (V::ObjectId(a), V::ObjectId(b)) => a.cmp(&b),
        (V::Bool(a), V::Bool(b)) => a.cmp(&b),
        (V::DateTime(a), V::DateTime(b)) => a.cmp(&b),
        (V::Timestamp(a), V::Timestamp(b)) => a.cmp(&b),
        (V::Code(a), V::Code(b)) => a.cmp(&b),
        (V::CodeWithScope { code: a, .. }, V::CodeWithScope { code: b, .. }) => a.cmp(b),
        (V::Binary { subtype: a_type, bytes: a }, V::Binary { subtype: b_type, bytes: b }) => {
            (a.len(), a_type, a).cmp(&(b.len(), b_type, b))
        }
        (V::Regex { pattern: a, options: a_flags }, V::Regex { pattern: b, options: b_flags }) => {
            (a, a_flags).cmp(&(b, b_flags))
        }
        (V::DbPointer { namespace: a, id: a_id }, V::DbPointer { namespace: b, id: b_id }) => {
            (a.len(), a, a_id).cmp(&(b.len(), b, b_id))
        }
        // The remaining types are numbers, or have no content of their own.
        _ => a.as_number().cmp(&b.as_number()),
    }
}

impl PartialEq for ValueRef<'_> {
    /// Returns whether both have the same type and the same bytes.
    fn eq(&self, other: &Self) -> bool {
        match (*self, *other) {
            (Self::Double(a), Self::Double(b)) => a.to_bits() == b.to_bits(),
            (Self::Decimal128(a), Self::Decimal128(b)) => a == b,
            (a, b) => {
                a.kind() == b.kind()
                    && compare_shallow(a, b, None).is_eq()
                    && a.nested() == b.nested()
            }
        }
    }
}

impl Eq for ValueRef<'_> {}
