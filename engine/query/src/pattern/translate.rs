//! Translation of PCRE's syntax into that of `regex` and `fancy-regex`, in one pass.
//!
//! In PCRE, `\d`, `\s`, `\w` and `\b` know only ASCII unless the pattern starts with `(*UCP)`, `$`
//! also matches before a final newline, any punctuation can be escaped, classes do not nest, and a
//! brace that starts no repetition is a literal.

use std::fmt::Display;

use crate::{Error, Result};

const GROUP_DEPTH_MAX: usize = 60;
/// Unicode classes are expanded before any size limit applies, so their number is bounded.
const UNICODE_CLASSES_MAX: usize = 256;
const ASCII_WORD: &str = "0-9A-Za-z_";
const HORIZONTAL_SPACE: &str = r"\t\p{Zs}\x{180E}";
const VERTICAL_SPACE: &str = r"\n-\r\x{85}\x{2028}\x{2029}";
/// POSIX classes: the name, the members in ASCII, and the members under `(*UCP)`.
const NAMED_CLASSES: &[(&str, &str, &str)] = &[
    ("alnum", "0-9A-Za-z", r"\p{L}\p{N}"),
    ("alpha", "A-Za-z", r"\p{L}"),
    ("ascii", r"\x00-\x7F", r"\x00-\x7F"),
    ("blank", r"\t ", HORIZONTAL_SPACE),
    ("cntrl", r"\x00-\x1F\x7F", r"\p{Cc}"),
    ("digit", "0-9", r"\p{Nd}"),
    ("graph", "!-~", r"\p{L}\p{M}\p{N}\p{P}\p{S}"),
    ("lower", "a-z", r"\p{Ll}"),
    ("print", " -~", r"\p{L}\p{M}\p{N}\p{P}\p{S}\p{Zs}"),
    ("punct", r"!-/:-@\[-`{-~", r"!-/:-@\[-`{-~\p{P}"),
    ("space", r"\t-\r ", r"\t-\r\x{85}\p{Z}"),
    ("upper", "A-Z", r"\p{Lu}"),
    ("word", ASCII_WORD, r"\p{L}\p{N}_"),
    ("xdigit", "0-9A-Fa-f", "0-9A-Fa-f"),
];

/// The crate for which a pattern is translated.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Engine {
    Linear,
    Backtracking,
}

/// A translated pattern, and the facts from which its cost is estimated.
#[derive(Clone, Debug, Default)]
pub(super) struct Translation {
    pub(super) source: String,
    pub(super) needs_backtracking: bool,
    /// Whether an anchor also matches before a final newline.
    pub(super) has_soft_end: bool,
    /// Whether something follows an unbounded repetition.
    pub(super) can_overrun: bool,
    /// The characters, classes and groups, with counted repetitions written out.
    pub(super) atoms: usize,
    /// An estimate of the automata into which the backtracking engine splits the pattern.
    pub(super) pieces: usize,
    /// The groups that capture. A search keeps their positions for each state of the automaton.
    pub(super) captures: usize,
    /// Whether any part may ignore case.
    pub(super) ignores_case: bool,
    /// An upper bound of the characters in classes. Ignoring case visits each of them.
    pub(super) class_chars: usize,
}

/// Returns the error for a pattern that cannot be compiled.
pub(super) fn invalid(reason: impl Display) -> Error {
    Error::new(51091, format!("the regular expression is invalid: {reason}"))
}

/// Translates `pattern`. Refuses recursion, subroutine calls and backtracking verbs.
pub(super) fn translate(pattern: &str, options: &[u8], engine: Engine) -> Result<Translation> {
    let mut translator = Translator {
        rest: pattern,
        engine,
        unicode: false,
        group: Group {
            multiline: options.contains(&b'm'),
            extended: options.contains(&b'x'),
            start: 0,
        },
        enclosing: Vec::new(),
        repeatable: None,
        out: Translation {
            pieces: 1,
            ignores_case: options.contains(&b'i'),
            ..Translation::default()
        },
    };
    for option in b"is".iter().filter(|option| options.contains(option)) {
        translator.out.source += &format!("(?{})", char::from(*option));
    }
    while let Some(setting) = translator.eat_any(&["(*UCP)", "(*UTF)", "(*UTF8)", "(*LF)"]) {
        translator.unicode |= setting == "(*UCP)";
    }
    while !translator.rest.is_empty() {
        translator.token()?;
    }
    if !translator.enclosing.is_empty() {
        return Err(invalid("a closing parenthesis is missing"));
    } else if translator.out.source.matches(r"\p").count() > UNICODE_CLASSES_MAX {
        return Err(invalid("too many Unicode classes"));
    }
    Ok(translator.out)
}

