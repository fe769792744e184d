//! MD5 (RFC 1321), which `dbHash` and `filemd5` report. It protects against accidents only.

use std::sync::LazyLock;

const BLOCK_BYTES: usize = 64;
/// The rotations of each round.
const SHIFTS: [[u32; 4]; 4] = [[7, 12, 17, 22], [5, 9, 14, 20], [4, 11, 16, 23], [6, 10, 15, 21]];
static SINES: LazyLock<[u32; 64]> = LazyLock::new(|| {
    std::array::from_fn(|step| ((step as f64 + 1.0).sin().abs() * 4_294_967_296.0) as u32)
});

/// The state of a hash.
#[derive(Clone, Debug)]
pub struct Md5 {
    state: [u32; 4],
    block: [u8; BLOCK_BYTES],
    len: u64,
}

impl Default for Md5 {
    fn default() -> Self {
        let state = [0x6745_2301, 0xefcd_ab89, 0x98ba_dcfe, 0x1032_5476];
        Self { state, block: [0; BLOCK_BYTES], len: 0 }
    }
}

impl Md5 {
    /// Appends bytes to the input.
    pub fn update(&mut self, mut input: &[u8]) {
        while !input.is_empty() {
            let filled = self.len as usize % BLOCK_BYTES;
            let (part, rest) = input.split_at(input.len().min(BLOCK_BYTES - filled));
            self.block[filled..][..part.len()].copy_from_slice(part);
            (self.len, input) = (self.len + part.len() as u64, rest);
            if filled + part.len() == BLOCK_BYTES {
                self.compress();
            }
        }
    }

    /// Returns the hash in hexadecimal.
    pub fn finish(mut self) -> String {
        let bits = self.len.wrapping_mul(8).to_le_bytes();
        self.update(&[0x80]);
        while self.len as usize % BLOCK_BYTES != BLOCK_BYTES - bits.len() {
            self.update(&[0]);
        }
        self.update(&bits);
        self.state.iter().map(|word| format!("{:08x}", word.swap_bytes())).collect()
    }

    fn compress(&mut self) {
        let (words, _) = self.block.as_chunks::<4>();
        let [mut a, mut b, mut c, mut d] = self.state;
        for (step, sine) in SINES.iter().enumerate() {
            let (mixed, word) = match step / 16 {
                0 => (b & c | !b & d, step),
                1 => (d & b | !d & c, 5 * step + 1),
                2 => (b ^ c ^ d, 3 * step + 5),
                _ => (c ^ (b | !d), 7 * step),
            };
            let word = u32::from_le_bytes(words[word % 16]);
            let sum = a.wrapping_add(mixed).wrapping_add(*sine).wrapping_add(word);
            (a, d, c, b) = (d, c, b, b.wrapping_add(sum.rotate_left(SHIFTS[step / 16][step % 4])));
        }
        for (word, added) in self.state.iter_mut().zip([a, b, c, d]) {
            *word = word.wrapping_add(added);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hashes_are_those_of_the_rfc() {
        for (part, times, expected) in [
            ("", 1, "d41d8cd98f00b204e9800998ecf8427e"),
            ("abc", 1, "900150983cd24fb0d6963f7d28e17f72"),
            ("1234567890", 8, "57edf4a22be3c955ac49da2e2107b67a"),
        ] {
            let mut hash = Md5::default();
            (0..times).for_each(|_| hash.update(part.as_bytes()));
            assert_eq!(hash.finish(), expected);
        }
    }
}
