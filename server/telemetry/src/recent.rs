//! A bounded map that forgets the entries that were not used for longest.

use std::{collections::BTreeMap, mem};

/// Two generations of entries. When the young one is full, it replaces the old one.
#[derive(Debug)]
pub(crate) struct Recent<K, V> {
    young: BTreeMap<K, V>,
    old: BTreeMap<K, V>,
    generation_max: usize,
}

impl<K: Ord + Clone, V: Default> Recent<K, V> {
    pub(crate) fn new(generation_max: usize) -> Self {
        Self { young: BTreeMap::new(), old: BTreeMap::new(), generation_max }
    }

    /// Changes an entry, which starts with the default value.
    pub(crate) fn update(&mut self, key: &K, change: impl FnOnce(&mut V)) {
        if let Some(value) = self.young.get_mut(key) {
            return change(value);
        }
        let mut value = self.old.remove(key).unwrap_or_default();
        change(&mut value);
        if self.young.len() >= self.generation_max {
            self.old = mem::take(&mut self.young);
        }
        self.young.insert(key.clone(), value);
    }

    pub(crate) fn retain(&mut self, keeps: impl Fn(&K) -> bool) {
        self.young.retain(|key, _| keeps(key));
        self.old.retain(|key, _| keeps(key));
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&K, &V)> {
        self.young.iter().chain(&self.old)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_in_use_keeps_its_value_while_others_are_forgotten() {
        let mut recent = Recent::<u32, u32>::new(4);
        for other in 1..=100 {
            recent.update(&0, |count| *count += 1);
            recent.update(&other, |_| ());
            assert!(recent.iter().count() <= 8);
        }
        assert!(recent.iter().any(|entry| entry == (&0, &100)));
    }
}
