//! Seeded pseudorandom numbers for the simulator and for fault schedules generated before a run.

/// A splitmix64 generator (Steele, Lea and Flood, "Fast splittable pseudorandom number
/// generators").
///
/// Implemented here so that a dependency update cannot change what a failing seed does.
#[derive(Clone, Debug)]
pub struct ScheduleRng(u64);

impl ScheduleRng {
    /// Creates a generator. For independent streams from one seed, use `seed ^ CONSTANT` with
    /// distinct constants.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(seed)
    }

    /// 64 fresh bits.
    pub fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `n`.
    ///
    /// # Panics
    /// If `n` is 0: there is none.
    pub fn below(&mut self, n: u64) -> u64 {
        assert!(n > 0, "there is no number below 0");
        ((u128::from(self.bits()) * u128::from(n)) >> 64) as u64
    }

    /// True once in `n` times.
    ///
    /// # Panics
    /// If `n` is 0.
    pub fn one_in(&mut self, n: u64) -> bool {
        self.below(n) == 0
    }

    /// Returns a uniformly chosen element.
    ///
    /// # Panics
    /// If the slice is empty.
    pub fn any<T: Copy>(&mut self, of: &[T]) -> T {
        of[self.below(of.len() as u64) as usize]
    }
}