/// The state that ends with a closing parenthesis.
#[derive(Clone, Copy)]
struct Group {
    multiline: bool,
    extended: bool,
    /// The atoms before the group.
    start: usize,
}

/// What an escape or a part of a class stands for.
enum Member {
    Char(char),
    /// A class in brackets.
    Class(String),
}

impl Member {
    fn class(members: &str, negated: bool) -> Self {
        Self::Class(format!("[{}{members}]", if negated { "^" } else { "" }))
    }

    fn source(self) -> String {
        match self {
            Self::Char(c) if c.is_alphanumeric() => c.into(),
            Self::Char(c) => format!(r"\x{{{:X}}}", u32::from(c)),
            Self::Class(source) => source,
        }
    }
}

struct Translator<'a> {
    rest: &'a str,
    engine: Engine,
    unicode: bool,
    group: Group,
    enclosing: Vec<Group>,
    /// The atoms of the item that a quantifier would repeat.
    repeatable: Option<usize>,
    out: Translation,
}

impl<'a> Translator<'a> {
    fn token(&mut self) -> Result<()> {
        match self.next()? {
            ' ' | '\t'..='\r' if self.group.extended => {}
            '#' if self.group.extended => drop(self.until_or_end("\n")),
            '\\' => self.escape()?,
            '[' => self.class()?,
            '(' if self.eat("?#") => drop(self.until(')')?),
            '(' => self.open_group()?,
            ')' => self.close_group()?,
            '|' => self.syntax("|"),
            '.' => self.atom("."),
            '^' => self.syntax(if self.group.multiline { "(?m:^)" } else { r"\A" }),
            '$' if self.group.multiline => self.syntax("(?m:$)"),
            '$' => self.soft_end(),
            '*' => self.repeat(0, None)?,
            '+' => self.repeat(1, None)?,
            '?' => self.repeat(0, Some(1))?,
            '{' if let Some((min, max)) = self.counts() => self.repeat(min, max)?,
            c => self.atom(&Member::Char(c).source()),
        }
        Ok(())
    }

    /// Appends an item that can be repeated.
    fn atom(&mut self, source: &str) {
        self.out.source += source;
        self.out.atoms = self.out.atoms.saturating_add(1);
        self.repeatable = Some(1);
    }

    /// Appends what cannot be repeated.
    fn syntax(&mut self, source: &str) {
        self.out.source += source;
        self.out.pieces += 1;
        self.repeatable = None;
    }

    /// Appends what only the backtracking engine supports.
    fn backtracking(&mut self, source: &str) {
        self.out.needs_backtracking = true;
        self.syntax(source);
    }

    fn soft_end(&mut self) {
        self.out.has_soft_end = true;
        self.syntax(if self.engine == Engine::Linear { r"\z" } else { r"(?=\n?\z)" });
    }

    /// Reads the rest of `{n}`, `{n,}` or `{n,m}`, or nothing.
    fn counts(&mut self) -> Option<(usize, Option<usize>)> {
        let end = self.rest.find(|c: char| !c.is_ascii_digit() && c != ',')?;
        let (counts, rest) = self.rest.split_at(end);
        let (min, max) = counts.split_once(',').unwrap_or((counts, counts));
        let counts =
            (min.parse().ok()?, if max.is_empty() { None } else { Some(max.parse().ok()?) });
        self.rest = rest.strip_prefix('}')?;
        Some(counts)
    }

    fn repeat(&mut self, min: usize, max: Option<usize>) -> Result<()> {
        let atoms = self.repeatable.ok_or_else(|| invalid("a quantifier has nothing to repeat"))?;
        let copies = max.unwrap_or(min);
        if !(min..=u16::MAX.into()).contains(&copies) {
            return Err(invalid("the counts of a quantifier are too large or out of order"));
        }
        self.out.atoms = atoms.saturating_mul(copies.max(1) - 1).saturating_add(self.out.atoms);
        self.out.can_overrun |= max.is_none() && !self.rest.is_empty();
        let mode = self.eat_any(&["?", "+"]).unwrap_or("");
        self.out.needs_backtracking |= mode == "+";
        let max = max.map(|max| max.to_string()).unwrap_or_default();
        self.syntax(&format!("{{{min},{max}}}{mode}"));
        Ok(())
    }

