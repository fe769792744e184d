//! The state that the crates above the node keep on a core.

use std::{any::Any, cell::RefCell, rc::Rc};

/// One value of each type. A value must not refer to its core, which would keep both alive.
#[derive(Default)]
pub struct Extensions(RefCell<Vec<Rc<dyn Any>>>);

impl Extensions {
    /// Returns the value of a type, which the first call creates.
    pub fn get<T: Any + Default>(&self) -> Rc<T> {
        let found = self.0.borrow().iter().find_map(|it| Rc::clone(it).downcast().ok());
        found.unwrap_or_else(|| {
            let new = Rc::new(T::default());
            self.0.borrow_mut().push(Rc::<T>::clone(&new));
            new
        })
    }
}
