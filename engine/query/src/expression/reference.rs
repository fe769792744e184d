//! Generates `docs/results/operators.md` by calling each operator of the table with each type.

use std::collections::BTreeSet;

use millpond_bson::{Document, Value, ValueRef, json, value};

use super::{
    Expression,
    operators::OPERATORS,
    syntax::{Role, Syntax},
    tree::Operator,
};
use crate::Context;

const PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/results/operators.md");

const HEADER: &str = "# Expression operators

A test generates this page from the table in `engine/query/src/expression/operators/mod.rs`. It calls
each operator with samples of the common types, and records the types that give a result other than
null, and the error codes. Rarer types and errors are not listed, and an operator that returns a part
of its input shows only the types within the samples. Arguments in italics are optional.
`UPDATE=1 cargo test -p millpond-query reference` rewrites the page.

| operator | arguments | results | errors |
|---|---|---|---|
";

/// A value of each common type, and the strings and arrays that some operators need.
const SAMPLES: &str = r#"[1, "day", [1, 1], {"$date": "2024-01-01T00:00:00Z"}, {"day": 1}, 2, 0, -1, 0.5,
    2.0, {"$numberLong": "2"}, {"$numberDecimal": "2"}, {"$numberDecimal": "1"}, 1.0,
    {"$numberLong": "1"}, true, {"$oid": "650000000000000000000000"},
    {"$timestamp": {"t": 1, "i": 1}}, {"$binary": {"base64": "AQAAAA==", "subType": "00"}},
    {"$regularExpression": {"pattern": "d", "options": ""}}, "1", "i", "UTC", "int", "approximate",
    "2024-01-01", "650000000000000000000000", "00000000-0000-4000-8000-000000000000", [["a", 1]]]"#;

const NUMBERS: [&str; 4] = ["decimal", "double", "int", "long"];

struct Argument {
    /// The name, unless the arguments are a list.
    name: Option<&'static str>,
    is_required: bool,
    types: BTreeSet<&'static str>,
}

/// What the calls of one operator have shown.
struct Probe {
    operator: &'static Operator,
    arguments: Vec<Argument>,
    results: BTreeSet<&'static str>,
    errors: BTreeSet<i32>,
}

impl Probe {
    /// Returns `None` if the operator has a syntax of its own.
    fn new(operator: &'static Operator) -> Option<Self> {
        let argument = |name, is_required| Argument { name, is_required, types: BTreeSet::new() };
        let arguments = match operator.syntax {
            Syntax::List { min, max, .. } if max < usize::MAX => {
                (0..max).map(|index| argument(None, index < min)).collect()
            }
            Syntax::List { min, .. } => (0..2).map(|at| argument(None, at < min.max(1))).collect(),
            Syntax::Named(signature) | Syntax::NamedOrList(signature) => (signature.parameters)
                .iter()
                .filter(|parameter| !matches!(parameter.role, Role::VariableName))
                .map(|parameter| argument(Some(parameter.name), parameter.is_required()))
                .collect(),
            Syntax::DatePart => {
                vec![argument(Some("date"), true), argument(Some("timezone"), false)]
            }
            Syntax::GetField => vec![argument(Some("field"), true), argument(Some("input"), true)],
            Syntax::Single => vec![argument(None, true)],
            _ => return None,
        };
        Some(Self { operator, arguments, results: BTreeSet::new(), errors: BTreeSet::new() })
    }

