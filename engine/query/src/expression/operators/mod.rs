//! The table of expression operators. Each family is implemented in a file of its own.
//!
//! The numbers in this module and below it are MongoDB's error codes, most of which have no name.

mod accumulator;
mod arithmetic;
mod array;
mod binary;
mod conversion;
mod date;
mod date_arithmetic;
mod date_parser;
mod hash;
mod iteration;
mod logic;
mod misc;
mod object;
mod power;
mod regex;
mod set;
mod string;
mod trigonometry;
mod wide;

use std::cmp::Ordering;

use millpond_bson::{Rounding, Type, key::Direction};

pub(crate) use self::arithmetic::DIVISION_BY_ZERO;
use self::{string::Ends, trigonometry as trig, trigonometry::Domain, wide::Wide};
use super::{
    calendar::Local,
    statistics::{self, Deviation},
    syntax::Syntax::{self, DatePart, Named},
    tree::{Call, NULL, Operator, Outcome, Prepared, outcome},
};
use crate::Result;

pub(super) fn find(name: &[u8]) -> Option<&'static Operator> {
    OPERATORS.iter().find(|operator| operator.name.as_bytes() == name)
}

const ONE: Syntax = exactly(1);
const TWO: Syntax = exactly(2);
const ANY: Syntax = between(0, usize::MAX);
const CONVERSION: Syntax = Syntax::List { min: 1, max: 1, code: 50723 };

const fn exactly(count: usize) -> Syntax {
    Syntax::List { min: count, max: count, code: 16020 }
}

const fn between(min: usize, max: usize) -> Syntax {
    Syntax::List { min, max, code: 28667 }
}

const fn two_or_more(code: i32) -> Syntax {
    Syntax::List { min: 2, max: usize::MAX, code }
}

const fn row(name: &'static str, syntax: Syntax, evaluate: fn(&Call<'_>) -> Outcome) -> Operator {
    Operator { name, syntax, evaluate, prepare: |_| Ok(Prepared::Nothing) }
}

