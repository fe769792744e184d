//! Reads MongoDB's compressed columns (binary subtype 7, "BSON Column").
//!
//! ```text
//!   00          the end
//!   a BSON type a literal: an element with an empty name
//!   8n          n + 1 words of differences from the value before
//!   9n to Dn    the same for doubles, multiplied by 1, 10, 100, 10^4 or 10^8
//!   F0 to F2    a model document, followed by the columns of its leaves, interleaved, up to a 00
//! ```
//!
//! A word is a variant of Simple-8b (Anh and Moffat, 2010): see [`unpack_word`].

use super::{MEASUREMENTS_MAX, invalid};
use millpond_bson::{Array, Document, DocumentBuilder, DocumentRef, Value, ValueRef, doc};
use millpond_query::Result;
use std::collections::VecDeque;

/// The bytes of an ObjectId that differences apply to, the least significant first.
const ID_BYTES: [usize; 7] = [11, 3, 10, 2, 9, 1, 0];
/// A field of a model takes two bytes or more, and its state less than 256.
const STEPS_PER_MODEL_BYTE: usize = 4;

fn damaged() -> millpond_query::Error {
    invalid("a compressed column is damaged")
}

/// What is left of a column, and of the work that its bucket may cause.
struct Input<'a> {
    bytes: &'a [u8],
    steps: &'a mut usize,
}

impl Input<'_> {
    /// Counts values, skipped or not. A word of eight bytes can stand for 1,920 of them.
    fn spend(&mut self, steps: usize) -> Result<()> {
        *self.steps =
            self.steps.checked_sub(steps).ok_or_else(|| invalid("it has too many values"))?;
        Ok(())
    }
}

/// Calls `add` with the position and the value of each element that the column does not skip.
/// Takes its work from `steps`, each of which may hold 32 bytes of memory.
pub(super) fn decode(
    bytes: &[u8],
    steps: &mut usize,
    add: &mut dyn FnMut(usize, ValueRef<'_>) -> Result<()>,
) -> Result<()> {
    let mut input = Input { bytes, steps };
    let (mut plain, mut positions) = (Leaf::default(), 0..MEASUREMENTS_MAX);
    let mut emit = |value: Option<&Value>| {
        let position = positions.next().ok_or_else(damaged)?;
        value.map_or(Ok(()), |value| add(position, value.view()))
    };
    loop {
        match (plain.differences.is_empty(), input.bytes.first()) {
            (true, Some(0)) => return Ok(()),
            (true, Some(&control @ 0xf0..=0xf2)) => {
                let length = input.bytes.get(1..).and_then(length_of).ok_or_else(damaged)?;
                input.spend(length.saturating_mul(STEPS_PER_MODEL_BYTE))?;
                let model =
                    Document::from_bytes(take(&mut input.bytes, 1 + length)?[1..].to_vec())?;
                let mut root = Branch::of(model.view(), control == 0xf2, control != 0xf0);
                plain = Leaf::default();
                while !root.is_exhausted().ok_or_else(damaged)? || input.bytes.first() != Some(&0) {
                    plain.last = root.next(&mut input)?;
                    emit(plain.last.as_ref())?;
                }
                take(&mut input.bytes, 1)?;
            }
            _ => emit(plain.next(&mut input)?)?,
        }
    }
}

fn take<'a>(input: &mut &'a [u8], bytes: usize) -> Result<&'a [u8]> {
    input.split_off(..bytes).ok_or_else(damaged)
}

fn length_of(bytes: &[u8]) -> Option<usize> {
    Some(u32::from_le_bytes(*bytes.first_chunk()?) as usize)
}

/// A document or an array of the model.
struct Branch {
    is_array: bool,
    fields: Vec<(Vec<u8>, Field)>,
}

enum Field {
    Branch(Branch),
    Leaf(Leaf),
}

impl Branch {
    fn of(model: DocumentRef<'_>, is_array: bool, enters_arrays: bool) -> Self {
        let field = |value| match value {
            ValueRef::Document(inner) => Field::Branch(Self::of(inner, false, enters_arrays)),
            ValueRef::Array(inner) if enters_arrays => {
                Field::Branch(Self::of(inner.as_document(), true, true))
            }
            _ => Field::Leaf(Leaf { last: Some(value.to_value()), ..Leaf::default() }),
        };
        Self {
            is_array,
            fields: model.iter().map(|(name, value)| (name.to_vec(), field(value))).collect(),
        }
    }

    /// Whether the first leaf needs more input; `None` if there is no leaf.
    fn is_exhausted(&self) -> Option<bool> {
        self.fields.iter().find_map(|(_, field)| match field {
            Field::Branch(branch) => branch.is_exhausted(),
            Field::Leaf(leaf) => Some(leaf.differences.is_empty()),
        })
    }

