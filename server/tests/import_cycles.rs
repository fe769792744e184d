//! Checks that sibling modules do not import each other, directly or through other siblings, at any
//! depth and in every crate of the workspace.
//!
//! A module counts together with its descendants. A parent and its child may use each other. A name
//! that a parent imports or re-exports counts for the module that defines it. Tests are ignored.

use crate::dependencies::workspace_crates;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

/// The segments of a path; empty for the crate root.
type ItemPath = Vec<String>;
/// For each module of a crate, the paths that its code names.
type Modules = BTreeMap<ItemPath, Vec<ItemPath>>;

/// Returns the paths with two or more segments in `source`, with `a::{b, c}` expanded.
fn paths(source: &str) -> Vec<ItemPath> {
    let lines = source.lines().take_while(|line| *line != "mod tests {");
    let code: Vec<&str> = lines.filter_map(|line| line.split("//").next()).collect();
    let code = code.join("\n").replace("::", "\0");
    let (mut found, mut prefixes, mut word) = (Vec::new(), Vec::<String>::new(), String::new());
    for c in code.chars() {
        if c.is_alphanumeric() || c == '_' || c == '\0' {
            word.push(c);
            continue;
        }
        if c == '{' && word.ends_with('\0') {
            prefixes.push(word.clone());
        } else if !word.is_empty() {
            let path = prefixes.concat() + &word;
            found.push(path.split('\0').map(str::to_owned).collect::<ItemPath>());
        }
        if c == '}' {
            prefixes.pop();
        }
        word.clear();
    }
    found.retain(|path| path.len() > 1);
    found
}

fn read_modules(dir: &Path, parent: &[String], modules: &mut Modules) {
    for entry in fs::read_dir(dir).unwrap() {
        let file = entry.unwrap().path();
        let module = match file.file_stem().unwrap().to_str().unwrap() {
            "tests" | "testing" => continue,
            "lib" | "mod" => parent.to_vec(),
            name => [parent, &[name.to_owned()]].concat(),
        };
        if file.is_dir() {
            read_modules(&file, &module, modules);
        } else {
            modules.insert(module, paths(&fs::read_to_string(file).unwrap()));
        }
    }
}

/// Returns the module that defines the item which module `from` calls `path`.
fn resolve(modules: &Modules, from: &[String], path: &[String]) -> ItemPath {
    let mut module = from.to_vec();
    for segment in path {
        let child = [&module, std::slice::from_ref(segment)].concat();
        match segment.as_str() {
            "crate" => module.clear(),
            "super" => drop(module.pop()),
            "self" => {}
            _ if modules.contains_key(&child) => module = child,
            _ if module == from => break,
            _ => {
                let import = modules[&module].iter().find(|path| path.last() == Some(segment));
                return import.map_or(module.clone(), |path| resolve(modules, &module, path));
            }
        }
    }
    module
}

/// Returns the imports between siblings that are part of a cycle.
fn cyclic_imports(modules: &Modules) -> Vec<String> {
    let mut edges: BTreeMap<(String, String), BTreeSet<&str>> = BTreeMap::new();
    for (from, paths) in modules {
        for path in paths {
            let to = resolve(modules, from, path);
            if let Some(fork) = from.iter().zip(&to).position(|(a, b)| a != b) {
                let edge = (from[..=fork].join("::"), to[..=fork].join("::"));
                edges.entry(edge).or_default().insert(path.last().unwrap());
            }
        }
    }
    let reaches = |start: &String, goal: &String| {
        let (mut seen, mut stack) = (BTreeSet::new(), vec![start]);
        while let Some(at) = stack.pop() {
            let next = edges.keys().filter(|(from, _)| from == at).map(|(_, to)| to);
            stack.extend(next.filter(|to| seen.insert(*to)));
        }
        seen.contains(goal)
    };
    let cyclic = edges.iter().filter(|((from, to), _)| reaches(to, from));
    cyclic.map(|((from, to), names)| format!("{from} -> {to} {names:?}")).collect()
}

#[test]
fn sibling_modules_have_no_import_cycle() {
    let mut found = Vec::new();
    for krate in workspace_crates() {
        // The programs of a crate are single files, or share the directory of its library.
        let Some(library) = krate.targets.iter().find(|target| target.is_lib()) else { continue };
        let (name, mut modules) = (&krate.name, Modules::new());
        read_modules(library.src_path.parent().unwrap().as_std_path(), &[], &mut modules);
        found.extend(cyclic_imports(&modules).iter().map(|edge| format!("{name}: {edge}")));
    }
    assert!(found.is_empty(), "imports that form a cycle:\n{}", found.join("\n"));
}

#[test]
fn cycle_through_a_reexport_is_found() {
    let modules = Modules::from([
        (vec![], paths("pub use a::A; pub struct Root;")),
        (vec!["a".into()], paths("use super::{Root, b::{B, C}};")),
        (vec!["b".into()], paths("fn f(a: crate::A) {}")),
        (vec!["c".into()], paths("use crate::{A, Root};")),
    ]);
    assert_eq!(cyclic_imports(&modules), [r#"a -> b {"B", "C"}"#, r#"b -> a {"A"}"#]);
}

#[test]
fn cycle_between_nested_modules_is_found() {
    let module =
        |path: &str, source| (path.split("::").map(str::to_owned).collect(), paths(source));
    let modules = Modules::from([
        (vec![], paths("")),
        module("a", "pub use b::B;"),
        module("a::b", "use super::c::d::D;"),
        module("a::c", ""),
        module("a::c::d", "use crate::a::B;"),
    ]);
    assert_eq!(cyclic_imports(&modules), [r#"a::b -> a::c {"D"}"#, r#"a::c -> a::b {"B"}"#]);
}
