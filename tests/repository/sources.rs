//! Reads the product code of a crate: which module imports which.
//!
//! - It follows `mod` declarations from the root, and skips items that only tests or fuzzing compile.
//! - An import is any path that starts with `crate` or `super`, also in the arguments of a macro. A name that a module
//!   only passes on by `use` counts for the module that defines it.
//! - An import counts for all modules around its two ends. So two siblings import each other if their children do.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The segments of a path.
type Segments = Vec<String>;

/// The modules and imports found in one crate. All paths start at the crate's root.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    modules: BTreeSet<Segments>,
    /// The path of each name that a `use` declares, and the path that the name stands for.
    aliases: BTreeMap<Segments, Segments>,
    /// Each module with a path that it uses.
    uses: Vec<(Segments, Segments)>,
}

/// An import between two modules with the same parent.
struct SiblingImport<'a> {
    from: &'a [String],
    to: &'a [String],
    /// Which module uses which path.
    example: String,
}

impl Sources {
    /// Reads a crate's sources, starting at `root`, which is its `lib.rs` or `main.rs`.
    pub(crate) fn read(root: &Path) -> Self {
        let mut sources = Self::default();
        sources.read_file(root, root.parent().unwrap(), &[]);
        sources
    }

    /// One line for each pair of sibling modules whose import is part of a cycle, with an example.
    pub(crate) fn imports_in_cycles(&self) -> Vec<String> {
        let mut edges = BTreeMap::new();
        for SiblingImport { from, to, example } in self.sibling_imports() {
            edges.entry((from.join("::"), to.join("::"))).or_insert(example);
        }
        let reaches = |start: &String, target: &String| {
            let mut seen = BTreeSet::new();
            let mut open = vec![start];
            while let Some(module) = open.pop() {
                open.extend(edges.keys().filter(|(from, to)| from == module && seen.insert(to)).map(|(_, to)| to));
            }
            seen.contains(target)
        };
        let cyclic = edges.iter().filter(|((from, to), _)| reaches(to, from));
        cyclic.map(|((from, to), example)| format!("{from} -> {to} ({example})")).collect()
    }

    /// The imports among the submodules of `parent` that go against `order`, in which each may use only those before
    /// it.
    pub(crate) fn imports_against(&self, parent: &[&str], order: &[&str]) -> Vec<String> {
        let position = |module: &[String]| {
            let (name, _) = module.split_last().filter(|(_, own_parent)| *own_parent == parent)?;
            order.iter().position(|known| known == name)
        };
        let is_wrong =
            |import: &SiblingImport| position(import.from).zip(position(import.to)).is_some_and(|(from, to)| from < to);
        self.sibling_imports().filter(is_wrong).map(|import| import.example).collect()
    }

