//! Parsing of projections.

use millpond_bson::{DocumentRef, Str, StrRef, ValueRef};

use super::{Mode, Projection, Rule, Tree};
use crate::{
    Code, Context, Error, Expression, Path, Result, argument::lenient_integer, error::fail, filter,
    path::is_operator,
};

/// The place in which a projection stands.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Find,
    Project,
    AddFields,
}

pub(super) struct Parser<'a> {
    dialect: Dialect,
    context: &'a Context,
    tree: Tree,
    /// The path of the field that is being parsed.
    path: Vec<Str>,
    /// The mode, once a field requires one.
    mode: Option<Mode>,
    /// The mode if no field requires one: `_id`, `$slice`, `$elemMatch` and `$meta` fit both.
    default_mode: Mode,
    has_elem_match: bool,
}

impl<'a> Parser<'a> {
    pub(super) fn new(dialect: Dialect, context: &'a Context) -> Self {
        Self {
            dialect,
            context,
            tree: Tree::default(),
            path: Vec::new(),
            mode: None,
            default_mode: Mode::KeepOthers,
            has_elem_match: false,
        }
    }

    pub(super) fn parse(mut self, spec: DocumentRef<'_>) -> Result<Projection> {
        let _evaluation = self.context.begin();
        self.fields(spec)?;
        let mode = self.mode.unwrap_or(self.default_mode);
        if mode == Mode::DropOthers && self.tree.find(b"_id").is_none() {
            self.tree.insert(&[Str::from_static("_id")], Rule::Include, self.context)?;
        }
        Ok(Projection { tree: self.tree, mode, filter: None })
    }

    fn fields(&mut self, spec: DocumentRef<'_>) -> Result<()> {
        let depth = self.path.len();
        for (name, value) in spec {
            match self.dialect {
                Dialect::AddFields => self.added_field(name, value)?,
                Dialect::Find | Dialect::Project => self.projected_field(name, value)?,
            }
            self.path.truncate(depth);
        }
        Ok(())
    }

    fn added_field(&mut self, name: StrRef<'_>, value: ValueRef<'_>) -> Result<()> {
        if !self.path.is_empty() && name.contains(&b'.') {
            fail!(40183, "cannot use the dotted name '{name}' in a nested object");
        }
        self.enter(&name)?;
        let spec = value.as_document().unwrap_or_default();
        match spec.first() {
            Some((first, _)) if !is_operator(&first) => return self.fields(spec),
            Some(_) if spec.len() > 1 => fail!(40181, "an expression must have one field: {spec}"),
            _ => {}
        }
        self.add(self.computed(value)?).map_err(|error| match error.code {
            Code(31249 | 31250) => Error::new(40176, error.message),
            _ => error,
        })
    }

    fn projected_field(&mut self, name: StrRef<'_>, value: ValueRef<'_>) -> Result<()> {
        if name.windows(3).any(|window| window == b".$.") {
            fail!(31394, "the positional $ must be at the end of '{name}'");
        } else if let Some(array) = name.strip_suffix(b".$") {
            return self.positional(array, value);
        }
        self.enter(&name)?;
        let is_id = self.path == ["_id"];
        let rule = match (value, as_flag(value)) {
            (ValueRef::Document(spec), _) => return self.object(spec),
            (_, Some(true)) if is_id => {
                self.default_mode = Mode::DropOthers;
                Rule::Include
            }
            (_, Some(false)) if is_id => Rule::Exclude,
            (_, Some(true)) => return self.add_in_mode(Rule::Include, Mode::DropOthers, 31253),
            (_, Some(false)) => return self.add_in_mode(Rule::Exclude, Mode::KeepOthers, 31254),
            (_, None) => return self.add_in_mode(self.computed(value)?, Mode::DropOthers, 31310),
        };
        self.add(rule)
    }