impl Operator {
    const fn prepare(self, prepare: fn(&Call<'_>) -> Result<Prepared>) -> Self {
        Self { prepare, ..self }
    }

    /// Marks an operator whose second operand is a time zone.
    const fn zoned(self) -> Self {
        self.prepare(date::prepare_zone)
    }
}

pub(super) static OPERATORS: &[Operator] = &[
    // Comparison, boolean, conditional
    row("$cmp", TWO, |call| outcome(logic::compare(call)? as i32)),
    row("$eq", TWO, |call| outcome(logic::compare(call)?.is_eq())),
    row("$ne", TWO, |call| outcome(logic::compare(call)?.is_ne())),
    row("$gt", TWO, |call| outcome(logic::compare(call)?.is_gt())),
    row("$gte", TWO, |call| outcome(logic::compare(call)?.is_ge())),
    row("$lt", TWO, |call| outcome(logic::compare(call)?.is_lt())),
    row("$lte", TWO, |call| outcome(logic::compare(call)?.is_le())),
    row("$and", ANY, logic::connective::<false>).prepare(logic::prepare_connective::<false>),
    row("$or", ANY, logic::connective::<true>).prepare(logic::prepare_connective::<true>),
    row("$not", ONE, |call| outcome(!call.is_true(0)?)),
    row("$cond", Syntax::NamedOrList(&logic::COND), logic::cond),
    row("$ifNull", two_or_more(1257300), logic::if_null),
    row("$switch", Syntax::Switch, logic::switch).prepare(logic::prepare_switch),
    // Arithmetic
    row("$add", ANY, arithmetic::add),
    row("$subtract", TWO, arithmetic::subtract),
    row("$multiply", ANY, arithmetic::multiply),
    row("$divide", TWO, arithmetic::divide),
    row("$mod", TWO, arithmetic::remainder),
    row("$abs", ONE, arithmetic::abs),
    row("$ceil", ONE, |call| arithmetic::to_integer(call, f64::ceil, Rounding::Ceiling)),
    row("$floor", ONE, |call| arithmetic::to_integer(call, f64::floor, Rounding::Floor)),
    row("$round", between(1, 2), |call| arithmetic::round(call, Rounding::HalfEven)),
    row("$trunc", between(1, 2), |call| arithmetic::round(call, Rounding::Down)),
    row("$bitAnd", ANY, |call| arithmetic::bitwise(call, -1, |a, b| a & b)),
    row("$bitOr", ANY, |call| arithmetic::bitwise(call, 0, |a, b| a | b)),
    row("$bitXor", ANY, |call| arithmetic::bitwise(call, 0, |a, b| a ^ b)),
    row("$bitNot", ONE, arithmetic::bit_not),
    row("$pow", TWO, power::pow),
    row("$sqrt", ONE, power::sqrt),
    row("$exp", ONE, power::exp),
    row("$ln", ONE, power::ln),
    row("$log", TWO, power::log),
    row("$log10", ONE, power::log10),
    row("$sigmoid", Syntax::Single, power::sigmoid),
    // Trigonometry
    row("$sin", ONE, |call| trig::apply(call, Domain::Angle, f64::sin, Wide::sin)),
    row("$cos", ONE, |call| trig::apply(call, Domain::Angle, f64::cos, Wide::cos)),
    row("$tan", ONE, |call| trig::apply(call, Domain::Angle, f64::tan, Wide::tan)),
    row("$asin", ONE, |call| trig::apply(call, Domain::Unit, f64::asin, Wide::asin)),
    row("$acos", ONE, |call| trig::apply(call, Domain::Unit, f64::acos, Wide::acos)),
    row("$atan", ONE, |call| trig::apply(call, Domain::All, f64::atan, Wide::atan)),
    row("$sinh", ONE, |call| trig::apply(call, Domain::All, f64::sinh, Wide::sinh)),
    row("$cosh", ONE, |call| trig::apply(call, Domain::All, f64::cosh, Wide::cosh)),
    row("$tanh", ONE, |call| trig::apply(call, Domain::All, f64::tanh, Wide::tanh)),
    row("$asinh", ONE, |call| trig::apply(call, Domain::All, f64::asinh, Wide::asinh)),
    row("$acosh", ONE, |call| trig::apply(call, Domain::FromOne, f64::acosh, Wide::acosh)),
    row("$atanh", ONE, |call| trig::apply(call, Domain::Unit, f64::atanh, Wide::atanh)),
    row("$atan2", TWO, trig::atan2),
    row("$degreesToRadians", ONE, trig::to_radians),
    row("$radiansToDegrees", ONE, trig::to_degrees),
    // Strings
    row("$concat", ANY, string::concat),
    row("$toLower", ONE, |call| string::change_case(call, <[u8]>::to_ascii_lowercase)),
    row("$toUpper", ONE, |call| string::change_case(call, <[u8]>::to_ascii_uppercase)),
    row("$strcasecmp", TWO, string::compare_ignoring_case),
    row("$strLenBytes", ONE, string::length_in_bytes),
    row("$strLenCP", ONE, string::length_in_code_points),
    row("$substr", exactly(3), string::substring_by_bytes),
    row("$substrBytes", exactly(3), string::substring_by_bytes),
    row("$substrCP", exactly(3), string::substring_by_code_points),
    row("$indexOfBytes", between(2, 4), string::index_in_bytes),
    row("$indexOfCP", between(2, 4), string::index_in_code_points),
    row("$split", TWO, string::split),
    row("$trim", Named(&string::TRIM), |call| string::trim(call, Ends::Both)),
    row("$ltrim", Named(&string::TRIM), |call| string::trim(call, Ends::Left)),
    row("$rtrim", Named(&string::TRIM), |call| string::trim(call, Ends::Right)),
    row("$replaceOne", Named(&string::REPLACE), |call| string::replace(call, 1)),
    row("$replaceAll", Named(&string::REPLACE), |call| string::replace(call, usize::MAX)),
    row("$regexMatch", Named(&regex::SEARCH), regex::is_match).prepare(regex::prepare),
    row("$regexFind", Named(&regex::SEARCH), regex::find).prepare(regex::prepare),
    row("$regexFindAll", Named(&regex::SEARCH), regex::find_all).prepare(regex::prepare),
    // Arrays
    row("$size", ONE, array::size),
    row("$arrayElemAt", TWO, |call| array::item(call, call.value(1)?)),
    row("$first", ONE, |call| array::item(call, 0.into())),
    row("$last", ONE, |call| array::item(call, (-1).into())),
    row("$slice", between(2, 3), array::slice),
    row("$in", TWO, array::contains),
    row("$indexOfArray", between(2, 4), array::index_of),
    row("$concatArrays", ANY, array::concat),
    row("$range", between(2, 3), array::range),
    row("$reverseArray", ONE, array::reverse),
    row("$sortArray", Named(&array::SORT), array::sort).prepare(array::prepare_sort),
    row("$zip", Named(&array::ZIP), array::zip).prepare(array::prepare_zip),
    // Variables
    row("$let", Syntax::Let, iteration::bind),
    row("$map", Named(&iteration::MAP), iteration::map),
    row("$filter", Named(&iteration::FILTER), iteration::filter),
    row("$reduce", Named(&iteration::REDUCE), iteration::reduce),
    // Sets
    row("$allElementsTrue", ONE, set::all_true),
    row("$anyElementTrue", ONE, set::any_true),
    row("$setEquals", two_or_more(17045), set::equals).prepare(set::prepare_equals),
    row("$setIsSubset", TWO, set::is_subset),
    row("$setUnion", ANY, set::union),
    row("$setIntersection", ANY, set::intersection),
    row("$setDifference", TWO, set::difference),
    // Objects
    row("$getField", Syntax::GetField, object::get_field),
    row("$setField", Named(&object::SET), object::set_field),
    row("$unsetField", Named(&object::UNSET), object::unset_field),
    row("$mergeObjects", ANY, object::merge),
    row("$objectToArray", ONE, object::to_array),
    row("$arrayToObject", ONE, object::from_array),
    // Accumulators
    row("$sum", ANY, |call| outcome(accumulator::sum(call)?.total())),
    row("$avg", ANY, |call| outcome(accumulator::sum(call)?.average())),
    row("$min", ANY, |call| accumulator::extreme(call, Ordering::Less)),
    row("$max", ANY, |call| accumulator::extreme(call, Ordering::Greater)),
    row("$stdDevPop", ANY, |call| accumulator::deviation(call, Deviation::of_population)),
    row("$stdDevSamp", ANY, |call| accumulator::deviation(call, Deviation::of_sample)),
    row("$firstN", Named(&statistics::FIRST_N), accumulator::first_n),
    row("$lastN", Named(&statistics::FIRST_N), accumulator::last_n),
    row("$minN", Named(&statistics::MIN_N), |call| accumulator::top(call, Direction::Ascending)),
    row("$maxN", Named(&statistics::MIN_N), |call| accumulator::top(call, Direction::Descending)),
    row("$median", Named(&statistics::MEDIAN), accumulator::percentile)
        .prepare(accumulator::prepare_percentile),
    row("$percentile", Named(&statistics::PERCENTILE), accumulator::percentile)
        .prepare(accumulator::prepare_percentile),
    // Dates
    row("$year", DatePart, |call| date::part(call, |local| local.date().year)).zoned(),
    row("$month", DatePart, |call| date::part(call, |local| local.date().month)).zoned(),
    row("$dayOfMonth", DatePart, |call| date::part(call, |local| local.date().day)).zoned(),
    row("$hour", DatePart, |call| date::part(call, Local::hour)).zoned(),
    row("$minute", DatePart, |call| date::part(call, Local::minute)).zoned(),
    row("$second", DatePart, |call| date::part(call, Local::second)).zoned(),
    row("$millisecond", DatePart, |call| date::part(call, Local::millisecond)).zoned(),
    row("$dayOfYear", DatePart, |call| date::part(call, Local::day_of_year)).zoned(),
    row("$dayOfWeek", DatePart, |call| date::part(call, Local::weekday)).zoned(),
    row("$week", DatePart, |call| date::part(call, Local::week)).zoned(),
    row("$isoDayOfWeek", DatePart, |call| date::part(call, Local::iso_weekday)).zoned(),
    row("$isoWeek", DatePart, |call| date::part(call, Local::iso_week)).zoned(),
    row("$isoWeekYear", DatePart, |call| outcome(date::local(call)?.map(Local::iso_year))).zoned(),
    row("$dateToParts", Named(&date::TO_PARTS), date::to_parts).zoned(),
    row("$dateFromParts", Named(&date::FROM_PARTS), date::from_parts).prepare(date::prepare_parts),
    row("$dateToString", Named(&date::TO_STRING), date::to_string).zoned(),
    row("$dateFromString", Named(&date::FROM_STRING), date::from_string).zoned(),
    row("$dateAdd", Named(&date_arithmetic::ADD), |call| date_arithmetic::add(call, 1)).zoned(),
    row("$dateSubtract", Named(&date_arithmetic::ADD), |call| date_arithmetic::add(call, -1))
        .zoned(),
    row("$dateDiff", Named(&date_arithmetic::DIFFERENCE), date_arithmetic::difference).zoned(),
    row("$dateTrunc", Named(&date_arithmetic::TRUNCATE), date_arithmetic::truncate).zoned(),
    row("$tsSecond", ONE, |call| misc::timestamp_part(call, 5687301, |time| time.seconds)),
    row("$tsIncrement", ONE, |call| misc::timestamp_part(call, 5687302, |time| time.increment)),
    // Types
    row("$type", ONE, misc::type_name),
    row("$isArray", ONE, |call| misc::has_type(call, |kind| kind == Type::Array)),
    row("$isNumber", ONE, |call| misc::has_type(call, Type::is_number)),
    row("$convert", Named(&conversion::CONVERT), conversion::convert),
    row("$toBool", CONVERSION, |call| conversion::to(call, Type::Bool)),
    row("$toInt", CONVERSION, |call| conversion::to(call, Type::Int32)),
    row("$toLong", CONVERSION, |call| conversion::to(call, Type::Int64)),
    row("$toDouble", CONVERSION, |call| conversion::to(call, Type::Double)),
    row("$toDecimal", CONVERSION, |call| conversion::to(call, Type::Decimal128)),
    row("$toString", CONVERSION, |call| conversion::to(call, Type::String)),
    row("$toDate", CONVERSION, |call| conversion::to(call, Type::DateTime)),
    row("$toObjectId", CONVERSION, |call| conversion::to(call, Type::ObjectId)),
    row("$toUUID", CONVERSION, |call| conversion::to(call, Type::Binary)),
    // Others
    row("$literal", Syntax::Literal, |call| call.peek(0)),
    row("$const", Syntax::Literal, |call| call.peek(0)),
    row("$binarySize", ONE, misc::binary_size),
    row("$bsonSize", ONE, misc::bson_size),
    row("$toHashedIndexKey", Syntax::Single, hash::hashed_index_key),
    row("$rand", Syntax::Random, |call| outcome(call.context.random_fraction())),
    row("$meta", Syntax::Literal, misc::meta).prepare(misc::prepare_meta),
    row("$function", Syntax::Unsupported, |_| NULL),
];