    /// The imports between a module and its ancestors or descendants are left out.
    fn sibling_imports(&self) -> impl Iterator<Item = SiblingImport<'_>> {
        self.uses.iter().filter_map(|(module, path)| {
            let target = self.defining_module(path);
            let depth = module.iter().zip(target).position(|(ours, theirs)| ours != theirs)?;
            let example = format!("{} uses {}", module.join("::"), path.join("::"));
            Some(SiblingImport { from: &module[..=depth], to: &target[..=depth], example })
        })
    }

    /// The module that defines the item at `path`. For an item of a library, it is the module that imports the item.
    fn defining_module(&self, path: &[String]) -> &[String] {
        let prefixes = (1..=path.len()).map_while(|length| self.modules.get(&path[..length]));
        let module = prefixes.last().map_or(&[][..], Vec::as_slice);
        let Some((name, rest)) = path.split_at_checked(module.len() + 1) else { return module };
        match self.aliases.get(name) {
            // A name such as that of `use anyhow::anyhow` seems to stand for itself.
            Some(original) if !original.starts_with(name) => self.defining_module(&[original, rest].concat()),
            _ => module,
        }
    }

    /// Reads the file of a module. `dir` is the directory with the files of its submodules.
    fn read_file(&mut self, file: &Path, dir: &Path, module: &[String]) {
        let text = fs::read_to_string(file).map_err(|error| format!("{}: {error}", file.display())).unwrap();
        if text.lines().next().is_some_and(|first| first.contains("@generated")) {
            return;
        }
        self.scan(text.parse().unwrap(), dir, module);
    }

    fn scan(&mut self, stream: TokenStream, dir: &Path, module: &[String]) {
        let tokens: Vec<_> = stream.into_iter().collect();
        let mut rest = &tokens[..];
        while let [first, after @ ..] = rest {
            rest = match (first, after) {
                (TokenTree::Punct(hash), [attribute, item @ ..])
                    if hash.as_char() == '#' && is_for_tests(attribute) =>
                {
                    after_item(item)
                }
                (TokenTree::Ident(keyword), [TokenTree::Ident(name), body, after @ ..]) if keyword == "mod" => {
                    self.read_module(&name.to_string(), body, dir, module);
                    after
                }
                (TokenTree::Ident(keyword), _) if keyword == "use" => {
                    for (path, name) in paths(after).0 {
                        self.aliases.insert([module, &[name]].concat(), from_root(module, &path));
                    }
                    after
                }
                (TokenTree::Ident(keyword), _) if keyword == "crate" || keyword == "super" => {
                    let (paths, after) = paths(rest);
                    self.uses.extend(paths.iter().map(|(path, _)| (module.to_vec(), from_root(module, path))));
                    after
                }
                (TokenTree::Group(group), _) => {
                    self.scan(group.stream(), dir, module);
                    after
                }
                _ => after,
            };
        }
    }

    /// Reads a `mod` declaration. `body` is the braces of an inline module, or a semicolon.
    fn read_module(&mut self, name: &str, body: &TokenTree, dir: &Path, parent: &[String]) {
        let module = [parent, &[name.to_owned()]].concat();
        self.modules.insert(module.clone());
        let dir = dir.join(name.trim_start_matches("r#"));
        match body {
            TokenTree::Group(inline) => self.scan(inline.stream(), &dir, &module),
            _ => self.read_file(&dir.with_extension("rs"), &dir, &module),
        }
    }
}

fn is_for_tests(attribute: &TokenTree) -> bool {
    let text = attribute.to_string().replace(' ', "");
    text.starts_with("[cfg(") && !text.contains("not(") && (text.contains("test") || text.contains("fuzzing"))
}

/// What follows the item, statement or field at the start of `tokens`.
fn after_item(tokens: &[TokenTree]) -> &[TokenTree] {
    let mut has_generics = false;
    let last = tokens.iter().position(|token| match token {
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace,
        TokenTree::Punct(punct) => punct.as_char() == ';' || (punct.as_char() == ',' && !has_generics),
        TokenTree::Ident(keyword) => {
            has_generics |= keyword == "fn" || keyword == "impl";
            false
        }
        TokenTree::Literal(_) => false,
    });
    last.map_or(&[], |last| &tokens[last + 1..])
}

/// Expands the path or tree of paths at the start of `tokens`. Returns each path with the name that it binds, and what
/// follows.
fn paths(tokens: &[TokenTree]) -> (Vec<(Segments, String)>, &[TokenTree]) {
    let is = |token: &TokenTree, char| matches!(token, TokenTree::Punct(punct) if punct.as_char() == char);
    match tokens {
        [TokenTree::Group(group), after @ ..] if group.delimiter() == Delimiter::Brace => {
            let inner: Vec<_> = group.stream().into_iter().collect();
            (inner.split(|token| is(token, ',')).flat_map(|tree| paths(tree).0).collect(), after)
        }
        [TokenTree::Ident(first), one, two, tail @ ..] if is(one, ':') && is(two, ':') => {
            let (mut tails, after) = paths(tail);
            if tails.is_empty() {
                // Generic arguments or a glob follow.
                tails.push((Vec::new(), first.to_string()));
            }
            for (path, _) in &mut tails {
                path.insert(0, first.to_string());
            }
            (tails, after)
        }
        [TokenTree::Ident(last), TokenTree::Ident(keyword), TokenTree::Ident(name), after @ ..] if keyword == "as" => {
            (vec![(vec![last.to_string()], name.to_string())], after)
        }
        [TokenTree::Ident(last), after @ ..] => (vec![(vec![last.to_string()], last.to_string())], after),
        _ => (Vec::new(), tokens),
    }
}

/// Resolves `crate`, `super` and `self` at the start of a path that `module` uses.
fn from_root(module: &[String], path: &[String]) -> Segments {
    match path {
        [first, rest @ ..] if first == "crate" => rest.to_vec(),
        [first, rest @ ..] if first == "super" => from_root(&module[..module.len().saturating_sub(1)], rest),
        [first, rest @ ..] if first == "self" => from_root(module, rest),
        _ => [module, path].concat(),
    }
}