    /// Calls the operator. Returns the type of its result, or the code of its error.
    fn call(&self, values: &[Option<ValueRef<'_>>]) -> Result<Option<&'static str>, i32> {
        let given =
            self.arguments.iter().zip(values).filter_map(|(it, value)| Some((it, (*value)?)));
        let spec: Value = match (self.operator.syntax, self.arguments[0].name) {
            (Syntax::Single, _) => values[0].unwrap_or_default().into(),
            (_, None) => Vec::from_iter(given.map(|(_, value)| value)).into(),
            _ => {
                Document::from_iter(given.filter_map(|(it, value)| Some((it.name?, value)))).into()
            }
        };
        let (spec, context) = (value!({(self.operator.name): spec}), Context::default());
        let result = Expression::compile(spec.view(), &context)
            .and_then(|expression| expression.evaluate(&Document::new(), &context));
        let result = result.map_err(|error| error.code.0)?;
        Ok(result.filter(|value| !value.is_null()).map(|value| value.type_name()))
    }

    /// Calls the operator and records what happens. Returns whether it has a result.
    fn record(&mut self, values: &[Option<ValueRef<'_>>]) -> bool {
        let result = self.call(values).map_err(|code| self.errors.insert(code));
        let Ok(Some(kind)) = result else { return false };
        self.results.insert(kind);
        for (argument, value) in self.arguments.iter_mut().zip(values) {
            argument.types.extend(value.map(ValueRef::type_name));
        }
        true
    }

    /// Finds a call that has a result, and then varies its arguments, singly and all at once.
    fn run(&mut self, samples: &[ValueRef<'_>]) {
        let required: Vec<bool> = self.arguments.iter().map(|it| it.is_required).collect();
        let count = required.iter().filter(|is_required| **is_required).count().max(1);
        let combination = |mut number: usize| -> Vec<_> {
            let mut next = || {
                let sample = samples[number % samples.len()];
                number /= samples.len();
                sample
            };
            (0..required.len()).map(|at| (required[at] || at == 0).then(&mut next)).collect()
        };
        let mut combinations = (0..samples.len().pow(count as u32)).map(combination);
        let found = combinations.find(|values| matches!(self.call(values), Ok(Some(_))));
        let mut valid = found.unwrap_or_else(|| combination(0));
        for index in 0..valid.len() {
            let mut values = valid.clone();
            for sample in samples {
                values[index] = Some(*sample);
                // An item of a list can only follow the one before it.
                if self.record(&values)
                    && valid[index].is_none()
                    && self.arguments[0].name.is_none()
                {
                    valid[index] = Some(*sample);
                }
            }
        }
        for sample in samples {
            self.record(&vec![Some(*sample); valid.len()]);
        }
    }

    fn row(&self, all_types: &BTreeSet<&str>) -> String {
        let types = |types: &BTreeSet<&str>| {
            let has_numbers = NUMBERS.iter().all(|number| types.contains(number));
            let others = types.iter().filter(|kind| !has_numbers || !NUMBERS.contains(kind));
            let names: Vec<_> =
                has_numbers.then_some("number").into_iter().chain(others.copied()).collect();
            if types.is_superset(all_types) { "any".into() } else { names.join(", ") }
        };
        let describe = |(at, argument): (usize, &Argument)| {
            let name = argument.name.map_or((at + 1).to_string(), String::from);
            let mark = if argument.is_required { "" } else { "*" };
            let text = format!("{mark}{name}{mark}: {}", types(&argument.types));
            text.trim_end_matches(": ").to_string()
        };
        let mut arguments: Vec<_> = self.arguments.iter().enumerate().map(describe).collect();
        if let Syntax::List { max: usize::MAX, .. } = self.operator.syntax {
            arguments.push("and more".into());
        }
        let errors: Vec<_> = self.errors.iter().map(i32::to_string).collect();
        let (name, results) = (self.operator.name, types(&self.results));
        format!("| `{name}` | {} | {results} | {} |\n", arguments.join("; "), errors.join(" "))
    }
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the test keeps a file of the repository")]
fn reference_of_operators_is_current() {
    let samples = json::parse(SAMPLES).expect("the samples are JSON");
    let samples: Vec<_> = samples.as_array().into_iter().flatten().collect();
    let all_types = samples.iter().map(|sample| sample.type_name()).collect();
    let (mut page, mut others) = (HEADER.to_string(), Vec::new());
    for operator in OPERATORS {
        match Probe::new(operator) {
            Some(mut probe) => {
                probe.run(&samples);
                page += &probe.row(&all_types);
            }
            None if matches!(operator.syntax, Syntax::Unsupported) => {}
            None => others.push(operator.name),
        }
    }
    page += &format!("\nThese have a syntax of their own: `{}`.\n", others.join(" "));
    if std::env::var_os("UPDATE").is_some() {
        std::fs::write(PATH, &page).expect("the page is writable");
    }
    let is_current = std::fs::read_to_string(PATH).is_ok_and(|stored| stored == page);
    assert!(is_current, "{PATH} is out of date: run this test with UPDATE=1");
}