    /// Returns the next value; `None` if all its leaves are skipped.
    fn next(&mut self, input: &mut Input<'_>) -> Result<Option<Value>> {
        input.spend(1)?;
        let mut fields = DocumentBuilder::new();
        for (name, field) in &mut self.fields {
            match field {
                Field::Branch(branch) => fields.append_some(name, branch.next(input)?),
                Field::Leaf(leaf) => fields.append_some(name, leaf.next(input)?),
            };
        }
        let fields = Some(fields.finish()).filter(|it| !it.is_empty() || self.fields.is_empty());
        Ok(fields.map(|it| match self.is_array {
            true => Array::from_iter(it.iter().map(|(_, value)| value)).into(),
            false => it.into(),
        }))
    }
}

/// The state of one sequence of values.
#[derive(Default)]
struct Leaf {
    last: Option<Value>,
    /// In zigzag encoding; `None` skips a position.
    differences: VecDeque<Option<u128>>,
    /// What a run repeats, if it is not zero.
    repeated: Option<Option<u128>>,
    /// The last step of a time or an ObjectId, which the differences apply to.
    step: i64,
    /// The factor of a double; `None` if the differences apply to its bits.
    scale: Option<f64>,
    /// The last double, multiplied by that factor.
    scaled: i64,
}

impl Leaf {
    fn next(&mut self, input: &mut Input<'_>) -> Result<Option<&Value>> {
        if self.differences.is_empty() {
            match *input.bytes.first().ok_or_else(damaged)? {
                control @ 0x80..=0xdf => self.load(control, input)?,
                _ => {
                    *self = Self { last: Some(literal(&mut input.bytes)?), ..Self::default() };
                    return Ok(self.last.as_ref());
                }
            }
        }
        let Some(zigzag) = self.differences.pop_front().flatten() else { return Ok(None) };
        let Some(last) = self.last.take() else { return Ok(None) };
        let difference = (zigzag >> 1) as i128 ^ -((zigzag & 1) as i128);
        self.last = Some(self.apply(&last, difference).ok_or_else(damaged)?);
        Ok(self.last.as_ref())
    }

    fn load(&mut self, control: u8, input: &mut Input<'_>) -> Result<()> {
        let words = &take(&mut input.bytes, 1 + 8 * (usize::from(control & 15) + 1))?[1..];
        for word in words.as_chunks::<8>().0 {
            let repeated = self.repeated.unwrap_or(Some(0));
            unpack_word(u64::from_le_bytes(*word), repeated, &mut self.differences)
                .ok_or_else(damaged)?;
            self.repeated = self.differences.back().copied();
        }
        input.spend(self.differences.len())?;
        self.scale =
            usize::from(control >> 4).checked_sub(9).map(|it| [1.0, 10.0, 100.0, 1e4, 1e8][it]);
        if let Some(Value::Double(last)) = self.last {
            self.scaled =
                self.scale.map_or(last.to_bits() as i64, |scale| (last * scale).round() as i64);
        }
        Ok(())
    }

    fn apply(&mut self, last: &Value, difference: i128) -> Option<Value> {
        let (short, encoded) = (difference as i64, doc! {"": last}.into_bytes());
        // The value without its type, its name, and the ends of the document.
        let (kind, mut bytes) = (encoded[4], encoded[6..encoded.len() - 1].to_vec());
        self.step = self.step.wrapping_add(short);
        match last.view() {
            ValueRef::DateTime(_) | ValueRef::Timestamp(_) => add_to(&mut bytes, self.step.into())?,
            ValueRef::ObjectId(_) => {
                let mut counted = ID_BYTES.map(|at| bytes[at]);
                add_to(&mut counted, self.step.into())?;
                ID_BYTES.into_iter().zip(counted).for_each(|(at, byte)| bytes[at] = byte);
            }
            _ if difference == 0 => {}
            ValueRef::Double(_) => {
                self.scaled = self.scaled.wrapping_add(short);
                let bits = || f64::from_bits(self.scaled as u64);
                return Some(
                    self.scale.map_or_else(bits, |scale| self.scaled as f64 / scale).into(),
                );
            }
            // Booleans, integers and decimals.
            _ if matches!(kind, 0x08 | 0x10 | 0x12 | 0x13) => add_to(&mut bytes, difference)?,
            ValueRef::Binary { .. } => add_to(&mut bytes[5..], difference)?,
            // Strings and code, as big-endian numbers. One that is no such number counts as zero.
            _ if matches!(kind, 0x02 | 0x0d) => {
                let text = Some(&bytes[4..bytes.len() - 1])
                    .filter(|it| it.len() <= 16 && it.first() != Some(&0));
                let number = text
                    .unwrap_or_default()
                    .iter()
                    .fold(0_u128, |sum, it| sum << 8 | u128::from(*it));
                let number = number.wrapping_add_signed(difference);
                let text = &number.to_be_bytes()[number.leading_zeros() as usize / 8..];
                bytes = [&(text.len() as u32 + 1).to_le_bytes(), text, &[0]].concat();
            }
            _ => return None,
        }
        value_of(kind, &bytes).ok()
    }
}

