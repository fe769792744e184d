//! Properties of random values, with the `bson` and `dec` crates as references.

use proptest::{collection::vec, prelude::*, sample::select};

use crate::{json::Mode, key::Direction, *};

fn decimals() -> BoxedStrategy<Decimal128> {
    let exponents = prop_oneof![-3..3, -360..320, -6176..-6140, 6080..6112];
    (any::<i128>(), 15..128, exponents)
        .prop_filter_map("range", |(bits, shift, exponent)| {
            Decimal128::from_parts(bits >> shift, exponent)
        })
        .boxed()
}

fn numbers() -> BoxedStrategy<Number> {
    prop_oneof![
        (-2..3).prop_map(Number::Int32),
        (-4..5).prop_map(|halves| Number::Double(f64::from(halves) / 2.0)),
        (any::<i64>(), 0..64).prop_map(|(bits, shift)| Number::Int64(bits >> shift)),
        any::<f64>().prop_map(Number::Double),
        decimals().prop_map(Number::Decimal128),
    ]
    .boxed()
}

/// Returns numbers of all types that are equal or very close to `number`.
fn neighbours(number: Number) -> Array {
    let double = number.to_f64();
    let precise = Decimal128::from_f64_precise(double);
    array![
        number,
        number.normalize(),
        number.saturate_to_i64(),
        number.to_decimal(),
        double,
        double.next_up(),
        double.next_down(),
        precise
    ]
}

fn text(letters: &'static [char]) -> BoxedStrategy<String> {
    prop_oneof![9 => vec(select(letters), 0..3), 1 => vec(select(letters), 0..40)]
        .prop_map(String::from_iter)
        .boxed()
}

fn values() -> BoxedStrategy<Value> {
    let name = || text(&['a', 'b', '\x01']);
    let string = || text(&['a', 'é', '\0', '\x01', '\x02', '"', '\\', '\n']).prop_map(Str::from);
    let constants = array![null, true, false, Value::MinKey, Value::MaxKey, Value::Undefined];
    let dates = prop_oneof![any::<i64>(), 0..253_402_300_800_000i64, Just(253_402_300_799_999)];
    let scalars = prop_oneof![
        numbers().prop_map(Value::from),
        select(constants.to_vec()),
        (string(), 0..3usize)
            .prop_map(|(text, kind)| [Value::String, Value::Symbol, Value::Code][kind](text)),
        dates.prop_map(Value::DateTime),
        any::<u64>().prop_map(|bits| Timestamp::from_bits(bits).into()),
        any::<[u8; 12]>().prop_map(|bytes| ObjectId(bytes).into()),
        (0..2u8, 0..2u8, select(&[0, 1, 254, 255, 256][..]))
            .prop_map(|(subtype, byte, len)| Value::binary(subtype, vec![byte; len])),
        (name(), text(&['i'])).prop_map(|(pattern, options)| Value::regex(pattern, options)),
        string().prop_map(
            |text| ValueRef::DbPointer { namespace: &text, id: ObjectId::new(1, 2) }.into()
        ),
    ];
    let values = scalars.prop_recursive(3, 12, 3, move |inner| {
        let documents = vec((name(), inner.clone()), 0..3).prop_map(Document::from_iter).boxed();
        prop_oneof![
            vec(inner, 0..3).prop_map(Value::from),
            documents.clone().prop_map(Value::from),
            (string(), documents).prop_map(|(code, scope)| Value::CodeWithScope(Box::new(
                CodeWithScope { code, scope }
            ))),
        ]
    });
    values.boxed()
}

