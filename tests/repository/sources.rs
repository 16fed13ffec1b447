//! Reads the product code of a crate: which top-level module imports which.
//!
//! - It follows `mod` declarations from the root, and skips items that only tests or fuzzing compile.
//! - An import is any path that starts with `crate` or `super`, also in the arguments of a macro. A name that the root
//!   imports counts for the module that it comes from.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use proc_macro2::{Delimiter, TokenStream, TokenTree};

/// The segments of a path.
type Segments = Vec<String>;

/// What was found in one crate.
#[derive(Debug, Default)]
pub(crate) struct Sources {
    /// The top-level module of each name in the root.
    origins: BTreeMap<String, String>,
    /// Each module with a path that it uses, both from the root.
    uses: Vec<(Segments, Segments)>,
}

impl Sources {
    /// `root`: `lib.rs` or `main.rs`.
    pub(crate) fn read(root: &Path) -> Self {
        let mut sources = Self::default();
        sources.read_file(root, root.parent().unwrap(), &[]);
        sources
    }

    /// One line for each pair of top-level modules whose import is part of a cycle, with an example.
    pub(crate) fn imports_in_cycles(&self) -> Vec<String> {
        let mut edges = BTreeMap::new();
        for (module, path) in &self.uses {
            if let (Some(from), Some(to)) = (module.first(), path.first().and_then(|name| self.origins.get(name))) {
                edges.entry((from, to)).or_insert_with(|| format!("{} uses {}", module.join("::"), path.join("::")));
            }
        }
        let reaches = |start: &String, target: &String| {
            let mut seen = BTreeSet::new();
            let mut open = vec![start];
            while let Some(module) = open.pop() {
                open.extend(edges.keys().filter(|(from, to)| *from == module && seen.insert(*to)).map(|(_, to)| *to));
            }
            seen.contains(target)
        };
        let cyclic = edges.iter().filter(|((from, to), _)| from != to && reaches(to, from));
        cyclic.map(|((from, to), example)| format!("{from} -> {to} ({example})")).collect()
    }

    /// The imports among the submodules of `parent` that go against `order`, in which each may use only those before
    /// it.
    pub(crate) fn imports_against(&self, parent: &[&str], order: &[&str]) -> Vec<String> {
        let position = |path: &[String]| {
            let name = path.get(parent.len()).filter(|_| path[..parent.len()] == *parent)?;
            let name = self.origins.get(name).filter(|_| parent.is_empty()).unwrap_or(name);
            order.iter().position(|known| known == name)
        };
        let wrong =
            self.uses.iter().filter(|(from, to)| position(from).zip(position(to)).is_some_and(|(from, to)| from < to));
        wrong.map(|(module, path)| format!("{} uses {}", module.join("::"), path.join("::"))).collect()
    }

    /// `dir`: where the files of its submodules are.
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
                (TokenTree::Ident(keyword), _) if keyword == "use" && module.is_empty() => {
                    let (paths, after) = paths(after);
                    for (path, name) in paths {
                        self.origins.entry(name).or_insert_with(|| from_root(module, &path).swap_remove(0));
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

    /// `body`: the braces of an inline module, or a semicolon.
    fn read_module(&mut self, name: &str, body: &TokenTree, dir: &Path, parent: &[String]) {
        if parent.is_empty() {
            self.origins.insert(name.to_owned(), name.to_owned());
        }
        let module = [parent, &[name.to_owned()]].concat();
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