/// Adds to a little-endian number of at most 16 bytes, which wraps around.
fn add_to(number: &mut [u8], difference: i128) -> Option<()> {
    let mut wide = [0; 16];
    wide.get_mut(..number.len())?.copy_from_slice(number);
    let sum = i128::from_le_bytes(wide).wrapping_add(difference).to_le_bytes();
    number.copy_from_slice(&sum[..number.len()]);
    Some(())
}

fn value_of(kind: u8, bytes: &[u8]) -> Result<Value> {
    let length = (bytes.len() as u32 + 7).to_le_bytes();
    let document = Document::from_bytes([&length, &[kind, 0][..], bytes, &[0]].concat())?;
    document.first().map(|(_, value)| value.to_value()).ok_or_else(damaged)
}

fn literal(input: &mut &[u8]) -> Result<Value> {
    let kind = take(input, 2)?[0];
    let length = match kind {
        0x06 | 0x0a | 0x7f | 0xff => Some(0),
        0x08 => Some(1),
        0x10 => Some(4),
        0x01 | 0x09 | 0x11 | 0x12 => Some(8),
        0x07 => Some(12),
        0x13 => Some(16),
        0x03 | 0x04 | 0x0f => length_of(input),
        0x02 | 0x0d | 0x0e => length_of(input).map(|it| it + 4),
        0x05 => length_of(input).map(|it| it + 5),
        0x0c => length_of(input).map(|it| it + 16),
        0x0b => (1..).zip(*input).filter(|(_, byte)| **byte == 0).nth(1).map(|(end, _)| end),
        _ => None,
    };
    value_of(kind, take(input, length.ok_or_else(damaged)?)?)
}

/// Appends the numbers of a word. Its lowest four bits select the width of its slots, or a run of
/// `repeated`. With the selectors 7 and 8, four further bits may select slots whose low bits count
/// the trailing zeros of their number. A slot of ones is a skip.
fn unpack_word(word: u64, repeated: Option<u128>, out: &mut VecDeque<Option<u128>>) -> Option<()> {
    let (selector, extension) = ((word & 15) as usize, (word >> 4 & 15) as usize);
    let (width, count_bits, zeros_per_count) = match (selector, extension) {
        (15, _) => {
            out.extend(std::iter::repeat_n(repeated, 120 * (extension + 1)));
            return Some(());
        }
        (7, 1..) => (*[6, 7, 8, 9, 11, 14, 18, 28, 56].get(extension - 1)?, 4, 1),
        (8, 1..=7) => ([8, 9, 11, 14, 18, 28, 56][extension - 1], 4, 4),
        (8, 8..) => (*[9, 11, 14, 18, 28, 56].get(extension - 8)?, 5, 4),
        _ => {
            (*[1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 15, 20, 30, 60].get(selector.checked_sub(1)?)?, 0, 0)
        }
    };
    let (first_bit, ones) = (if matches!(selector, 7 | 8) { 8 } else { 4 }, (1_u64 << width) - 1);
    out.extend((0..(64 - first_bit) / width).map(|index| {
        let slot = word >> (first_bit + index * width) & ones;
        let zeros = (slot & ((1 << count_bits) - 1)) * zeros_per_count;
        (slot != ones).then(|| u128::from(slot >> count_bits) << zeros)
    }));
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(column: &[u8]) -> Result<Vec<(usize, Value)>> {
        let mut all = Vec::new();
        decode(column, &mut 10_000, &mut |position, value| {
            all.push((position, value.to_value()));
            Ok(())
        })?;
        Ok(all)
    }

    /// The integer 7, then in slots of 20 bits: two more, a skip, one less.
    fn column() -> Vec<u8> {
        let word: u64 = 12 | 4 << 4 | 0xf_ffff << 24 | 1 << 44;
        [&[0x10, 0, 7, 0, 0, 0, 0x80][..], &word.to_le_bytes(), &[0]].concat()
    }

    #[test]
    fn differences_apply_across_a_skip() {
        assert_eq!(values(&column()), Ok(vec![(0, 7.into()), (1, 9.into()), (3, 8.into())]));
    }

    #[test]
    fn runs_are_limited_by_the_steps() {
        let runs = |count: u8| {
            let words = 0xff_u64.to_le_bytes().repeat(count.into());
            values(&[&[0x10, 0, 7, 0, 0, 0, 0x7f + count][..], &words, &[0]].concat())
        };
        assert_eq!(runs(5).map(|it| it.len()), Ok(1 + 5 * 1920));
        assert!(runs(6).is_err());
    }

    #[test]
    fn damage_never_panics() {
        let column = column();
        assert!((0..column.len()).all(|length| values(&column[..length]).is_err()));
        for (at, byte) in (0..column.len()).flat_map(|at| (0..=255).map(move |byte| (at, byte))) {
            let mut damaged = column.clone();
            damaged[at] = byte;
            drop(values(&damaged));
        }
    }
}