fn check_keys(values: &[Value]) {
    let forms = values.iter().map(|value| {
        let mut descending = Vec::new();
        key::append_with(&mut descending, value, Direction::Descending, None);
        for (key, direction) in [
            (key::encode(value), Direction::Ascending),
            (descending.clone(), Direction::Descending),
        ] {
            assert_eq!(
                key::length(&[&key[..], &key].concat(), direction),
                Some(key.len()),
                "{value}"
            );
            assert_eq!(key::length(&key[..key.len() - 1], direction), None, "{value}");
        }
        (value, key::encode(value), descending, json::to_string(value, Mode::Normalized))
    });
    let forms: Vec<_> = forms.collect();
    for (a, a_key, a_descending, a_json) in &forms {
        for (b, b_key, b_descending, b_json) in &forms {
            let order = compare(*a, *b);
            assert_eq!(a_key.cmp(b_key), order, "{a:?} {b:?}");
            assert_eq!(b_descending.cmp(a_descending), order, "{a:?} {b:?}");
            assert_eq!(a_key.starts_with(b_key), order.is_eq(), "{a:?} {b:?}");
            assert_eq!(a_json == b_json, order.is_eq(), "{a_json} {b_json}");
            assert_eq!(
                key::type_range(a.kind()).contains(&[b_key[0]]),
                a.kind().rank() == b.kind().rank()
            );
        }
    }
}

fn reference(bytes: &[u8]) -> bson::error::Result<bson::Document> {
    bson::RawDocument::from_bytes(bytes)?.try_into()
}

proptest! {
    #[test]
    fn keys_order_as_values_do(values in vec(values(), 16)) {
        check_keys(&values);
    }

    #[test]
    fn keys_order_as_close_numbers_do(a in numbers(), b in numbers(), bytes: [u8; 16]) {
        let numbers = [a, b, Decimal128::from_bytes(bytes).into()];
        check_keys(&numbers.map(|number| neighbours(number).to_vec()).concat());
    }

    #[test]
    fn close_numbers_compare_as_with_900_digits(number in numbers()) {
        let exact = |value: ValueRef<'_>| -> dec::Decimal<300> {
            match value {
                ValueRef::Double(value) => format!("{value:.800e}").parse().expect("a number"),
                _ => value.to_string().parse().expect("a number"),
            }
        };
        let numbers = neighbours(number);
        let numbers: Vec<_> = numbers.iter().map(|value| (value, exact(value))).collect();
        for (a, a_exact) in &numbers {
            for (b, b_exact) in &numbers {
                assert_eq!(Some(compare(*a, *b)), a_exact.partial_cmp(b_exact), "{a:?} {b:?}");
            }
        }
    }

    #[test]
    fn decimals_agree_with_the_references(a in decimals(), b in decimals()) {
        assert_eq!(a.to_string(), bson::Decimal128::from_bytes(a.to_bytes()).to_string());
        assert_eq!(Decimal128::from_dec(&a.to_dec()), a);
        let [x, y] = [a, b].map(|number| number.to_dec().to_decimal128());
        for (ours, theirs) in [(a + b, x + y), (a - b, x - y), (a * b, x * y), (a / b, x / y)] {
            assert_eq!(ours.to_string(), theirs.to_string());
        }
        assert!(b.is_zero() || (a % b).abs().compare(b.abs()).is_lt());
    }

    #[test]
    fn values_survive_bson_and_json(value in values()) {
        let document = Document::from_bytes(doc! { "v": value }.into_bytes()).expect("valid");
        assert_eq!(document.get("v").map(ValueRef::detach).as_ref(), Some(&value));
        assert_eq!(document.byte_len(), value.byte_len() + 8);
        reference(document.as_bytes()).expect("the reference reads it");
        let relaxed = json::to_string(&value, Mode::Relaxed);
        serde_json::from_str::<serde_json::Value>(&relaxed).expect("JSON");
        assert!(compare(&json::parse(&relaxed).expect("valid"), &value).is_eq());
        assert_eq!(json::parse(&json::to_string(&value, Mode::Canonical)), Ok(value));
    }

    #[test]
    fn damaged_bytes_are_refused_or_readable(value in values(), byte in 0..20u8) {
        let intact = doc! { "v": value };
        for at in 0..intact.byte_len().min(64) {
            let mut bytes = intact.as_bytes().to_vec();
            bytes[at] = byte;
            let unchecked = DocumentRef::from_trusted(&bytes);
            let text = json::to_string(unchecked, Mode::Relaxed);
            if DocumentRef::from_bytes(&bytes).is_ok() {
                assert_eq!(unchecked.iter().collect::<Document>().as_bytes(), bytes);
                if let Err(error) = reference(&bytes) {
                    assert!(error.to_string().contains("UTF-8"), "{text}: {error}");
                }
            }
        }
    }
}
