//! Examples of arithmetic and of the order across numeric types.

use super::decimal;
use crate::*;

#[test]
fn numbers_compare_exactly_across_types() {
    let ascending_groups = array![
        [f64::NAN, -f64::NAN, Decimal128::NAN],
        [f64::NEG_INFINITY, Decimal128::NEG_INFINITY],
        [decimal("-1e400")],
        [decimal("-9223372036854775808.5")],
        [i64::MIN, i64::MIN as f64, Decimal128::from(i64::MIN)],
        [i64::MIN + 1],
        [0, -0.0, 0i64, decimal("-0e6000")],
        [decimal("1e-6176")],
        [decimal("4.940656458412465441765687928682213e-324")],
        [5e-324],
        [decimal("4.940656458412465441765687928682214e-324")],
        [decimal("0.1"), decimal("0.100")],
        [0.1],
        [0.3],
        [decimal("0.3")],
        [2.5, decimal("2.50")],
        [1i64 << 53, 2f64.powi(53)],
        [(1i64 << 53) + 1],
        [i64::MAX],
        [2f64.powi(63)],
        [decimal("1.797693134862315708145274237317043e308")],
        [f64::MAX],
        [decimal("1.797693134862315708145274237317044e308")],
        [decimal("1e6144")],
        [f64::INFINITY, Decimal128::INFINITY],
    ];
    let groups = ascending_groups.iter().filter_map(ValueRef::as_array).enumerate();
    let ranked = groups.flat_map(|(rank, group)| group.iter().map(move |value| (rank, value)));
    for (a_rank, a) in ranked.clone() {
        for (b_rank, b) in ranked.clone() {
            assert_eq!(compare(a, b), a_rank.cmp(&b_rank), "{a:?} {b:?}");
            assert_eq!(key::encode(a).cmp(&key::encode(b)), a_rank.cmp(&b_rank), "{a:?} {b:?}");
        }
    }
}

#[test]
fn arithmetic_widens() {
    use Number::{Double, Int32, Int64};
    for (result, expected) in [
        (Int32(1) + Int32(2), value!(3)),
        (Int32(1) - Int64(2), value!(-1i64)),
        (Int32(i32::MAX) + Int32(1), value!(1i64 << 31)),
        (Int64(i64::MAX) * Int32(2), value!(2f64.powi(64))),
        (Int32(4) / Int32(2), value!(2.0)),
        (Double(0.25) + decimal("1").into(), value!(decimal("1.250000000000000"))),
    ] {
        assert_eq!(Value::from(result), expected);
    }
    assert_eq!(Int64(i64::MAX).checked_add(Int32(1)), None);
    assert_eq!(Int64(i64::MIN).checked_rem(Int32(-1)), Some(Int64(0)));
    assert_eq!(Int32(1).checked_rem(Double(-0.0)), None);
    assert_eq!(Double(2f64.powi(63)).as_i64(), None);
}

#[test]
fn decimals_follow_ieee_754() {
    for (result, expected) in [
        (decimal("2") / decimal("3"), "0.6666666666666666666666666666666667"),
        (decimal("1.10") * decimal("-2"), "-2.20"),
        (decimal("9e6144") + decimal("9e6144"), "Infinity"),
        (decimal("1e-6176") / decimal("2"), "0E-6176"),
        (decimal("-1e6000") % decimal("7"), "-1"),
        (decimal("7.5") % decimal("2"), "1.5"),
        (decimal("2.5").round(Rounding::HalfEven), "2"),
        (decimal("-2.51").quantize(-1, Rounding::Floor), "-2.6"),
        (decimal("2").sqrt(), "1.414213562373095048801688724209698"),
        (decimal("1").exp(), "2.718281828459045235360287471352662"),
        (decimal("-1").ln(), "NaN"),
        (decimal("2").pow(decimal("10")), "1024"),
        (Decimal128::from_f64(-0.0), "-0"),
        (Decimal128::from_f64_precise(100.0), "100"),
        (Decimal128::from_f64_precise(0.1), "0.1000000000000000055511151231257827"),
    ] {
        assert_eq!(result.to_string(), expected);
    }
    let long = "1.".to_owned() + &"3".repeat(40);
    assert_eq!(long.parse::<Decimal128>(), Err(Error::DecimalRange));
    assert_eq!(Decimal128::parse_rounded(&long), Ok(decimal(&long[..35])));
    assert_eq!(Decimal128::parse_rounded("1e7000"), Err(Error::DecimalRange));
}