    fn open_group(&mut self) -> Result<()> {
        if self.eat("?P=") {
            return self.back_reference(')');
        } else if self.enclosing.len() == GROUP_DEPTH_MAX {
            return Err(invalid("parentheses are nested too deeply"));
        }
        let enclosing = self.group;
        if let Some(kind) = self.eat_any(&["?=", "?!", "?<=", "?<!", "?>"]) {
            self.backtracking(&format!("({kind}"));
        } else if let Some(opening) = self.eat_any(&["?<", "?P<", "?'"]) {
            let name = self.name(if opening == "?'" { '\'' } else { '>' })?;
            self.out.captures += 1;
            self.syntax(&format!("(?P<{name}>"));
        } else if self.eat("?(") {
            let group = self.name(')')?;
            self.backtracking(&format!("(?({group})"));
        } else if self.eat("?") {
            let flags = self.flags()?;
            if self.next()? == ')' {
                self.syntax(&if flags.is_empty() { flags } else { format!("(?{flags})") });
                return Ok(());
            }
            self.syntax(&format!("(?{flags}:"));
        } else {
            self.out.captures += 1;
            self.syntax("(");
        }
        self.enclosing.push(enclosing);
        self.group.start = self.out.atoms;
        Ok(())
    }

    /// Reads inline options, and returns those that are left to the engine.
    fn flags(&mut self) -> Result<String> {
        let mut flags = String::new();
        while !self.rest.starts_with([':', ')']) {
            match self.next()? {
                'm' => self.group.multiline = !flags.contains('-'),
                'x' => self.group.extended = !flags.contains('-'),
                flag @ ('i' | 's' | 'U' | '-') => flags.push(flag),
                other => return Err(invalid(format!("(?{other} is not supported"))),
            }
        }
        self.out.ignores_case |= flags.contains('i');
        Ok(flags.trim_end_matches('-').to_owned())
    }

    fn close_group(&mut self) -> Result<()> {
        self.atom(")");
        self.repeatable = Some(self.out.atoms - self.group.start);
        self.group =
            self.enclosing.pop().ok_or_else(|| invalid("unmatched closing parenthesis"))?;
        Ok(())
    }

    fn back_reference(&mut self, closing: char) -> Result<()> {
        let group = self.name(closing)?;
        self.refer_to(group);
        Ok(())
    }

    fn refer_to(&mut self, group: &str) {
        self.backtracking("");
        self.atom(&format!(r"\k<{group}>"));
    }

    /// Translates what follows a backslash outside a class.
    fn escape(&mut self) -> Result<()> {
        let digits = self.rest.bytes().take_while(u8::is_ascii_digit).count();
        if matches!(digits, 1 | 2) && !self.rest.starts_with('0') {
            let group = self.digits(10, 2);
            self.refer_to(group);
            return Ok(());
        }
        match self.next()? {
            'A' => self.syntax(r"\A"),
            'z' => self.syntax(r"\z"),
            'Z' => self.soft_end(),
            'K' => self.backtracking(r"\K"),
            'G' => self.backtracking(r"\G"),
            c @ ('b' | 'B') => self.word_boundary(c),
            'N' => self.atom(r"[^\n]"),
            'R' => self.atom(&format!(r"(?:\r\n|[{VERTICAL_SPACE}])")),
            'k' | 'g' if self.eat("{") => self.back_reference('}')?,
            'k' if self.eat("<") => self.back_reference('>')?,
            'k' if self.eat("'") => self.back_reference('\'')?,
            'Q' => {
                self.until_or_end(r"\E").chars().for_each(|c| self.atom(&Member::Char(c).source()))
            }
            'E' => {}
            c => {
                let member = self.escaped_member(c)?;
                self.atom(&member.source());
            }
        }
        Ok(())
    }

    fn word_boundary(&mut self, letter: char) {
        let word = format!("[{ASCII_WORD}]");
        let (after_word, after_other) = if letter == 'b' { ('!', '=') } else { ('=', '!') };
        self.syntax(&match self.engine {
            _ if self.unicode => format!(r"\{letter}"),
            Engine::Linear => format!(r"(?-u:\{letter})"),
            Engine::Backtracking => {
                format!("(?:(?<={word})(?{after_word}{word})|(?<!{word})(?{after_other}{word}))")
            }
        });
    }

    /// Translates an escape that starts with `first` and is valid inside a class.
    fn escaped_member(&mut self, first: char) -> Result<Member> {
        let negated = first.is_ascii_uppercase();
        Ok(Member::Char(match first {
            'd' | 'D' => return self.named_class("digit", negated),
            's' | 'S' => return self.named_class("space", negated),
            'w' | 'W' => return self.named_class("word", negated),
            'h' | 'H' => return Ok(Member::class(HORIZONTAL_SPACE, negated)),
            'v' | 'V' => return Ok(Member::class(VERTICAL_SPACE, negated)),
            'p' | 'P' => return self.property(negated),
            'a' => '\x07',
            'b' => '\x08',
            'e' => '\x1B',
            'f' => '\x0C',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'c' => {
                char::from(u8::try_from(self.next()?).map_err(invalid)?.to_ascii_uppercase() ^ 64)
            }
            'o' if self.eat("{") => code_point(self.until('}')?, 8)?,
            'x' if self.eat("{") => code_point(self.until('}')?, 16)?,
            'x' => code_point(&format!("0{}", self.digits(16, 2)), 16)?,
            '0'..='7' => code_point(&format!("{first}{}", self.digits(8, 2)), 8)?,
            'a'..='z' | 'A'..='Z' => return Err(invalid(format!(r"\{first} is not supported"))),
            _ => first,
        }))
    }