    fn positional(&mut self, array: &[u8], value: ValueRef<'_>) -> Result<()> {
        match as_flag(value) {
            None if value.as_document().is_some() => fail!(31271, "$ cannot take an object"),
            None => fail!(31308, "the positional $ cannot take a literal"),
            Some(false) => fail!(31395, "the positional $ cannot exclude"),
            _ if self.dialect != Dialect::Find => fail!(31324, "only find has the positional $"),
            _ if self.tree.is_positional() => fail!(31276, "only one positional $ is allowed"),
            _ if self.has_elem_match => fail!(31256, "cannot use both $elemMatch and $"),
            Some(true) => self.enter(array)?,
        }
        self.add_in_mode(Rule::Positional, Mode::DropOthers, 31253)
    }

    /// Parses an operator, an expression or nested fields.
    fn object(&mut self, spec: DocumentRef<'_>) -> Result<()> {
        let Some((name, argument)) = spec.first() else {
            fail!(51270, "the projection of '{}' is an empty object", self.shown_path());
        };
        if !is_operator(&name) || spec.len() > 1 {
            return self.fields(spec);
        }
        let is_find = self.dialect == Dialect::Find;
        match name.as_bytes() {
            b"$elemMatch" if is_find => self.elem_match(spec, argument),
            b"$slice" if is_find && let Some(rule) = slice(argument) => self.add(rule),
            b"$meta" => {
                if !is_find {
                    self.default_mode = Mode::DropOthers;
                }
                self.add(self.computed(spec.into())?)
            }
            other if other == b"$elemMatch" || Expression::is_operator(other) => {
                self.add_in_mode(self.computed(spec.into())?, Mode::DropOthers, 31252)
            }
            _ => fail!(31325, "unknown expression {name}"),
        }
    }

    fn elem_match(&mut self, spec: DocumentRef<'_>, argument: ValueRef<'_>) -> Result<()> {
        if argument.as_document().is_none() {
            fail!(31274, "$elemMatch needs an object, not {argument}");
        } else if self.tree.is_positional() {
            fail!(31255, "cannot use both $ and $elemMatch");
        }
        let [name] = &self.path[..] else { fail!(31275, "$elemMatch needs a top-level field") };
        let condition = filter::Parser::restricted(self.context).field(name, spec.into())?;
        self.has_elem_match = true;
        self.default_mode = Mode::DropOthers;
        self.add(Rule::ElemMatch(Box::new(condition)))
    }

    fn computed(&self, spec: ValueRef<'_>) -> Result<Rule> {
        Ok(Rule::Compute(Box::new(Expression::compile(spec, self.context)?)))
    }

    fn enter(&mut self, name: &[u8]) -> Result<()> {
        self.path.extend_from_slice(Path::parse(name)?.parts());
        Ok(())
    }

    fn add(&mut self, rule: Rule) -> Result<()> {
        self.tree.insert(&self.path, rule, self.context)
    }

    /// Adds a rule that requires `mode`. Fails with `code` if an earlier rule required the other.
    fn add_in_mode(&mut self, rule: Rule, mode: Mode, code: i32) -> Result<()> {
        self.add(rule)?;
        if *self.mode.get_or_insert(mode) != mode {
            fail!(code, "the projection mixes inclusion and exclusion at '{}'", self.shown_path());
        }
        Ok(())
    }

    fn shown_path(&self) -> Str {
        self.path.join(&b'.').into()
    }
}

fn as_flag(value: ValueRef<'_>) -> Option<bool> {
    value.as_bool().or(value.is_number().then(|| value.is_truthy()))
}

/// Parses `count` or `[skip, limit]`. Other arguments are for the expression `$slice`.
fn slice(argument: ValueRef<'_>) -> Option<Rule> {
    if let Some(count) = lenient_integer(argument) {
        return Some(Rule::Slice { skip: count.min(0), limit: count.unsigned_abs() as usize });
    }
    match argument.as_array()?.iter().take(3).map(lenient_integer).collect::<Vec<_>>()[..] {
        [Some(skip), Some(limit @ 1..)] => Some(Rule::Slice { skip, limit: limit as usize }),
        _ => None,
    }
}
