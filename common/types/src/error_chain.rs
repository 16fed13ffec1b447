//! The text of an error with its causes.

/// An error and its causes, without those that its text repeats.
pub fn error_chain(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_cause_is_printed_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("{text}")]
        struct Link {
            text: &'static str,
            source: Option<Box<Link>>,
        }
        let link = |text, source: Option<Link>| Link { text, source: source.map(Box::new) };
        let inner = link("cannot read a: no such file", Some(link("no such file", None)));
        assert_eq!(error_chain(&inner), "cannot read a: no such file");
        assert_eq!(error_chain(&link("no mesh", Some(inner))), "no mesh: cannot read a: no such file");
    }
}
