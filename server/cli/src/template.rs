//! Templates for `--output-format template=TEXT`.
//!
//! `{{a.b.0}}` stands for a field or an array element of a JSON value, and `{{.}}` for the whole
//! value. A leading dot is optional. `\t` and `\n` stand for a tab and a newline.

use crate::{
    fail::{Fail, Result},
    text::printable_name,
};
use serde_json::Value;
use std::str::FromStr;

/// A parsed template.
#[derive(Clone, Debug)]
pub(crate) struct Template(Vec<Part>);

#[derive(Clone, Debug)]
enum Part {
    Text(String),
    /// A path with dots between its steps; empty for the whole value.
    Field(String),
}

impl FromStr for Template {
    type Err = String;

    fn from_str(mut rest: &str) -> Result<Self, String> {
        let text = |text: &str| Part::Text(text.replace("\\t", "\t").replace("\\n", "\n"));
        let mut parts = Vec::new();
        while let Some((before, after)) = rest.split_once("{{") {
            let (path, after) = after.split_once("}}").ok_or("a `{{` is not closed by `}}`")?;
            let path = path.trim();
            parts.push(text(before));
            parts.push(Part::Field(path.strip_prefix('.').unwrap_or(path).to_owned()));
            rest = after;
        }
        parts.push(text(rest));
        Ok(Self(parts))
    }
}

impl Template {
    /// Fills in the fields of `value`: strings without quotes and with control characters escaped,
    /// and other values as JSON. Fails if a field is missing.
    pub(crate) fn render(&self, value: &Value) -> Result<String> {
        let mut line = String::new();
        for part in &self.0 {
            match part {
                Part::Text(text) => line += text,
                Part::Field(path) => match field(value, path)? {
                    Value::String(text) => line += &printable_name(text),
                    other => line += &other.to_string(),
                },
            }
        }
        Ok(line)
    }
}

fn field<'a>(value: &'a Value, path: &str) -> Result<&'a Value> {
    path.split_terminator('.').try_fold(value, |parent, step| {
        let child = match parent {
            Value::Array(items) => step.parse().ok().and_then(|n: usize| items.get(n)),
            _ => parent.get(step),
        };
        child.ok_or_else(|| missing(parent, step, path))
    })
}

fn missing(parent: &Value, step: &str, path: &str) -> Fail {
    let advice = match parent {
        Value::Object(fields) => {
            format!("use one of {}", Vec::from_iter(fields.keys().map(String::as_str)).join(", "))
        }
        Value::Array(items) => format!("use an index below {}", items.len()),
        _ => "see the fields with --json".to_owned(),
    };
    Fail::new(format!("cannot fill in {{{{{path}}}}}: the result has no field `{step}`"), advice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn render(template: &str) -> Result<String> {
        let value = json!({"name": "a\nb", "parts": [{"end": 7}], "none": null});
        template.parse::<Template>().expect("valid").render(&value)
    }

    #[test]
    fn fields_and_elements_are_filled_in() {
        let line = render(r"{{name}}\t{{ .parts.0.end }} {{parts}} {{none}}!").expect("rendered");
        assert_eq!(line, "a\\u{a}b\t7 [{\"end\":7}] null!");
        assert!(render("{{.}}").expect("rendered").starts_with("{\"name\""));
        "{{name".parse::<Template>().expect_err("not closed");
    }

    #[test]
    fn missing_field_is_reported_with_the_alternatives() {
        assert_eq!(render("{{nam}}").expect_err("missing").advice, "use one of name, parts, none");
        assert_eq!(render("{{parts.1}}").expect_err("missing").advice, "use an index below 1");
    }
}