    fn named_class(&self, name: &str, negated: bool) -> Result<Member> {
        let found = NAMED_CLASSES.iter().find(|(known, ..)| *known == name);
        let (_, ascii, unicode) = found.ok_or_else(|| invalid("unknown POSIX class"))?;
        Ok(Member::class(if self.unicode { unicode } else { ascii }, negated))
    }

    fn property(&mut self, negated: bool) -> Result<Member> {
        self.out.class_chars += char::MAX as usize;
        let (negated, name) = match self.next()? {
            '{' => (negated != self.eat("^"), self.name('}')?.to_owned()),
            letter => (negated, letter.into()),
        };
        Ok(Member::class(&format!(r"\p{{{name}}}"), negated))
    }

    fn class(&mut self) -> Result<()> {
        let negated = self.eat("^");
        let mut members = String::new();
        while members.is_empty() || !self.eat("]") {
            if self.eat(r"\Q") {
                members.extend(self.until_or_end(r"\E").chars().map(|c| Member::Char(c).source()));
                continue;
            }
            members += &self.class_item()?;
        }
        self.atom(&Member::class(&members, negated).source());
        Ok(())
    }

    /// Translates a member of a class, or a range.
    fn class_item(&mut self) -> Result<String> {
        match self.class_member()? {
            Member::Char(first) if !self.rest.starts_with("-]") && self.eat("-") => {
                let Member::Char(last) = self.class_member()? else {
                    return Err(invalid("a range ends with a class"));
                };
                self.out.class_chars += (last as usize).saturating_sub(first as usize);
                Ok([first, last].map(|c| Member::Char(c).source()).join("-"))
            }
            Member::Class(source) if source.starts_with("[^") => {
                self.out.class_chars += char::MAX as usize;
                Ok(source)
            }
            member => Ok(member.source()),
        }
    }

    fn class_member(&mut self) -> Result<Member> {
        let first = self.next()?;
        if first == '\\' {
            return self.next().and_then(|c| self.escaped_member(c));
        } else if first == '['
            && let Some(rest) = self.rest.strip_prefix(':')
            && let Some((name, rest)) = rest.split_once(['[', ']'])
            && let Some(name) = name.strip_suffix(':')
        {
            self.rest = rest;
            return self.named_class(name.trim_start_matches('^'), name.starts_with('^'));
        }
        Ok(Member::Char(first))
    }

    fn next(&mut self) -> Result<char> {
        let next = self.rest.chars().next().ok_or_else(|| invalid("the pattern is incomplete"))?;
        self.rest = &self.rest[next.len_utf8()..];
        Ok(next)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        self.rest.strip_prefix(prefix).map(|rest| self.rest = rest).is_some()
    }

    fn eat_any(&mut self, prefixes: &[&'static str]) -> Option<&'static str> {
        prefixes.iter().copied().find(|prefix| self.eat(prefix))
    }

    fn digits(&mut self, radix: u32, count_max: usize) -> &'a str {
        let count = self.rest.chars().take(count_max).take_while(|c| c.is_digit(radix)).count();
        let (digits, rest) = self.rest.split_at(count);
        self.rest = rest;
        digits
    }

    /// Reads the name or number of a group or property. It cannot carry syntax to the engine.
    fn name(&mut self, closing: char) -> Result<&'a str> {
        let name = self.until(closing)?;
        let is_plain = name.chars().all(|c| c.is_alphanumeric() || "_-=".contains(c));
        if is_plain { Ok(name) } else { Err(invalid(format!("'{name}' is not a name"))) }
    }

    fn until(&mut self, closing: char) -> Result<&'a str> {
        let missing = || invalid(format!("'{closing}' is missing"));
        let (text, rest) = self.rest.split_once(closing).ok_or_else(missing)?;
        self.rest = rest;
        Ok(text)
    }

    fn until_or_end(&mut self, closing: &str) -> &'a str {
        let (text, rest) = self.rest.split_once(closing).unwrap_or((self.rest, ""));
        self.rest = rest;
        text
    }
}

fn code_point(digits: &str, radix: u32) -> Result<char> {
    char::try_from(u32::from_str_radix(digits, radix).map_err(invalid)?).map_err(invalid)
}
