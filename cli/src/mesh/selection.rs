//! The arguments by which `mesh status`, `mesh graph` and `mesh top` show a part of the mesh.

use observe::monitoring::Selection;

use crate::failure::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct SelectionFlags {
    /// Only this service or gateway, as NAME or NAMESPACE/NAME [default: all]
    name: Option<String>,
    /// Only this namespace [default: all, or default for a NAME]
    #[arg(short, long, conflicts_with = "all_namespaces")]
    namespace: Option<String>,
    /// All namespaces, also for a NAME
    #[arg(short = 'A', long)]
    all_namespaces: bool,
}

impl SelectionFlags {
    pub(super) fn parse(self) -> Result<Selection, Failure> {
        match self.name {
            Some(name) if self.all_namespaces && !name.contains('/') => Ok(Selection { name, ..Selection::default() }),
            Some(name) => named(&name, self.namespace.as_deref()),
            None => Ok(Selection { namespace: self.namespace.unwrap_or_default(), ..Selection::default() }),
        }
    }
}

/// Parses `NAME`, or `NAMESPACE/NAME` as the tables print it. `flag`: the value of `--namespace`.
pub(super) fn named(text: &str, flag: Option<&str>) -> Result<Selection, Failure> {
    let (namespace, name) = text.split_once('/').unwrap_or((flag.unwrap_or("default"), text));
    if flag.is_some_and(|flag| flag != namespace) {
        return Err(Failure::bad_args(format!("{text} and --namespace name different namespaces: give only one")));
    }
    Ok(Selection { namespace: namespace.to_owned(), name: name.to_owned() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_has_a_default_namespace() {
        for (name, namespace, all_namespaces, expected) in [
            (None, None, false, Some("/")),
            (None, None, true, Some("/")),
            (None, Some("shop"), false, Some("shop/")),
            (Some("web"), None, false, Some("default/web")),
            (Some("web"), None, true, Some("/web")),
            (Some("web"), Some("shop"), false, Some("shop/web")),
            (Some("shop/web"), None, true, Some("shop/web")),
            (Some("shop/web"), Some("bank"), false, None),
        ] {
            let flags =
                SelectionFlags { name: name.map(Into::into), namespace: namespace.map(Into::into), all_namespaces };
            let parsed = flags.parse().ok().map(|one| format!("{}/{}", one.namespace, one.name));
            assert_eq!(parsed.as_deref(), expected, "{name:?} {namespace:?} {all_namespaces}");
        }
    }
}
