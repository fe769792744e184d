//! `$toHashedIndexKey`: the first eight bytes of the MD5 digest of a value.

use std::{array, sync::LazyLock};

use millpond_bson::{Encode, Type, ValueRef};

use crate::expression::{
    tree::{Call, Outcome, outcome},
    writer::check_depth,
};

pub(super) fn hashed_index_key(call: &Call<'_>) -> Outcome {
    let value = call.value(0)?;
    call.context.charge(20 + value.byte_len() / 2)?;
    check_depth(value.view(), call.context)?;
    let seed = 0i32;
    let mut input = seed.to_le_bytes().to_vec();
    serialize(&mut input, None, value.view());
    let [low, high, ..] = md5(input);
    outcome(i64::from(high) << 32 | i64::from(low))
}

/// Appends the class of the type, the name and the value. Numbers lose their type and fraction.
fn serialize(out: &mut Vec<u8>, name: Option<&[u8]>, value: ValueRef<'_>) {
    out.extend(type_class(value.kind()).to_le_bytes());
    if let Some(name) = name {
        out.extend(name);
        out.push(0);
    }
    if let Some(number) = value.as_number() {
        out.extend(number.saturate_to_i64().to_le_bytes());
    } else if let Some(fields) = value.as_document().or(value.as_array().map(|a| a.as_document())) {
        for (name, value) in fields {
            serialize(out, Some(&name), value);
        }
        out.extend([0; 4]);
    } else {
        value.encode(out);
    }
}

fn type_class(kind: Type) -> i32 {
    match kind {
        Type::MinKey => -1,
        Type::Undefined => 0,
        Type::Null => 5,
        Type::Int32 | Type::Int64 | Type::Double | Type::Decimal128 => 10,
        Type::String | Type::Symbol => 15,
        Type::Document => 20,
        Type::Array => 25,
        Type::Binary => 30,
        Type::ObjectId => 35,
        Type::Bool => 40,
        Type::DateTime => 45,
        Type::Timestamp => 47,
        Type::Regex => 50,
        Type::DbPointer => 55,
        Type::Code => 60,
        Type::CodeWithScope => 65,
        Type::MaxKey => 127,
    }
}

/// Computes the digest of RFC 1321.
fn md5(mut input: Vec<u8>) -> [u32; 4] {
    const SHIFTS: [[u32; 4]; 4] =
        [[7, 12, 17, 22], [5, 9, 14, 20], [4, 11, 16, 23], [6, 10, 15, 21]];
    static SINES: LazyLock<[u32; 64]> =
        LazyLock::new(|| array::from_fn(|i| (((i + 1) as f64).sin().abs() * 2f64.powi(32)) as u32));

    let bits = input.len() as u64 * 8;
    input.push(0x80);
    input.resize((input.len() + 8).next_multiple_of(64) - 8, 0);
    input.extend(bits.to_le_bytes());
    let mut state: [u32; 4] = [0x6745_2301, 0xEFCD_AB89, 0x98BA_DCFE, 0x1032_5476];
    for words in input.as_chunks::<4>().0.chunks(16) {
        let [mut a, mut b, mut c, mut d] = state;
        for (i, sine) in SINES.iter().enumerate() {
            let (mixed, word) = match i / 16 {
                0 => ((b & c) | (!b & d), i),
                1 => ((d & b) | (!d & c), 5 * i + 1),
                2 => (b ^ c ^ d, 3 * i + 5),
                _ => (c ^ (b | !d), 7 * i),
            };
            let word = u32::from_le_bytes(words[word % 16]);
            let sum = a.wrapping_add(mixed).wrapping_add(*sine).wrapping_add(word);
            (a, b, c, d) = (d, b.wrapping_add(sum.rotate_left(SHIFTS[i / 16][i % 4])), b, c);
        }
        state = array::from_fn(|i| state[i].wrapping_add([a, b, c, d][i]));
    }
    state
}
