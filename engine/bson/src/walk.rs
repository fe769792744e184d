//! Depth-first traversal without recursion.
//!
//! Expressions can build values of any depth. BSON is laid out depth-first, so a traversal needs
//! only a position and the types of the open containers.

use crate::{Type, ValueRef, element::Elements};

/// One step of a [`Walk`].
pub(crate) enum Step<'a> {
    /// A value, with its name if it is a field of a document. If it is a container, its contents
    /// and an `End` follow.
    Value(Option<&'a [u8]>, ValueRef<'a>),
    /// The end of the innermost open container, which has this type.
    End(Type),
}

/// The number of open containers that need no allocation.
const SHALLOW: usize = 16;

/// An iterator over a value and all values in it.
pub(crate) struct Walk<'a> {
    root: Option<ValueRef<'a>>,
    elements: Elements<'a>,
    depth: usize,
    shallow: [Type; SHALLOW],
    deep: Vec<Type>,
}

impl<'a> Walk<'a> {
    pub(crate) fn new(root: ValueRef<'a>) -> Self {
        let elements = root.nested().unwrap_or_default().elements();
        Self {
            root: Some(root),
            elements,
            depth: 0,
            shallow: [Type::Null; SHALLOW],
            deep: Vec::new(),
        }
    }

    fn open(&mut self, kind: Type) {
        match self.shallow.get_mut(self.depth) {
            Some(slot) => *slot = kind,
            None => self.deep.push(kind),
        }
        self.depth += 1;
    }
}

impl<'a> Iterator for Walk<'a> {
    type Item = Step<'a>;

    #[inline]
    fn next(&mut self) -> Option<Step<'a>> {
        if self.depth == 0 {
            let root = self.root.take()?;
            if root.nested().is_some() {
                self.open(root.kind());
            }
            return Some(Step::Value(None, root));
        }
        let container = *self.shallow.get(self.depth - 1).or(self.deep.last())?;
        let before = self.elements.rest;
        let Some(element) = self.elements.next() else {
            self.elements.rest = before.get(1..)?;
            self.deep.pop();
            self.depth -= 1;
            return Some(Step::End(container));
        };
        let value = ValueRef::decode(element, None)?;
        if let Some(nested) = value.nested() {
            let unread = nested.elements().rest.len() + self.elements.rest.len();
            self.elements.rest = &before[before.len() - unread..];
            self.open(element.kind);
        }
        Some(Step::Value((container != Type::Array).then_some(element.name), value))
    }
}

impl ValueRef<'_> {
    /// Returns the levels of nesting, in linear time: 0 for a scalar, 1 for a flat document.
    pub fn depth(self) -> usize {
        let (mut walk, mut depth) = (Walk::new(self), 0);
        while walk.next().is_some() {
            depth = depth.max(walk.depth);
        }
        depth
    }
}
